//! Runs: their commands have the results of separate entries, and replicas end them at the same one.

use kontiki_commands::command::read_round::{ReadRound, RoundResult, RoundResults};
use kontiki_commands::command::run::{ReadRun, WriteRun, may_be_logged};
use kontiki_commands::command::{Parsed, Read, Spread, parse};
use kontiki_kv::{QueryAnswer, Verdict};
use kontiki_types::codec::Field;
use kontiki_types::{LogTime, Slot};
use kontiki_values::Reply;

use crate::support::group::{Group, Write, bulk, parsed, read};
use crate::support::requests::{FAMILIES, Random, request};

fn execute(group: &mut Group, commands: &[Parsed]) -> Vec<Reply> {
    match group.execute(&WriteRun::new(commands.to_vec()).into()) {
        Reply::Array(replies) => replies,
        other => panic!("{other:?}"),
    }
}

fn commands(pipeline: &str) -> Vec<Parsed> {
    pipeline.split("; ").map(parsed).collect()
}

fn alone(group: &mut Group, command: &Parsed) -> Reply {
    match command {
        Parsed::Read(read) => group.execute_read(read),
        Parsed::Write(write) => group.execute(write),
    }
}

#[test]
fn runs_match_separate_entries() {
    for (seed, family) in (1..).zip(FAMILIES.iter()) {
        let mut random = Random(seed);
        let (mut batched, mut single) = (Group::upgraded(), Group::upgraded());
        let pipeline: Vec<Parsed> = (0..400)
            .filter_map(|_| parse(&request(family, &mut random), 0).ok())
            .filter(|it| may_be_logged(it) && !matches!(it.spread(), Spread::Everywhere))
            .collect();
        let mut rest = &pipeline[..];
        while !rest.is_empty() {
            let run = &rest[..rest.len().min(20)];
            // A restarted replica holds its values in another representation.
            let mut restarted = Group::of(batched.reopened());
            let mut replies = execute(&mut batched, run);
            assert_eq!(execute(&mut restarted, run), replies, "seed {seed}");
            assert_eq!(restarted.hash(), batched.hash(), "seed {seed}");
            if replies.is_empty() {
                replies.push(alone(&mut batched, &run[0]));
            }
            for (command, reply) in run.iter().zip(&replies) {
                assert_eq!(alone(&mut single, command), *reply, "seed {seed}: {command:?}");
            }
            rest = &rest[replies.len()..];
        }
    }
}

#[test]
fn run_ends_before_a_large_reply_without_its_effect() {
    let mut group = Group::upgraded();
    let large = "x".repeat(600 << 10);
    group.run(&format!("SET string {large}"));
    group.run(&format!("RPUSH list {large}"));
    for (count, command) in (1..).zip(["GETRANGE string 0 20000", "GETDEL string", "LPOP list"]) {
        let run = commands(&format!("INCR n; {command}; INCR n"));
        assert_eq!(execute(&mut group, &run), [Reply::Integer(count)], "{command}");
        assert_eq!(group.query("EXISTS string list"), Reply::Integer(2));
    }
    let reads = ReadRun { reads: commands("GET n; GET string; GET n"), with_versions: false };
    let prefix = Reply::Array(vec![bulk("3"), Reply::Bulk(large.into())]);
    assert!(group.execute_read(&reads.into()) == Reply::Array(vec![prefix, Reply::Array(vec![])]));
}

#[test]
fn parts_of_cross_group_reads_report_when_they_are_valid() {
    let mut group = Group::upgraded();
    for (key, deadline) in [("gone", 10), ("unread", 30), ("a", 50), ("b", 90)] {
        group.run(&format!("SET {key} v PXAT {deadline}"));
    }
    group.tick(20);
    let reads = commands("MGET gone a; GET b");
    let dated = Read::Dated { reads: reads.clone(), watched: Vec::new() };
    for read in [dated, ReadRun { reads, with_versions: true }.into()] {
        let Reply::Array(answer) = group.execute_read(&read) else { panic!("{read:?}") };
        assert_eq!(answer[2..], [20, 50].map(Reply::Integer));
    }
}

#[test]
fn round_skips_the_reads_that_would_wait_or_are_large() {
    let mut group = Group::upgraded();
    for request in ["SET due v PXAT 30", "SETRANGE large 70000 x", "SET held v", "SET a v PXAT 90"]
    {
        group.run(request);
    }
    group.tick(20);
    let mut reads = Vec::new();
    for request in ["GET due", "GET large", "MGET a held", "GET a"] {
        read(request).put(&mut reads);
    }
    let (reads, traits) = (reads.into(), Default::default());
    let round = ReadRound { reads, is_first_phase: false, answer_bytes: 0, traits };
    let query = |round: ReadRound| match group.reopened().query(&round.into(), LogTime(40)) {
        Ok(QueryAnswer::Reply(Reply::Bulk(answer))) => answer,
        other => panic!("{other:?}"),
    };
    let versions = query(ReadRound { is_first_phase: true, ..round.clone() });
    let (versions, answer) = (versions.as_chunks().0, query(round.without(|key| key == "held")));
    assert_eq!((versions.len(), versions[4]), (5, group.version("a").to_le_bytes()));

    let (mut results, mut reply) = (RoundResults::new(&answer), Vec::new());
    bulk("v").put(&mut reply);
    let expected = RoundResult { valid_until: 90, versions: &versions[4..], reply: &reply };
    assert_eq!(
        [1, 1, 2, 1, 1].map(|keys| results.take(keys)),
        [None, None, None, Some(expected), None]
    );
    assert_eq!(results.log_time, 20);
}

#[test]
fn inline_read_of_a_string_matches_get_and_mget() {
    let mut group = Group::upgraded();
    group.run("SET string v");
    group.run("RPUSH list v");
    for key in ["string", "list", "none"] {
        let get = |is_lenient| group.execute_read(&Read::GetString { key: key.into(), is_lenient });
        assert_eq!(get(false), group.query(&format!("GET {key}")));
        assert_eq!(Reply::Array(vec![get(true)]), group.query(&format!("MGET {key}")));
    }
}

#[test]
fn small_commands_with_large_effects_end_a_run() {
    let run: Vec<_> = (0..100).map(|key| parsed(&format!("SETRANGE {key} 6000000 x"))).collect();
    assert_eq!(execute(&mut Group::upgraded(), &run).len(), 3);
}

#[test]
fn retry_gets_the_same_prefix() {
    let mut group = Group::upgraded();
    group.run("SETRANGE large 20000 x");
    let run = WriteRun::new(commands("INCR n; GET large; INCR n")).into();
    for _ in 0..2 {
        let verdict = group.write(Write::from_command(1, 1, Slot::default(), &run).proposal());
        assert_eq!(verdict, Verdict::Done(Reply::Array(vec![Reply::Integer(1)])));
        group.run("DEL large");
    }
    assert_eq!(group.query("GET n"), bulk("1"));
}
