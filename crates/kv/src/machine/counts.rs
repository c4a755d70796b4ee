//! Key counts and expiry statistics, as reported by `INFO`.

use kontiki_values::Store;
use kontiki_values::layout::{self, read_expiry_key};
use kontiki_values::page_key::PageKey;

use super::Machine;
use crate::MachineError;
use crate::expiry::LOOKAHEAD_TOMBSTONES;
use crate::state::expiry_stats::{Expiring, KeyCounts};
use crate::state::field_index::is_field_row;
use crate::state::row_totals::RowTotals;

/// Rows of the expiry index that [`Machine::apply`] counts per commit, until the initial scan is
/// complete.
pub(super) const PER_COMMIT: usize = 64;

/// Rows counted per call of [`Machine::count_expiring`], which takes about a millisecond.
const SCAN_STEP_ROWS: usize = 4096;

impl<S: Store> Machine<S> {
    /// Returns the key counts as of the last applied entry.
    ///
    /// An expired key counts until its row is deleted, as in Redis' `INFO`. Drivers call this after
    /// every apply, so it reads only running totals.
    ///
    /// # Errors
    /// Never fails.
    pub fn key_counts(&self) -> Result<KeyCounts, MachineError> {
        let slots = &self.state.tables.slots;
        let (keys, expiring) = (slots.keys(), slots.expiry_totals.live());
        let others = *slots.database_totals.get();
        let counts = KeyCounts { keys, expiring, others, size: self.size().unwrap_or_default() };
        Ok(if slots.flushed().is_empty() {
            counts
        } else {
            counts.without(slots.flushed().totals())
        })
    }

    /// Advances the initial scan that counts expiring keys, and key sizes if they are tracked.
    /// Returns whether rows remain. Each apply counts a few rows; a driver calls this when the
    /// group is idle.
    ///
    /// # Errors
    /// Returns a [`MachineError`] if the state cannot be read.
    pub fn count_expiring(&mut self) -> Result<bool, MachineError> {
        Ok(self.count_expiry_rows(SCAN_STEP_ROWS)? || self.count_sizes(SCAN_STEP_ROWS)?)
    }

    /// Returns whether the initial scan of expiries and key sizes is complete.
    pub fn is_counted(&self) -> bool {
        let slots = &self.state.tables.slots;
        let sizes = slots.sizes.as_ref().and_then(RowTotals::cursor);
        slots.expiry_totals.cursor().or(sizes).is_none()
    }

    /// Counts up to `limit` rows of the expiry index, and returns whether rows remain. The overlay
    /// must be empty.
    pub(super) fn count_expiry_rows(&mut self, limit: usize) -> Result<bool, MachineError> {
        let Some(cursor) = self.state.tables.slots.expiry_totals.cursor() else { return Ok(false) };
        let (start, end) = layout::expiry_range(self.state.tables.generation, 0, u64::MAX);
        let from = if cursor.is_empty() { start } else { layout::successor(cursor) };
        let read = self.merged().bounded_range(&from, &end, limit, LOOKAHEAD_TOMBSTONES)?;
        let slots = &mut self.state.tables.slots;
        for (row, value) in &read.rows {
            let due = read_expiry_key(row)?;
            if PageKey::is_page_key(&due.key) || is_field_row(value) {
                continue;
            }
            let is_live = slots.get(due.slot).incarnation == due.incarnation;
            slots.expiry_totals.count(
                (due.slot, due.incarnation),
                Expiring::single(due.expires_at),
                is_live,
            );
        }
        let last = read.rows.into_iter().nth(limit - 1).map(|(last, _)| last);
        slots.expiry_totals.set_cursor(last.or(read.stopped_at));
        Ok(slots.expiry_totals.cursor().is_some())
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use kontiki_types::{ClientId, LogId, LogTime, Seq, Slot, Term};

    use super::*;
    use kontiki_commands::command::{Parsed, parse};
    use kontiki_commands::{Proposal, WriteRequest};
    use kontiki_values::MemStore;

    const NOW: u64 = 1_000;

    fn run(machine: &mut Machine<MemStore>, request: &str) {
        let args: Vec<_> =
            request.split(' ').map(|arg| Bytes::copy_from_slice(arg.as_bytes())).collect();
        let Ok(Parsed::Write(write)) = parse(&args, 0) else { panic!("{request} is a write") };
        let mut command = Vec::new();
        write.encode(&mut command);
        let index = machine.applied().index.next();
        let request = WriteRequest {
            client: ClientId { connection: index.0, ..ClientId::default() },
            seq: Seq(1),
            low: Seq(1),
            deadline: LogTime(NOW + 1_000),
            precondition: None,
            slot: Slot::of(&args[1]),
            command: command.into(),
        };
        let payload = Proposal::write(LogTime(NOW), request).to_bytes();
        let entry = (LogId::new(Term(1), index), Some(payload));
        machine.apply(&[entry]).unwrap();
    }

    #[test]
    fn incremental_scan_counts_each_key_once() {
        let mut machine = Machine::open(MemStore::new()).unwrap();
        for key in 0..60 {
            run(&mut machine, &format!("SET k{key} v PX {}", 10_000 + key * 100));
        }
        let mut machine = Machine::open(machine.into_store()).unwrap();
        machine.defer_gc(true);
        assert_eq!(machine.key_counts().unwrap(), KeyCounts { keys: 60, ..KeyCounts::default() });
        for (step, key) in (0..60).step_by(3).enumerate() {
            let is_uncounted = machine.count_expiry_rows(3).unwrap();
            assert_eq!(is_uncounted, machine.key_counts().unwrap().expiring.is_none());
            // Modify keys on both sides of the scan position.
            run(&mut machine, &format!("DEL k{key}"));
            run(&mut machine, &format!("PERSIST k{}", 59 - key));
            run(&mut machine, &format!("SET n{step} v PX {}", 10_000 + (key * 37 % 60) * 100));
        }
        while machine.count_expiry_rows(3).unwrap() {}
        let counts = machine.key_counts().unwrap();
        let mut reopened = Machine::open(machine.into_store()).unwrap();
        assert!(!reopened.count_expiring().unwrap());
        assert_eq!(counts, reopened.key_counts().unwrap());
        assert_eq!((counts.keys, counts.expiring.unwrap().keys), (60, 40));
    }

    #[test]
    fn mean_ttl_covers_only_expiring_keys() {
        let mut machine = Machine::open(MemStore::new()).unwrap();
        let none = Expiring::default();
        assert_eq!(
            machine.key_counts().unwrap(),
            KeyCounts { expiring: Some(none), ..KeyCounts::default() }
        );
        assert_eq!(none.mean_ttl(LogTime(NOW)), None);
        for request in ["SET a v PX 100", "SET b v PX 300", "SET c v"] {
            run(&mut machine, request);
        }
        let counts = machine.key_counts().unwrap();
        assert_eq!(counts.keys, 3);
        assert_eq!(counts.expiring.unwrap().mean_ttl(LogTime(NOW)), Some(200));
        assert_eq!(counts.expiring.unwrap().mean_ttl(LogTime(NOW + 1_000)), Some(0));
    }
}
