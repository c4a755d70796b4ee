//! A simulated output directory, with its lock file and its fence.

use std::collections::BTreeMap;

use kontiki_schedule::{AttemptRef, WorkerEpoch, WorkerId};
use kontiki_types::Instant;

use super::worker::TaskOutput;

/// A task's output at its final location.
pub(super) struct Part {
    pub(super) by: AttemptRef,
    pub(super) worker: WorkerId,
    pub(super) epoch: WorkerEpoch,
    /// The time until which the worker considered its grant valid.
    pub(super) valid_until: Instant,
    pub(super) counts: TaskOutput,
}

/// An output directory. Runs are named by their index.
#[derive(Default)]
pub(super) struct Directory {
    /// The run whose lock file it has.
    pub(super) lock: Option<usize>,
    /// The run whose workers can write to it.
    pub(super) fence: Option<usize>,
    /// The run whose parts are final.
    pub(super) sealed_by: Option<usize>,
    pub(super) parts: BTreeMap<u32, Part>,
}

impl Directory {
    pub(super) fn is_empty(&self) -> bool {
        self.lock.is_none() && self.sealed_by.is_none() && self.parts.is_empty()
    }

    /// Returns the number of items that were set aside.
    pub(super) fn set_aside(&self) -> u32 {
        self.parts.values().filter(|part| part.counts.is_none()).count() as u32
    }
}
