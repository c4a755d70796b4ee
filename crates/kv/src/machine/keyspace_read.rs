//! A group's part of an [atomic read of all keys](kontiki_commands::command::keyspace_read).

use std::ops::RangeInclusive;

use kontiki_commands::command::keyspace_read::{KeyspaceQuery, KeyspaceStep, SlotsVersion};
use kontiki_commands::command::txn::encoding::encode_field;
use kontiki_commands::command::{Read, to_ranges};
use kontiki_types::injection::{InjectedBug, injected};
use kontiki_types::{Index, LogTime, SLOTS, Slot};
use kontiki_values::{Reply, Store};

use super::Machine;
use crate::expiry::has_live_expiry;
use crate::{MachineError, QueryAnswer};

impl<S: Store> Machine<S> {
    /// Executes a step that has been admitted.
    pub(super) fn query_keyspace(
        &self,
        slots: &[(Slot, Slot)],
        step: &KeyspaceStep,
        clock: LogTime,
    ) -> Result<QueryAnswer, MachineError> {
        let (found, log_time) = (self.slots_version(slots), self.log_time());
        match step {
            KeyspaceStep::Version { is_paused: false } if self.expires_in(log_time..=clock)? => {
                Ok(QueryAnswer::Due)
            }
            KeyspaceStep::Version { .. } => {
                Ok(QueryAnswer::Reply(Reply::Bulk(encode_field(&found))))
            }
            KeyspaceStep::Execute { version, at, query } => {
                // Log time can pass an expiry without any change to the rows.
                let has_changed = found.version != *version
                    || !found.remaining.is_empty()
                    || self.expires_in(*at..=log_time)?;
                if has_changed && !injected(InjectedBug::KeyspaceReadByGroup) {
                    return Ok(QueryAnswer::Reply(Reply::Nil));
                }
                let read = query.over(found.served);
                match read.import_refusal(self.import_epoch()) {
                    Some(refusal) => Ok(QueryAnswer::Reply(refusal)),
                    None => self.execute_read(&read, log_time),
                }
            }
        }
    }

    /// Returns a served slot if `read` is a `RANDOMKEY` that must wait for a prepared transaction, which
    /// may have been acknowledged, and have deleted the key that it would find.
    #[cold]
    pub(super) fn sample_conflict(&self, read: &Read, since: Index) -> Option<Slot> {
        KeyspaceQuery::of(read).filter(KeyspaceQuery::is_sample)?;
        let mut slots = (0..SLOTS).filter_map(Slot::new);
        let is_locked = self.state.locks.prepared.has_locks_since(since);
        slots.find(|slot| is_locked && self.state.is_open(*slot))
    }

    fn slots_version(&self, slots: &[(Slot, Slot)]) -> SlotsVersion {
        let numbers = slots.iter().flat_map(|(first, last)| first.get()..=last.get());
        let (served, remaining): (Vec<_>, Vec<_>) =
            numbers.filter_map(Slot::new).partition(|slot| self.state.is_open(*slot));
        let counters = served.iter().map(|slot| self.state.tables.slots.get(*slot));
        let counters = counters.map(|slot| slot.version.wrapping_add(slot.incarnation));
        SlotsVersion {
            version: counters.fold(0, u64::wrapping_add),
            served: to_ranges(&served),
            remaining: to_ranges(&remaining),
            log_time: self.log_time(),
            next_expiry: LogTime(self.sweep.earliest()),
        }
    }

    /// Returns whether a key expires after the start of `times`, and by their end.
    fn expires_in(&self, times: RangeInclusive<LogTime>) -> Result<bool, MachineError> {
        let first = self.sweep.earliest().max(times.start().0.saturating_add(1));
        has_live_expiry(&self.merged(), &self.state.tables, first..=times.end().0)
    }
}
