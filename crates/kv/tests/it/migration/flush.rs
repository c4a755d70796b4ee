//! A lazy `FLUSHDB` at each step of a migration.

use kontiki_commands::Proposal;
use kontiki_commands::command::{Parsed, parse_in};
use kontiki_kv::{Limit, QueryAnswer, Verdict};
use kontiki_types::{ClusterVersion, LogTime, Slot};
use kontiki_values::Reply;

use super::{Cluster, Group, bulk, slots_of};
use crate::support::group::{Write, args};

#[test]
fn flushed_keys_stay_hidden_and_are_reclaimed_by_either_group() {
    let Ok(Parsed::Write(flush)) = parse_in(0, &args("FLUSHDB"), 0) else { panic!() };
    let flush = Write::from_command(7, 1, Slot::of(b"{k}"), &flush);
    let mut flushes = 0;
    for (flushed_at, ticks) in (0..14).flat_map(|step| [(step, false), (step, true)]) {
        let mut cluster = Cluster::new();
        for group in &mut cluster.groups {
            group.apply(&Proposal::upgrade(LogTime(0), ClusterVersion::FIFTH));
        }
        cluster.groups[0].run(10, "MSET {k}1 v {k}2 v {k}3 v {k}4 v");
        cluster.groups[0].run(11, "MOVE {k}4 1");
        let (id, mut is_flushed) = (cluster.plan(slots_of("{k}"), 1), false);
        cluster.run_migration(id, |cluster, step| {
            if step == flushed_at && cluster.groups[0].write(&flush) == Verdict::Done(Reply::Ok) {
                is_flushed = true;
                cluster.groups[0].run(12, "SET {k}1 v");
            }
            if ticks && step > flushed_at + 1 {
                cluster.groups[0].tick(1);
            }
            cluster.groups[1].change_leader(step % 2 == 0);
        });
        flushes += usize::from(is_flushed);
        let (target, keys) = (&mut cluster.groups[1], if is_flushed { 1 } else { 3 });
        for count in ["DBSIZE", "EXISTS {k}1 {k}2 {k}3"] {
            assert_eq!(target.query(count), QueryAnswer::Reply(Reply::Integer(keys)));
        }
        target.tick(2);
        assert_eq!(target.query("GET {k}1"), bulk("v"));
        assert_eq!(target.rows_left(), keys as usize + 1, "flushed at {flushed_at}");
    }
    assert!(flushes > 2);
}

/// Returns the size that a group counts against `maxmemory`.
fn size(group: &mut Group) -> u64 {
    group.machine.set_limit(Limit { bytes: u64::MAX, ..Limit::default() });
    while group.machine.count_expiring().unwrap() {}
    group.machine.size().unwrap()
}

/// The slot also has entries in its name index, and a rebuild of it is under way.
#[test]
fn migrating_and_flushed_keys_never_count_twice() {
    let Ok(Parsed::Write(flush)) = parse_in(0, &args("FLUSHDB"), 0) else { panic!() };
    let flush = Write::from_command(7, 1, Slot::of(b"{k}"), &flush);
    for flushed_at in (0..60).step_by(3).chain([usize::MAX]) {
        let mut cluster = Cluster::new();
        cluster.limits.chunk_bytes = 256;
        for group in &mut cluster.groups {
            group.apply(&Proposal::upgrade(LogTime(0), ClusterVersion::NEWEST));
        }
        let source = &mut cluster.groups[0];
        for key in 0..5 {
            source.run(100 + key, &format!("SET {{k}}page{key} {}", "v".repeat(500)));
        }
        let flushed_bytes = size(source);
        for key in 0..13 {
            source.run(200 + key, &format!("SET {{k}}{key} v"));
            source.run(300 + key, &format!("MOVE {{k}}{key} 1"));
        }
        let mut expected = size(source);
        let id = cluster.plan(slots_of("{k}"), 1);
        cluster.run_migration(id, |cluster, step| {
            if step == flushed_at && cluster.groups[0].write(&flush) == Verdict::Done(Reply::Ok) {
                expected -= flushed_bytes;
            }
            let sizes = cluster.groups.each_mut().map(size);
            assert!([[expected, 0], [0, 0], [0, expected]].contains(&sizes), "{step}: {sizes:?}");
        });
        let target = &mut cluster.groups[1];
        target.tick(1);
        assert_eq!((size(target), target.machine.dead_rows().unwrap()), (expected, 0));
    }
}
