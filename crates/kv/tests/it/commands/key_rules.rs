//! Key validation: a client's key must not be too long for the state engine, or alias a system key.

use bytes::Bytes;
use kontiki_commands::command::strings::{Get, Set};
use kontiki_commands::command::{parse_in, table};
use kontiki_commands::{Body, KEY_BYTES_MAX, Proposal, Run, STORED_KEY_BYTES_MAX, ScriptEffects};
use kontiki_kv::Verdict;
use kontiki_types::{ClusterVersion, LogTime, SYSTEM_DATABASE, Slot, key_in};
use kontiki_values::Reply;

use crate::support::group::{Group, Write, args, bulk, write};
use crate::support::requests::{FAMILIES, Random, request};

fn parse_error(database: u8, args: &[Bytes]) -> Option<String> {
    match parse_in(database, args, 0) {
        Err(Reply::Error(line)) => Some(String::from_utf8_lossy(&line).into_owned()),
        _ => None,
    }
}

#[test]
fn every_key_argument_is_validated() {
    let bad = [
        (key_in(SYSTEM_DATABASE, b"users"), "reserved"),
        (key_in(1, b"k"), "reserved"),
        (key_in(SYSTEM_DATABASE + 1, b"page"), "reserved"),
        (vec![b'k'; STORED_KEY_BYTES_MAX + 1], "more than the limit"),
    ];
    let (mut random, mut checked) = (Random(1), 0);
    for family in FAMILIES.iter().cycle().take(4000) {
        let good = request(family, &mut random);
        let Ok(command) = parse_in(0, &good, 0) else { continue };
        // Parsed keys are slices of their arguments, so compare pointers.
        let is_key = |index: &usize| {
            command.keys().iter().any(|key| std::ptr::eq(&key[..], &good[*index][..]))
        };
        let declared = table::keys_of(&good).unwrap_or_default();
        for index in (1..good.len())
            .filter(is_key)
            .filter(|index| declared.iter().any(|key| std::ptr::eq(*key, &good[*index])))
        {
            let (key, reason) = &bad[random.below(4) as usize];
            let mut args = good.clone();
            args[index] = key.clone().into();
            let refusal = parse_error(random.below(3) as u8, &args);
            assert!(
                refusal.is_some_and(|line| line.contains(reason) || line.contains("are the same")),
                "argument {index} of {good:?}"
            );
            checked += 1;
        }
    }
    assert!(checked > 1000, "{checked}");
}

#[test]
fn length_limit_applies_to_key_names_only() {
    let (longest, overlong) = ("k".repeat(KEY_BYTES_MAX), "k".repeat(KEY_BYTES_MAX + 1));
    for database in [0, 5] {
        assert_eq!(parse_error(database, &args(&format!("SET {longest} {overlong}"))), None);
        assert!(parse_error(database, &args(&format!("SET {overlong} v"))).is_some());
        assert!(parse_error(database, &args(&format!("RENAME k {overlong}"))).is_some());
        // Scripts of earlier releases could create such a key.
        assert_eq!(parse_error(database, &args(&format!("GET {overlong}"))), None);
        assert_eq!(parse_error(database, &args(&format!("DEL {overlong}"))), None);
        let reserved = Bytes::from(key_in(SYSTEM_DATABASE, b"users"));
        assert_eq!(parse_error(database, &[args("SET k"), vec![reserved]].concat()), None);
    }
}

#[test]
fn sort_patterns_cannot_reach_reserved_keys() {
    let mut group = Group::new();
    group.apply(&[Proposal::upgrade(LogTime(0), ClusterVersion::THIRD)]);
    group.run("SET k secret");
    group.run("MOVE k 1");
    group.run("RPUSH list k");
    let sort = [args("SORT list BY nosort GET"), vec![key_in(1, b"*").into()]].concat();
    let Ok(kontiki_commands::command::Parsed::Read(read)) = parse_in(0, &sort, 0) else { panic!() };
    assert_eq!(group.execute_read(&read), Reply::Array(vec![Reply::Nil]));
}

#[test]
fn swapdb_cannot_create_system_key() {
    let mut group = Group::new();
    group.apply(&[Proposal::upgrade(LogTime(0), ClusterVersion::THIRD)]);
    let users = key_in(SYSTEM_DATABASE, b"users");
    let set = Set::new(key_in(1, &users).into(), "planted".into());
    group.write(Write::from_command(1, 1, Slot::default(), &set.into()).proposal());
    assert_eq!(group.run("SWAPDB 0 1"), Reply::Ok);
    assert_eq!(group.execute_read(&Get { key: users.into() }.into()), Reply::Nil);
}

/// Builds a script entry as of cluster version 2, which validated neither keys nor sizes.
pub fn script_entry(first_client: u64, scripts: &[&[String]]) -> Proposal {
    let run = |(client, commands): (u64, &&[String])| {
        let request = Write::new(client, 1, "SET a b").request;
        Run {
            client: request.client,
            seq: request.seq,
            low: request.low,
            deadline: request.deadline,
            precondition: None,
            slot: request.slot,
            digest: 1,
            commands: commands.iter().map(|command| write(command)).collect(),
            reply: Reply::Ok,
        }
    };
    let effects = ScriptEffects {
        now: LogTime(0),
        directly_after: None,
        keys: Vec::new(),
        versions: Vec::new(),
        scripts: Vec::new(),
        runs: (first_client..).zip(scripts).map(run).collect(),
    };
    Proposal { timestamp: LogTime(0), body: Body::Effects(Box::new(effects)) }
}

fn script(group: &mut Group, commands: &[String]) -> Verdict {
    group.write(script_entry(group.machine.applied().index.0, &[commands]))
}

#[test]
fn legacy_script_is_skipped_only_if_unappliable() {
    let mut group = Group::new();
    group.apply(&[Proposal::upgrade(LogTime(0), ClusterVersion::SECOND)]);
    let (fitting, oversized) = ("k".repeat(64_980), "k".repeat(70_000));
    let skipped = [format!("SET {oversized} v"), format!("SET {fitting} v EX 100")];
    for command in skipped {
        assert_eq!(script(&mut group, &["INCR n".into(), command]), Verdict::Stale);
    }
    assert_eq!(group.query("DBSIZE"), Reply::Integer(0));
    for command in [format!("SET {fitting} v"), format!("DEL {oversized}")] {
        assert_eq!(script(&mut group, &["INCR n".into(), command]), Verdict::Done(Reply::Ok));
    }
    assert_eq!(
        (group.query("GET n"), group.query(&format!("GET {fitting}"))),
        (bulk("2"), bulk("v"))
    );

    // From version 3 on, a restore can write such a key again.
    assert!(matches!(group.run(&format!("SET {fitting} w")), Reply::Error(_)));
    group.apply(&[Proposal::upgrade(LogTime(0), ClusterVersion::THIRD)]);
    assert_eq!(group.run(&format!("SET {fitting} w")), Reply::Ok);
    assert!(matches!(group.run(&format!("SET {oversized} w")), Reply::Error(_)));
}
