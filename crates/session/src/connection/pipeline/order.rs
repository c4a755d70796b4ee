//! Ordering of a connection's pipelined commands (rule "connection order").
//!
//! A connection's commands on one slot take effect in the order sent:
//!
//! - Writes to a slot are pipelined. Each references its predecessor, and is deferred at apply time
//!   if that is missing.
//! - A read and a write on one slot wait for each other. Otherwise the read could get its index
//!   before an earlier write, or see the state after a later one. The exception is a read that goes
//!   through the log ([`super::logged_reads`]).
//! - A multi-slot read waits for all writes and blocks all later ones, and vice versa.
//!
//! In a single-group store, multi-slot writes need not wait for each other. They form a *chain*, in
//! which each references the previous one, and all completion records are stored under one slot.
//! While a chain exists, single-slot writes join it. In a sharded store, multi-slot writes with the
//! same coordinator form a chain too, but other commands wait for it.
//!
//! Reads on one slot are pipelined, and may overtake each other: one may wait for a lock, or be
//! retried. The reply of a read that has overtaken is discarded, and the read is sent again
//! ([`super::read_order`]). Reads that may be served by different replicas wait for each other instead.

use std::collections::hash_map::{Entry, HashMap}; // lookup only
use std::hash::{BuildHasherDefault, Hasher};

use kontiki_kv::command::Parsed;
use kontiki_kv::command::functions::accesses_system_key;
use kontiki_types::{Seq, Slot, SplitMix64};

use crate::types::Target;

/// The ordering scope of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OrderScope {
    /// All keys are in this slot.
    One(Slot),
    /// Several slots, or the whole keyspace.
    Wide,
    /// Any keys of a single-group store, ordered by the chain.
    Chain,
    /// Any keys of a sharded store, ordered by a chain whose completion records are in this slot.
    Coordinated(Slot),
}

impl OrderScope {
    pub(crate) fn of(command: &Parsed) -> Self {
        Self::in_slot(command, command.slot())
    }

    /// Returns the scope of a command whose keys all hash to `slot`, if they share one.
    pub(crate) fn in_slot(command: &Parsed, slot: Option<Slot>) -> Self {
        // Later function calls on any key must be ordered after a command on a system key.
        slot.filter(|_| !accesses_system_key(command)).map_or(Self::Wide, Self::One)
    }

    pub(crate) fn slot(self) -> Option<Slot> {
        match self {
            Self::One(slot) => Some(slot),
            Self::Wide | Self::Chain | Self::Coordinated(_) => None,
        }
    }
}

#[derive(Debug, Default)]
struct SlotCommands {
    writes: u32,
    reads: u32,
    last_write: Seq,
}

/// A multiplicative hash of a slot. The pipeline limit bounds the cost of deliberate collisions.
#[derive(Default)]
struct SlotHasher(u64);

impl Hasher for SlotHasher {
    fn write(&mut self, bytes: &[u8]) {
        self.0 = bytes.iter().fold(self.0, |number, &byte| number << 8 | u64::from(byte));
    }

    fn finish(&self) -> u64 {
        self.0.wrapping_mul(SplitMix64::GAMMA).rotate_left(26)
    }
}

/// A connection's commands in flight.
#[derive(Debug, Default)]
pub(crate) struct InFlight {
    slots: HashMap<Slot, SlotCommands, BuildHasherDefault<SlotHasher>>, // lookup only
    writes: u32,
    reads: u32,
    /// Includes chained writes.
    wide_writes: u32,
    wide_reads: u32,
    chained: u32,
    last_chained: Seq,
    /// The slot of the chain, if its writes go to a coordinator.
    chain_slot: Option<Slot>,
}

impl InFlight {
    pub(crate) fn may_read(&self, scope: OrderScope) -> bool {
        match scope {
            OrderScope::One(slot) if self.writes > 0 => {
                self.wide_writes == 0 && self.slots.get(&slot).is_none_or(|slot| slot.writes == 0)
            }
            _ => self.writes == 0,
        }
    }

    /// Returns the ordering scope of a command in `scope` that goes through the log. Only commands
    /// of a single-group store are addressed to a group, and can be chained.
    pub(crate) fn log_scope(&self, command: &Parsed, scope: OrderScope, to: Target) -> OrderScope {
        match (scope, to) {
            (OrderScope::Wide, Target::Group(_)) => OrderScope::Chain,
            (OrderScope::Wide, Target::Slot(slot)) if !accesses_system_key(command) => {
                OrderScope::Coordinated(slot)
            }
            (_, Target::Group(_)) if self.is_chained() => OrderScope::Chain,
            (scope, _) => scope,
        }
    }

    /// Returns whether a single-group store's chain exists, which new writes must then join.
    pub(crate) fn is_chained(&self) -> bool {
        self.chained > 0 && self.chain_slot.is_none()
    }

    /// Returns the slot of a sharded store's chain, if one exists.
    pub(crate) fn chain_slot(&self) -> Option<Slot> {
        self.chain_slot.filter(|_| self.chained > 0)
    }

    /// Returns whether a read is blocked only by unanswered writes, and so could follow them
    /// through the log.
    pub(crate) fn may_follow(&self, scope: OrderScope) -> bool {
        if self.is_chained() {
            return self.may_write(OrderScope::Chain);
        }
        let has_writes = |slot| self.slots.get(&slot).is_some_and(|slot| slot.writes > 0);
        scope.slot().is_some_and(has_writes) && self.may_write(scope)
    }

    pub(crate) fn may_write(&self, scope: OrderScope) -> bool {
        match scope {
            OrderScope::One(slot) => {
                self.wide_writes == 0
                    && self.wide_reads == 0
                    && self.slots.get(&slot).is_none_or(|slot| slot.reads == 0)
            }
            OrderScope::Wide => self.is_idle(),
            OrderScope::Chain | OrderScope::Coordinated(_) => {
                let slot =
                    if let OrderScope::Coordinated(slot) = scope { Some(slot) } else { None };
                self.reads == 0
                    && self.writes == self.chained
                    && (self.chained == 0 || self.chain_slot == slot)
            }
        }
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.reads == 0 && self.writes == 0
    }

    pub(crate) fn begin_read(&mut self, scope: OrderScope) {
        self.reads += 1;
        match scope {
            OrderScope::One(slot) => self.slots.entry(slot).or_default().reads += 1,
            _ => self.wide_reads += 1,
        }
    }

    /// Records a write in flight. Returns its predecessor: the previous unanswered write on the
    /// slot or in the chain.
    pub(crate) fn begin_write(&mut self, scope: OrderScope, seq: Seq) -> Option<Seq> {
        self.writes += 1;
        match scope {
            OrderScope::One(slot) => {
                let slot = self.slots.entry(slot).or_default();
                let after = (slot.writes > 0).then_some(slot.last_write);
                slot.writes += 1;
                slot.last_write = seq;
                after
            }
            OrderScope::Wide => {
                self.wide_writes += 1;
                None
            }
            OrderScope::Chain | OrderScope::Coordinated(_) => {
                let after = (self.chained > 0).then_some(self.last_chained);
                self.chain_slot =
                    if let OrderScope::Coordinated(slot) = scope { Some(slot) } else { None };
                self.wide_writes += 1;
                self.chained += 1;
                self.last_chained = seq;
                after
            }
        }
    }

    pub(crate) fn end_read(&mut self, scope: OrderScope) {
        self.reads -= 1;
        match scope {
            OrderScope::One(slot) => self.update_slot(slot, |slot| slot.reads -= 1),
            _ => self.wide_reads -= 1,
        }
    }

    pub(crate) fn end_write(&mut self, scope: OrderScope) {
        self.writes -= 1;
        match scope {
            OrderScope::One(slot) => self.update_slot(slot, |slot| slot.writes -= 1),
            OrderScope::Wide => self.wide_writes -= 1,
            OrderScope::Chain | OrderScope::Coordinated(_) => {
                self.wide_writes -= 1;
                self.chained -= 1;
            }
        }
    }

    fn update_slot(&mut self, slot: Slot, change: impl FnOnce(&mut SlotCommands)) {
        if let Entry::Occupied(mut commands) = self.slots.entry(slot) {
            change(commands.get_mut());
            if commands.get().writes == 0 && commands.get().reads == 0 {
                commands.remove();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn slot(n: u16) -> OrderScope {
        OrderScope::One(Slot::new(n).expect("a small number"))
    }

    #[test]
    fn writes_on_a_slot_link_to_predecessor() {
        let mut in_flight = InFlight::default();
        assert_eq!(in_flight.begin_write(slot(1), Seq(1)), None);
        assert_eq!(in_flight.begin_write(slot(2), Seq(2)), None);
        assert_eq!(in_flight.begin_write(slot(1), Seq(3)), Some(Seq(1)));
        in_flight.end_write(slot(1));
        in_flight.end_write(slot(1));
        assert_eq!(in_flight.begin_write(slot(1), Seq(4)), None);
    }

    #[test]
    fn read_and_write_on_a_slot_conflict() {
        let mut in_flight = InFlight::default();
        in_flight.begin_write(slot(1), Seq(1));
        assert!(!in_flight.may_read(slot(1)));
        assert!(in_flight.may_read(slot(2)));
        in_flight.begin_read(slot(2));
        assert!(!in_flight.may_write(slot(2)));
        assert!(in_flight.may_write(slot(1)));
    }

    #[test]
    fn wide_commands_wait_for_all() {
        let mut in_flight = InFlight::default();
        in_flight.begin_write(slot(1), Seq(1));
        assert!(!in_flight.may_read(OrderScope::Wide) && !in_flight.may_write(OrderScope::Wide));
        in_flight.end_write(slot(1));
        in_flight.begin_write(OrderScope::Wide, Seq(2));
        assert!(!in_flight.may_read(slot(9)) && !in_flight.may_write(slot(9)));
        in_flight.end_write(OrderScope::Wide);
        assert!(in_flight.is_idle());
    }

    #[test]
    fn chained_writes_are_pipelined() {
        let mut in_flight = InFlight::default();
        in_flight.begin_write(slot(1), Seq(1));
        assert!(!in_flight.may_write(OrderScope::Chain), "a chain starts only when idle");
        in_flight.end_write(slot(1));
        assert_eq!(in_flight.begin_write(OrderScope::Chain, Seq(2)), None);
        assert!(in_flight.may_write(OrderScope::Chain) && !in_flight.may_write(slot(1)));
        assert!(in_flight.may_follow(slot(1)) && !in_flight.may_read(slot(1)));
        assert_eq!(in_flight.begin_write(OrderScope::Chain, Seq(3)), Some(Seq(2)));
        in_flight.end_write(OrderScope::Chain);
        in_flight.end_write(OrderScope::Chain);
        assert!(in_flight.is_idle() && !in_flight.is_chained());
        in_flight.begin_read(slot(1));
        assert!(!in_flight.may_write(OrderScope::Chain));
    }
}
