//! The effects of a command, by group.
//!
//! A command that touches one group is its own effect: that group executes it again, against the
//! same data. A command that spans groups is split into one effect per modified key.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kontiki_types::GroupId;
use kontiki_types::injection::{InjectedBug, injected};
use kontiki_values::Reply;
use kontiki_values::codec::Field;

use super::Speculation;
use crate::TransferredValue;
use crate::command::generic::keyspace::{Flush, SwapDb};
use crate::command::scripting::scripts::ScriptFlush;
use crate::command::txn::writes::{Assign, SwapSlots};
use crate::command::{SlotRanges, Write};

/// The accesses of the running command.
#[derive(Debug, Default)]
pub(super) struct CommandTrace {
    /// The group of the first key.
    group: Cell<Option<GroupId>>,
    /// Whether a key of another group has followed.
    spans_groups: Cell<bool>,
    /// The keyspace notifications, each with its key.
    pub(super) events: Vec<(&'static str, Bytes)>,
}

/// Returns whether a write is FLUSHALL or SWAPDB, which one group cannot execute for the others.
pub(super) fn needs_all_groups(write: &Write) -> bool {
    match write {
        Write::InDatabase { write, .. } => write.data::<SwapDb>().is_some(),
        _ => write.data::<Flush>().is_some() || write.data::<SwapDb>().is_some(),
    }
}

impl Speculation<'_> {
    /// Notes that the running command depends on `key`.
    pub(super) fn trace_access(&self, key: &[u8]) {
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
        self.trace = CommandTrace::default();
        let before = self.changes.count();
        let reply = write.execute(self);
        if self.changes.count() == before {
            return reply;
        }
        let mut encoded = Vec::new();
        write.put(&mut encoded);
        self.command_bytes += encoded.len();
        if self.may_span && write.covers_keyspace() {
            for (group, slots) in self.read_keyspace() {
                self.effects.push((group, for_slots(write, slots)));
            }
            return reply;
        }
        // A group cannot execute a command that names keys of others, even if it ignores them.
        write.each_key(&mut |key| self.trace_access(key));
        if self.trace.spans_groups.get() {
            self.split(write, &reply, before);
        } else {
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
            let effect = incremental.unwrap_or_else(|| {
                let mut value = self.changes.get(key).flatten().as_ref().map(TransferredValue::of);
                if injected(InjectedBug::TransferDropsExpiry) {
                    value.iter_mut().for_each(|value| value.expires = None);
                }
                let events = events.remove(key).unwrap_or_default();
                Assign { key: key.clone(), value, events }.into()
            });
            self.effects.push((self.group_of(key), effect));
        }
    }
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
