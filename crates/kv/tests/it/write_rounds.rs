//! Write rounds: their members have the results of separate entries, or are skipped.

use kontiki_commands::command::run::RunCommands;
use kontiki_commands::command::txn::protocol::Reads;
use kontiki_commands::command::write_round::{
    MemberOutcome, RoundMember, RoundResults, WriteRound,
};
use kontiki_commands::command::{Parsed, parse};
use kontiki_kv::Verdict;
use kontiki_types::Slot;
use kontiki_values::{MemStore, Reply};

use crate::ownership::ImportingOwnership;
use crate::participant::{prepare, resolve, submit};
use crate::support::group::{Group, Write, bulk, parsed};
use crate::support::requests::{FAMILIES, Random, request};

/// Applies the gateway's round `seq`, and returns its members' results.
fn apply(group: &mut Group, seq: u64, commands: &[Parsed]) -> Vec<(MemberOutcome, Reply)> {
    let member = |connection| RoundMember { connection, precondition: None };
    let members = (0..commands.len() as u64).map(member).collect();
    let round = WriteRound { members, commands: RunCommands(commands.to_vec()) }.into();
    match group.write(Write::from_command(9, seq, Slot::default(), &round).proposal()) {
        Verdict::Done(reply) => RoundResults::read(reply, commands.len()).unwrap().collect(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn members_match_separate_entries_and_have_small_replies() {
    let mut members = 0;
    for (seed, family) in (1..).zip(FAMILIES) {
        let (mut batched, mut single, mut random) =
            (Group::upgraded(), Group::upgraded(), Random(seed));
        let writes: Vec<Parsed> = (0..600)
            .filter_map(|_| parse(&request(family, &mut random), 0).ok())
            .filter(|it| matches!(it, Parsed::Write(write) if WriteRound::admits(write)))
            .collect();
        for (seq, round) in (1..).zip(writes.chunks(8)) {
            for (command, (outcome, reply)) in round.iter().zip(apply(&mut batched, seq, round)) {
                let Parsed::Write(write) = command else { unreachable!() };
                if outcome == MemberOutcome::Skipped {
                    assert_eq!(batched.execute(write), single.execute(write));
                    continue;
                }
                assert_eq!(reply, single.execute(write), "{write:?}");
                assert!(!matches!(reply, Reply::Array(_)) && format!("{reply:?}").len() < 200);
                members += 1;
            }
        }
    }
    assert!(members > 500, "{members}");
}

#[test]
fn verdict_is_repeated_whatever_a_later_copy_could_execute() {
    let mut group = Group::of(ImportingOwnership::open_machine(MemStore::new()));
    submit(&mut group, 1, prepare(1, Reads::default()));
    let commands = [parsed("APPEND k x"), WriteRound::SKIPPED, parsed("INCR n"), parsed("DEL a")];
    let verdict = [
        (MemberOutcome::Skipped, Reply::Nil),
        (MemberOutcome::Skipped, Reply::Nil),
        (MemberOutcome::Applied, Reply::Integer(1)),
        (MemberOutcome::WithoutEffect, Reply::Integer(0)),
    ];
    assert_eq!(apply(&mut group, 1, &commands), verdict);
    submit(&mut group, 2, resolve(1, true));
    // The next leader has skipped nothing.
    let copy = ["APPEND k x", "INCR n", "INCR n", "DEL a"].map(parsed);
    assert_eq!(apply(&mut group, 1, &copy), verdict);
    assert_eq!(group.query("MGET k n"), Reply::Array(vec![bulk("1"), bulk("1")]));
}

#[test]
fn writes_with_large_replies_or_several_keys_are_not_admitted() {
    for line in ["SET k v GET", "GETDEL k", "LPOP k", "DEL a b", "MSET a 1", "EVAL s 1 k"] {
        assert!(matches!(parsed(line), Parsed::Write(it) if !WriteRound::admits(&it)), "{line}");
    }
}
