//! The node's pub/sub, keyspace notification and client tracking state.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU16, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use kontiki_kv::EventFlags;
use kontiki_replica::{ClusterView, Invalidations, Subscriptions, Tracking};
use kontiki_types::{GroupId, LogTime};

use crate::clients::output_limits::OutputLimits;

/// The allowance for clock skew: entries up to this much older than the process, by log time, still
/// generate notifications.
const EVENTS_MARGIN_MILLIS: u64 = 2000;

/// The subscriptions and tracked keys of all connections, and their output limits.
pub(crate) struct PubSub {
    subscriptions: Mutex<Subscriptions>,
    /// Locked before `subscriptions` and the registry.
    view: Mutex<ClusterView>,
    limits: Mutex<OutputLimits>,
    tracking: Mutex<Tracking>,
    /// The groups whose changes arrive by a live change feed. Locked after `tracking`.
    fed_groups: Mutex<BTreeSet<GroupId>>,
    /// Whether a peer subscribes to the changes of the local replicas.
    pub(crate) has_change_subscribers: AtomicBool,
    /// The enabled keyspace notifications, as [`EventFlags::bits`].
    events: AtomicU16,
    /// The log time before which entries generate no notifications, because they predate this
    /// process's clients.
    pub(crate) events_since: LogTime,
}

impl PubSub {
    /// Creates the state. `started` is the wall clock at process start, and `tracking_bytes_max`
    /// limits the tracking table.
    pub(crate) fn new(started: LogTime, tracking_bytes_max: usize, view: ClusterView) -> Self {
        Self {
            subscriptions: Mutex::new(Subscriptions::journaled()),
            view: Mutex::new(view),
            limits: Mutex::default(),
            tracking: Mutex::new(Tracking::new(tracking_bytes_max)),
            fed_groups: Mutex::default(),
            has_change_subscribers: AtomicBool::new(false),
            events: AtomicU16::new(0),
            events_since: LogTime(started.0.saturating_sub(EVENTS_MARGIN_MILLIS)),
        }
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, Subscriptions> {
        self.subscriptions.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Locks and returns the view of the other nodes' clients.
    pub(crate) fn view(&self) -> MutexGuard<'_, ClusterView> {
        self.view.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn limits(&self) -> OutputLimits {
        *self.limits.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Updates the limits from a `client-output-buffer-limit` value.
    pub(crate) fn update_limits(&self, text: &str) -> Result<(), String> {
        let updated = self.limits().updated(text)?;
        *self.limits.lock().unwrap_or_else(PoisonError::into_inner) = updated;
        Ok(())
    }

    /// Returns the enabled keyspace notifications.
    pub(crate) fn events(&self) -> EventFlags {
        EventFlags::from_bits(self.events.load(Ordering::Relaxed))
    }

    pub(crate) fn set_events(&self, flags: EventFlags) {
        self.events.store(flags.bits(), Ordering::Relaxed);
    }

    /// Locks and returns the tracking table for client-side caching.
    pub(crate) fn tracking(&self) -> MutexGuard<'_, Tracking> {
        self.tracking.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Locks and returns the groups with a live change feed.
    pub(crate) fn fed_groups(&self) -> MutexGuard<'_, BTreeSet<GroupId>> {
        self.fed_groups.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Removes a closed connection. Returns the resulting tracking updates for other connections
    /// and nodes.
    pub(crate) fn remove_connection(&self, connection: u64) -> Invalidations {
        self.lock().unsubscribe_all(connection);
        self.tracking().remove_connection(connection)
    }
}
