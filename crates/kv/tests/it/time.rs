//! Rule "log time": keys expire by log time, which only entries advance.

use kontiki_commands::command;
use kontiki_kv::QueryAnswer;
use kontiki_types::{LogTime, Slot};
use kontiki_values::Reply;

use crate::support::group::{Group, Write, bulk, done};

#[test]
fn log_time_is_max_timestamp() {
    let mut group = Group::new();
    for (timestamp, time) in [(5, 5), (3, 5), (5, 5), (9, 9)] {
        group.tick(timestamp);
        assert_eq!(group.now(), time);
    }
    group.write(Write::new(1, 1, "SET k v").at(20).proposal());
    assert_eq!(group.now(), 20);
}

#[test]
fn no_op_entry_keeps_log_time() {
    let mut group = Group::new();
    group.tick(5);
    let id = kontiki_types::LogId::new(kontiki_types::Term(2), kontiki_types::Index(2));
    group.machine.apply(&[(id, None)]).unwrap();
    assert_eq!((group.now(), group.machine.applied()), (5, id));
    assert_eq!(group.reopened().log_time(), LogTime(5));
}

/// `SET k v EX 1`, with no further writes. The reader's node sees that the key has expired by its
/// clock, has a tick proposed, and replies nil.
#[test]
fn read_of_expired_key_waits_for_tick() {
    let mut group = Group::new();
    group.write(Write::new(1, 1, "SET k v EX 1").at(1_000).proposal());
    group.run("SET other v");
    assert_eq!(group.machine.next_due(), Some(LogTime(2_000)));
    assert_eq!(group.query_at("GET k", 1_999), QueryAnswer::Reply(bulk("v")));
    for request in ["GET k", "TTL k", "EXISTS other k", "DBSIZE", "KEYS *", "SCAN 0", "RANDOMKEY"] {
        assert_eq!(group.query_at(request, 2_000), QueryAnswer::Due, "{request}");
    }
    assert_eq!(group.query_at("GET other", 2_000), QueryAnswer::Reply(bulk("v")));
    group.tick(2_000);
    assert_eq!(group.query_at("GET k", 2_000), QueryAnswer::Reply(Reply::Nil));
    assert_eq!(group.query_at("DBSIZE", 2_000), QueryAnswer::Reply(Reply::Integer(1)));
    assert_eq!(group.machine.next_due(), None);
}

/// A leader that has restarted since does not know the former deadline, and proposes no tick for it.
#[test]
fn keyspace_reads_do_not_wait_for_a_removed_deadline() {
    let slot = Slot::of(b"k");
    let flush = command::Write::FlushSlots { slots: vec![(slot, slot)] };
    let removals = ["DEL k", "PERSIST k", "EXPIRE k 100"].map(|it| Write::new(1, 2, it));
    for removal in removals.into_iter().chain([Write::from_command(1, 2, slot, &flush)]) {
        let mut group = Group::new();
        group.write(Write::new(1, 1, "SET k v EX 1").at(1_000).proposal());
        group.run("SET other v");
        group.write(removal.at(1_000).proposal());
        for request in ["DBSIZE", "KEYS *", "SCAN 0", "RANDOMKEY"] {
            assert_ne!(group.query_at(request, 2_000), QueryAnswer::Due, "{request}");
        }
    }
}

/// A client that renews a lock at half its TTL polls the TTL, with no other writes.
#[test]
fn ttl_counts_down_while_idle() {
    let mut group = Group::new();
    group.write(Write::new(1, 1, "SET lock v PX 10000").at(1_000).proposal());
    for (clock, left, seconds) in
        [(900, 10_000, 10), (1_000, 10_000, 10), (6_000, 5_000, 5), (10_999, 1, 0)]
    {
        let reply = |number| QueryAnswer::Reply(Reply::Integer(number));
        assert_eq!(group.query_at("PTTL lock", clock), reply(left), "at {clock}");
        assert_eq!(group.query_at("TTL lock", clock), reply(seconds), "at {clock}");
        assert_eq!(group.query_at("PEXPIRETIME lock", clock), reply(11_000), "at {clock}");
    }
    assert_eq!(
        group.query_at("PTTL lock", 11_000),
        QueryAnswer::Due,
        "the key lives until a tick expires it"
    );
    // A transaction uses the entry's time, which is the same on all replicas.
    let commands = vec![crate::support::group::parsed("PTTL lock")];
    let exec = command::Write::Exec { watched: Vec::new(), commands };
    let exec = Write::from_command(2, 1, Slot::of(b"lock"), &exec).at(4_000);
    assert_eq!(group.write(exec.proposal()), done(Reply::Array(vec![Reply::Integer(7_000)])));
}

/// A leader whose clock is ahead expires a key; the next leader's clock is behind.
#[test]
fn expiry_survives_slower_clock() {
    let mut group = Group::new();
    group.write(Write::new(1, 1, "SET k v PX 100").at(1_000).proposal());
    group.tick(1_100);
    group.tick(900);
    assert_eq!(group.query_at("GET k", 900), QueryAnswer::Reply(Reply::Nil));
    assert_eq!(group.run("GETSET k new"), Reply::Nil);
}

#[test]
fn write_at_expiry_finds_key_absent() {
    let mut group = Group::new();
    group.write(Write::new(1, 1, "SET n 41 PX 100").at(1_000).proposal());
    let incr = Write::new(2, 1, "INCR n").at(1_100).proposal();
    assert_eq!(group.write(incr), done(Reply::Integer(1)));
    assert_eq!(group.query("PTTL n"), Reply::Integer(-1));
}

#[test]
fn replaced_expiry_does_not_fire() {
    let mut group = Group::new();
    for request in ["SET a 1 PX 100", "SET b 1 PX 100", "SET c 1 PX 100", "SET d 1 PX 100"] {
        group.run(request);
    }
    group.run("PERSIST a");
    group.run("PEXPIRE b 200");
    group.run("SET c 2");
    group.run("DEL d");
    group.run("SET d 2 PX 300");
    group.tick(100);
    assert_eq!(group.query("DBSIZE"), Reply::Integer(4));
    group.tick(200);
    assert_eq!(group.query("EXISTS a b c d"), Reply::Integer(3));
    group.tick(300);
    assert_eq!(group.query("EXISTS a b c d"), Reply::Integer(2));
    assert_eq!(group.machine.next_due(), None);
}

/// During mass expiry, no expired key is ever visible, counts are always exact, and each entry does
/// a bounded amount of work.
#[test]
fn mass_expiry_is_immediate_and_deletion_incremental() {
    let mut group = Group::new();
    let sets: Vec<_> = (0..3_000)
        .map(|number| Write::new(number, 1, &format!("SET key{number} v PX 100")).proposal())
        .collect();
    group.apply(&sets);
    group.run("SET stays v");
    let before = group.rows();
    group.write(Write::new(9_999, 1, "APPEND stays w").at(100).proposal());
    assert_eq!(group.query("DBSIZE"), Reply::Integer(1));
    assert_eq!(group.query("KEYS *"), Reply::Array(vec![bulk("stays")]));
    assert_eq!(group.query("RANDOMKEY"), bulk("stays"));
    assert_eq!(group.query("GET key7"), Reply::Nil);
    assert!(before - group.rows() < 100, "one write deletes only a few keys");
    assert_eq!(group.machine.next_due(), Some(LogTime(100)), "a tick is requested");
    let mut ticks = 0;
    while group.machine.next_due().is_some() {
        group.tick(100);
        ticks += 1;
        assert_eq!(group.query("DBSIZE"), Reply::Integer(1));
    }
    assert_eq!(ticks, 3);
    assert_eq!(group.rows(), 1);
}

/// An expired key is overwritten before its row is deleted. The old expiry must not delete the new
/// value, and the key must count once.
#[test]
fn expired_key_can_be_overwritten() {
    for request in
        ["SET {tag}7 new", "APPEND {tag}7 new", "SET {tag}7 new PX 900", "COPY keep {tag}7"]
    {
        let mut group = Group::new();
        group.run("SET keep new");
        let sets: Vec<_> = (0..100)
            .map(|number| {
                Write::new(number, 1, &format!("SET {{tag}}{number} v PX 100")).proposal()
            })
            .collect();
        group.apply(&sets);
        let before = group.version("{tag}7");
        group.write(Write::new(200, 1, request).at(100).proposal());
        assert!(group.machine.next_due() == Some(LogTime(100)), "a backlog is left");
        assert_eq!(group.query("GET {tag}7"), bulk("new"), "{request}");
        assert_eq!(group.query("DBSIZE"), Reply::Integer(2), "{request}");
        assert!(group.version("{tag}7") > before);
        group.tick(101);
        assert_eq!(group.query("GET {tag}7"), bulk("new"), "{request}");
        assert_eq!(group.query("DBSIZE"), Reply::Integer(2), "{request}");
        assert_eq!(group.run("DEL {tag}7"), Reply::Integer(1));
        group.tick(2_000);
        assert_eq!(group.query("DBSIZE"), Reply::Integer(1), "{request}");
    }
}

#[test]
fn expired_key_cannot_be_modified() {
    let mut group = Group::new();
    let sets: Vec<_> = (0..100)
        .map(|number| Write::new(number, 1, &format!("SET {{tag}}{number} v PX 100")).proposal())
        .collect();
    group.apply(&sets);
    for request in ["DEL {tag}50", "PERSIST {tag}50", "PEXPIRE {tag}50 900", "EXPIRE {tag}50 9 XX"]
    {
        let write = Write::new(200, 1, request).at(100);
        let mut group = Group::of(group.reopened());
        assert_eq!(group.write(write.proposal()), done(Reply::Integer(0)), "{request}");
        assert!(group.machine.next_due().is_some());
        group.tick(101);
        assert_eq!(group.query("DBSIZE"), Reply::Integer(0), "{request}");
        assert_eq!(group.rows(), 0);
    }
}

/// The keys that each entry expires must depend on the log and not on batching, because they affect
/// key versions.
#[test]
fn expiry_is_independent_of_batching() {
    let mut proposals = Vec::new();
    for number in 0..40 {
        let request = format!("SET {{tag}}{number} v PX 100");
        proposals.push(Write::new(number, 1, &request).proposal());
    }
    for number in 0..10 {
        let request = format!("SET {{tag}}again{number} v PX 50");
        proposals.push(Write::new(100 + number, 1, &request).at(100 + number).proposal());
    }
    let mut batched = Group::new();
    batched.apply(&proposals);
    let mut single = Group::new();
    for proposal in proposals {
        single.apply(&[proposal]);
    }
    assert_eq!(batched.hash(), single.hash());
    assert_eq!(batched.query("DBSIZE"), Reply::Integer(10));
}

#[test]
fn time_is_frozen_within_transaction() {
    let mut group = Group::new();
    let commands = ["SET k v PX 1", "GET k", "DBSIZE"].map(crate::support::group::parsed).to_vec();
    let exec = kontiki_commands::command::Write::Exec { watched: Vec::new(), commands };
    let exec = Write::from_command(1, 1, kontiki_types::Slot::of(b"k"), &exec).at(1_000).proposal();
    let replies = vec![Reply::Ok, bulk("v"), Reply::Integer(1)];
    assert_eq!(group.write(exec), done(Reply::Array(replies)));
}

#[test]
fn write_without_keys_leaves_the_keyspace_unchanged() {
    for (mut group, expired) in [(Group::new(), 1), (Group::upgraded(), 0)] {
        group.run("SET k v PX 10");
        group.write(Write::new(1, 1, "SCRIPT FLUSH").at(20).proposal());
        assert_eq!(group.machine.expired(), expired);
        assert_eq!(group.query("GET k"), Reply::Nil);
        group.run("SET other v");
        assert_eq!(group.machine.expired(), 1);
    }
}
