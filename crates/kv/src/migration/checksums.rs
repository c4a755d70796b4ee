//! Slot checksums, computed identically on the source and the target (rule "slot sums").

use kontiki_types::Slot;
use kontiki_values::checksum::{hash128, hash128_parts};
use kontiki_values::layout;

use crate::state::overlay::{Rows, for_each_row};
use crate::state::slots::SlotMeta;
use crate::{MachineError, SlotSums};

/// Hash seeds that separate the kinds of items. Data rows use 16.
const SLOT: u64 = 17;
const RECORD: u64 = 18;

/// Adds a slot's counters to the checksums.
pub(super) fn add_counters(checksums: &mut SlotSums, slot: Slot, state: &SlotMeta) {
    let counters = SlotMeta { incarnation: 0, has_garbage: false, ..*state };
    let mut bytes = Vec::new();
    counters.encode(slot, &mut bytes);
    checksums.rows = checksums.rows.wrapping_add(hash128(SLOT, &bytes));
}

/// Adds the pinned or staged completion records and low-water marks of `slots` to the checksums.
pub(super) fn add_pinned(
    checksums: &mut SlotSums,
    rows: &impl Rows,
    slots: &[Slot],
    incarnation: impl Fn(Slot) -> Option<u64>,
) -> Result<(), MachineError> {
    for_each_pinned(rows, slots, incarnation, |key, row| {
        // Hash the table and slot, but not the incarnation, which differs between source and
        // target.
        let prefix = key.get(..3).unwrap_or_default();
        let name = key.get(layout::PINNED_PREFIX..).unwrap_or_default();
        checksums.records =
            checksums.records.wrapping_add(hash128_parts(RECORD, &[prefix, name, row]));
        Ok(())
    })
}

/// Calls `visit` with every low-water mark, then every completion record, that is pinned or staged
/// under the given incarnation of one of `slots`. Scans all slots together, since there are many
/// and most have no such rows.
pub(super) fn for_each_pinned(
    rows: &impl Rows,
    slots: &[Slot],
    incarnation: impl Fn(Slot) -> Option<u64>,
    mut visit: impl FnMut(&bytes::Bytes, &bytes::Bytes) -> Result<(), MachineError>,
) -> Result<(), MachineError> {
    let (Some(&first), Some(&last)) = (slots.first(), slots.last()) else { return Ok(()) };
    for (from, to) in layout::pinned_ranges(first, last) {
        for_each_row(rows, from, &to, |key, row| {
            let (slot, row_incarnation) = layout::read_pinned_slot(key)?;
            match slots.binary_search(&slot).is_ok() && incarnation(slot) == Some(row_incarnation) {
                true => visit(key, row),
                false => Ok(()),
            }
        })?;
    }
    Ok(())
}

/// Calls `visit` with every dirty-key row and flush marker of `slots`.
pub(super) fn for_each_dirty(
    rows: &impl Rows,
    slots: &[Slot],
    mut visit: impl FnMut(Slot, &bytes::Bytes, &bytes::Bytes) -> Result<(), MachineError>,
) -> Result<(), MachineError> {
    let (Some(&first), Some(&last)) = (slots.first(), slots.last()) else { return Ok(()) };
    for (from, to) in layout::changed_ranges(first, last) {
        for_each_row(rows, from, &to, |key, row| {
            let slot = layout::read_changed_slot(key)?;
            match slots.binary_search(&slot).is_ok() {
                true => visit(slot, key, row),
                false => Ok(()),
            }
        })?;
    }
    Ok(())
}
