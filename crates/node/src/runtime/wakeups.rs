//! Wake-up channels for the migration driver and the group lifecycle task.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};

use kontiki_types::{GroupId, Term};
use tokio::sync::Notify;

/// A notification to the migration driver.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Wakeup {
    /// This node leads the group in the given term, or no longer leads it.
    Role(GroupId, Option<Term>),
    /// The local controller replica has applied a change.
    Controller,
    /// The local controller replica was removed.
    NoController,
    /// A newer slot configuration is known.
    Epoch,
}

/// The migration driver's notification queue.
#[derive(Debug, Default)]
pub(crate) struct MigrationWakeups {
    pending: Mutex<Vec<Wakeup>>,
    arrived: Notify,
}

impl MigrationWakeups {
    pub(crate) fn push(&self, wakeup: Wakeup) {
        self.pending.lock().unwrap_or_else(PoisonError::into_inner).push(wakeup);
        self.arrived.notify_one();
    }

    /// Waits for a notification. Cancel safe.
    pub(crate) async fn arrived(&self) {
        self.arrived.notified().await;
    }

    pub(crate) fn take(&self) -> Vec<Wakeup> {
        std::mem::take(&mut self.pending.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

/// The group lifecycle task's wake-up signal.
#[derive(Debug, Default)]
pub(crate) struct PlacementWaker {
    arrived: Notify,
    /// Whether enabling sharding was requested.
    sharding_requested: AtomicBool,
}

impl PlacementWaker {
    pub(crate) fn wake(&self) {
        self.arrived.notify_one();
    }

    /// Waits to be woken. Cancel safe.
    pub(crate) async fn woken(&self) {
        self.arrived.notified().await;
    }

    /// Returns whether enabling sharding was requested.
    pub(crate) fn wants_sharding(&self) -> bool {
        self.sharding_requested.load(Ordering::Acquire)
    }

    /// Requests sharding: the task bootstraps a controller and enables slot ownership in the
    /// existing group. The process resumes after a restart;
    /// [`kontiki_replica::RoutingTable::is_sharded`] reports its completion.
    pub(crate) fn enable_sharding(&self) {
        self.sharding_requested.store(true, Ordering::Release);
        self.wake();
    }
}
