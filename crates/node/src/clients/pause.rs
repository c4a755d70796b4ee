//! The node's `CLIENT PAUSE` state.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};

use kontiki_session::Pause;

use crate::runtime::clock;

#[derive(Default)]
pub(crate) struct Pauses {
    /// Whether a pause may be active. Lets the common case skip the lock.
    maybe_active: AtomicBool,
    current: Mutex<Option<Pause>>,
    /// The number of pauses that were started or extended.
    count: AtomicU64,
}

impl Pauses {
    /// Returns the active pause, if any.
    pub(crate) fn current(&self) -> Option<Pause> {
        if !self.maybe_active.load(Ordering::Acquire) {
            return None;
        }
        self.update(|current| current)
    }

    /// Starts a pause or merges it into the active one. `None` ends the pause.
    pub(crate) fn set(&self, pause: Option<Pause>) {
        self.update(|current| {
            pause.map(|pause| current.map_or(pause, |current| current.and(pause)))
        });
        self.count.fetch_add(pause.is_some().into(), Ordering::AcqRel);
    }

    /// Returns the number of the last pause. Whoever sees it also sees that pause.
    #[inline]
    pub(crate) fn number(&self) -> u64 {
        self.count.load(Ordering::Acquire)
    }

    fn update(&self, change: impl FnOnce(Option<Pause>) -> Option<Pause>) -> Option<Pause> {
        let mut current = self.current.lock().unwrap_or_else(PoisonError::into_inner);
        let now = clock::now();
        *current = change(current.filter(|pause| pause.until > now));
        self.maybe_active.store(current.is_some(), Ordering::Release);
        *current
    }
}
