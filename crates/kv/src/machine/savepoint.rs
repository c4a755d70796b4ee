//! Savepoints, which roll back a write that exceeds its [budget](kontiki_commands::budget).
//!
//! Commands change the overlay and the slot table directly. Both keep an undo log while a savepoint
//! is set, so a write costs one execution, and only a failed one pays for the rollback.
//!
//! Invariant: a rollback restores the logical state of the savepoint, including key versions.
//! Blocked and tracking clients may still be woken for the keys, which is harmless.

use kontiki_commands::budget::{Budget, Scope, Usage};
use kontiki_commands::command::Write;
use kontiki_values::{Reply, Store};

use super::Machine;
use crate::MachineError;
use crate::batch::Batch;
use crate::state::expiry_cursor::ExpiryCursor;
use crate::state::export_cache::ExportCache;
use crate::state::script_rows::ScriptCache;

/// The state that has no undo log of its own.
pub(crate) struct Savepoint {
    generation: u64,
    next_due: u64,
    events: usize,
    markers: usize,
    scripts: ScriptCache,
    /// The number of keys, which the undo log must restore.
    keys: u64,
}

impl<S: Store> Machine<S> {
    /// Runs `execute` for `write` within the budget of its entry. Returns the result, or the error
    /// reply if the budget was exceeded and everything was rolled back.
    pub(crate) fn within_budget<T>(
        &mut self,
        budget: Option<Budget>,
        write: &Write,
        execute: impl FnOnce(&mut Batch<'_, S>) -> T,
    ) -> Result<Result<T, Reply>, MachineError> {
        let scope = match write {
            _ if budget.is_none() => Scope::Unbudgeted,
            Write::Exec { .. } | Write::Transaction { .. } => Scope::Transaction,
            _ => Scope::Command,
        };
        let usage = Usage::new(budget.unwrap_or(Budget::STANDARD), scope);
        let savepoint = budget.map(|_| self.savepoint(scope == Scope::Transaction));
        let mut batch = self.batch();
        batch.meter = usage.meter();
        let result = execute(&mut batch);
        batch.error.take().map_or(Ok(()), Err)?;
        self.progress.spend(usage.effort());
        match (usage.rollback_error(), savepoint) {
            (Some(rejection), Some(savepoint)) => {
                self.roll_back(savepoint);
                Ok(Err(rejection))
            }
            _ => {
                self.overlay.release();
                self.state.tables.slots.release();
                Ok(Ok(result))
            }
        }
    }

    /// Sets a savepoint. A single in-place update always fits its budget, so only a write of
    /// several commands has to keep a copy of the collection.
    pub(crate) fn savepoint(&mut self, has_several_commands: bool) -> Savepoint {
        self.overlay.begin(has_several_commands);
        self.state.tables.slots.begin();
        Savepoint {
            generation: self.state.tables.generation,
            next_due: self.sweep.next_due,
            scripts: self.state.tables.scripts,
            events: self.outbox.events.queue.len(),
            markers: self.state.tables.markers.savepoint(),
            keys: self.state.tables.slots.keys(),
        }
    }

    pub(crate) fn roll_back(&mut self, savepoint: Savepoint) {
        self.overlay.roll_back();
        self.state.tables.slots.roll_back();
        debug_assert_eq!(
            self.state.tables.slots.keys(),
            savepoint.keys,
            "a rollback has changed the key count"
        );
        self.state.tables.markers.roll_back(savepoint.markers);
        self.state.tables.generation = savepoint.generation;
        self.sweep.next_due = savepoint.next_due;
        self.state.tables.scripts = savepoint.scripts;
        self.outbox.events.queue.truncate(savepoint.events);
        // These caches are rebuilt from the store on demand.
        self.export_cache = ExportCache::default();
        self.sweep.cursor = ExpiryCursor::default();
    }
}
