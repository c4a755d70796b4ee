//! Writes whose command spans several entries.

use bytes::Bytes;
use kontiki_commands::command::txn::protocol::{Payload, Step, Txn};
use kontiki_commands::command::txn::staged_write::StagedWrite;
use kontiki_commands::{Body, Proposal, TxnId};
use kontiki_kv::Verdict;
use kontiki_types::{ClusterVersion, LogTime, Seq, Slot};
use kontiki_values::Reply;

use crate::support::group::{Group, WINDOW, Write, bulk, done, write};

const LEADER: u64 = 9;
const APPEND: &str = "APPEND key 0123456789";

/// Returns the entries of `APPEND`, as staged by the transaction `number`.
fn staged(number: u64) -> Vec<Proposal> {
    let mut command = Vec::new();
    write(APPEND).encode(&mut command);
    let (command, slot) = (Bytes::from(command), Slot::of(b"key"));
    let Body::Write(leader) = Write::new(LEADER, number, APPEND).proposal().body else { panic!() };
    let id = TxnId { client: leader.client, seq: Seq(number) };
    let txn = Txn { id, coordinator_slot: slot, deadline: LogTime(WINDOW) };
    let chunks = (0..3).zip(command.chunks(4)).map(|(nth, chunk)| {
        let chunk = command.slice_ref(chunk);
        let step = Step::Stage { txn, number: nth, chunk, frees: false };
        Write::from_command(LEADER, number, slot, &step.into()).proposal()
    });
    let rest = Payload { staged: 3, tail: command.slice(12..) };
    let last = StagedWrite { id, command: rest, frees: false };
    chunks.chain([Write::from_command(1, 1, slot, &last.into()).proposal()]).collect()
}

fn newest() -> Group {
    let mut group = Group::new();
    group.apply(&[Proposal::upgrade(LogTime(0), ClusterVersion::NEWEST)]);
    group
}

#[test]
fn staged_write_applies_once_and_leaves_no_chunks() {
    let (mut group, mut plain) = (newest(), newest());
    // In place of the chunks, since a key's version is the index of its entry.
    plain.apply(&vec![Proposal { timestamp: LogTime(0), body: Body::Tick }; 3]);
    let expected = plain.write(Write::new(1, 1, APPEND).proposal());
    for number in [1, 2] {
        assert_eq!(group.apply(&staged(number)).last(), Some(&expected));
    }
    assert_eq!(group.write(Write::new(1, 1, APPEND).proposal()), expected);
    assert_eq!(group.query("GET key"), bulk("0123456789"));
    assert_eq!(group.machine.differences(&plain.machine).unwrap(), [""; 0]);
}

#[test]
fn write_with_a_missing_chunk_has_no_effect() {
    for missing in 0..3 {
        let (mut group, mut entries) = (newest(), staged(1));
        entries.remove(missing);
        assert_eq!(group.apply(&entries).last(), Some(&Verdict::Stale));
        assert_eq!(group.query("GET key"), Reply::Nil);
        assert_eq!(group.apply(&staged(2)).last(), Some(&done(Reply::Integer(10))));
    }
}

#[test]
fn strings_grow_to_32_mib_from_version_6() {
    for (version, mib) in [(ClusterVersion::FIFTH, 8), (ClusterVersion::SIXTH, 32)] {
        let mut group = Group::new();
        group.apply(&[Proposal::upgrade(LogTime(0), version)]);
        let bytes: i64 = mib << 20;
        assert_eq!(group.run(&format!("SETRANGE key {} x", bytes - 1)), Reply::Integer(bytes));
        assert!(matches!(group.run("APPEND key x"), Reply::Error(_)));
    }
    for line in ["SETBIT key 67108864 1", "BITFIELD key GET u8 0 SET u8 67108864 1"] {
        let reply = Group::upgraded().run(line);
        assert!(!matches!(reply, Reply::Error(_)), "{line}: {reply:?}");
    }
}
