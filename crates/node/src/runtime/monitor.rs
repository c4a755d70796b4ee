//! A monitor: shared state, and one thread that waits until a condition on it holds.

use std::sync::PoisonError;
use std::time::Duration;

use super::sync::{Condvar, Mutex};

pub(crate) struct Monitor<T> {
    state: Mutex<MonitorState<T>>,
    is_ready: fn(&T) -> bool,
    became_ready: Condvar,
}

struct MonitorState<T> {
    value: T,
    /// Whether the thread is blocked. Saves a wake-up system call while it is running.
    is_waiting: bool,
}

impl<T> Monitor<T> {
    pub(crate) fn new(value: T, is_ready: fn(&T) -> bool) -> Self {
        let state = Mutex::new(MonitorState { value, is_waiting: false });
        Self { state, is_ready, became_ready: Condvar::new() }
    }

    /// Changes the state, and wakes the waiting thread if the condition then holds.
    pub(crate) fn update<R>(&self, change: impl FnOnce(&mut T) -> R) -> R {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        let result = change(&mut state.value);
        if state.is_waiting && (self.is_ready)(&state.value) {
            state.is_waiting = false;
            drop(state);
            self.became_ready.notify_one();
        }
        result
    }

    /// Waits until the condition holds or `timeout` expires, then calls `take`. A spurious wake-up
    /// counts as a timeout.
    pub(crate) fn wait<R>(&self, timeout: Option<Duration>, take: impl FnOnce(&mut T) -> R) -> R {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        if !(self.is_ready)(&state.value) {
            state.is_waiting = true;
            state = match timeout {
                Some(timeout) => {
                    let waited = self.became_ready.wait_timeout(state, timeout);
                    waited.unwrap_or_else(PoisonError::into_inner).0
                }
                None => self.became_ready.wait(state).unwrap_or_else(PoisonError::into_inner),
            };
            state.is_waiting = false;
        }
        take(&mut state.value)
    }
}
