//! Paged collections, checked against a model that keeps them in one piece.

use bytes::Bytes;
use kontiki_commands::command::{Parsed, parse};
use kontiki_commands::{Check, KeyRow, Proposal};
use kontiki_kv::{Import, KeyView, Limit, Policy, QueryAnswer, ReadResult, Verdict};
use kontiki_testkit::form::scaled;
use kontiki_types::{LogTime, PAGE_MARK, Slot};
use kontiki_values::{MemStore, Reply, Row, Store, WriteSet};

use crate::support::group::{Group, Write, parsed, read};
use crate::support::model::Model;
use crate::support::random_log::Random;

/// Returns a replica as after a restart, with all rows serialized.
pub fn restarted(group: &Group) -> Group {
    let mut store = MemStore::new();
    let rows = group.machine.store().rows();
    let mut rows: WriteSet =
        rows.map(|(key, row)| (key.clone(), Some(Row::from(row.to_bytes())))).collect();
    store.commit(&mut rows, group.machine.applied()).unwrap();
    Group::with_store(store)
}

/// Returns a replica restored from a snapshot.
pub fn from_snapshot(group: &Group) -> Group {
    let mut import = Import::new(MemStore::new()).unwrap();
    group.machine.export().unwrap().for_each(|chunk| import.feed(&chunk.unwrap()).unwrap());
    Group::with_store(import.finish().unwrap().0)
}

/// Returns the number of page rows, including those of deleted collections.
fn pages(group: &Group) -> usize {
    group.machine.store().rows().filter(|(key, _)| is_page(key)).count()
}

/// Returns a random command on one of a few keys, each of which usually has a fixed type.
fn request(random: &mut Random, grows: bool) -> String {
    let mut below = |end: u64| random.below(end);
    let element = |number: u64| format!("{number}{}", "x".repeat((number * number % 70) as usize));
    let (first, second, index) = (element(below(3000)), element(below(3000)), below(2000));
    let elements: Vec<String> = (0..2 + below(12)).map(|_| element(below(3000))).collect();
    let (key, other) = (below(2), below(2));
    let grown = if grows { 8 } else { 3 };
    match (below(5), below(10) < grown) {
        _ if below(250) == 0 => {
            let kind = ["list", "set", "hash", "zset", "stream"][below(5) as usize];
            match below(6) {
                0 => format!("DEL {{k}}{kind}{key}"),
                1 => format!("RENAME {{k}}{kind}{key} {{k}}{kind}{}", 1 - key),
                2 => format!("COPY {{k}}{kind}{key} {{k}}{kind}{} REPLACE", 1 - key),
                3 => format!("PEXPIRE {{k}}{kind}{key} 40"),
                4 => format!("PERSIST {{k}}{kind}{key}"),
                _ => format!("SET {{k}}{kind}{key} string"),
            }
        }
        (0, true) if below(2) == 0 => format!("LPUSH {{k}}list{key} {}", elements.join(" ")),
        (0, true) => format!("RPUSH {{k}}list{key} {}", elements.join(" ")),
        (0, false) => match below(6) {
            0 => format!("LSET {{k}}list{key} {index} {first}"),
            1 => format!("LREM {{k}}list{key} 1 {first}"),
            2 => format!("LINSERT {{k}}list{key} BEFORE {first} {second}"),
            3 => format!("LTRIM {{k}}list{key} 3 {}", 900 + index),
            4 => format!("LMOVE {{k}}list{key} {{k}}list{other} LEFT RIGHT"),
            _ => format!("RPOP {{k}}list{key} 2"),
        },
        (1, true) => format!("SADD {{k}}set{key} {}", elements.join(" ")),
        (1, false) if below(30) == 0 => {
            format!("SUNIONSTORE {{k}}set{key} {{k}}set0 {{k}}set1")
        }
        (1, false) => format!("SREM {{k}}set{key} {first} {second}"),
        (2, true) => format!("HSET {{k}}hash{key} {}", elements.join(" v ") + " v"),
        (2, false) => format!("HDEL {{k}}hash{key} {first} {second}"),
        (3, true) => {
            format!("ZADD {{k}}zset{key} {index} {}", elements.join(&format!(" {index}.5 ")))
        }
        (3, false) if below(30) == 0 => {
            format!("ZREMRANGEBYRANK {{k}}zset{key} {index} {}", index + 20)
        }
        (3, false) => format!("ZREM {{k}}zset{key} {first} {second}"),
        (_, true) => format!("XADD {{k}}stream{key} * field {first}"),
        _ => match below(3) {
            0 => format!("XTRIM {{k}}stream{key} MAXLEN {}", 200 + index),
            1 => format!("XGROUP CREATE {{k}}stream{key} group{} 0 MKSTREAM", below(3)),
            _ => format!("XREADGROUP GROUP group0 me COUNT 3 STREAMS {{k}}stream{key} >"),
        },
    }
}

/// Reads that cover all keys.
const QUERIES: [&str; 12] = [
    "LRANGE {k}list0 0 -1",
    "LINDEX {k}list1 77",
    "SMEMBERS {k}set0",
    "SCARD {k}set1",
    "HGETALL {k}hash0",
    "HLEN {k}hash1",
    "ZRANGE {k}zset0 0 -1 WITHSCORES",
    "ZRANGEBYSCORE {k}zset1 100 400",
    "XRANGE {k}stream0 - +",
    "XLEN {k}stream1",
    "DBSIZE",
    "KEYS *",
];

fn run(seed: u64) {
    let mut random = Random::new(seed);
    let (mut group, mut model) = (Group::new(), Model::default());
    let mut others = [Group::new(), Group::new()];
    // A second replica applies the same entries in large batches.
    let (mut batched, mut pending, mut answers) = (Group::new(), Vec::new(), Vec::new());
    let limit = Limit { bytes: u64::MAX, policy: Policy::Refuse };
    batched.machine.set_limit(limit);
    let mut pages_max = 0;
    for step in 0..2500_u64 {
        let now = step / 10;
        let request = request(&mut random, step % 1250 < 900);
        model.now = LogTime(now);
        let Parsed::Write(write) = parsed(&request) else { continue };
        let entry = Write::from_command(step, 1, Slot::of(b"k"), &write).at(now).proposal();
        let verdict = group.write(entry.clone());
        others.iter_mut().for_each(|other| assert_eq!(other.write(entry.clone()), verdict));
        let expected = Verdict::Done(write.execute(&mut model));
        assert_eq!(verdict, expected, "seed {seed}, {step}: {request}");
        pending.push(entry);
        answers.push(verdict);
        if random.below(40) == 0 {
            let check = Proposal::check(LogTime(now), Check { from: 0, before: None });
            group.apply(std::slice::from_ref(&check));
            others.iter_mut().for_each(|other| drop(other.apply(std::slice::from_ref(&check))));
            pending.push(check);
        }
        // Also compare right after a deletion, while the dead pages still exist.
        let deletes = ["DEL", "REN", "SET"].contains(&&request[..3]);
        if deletes || random.below(80) == 0 || step % 250 == 0 {
            assert_eq!(batched.apply(&pending), answers, "seed {seed}, {step}");
            (pending, answers) = (Vec::new(), Vec::new());
            assert_eq!(batched.machine.checked(), group.machine.checked(), "seed {seed}, {step}");
            assert_eq!(batched.hash(), group.hash(), "seed {seed}, {step}");
        }
        if step % 250 == 0 {
            pages_max = pages_max.max(pages(&group));
            if let Some(other) = others.iter().find(|other| other.hash() != group.hash()) {
                let differences = group.machine.differences(&other.machine).unwrap();
                panic!("seed {seed}, {step}: {}", differences.join("\n"));
            }
            others = [restarted(&others[0]), from_snapshot(&group)];
            for other in &mut others {
                other.machine.set_limit(limit);
                while other.machine.count_expiring().unwrap() {}
                assert_eq!(other.machine.size(), batched.machine.size(), "seed {seed}, {step}");
            }
            for query in QUERIES {
                let expected = read(query).execute(&model);
                assert_eq!(group.query(query), expected, "seed {seed}, {step}: {query}");
                assert_eq!(others[1].query(query), expected, "seed {seed}, {step}: {query}");
            }
        }
    }
    assert!(pages_max > 100, "{pages_max} pages only");
    let keys: Vec<String> = ["list", "set", "hash", "zset", "stream"]
        .iter()
        .flat_map(|kind| [format!("{{k}}{kind}0"), format!("{{k}}{kind}1")])
        .collect();
    group.run(&format!("DEL {}", keys.join(" ")));
    assert!(pages(&group) > 0, "later entries collect the pages");
    while let Some(due) = group.machine.next_due() {
        assert!(due <= group.machine.log_time());
        group.apply(&[Proposal::tick(group.machine.log_time())]);
    }
    assert_eq!(pages(&group), 0);
    assert_eq!(group.query("DBSIZE"), Reply::Integer(0));
}

#[test]
fn paged_collections_match_model() {
    (0..scaled(2, 1)).for_each(run);
}

/// A replica updates a collection in place only if its batch has already changed it.
#[test]
fn pops_and_trims_in_place_equal_those_on_copies() {
    let mut random = Random::new(3);
    let (mut copying, mut batched) = (Group::upgraded(), Group::upgraded());
    let limit = Limit { bytes: u64::MAX, policy: Policy::Refuse };
    [&mut copying, &mut batched].into_iter().for_each(|it| it.machine.set_limit(limit));
    let (padding, mut step) = ("x".repeat(200), 0);
    for round in 0..24 {
        let entries = (0..150).map(|_| {
            step += 1;
            let kept = if random.below(300) == 0 { random.below(200) } else { 850 };
            let trim = match random.below(5) {
                0 => format!("MAXLEN {kept}"),
                1 => format!("MAXLEN ~ {kept}"),
                2 => format!("MINID {}", u64::saturating_sub(step, kept)),
                3 => format!("MINID ~ {}", u64::saturating_sub(step, kept)),
                _ => String::new(),
            };
            let request = match random.below(4) {
                0 if round < 10 => format!("SADD {{k}}set {step}{padding}"),
                0 => "SPOP {k}set".to_owned(),
                _ => format!("XADD {{k}}stream {trim} {step}-0 field {padding}").replace("  ", " "),
            };
            Write::new(step, 1, &request).proposal()
        });
        let entries: Vec<_> = entries.collect();
        let expected: Vec<_> = entries.iter().map(|entry| copying.write(entry.clone())).collect();
        assert_eq!(batched.apply(&entries), expected, "round {round}");
        assert_eq!(batched.hash(), copying.hash(), "round {round}");
        assert_eq!(batched.machine.size(), copying.machine.size(), "round {round}");
        for query in ["XRANGE {k}stream - +", "SMEMBERS {k}set"] {
            assert!(restarted(&batched).query(query) == copying.query(query), "round {round}");
        }
    }
}

#[test]
fn update_writes_few_pages_and_delete_none() {
    let mut group = Group::new();
    for index in 0..300 {
        let members: Vec<String> =
            (0..100).map(|number| format!("{} m{index}-{number}", index * number)).collect();
        group.run(&format!("ZADD big {}", members.join(" ")));
    }
    let before: Vec<(Bytes, Bytes)> = data_rows(&group);
    assert!(before.len() > 900, "{} rows", before.len());
    group.run("ZADD big 777 other");
    let after = data_rows(&group);
    let changed = after.iter().filter(|row| before.binary_search(row).is_err()).count();
    assert!(changed < 10, "{changed} rows changed");
    let pages_before = pages(&group);
    group.run("DEL big");
    assert!(pages(&group) + 40 > pages_before, "a deletion takes no longer than another write");
    assert_eq!(group.query("EXISTS big"), Reply::Integer(0));
    assert_eq!(group.query("SCAN 0"), group.query("SCAN 0 COUNT 1000"));
}

/// Versions count per slot, so two collections with the same history have equal page locations.
#[test]
fn collection_replaces_one_of_another_slot() {
    let kinds =
        [("RPUSH", "LRANGE live 0 -1"), ("SADD", "SMEMBERS live"), ("HSET", "HGETALL live")];
    for (add, read_all) in kinds {
        for replace in ["RENAME next live", "COPY next live REPLACE"] {
            let mut group = Group::new();
            for key in ["live", "next"] {
                let elements: Vec<_> = (0..4000).map(|number| format!("{key}-{number}")).collect();
                group.run(&format!("{add} {key} {}", elements.join(" ")));
            }
            let expected = group.query(&read_all.replace("live", "next"));
            group.run(replace);
            assert!(restarted(&group).query(read_all) == expected, "{add}, then {replace}");
        }
    }
}

/// A corrupt page fails only the commands that read it.
#[test]
fn commands_read_only_needed_pages() {
    let mut group = Group::new();
    for index in 0..100 {
        let members: Vec<String> =
            (0..100).map(|number| format!("{index} m{index}-{number}")).collect();
        group.run(&format!("ZADD big {}", members.join(" ")));
    }
    let commands = ["ZSCORE big m70-7", "ZRANK big m70-7", "ZCARD big", "ZRANGE big 5000 5001"];
    let expected = commands.map(|command| group.query(command));
    let rows = restarted(&group).machine.store().clone();
    let pages: Vec<Bytes> = rows.rows().map(|(key, _)| key.clone()).filter(is_page).collect();
    let (mut failed, mut tried) = (0, 0);
    for page in pages.iter().step_by(7) {
        let mut store = rows.clone();
        let corrupt = Some(Row::from(Bytes::from_static(b"damaged page")));
        store.commit(&mut vec![(page.clone(), corrupt)], group.machine.applied()).unwrap();
        for (command, expected) in commands.iter().zip(&expected) {
            tried += 1;
            let group = Group::with_store(store.clone());
            match group.machine.query(&read(command), LogTime(0)) {
                Ok(answer) => assert_eq!(answer, QueryAnswer::Reply(expected.clone()), "{command}"),
                Err(_) => {
                    failed += 1;
                    let again = group.machine.query(&read(command), LogTime(0));
                    assert!(again.is_err(), "{command} answers without the page");
                }
            }
        }
    }
    assert!(pages.len() > 500 && failed > 0, "{failed} of {tried}, {} pages", pages.len());
    assert!(failed < tried / 10, "{failed} of {tried} queries read the corrupt page");
}

fn is_page(key: &Bytes) -> bool {
    key[0] == 0x30 && key.get(16..).is_some_and(|key| key.starts_with(&PAGE_MARK))
}

fn data_rows(group: &Group) -> Vec<(Bytes, Bytes)> {
    let rows = group.machine.store().rows().filter(|(key, _)| key[0] == 0x30);
    rows.map(|(key, row)| (key.clone(), row.to_bytes())).collect()
}

#[test]
fn pages_are_invisible_to_clients() {
    let mut group = Group::new();
    for index in 0..200 {
        group.run(&format!("RPUSH list {}", "x".repeat(200 + index)));
    }
    let rows = group.machine.store().rows();
    let mut keys = rows.filter(|(key, _)| key[0] == 0x30).map(|(key, _)| key.slice(16..));
    let page = keys.find(|key| key.starts_with(&PAGE_MARK)).expect("a page");
    for (name, answer) in [("EXISTS", Reply::Integer(0)), ("GET", Reply::Nil)] {
        let args = [Bytes::from_static(name.as_bytes()), page.clone()];
        let Ok(Parsed::Read(read)) = parse(&args, 0) else { panic!("{name} reads") };
        assert_eq!(group.machine.query(&read, LogTime(0)).unwrap(), QueryAnswer::Reply(answer));
    }
    assert_eq!(group.query("KEYS *"), Reply::Array(vec![Reply::Bulk("list".into())]));
    assert_eq!(group.query("DBSIZE"), Reply::Integer(1));
}

/// Mimics a backup and restore: each part is written to another store, some of them twice.
#[test]
fn view_parts_rebuild_large_collections() {
    let mut group = Group::new();
    let long = "x".repeat(1500);
    for index in 0..150_u32 {
        let element = |number: u32| format!("{}{long}", index * 10 + number);
        let (all, fields) =
            ((0..10).map(element), (0..10).map(|number| format!("{number}-{index} {long}")));
        let all = all.collect::<Vec<_>>().join(" ");
        group.run(&format!("RPUSH {{k}}list {all}"));
        group.run(&format!("SADD {{k}}set {all}"));
        group.run(&format!("HSET {{k}}hash {}", fields.collect::<Vec<_>>().join(" ")));
        group.run(&format!("ZADD {{k}}zset {index} {}", all.replace(' ', " 5 ")));
        (0..10).for_each(|number| {
            drop(group.run(&format!("XADD {{k}}stream {}-{number} f {long}", index + 1)))
        });
    }
    group.run("XGROUP CREATE {k}stream g 0");
    group.run("XREADGROUP GROUP g c COUNT 7 STREAMS {k}stream >");
    group.run("SET {k}string value");
    let view = KeyView::open(group.machine.store().view().unwrap(), group.machine.applied());
    let (view, mut copy) = (view.unwrap(), Group::new());
    let strings = view.page_of_strings(b"", 0, u64::MAX, None, 1 << 20).unwrap();
    assert_eq!((strings.rows.len(), strings.last), (1, None));
    let (mut after, mut parts) = (None, 0);
    loop {
        let page = view.page(b"", 0, u64::MAX, after.as_deref(), 1 << 20).unwrap();
        for row in &page.rows {
            assert!(row.value.len() < 2 << 20, "{} bytes", row.value.len());
            let (kind, value) = row.packed();
            let Some(write) = KeyRow::unpacked(&row.key, kind, &value, 0) else { continue };
            for _ in 0..2 {
                parts += 1;
                let write = Write::from_command(parts, 1, Slot::of(b"k"), &write).proposal();
                assert_eq!(copy.write(write), Verdict::Done(Reply::Ok));
            }
        }
        after = page.last;
        if after.is_none() {
            break;
        }
    }
    assert!(parts > 20, "{parts} parts");
    for query in [
        "LRANGE {k}list 0 -1",
        "SMEMBERS {k}set",
        "HGETALL {k}hash",
        "ZRANGE {k}zset 0 -1 WITHSCORES",
        "XRANGE {k}stream - +",
        "XPENDING {k}stream g - + 10",
        "XINFO STREAM {k}stream",
    ] {
        assert!(copy.query(query) == group.query(query), "{query} differs");
    }
}

#[test]
fn offloaded_read_sees_a_snapshot() {
    const EACH: usize = 1000;
    let mut group = Group::new();
    let element = |number: usize| format!("element-{number:06}");
    for first in (0..20 * EACH).step_by(EACH) {
        let elements: Vec<String> = (first..first + EACH).map(element).collect();
        group.run(&format!("RPUSH list {}", elements.join(" ")));
        group.run(&format!("ZADD zset 5 {}", elements.join(" 5 ")));
        for number in first..first + EACH {
            group.run(&format!("XADD stream {}-1 field {}", number + 1, element(number)));
        }
    }
    group.run("ZADD zset 3 some 4 others");
    group.run("RPUSH short b a");
    // Restart, so that no pages are loaded.
    let mut group = restarted(&group);
    let ask = |group: &Group, request: &str| {
        group.machine.query_or_offload(&read(request), LogTime(0)).unwrap()
    };
    for quick in [
        "LRANGE list 0 100",
        "LRANGE list -5 -1",
        "LINDEX list 7",
        "LRANGE list 18000 -1900",
        "ZRANGEBYSCORE zset 1 4",
        "ZREVRANGEBYSCORE zset (5 -inf",
        "XRANGE stream 10000 10002",
        "XREVRANGE stream + 19998",
        "LRANGE short 0 -1",
        "SORT short ALPHA",
        "SORT list BY weight-* ALPHA LIMIT 0 1",
    ] {
        assert!(matches!(ask(&group, quick), ReadResult::Inline(QueryAnswer::Reply(_))), "{quick}");
    }
    for slow in ["ZRANGEBYSCORE zset 1 5", "XRANGE stream - +", "XREVRANGE stream + 3"] {
        assert!(matches!(ask(&group, slow), ReadResult::Offloaded(_)), "{slow}");
    }
    let requests = [
        "LRANGE list 0 -1",
        "SORT list ALPHA DESC",
        "LPOS list element-019999",
        "DUMP list",
        "LRANGE list 0 -1",
    ];
    let before = requests.map(|request| match ask(&group, request) {
        ReadResult::Offloaded(offloaded) => offloaded,
        ReadResult::Inline(answer) => panic!("{request}: {answer:?}"),
    });
    group.run("LPOP list 1500");
    group.run("DEL list zset stream");
    group.run("RPUSH list other");
    for time in 1..2000 {
        group.tick(time);
    }
    assert_eq!(pages(&group), 0, "nothing is left of the list");
    let all: Vec<Reply> = (0..20 * EACH).map(|index| Reply::Bulk(element(index).into())).collect();
    let [range, sorted, position, dump, again] =
        before.map(|offloaded| offloaded.answer().unwrap());
    assert!(range == Reply::Array(all.clone()) && again == range);
    assert!(sorted == Reply::Array(all.into_iter().rev().collect()));
    assert_eq!(position, Reply::Integer(19_999));
    assert!(matches!(dump, Reply::Bulk(bytes) if bytes.len() > 200_000));
}

/// A migration leaves rows in the expiry index that only some replicas have.
#[test]
fn sweep_does_not_depend_on_rows_of_other_incarnations() {
    let mut group = Group::upgraded();
    group.run(&format!("RPUSH {{b}}list {}", vec!["x".repeat(100); 4000].join(" ")));
    group.run("PEXPIREAT {b}list 10");
    (0..20).for_each(|number| drop(group.run(&format!("SET {{a}}{number} v PXAT 10"))));

    let sweep = |count: u8| {
        let row = |number| kontiki_values::layout::expiry_key(0, 9, Slot::of(b"c"), 7, &[number]);
        let foreign: Vec<Bytes> = (0..count).map(row).collect();
        let mut store = restarted(&group).machine.store().clone();
        let mut rows: WriteSet =
            foreign.iter().map(|key| (key.clone(), Some(Row::from(Bytes::new())))).collect();
        store.commit(&mut rows, group.machine.applied()).unwrap();
        let mut replica = Group::with_store(store);
        replica
            .write(Proposal { timestamp: LogTime(10), ..Write::new(77, 1, "SET k v").proposal() });
        (pages(&replica), replica.machine.store().rows().count() - foreign.len())
    };
    for count in 1..10 {
        assert_eq!(sweep(count), sweep(0), "{count} rows");
    }
}
