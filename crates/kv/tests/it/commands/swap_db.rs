//! `SWAPDB` across two groups.

use bytes::Bytes;
use kontiki_commands::command::txn::legacy_v2::{
    Change, Decision, TxnStep, Unresolved, group_lock_key,
};
use kontiki_commands::command::{Parsed, Read, Write as Command, parse_in};
use kontiki_commands::{TxnId, Values};
use kontiki_kv::{Machine, QueryAnswer, SlotOwnership, SlotRows, SlotState, Verdict};
use kontiki_types::{Index, LogTime, Seq, Slot};
use kontiki_values::{BadBytes, MemStore, Reply};

use crate::support::group::{Group, WINDOW, Write, args, bulk, done, write};

/// An ownership component that serves one range of slots. A call sets the range.
#[derive(Clone, Debug)]
struct Range(u16, u16);

impl Range {
    fn from_bytes(bytes: &Bytes) -> Self {
        let number = |at: usize| u16::from_be_bytes([bytes[at], bytes[at + 1]]);
        Self(number(0), number(2))
    }
}

impl SlotOwnership for Range {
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
        _: LogTime,
        call: &Bytes,
        _: &mut dyn SlotRows,
    ) -> Result<Bytes, BadBytes> {
        *self = Self::from_bytes(call);
        Ok(Bytes::new())
    }

    fn query(&self, _: &Bytes, _: LogTime) -> Bytes {
        Bytes::new()
    }

    fn slot_state(&self, slot: Slot) -> SlotState {
        if (self.0..=self.1).contains(&slot.get()) { SlotState::Open } else { SlotState::Away }
    }

    fn frozen(&self) -> Option<Slot> {
        None
    }

    fn is_tracked(&self, _: Slot) -> bool {
        false
    }

    fn to_bytes(&self) -> Bytes {
        [self.0.to_be_bytes(), self.1.to_be_bytes()].concat().into()
    }
}

const MIDDLE: u16 = 8192;
const CLIENT: u64 = 1;

fn group(serves: Range) -> Group {
    let machine = Machine::open(MemStore::new()).unwrap();
    let machine = machine.with_ownership(|_| Ok(Box::new(serves))).unwrap();
    Group::of(machine)
}

/// Returns the two groups, each with its group-wide lock key.
fn groups() -> [(Group, Bytes); 2] {
    let key = |is_mine: fn(u16) -> bool| {
        let mut keys = (0..).map(|number| group_lock_key(number, [0, 1]));
        keys.find(|key| is_mine(Slot::of(key).get())).unwrap()
    };
    [
        (group(Range(0, MIDDLE - 1)), key(|slot| slot < MIDDLE)),
        (group(Range(MIDDLE, Slot::LAST.get())), key(|slot| slot >= MIDDLE)),
    ]
}

fn id() -> TxnId {
    TxnId { client: Write::new(CLIENT, 1, "GETDEL any").request.client, seq: Seq(9) }
}

/// Applies a transaction step in a group.
fn apply_step(group: &mut Group, seq: u64, key: &Bytes, step: TxnStep) -> Verdict {
    let write = Command::TxnV2 { step: Box::new(step) };
    group.write(Write::from_command(CLIENT, seq, Slot::of(key), &write).proposal())
}

fn prepare((group, key): &mut (Group, Bytes), coordinator: &Bytes) -> Values {
    let hold = TxnStep::Hold {
        id: id(),
        coordinator_slot: Slot::of(coordinator),
        deadline: LogTime(WINDOW),
        keys: vec![key.clone()],
        unread: Vec::new(),
        watched: Vec::new(),
        frees: false,
        request_id: None,
    };
    let Verdict::Done(reply) = apply_step(group, 8, key, hold) else {
        panic!("the prepare failed")
    };
    Values::read(&reply).unwrap()
}

/// Commits at the coordinator, and returns its reply and the decision for the participant.
fn commit(
    (group, key): &mut (Group, Bytes),
    other: &Bytes,
    Values(mut values): Values,
) -> CommitResult {
    let held = vec![(other.clone(), values.pop().unwrap())];
    let (coordinator, own, write) =
        (Slot::of(key), vec![key.clone()], Box::new(write("SWAPDB 0 1")));
    let decision =
        Decision { id: id(), coordinator_slot: coordinator, own, held, write, request_id: None };
    let Verdict::Done(reply) = apply_step(group, 9, key, TxnStep::Decide(decision)) else {
        panic!("the commit failed")
    };
    let unresolved = Unresolved::read(&group.execute_read(&Read::Unresolved {})).unwrap();
    (reply, unresolved.decided.into_iter().next().unwrap().1.keys)
}

type CommitResult = (Reply, Vec<(Bytes, Change)>);

fn put(group: &mut Group, database: u8, key: &str, value: &str) {
    let request = args(&format!("SET {key} {value}"));
    let Ok(Parsed::Write(write)) = parse_in(database, &request, 0) else { panic!("no write") };
    let connection = 100 + group.machine.applied().index.0;
    let write = Write::from_command(connection, 1, Slot::of(key.as_bytes()), &write);
    assert_eq!(group.write(write.proposal()), done(Reply::Ok));
}

fn get(group: &Group, database: u8, key: &str) -> Reply {
    let Ok(Parsed::Read(read)) = parse_in(database, &args(&format!("GET {key}")), 0) else {
        panic!("no read")
    };
    group.execute_read(&read)
}

/// Returns a key whose slot is in `from..=to`.
fn key_in_range(from: u16, to: u16) -> String {
    let mut names = (0..).map(|number| format!("k{number}"));
    names.find(|name| (from..=to).contains(&Slot::of(name.as_bytes()).get())).unwrap()
}

#[test]
fn swaps_both_groups_under_lock() {
    let [mut participant, mut coordinator] = groups();
    let (near, far) = (key_in_range(0, MIDDLE - 1), key_in_range(MIDDLE, Slot::LAST.get()));
    put(&mut participant.0, 0, &near, "zero");
    put(&mut coordinator.0, 1, &far, "one");
    let values = prepare(&mut participant, &coordinator.1);

    let frozen =
        QueryAnswer::Closed { slot: Slot::of(&participant.1), slot_state: SlotState::Frozen };
    assert_eq!(participant.0.query_at(&format!("GET {near}"), 0), frozen);
    let other = Write::new(50, 1, &format!("SET {near} 2")).proposal();
    assert!(matches!(
        participant.0.write(other),
        Verdict::Closed { slot_state: SlotState::Frozen, .. }
    ));

    let (reply, keys) = commit(&mut coordinator, &participant.1, values);
    assert_eq!(reply, Reply::Ok);
    assert_eq!(
        (get(&coordinator.0, 0, &far), get(&coordinator.0, 1, &far)),
        (bulk("one"), Reply::Nil)
    );
    let release = || TxnStep::Release { id: id(), keys: keys.clone(), record: None };
    // The unlock may be duplicated.
    for seq in [10, 11] {
        assert_eq!(apply_step(&mut participant.0, seq, &participant.1, release()), done(Reply::Ok));
        assert_eq!(
            (get(&participant.0, 1, &near), get(&participant.0, 0, &near)),
            (bulk("zero"), Reply::Nil)
        );
    }
}

#[test]
fn imported_slot_is_not_swapped_twice() {
    let [mut participant, mut coordinator] = groups();
    let serve = |group: &mut Group, seq, slots: Range| {
        let call = Command::Ownership { call: slots.to_bytes() };
        group.write(Write::from_command(7, seq, Slot::default(), &call).proposal());
    };
    let (near, far) = (key_in_range(0, MIDDLE - 1), key_in_range(MIDDLE, Slot::LAST.get()));
    serve(&mut participant.0, 1, Range(0, Slot::LAST.get()));
    put(&mut participant.0, 0, &near, "zero");
    put(&mut participant.0, 0, &far, "elsewhere");
    serve(&mut participant.0, 2, Range(0, MIDDLE - 1));
    let values = prepare(&mut participant, &coordinator.1);
    let (_, keys) = commit(&mut coordinator, &participant.1, values);
    serve(&mut participant.0, 3, Range(0, Slot::LAST.get()));
    apply_step(
        &mut participant.0,
        10,
        &participant.1,
        TxnStep::Release { id: id(), keys, record: None },
    );
    assert_eq!(get(&participant.0, 1, &near), bulk("zero"));
    assert_eq!(get(&participant.0, 0, &far), bulk("elsewhere"));
}

#[test]
fn fails_while_a_slot_is_missing() {
    let [mut participant, mut coordinator] = groups();
    let near = key_in_range(0, MIDDLE - 1);
    put(&mut participant.0, 0, &near, "zero");
    let values = prepare(&mut participant, &coordinator.1);
    let call = Command::Ownership { call: Range(MIDDLE, Slot::LAST.get() - 1).to_bytes() };
    coordinator.0.write(Write::from_command(7, 1, Slot::default(), &call).proposal());
    let (reply, keys) = commit(&mut coordinator, &participant.1, values);
    assert!(matches!(&reply, Reply::Error(line) if line.starts_with(b"TRYAGAIN SWAPDB needs all")));
    apply_step(
        &mut participant.0,
        10,
        &participant.1,
        TxnStep::Release { id: id(), keys, record: None },
    );
    assert_eq!(get(&participant.0, 0, &near), bulk("zero"));
}

#[test]
fn self_swap_has_no_size_limit() {
    let mut group = Group::new();
    for part in 0..3 {
        let pairs = (0..50_000).map(|number| format!("{part}:{number} 1")).collect::<Vec<_>>();
        group.run(&format!("MSET {}", pairs.join(" ")));
    }
    assert_eq!(group.run("SWAPDB 0 0"), Reply::Ok);
    assert!(matches!(group.run("SWAPDB 0 1"), Reply::Error(_)));
    assert_eq!(group.query("DBSIZE"), Reply::Integer(150_000));
}

#[test]
fn local_swap_waits_for_locks() {
    let key = Bytes::from("held");
    let mut single = (group(Range(0, Slot::LAST.get())), key.clone());
    prepare(&mut single, &key);
    let exchange = || Write::new(50, 1, "SWAPDB 0 1").proposal();
    assert!(matches!(
        single.0.write(exchange()),
        Verdict::Closed { slot_state: SlotState::Frozen, .. }
    ));
    let release = TxnStep::Release { id: id(), keys: vec![(key.clone(), None)], record: None };
    apply_step(&mut single.0, 10, &key, release);
    assert_eq!(single.0.write(exchange()), done(Reply::Ok));
}
