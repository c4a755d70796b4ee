//! Eviction under `maxmemory`.

use kontiki_kv::{EventFlags, Limit, Policy, Proposal, Reply};
use kontiki_types::LogTime;

use crate::support::group::Group;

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
    group.machine.take_events();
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
        let events = group.machine.take_events();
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
