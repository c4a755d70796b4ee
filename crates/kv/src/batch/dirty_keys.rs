//! Dirty-key tracking for migrating slots.

use bytes::Bytes;
use kontiki_types::Slot;
use kontiki_values::collection::field_expiry::FieldExpiry;
use kontiki_values::encoding::Cursor;
use kontiki_values::{KeyMeta, Row, Store, layout};

use super::Batch;
use crate::MachineError;
use crate::state::field_index::FieldRow;
use crate::state::overlay::{Merged, for_each_row};
use crate::state::slots::SlotMeta;

/// Marks a key as dirty, if its slot is tracked. Must be called before the row changes.
pub(super) fn mark_dirty<S: Store>(batch: &mut Batch<'_, S>, slot: Slot, key: &[u8]) {
    if batch.is_tracked(slot) {
        let index = Bytes::copy_from_slice(&batch.index.0.to_be_bytes());
        batch.overlay.put(layout::changed(slot, key), index);
        if batch.export_cache.contains(slot) {
            let merged = Merged { store: batch.store, overlay: batch.overlay };
            let mut read_error = None;
            let row = |row_key: &[u8]| {
                let row = merged.get(row_key).unwrap_or_else(|error| {
                    read_error = Some(error);
                    None
                });
                row.map(Row::into_bytes)
            };
            let incarnation = batch.tables.slots.get(slot).incarnation;
            batch.export_cache.record_change(slot, incarnation, key, batch.index, row);
            batch.check(read_error.map_or(Ok(()), Err));
        }
    }
}

/// Records that a slot is being flushed, if it is tracked.
pub(super) fn mark_flushed<S: Store>(batch: &mut Batch<'_, S>, slot: Slot) {
    if batch.is_tracked(slot) {
        let index = Bytes::copy_from_slice(&batch.index.0.to_be_bytes());
        batch.overlay.put(layout::cleared(slot), index);
        batch.export_cache.record_flush(slot, batch.index);
    }
}

/// Reinserts the expiries of staged rows after the expiry index has started a new generation.
pub(super) fn reindex_staged_expiries<S: Store>(
    batch: &mut Batch<'_, S>,
) -> Result<(), MachineError> {
    let merged = Merged { store: batch.store, overlay: batch.overlay };
    let mut expiries = Vec::new();
    let (from, to) = layout::all_staged();
    for_each_row(&merged, from, &to, |_, row| {
        let (slot, state) = SlotMeta::decode(&mut Cursor::new(row))?;
        let (from, to) = layout::data_of(slot, state.incarnation);
        for_each_row(&merged, from, &to, |key, row| {
            let KeyMeta { expires, fields, .. } = KeyMeta::read(row)?;
            if expires.is_some() || fields != FieldExpiry::NONE {
                let (_, incarnation, key) = layout::read_data_key(key)?;
                expiries.push((expires, fields, slot, incarnation, key));
            }
            Ok(())
        })
    })?;
    for (expires, fields, slot, incarnation, key) in expiries {
        if let Some(expiry) = expires {
            batch.put_expiry_row(expiry, slot, incarnation, &key);
        }
        batch.put_field_rows(FieldRow::all(expires, fields), slot, incarnation, &key);
    }
    Ok(())
}
