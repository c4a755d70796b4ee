//! Eviction under `maxmemory`.

use kontiki_commands::command::functions::{KeepLibraries, Library, SystemKey};
use kontiki_commands::command::{Parsed, Write, parse_in};
use kontiki_commands::{EventFlags, Proposal};
use kontiki_kv::{Limit, Policy};
use kontiki_types::{ClusterVersion, LogTime};
use kontiki_values::Reply;

use crate::storage::pages::{from_snapshot, restarted};
use crate::support::group::{Group, args};

/// Builds a group of 200 keys, with a limit of `bytes` and the named policy.
fn filled(bytes: u64, policy: &str) -> Group {
    let mut group = Group::new();
    group.machine.set_limit(Limit { bytes, policy: Policy::named(policy).unwrap() });
    group.machine.set_events(EventFlags::parse("KEA").unwrap(), LogTime(0));
    for key in 0..200 {
        let expiry =
            if key % 2 == 0 { format!(" PX {}", 100_000 + key * 1000) } else { String::new() };
        group.run(&format!("SET k{key} {}{expiry}", "x".repeat(100)));
    }
    while group.machine.count_expiring().unwrap() {}
    group.take_events();
    group
}

/// Evicts keys until the group is within its limit, and returns the number of entries used.
fn evict(group: &mut Group) -> usize {
    for entries in 0.. {
        let victims = group.machine.victims().unwrap();
        if victims.is_empty() {
            return entries;
        }
        let proposal = Proposal::evict(LogTime(0), victims);
        assert!(!Proposal::needs_memory(&proposal.to_bytes()));
        group.apply(&[proposal]);
    }
    unreachable!()
}

fn exists(group: &Group, key: u32) -> bool {
    group.query(&format!("EXISTS k{key}")) == Reply::Integer(1)
}

#[test]
fn evicts_just_enough_keys() {
    for policy in Policy::NAMES.split(", ").filter(|policy| *policy != "noeviction") {
        let mut group = filled(20_000, policy);
        let before = group.machine.size().unwrap();
        assert!(group.machine.excess() > 0 && evict(&mut group) > 0, "{policy}");
        let after = group.machine.size().unwrap();
        assert!(after <= 20_000 && after > 19_000, "{policy}: {after} of {before} bytes are left");
        let evicted = group.machine.evicted();
        let events = group.take_events();
        assert_eq!(events.len() as u64, evicted);
        assert!(events.iter().all(|event| event.name == "evicted"));
        let remaining = (0..200).filter(|key| exists(&group, *key)).count() as u64;
        assert_eq!(remaining + evicted, 200);
        if policy.starts_with("volatile") {
            assert!((1..200).step_by(2).all(|key| exists(&group, key)), "{policy}");
        }
    }
}

#[test]
fn lru_and_ttl_policies_pick_right_victims() {
    let mut group = filled(u64::MAX, "allkeys-lru");
    let used = |key: &u32| key % 4 == 3;
    for key in (0..200).filter(used) {
        group
            .machine
            .query(&crate::support::group::read(&format!("GET k{key}")), LogTime(9_000))
            .unwrap();
    }
    let idle = |group: &Group, key| group.query_at(&format!("OBJECT IDLETIME k{key}"), 9_000);
    assert_eq!(idle(&group, 3), kontiki_kv::QueryAnswer::Reply(Reply::Integer(0)));
    assert_eq!(idle(&group, 4), kontiki_kv::QueryAnswer::Reply(Reply::Integer(9)));
    group.tick(9_000);
    group.machine.set_limit(Limit { bytes: 20_000, policy: Policy::named("allkeys-lru").unwrap() });
    evict(&mut group);
    let lost = (0..200).filter(used).filter(|key| !exists(&group, *key)).count();
    assert!(lost <= 5, "{lost} keys in use are gone");

    let mut group = filled(20_000, "volatile-ttl");
    evict(&mut group);
    let evicted: Vec<u32> = (0..200).step_by(2).filter(|key| !exists(&group, *key)).collect();
    assert!(
        evicted.len() > 50 && evicted.last() == Some(&(2 * (evicted.len() as u32 - 1))),
        "{evicted:?}"
    );
}

/// Regression test: a sample that began in the last used slot, at a system key, found no victim.
#[test]
fn every_sample_finds_the_only_evictable_key() {
    let mut group = Group::new();
    group.machine.set_limit(Limit { bytes: 1, policy: Policy::named("allkeys-lru").unwrap() });
    let libraries = vec![Library { name: "l".into(), code: "code".into(), functions: Vec::new() }];
    let keep = KeepLibraries { system_key: SystemKey, libraries, flushes: false, replaces: true };
    assert_eq!(group.execute(&keep.into()), Reply::Ok);
    // The tag's slot is 0. Each entry draws another sample.
    for _ in 0..50 {
        group.run("INCR {06S}");
        while group.machine.count_expiring().unwrap() {}
        assert_eq!(group.machine.victims().unwrap().len(), 1);
    }
}

#[test]
fn modified_keys_and_noeviction_are_spared() {
    let mut group = filled(20_000, "allkeys-random");
    let victims = group.machine.victims().unwrap();
    let (key, _) = victims.first().unwrap().clone();
    let name = String::from_utf8(key.to_vec()).unwrap();
    group.run(&format!("APPEND {name} x"));
    group.apply(&[Proposal::evict(LogTime(0), victims)]);
    assert_eq!(group.query(&format!("STRLEN {name}")), Reply::Integer(101));

    let mut group = filled(1, "noeviction");
    assert!(group.machine.excess() > 0);
    assert_eq!(group.machine.victims().unwrap(), []);
    group.run("FLUSHALL");
    assert_eq!((group.machine.excess(), group.machine.size()), (0, Some(0)));
}

/// Runs `count` writes in a database, as one transaction.
fn load(group: &mut Group, database: u8, count: usize, line: impl Fn(usize) -> String) {
    let commands = (0..count).map(|n| parse_in(database, &args(&line(n)), 0).unwrap());
    let commands: Vec<Parsed> = commands.collect();
    let reply = group.execute(&Write::Exec { watched: Vec::new(), commands });
    assert!(matches!(reply, Reply::Array(_)), "{reply:?}");
}

fn counted_size(group: &mut Group) -> u64 {
    group.machine.set_limit(Limit { bytes: u64::MAX, ..Limit::default() });
    while group.machine.count_expiring().unwrap() {}
    group.machine.size().unwrap()
}

#[test]
fn flushed_keys_of_any_size_do_not_count() {
    type Line = fn(usize) -> String;
    let caches: [(usize, Line); 3] = [
        (2000, |n| format!("SET page{n} v")),
        (30, |n| format!("SET page{n} {}", "v".repeat(100_000))),
        (300, |n| format!("HSET page{} {n} {}", n % 3, "v".repeat(1000))),
    ];
    for version in [ClusterVersion::FIFTH, ClusterVersion::NEWEST] {
        for ((count, page), (kept, flushed)) in caches.into_iter().zip([(0, 1), (1, 0), (2, 1)]) {
            let mut group = Group::new();
            group.apply(&[Proposal::upgrade(LogTime(0), version)]);
            load(&mut group, kept, 300, |n| format!("SET {{page{n}}}kept {}", "v".repeat(200)));
            let kept_bytes = counted_size(&mut group);
            load(&mut group, flushed, count, page);
            let full_bytes = counted_size(&mut group);

            // A replica that has not counted its keys yet reports a lower bound after the flush.
            let mut uncounted = restarted(&group);
            uncounted.machine.set_limit(Limit { bytes: u64::MAX, ..Limit::default() });
            assert_eq!(uncounted.machine.size_to_report(), None);
            load(&mut uncounted, flushed, 1, |_| "FLUSHDB".into());
            assert!(uncounted.machine.size_to_report().unwrap() <= kept_bytes);
            uncounted.tick(1);
            assert_eq!(counted_size(&mut uncounted), kept_bytes);

            load(&mut group, flushed, 1, |_| "FLUSHDB".into());
            assert_eq!(group.machine.size(), Some(kept_bytes));
            for mut replica in [restarted(&group), from_snapshot(&group), group] {
                assert_eq!(counted_size(&mut replica), kept_bytes);
                replica.apply(&[Proposal::upgrade(LogTime(0), ClusterVersion::NEWEST)]);
                replica.tick(1);
                assert_eq!(replica.machine.size(), Some(kept_bytes));
                load(&mut replica, flushed, count, page);
                assert_eq!(replica.machine.size(), Some(full_bytes));
            }
        }
    }
}

/// Finding no victims would fail writes with `OOM`.
#[test]
fn victims_are_found_among_flushed_keys() {
    let mut group = Group::upgraded();
    load(&mut group, 0, 2, |n| format!("SET {{a}}{n} {}", "v".repeat(1000)));
    load(&mut group, 1, 10_000, |n| format!("SET {{a}}{n} v"));
    load(&mut group, 1, 1, |_| "FLUSHDB".into());
    counted_size(&mut group);
    group.machine.set_limit(Limit { bytes: 1, policy: Policy::named("allkeys-lru").unwrap() });
    evict(&mut group);
    assert_eq!((group.machine.size(), group.machine.evicted()), (Some(0), 2));
}

#[test]
fn denyoom_commands_match_redis() {
    let needs = |line: &str| crate::support::group::write(line).needs_memory();
    for line in
        ["SET k v", "LPUSH l e", "HSET h f v", "APPEND k v", "SORT l STORE m", "XADD s * f v"]
    {
        assert!(needs(line), "{line}");
    }
    for line in
        ["DEL k", "LPOP l", "EXPIRE k 9", "RENAME k l", "XACK s g 1-1", "HDEL h f", "SMOVE a b c"]
    {
        assert!(!needs(line), "{line}");
    }
}
