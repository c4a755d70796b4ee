//! `WATCH`: a key's version changes exactly when that key is written, even if it is absent.

use bytes::Bytes;
use kontiki_commands::Proposal;
use kontiki_commands::command::Write;
use kontiki_commands::command::txn::fetch::{Fetch, Fetched};
use kontiki_commands::command::txn::watch::WatchAbsent;
use kontiki_types::{ClusterVersion, LogTime};
use kontiki_values::collection::field_expiry::pages_version;
use kontiki_values::{Kind, Reply};

use crate::support::group::{Group, parsed};

fn watch(group: &mut Group, key: &'static str) -> u64 {
    let version = group.version(key);
    let reply = group.execute(&WatchAbsent { keys: vec![key.into()] }.into());
    assert_eq!(reply, Reply::Array(vec![Reply::Integer(version.cast_signed())]));
    version
}

fn aborts(group: &mut Group, key: &'static str, version: u64) -> bool {
    let exec = Write::Exec { watched: vec![(key.into(), version)], commands: Vec::new() };
    group.execute(&exec) == Reply::NilArray
}

#[test]
fn only_writes_to_the_key_abort() {
    for (requests, expected) in [
        ("DEL {k}other", false),
        ("PEXPIRE {k}other 1", false),
        ("DEL k", false),
        ("SET {k}new 1; FLUSHALL", false),
        ("SWAPDB 0 1; SET {k}new 1; FLUSHDB", false),
        ("COPY {k}other k DB 1; FLUSHALL", false),
        ("SET k 1", true),
        ("SET k 1; DEL k", true),
        ("SET k 1 PX 1", true),
        ("SET k 1; FLUSHALL", true),
        ("RENAME {k}other k; MOVE k 1", true),
        ("COPY {k}other k DB 1; SWAPDB 0 1; SWAPDB 0 1", true),
    ] {
        let mut group = Group::upgraded();
        group.run("SET {k}other 1");
        let version = watch(&mut group, "k");
        for request in requests.split("; ") {
            group.run(request);
            group.machine = group.reopened();
        }
        group.tick(10);
        // Another client's watch neither hides nor causes a change.
        watch(&mut group, "k");
        assert_eq!(aborts(&mut group, "k", version), expected, "{requests}");
    }
}

#[test]
fn deleting_an_already_expired_key_does_not_abort() {
    let mut group = Group::upgraded();
    // More than one tick deletes, so that the watched key keeps its row.
    for number in 0..1100 {
        group.run(&format!("SET {number} 1 PX 1"));
    }
    group.run("SET k 1 PX 2");
    let while_live = watch(&mut group, "k");
    group.tick(10);
    let while_expired = watch(&mut group, "k");
    assert!(group.machine.expired() < 1100);
    group.tick(11);
    assert_eq!(group.machine.expired(), 1101);
    assert!(!aborts(&mut group, "k", while_expired));
    assert!(aborts(&mut group, "k", while_live));
}

#[test]
fn rolled_back_write_does_not_abort() {
    let mut group = Group::upgraded();
    group.run("SETRANGE {k}large 4000000 x");
    let version = watch(&mut group, "k");
    let mut commands = vec![parsed("SET k 1")];
    commands.resize(100, parsed("GET {k}large"));
    let reply = group.execute(&Write::Exec { watched: Vec::new(), commands });
    assert!(matches!(reply, Reply::Error(_)));
    group.run("DEL {k}large");
    assert!(!aborts(&mut group, "k", version));
}

#[test]
fn least_recently_watched_marker_is_dropped() {
    let mut group = Group::upgraded();
    group.run("SET {k}other 1");
    let [renewed, oldest] = ["{k}renewed", "{k}oldest"].map(|key| watch(&mut group, key));
    group.tick(1);
    watch(&mut group, "{k}renewed");
    let keys = (2..32_768).map(|number| Bytes::from(number.to_string())).collect();
    group.execute(&WatchAbsent { keys }.into());
    group.run("DEL {k}other");
    assert!(!aborts(&mut group, "{k}oldest", oldest));
    watch(&mut group, "one more");
    assert!(aborts(&mut group, "{k}oldest", oldest));
    assert!(!aborts(&mut group, "{k}renewed", renewed));
    assert_eq!(group.rows(), 32_768);
}

/// Returns a group with a stream `k`, whose consumer `busy` has a pending entry and `idle` has none.
fn with_consumers(version: ClusterVersion, entries: usize) -> Group {
    let mut group = Group::new();
    group.apply(&[Proposal::upgrade(LogTime(0), version)]);
    for number in 1..=entries {
        group.run(&format!("XADD k {number} field {}", "v".repeat(100)));
    }
    group.run("XGROUP CREATE k g 0");
    group.run("XREADGROUP GROUP g busy COUNT 1 STREAMS k >");
    group.run("XREADGROUP GROUP g idle NOACK STREAMS k >");
    group.tick(5000);
    group
}

#[test]
fn refreshing_a_consumer_is_no_write_from_version_6() {
    for (request, is_refresh) in [
        ("XREADGROUP GROUP g idle STREAMS k >", true),
        ("XREADGROUP GROUP g idle STREAMS k 0", true),
        ("XCLAIM k g idle 9000 1", true),
        ("XAUTOCLAIM k g idle 9000 0", true),
        ("XREADGROUP GROUP g new STREAMS k >", false),
        ("XREADGROUP GROUP g busy STREAMS k 0", false),
        ("XCLAIM k g idle 0 1", false),
        ("XCLAIM k g idle 9000 1 LASTID 9999", false),
        ("XAUTOCLAIM k g idle 0 0", false),
    ] {
        for version in [ClusterVersion::FIFTH, ClusterVersion::NEWEST] {
            for entries in [2, 300] {
                let mut group = with_consumers(version, entries);
                let (watched, before) = (group.version("k"), group.query("XINFO STREAM k FULL"));
                group.machine.track_changed_keys(true);
                group.run(request);
                let is_write = !is_refresh || version == ClusterVersion::FIFTH;
                let case = format!("{request} at {version:?} with {entries} entries");
                assert_eq!(group.take_has_changed_keys(), is_write, "{case}");
                group.machine = group.reopened();
                assert_ne!(group.query("XINFO STREAM k FULL"), before, "{case}");
                assert_eq!(aborts(&mut group, "k", watched), is_write, "{case}");
            }
        }
    }
}

/// A coordinator must not combine pages from before and after a refresh.
#[test]
fn refreshing_a_consumer_invalidates_fetched_pages() {
    let mut group = with_consumers(ClusterVersion::NEWEST, 300);
    let has_pages = |group: &Group, version: &mut Option<u64>| {
        let mut has_pages = false;
        let inspected = group.machine.inspect(&mut |state, _| {
            let record = state.get(b"k").unwrap();
            let (location, root_row) = record.value.root_row().unwrap();
            let current = pages_version(Kind::Stream, location, &root_row, record.version);
            let version = *version.get_or_insert(current);
            let fetch = Fetch::Pages { key: "k".into(), version, first: 1, count: 500 };
            has_pages = matches!(fetch.execute(state), Fetched::Pages(pages) if !pages.is_empty());
        });
        inspected.map(|()| has_pages).unwrap()
    };
    let mut before = None;
    assert!(has_pages(&group, &mut before));
    assert_eq!(before, Some(group.version("k")));
    group.run("XREADGROUP GROUP g idle STREAMS k >");
    assert!(!has_pages(&group, &mut before));
    assert!(has_pages(&group, &mut None));
}
