//! Hash field expiry on log time. Most tests keep expired fields unreclaimed, which is the state that
//! a running store leaves too quickly for other tests to see.

use std::collections::BTreeSet;
use std::ops::Range;

use bytes::Bytes;
use kontiki_commands::command::txn::encoding::encode_field;
use kontiki_commands::command::txn::fetch::{Fetch, Fetched};
use kontiki_commands::command::txn::protocol::{Part, Reads, Step};
use kontiki_commands::command::{Parsed, parse};
use kontiki_commands::key_row::RdbExport;
use kontiki_commands::{EventFlags, KeyRow, Proposal};
use kontiki_kv::{KeyView, QueryAnswer, Verdict};
use kontiki_testkit::redis::{RedisServer, Reference};
use kontiki_testkit::resp::Client;
use kontiki_types::{ClusterVersion, LogTime};
use kontiki_values::collection::field_expiry::pages_version;
use kontiki_values::{Kind, Reply, Store, Value, rdb};

use crate::ownership::ImportingOwnership;
use crate::participant::{prepare, resolve, submit};
use crate::speculation;
use crate::storage::pages::{from_snapshot, restarted};
use crate::support::group::{Group, Write, args, done, parsed, read};
use crate::support::model::Model;
use crate::support::random_log::Random;
use crate::support::redis::{Frame, Protocol, Server, to_frame};

/// Advances log time with an entry that deletes nothing.
fn pass_time(group: &mut Group, now: u64) {
    group.apply(&[Proposal::upgrade(LogTime(now), ClusterVersion::NEWEST)]);
}

/// Applies ticks until nothing is due, and returns their number.
fn drain(group: &mut Group) -> usize {
    let mut ticks = 0;
    while group.machine.next_due().is_some_and(|due| due.0 <= group.now()) {
        group.tick(group.now());
        ticks += 1;
    }
    ticks
}

fn fill(group: &mut Group, command: &str, fields: Range<usize>, value: &str) {
    let pairs: Vec<_> = fields.map(|number| format!("f{number} {value}")).collect();
    let reply = group.run(&format!("{command} FIELDS {} {}", pairs.len(), pairs.join(" ")));
    assert_eq!(reply, Reply::Integer(1));
}

fn words(reply: &Reply) -> Vec<String> {
    match reply {
        Reply::Integer(number) => vec![number.to_string()],
        Reply::Bulk(text) => vec![text.escape_ascii().to_string()],
        Reply::Array(items) => items.iter().flat_map(words).collect(),
        Reply::Map(pairs) => {
            pairs.iter().flat_map(|(a, b)| [words(a), words(b)].concat()).collect()
        }
        other => vec![format!("{other:?}")],
    }
}

/// Runs `request -> reply` steps, which are separated by semicolons.
#[track_caller]
fn check(group: &mut Group, steps: &str) {
    for (request, expected) in steps.split("; ").map(|step| step.split_once(" -> ").unwrap()) {
        let reply = match parsed(request) {
            Parsed::Read(read) => group.execute_read(&read),
            Parsed::Write(write) => group.execute(&write),
        };
        assert_eq!(words(&reply).join(" "), expected, "{request}");
    }
}

/// Returns a group at time 0 with the hash `k`, whose field `a` expires at 10, `b` at 20, and `c`
/// never.
fn sample() -> Group {
    let mut group = Group::upgraded();
    check(
        &mut group,
        "HSET k a 1 b 2 c 3 -> 3; HPEXPIRE k 10 FIELDS 1 a -> 1; HGETEX k PX 20 FIELDS 1 b -> 2",
    );
    group
}

fn events(group: &mut Group) -> Vec<&'static str> {
    group.take_events().into_iter().map(|event| event.name).collect()
}

#[test]
fn commands_do_not_see_an_unreclaimed_field() {
    for steps in [
        "HGET k a -> Nil; HEXISTS k a -> 0; HSTRLEN k a -> 0; HMGET k a b -> Nil 2; HLEN k -> 2",
        "HGETALL k -> b 2 c 3; HSCAN k 0 -> 0 b 2 c 3; HRANDFIELD k 9 -> b c",
        "HPTTL k FIELDS 3 a b c -> -2 10 -1; HTTL k FIELDS 1 b -> 1",
        "HDEL k a -> 0; HPERSIST k FIELDS 1 a -> -2; HEXPIRE k 9 FIELDS 1 a -> -2",
        "HGETDEL k FIELDS 1 a -> Nil; HSETEX k FXX FIELDS 1 a 5 -> 0; HSETNX k a 5 -> 1",
        "HSET k a 5 b 6 -> 1; HPTTL k FIELDS 2 a b -> -1 -1; HKEYS k -> b c a",
        "HINCRBY k a 5 -> 5; HINCRBYFLOAT k b 5 -> 7; HPTTL k FIELDS 2 a b -> -1 10",
        "HSETEX k KEEPTTL FIELDS 2 a 5 b 6 -> 1; HPTTL k FIELDS 2 a b -> -1 10",
        "HDEL k b c -> 2; EXISTS k -> 0",
        "RPUSH list k -> 1; SORT list BY nosort GET *->a GET *->b -> Nil 2",
        "COPY k l -> 1; RENAME l m -> Ok; HPTTL m FIELDS 3 a b c -> -2 10 -1",
        "HSETEX k NX FIELDS 1 d 4 -> 0; HSETEX n XX FIELDS 1 d 4 -> 0; HSETEX n NX FIELDS 1 d 4 -> 1",
        "HPEXPIRE k 5 XX LT FIELDS 2 b c -> 1 0",
    ] {
        let mut group = sample();
        // This earlier backlog keeps the sweep of each write away from `k`.
        fill(&mut group, "HSETEX backlog PX 5", 0..100, "v");
        group.run("HSET backlog stays v");
        pass_time(&mut group, 10);
        check(&mut group, steps);
    }
}

#[test]
fn key_disappears_with_its_last_field() {
    for (ttl, expected) in [(30, &["hexpired", "del"][..]), (20, &["expired"]), (10, &["expired"])]
    {
        let mut group = sample();
        check(&mut group, "HDEL k c -> 1; SET other v -> Ok; PTTL k -> -1");
        group.run(&format!("PEXPIRE k {ttl}"));
        group.machine.set_events(EventFlags::parse("EA").unwrap(), LogTime(0));
        for now in [20, 30] {
            pass_time(&mut group, now);
            check(&mut group, "EXISTS k -> 0; DBSIZE -> 1; KEYS * -> other; RANDOMKEY -> other");
        }
        assert_eq!(drain(&mut group), 1);
        assert_eq!((&events(&mut group)[..], group.rows()), (expected, 1));
    }
}

#[test]
fn read_waits_for_a_tick_only_if_its_fields_are_due() {
    let mut group = sample();
    let is_due = |group: &Group, read, clock| group.query_at(read, clock) == QueryAnswer::Due;
    for read in ["HGET k a", "HMGET k c a", "HTTL k FIELDS 1 a", "HLEN k", "HGETALL k", "DUMP k"] {
        assert!(!is_due(&group, read, 9) && is_due(&group, read, 10), "{read}");
    }
    for read in ["HGET k b", "HMGET k c z", "HTTL k FIELDS 1 b", "EXISTS k", "TTL k"] {
        assert!(!is_due(&group, read, 19), "{read}");
    }
    group.run("HDEL k c");
    pass_time(&mut group, 10);
    for read in ["HGET k b", "HLEN k", "EXISTS k", "DBSIZE"] {
        assert!(!is_due(&group, read, 19) && is_due(&group, read, 20), "{read}");
    }
}

#[test]
fn version_changes_at_expiry_and_not_at_reclamation() {
    let mut group = sample();
    group.machine.set_events(EventFlags::parse("EA").unwrap(), LogTime(0));
    group.machine.track_changed_keys(true);
    let mut versions = BTreeSet::new();
    for now in [9, 10, 20] {
        pass_time(&mut group, now);
        assert!(versions.insert(group.version("k")));
    }
    let version = group.version("k");
    drain(&mut group);
    assert_eq!((group.version("k"), events(&mut group)), (version, vec!["hexpired"]));
    assert!(group.take_has_changed_keys(), "caches are invalidated");
}

#[test]
fn field_expiry_invalidates_a_read_set() {
    for (now, is_valid) in [(9, true), (10, false)] {
        let mut group = sample();
        let script = speculation::entry(&group, 1, &[speculation::write(1, &["HGET k a"])]);
        let keys = vec![("k".into(), Some(group.version("k")))];
        pass_time(&mut group, now);
        let (mut step, reads) = (prepare(1, Reads::default()), Reads { keys, ..Reads::default() });
        if let Step::Prepare { part, .. } = &mut step {
            part.tail =
                encode_field(&Part { now: LogTime(1), valid_until: None, reads, writes: vec![] });
        }
        let vote = submit(&mut group, 2, step);
        assert_eq!(vote == done(Reply::Ok), is_valid);
        let mut group = sample();
        pass_time(&mut group, now);
        assert_eq!(group.write(script) != Verdict::Stale, is_valid);
    }
}

#[test]
fn prepared_hash_keeps_its_fields() {
    let machine = ImportingOwnership::open_machine(sample().machine.into_store());
    let mut group = Group::of(machine);
    group.machine.set_events(EventFlags::parse("EA").unwrap(), LogTime(0));
    let waiting = read("HGET k a").waiting_since(group.machine.applied().index);
    assert_eq!(submit(&mut group, 1, prepare(1, Reads::default())), done(Reply::Ok));
    group.tick(10);
    assert!(events(&mut group).is_empty());
    assert!(matches!(group.machine.query(&waiting, LogTime(10)), Ok(QueryAnswer::Closed { .. })));
    submit(&mut group, 2, resolve(1, false));
    drain(&mut group);
    assert_eq!(events(&mut group), ["hexpired"]);
}

#[test]
fn one_deadline_is_reclaimed_in_bounded_steps() {
    let mut group = Group::upgraded();
    fill(&mut group, "HSETEX k PX 10", 0..4000, "gone");
    fill(&mut group, "HSETEX k", 4000..4040, "stays");
    pass_time(&mut group, 10);
    check(&mut group, "HLEN k -> 40");
    for (count, distinct) in [(5, 5), (30, 30), (-2000, 40)] {
        let sample = words(&group.query(&format!("HRANDFIELD k {count}")));
        assert!(sample.iter().all(|field| field[1..].parse::<u32>().unwrap() >= 4000));
        assert_eq!(BTreeSet::from_iter(sample).len(), distinct);
    }
    // A coordinator must not combine pages from before and after a step.
    let mut version = 0;
    let mut fetch_pages = |group: &Group| {
        let mut count = 0;
        let inspected = group.machine.inspect(&mut |state, _| {
            let record = state.get(b"k").unwrap();
            let (location, root_row) = record.value.root_row().unwrap();
            if version == 0 {
                version = pages_version(Kind::Hash, location, &root_row, record.version);
            }
            let fetch = Fetch::Pages { key: "k".into(), version, first: 1, count: 500 };
            let Fetched::Pages(pages) = fetch.execute(state) else { panic!("no pages") };
            count = pages.len();
        });
        inspected.map(|()| count).unwrap()
    };
    assert!(fetch_pages(&group) > 0);
    assert!(group.machine.expires_many(&Proposal::tick(LogTime(10)).to_bytes()));
    assert_eq!(drain(&mut group), 4);
    assert_eq!(fetch_pages(&group), 0);
    check(&mut group, "HLEN k -> 40");
    assert!(group.rows() < 30, "{} rows", group.rows());
}

fn export(group: &Group) -> Vec<KeyRow> {
    let view = group.machine.store().view().unwrap();
    let view = KeyView::open(view, group.machine.applied()).unwrap();
    let (mut rows, mut after) = (Vec::new(), None);
    loop {
        let page = view.page(b"", 0, u64::MAX, after.as_deref(), u64::MAX).unwrap();
        rows.extend(page.rows);
        after = page.last;
        if after.is_none() {
            return rows;
        }
    }
}

#[test]
fn backup_keeps_deadlines_and_restores_after_them() {
    let mut group = sample();
    fill(&mut group, "HSETEX large PX 20", 0..300, &"v".repeat(5000));
    let fields = words(&group.query("HKEYS large"));
    group.run(&format!("HPEXPIRE large 10 FIELDS 1 {}", fields[0]));
    group.run(&format!("HPERSIST large FIELDS 1 {}", fields[299]));
    pass_time(&mut group, 10);
    let rows = export(&group);
    assert!(rows.len() > 3);
    assert_eq!(rows.iter().map(|row| row.elements().unwrap().len()).sum::<usize>(), 299 + 2);
    // At 20, all parts but the last have expired on arrival.
    for (now, steps) in
        [(0, "HLEN large -> 299; HPTTL k FIELDS 3 a b c -> -2 20 -1"), (20, "HLEN large -> 1")]
    {
        let mut restored = Group::upgraded();
        restored.tick(now);
        for row in &rows {
            let (kind, packed) = row.packed();
            let write = KeyRow::unpacked(&row.key, kind, &packed, 0).unwrap();
            assert_eq!(restored.execute(&write), Reply::Ok);
        }
        check(&mut restored, steps);
    }
}

#[test]
fn dump_needs_newer_versions_only_for_deadlines() {
    let mut group = sample();
    for (now, rdb_version, ttls) in [(10, 12, "-2 20 -1"), (20, 10, "-2 -2 -1")] {
        pass_time(&mut group, now);
        let Reply::Bulk(payload) = group.query("DUMP k") else { panic!("no payload") };
        assert_eq!(payload[payload.len() - 10], rdb_version);
        let request = [args("RESTORE k 0"), vec![payload]].concat();
        let Ok(Parsed::Write(restore)) = parse(&request, 0) else { panic!("no write") };
        let mut restored = Group::upgraded();
        restored.execute(&restore);
        check(&mut restored, &format!("HPTTL k FIELDS 3 a b c -> {ttls}"));
    }
}

#[test]
fn corrupt_encoding_is_rejected_or_usable() {
    let encoding = export(&sample()).remove(0).value;
    for at in 0..encoding.len() {
        assert!(Value::read(Kind::Hash, &encoding.slice(..at)).is_err());
        for byte in [0, 1, b'a', 0x7f, 0xff] {
            let corrupt = Bytes::from([&encoding[..at], &[byte], &encoding[at + 1..]].concat());
            if let Ok(value) = Value::read(Kind::Hash, &corrupt) {
                rdb::dump(&value.without_expired_fields(LogTime(10))).unwrap();
            }
        }
    }
}

fn random_write(random: &mut Random) -> String {
    let (key, other, ttl) = (random.below(4), random.below(4), 10 * random.below(12));
    // Half of the keys grow into pages.
    let (count, names, padding) = if key < 2 { (2, 4, 1) } else { (30, 200, 300) };
    let fields: Vec<_> = (0..count).map(|_| format!("f{}", random.below(names))).collect();
    let value = "1".repeat(padding);
    let pairs = format!("{} {value}", fields.join(&format!(" {value} ")));
    let fields = format!("FIELDS {count} {}", fields.join(" "));
    match random.below(100) {
        0 => "FLUSHALL".to_owned(),
        1 => format!("SET h{key} string PX 5"),
        2 | 3 => format!("RENAME h{key} h{other}"),
        4 | 5 if key != other => format!("COPY h{key} h{other} REPLACE"),
        6..10 => format!("PEXPIRE h{key} {ttl}"),
        10..13 => format!("PERSIST h{key}"),
        13..18 => format!("HSET h{key} {pairs}"),
        18..22 => format!("HPERSIST h{key} {fields}"),
        22..26 => format!("HSETEX h{key} KEEPTTL FIELDS {count} {pairs}"),
        26..34 => format!("HGETDEL h{key} {fields}"),
        34..55 => format!("HPEXPIRE h{key} {ttl} {fields}"),
        _ => format!("HSETEX h{key} PX {ttl} FIELDS {count} {pairs}"),
    }
}

/// The model never reclaims a field, and has neither pages nor an expiry index.
#[test]
fn replicas_agree_with_each_other_and_the_model() {
    for seed in 0..kontiki_testkit::form::scaled(100, 2) {
        let (mut random, mut model) = (Random::new(seed), Model::default());
        let (mut group, mut batched, mut pending) = (Group::upgraded(), Group::upgraded(), vec![]);
        let mut others = [Group::upgraded(), Group::upgraded()];
        for step in 0..400 {
            model.now.0 += [10, 10, 10, 60].get(random.below(30) as usize).unwrap_or(&0);
            let request = random_write(&mut random);
            let context = format!("seed {seed}, step {step}: {request:.60}");
            let expected = done(crate::support::group::write(&request).execute(&mut model));
            let entry = Write::new(step, 1, &request).at(model.now.0).proposal();
            for replica in others.iter_mut().chain([&mut group]) {
                assert_eq!(replica.write(entry.clone()), expected, "{context}");
            }
            pending.push(entry);
            let key = random.below(4);
            for query in ["DBSIZE", "KEYS *", &format!("HLEN h{key}"), &format!("HKEYS h{key}")] {
                let [ours, expected] = [group.query(query), read(query).execute(&model)]
                    .map(|reply| BTreeSet::from_iter(words(&reply)));
                assert_eq!(ours, expected, "{context}: {query}");
            }
            if step % 20 == 19 {
                batched.apply(&std::mem::take(&mut pending));
                for other in others.iter().chain([&batched]) {
                    assert_eq!(other.hash(), group.hash(), "{context}");
                    assert_eq!(other.query("DBSIZE"), group.query("DBSIZE"), "{context}");
                }
                others = [restarted(&others[0]), from_snapshot(&group)];
            }
        }
        let last = &mut others[1];
        last.run("DEL h0 h1 h2 h3");
        drain(last);
        assert_eq!(last.rows(), 0, "seed {seed}: index rows or pages remain");
    }
}

#[test]
fn deadlines_survive_dumps_to_and_from_other_servers() {
    for (reference, value) in
        [(Reference::Redis8, 1), (Reference::Redis8, 99), (Reference::Valkey, 1)]
    {
        let Some(server) = Server::start_reference(reference) else { continue };
        let (mut theirs, mut group) = (server.connect(Protocol::Resp2), Group::upgraded());
        theirs.call(&["HSET", "k", "a", "1", "b", "2", "c", &"v".repeat(value)]);
        theirs.call(&args("HPEXPIREAT k 4000000000007 FIELDS 1 a"));
        theirs.call(&args("HPEXPIREAT k 5000000000000 FIELDS 1 c"));
        let query = "HPEXPIRETIME k FIELDS 3 a b c";
        let expected = theirs.call(&args(query));
        let Frame::Bulk(_, payload) = theirs.call(&["DUMP", "k"]) else { panic!("no payload") };
        let restore = |payload| [args("RESTORE k 0"), vec![payload, "REPLACE".into()]].concat();
        let Ok(Parsed::Write(write)) = parse(&restore(payload.into()), 0) else {
            panic!("no write")
        };
        group.execute(&write);
        assert_eq!(to_frame(&group.query(query), Protocol::Resp2), expected);
        if reference == Reference::Redis8 {
            let Reply::Bulk(payload) = group.query("DUMP k") else { panic!("no payload") };
            assert!(!theirs.call(&restore(payload)).is_error());
            assert_eq!(theirs.call(&args(query)), expected);
        }
    }
}

/// The header is written before any key is seen, so it always names the version of Redis 7.0.
#[test]
fn export_loads_in_redis_8_and_without_deadlines_in_redis_7() {
    let mut group = Group::upgraded();
    fill(&mut group, "HSETEX k", 0..300, &"v".repeat(100));
    for (reference, write, query) in [
        (Reference::Redis8, "HEXPIREAT k 4000000000 FIELDS 1 f7", "HEXPIRETIME k FIELDS 2 f7 f8"),
        (Reference::Redis7, "HPERSIST k FIELDS 1 f7", "HLEN k"),
    ] {
        group.run(write);
        let mut file = RdbExport::default();
        export(&group).iter().for_each(|row| {
            let (kind, packed) = row.packed();
            file.add(row.key.clone(), kind, packed, None).unwrap();
        });
        let (dir, name) = (env!("CARGO_TARGET_TMPDIR"), format!("{}.rdb", std::process::id()));
        let arguments = ["--dir", dir, "--dbfilename", &name, "--enable-debug-command", "local"];
        let Some(server) = RedisServer::start_reference(reference, &arguments) else { continue };
        let mut client = Client::connect(server.address()).unwrap();
        let mut call = |line: &str| {
            client.send_raw(format!("{line}\r\n").as_bytes()).unwrap();
            client.read_frame().unwrap()
        };
        // Redis listens before it looks for the file, and exits if it finds only a part of it.
        call("PING");
        std::fs::write(format!("{dir}/{name}"), file.finish().unwrap().0).unwrap();
        call("DEBUG RELOAD NOSAVE");
        std::fs::remove_file(format!("{dir}/{name}")).unwrap();
        assert_eq!(call(query), to_frame(&group.query(query), Protocol::Resp2));
    }
}
