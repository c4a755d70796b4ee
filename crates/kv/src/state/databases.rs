//! Key counts of the databases other than 0.
//!
//! Each slot has a counter row for every such database in which it has keys, so `DBSIZE` and
//! `FLUSHDB` need not scan all keys. A store that only uses database 0 has no counter rows. The
//! counters are derived from the keys, so snapshots and migrations omit them and the importer
//! rebuilds them.

use bytes::Bytes;
use kontiki_types::Slot;
use kontiki_values::layout;

use crate::MachineError;
use crate::state::database_keys::{DatabaseKeys, EachDatabase};
use crate::state::overlay::{Rows, for_each_row};
use crate::state::slots::Slots;

/// Returns whether any counter row exists.
pub(crate) fn has_counters(rows: &impl Rows) -> Result<bool, MachineError> {
    let (from, to) = layout::all_database_keys();
    Ok(!rows.range(&from, &to, 1)?.is_empty())
}

/// Returns the key counts of each database, restricted to the sorted slots in `only` if given. The
/// counts of database 0 are left at zero.
pub(crate) fn count(
    rows: &impl Rows,
    slots: &Slots,
    only: Option<&[Slot]>,
) -> Result<EachDatabase, MachineError> {
    let mut totals = EachDatabase::default();
    if !slots.has_databases {
        return Ok(totals);
    }
    let (from, to) = layout::all_database_keys();
    for_each_row(rows, from, &to, |row_key: &Bytes, row| {
        let (slot, incarnation, database) = layout::read_database_keys(row_key)?;
        let is_selected = only.is_none_or(|only| only.binary_search(&slot).is_ok());
        if is_selected && slots.get(slot).incarnation == incarnation {
            let counts = DatabaseKeys::decode(row)?;
            if let Some(total) = totals.get_mut(usize::from(database)) {
                *total = total.and(counts);
            }
        }
        Ok(())
    })?;
    Ok(totals)
}
