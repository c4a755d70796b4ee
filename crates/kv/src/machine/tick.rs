//! Ticks: the entries that delete expired and flushed data, and when they are due.

use bytes::Bytes;
use kontiki_commands::Proposal;
use kontiki_commands::access::Access;
use kontiki_types::LogTime;
use kontiki_values::{Store, layout};

use super::Machine;
use crate::batch::next_marker;
use crate::expiry::{LOOKAHEAD_TOMBSTONES, PER_TICK};
use crate::outcome::MachineError;
use crate::state::field_index::is_field_row;

impl<S: Store> Machine<S> {
    pub(super) fn tick(&mut self) -> Result<(), MachineError> {
        let mut batch = self.batch();
        batch.expire(PER_TICK)?;
        batch.reclaim_scripts()?;
        batch.reclaim_flushed(PER_TICK)
    }

    fn has_flushed_data(&self) -> bool {
        self.state.tables.scripts.has_garbage
            || next_marker(&self.state.tables.slots, self.state.ownership.as_deref()).is_some()
    }

    /// Returns a lower bound on the earliest expiry, or `None` if no key expires.
    ///
    /// The leader proposes a tick when its clock passes this time. A time in the past means that
    /// more keys have expired or been flushed than one tick deletes.
    pub fn next_due(&self) -> Option<LogTime> {
        if self.has_flushed_data() {
            return Some(self.state.tables.log_time);
        }
        let is_following = self.state.tables.import.is_following();
        let due = if is_following { self.next_due_in_import() } else { self.sweep.next_due };
        Some(LogTime(due)).filter(|due| due.0 != u64::MAX)
    }

    /// Returns whether an entry is a tick that expires so many keys or fields that it should not run
    /// on a thread which also sends heartbeats.
    pub fn expires_many(&self, payload: &[u8]) -> bool {
        const MASS_EXPIRY_KEYS: usize = 64;
        let Some(timestamp) = Proposal::tick_timestamp(payload) else { return false };
        if self.has_flushed_data() {
            return true;
        }
        let now = self.state.tables.log_time.max(timestamp).0;
        if self.sweep.next_due > now {
            return false;
        }
        let (from, to) =
            layout::expiry_range(self.state.tables.generation, self.sweep.next_due, now);
        // A store error is reported when the entry is applied.
        let due = self.merged().bounded_range(
            &self.sweep.cursor.resume(from),
            &to,
            MASS_EXPIRY_KEYS,
            LOOKAHEAD_TOMBSTONES,
        );
        let view = self.view(self.state.tables.log_time);
        let fields = |(row, _): &(Bytes, _)| {
            let hash = view.get(&layout::read_expiry_key(row).ok()?.key)?;
            Some(hash.value.expired_fields(LogTime(now)))
        };
        due.is_ok_and(|due| {
            let hashes = due.rows.iter().filter(|(_, value)| is_field_row(value));
            due.stopped_at.is_some()
                || due.rows.len() == MASS_EXPIRY_KEYS
                || hashes.filter_map(fields).sum::<usize>() >= MASS_EXPIRY_KEYS
        })
    }
}
