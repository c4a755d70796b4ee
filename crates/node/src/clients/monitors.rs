//! `MONITOR` support.
//!
//! A script runs on the leader of its keys' group, which may be another node. A node with monitors
//! therefore subscribes to the script commands of its peers. The subscription expires, and is
//! renewed while the monitors see commands.

use std::collections::BTreeSet;
use std::io::Write;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use kontiki_types::Instant;

use crate::runtime::clock;

/// The lifetime of a peer's subscription.
const SUBSCRIPTION_TTL: Duration = Duration::from_secs(60);

/// The interval between subscription renewals.
const RENEW_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(crate) struct Monitors {
    is_active: AtomicBool,
    connections: Mutex<BTreeSet<u64>>,
    /// The earliest time of this node's next renewal.
    renew_at: AtomicU64,
    /// The expiry of the peers' subscriptions.
    subscribed_until: AtomicU64,
}

impl Monitors {
    /// Returns whether any local client is monitoring.
    pub(crate) fn is_active(&self) -> bool {
        self.is_active.load(Ordering::Relaxed)
    }

    /// Turns monitoring on or off for a connection.
    pub(crate) fn set(&self, id: u64, enabled: bool) {
        if !enabled && !self.is_active() {
            return;
        }
        let mut connections = self.lock();
        match enabled {
            true => connections.insert(id),
            false => connections.remove(&id),
        };
        self.is_active.store(!connections.is_empty(), Ordering::Relaxed);
    }

    /// Returns whether to renew the subscription to script commands now, and schedules the next
    /// renewal if so.
    pub(crate) fn should_renew(&self, now: Instant) -> bool {
        let is_due = self.renew_at.load(Ordering::Relaxed) <= now.0;
        if is_due {
            self.renew_at.store((now + RENEW_INTERVAL).0, Ordering::Relaxed);
        }
        is_due
    }

    /// Records a subscription from a peer.
    pub(crate) fn subscribe_peer(&self, now: Instant) {
        self.subscribed_until.store((now + SUBSCRIPTION_TTL).0, Ordering::Relaxed);
    }

    /// Returns whether a peer is subscribed to this node's script commands.
    pub(crate) fn has_remote_subscriber(&self, now: Instant) -> bool {
        now.0 < self.subscribed_until.load(Ordering::Relaxed)
    }

    /// Formats a monitor line from the command's origin, database and quoted arguments, and passes
    /// it to `send` with the ids of the monitors.
    pub(crate) fn emit(
        &self,
        from: &str,
        database: u8,
        args: &[u8],
        send: impl FnOnce(&BTreeSet<u64>, &[u8]),
    ) {
        let at = clock::wall_clock();
        let mut line = Vec::with_capacity(args.len() + 64);
        // Writing to memory cannot fail.
        let _ = write!(line, "+{}.{:06} [{database} {from}]", at.as_secs(), at.subsec_micros());
        line.extend_from_slice(args);
        line.extend_from_slice(b"\r\n");
        send(&self.lock(), &line);
    }

    fn lock(&self) -> MutexGuard<'_, BTreeSet<u64>> {
        self.connections.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
