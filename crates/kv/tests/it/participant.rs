//! A participant's replicated locks. The leader's lock table usually keeps conflicting entries out of
//! the log, so the simulator rarely reaches these checks.

use kontiki_commands::command::txn::encoding::encode_field;
use kontiki_commands::command::txn::locks::LockSet;
use kontiki_commands::command::txn::protocol::{Part, Payload, Reads, Step, Txn};
use kontiki_commands::{Proposal, TxnId, command};
use kontiki_kv::{Import, QueryAnswer, Verdict};
use kontiki_types::{ClientId, ClusterVersion, LogTime, Seq, Slot};
use kontiki_values::{MemStore, Reply};

use crate::ownership::ImportingOwnership;
use crate::support::group::{Group, WINDOW, Write, bulk, done, read, write};

const COORDINATOR: u64 = 1;
const CLIENT: u64 = 2;

pub fn id(number: u64) -> TxnId {
    TxnId { client: ClientId::default(), seq: Seq(number) }
}

pub fn submit(group: &mut Group, seq: u64, step: Step) -> Verdict {
    group.write(Write::from_command(COORDINATOR, seq, Slot::of(b"k"), &step.into()).proposal())
}

/// Returns the prepare of a transaction that appends to `k`.
pub fn prepare(number: u64, reads: Reads) -> Step {
    prepare_until(number, reads, None)
}

fn prepare_until(number: u64, reads: Reads, valid_until: Option<LogTime>) -> Step {
    let txn =
        Txn { id: id(number), coordinator_slot: Slot::of(b"home"), deadline: LogTime(WINDOW) };
    let writes = vec![(ClientId::default(), write(&format!("APPEND k {number}")))];
    let part = Payload {
        staged: 0,
        tail: encode_field(&Part { now: LogTime(1), valid_until, reads, writes }),
    };
    let locks = LockSet::Keys(["k".into()].into());
    Step::Prepare { txn, timestamp: LogTime(0), locks, frees: false, part }
}

pub fn resolve(number: u64, is_committed: bool) -> Step {
    Step::Resolve { id: id(number), is_committed }
}

#[test]
fn prepared_key_excludes_everything_until_resolved() {
    let sharded = |store| Group::of(ImportingOwnership::open_machine(store));
    let mut group = sharded(MemStore::new());
    assert_eq!(submit(&mut group, 1, prepare(1, Reads::default())), done(Reply::Ok));
    group.machine = sharded(group.machine.into_store()).machine;
    assert_eq!(submit(&mut group, 2, prepare(2, Reads::default())), done(Reply::Nil));
    for (seq, command) in [(1, "SET k x"), (2, "FLUSHALL")] {
        let verdict = group.write(Write::new(CLIENT, seq, command).proposal());
        assert!(!matches!(verdict, Verdict::Done(_)), "{command}: {verdict:?}");
    }
    assert!(!matches!(group.query_at("GET k", 0), QueryAnswer::Reply(_)));
    assert_eq!(group.query("GET other"), Reply::Nil);
    // The second decision finds nothing prepared.
    for seq in [3, 4] {
        submit(&mut group, seq, resolve(1, true));
        assert_eq!(group.query("GET k"), bulk("1"));
    }
}

/// The transaction is acknowledged before its participant learns the decision, so `other` may have
/// been written because of it.
#[test]
fn waiting_read_does_not_combine_a_locked_key_with_a_later_write() {
    let machine = ImportingOwnership::open_machine(MemStore::new());
    let mut group = Group::of(machine);
    let since = group.machine.applied().index;
    submit(&mut group, 1, prepare(1, Reads::default()));
    group.run("SET other later");
    let query = |line| group.machine.query(&read(line).waiting_since(since), LogTime(0)).unwrap();
    assert_eq!(query("GET k"), QueryAnswer::Reply(Reply::Nil));
    assert!(matches!(query("MGET k other"), QueryAnswer::Closed { .. }));
}

#[test]
fn sort_patterns_wait_for_any_lock_in_their_slot() {
    for version in [ClusterVersion::THIRD, ClusterVersion::FOURTH] {
        let machine = ImportingOwnership::open_machine(MemStore::new());
        let mut group = Group::of(machine);
        group.apply(&[Proposal::upgrade(LogTime(0), version)]);
        submit(&mut group, 1, prepare(1, Reads::default()));
        let sort = "SORT {k}list GET {k}*";
        assert!(matches!(group.query_at(sort, 0), QueryAnswer::Closed { .. }));
        for unaffected in ["SORT {k}list GET #", "SORT {other}list BY {other}*"] {
            assert_eq!(group.query(unaffected), Reply::Array(Vec::new()));
        }
        let commands = vec![command::Parsed::Read(read(sort))];
        let exec = command::Write::Exec { watched: Vec::new(), commands };
        for (client, write) in [(2, write("SORT {k}list BY {k}* STORE {k}to")), (3, exec)] {
            let entry = Write::from_command(client, 1, Slot::of(b"k"), &write).proposal();
            let is_applied = matches!(group.write(entry), Verdict::Done(_));
            assert_eq!(is_applied, version == ClusterVersion::THIRD, "{write:?}");
        }
        submit(&mut group, 2, resolve(1, true));
        assert_eq!(group.query(sort), Reply::Array(Vec::new()));
    }
}

#[test]
fn abort_drops_the_writes() {
    let mut group = Group::new();
    submit(&mut group, 1, prepare(1, Reads::default()));
    submit(&mut group, 2, resolve(1, false));
    assert_eq!(group.query("GET k"), Reply::Nil);
}

#[test]
fn stale_read_set_is_a_vote_to_abort() {
    let mut group = Group::new();
    group.write(Write::new(CLIENT, 1, "SET k x").proposal());
    let reads = Reads { keys: vec![("k".into(), None)], ..Reads::default() };
    assert_eq!(submit(&mut group, 1, prepare(1, reads)), done(Reply::Nil));
    assert_eq!(group.query("GET k"), bulk("x"));
}

/// The transaction has read nothing here, but has seen a key of another group alive.
#[test]
fn transaction_cannot_outlive_a_key_that_it_saw() {
    let mut group = Group::new();
    group.tick(1000);
    for (number, until, vote) in [(1, 1000, Reply::Nil), (2, 1001, Reply::Ok)] {
        let step = prepare_until(number, Reads::default(), Some(LogTime(until)));
        assert_eq!(submit(&mut group, number, step), done(vote));
    }
}

/// Expiry passes over a locked key. A flush that miscounted it took another path than on a restarted
/// replica, so that their slot counters diverged.
#[test]
fn locked_key_that_has_expired_is_counted_alike_after_a_restart() {
    let mut group = Group::new();
    group.run("SET k x PXAT 500");
    submit(&mut group, 1, prepare(1, Reads::default()));
    group.tick(1000);
    let count = |group: &Group| {
        let mut count = None;
        group.machine.inspect(&mut |state, _| count = Some(state.len())).unwrap();
        count
    };
    assert_eq!(count(&group), Some(0));
    assert_eq!(count(&Group::with_store(group.machine.into_store())), Some(0));
}

#[test]
fn vote_ignores_the_expiry_of_a_flushed_key() {
    let mut group = Group::upgraded();
    group.run("SET stays v");
    group.run("SET flushed v PX 10");
    let slot = Slot::of(b"flushed");
    group.execute(&command::Write::FlushSlots { slots: vec![(slot, slot)] });
    let mut import = Import::new(MemStore::new()).unwrap();
    group.machine.export().unwrap().for_each(|chunk| import.feed(&chunk.unwrap()).unwrap());
    let restored = Group::with_store(import.finish().unwrap().0);
    let votes = [group, restored].map(|mut group| {
        let mut keyspace = None;
        group.machine.inspect(&mut |state, _| keyspace = Some(state.keyspace_version())).unwrap();
        let step = prepare(1, Reads { keyspace, ..Reads::default() }).into();
        group.write(Write::from_command(COORDINATOR, 1, Slot::of(b"k"), &step).at(20).proposal())
    });
    assert_eq!(votes, [done(Reply::Ok), done(Reply::Ok)]);
}
