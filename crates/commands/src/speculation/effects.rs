//! The effects of a command, by group.
//!
//! A command that touches one group is its own effect: that group executes it again, against the
//! same data. A command that spans groups is split into one effect per modified key.
//!
//! Such an effect may assign a whole value. If the same write assigns the key again, and no effect
//! in between depends on it, the first value is never logged.
//!
//! Replicas replay effects without a budget, and a flush or swap walks the slot table and the key
//! counters. A write that repeats them is therefore split too, so that its cost follows its keys.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kontiki_types::GroupId;
use kontiki_types::codec::Field;
use kontiki_types::injection::{InjectedBug, injected};
use kontiki_values::{Kind, Reply, Value};

use super::Speculation;
use crate::TransferredValue;
use crate::budget::copied_bytes;
use crate::command::generic::keyspace::{Flush, SwapDb};
use crate::command::scripting::scripts::ScriptFlush;
use crate::command::txn::writes::{Assign, SwapSlots};
use crate::command::{SlotRanges, Write};
use crate::effects::SCRATCH_BYTES;

/// The number of flushes and swaps of a write that are logged as commands.
const KEYSPACE_EFFECTS_MAX: usize = 128;

/// The steps to log and replay the assignment of a key that a flush or swap has modified.
const ASSIGN_STEPS: u64 = 4 << 10;

/// The steps to pass over a key in the overlay.
const OVERLAY_KEY_STEPS: u64 = 16;

/// The accesses of the running command.
#[derive(Debug, Default)]
pub(super) struct CommandTrace {
    /// The group of the first key.
    group: Cell<Option<GroupId>>,
    /// Whether a key of another group has followed.
    spans_groups: Cell<bool>,
    /// The keyspace notifications, each with its key.
    pub(super) events: Vec<(&'static str, Bytes)>,
    /// The accessed keys that have a [`PendingAssign`].
    assigned: RefCell<BTreeSet<Bytes>>,
    /// The keys that a flush has deleted, if the overlay held them all.
    pub(super) flushed: Option<Vec<Bytes>>,
}

impl CommandTrace {
    /// Resets the trace for the next command, and keeps its buffer.
    fn clear(&mut self) {
        (self.group, self.spans_groups, self.flushed) = Default::default();
        self.events.clear();
        while self.assigned.get_mut().pop_first().is_some() {}
    }
}

/// An [`Assign`] effect whose value a later one can supersede.
#[derive(Debug)]
pub(super) struct PendingAssign {
    /// Its position among the write's effects.
    position: usize,
    /// The charge for its value.
    bytes: u64,
}

/// Returns whether a write is a flush or a swap, which one group cannot execute for the others.
pub(super) fn needs_all_groups(write: &Write) -> bool {
    without_database(write).data::<Flush>().is_some() || is_swap(write)
}

fn is_swap(write: &Write) -> bool {
    without_database(write).data::<SwapDb>().is_some()
}

fn without_database(write: &Write) -> &Write {
    match write {
        Write::InDatabase { write, .. } => write,
        _ => write,
    }
}

impl Speculation<'_> {
    /// Notes that the running command depends on `key`.
    pub(super) fn trace_access(&self, key: &[u8]) {
        if let Some((key, _)) = self.assigns.get_key_value(key) {
            self.trace.assigned.borrow_mut().insert(key.clone());
        }
        if self.may_span && !self.trace.spans_groups.get() {
            let group = self.group_of(key);
            let first = self.trace.group.replace(Some(group));
            self.trace.spans_groups.set(first.is_some_and(|first| first != group));
        }
    }

    /// Notes that no single group can execute the running command.
    pub(super) fn trace_span(&self) {
        self.trace.spans_groups.set(self.may_span);
    }

    /// Executes a command against the overlay, and records its effects if it has modified anything.
    pub(super) fn execute_with_effects(&mut self, write: &Write) -> Reply {
        self.trace.clear();
        let before = self.changes.count();
        let reply = self.execute_write(write);
        if self.changes.count() == before {
            return reply;
        }
        let bytes = encoded_len(write);
        self.command_bytes += bytes;
        let covers_keyspace = write.covers_keyspace();
        if covers_keyspace {
            if self.split_keyspace_write(write, before) {
                return reply;
            }
            self.keyspace_effects += 1;
            self.assigns.clear();
        }
        if self.may_span && covers_keyspace {
            for (group, slots) in self.read_keyspace() {
                self.push_effect(group, for_slots(write, slots));
            }
            return reply;
        }
        // A group cannot execute a command that names keys of others, even if it ignores them.
        write.each_key(&mut |key| self.trace_access(key));
        if self.trace.spans_groups.get() {
            self.split(write, &reply, before);
        } else if self.charge_effect(bytes as u64) {
            // Its group executes the command again, and needs the values that it has accessed.
            while let Some(key) = self.trace.assigned.get_mut().pop_first() {
                self.assigns.remove(&key);
            }
            let group = self.trace.group.get().unwrap_or(self.source.own);
            self.effects.push((group, write.clone()));
        }
        reply
    }

    /// Records one effect for each key that `write` has modified since modification `before`.
    fn split(&mut self, write: &Write, reply: &Reply, before: u64) {
        let mut events: BTreeMap<Bytes, Vec<Bytes>> = BTreeMap::new();
        for (name, key) in self.trace.events.drain(..) {
            events.entry(key).or_default().push(Bytes::from_static(name.as_bytes()));
        }
        let (mut keys, mut seen) = (Vec::new(), BTreeSet::new());
        write.each_key(&mut |key| {
            if self.changes.has_changed_since(key, before) && seen.insert(key) {
                keys.push(key);
            }
        });
        for key in keys {
            let incremental = match write {
                Write::Data(command) => command.effect_on(key, reply),
                _ => None,
            };
            if let Some(effect) = incremental {
                self.assigns.remove(key);
                self.push_effect(self.group_of(key), effect);
            } else {
                self.push_assign(key, events.remove(key).unwrap_or_default());
            }
        }
    }

    /// Returns whether flushes and swaps are now logged as assignments.
    pub(super) fn splits_keyspace_writes(&self) -> bool {
        self.keyspace_effects >= KEYSPACE_EFFECTS_MAX
    }

    /// Records a flush or swap as one effect for each key that it has modified since modification
    /// `before`. Returns `false` if it must be logged as a command.
    fn split_keyspace_write(&mut self, write: &Write, before: u64) -> bool {
        if !self.splits_keyspace_writes() {
            return false;
        }
        let keys = match self.trace.flushed.take() {
            Some(keys) => keys,
            None if is_swap(write) => {
                let keys = self.changes.keys();
                keys.filter(|key| self.changes.has_changed_since(key, before)).cloned().collect()
            }
            None => return false,
        };
        let steps =
            self.changes.len() as u64 * OVERLAY_KEY_STEPS + keys.len() as u64 * ASSIGN_STEPS;
        // An exceeded budget aborts the write.
        if self.usage.meter().work(steps).is_ok() {
            keys.iter().for_each(|key| self.push_assign(key, Vec::new()));
        }
        true
    }

    /// Records an effect, unless it stops the write.
    pub(super) fn push_effect(&mut self, group: GroupId, effect: Write) {
        if !self.is_stopped() && self.charge_effect(encoded_len(&effect) as u64) {
            self.effects.push((group, effect));
        }
    }

    /// Records the key's new value as an effect, unless that stops the write.
    fn push_assign(&mut self, key: &Bytes, events: Vec<Bytes>) {
        self.supersede_assign(key);
        let record = self.changes.get(key).flatten();
        let bytes = record.as_ref().map_or(0, |record| match &record.value {
            // A node also holds a large collection decoded, both as source and as destination.
            value @ Value::Collection(_) => 2 * copied_bytes(value),
            value => copied_bytes(value),
        });
        // Charge first, so that an oversized collection is refused before its pages are loaded.
        if !self.charge_effect(key.len() as u64 + bytes) {
            return;
        }
        let mut value = record.as_ref().map(TransferredValue::of);
        if injected(InjectedBug::TransferDropsExpiry) {
            value.iter_mut().for_each(|value| value.expires = None);
        }
        if value.is_some() {
            self.assigns.insert(key.clone(), PendingAssign { position: self.effects.len(), bytes });
        }
        let effect = Assign { key: key.clone(), value, events };
        self.effects.push((self.group_of(key), effect.into()));
    }

    /// Replaces the value of the key's pending assignment with an empty string. The effect itself
    /// stays, because it emits keyspace notifications.
    fn supersede_assign(&mut self, key: &Bytes) {
        let Some(PendingAssign { position, bytes }) = self.assigns.remove(key) else { return };
        let (_, effect) = &mut self.effects[position];
        if let Some(Assign { key, events, .. }) = effect.data() {
            let (kind, encoding) = (Kind::String, Bytes::new());
            let value = Some(TransferredValue { kind, encoding, expires: None, version: 0 });
            let emptied = Write::from(Assign { key: key.clone(), value, events: events.clone() });
            *effect = emptied.with_no_touch(effect.is_no_touch());
            self.charges.refund_effect(bytes);
        }
    }
}

fn encoded_len(write: &Write) -> usize {
    let mut encoded = Vec::with_capacity(SCRATCH_BYTES);
    write.put(&mut encoded);
    encoded.len()
}

/// Returns the part of a write to the whole store for a group that serves `slots`.
fn for_slots(write: &Write, slots: SlotRanges) -> Write {
    match (write, write.data::<SwapDb>()) {
        (Write::InDatabase { database, write }, _) => {
            Write::InDatabase { database: *database, write: Box::new(for_slots(write, slots)) }
        }
        (_, Some(&SwapDb { one, other })) => SwapSlots { one, other, slots }.into(),
        _ if write.data::<ScriptFlush>().is_some() => write.clone(),
        _ => Write::FlushSlots { slots },
    }
}
