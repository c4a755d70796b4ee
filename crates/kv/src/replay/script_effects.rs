//! The script entries of cluster version 2, which carry a read set and effects for a single group.

use kontiki_commands::command::Write;
use kontiki_commands::command::txn::legacy_v2::TxnStep;
use kontiki_commands::key_rules::{KEY_BYTES_MAX, VERSION_2_ROW_KEY_BYTES_MAX};
use kontiki_commands::{Access as _, Run, ScriptEffects};
use kontiki_types::injection::{InjectedBug, injected};
use kontiki_types::{Index, Slot};
use kontiki_values::Store;

use super::txn_view::TxnView;
use crate::ownership::{Closed, first_closed};
use crate::{Machine, MachineError};

impl<S: Store> Machine<S> {
    /// Validates the read set, and applies either all writes or none. Each write gets an outcome.
    pub(crate) fn apply_effects(
        &mut self,
        index: Index,
        effects: ScriptEffects,
    ) -> Result<(), MachineError> {
        if let Some(completed) = self.progress.completed_commands(index) {
            return self.resume_effects(index, effects, completed);
        }
        let blocking_slot = |machine: &Self, run: &Run| machine.blocking_slot(run, &effects);
        let rejections = self.admit_runs(&effects.runs, blocking_slot)?;
        let is_valid = rejections.iter().all(Option::is_none)
            && (self.validate_read_set(index, &effects)?
                || injected(InjectedBug::ScriptOverOldState))
            && self
                .state
                .import_allows(effects.runs.iter().flat_map(|run| &run.commands), effects.now)
            && !self.writes_oversized_key(&effects)?;
        self.finish_runs(index, effects, rejections, is_valid)
    }

    fn blocking_slot(&self, run: &Run, effects: &ScriptEffects) -> Option<Closed> {
        let ownership = self.state.ownership.as_deref()?;
        let mut slots = vec![run.slot];
        for command in &run.commands {
            command.each_key(&mut |key| slots.push(Slot::of(key)));
        }
        // Check the read set too: the keys of a migrated slot are indistinguishable from absent
        // keys.
        slots.extend(effects.keys.iter().map(|(key, _)| Slot::of(key)));
        first_closed(ownership, slots)
            .or_else(|| run.commands.iter().find_map(|command| self.state.lock_conflict(command)))
            .or_else(|| {
                let keys = effects.keys.iter().map(|(key, _)| key);
                self.state.locks.legacy_v2.first_locked(keys).map(Closed::locked)
            })
    }

    /// Returns whether the read set is still valid.
    fn validate_read_set(
        &mut self,
        index: Index,
        effects: &ScriptEffects,
    ) -> Result<bool, MachineError> {
        if effects.directly_after.is_some_and(|before| before.next() != index) {
            return Ok(false);
        }
        let batch = self.batch();
        let is_valid = effects
            .keys
            .iter()
            .all(|(key, version)| batch.get(key).map(|record| record.version) == *version)
            && effects.versions.iter().all(|(key, version)| batch.version(key) == *version)
            && effects
                .scripts
                .iter()
                .all(|(sha1, is_cached)| batch.script(sha1).is_some() == *is_cached);
        batch.error.take().map_or(Ok(is_valid), Err)
    }

    /// Returns whether the entry writes a row whose key stopped every replica of cluster version 2.
    /// Those releases let scripts create keys of any length. No replica has applied such an entry,
    /// so it can be skipped; any other entry with a long key must keep its effects, hence the trial
    /// run.
    fn writes_oversized_key(&mut self, effects: &ScriptEffects) -> Result<bool, MachineError> {
        let commands = effects.runs.iter().flat_map(|run| &run.commands);
        let mut longest = 0;
        commands
            .clone()
            .for_each(|write| write.each_key(&mut |key| longest = longest.max(key.len())));
        // Leaders of later versions check every key that a script names.
        if longest <= KEY_BYTES_MAX || self.state.rules().checked_script_keys() {
            return Ok(false);
        }
        let savepoint = self.savepoint(true);
        let mut batch = self.batch();
        batch.now = effects.now;
        for write in commands {
            if let Write::TxnV2 { step } = write
                && let TxnStep::Decide(decision) = &**step
            {
                decision.write.execute(&mut TxnView::new(&mut batch, decision)?);
            } else {
                write.execute(&mut batch);
            }
        }
        batch.error.take().map_or(Ok(()), Err)?;
        let is_oversized = self.overlay.longest_key_changed() > VERSION_2_ROW_KEY_BYTES_MAX;
        self.roll_back(savepoint);
        Ok(is_oversized)
    }
}
