//! Key counts of the databases other than 0.
//!
//! Each slot has a counter row for every such database in which it has keys, so commands on
//! a database need not scan the others. A store that only uses database 0 has no counter rows. The
//! counters are derived from the keys, so snapshots and migrations omit them and the importer
//! rebuilds them.
//!
//! The slot table keeps their totals in memory, so that statistics and `DBSIZE` read no rows.

use std::collections::VecDeque;

use bytes::Bytes;
use kontiki_types::Slot;
use kontiki_values::layout;
use kontiki_values::{BadBytes, Row, StoreError};

use crate::MachineError;
use crate::state::database_keys::{DatabaseKeys, EachDatabase};
use crate::state::flush_markers::FlushMarker;
use crate::state::overlay::{Rows, for_each_row};
use crate::state::slots::Slots;

/// Counter rows per range read of [`next_slot_with_keys`].
const COUNTERS_PER_READ: usize = 32;

/// Returns whether any counter row exists.
pub(crate) fn has_counters(rows: &impl Rows) -> Result<bool, MachineError> {
    let (from, to) = layout::all_database_keys();
    Ok(!rows.range(&from, &to, 1)?.is_empty())
}

/// Returns the key counts of each database, restricted to the sorted slots in `only` if given. The
/// counts of database 0 are left at zero. Reads a row per slot and database.
pub(crate) fn count(
    rows: &impl Rows,
    slots: &Slots,
    only: Option<&[Slot]>,
) -> Result<EachDatabase, MachineError> {
    let mut totals = EachDatabase::default();
    for_each_counter(rows, slots, only, |_, database, counts| {
        if let Some(total) = totals.get_mut(usize::from(database)) {
            *total = total.and(counts);
        }
    })?;
    Ok(totals)
}

/// Calls `visit` with the slot, database and counts of each live counter row; see [`count`].
pub(crate) fn for_each_counter(
    rows: &impl Rows,
    slots: &Slots,
    only: Option<&[Slot]>,
    mut visit: impl FnMut(Slot, u8, DatabaseKeys),
) -> Result<(), MachineError> {
    if !slots.has_databases {
        return Ok(());
    }
    let (mut from, mut to) = layout::all_database_keys();
    if let Some((first, last)) = only.and_then(|only| only.first().zip(only.last())) {
        from = layout::database_keys(*first, 0, 0).to_vec();
        to = layout::database_keys(*last, u64::MAX, u8::MAX).to_vec();
    }
    for_each_row(rows, from, &to, |row_key: &Bytes, row| {
        let (slot, incarnation, database) = layout::read_database_keys(row_key)?;
        let is_selected = only.is_none_or(|only| only.binary_search(&slot).is_ok());
        if is_selected && slots.get(slot).incarnation == incarnation {
            visit(slot, database, DatabaseKeys::decode(row)?);
        }
        Ok(())
    })
}

/// Loads the flush markers that `slots` lacks, after it was opened or slots were activated.
pub(crate) fn load_markers(
    slots: &mut Slots,
    get: impl Fn(&[u8]) -> Result<Option<Row>, StoreError>,
) -> Result<(), MachineError> {
    let ids =
        slots.used().flat_map(|(slot, state)| state.flushed_databases().map(move |it| (slot, it)));
    for id in ids.filter(|id| slots.flushed().get(*id).is_none()).collect::<Vec<_>>() {
        let row = get(&layout::page(FlushMarker::page(id), slots.get(id.0).incarnation))?;
        let row = row.ok_or_else(|| BadBytes::new("flush marker: missing"))?;
        // Staged keys arrive before their marker, so any that are counted may be hidden.
        let (marker, bytes) = (FlushMarker::decode(&row.into_bytes())?, slots.stored_bytes(id));
        slots.set_marker(id, Some(FlushMarker { bytes, ..marker }));
    }
    Ok(())
}

/// Returns the first slot at or after `first` that has keys of `database`, including expired ones.
pub(crate) fn next_slot_with_keys(
    rows: &impl Rows,
    slots: &Slots,
    database: u8,
    first: Slot,
) -> Result<Option<Slot>, MachineError> {
    let (_, end) = layout::all_database_keys();
    let mut unread = slots.has_databases.then(|| layout::database_keys(first, 0, 0).to_vec());
    let mut counters = VecDeque::new();
    // A merge join of the slot table and the counters, which are both in slot order.
    for (slot, state) in slots.used_from(first).filter(|(_, state)| state.keys > 0) {
        let (mut own, mut counted) = (0, 0);
        loop {
            if let Some(from) = unread.take_if(|_| counters.is_empty()) {
                counters = rows.range(&from, &end, COUNTERS_PER_READ)?.into();
                let last = counters.back().filter(|_| counters.len() == COUNTERS_PER_READ);
                unread = last.map(|(row_key, _)| layout::successor(row_key));
            }
            let Some((row_key, row)) = counters.front() else { break };
            let (counter_slot, incarnation, number) = layout::read_database_keys(row_key)?;
            if counter_slot > slot {
                break;
            }
            if (counter_slot, incarnation) == (slot, state.incarnation) {
                let keys = DatabaseKeys::decode(&row.to_bytes())?.keys;
                counted += keys;
                own += if number == database { keys } else { 0 };
            }
            counters.pop_front();
        }
        let stored = if database == 0 { state.keys.saturating_sub(counted) } else { own };
        if stored > slots.flushed().keys((slot, database)) {
            return Ok(Some(slot));
        }
    }
    Ok(None)
}
