//! The flight recorder: bounded, in-memory records of a node's recent past, for the console.

pub(crate) mod elections;
pub(crate) mod history;
pub(crate) mod hot_keys;
pub(crate) mod journal;

use std::sync::{Mutex, MutexGuard, PoisonError};

/// A node's records.
#[derive(Default)]
pub(crate) struct Recorder {
    elections: Mutex<elections::Elections>,
    history: Mutex<history::History>,
    journal: Mutex<journal::Journal>,
    pub(crate) hot_keys: hot_keys::HotKeys,
}

impl Recorder {
    pub(crate) fn elections(&self) -> MutexGuard<'_, elections::Elections> {
        self.elections.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn history(&self) -> MutexGuard<'_, history::History> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn journal(&self) -> MutexGuard<'_, journal::Journal> {
        self.journal.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
