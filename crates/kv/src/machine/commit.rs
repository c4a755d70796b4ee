//! The coordinator's side of two-phase commit: the entry that decides a batch of
//! [speculatively executed](kontiki_commands::Speculation) requests.

use bytes::Bytes;
use kontiki_commands::command::txn::locks::LockSet;
use kontiki_commands::command::txn::protocol::{Commit, Reads};
use kontiki_commands::{Run, STALE_RIGHTS, ScriptEffects};
use kontiki_types::Index;
use kontiki_types::injection::{InjectedBug, injected};
use kontiki_values::{BadBytes, Store};

use super::{Machine, names_keys};
use crate::ownership::first_closed;
use crate::{MachineError, expiry};

impl<S: Store> Machine<S> {
    /// Commits a batch if the coordinator's read set is valid. Each request gets an outcome, unless
    /// staged chunks are missing.
    pub(super) fn apply_commit(
        &mut self,
        index: Index,
        Commit { record, keyspace, valid_until, effects, .. }: Commit,
    ) -> Result<(), MachineError> {
        let txn = record.txn;
        let payload = self.load_payload(txn.id, &effects)?;
        let Some(decoded) = payload.map(|bytes| self.decode_effects(&bytes)) else {
            if !self.state.may_be_aborted(txn) {
                self.report_contradiction(txn.id, "commit with missing chunks");
            }
            return Ok(());
        };
        let Ok(mut effects) = decoded else {
            self.report_contradiction(txn.id, "commit with undecodable effects");
            return Ok(());
        };
        let has_keys = keyspace.is_some()
            || !effects.keys.is_empty()
            || effects.runs.iter().flat_map(|run| &run.commands).any(names_keys);
        if let Some(completed) = self.progress.completed_commands(index) {
            self.resume_effects(index, effects, completed)?;
        } else {
            if self.state.locks.prepared.is_committed(txn.id) {
                self.report_contradiction(txn.id, "second commit");
            }
            let own_slot = |machine: &Self, run: &Run| {
                first_closed(machine.state.ownership.as_deref()?, [run.slot])
            };
            let rejections = self.admit_runs(&effects.runs, own_slot)?;
            let is_distributed = !record.participants.is_empty();
            let is_valid = rejections.iter().all(Option::is_none)
                && !(is_distributed && self.state.is_fenced(txn))
                && self.state.is_before(valid_until)
                && !effects.runs.iter().any(|run| self.has_stale_rights(run))
                && self.may_commit(&mut effects, keyspace)?;
            if is_valid && is_distributed && !injected(InjectedBug::DecisionUnkept) {
                self.state.locks.changes += 1;
                self.state.locks.counts.decided += 1;
                self.state.locks.prepared.commit(record, &mut self.overlay);
            }
            self.outbox.watched_keys.txn = Some(txn.id);
            self.finish_runs(index, effects, rejections, is_valid)?;
            self.outbox.watched_keys.txn = None;
        }
        self.state.locks.prepared.release(txn.id, &mut self.overlay);
        if self.expires_keys(|| has_keys) {
            self.batch().expire(expiry::PER_WRITE)?;
        }
        Ok(())
    }

    /// Returns whether a write was executed under rights that have changed since. The leader's next
    /// execution refuses it.
    fn has_stale_rights(&self, run: &Run) -> bool {
        self.state.tables.record.refuses(run.precondition)
            && !(run.commands.is_empty() && run.reply == STALE_RIGHTS)
    }

    /// Decodes a commit's payload, unless [`Machine::takes_long`] has done so.
    pub(super) fn decode_effects(&self, payload: &Bytes) -> Result<ScriptEffects, BadBytes> {
        let cached = self.decoded_effects.borrow_mut().take_if(|(bytes, _)| *bytes == *payload);
        cached.map_or_else(|| ScriptEffects::decode(payload), |(_, effects)| Ok(effects))
    }

    /// Returns whether the coordinator's keys are served, unlocked and unchanged.
    fn may_commit(
        &mut self,
        effects: &mut ScriptEffects,
        keyspace: Option<u64>,
    ) -> Result<bool, MachineError> {
        use std::mem::take;
        let (keys, versions) = (take(&mut effects.keys), take(&mut effects.versions));
        let reads = Reads { keys, versions, scripts: take(&mut effects.scripts), keyspace };
        let writes = || effects.runs.iter().flat_map(|run| &run.commands);
        let (locks, rules) = (&self.state.locks, self.state.rules());
        let is_locked = keyspace.is_some() && locks.conflicts(&LockSet::Group)
            || self.state.write_barrier().is_some() && writes().next().is_some()
            || reads.keys.iter().any(|(key, _)| locks.is_locked(key))
            || writes().any(|write| locks.write_conflict(write, rules).is_some());
        if is_locked
            || !self.state.serves_all(&reads, writes())
            || !self.state.import_allows(writes(), effects.now)
        {
            self.state.locks.counts.conflicts += u64::from(is_locked);
            return Ok(false);
        }
        Ok(self.validate(&reads, effects.now)? || injected(InjectedBug::ScriptOverOldState))
    }
}
