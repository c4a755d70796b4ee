//! A resumable scan over the live rows of migrating slots.
//!
//! A seek costs as much as reading dozens of rows, and most slots have few. Adjacent slots
//! therefore share a range read where possible. Otherwise the seeks are charged to the byte limit,
//! which makes the chunk smaller.

use bytes::Bytes;
use kontiki_types::Slot;
use kontiki_values::Store;

use crate::state::scan::{CHUNK, LiveRow, LiveRows};
use crate::{Machine, MachineError};

/// The cost of a range read that returns few rows, expressed in bytes.
const READ_BYTES: usize = 4 << 10;

impl<S: Store> Machine<S> {
    /// Calls `visit` with the rows of `slots` after the row key `cursor`, or from the start. Stops
    /// after about `bytes_max` bytes, and at least one row. Returns the last row key if more rows
    /// may follow.
    pub(super) fn scan_slots(
        &self,
        slots: &[Slot],
        cursor: Option<&[u8]>,
        bytes_max: usize,
        mut visit: impl FnMut(&LiveRow) -> Result<(), MachineError>,
    ) -> Result<Option<Bytes>, MachineError> {
        let slot_table = &self.state.tables.slots;
        let (mut last, mut rows, mut bytes) = (None, 0, 0_usize);
        for run in slots.chunk_by(|slot, next| slot.get() + 1 == next.get()) {
            let (Some(&first), Some(&end)) = (run.first(), run.last()) else { continue };
            let mut live = LiveRows::in_slots(first, end, cursor, slot_table);
            loop {
                // Estimate how many more rows fit, from the average size so far.
                let remaining = bytes_max.saturating_sub(bytes).saturating_mul(rows);
                let limit = remaining.checked_div(bytes).map_or(CHUNK, |remaining| remaining + 1);
                let Some(chunk) = live.chunk(&self.merged(), slot_table, limit)? else {
                    break;
                };
                let cost = if chunk.len() < CHUNK / 8 { READ_BYTES } else { 0 };
                for row in chunk {
                    visit(&row)?;
                    rows += 1;
                    bytes += row.row_key.len() + row.row.weight();
                    last = Some(row.row_key);
                    if bytes >= bytes_max {
                        return Ok(last);
                    }
                }
                bytes += cost;
                if bytes >= bytes_max && last.is_some() {
                    return Ok(last);
                }
            }
        }
        Ok(None)
    }
}
