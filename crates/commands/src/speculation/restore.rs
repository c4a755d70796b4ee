//! Decoding of a [`LargeRestore`], whose effect is a plain `RESTORE`.

use kontiki_values::Reply;

use super::Speculation;
use super::working_set::PageCharge;
use crate::command::framework::error;
use crate::command::generic::dump::{GATEWAY_BUDGET_BYTES, LargeRestore};
use crate::command::{MAX_VALUE_BYTES, Parsed, REQUEST_BYTES_MAX};

/// The largest decoding budget, whatever the node's `memory`.
const BUDGET_BYTES_MAX: usize = 2 << 30;

impl Speculation<'_> {
    /// Decodes and restores a payload, off the thread that other requests share.
    pub(super) fn restore_large(&mut self, restore: &LargeRestore) -> Reply {
        if self.source.base.is_quick() {
            self.defer();
            return Reply::Nil;
        }
        // No string or element may be too large to be read, or to be loaded from a backup.
        let element_bytes_max = self.request_bytes_max.clamp(MAX_VALUE_BYTES, REQUEST_BYTES_MAX);
        // A payload does not state its decoded size, so reserve memory in doubling steps.
        let mut budget = restore.payload.len().next_power_of_two().max(2 * GATEWAY_BUDGET_BYTES);
        while budget <= BUDGET_BYTES_MAX {
            // The elements exist twice: as decoded, and in their collection.
            let mut charge = PageCharge::new(&self.source.working_set);
            charge.add(2 * budget as u64 + restore.payload.len() as u64);
            if !charge.fits() {
                self.stop_on_shortage();
                return Reply::Nil;
            }
            match restore.decode(budget, usize::MAX, element_bytes_max) {
                Some(Ok(Parsed::Write(write))) => {
                    drop(charge);
                    return self.write(&write);
                }
                Some(Ok(Parsed::Read(read))) => return read.execute(self),
                Some(Err(error)) => return error,
                None => budget *= 2,
            }
        }
        error::fixed(error::VALUE_TOO_LARGE)
    }
}
