//! Per-listener connection limit with eviction.
//!
//! At the limit, a new connection evicts one that has not authenticated, or is idle. Connections
//! that were opened and abandoned therefore cannot lock out peers and active clients.

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::task::{Context, Waker};
use std::time::Instant;

/// The eviction policy at the connection limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EvictionPolicy {
    /// Evicts the oldest connection that has not authenticated, so that a new one has the most time
    /// to do so. If there is none, the new connection is rejected.
    Unauthenticated,
    /// Evicts the oldest connection that has sent nothing, or else the longest-idle one. Suits
    /// clients that reconnect.
    LongestIdle,
}

/// A listener's connection limit. Clones share the same permits.
#[derive(Clone)]
pub(crate) struct ConnectionLimit(Arc<OpenConnections>);

struct OpenConnections {
    max: usize,
    eviction: EvictionPolicy,
    created_at: Instant,
    permits: Mutex<Vec<Weak<ConnectionPermit>>>,
    /// The number of open connections, including evicted ones that have not closed yet.
    open: Arc<AtomicUsize>,
}

/// A connection's permit, released on drop.
pub(crate) struct ConnectionPermit {
    created_at: Instant,
    /// The time of the last received data, in milliseconds since `begun`; 0 if there was none.
    last_active: AtomicU64,
    is_authenticated: AtomicBool,
    is_evicted: AtomicBool,
    waker: Mutex<Option<Waker>>,
    open: Arc<AtomicUsize>,
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        self.open.fetch_sub(1, Ordering::AcqRel);
    }
}

impl ConnectionLimit {
    pub(crate) fn new(max: usize, eviction: EvictionPolicy) -> Self {
        let (created_at, permits, open) = (Instant::now(), Mutex::default(), Arc::default());
        Self(Arc::new(OpenConnections { max, eviction, created_at, permits, open }))
    }

    fn permits(&self) -> MutexGuard<'_, Vec<Weak<ConnectionPermit>>> {
        self.0.permits.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns whether evicted connections still hold descriptors beyond the limit. Accepting must
    /// wait until they close, or a burst of connections could exhaust the descriptors.
    pub(crate) fn is_exceeded(&self) -> bool {
        self.0.open.load(Ordering::Acquire) > self.0.max
    }

    /// Returns whether any connection is open.
    pub(crate) fn has_open(&self) -> bool {
        self.0.open.load(Ordering::Acquire) > 0
    }

    /// Acquires a permit, evicting another connection if necessary. Returns `None` if the new
    /// connection must be rejected.
    pub(crate) fn acquire(&self) -> Option<Arc<ConnectionPermit>> {
        let mut permits = self.permits();
        if permits.len() >= self.0.max {
            // Evicted connections close on their next poll, so they no longer count.
            permits.retain(|permit| permit.upgrade().is_some_and(|permit| !permit.is_evicted()));
        }
        if permits.len() >= self.0.max {
            let at = self.pick_victim(&permits)?;
            if let Some(permit) = permits.remove(at).upgrade() {
                permit.evict();
            }
        }
        self.0.open.fetch_add(1, Ordering::AcqRel);
        let permit = Arc::new(ConnectionPermit {
            open: Arc::clone(&self.0.open),
            created_at: self.0.created_at,
            last_active: AtomicU64::new(0),
            is_authenticated: AtomicBool::new(false),
            is_evicted: AtomicBool::new(false),
            waker: Mutex::default(),
        });
        permits.push(Arc::downgrade(&permit));
        Some(permit)
    }

    /// Returns the position of the connection to evict.
    fn pick_victim(&self, permits: &[Weak<ConnectionPermit>]) -> Option<usize> {
        let last_active = |permit: &Weak<ConnectionPermit>| {
            permit.upgrade().map_or(0, |permit| permit.last_active.load(Ordering::Relaxed))
        };
        match self.0.eviction {
            EvictionPolicy::Unauthenticated => permits.iter().position(|permit| {
                permit.upgrade().is_none_or(|it| !it.is_authenticated.load(Ordering::Relaxed))
            }),
            EvictionPolicy::LongestIdle => {
                (0..permits.len()).min_by_key(|&at| last_active(&permits[at]))
            }
        }
    }

    /// Aborts all connections. Peer streams and idle keep-alive clients would otherwise stay open.
    pub(crate) fn close_all(&self) {
        self.permits()
            .drain(..)
            .filter_map(|permit| permit.upgrade())
            .for_each(|permit| permit.evict());
    }
}

impl ConnectionPermit {
    /// Records that the connection received data.
    pub(crate) fn record_activity(&self) {
        let now = self.created_at.elapsed().as_millis().try_into().unwrap_or(u64::MAX);
        self.last_active.store(now.max(1), Ordering::Relaxed);
    }

    /// Records that the connection presented sufficient credentials for a call.
    pub(crate) fn record_authentication(&self) {
        self.is_authenticated.store(true, Ordering::Relaxed);
    }

    fn is_evicted(&self) -> bool {
        self.is_evicted.load(Ordering::Acquire)
    }

    /// Returns whether the connection was evicted. If not, registers the task to be woken on
    /// eviction.
    pub(crate) fn poll_evicted(&self, context: &Context<'_>) -> bool {
        if !self.is_evicted() {
            let mut task = self.waker.lock().unwrap_or_else(PoisonError::into_inner);
            match &mut *task {
                Some(waker) => waker.clone_from(context.waker()),
                none => *none = Some(context.waker().clone()),
            }
        }
        // Check again: `cut` may have run before the waker was registered.
        self.is_evicted()
    }

    fn evict(&self) {
        self.is_evicted.store(true, Ordering::Release);
        let waker = self.waker.lock().unwrap_or_else(PoisonError::into_inner).take();
        if let Some(waker) = waker {
            waker.wake();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn evicts_unauthenticated_connection() {
        let limit = ConnectionLimit::new(2, EvictionPolicy::Unauthenticated);
        let (active, anonymous) =
            (limit.acquire().expect("below the limit"), limit.acquire().expect("below the limit"));
        active.record_authentication();
        anonymous.record_activity();
        let third = limit.acquire().expect("evicts the anonymous connection");
        assert!(anonymous.is_evicted() && !active.is_evicted() && limit.is_exceeded());
        drop(anonymous);
        assert!(!limit.is_exceeded());
        third.record_authentication();
        assert!(limit.acquire().is_none(), "both have authenticated");
        drop(active);
        assert!(limit.acquire().is_some());
    }

    #[test]
    fn evicts_longest_idle_connection() {
        let limit = ConnectionLimit::new(2, EvictionPolicy::LongestIdle);
        let (first, second) =
            (limit.acquire().expect("below the limit"), limit.acquire().expect("below the limit"));
        second.last_active.store(5, Ordering::Relaxed);
        first.last_active.store(9, Ordering::Relaxed);
        assert!(limit.acquire().is_some());
        assert!(second.is_evicted() && !first.is_evicted());
    }

    #[test]
    fn close_all_aborts_every_connection() {
        let limit = ConnectionLimit::new(9, EvictionPolicy::Unauthenticated);
        let permit = limit.acquire().expect("below the limit");
        limit.close_all();
        assert!(permit.is_evicted());
    }
}
