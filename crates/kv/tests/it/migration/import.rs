//! Migration during a live import.

use kontiki_commands::Proposal;
use kontiki_commands::command::import::{READ_ONLY, RaiseImportEpoch};
use kontiki_types::{ClusterVersion, LogTime, Slot};

use super::{Cluster, slots_of};
use crate::support::group::Write;

#[test]
fn target_adopts_the_import_epoch() {
    let mut cluster = Cluster::new();
    for group in &mut cluster.groups {
        group.apply(&Proposal::upgrade(LogTime(0), ClusterVersion::NEWEST));
    }
    let begin = RaiseImportEpoch { epoch: 1 }.into();
    cluster.groups[0].write(&Write::from_command(1, 1, Slot::of(b"k"), &begin));
    let id = cluster.plan(slots_of("{k}"), 1);
    cluster.run_migration(id, |_, _| {});
    cluster.groups[1].change_leader(true);
    assert_eq!(cluster.groups[1].run(2, "SET {k}a 1"), READ_ONLY);
}
