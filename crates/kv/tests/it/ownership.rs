//! Apply-time ownership checks for frozen and unowned slots.

use bytes::Bytes;
use kontiki_commands::{Body, Proposal};
use kontiki_kv::{
    Export, Import, Machine, MachineError, OwnershipFactory, QueryAnswer, SlotOwnership, SlotRows,
    SlotState, Verdict,
};
use kontiki_types::{Index, LogId, LogTime, Slot, Term};
use kontiki_values::{BadBytes, MemStore, Reply};

use crate::support::group::{Group, WINDOW, Write};

/// An ownership component that closes one slot at a time. Its state is the gate (1 byte) and the
/// slot (2).
#[derive(Debug)]
struct OneSlot(Bytes);

impl OneSlot {
    fn read(state: Option<Bytes>) -> Result<Box<dyn SlotOwnership>, BadBytes> {
        Ok(Box::new(Self(state.unwrap_or_else(|| Bytes::from_static(&[0, 0, 0])))))
    }
}

impl SlotOwnership for OneSlot {
    fn apply(
        &mut self,
        _: Index,
        _: LogTime,
        payload: &Bytes,
        _: &mut dyn SlotRows,
    ) -> Result<(), BadBytes> {
        if payload.len() != 3 {
            return Err(BadBytes::new("not a gate and a slot"));
        }
        self.0 = payload.clone();
        Ok(())
    }

    fn call(
        &mut self,
        _: Index,
        time: LogTime,
        call: &Bytes,
        rows: &mut dyn SlotRows,
    ) -> Result<Bytes, BadBytes> {
        if call.len() != 3 {
            return Err(BadBytes::new("not a gate and a slot"));
        }
        if call[0] == 3 {
            // Activate no slots, from a group with a later log time.
            rows.activate(&[], 1, LogTime(time.0 + 500));
        }
        Ok(std::mem::replace(&mut self.0, call.clone()))
    }

    fn query(&self, query: &Bytes, _: LogTime) -> Bytes {
        [&query[..], &self.0[..]].concat().into()
    }

    fn slot_state(&self, slot: Slot) -> SlotState {
        let is_target = self.0[1..] == slot.get().to_be_bytes();
        match self.0[0] {
            1 if is_target => SlotState::Frozen,
            2 if is_target => SlotState::Away,
            _ => SlotState::Open,
        }
    }

    fn frozen(&self) -> Option<Slot> {
        let number = u16::from_be_bytes([self.0[1], self.0[2]]);
        Slot::new(number).filter(|slot| self.slot_state(*slot) == SlotState::Frozen)
    }

    fn is_tracked(&self, _: Slot) -> bool {
        false
    }

    fn to_bytes(&self) -> Bytes {
        self.0.clone()
    }
}

fn group() -> Group {
    let mut group = Group::new();
    group.machine = open_with_ownership(group.machine.store().clone());
    group
}

fn open_with_ownership(store: MemStore) -> Machine<MemStore> {
    Machine::open(store).unwrap().with_ownership(OneSlot::read).unwrap()
}

fn slot_state(slot_state: u8, key: &str, timestamp: u64) -> Proposal {
    let [high, low] = Slot::of(key.as_bytes()).get().to_be_bytes();
    let body = Body::Slots(Bytes::copy_from_slice(&[slot_state, high, low]));
    Proposal { timestamp: LogTime(timestamp), body }
}

fn closed(key: &str, slot_state: SlotState) -> Verdict {
    Verdict::Closed { slot: Slot::of(key.as_bytes()), slot_state }
}

#[test]
fn in_flight_write_is_rejected_by_closed_slot() {
    for (number, expected) in [(1, SlotState::Frozen), (2, SlotState::Away)] {
        let mut group = group();
        group.run("SET k 1");
        let incr = Write::new(7, 1, "INCR k");
        // Both were proposed while the slot was open, and are applied in one batch.
        let verdicts = group.apply(&[slot_state(number, "k", 0), incr.clone().proposal()]);
        assert_eq!(verdicts, [closed("k", expected)]);
        let other = Write::new(8, 1, "INCR other").proposal();
        assert_eq!(group.write(other), Verdict::Done(Reply::Integer(1)));
        let answer = QueryAnswer::Closed { slot: Slot::of(b"k"), slot_state: expected };
        assert_eq!(group.query_at("GET k", 0), answer);
        // Once the slot is served again, the same write executes, since it had no effect before.
        group.apply(&[slot_state(0, "k", 0)]);
        assert_eq!(group.write(incr.clone().proposal()), Verdict::Done(Reply::Integer(2)));
        assert_eq!(group.write(incr.proposal()), Verdict::Done(Reply::Integer(2)));
        assert_eq!(group.query("GET k"), Reply::Bulk(Bytes::from_static(b"2")));
    }
}

#[test]
fn retry_is_rejected_by_closed_slot() {
    let mut group = group();
    let incr = Write::new(7, 1, "INCR k").proposal();
    assert_eq!(group.write(incr.clone()), Verdict::Done(Reply::Integer(1)));
    group.apply(&[slot_state(2, "k", 0)]);
    // The record has migrated with the slot, so the new owner must reply.
    assert_eq!(group.write(incr), closed("k", SlotState::Away));
}

#[test]
fn one_closed_slot_blocks_multi_key_command() {
    let mut group = group();
    group.apply(&[slot_state(2, "b", 0)]);
    for command in ["MSET a 1 b 2", "DEL a b", "RENAME a b"] {
        let verdict = group.write(Write::new(7, 1, command).proposal());
        assert_eq!(verdict, closed("b", SlotState::Away), "{command}");
    }
    assert_eq!(group.query("GET a"), Reply::Nil);
    let answer = QueryAnswer::Closed { slot: Slot::of(b"b"), slot_state: SlotState::Away };
    assert_eq!(group.query_at("MGET a b", 0), answer);
}

/// In a sharded store, `SORT` patterns only reach keys in the sorted key's slot.
#[test]
fn sort_patterns_stay_in_slot() {
    let mut group = group();
    group.run("RPUSH {k}list 2 1");
    group.run("MSET w:1 9 w:2 8 {k}1 9 {k}2 8");
    let numbers = |texts: [&'static str; 2]| {
        Reply::Array(texts.map(|text| Reply::Bulk(Bytes::from_static(text.as_bytes()))).into())
    };
    assert_eq!(group.query("SORT {k}list BY w:*"), numbers(["2", "1"]));
    group.apply(&[slot_state(2, "other", 0)]);
    assert_eq!(group.query("SORT {k}list"), numbers(["1", "2"]));
    assert_eq!(group.query("SORT {k}list BY {k}*"), numbers(["2", "1"]));
    assert_eq!(group.query("SORT {k}list BY {k}* GET {k}*"), numbers(["8", "9"]));
    for (line, option) in [
        ("SORT {k}list BY w:*", "BY"),
        ("SORT {k}list BY w{*}", "BY"),
        ("SORT {k}list GET # GET {x}*", "GET"),
    ] {
        let error = format!("ERR {option} option of SORT denied in cluster mode.");
        assert_eq!(group.query(line), Reply::Error(error.into()), "{line}");
    }
}

#[test]
fn flush_waits_for_frozen_slot() {
    let mut group = group();
    group.run("SET k 1 PX 5000");
    group.apply(&[slot_state(1, "k", 0)]);
    let flush = Write::new(7, 1, "FLUSHALL").proposal();
    assert_eq!(group.write(flush.clone()), closed("k", SlotState::Frozen));
    group.apply(&[slot_state(0, "k", 0)]);
    assert_eq!(group.write(flush), Verdict::Done(Reply::Ok));
    assert_eq!(group.query("GET k"), Reply::Nil);
}

#[test]
fn frozen_slot_defers_expiry() {
    let mut group = group();
    let before = group.rows();
    for number in 0..40 {
        group.run(&format!("SET {{k}}{number} v PX 1000"));
    }
    group.run("SET other v PX 1000");
    group.apply(&[slot_state(1, "k", 0)]);
    let rows = group.rows();
    group.tick(5_000);
    group.tick(6_000);
    // The other key and its expiry index row are deleted.
    assert_eq!(group.rows(), rows - 2);
    // A restarted replica behaves identically.
    let mut restarted = open_with_ownership(group.machine.store().clone());
    group.tick(7_000);
    let last = group.log.last().unwrap().clone();
    restarted.apply(&[last]).unwrap();
    assert_eq!(restarted.state_hash().unwrap(), group.hash());
    // After the slot is unfrozen, the next ticks delete its expired keys.
    group.apply(&[slot_state(0, "k", 7_000)]);
    assert!(group.machine.next_due().is_some_and(|due| due <= LogTime(7_000)));
    group.tick(7_001);
    assert_eq!(group.rows(), before);
    assert_eq!(group.query("GET {k}1"), Reply::Nil);
}

#[test]
fn ownership_survives_snapshot_and_restart() {
    let mut group = group();
    group.run("SET k 1");
    let open = group.hash();
    group.apply(&[slot_state(2, "k", 0)]);
    assert_ne!(group.hash(), open);
    let restarted = open_with_ownership(group.machine.store().clone());
    let ownership = restarted.ownership().unwrap();
    assert_eq!(ownership.slot_state(Slot::of(b"k")), SlotState::Away);
    let mut import = Import::new(MemStore::new()).unwrap();
    let export: Export<_> = group.machine.export().unwrap();
    for chunk in export {
        import.feed(&chunk.unwrap()).unwrap();
    }
    let (store, applied) = import.finish().unwrap();
    assert_eq!(applied, group.machine.applied());
    let copy = open_with_ownership(store);
    assert_eq!(copy.state_hash().unwrap(), group.hash());
    assert_eq!(copy.ownership().unwrap().slot_state(Slot::of(b"k")), SlotState::Away);
}

#[test]
fn invalid_ownership_entry_stops_machine() {
    let mut group = Group::new();
    let error = group.try_apply(&[slot_state(1, "k", 0)]).unwrap_err();
    assert!(matches!(error, MachineError::Entry { .. }), "{error}");
    let mut group = self::group();
    let body = Body::Slots(Bytes::from_static(b"what is this"));
    let error = group.try_apply(&[Proposal { timestamp: LogTime(WINDOW), body }]).unwrap_err();
    assert!(matches!(error, MachineError::Entry { .. }), "{error}");
}

/// Builds a client's write that calls the ownership component.
fn call(connection: u64, seq: u64, call: &'static [u8]) -> Write {
    let command = kontiki_commands::command::Write::Ownership { call: Bytes::from_static(call) };
    Write::from_command(connection, seq, Slot::default(), &command).low(1)
}

#[test]
fn ownership_call_executes_once_despite_gate() {
    let mut group = group();
    // The record is stored under slot 0, which is not owned.
    let body = Body::Slots(Bytes::from_static(&[2, 0, 0]));
    group.apply(&[Proposal { timestamp: LogTime(0), body }]);
    let first = call(7, 1, &[1, 0, 0]);
    let bulk = |bytes: &'static [u8]| Verdict::Done(Reply::Bulk(Bytes::from_static(bytes)));
    assert_eq!(group.write(first.clone().proposal()), bulk(&[2, 0, 0]));
    assert_eq!(group.write(call(7, 2, &[0, 0, 0]).proposal()), bulk(&[1, 0, 0]));
    // A delayed copy of the first call is answered from its record.
    let before = group.machine.ownership_index();
    assert_eq!(group.write(first.proposal()), bulk(&[2, 0, 0]));
    assert_eq!(group.machine.ownership_index(), before);
    let query = kontiki_commands::command::Read::Ownership { query: Bytes::from_static(b"now ") };
    let answer = group.machine.query(&query, LogTime(0)).unwrap();
    assert_eq!(answer, QueryAnswer::Reply(Reply::Bulk(Bytes::from_static(b"now \0\0\0"))));
}

#[test]
fn low_mark_recovers_when_call_advances_time() {
    let mut group = group();
    group.write(call(7, 1, &[0, 0, 0]).proposal());
    let before = group.machine.log_time();
    group.write(call(7, 2, &[3, 0, 0]).low(2).proposal());
    assert_eq!(group.machine.log_time().0, before.0 + 500);
    let machine = Machine::open(group.machine.store().clone()).unwrap();
    let reopened = machine.with_ownership(OneSlot::read).unwrap();
    assert_eq!(reopened.state_hash().unwrap(), group.machine.state_hash().unwrap());
}

/// An ownership component for the slot of `k`. An empty call pins the slot's state. Any other call
/// imports its payload, from a group whose log time is more than a retry window ahead.
#[derive(Debug)]
pub struct ImportingOwnership;

impl ImportingOwnership {
    pub fn open_machine(store: MemStore) -> Machine<MemStore> {
        Machine::open(store).unwrap().with_ownership(|_| Ok(Box::new(Self))).unwrap()
    }
}

impl SlotOwnership for ImportingOwnership {
    fn apply(
        &mut self,
        _: Index,
        _: LogTime,
        _: &Bytes,
        _: &mut dyn SlotRows,
    ) -> Result<(), BadBytes> {
        Err(BadBytes::new("only calls"))
    }

    fn call(
        &mut self,
        _: Index,
        time: LogTime,
        call: &Bytes,
        rows: &mut dyn SlotRows,
    ) -> Result<Bytes, BadBytes> {
        let slots = [Slot::of(b"k")];
        if call.is_empty() {
            rows.pin(&slots);
        } else {
            rows.open(&slots, 1);
            rows.stage(&slots, 1, call)?;
            rows.activate(&slots, 1, LogTime(time.0 + WINDOW + 1000));
        }
        Ok(Bytes::new())
    }

    fn query(&self, _: &Bytes, _: LogTime) -> Bytes {
        Bytes::new()
    }

    fn slot_state(&self, _: Slot) -> SlotState {
        SlotState::Open
    }

    fn frozen(&self) -> Option<Slot> {
        None
    }

    fn is_tracked(&self, _: Slot) -> bool {
        false
    }

    fn to_bytes(&self) -> Bytes {
        Bytes::new()
    }
}

/// Regression test from the sharded swarm (seed 104 at the time). An imported slot carried a mark
/// for the same client whose call imported it. Recovery replayed the call's own mark after the
/// imported one instead of before.
#[test]
fn imported_marks_replay_after_call_mark() {
    let ownership = |seq, call: Bytes| {
        let command = kontiki_commands::command::Write::Ownership { call };
        Write::from_command(7, seq, Slot::default(), &command)
    };
    let (mut source, mut target) = (Group::new(), Group::new());
    source.machine = ImportingOwnership::open_machine(source.machine.store().clone());
    target.machine = ImportingOwnership::open_machine(target.machine.store().clone());
    for seq in 1..=3 {
        source.write(Write::new(7, seq, "INCR k").low(seq).proposal());
    }
    source.write(ownership(4, Bytes::new()).low(3).proposal());
    let sent = source.machine.export_closing(&[Slot::of(b"k")], &Bytes::new(), 1 << 20).unwrap();
    target.write(ownership(9, sent.payload).low(9).proposal());
    let read = ImportingOwnership::open_machine(target.machine.store().clone());
    assert_eq!(read.differences(&target.machine).unwrap(), Vec::<String>::new());
    assert_eq!(read.state_hash().unwrap(), target.machine.state_hash().unwrap());
}

/// A factory that creates a component for calls whose first byte is 9.
#[derive(Debug)]
struct TestFactory;

impl OwnershipFactory for TestFactory {
    fn restore(&self, state: &Bytes) -> Result<Box<dyn SlotOwnership>, BadBytes> {
        OneSlot::read(Some(state.clone()))
    }

    fn begin(&self, call: &Bytes) -> Option<Box<dyn SlotOwnership>> {
        (call[0] == 9).then(|| OneSlot::read(None).unwrap())
    }
}

#[test]
fn factory_creates_persistent_ownership() {
    let mut group = Group::new();
    let rejected = Reply::Error(b"ERR this group is not part of a sharded store"[..].into());
    assert_eq!(group.write(call(7, 1, &[9, 0, 0]).proposal()), Verdict::Done(rejected.clone()));
    let store = group.machine.store().clone();
    group.machine =
        Machine::open(store).unwrap().with_ownership_factory(Box::new(TestFactory)).unwrap();
    assert_eq!(group.write(call(7, 2, &[2, 0, 0]).proposal()), Verdict::Done(rejected));
    let created = Verdict::Done(Reply::Bulk(Bytes::from_static(&[0, 0, 0])));
    assert_eq!(group.write(call(7, 3, &[9, 0, 0]).proposal()), created);
    group.run("SET k 1");
    group.apply(&[slot_state(2, "k", 0)]);
    // The component also exists after a snapshot import or a restart.
    let mut import = Import::new(MemStore::new()).unwrap();
    for chunk in group.machine.export().unwrap() {
        import.feed(&chunk.unwrap()).unwrap();
    }
    let stores = [import.finish().unwrap().0, group.machine.store().clone()];
    for store in stores {
        group.machine =
            Machine::open(store).unwrap().with_ownership_factory(Box::new(TestFactory)).unwrap();
        let answer = QueryAnswer::Closed { slot: Slot::of(b"k"), slot_state: SlotState::Away };
        assert_eq!(group.query_at("GET k", 0), answer);
    }
}

#[test]
fn bootstraps_with_ownership() {
    let begins_after = LogId::new(Term(0), Index(1));
    let first = OneSlot(Bytes::from_static(&[2, 0, 0]));
    let bootstrap = |store| Machine::bootstrap(store, begins_after, &first);
    let store = bootstrap(MemStore::new()).unwrap();
    assert!(bootstrap(store.clone()).is_err());
    let machine =
        Machine::open(store).unwrap().with_ownership_factory(Box::new(TestFactory)).unwrap();
    assert_eq!(machine.applied(), begins_after);
    assert_eq!(
        machine.ownership().map(|steward| steward.slot_state(Slot::default())),
        Some(SlotState::Away)
    );
}
