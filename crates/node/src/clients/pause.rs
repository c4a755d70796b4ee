//! The node's `CLIENT PAUSE` state.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};

use kontiki_replica::Pause;

use crate::runtime::clock;

#[derive(Default)]
pub(crate) struct Pauses {
    /// Whether a pause may be active. Lets the common case skip the lock.
    are_any: AtomicBool,
    present: Mutex<Option<Pause>>,
}

impl Pauses {
    /// Returns the active pause, if any.
    pub(crate) fn present(&self) -> Option<Pause> {
        if !self.are_any.load(Ordering::Acquire) {
            return None;
        }
        self.change(|current| current)
    }

    /// Starts a pause or merges it into the active one. `None` ends the pause.
    pub(crate) fn set(&self, pause: Option<Pause>) {
        self.change(|current| {
            pause.map(|pause| current.map_or(pause, |current| current.and(pause)))
        });
    }

    fn change(&self, change: impl FnOnce(Option<Pause>) -> Option<Pause>) -> Option<Pause> {
        let mut current = self.present.lock().unwrap_or_else(PoisonError::into_inner);
        let now = clock::now();
        *current = change(current.filter(|pause| pause.until > now));
        self.are_any.store(current.is_some(), Ordering::Release);
        *current
    }
}
