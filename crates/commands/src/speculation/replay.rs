//! Execution of a few commands on given records, apart from any batch.
//!
//! The group that has a withheld value executes a [`Shipment`] that way, and a coordinator replays the
//! history of a value that it needs after all. Both use a nested [`Speculation`], so a command behaves
//! exactly as it would in the batch.

use std::rc::Rc;

use bytes::Bytes;
use kontiki_types::injection::{InjectedBug, injected};
use kontiki_types::{LogTime, Slot};
use kontiki_values::Value;

use super::probe::{NoScripts, Pinned};
use super::reads::is_opaque;
use super::recency::Accesses;
use super::{Base, Speculation};
use crate::budget::{Budget, Scope, Usage, reply_weight};
use crate::command::txn::encoding::decode_field;
use crate::command::txn::fetch::{Fetch, Fetched, KeyState, ShipmentResult};
use crate::command::txn::shipment::Shipment;
use crate::command::{LARGE, Parsed};
use crate::{Access, Lookup, Record};

/// The most work of a shipped command, which holds up the apply stage of the node that executes it.
const WORK_MAX: usize = 16 * LARGE;

/// The largest reply of a shipped command.
const REPLY_BYTES_MAX: u64 = 8 << 20;

impl Fetch {
    /// Answers another node's request. Unlike [`Fetch::execute`], this also executes a shipment.
    pub fn serve(&self, state: &dyn Access) -> Fetched {
        match self {
            Self::Shipment(shipment) => serve_shipment(shipment, state),
            fetch => fetch.execute(state),
        }
    }
}

fn serve_shipment(shipment: &Shipment, state: &dyn Access) -> Fetched {
    let (base, interpreter) = (Pinned(state), &mut NoScripts);
    let mut nested = Speculation::new(&base, interpreter, shipment.withholding.now);
    for (key, version) in &shipment.versions {
        let (slot, record) = (Slot::of(key), state.get_partial(key, Lookup::UNCOUNTED));
        if state.first_unserved(slot, slot).is_some()
            || record.as_ref().map(|record| record.version) != *version
        {
            return Fetched::Conflict;
        }
        nested.batch.changes.set(key, record);
    }
    nested.execute_shipment(shipment).map_or(Fetched::Declined, |it| Fetched::Result(Box::new(it)))
}

/// Returns the value of `key` after `history`, given the stored records that it accesses.
pub(super) fn replay(
    base: &dyn Base,
    now: LogTime,
    stored: Vec<(&Bytes, Option<Record>)>,
    history: &[Bytes],
    key: &[u8],
) -> Option<Value> {
    let interpreter = &mut NoScripts;
    let mut nested = Speculation::new(base, interpreter, now);
    stored.into_iter().for_each(|(key, record)| nested.batch.changes.set(key, record));
    // The remaining placeholders are those of values that no write reads.
    nested.shipping.keeps_placeholders.set(true);
    // The writes were charged when they were shipped.
    nested.replay_history(history, Scope::Unbudgeted)?;
    nested.is_self_contained().then_some(nested.pending_change(key)??.value)
}

impl Speculation<'_> {
    fn replay_history(&mut self, history: &[Bytes], scope: Scope) -> Option<()> {
        self.source.note_other_group();
        let usage = Rc::new(Usage::new(Budget::STANDARD, scope));
        self.usage = Rc::clone(&usage);
        for command in history {
            let Parsed::Write(write) = decode_field(command).ok()? else { return None };
            usage.script_call(true, || write.execute(self));
        }
        Some(())
    }

    /// Returns whether the commands so far have completed, and have used only the given records.
    fn is_self_contained(&self) -> bool {
        let reads = self.reads.borrow();
        reads.len() + reads.keyspaces.len() + self.effects.len() == 0
            && self.missing.borrow().keys.is_empty()
            && !self.must_retry()
            && !self.meter().is_aborted()
    }

    /// Returns `None` if the coordinator must execute the command itself.
    fn execute_shipment(&mut self, shipment: &Shipment) -> Option<ShipmentResult> {
        let command: Parsed = decode_field(&shipment.command).ok()?;
        // The history shares the command's budget, which charges repeated work more than the first.
        let history =
            if injected(InjectedBug::HistoryUnshipped) { &[] } else { &shipment.history[..] };
        self.replay_history(history, Scope::Transaction)?;
        let work = if is_opaque(&command) { 0 } else { command.work_in(self) };
        if work > WORK_MAX {
            return None;
        }
        (self.hits, self.misses) = Default::default();
        self.accesses = Accesses::default();
        let (before, steps_before) = (self.changes.count(), self.usage.repeated_steps());
        let reply = match &command {
            Parsed::Read(read) => read.execute(self),
            Parsed::Write(write) => write.execute(self),
        };
        if !self.is_self_contained() || reply_weight(&reply) > REPLY_BYTES_MAX {
            return None;
        }
        let changed = self.changes.keys().filter(|key| self.changes.has_changed_since(key, before));
        let state_of = |key: &Bytes| {
            let record = self.changes.get(key).flatten();
            (key.clone(), KeyState::of_found(record, Some(shipment.withholding)))
        };
        // Replicas count the lookups of a write when they apply it.
        let is_read = matches!(command, Parsed::Read(_));
        Some(ShipmentResult {
            reply,
            changes: changed.map(state_of).collect(),
            accessed: self.accesses.keys(),
            lookups: if is_read { (self.hits.get(), self.misses.get()) } else { (0, 0) },
            work: work as u64,
            steps: self.usage.repeated_steps().saturating_sub(steps_before).max(0).cast_unsigned(),
            written: self.usage.written(),
        })
    }
}
