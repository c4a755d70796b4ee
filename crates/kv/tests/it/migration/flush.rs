//! A lazy `FLUSHDB` at each step of a migration.

use kontiki_kv::command::{Parsed, parse_in};
use kontiki_kv::{Proposal, QueryAnswer, Reply, Verdict};
use kontiki_types::{ClusterVersion, LogTime, Slot};

use super::{Cluster, bulk, slots_of};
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
