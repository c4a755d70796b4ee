//! Deterministic key expiry (rule "log time").
//!
//! A key expires the moment log time reaches its expiry, and every access treats it as absent from
//! then on. Its row is deleted later: each entry deletes a bounded number of expired keys, in
//! (expiry, slot, key) order. The pages of deleted large collections are collected the same way.
//! Both depend only on the log, so key versions and key counts agree on all replicas.
//!
//! Hash fields expire by the same rule and in the same sweep, where each counts as one key.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use kontiki_commands::{AccessMut, EventClass};
use kontiki_types::LogTime;
use kontiki_types::injection::{InjectedBug, injected};
use kontiki_values::Store;
use kontiki_values::layout::{self, read_expiry_key};
use kontiki_values::page_key::PageKey;

use crate::MachineError;
use crate::batch::{Batch, Reclaimed};
use crate::state::delta_log::Tables;
use crate::state::field_index::is_field_row;
use crate::state::overlay::{Merged, Rows};

/// The maximum number of keys that a tick deletes. If a backlog remains,
/// [`Machine::next_due`](crate::Machine::next_due) requests another tick immediately.
pub(crate) const PER_TICK: usize = 1024;

/// The maximum number of expired keys that a write deletes. More than one, so that writers of
/// expiring keys cannot outpace expiry.
pub(crate) const PER_WRITE: usize = 8;

/// The number of dead pages that count as one key. An entry usually writes fewer pages than it can
/// collect.
const PAGES_PER_KEY: usize = 4;

/// The maximum number of pages collected at once, which takes a millisecond or two. More would
/// delay the following entries.
const PAGES_MAX: usize = 256;

/// The most cancelled deadlines that a search for the next expiry steps over. An idle group needs
/// a tick for this many of them.
pub(crate) const LOOKAHEAD_TOMBSTONES: usize = 256;

impl<S: Store> Batch<'_, S> {
    /// Deletes up to `limit` keys that have expired by log time.
    pub(crate) fn expire(&mut self, limit: usize) -> Result<(), MachineError> {
        let mut remaining = limit;
        let mut resume_key = None;
        // The cursor must not pass a row that remains in the index. That is either a skipped row,
        // or a collection's tombstone, which is inserted at log time and is missing from the rows
        // already read.
        let (mut has_skipped, mut has_inserted) = (false, false);
        let now = self.tables.sweep_time().0;
        // Whether a read sees a new tombstone depends on where the reads end, and thus on the dead
        // rows, which differ between replicas. So the next entry sweeps its millisecond.
        let stops_at_tombstone = self.rules.sweep_stops_at_tombstone();
        while self.sweep.next_due <= now && remaining > 0 {
            if stops_at_tombstone && has_inserted && self.sweep.next_due == now {
                break;
            }
            let (from, to) = layout::expiry_range(self.tables.generation, self.sweep.next_due, now);
            let from = resume_key.take().unwrap_or_else(|| self.sweep.cursor.resume(from));
            let merged = Merged { store: self.store, overlay: self.overlay };
            let batch_size = remaining;
            let rows = merged.range(&from, &to, batch_size)?;
            let is_last = rows.len() < batch_size;
            self.sweep.cursor.has_new_tombstone = false;
            // The deleted keys whose later rows may have been read already.
            let mut deleted = BTreeSet::new();
            for (row, value) in rows {
                let due = read_expiry_key(&row)?;
                debug_assert!(due.expires_at <= now, "the sweep at {now} has reached a live key");
                self.sweep.next_due = due.expires_at;
                let may_pass_tombstone = has_inserted && due.expires_at == now;
                if remaining == 0 || may_pass_tombstone && stops_at_tombstone {
                    return Ok(());
                }
                let may_pass_row = has_skipped || may_pass_tombstone;
                let cursor = (!may_pass_row).then(|| row.clone());
                let previous = std::mem::replace(&mut self.sweep.cursor.deleted, cursor);
                let live = self.tables.slots.get(due.slot).incarnation;
                let is_locked = live == due.incarnation
                    && self.locks.prepared.holder(&due.key).is_some()
                    && !injected(InjectedBug::LockedKeyExpires);
                if is_locked {
                    self.locks.prepared.has_skipped_expiry.set(true);
                }
                let is_imported =
                    self.tables.import.is_following() && !PageKey::is_page_key(&due.key);
                if is_locked || is_imported || self.is_frozen(due.slot) || due.incarnation > live {
                    // The key is locked or left to an import's source, or the slot is frozen or still
                    // staged. The row is revisited when that changes.
                    resume_key = Some(layout::successor(&row));
                    has_skipped = true;
                    self.sweep.skip(due.expires_at);
                    self.sweep.cursor.deleted = None;
                    continue;
                }
                // Rows of dead incarnations don't count against the limit, because their number
                // differs between replicas.
                if live == due.incarnation && PageKey::is_page_key(&due.key) {
                    let pages = PAGES_MAX.min(remaining * PAGES_PER_KEY);
                    let collected = self.collect_pages(&due, pages)?;
                    if collected == pages {
                        // More pages may remain, so the tombstone stays in the index.
                        self.sweep.cursor.deleted = previous;
                        return Ok(());
                    }
                    remaining -= collected / PAGES_PER_KEY;
                } else if live == due.incarnation && deleted.contains(&due.key) {
                    // The row went with its key.
                } else if live == due.incarnation && self.reclaim_if_flushed(&due.key) {
                    deleted.insert(due.key);
                    remaining -= 1;
                } else if live == due.incarnation && is_field_row(&value) {
                    match self.reclaim_fields(&due.key, LogTime(now), remaining) {
                        Reclaimed::Key => {
                            deleted.insert(due.key);
                            remaining -= 1;
                        }
                        Reclaimed::Fields(count) if count == remaining => {
                            // More fields may have this deadline, so the row may have stayed.
                            self.sweep.cursor.deleted = previous;
                            return Ok(());
                        }
                        Reclaimed::Fields(0) => self.overlay.delete(row),
                        Reclaimed::Fields(count) => remaining -= count,
                    }
                } else if is_field_row(&value) {
                    self.overlay.delete(row);
                } else if live == due.incarnation {
                    let location = self.page_location(due.slot, &due.key);
                    self.remove_row(&due.key, Some(LogTime(due.expires_at)), location);
                    self.notify(EventClass::Expired, "expired", &due.key);
                    self.sweep.expired_keys += 1;
                    remaining -= 1;
                } else {
                    self.delete_expiry(
                        LogTime(due.expires_at),
                        due.slot,
                        due.incarnation,
                        &due.key,
                    );
                }
                has_inserted |= self.sweep.cursor.has_new_tombstone;
            }
            if is_last {
                // Tombstones written in this pass are due immediately.
                let is_due = self.sweep.cursor.has_new_tombstone;
                let merged = Merged { store: self.store, overlay: self.overlay };
                self.sweep.next_due = if is_due {
                    now
                } else {
                    next_due_after(&merged, self.tables.generation, now)?
                };
            }
        }
        Ok(())
    }
}

/// Returns a lower bound on the earliest expiry after `now`, or `u64::MAX` if there is none.
pub(crate) fn next_due_after<S: Store>(
    rows: &Merged<'_, S>,
    generation: u64,
    now: u64,
) -> Result<u64, MachineError> {
    let Some(from) = now.checked_add(1) else { return Ok(u64::MAX) };
    let (from, to) = layout::expiry_range(generation, from, u64::MAX);
    let mut read = rows.bounded_range(&from, &to, 1, LOOKAHEAD_TOMBSTONES)?;
    let first = read.rows.pop().map(|(row, _)| row).or(read.stopped_at);
    first.map_or(Ok(u64::MAX), |row| Ok(read_expiry_key(&row)?.expires_at))
}

/// Returns the earliest expiry within `times`.
pub(crate) fn first_expiry(
    rows: &impl Rows,
    generation: u64,
    times: RangeInclusive<u64>,
) -> Result<Option<u64>, MachineError> {
    let (from, to) = layout::expiry_range(generation, *times.start(), *times.end());
    let first = rows.range(&from, &to, 1)?.pop();
    first.map(|(row, _)| Ok(read_expiry_key(&row)?.expires_at)).transpose()
}

/// Returns whether a live incarnation has an expiry within `times`. All replicas agree on that,
/// although one that has installed a snapshot lacks the rows of dead incarnations.
pub(crate) fn has_live_expiry(
    rows: &impl Rows,
    tables: &Tables,
    times: RangeInclusive<u64>,
) -> Result<bool, MachineError> {
    const ROWS_PER_READ: usize = 64;
    if times.is_empty() {
        return Ok(false);
    }
    let (mut from, to) = layout::expiry_range(tables.generation, *times.start(), *times.end());
    loop {
        let chunk = rows.range(&from, &to, ROWS_PER_READ)?;
        for (row, _) in &chunk {
            let due = read_expiry_key(row)?;
            if due.incarnation == tables.slots.get(due.slot).incarnation {
                return Ok(true);
            }
        }
        let Some((last, _)) = chunk.get(ROWS_PER_READ - 1) else { return Ok(false) };
        from = layout::successor(last);
    }
}
