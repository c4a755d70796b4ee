//! Migration of watch markers.

use kontiki_commands::Proposal;
use kontiki_commands::command::txn::watch::WatchAbsent;
use kontiki_kv::Verdict;
use kontiki_types::{ClusterVersion, LogTime, Slot};

use super::{Cluster, Group, slots_of};
use crate::support::group::Write;

fn watch(group: &mut Group, connection: u64, key: &'static str) -> Verdict {
    let write = WatchAbsent { keys: vec![key.into()] }.into();
    group.write(&Write::from_command(connection, 1, Slot::of(b"k"), &write))
}

#[test]
fn markers_follow_their_slot_there_and_back() {
    let mut cluster = Cluster::new();
    for group in &mut cluster.groups {
        group.apply(&Proposal::upgrade(LogTime(0), ClusterVersion::NEWEST));
    }
    let untouched = watch(&mut cluster.groups[0], 1, "{k}untouched");
    let written = watch(&mut cluster.groups[0], 2, "{k}written");
    let migrate = |cluster: &mut Cluster, to: usize| {
        let id = cluster.plan(slots_of("{k}"), to);
        cluster.run_migration(id, |_, _| {});
        cluster.groups[to].change_leader(true);
    };
    migrate(&mut cluster, 1);
    cluster.groups[1].run(3, "SET {k}written 1");
    cluster.groups[1].run(4, "DEL {k}written");
    migrate(&mut cluster, 0);
    assert_eq!(watch(&mut cluster.groups[0], 5, "{k}untouched"), untouched);
    assert_ne!(watch(&mut cluster.groups[0], 6, "{k}written"), written);
}
