//! Properties of parsed commands: keys, slots, cost, and whether they only delete.

use std::collections::BTreeSet;

use bytes::Bytes;
use kontiki_types::{Index, LogTime, Slot};

use super::pattern_table::pattern;
use crate::Access;
use crate::command::framework::access_pattern::{Operand, Pattern};
use crate::command::framework::traits::LARGE;
use crate::command::framework::traits::{Cost, Spread};
use crate::command::generic::keyspace::SwapDb;
use crate::command::import::{ImportAction, ImportStep};
use crate::command::keyspace_read::KeyspaceStep;
use crate::command::scripting::scripts::{ExecScripts, ScriptFlush};
use crate::command::table::tags;
use crate::command::txn::fetch::Fetch;
use crate::command::txn::protocol::Step;
use crate::command::{Parsed, Read, Write, run};

impl Parsed {
    /// Downcasts to the data command `C`.
    #[inline]
    pub fn data<C: 'static>(&self) -> Option<&C> {
        match self {
            Self::Read(read) => read.data(),
            Self::Write(write) => write.data(),
        }
    }

    /// Calls `visit` with each key, in request order.
    #[inline]
    pub fn each_key<'a>(&'a self, visit: &mut dyn FnMut(&'a Bytes)) {
        match self {
            Self::Read(read) => read.each_key(visit),
            Self::Write(write) => write.each_key(visit),
        }
    }

    /// Returns the keys, in request order.
    pub fn keys(&self) -> Vec<&Bytes> {
        let mut keys = Vec::new();
        self.each_key(&mut |key| keys.push(key));
        keys
    }

    /// Returns the slot of all keys, or `None` if there are no keys or they span slots.
    pub fn slot(&self) -> Option<Slot> {
        match self {
            Self::Read(read) => read.slot(),
            Self::Write(write) => write.slot(),
        }
    }

    /// Returns the [slot](Self::slot) and the [weight](run::weight), in one pass over the keys.
    #[inline]
    pub fn slot_and_weight(&self) -> (Option<Slot>, usize) {
        let (mut slots, mut weight) = (CommonSlot::default(), 0);
        self.each_key(&mut |key| {
            weight += run::key_weight(key);
            slots.add(key);
        });
        (slots.get(), weight.max(run::weight_min(self)))
    }

    /// Returns how the command is distributed across groups.
    pub fn spread(&self) -> Spread {
        match self {
            Self::Read(Read::Data(command)) => command.spread(),
            Self::Write(Write::Data(command)) => command.spread(),
            Self::Read(Read::InDatabase { .. }) | Self::Write(Write::InDatabase { .. }) => {
                Spread::Everywhere
            }
            _ => Spread::One,
        }
    }
}

impl Parsed {
    /// Scopes a whole-keyspace command to `database`.
    pub fn in_database(self, database: u8) -> Self {
        match self {
            Self::Read(read) => Self::Read(Read::InDatabase { database, read: Box::new(read) }),
            Self::Write(write) => {
                Self::Write(Write::InDatabase { database, write: Box::new(write) })
            }
        }
    }

    /// Unwraps a database-scoped command. Returns the database, if any, and the inner command.
    pub fn of_database(self) -> (Option<u8>, Self) {
        match self {
            Self::Read(Read::InDatabase { database, read }) => (Some(database), Self::Read(*read)),
            Self::Write(Write::InDatabase { database, write }) => {
                (Some(database), Self::Write(*write))
            }
            command => (None, command),
        }
    }
}

impl Write {
    /// Downcasts to the data command `C`.
    #[inline]
    pub fn data<C: 'static>(&self) -> Option<&C> {
        if let Self::Data(command) = self
            && command.is::<C>()
        {
            (&**command as &dyn std::any::Any).downcast_ref()
        } else {
            None
        }
    }

    /// Calls `visit` with each key, in request order.
    #[inline]
    pub fn each_key<'a>(&'a self, visit: &mut dyn FnMut(&'a Bytes)) {
        match self {
            Self::Data(command) => command.each_key(visit),
            _ => self.each_key_of_any(visit),
        }
    }

    #[inline(never)]
    fn each_key_of_any<'a>(&'a self, visit: &mut dyn FnMut(&'a Bytes)) {
        match self {
            Self::Data(command) => command.each_key(visit),
            Self::PutIfVersion { key, .. } | Self::PutEncoded { key, .. } => visit(key),
            Self::InDatabase { write, .. } => write.each_key(visit),
            Self::Exec { watched: keys, commands }
            | Self::Transaction { compare: keys, commands } => {
                keys.iter().for_each(|(key, _)| visit(key));
                commands.iter().for_each(|command| command.each_key(visit));
            }
            Self::TxnV2 { step } => step.each_key(visit),
            Self::FlushSlots { .. } | Self::Ownership { .. } | Self::Txn { .. } => {}
        }
    }

    /// Returns the slot of all keys, or `None` if there are no keys or they span slots.
    pub fn slot(&self) -> Option<Slot> {
        let mut slots = CommonSlot::default();
        self.each_key(&mut |key| slots.add(key));
        slots.get()
    }

    /// Returns the slot that stores the completion record: normally the first key's, or slot 0 if
    /// there are no keys.
    pub fn home_slot(&self) -> Slot {
        let mut slot = match self {
            Self::FlushSlots { slots } => slots.first().map(|(first, _)| *first),
            Self::InDatabase { write, .. } => return write.home_slot(),
            Self::TxnV2 { step } => step.coordinator_slot(),
            _ => None,
        };
        self.each_key(&mut |key| {
            slot.get_or_insert_with(|| Slot::of(key));
        });
        slot.unwrap_or_default()
    }

    /// Returns whether the command can only delete data if applied at `now` or later, so that it is
    /// accepted on a full disk. A transaction qualifies if all its commands delete or read. The log
    /// entry and the deletion need some space themselves, which comes from the disk reserve.
    pub fn only_frees(&self, now: LogTime) -> bool {
        match self {
            Self::Data(command) => command.only_frees(now),
            Self::FlushSlots { .. } => true,
            Self::InDatabase { write, .. } => write.only_frees(now),
            Self::Exec { commands, .. } | Self::Transaction { commands, .. } => {
                commands.iter().all(|command| match command {
                    Parsed::Read(_) => true,
                    Parsed::Write(write) => write.only_frees(now),
                })
            }
            Self::TxnV2 { step } => step.only_frees(now),
            Self::Txn { step } => match &**step {
                Step::Stage { frees, .. }
                | Step::Prepare { frees, .. }
                | Step::Execute { frees, .. } => *frees,
                // Locked keys are unreadable until they are unlocked. Few unlocks can be pending,
                // since a full disk grants no new locks to writes that add data.
                Step::Resolve { .. } => true,
            },
            Self::PutIfVersion { .. } | Self::PutEncoded { .. } | Self::Ownership { .. } => false,
        }
    }

    /// Returns whether the command is rejected when the store exceeds `maxmemory`. Unlike a full
    /// disk, such a store still accepts writes that need hardly any space.
    pub fn needs_memory(&self) -> bool {
        match self {
            Self::Data(command) => tags::needs_memory(command.tag()),
            Self::InDatabase { write, .. } => write.needs_memory(),
            Self::Exec { commands, .. } | Self::Transaction { commands, .. } => {
                let mut writes = commands.iter().filter_map(|command| match command {
                    Parsed::Write(write) => Some(write),
                    Parsed::Read(_) => None,
                });
                writes.any(Self::needs_memory)
            }
            Self::TxnV2 { step } => step.needs_memory(),
            Self::PutIfVersion { .. } | Self::PutEncoded { .. } => true,
            Self::FlushSlots { .. } | Self::Ownership { .. } | Self::Txn { .. } => false,
        }
    }

    /// Returns whether the write is a protocol step that stays with the group to which it was sent,
    /// even if its keys have migrated.
    pub fn is_bound_to_group(&self) -> bool {
        matches!(self, Self::TxnV2 { .. })
    }

    /// Returns whether the write unlocks its keys, and so must not wait for them.
    #[inline]
    pub fn unlocks_keys(&self) -> bool {
        matches!(self, Self::TxnV2 { step } if step.is_unlock())
    }

    /// Returns whether the write flushes the whole keyspace, by itself or inside a transaction.
    pub fn is_flush(&self) -> bool {
        match self {
            Self::Data(command) => command.empties_all(),
            Self::InDatabase { write, .. } => write.is_flush(),
            Self::Exec { commands, .. } | Self::Transaction { commands, .. } => commands
                .iter()
                .any(|command| matches!(command, Parsed::Write(write) if write.is_flush())),
            _ => false,
        }
    }

    /// Returns whether the write, or a command in it, reads or modifies the whole store. Scripts may
    /// do so too, but that shows only when they run.
    #[inline]
    pub fn covers_keyspace(&self) -> bool {
        match self {
            Self::Data(command) if !command.is::<ExecScripts>() => {
                command.is::<SwapDb>() || command.is::<ScriptFlush>() || command.empties_all()
            }
            _ => self.compound_covers_keyspace(),
        }
    }

    fn compound_covers_keyspace(&self) -> bool {
        if ImportStep::of(self).is_some_and(|(step, _)| step.action != ImportAction::Apply) {
            return true;
        }
        let commands = match (self, self.data::<ExecScripts>()) {
            (Self::Exec { commands, .. }, _) | (_, Some(ExecScripts { commands, .. })) => commands,
            (Self::FlushSlots { .. } | Self::InDatabase { .. }, _) => return true,
            (Self::TxnV2 { step }, _) => return step.needs_group_lock(),
            _ => return self.is_flush(),
        };
        commands.iter().any(|command| match command {
            Parsed::Write(write) => write.covers_keyspace(),
            read => matches!(read.spread(), Spread::Everywhere),
        })
    }

    /// Returns whether the write may turn entire slots into garbage that needs collecting.
    pub fn leaves_garbage(&self) -> bool {
        match self {
            Self::FlushSlots { .. } => true,
            Self::InDatabase { write, .. } => write.leaves_garbage(),
            _ => self.is_flush(),
        }
    }
}

impl Read {
    /// Downcasts to the data command `C`.
    #[inline]
    pub fn data<C: 'static>(&self) -> Option<&C> {
        if let Self::Data(command) = self
            && command.is::<C>()
        {
            (&**command as &dyn std::any::Any).downcast_ref()
        } else {
            None
        }
    }

    /// Calls `visit` with each key, in request order.
    #[inline]
    pub fn each_key<'a>(&'a self, visit: &mut dyn FnMut(&'a Bytes)) {
        match self {
            Self::Data(command) => command.each_key(visit),
            _ => self.each_key_of_any(visit),
        }
    }

    #[inline(never)]
    fn each_key_of_any<'a>(&'a self, visit: &mut dyn FnMut(&'a Bytes)) {
        match self {
            Self::Data(command) => command.each_key(visit),
            Self::IfLive { key, .. }
            | Self::IfKind { key, .. }
            | Self::GetString { key, .. }
            | Self::GetWithVersion { key } => visit(key),
            Self::InDatabase { read, .. } | Self::Waiting { read, .. } => read.each_key(visit),
            Self::Versions { keys } | Self::Values { keys } => keys.iter().for_each(visit),
            Self::WithValues { values, read } => {
                let shipped: BTreeSet<_> = values.iter().map(|(key, _)| key).collect();
                read.each_key(&mut |key| {
                    if !shipped.contains(key) {
                        visit(key);
                    }
                });
            }
            Self::Begin { reads } => reads.iter().for_each(|read| read.each_key(visit)),
            Self::Dated { reads, watched } => {
                reads.iter().for_each(|read| read.each_key(visit));
                watched.iter().for_each(visit);
            }
            // Only an attempt's first key determines readiness. Its other keys may belong to other
            // groups.
            Self::Ready { attempts, .. } | Self::Wait { attempts, .. } => {
                attempts
                    .iter()
                    .filter_map(|attempt| attempt.keys().first().copied())
                    .for_each(visit);
            }
            Self::Answer(_)
            | Self::CountSlots { .. }
            | Self::KeysOfSlots { .. }
            | Self::Keyspace { .. }
            | Self::Unresolved {}
            | Self::InDoubt {}
            | Self::Fetch { .. }
            | Self::Ownership { .. } => {}
        }
    }

    /// Returns the slot of all keys, or `None` if there are no keys or they span slots.
    pub fn slot(&self) -> Option<Slot> {
        let mut slots = CommonSlot::default();
        self.each_key(&mut |key| slots.add(key));
        slots.get()
    }

    /// Returns the slot to route by, for a command that iterates over slots and reports its own
    /// progress.
    pub fn start_slot(&self) -> Option<Slot> {
        match self {
            Self::Data(command) => command.start_slot(),
            Self::InDatabase { read, .. } | Self::Waiting { read, .. } => read.start_slot(),
            Self::CountSlots { slots }
            | Self::KeysOfSlots { slots, .. }
            | Self::Keyspace { slots, .. } => slots.first().map(|(first, _)| *first),
            _ => None,
        }
    }

    /// Marks the read as [waiting](Read::Waiting) since the applied index `since`, unless it already
    /// is.
    #[must_use]
    pub fn waiting_since(self, since: Index) -> Self {
        match self {
            Self::Waiting { .. } => self,
            read => Self::Waiting { since, read: Box::new(read) },
        }
    }

    /// Undoes [`Read::waiting_since`], whose index is meaningless in another group.
    #[must_use]
    pub fn not_waiting(self) -> Self {
        if let Self::Waiting { read, .. } = self { *read } else { self }
    }

    /// Returns the command's cost class.
    #[inline]
    pub fn cost(&self) -> Cost {
        if let Self::Data(command) = self { command.cost() } else { self.cost_of_any() }
    }

    #[inline(never)]
    fn cost_of_any(&self) -> Cost {
        match self {
            Self::Data(command) => command.cost(),
            Self::InDatabase { read, .. } | Self::Waiting { read, .. } => read.cost(),
            Self::Fetch { fetch, .. } => match **fetch {
                Fetch::Keys(_) | Fetch::KeysWithholding(..) | Fetch::Script(_) => Cost::Value,
                _ => Cost::Long,
            },
            Self::IfLive { .. }
            | Self::IfKind { .. }
            | Self::GetString { .. }
            | Self::Ready { .. }
            | Self::Wait { .. } => Cost::Lookup,
            Self::Versions { keys } => Cost::for_lookups(keys.len()).max(Cost::Value),
            Self::KeysOfSlots { .. } => Cost::Long,
            Self::Keyspace { step, .. } => match &**step {
                KeyspaceStep::Version { .. } => Cost::Value,
                KeyspaceStep::Execute { query, .. } => query.over(Vec::new()).cost(),
            },
            Self::Dated { reads, .. } => {
                let cost = |read: &Parsed| match read {
                    Parsed::Read(read) => read.cost(),
                    Parsed::Write(_) => Cost::Value,
                };
                reads.iter().map(cost).max().unwrap_or(Cost::Value).max(Cost::Value)
            }
            Self::Answer(_)
            | Self::Begin { .. }
            | Self::CountSlots { .. }
            | Self::GetWithVersion { .. }
            | Self::Values { .. }
            | Self::WithValues { .. }
            | Self::Unresolved {}
            | Self::InDoubt {}
            | Self::Ownership { .. } => Cost::Value,
        }
    }

    /// See [`ReadCommand::long_from`](crate::command::ReadCommand::long_from).
    #[inline]
    pub fn long_from(&self) -> usize {
        match self {
            Self::Data(command) if pattern(command, false, None).is_bounded() => usize::MAX,
            // A long read may need more than its keys, and never runs inline anyway.
            Self::Data(command) if command.cost() == Cost::Long => command.long_from(),
            Self::Data(command) => command.long_from().min(LARGE),
            _ => usize::MAX,
        }
    }

    /// See [`ReadCommand::is_short`](crate::command::ReadCommand::is_short).
    pub fn is_short(&self, state: &dyn Access) -> bool {
        let Self::Data(command) = self else { return false };
        let (rules, mut work, mut is_search) = (state.rules(), 0usize, command.long_from() < LARGE);
        command.each_key(&mut |key| {
            let Some(value) = &state.peek(key) else { return };
            let pattern = pattern(command, false, Some(Operand { key, value, rules }));
            is_search |= matches!(pattern, Pattern::Whole | Pattern::Scan(u64::MAX));
            work = work.saturating_add(pattern.work(value));
        });
        if is_search { command.is_short(state) } else { work <= LARGE }
    }

    /// Returns whether the reply depends on the current time, as a remaining TTL does.
    #[inline]
    pub fn counts_down(&self) -> bool {
        matches!(self, Self::Data(command) if command.counts_down())
    }
}

/// An accumulator for the slot that a set of keys has in common.
#[derive(Default)]
struct CommonSlot {
    first: Option<Slot>,
    differ: bool,
}

impl CommonSlot {
    #[inline]
    fn add(&mut self, key: &[u8]) {
        if !self.differ {
            let slot = Slot::of(key);
            self.differ = *self.first.get_or_insert(slot) != slot;
        }
    }

    #[inline]
    fn get(self) -> Option<Slot> {
        self.first.filter(|_| !self.differ)
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::command::parse;

    const NOW: LogTime = LogTime(1_000_000);

    fn parse_line(line: &str) -> Parsed {
        let arguments: Vec<Bytes> =
            line.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes())).collect();
        parse(&arguments, 0).unwrap()
    }

    fn only_frees(line: &str) -> bool {
        matches!(parse_line(line), Parsed::Write(write) if write.only_frees(NOW))
    }

    #[test]
    fn detects_delete_only_commands() {
        for line in [
            "DEL a b",
            "UNLINK a",
            "GETDEL a",
            "FLUSHALL",
            "FLUSHDB",
            "EXPIRE a -1",
            "EXPIRE a 0",
            "PEXPIRE a -5 GT",
            "EXPIREAT a 1000",
            "PEXPIREAT a 1000000",
            "GETEX a PXAT 1000000",
        ] {
            assert!(only_frees(line), "{line}");
        }
        for line in [
            "SET a b",
            "SET a b PXAT 1000",
            "EXPIRE a 1",
            "PEXPIREAT a 1000001",
            "GETEX a PERSIST",
            "GETEX a EX 10",
            "PERSIST a",
            "RENAME a b",
            "INCR a",
            "APPEND a b",
            "SETRANGE a 0 b",
            "BITOP AND a b c",
        ] {
            assert!(!only_frees(line), "{line}");
        }
    }

    #[test]
    fn detects_delete_only_transactions() {
        let exec = |lines: &[&str]| {
            let commands = lines.iter().map(|line| parse_line(line)).collect();
            Write::Exec { watched: Vec::new(), commands }.only_frees(NOW)
        };
        assert!(exec(&["GET a", "DEL a", "EXPIRE b 0"]));
        assert!(!exec(&["DEL a", "SET b c"]));
    }
}
