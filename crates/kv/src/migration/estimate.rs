//! Incremental size estimation of a migration batch.

use bytes::Bytes;
use kontiki_types::Slot;
use kontiki_values::Store;

use crate::{Machine, MachineError};

/// The progress of a size estimate, advanced by [`Machine::estimate_size`].
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct SizeEstimator {
    /// The total bytes of the rows scanned so far.
    bytes: u64,
    /// The row key of the last row scanned.
    cursor: Option<Bytes>,
}

/// The result of a size estimate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SizeEstimate {
    /// The scan is not complete yet.
    GoesOn,
    /// The slots fit into one batch.
    Light,
    /// The slots exceed the limit, and the batch should be split.
    Heavy {
        /// The number of leading slots that fit: at least one, and fewer than all.
        first: usize,
    },
}

impl<S: Store> Machine<S> {
    /// Scans about `step_bytes` more of the rows of `slots`, to determine whether they exceed
    /// `bytes_max` bytes including keys. Empty slots count as 0.
    ///
    /// # Errors
    /// Returns a [`MachineError`] if the state cannot be read.
    pub fn estimate_size(
        &self,
        slots: &[Slot],
        estimator: &mut SizeEstimator,
        bytes_max: u64,
        step_bytes: usize,
    ) -> Result<SizeEstimate, MachineError> {
        let (mut bytes, mut fitting_slots) = (estimator.bytes, None);
        let cursor = self.scan_slots(slots, estimator.cursor.as_deref(), step_bytes, |row| {
            bytes += (row.row_key.len() + row.row.weight()) as u64;
            if bytes > bytes_max && fitting_slots.is_none() {
                fitting_slots = Some(slots.partition_point(|slot| *slot < row.slot).max(1));
            }
            Ok(())
        })?;
        let is_last = cursor.is_none();
        *estimator = SizeEstimator { bytes, cursor };
        Ok(match fitting_slots {
            Some(first) if first < slots.len() => SizeEstimate::Heavy { first },
            None if !is_last => SizeEstimate::GoesOn,
            // A single slot is never split.
            _ => SizeEstimate::Light,
        })
    }
}
