//! Log compaction scenarios, with a snapshot every ten commands: SnapshotBasic, SnapshotInstall,
//! SnapshotInstallUnreliable, SnapshotInstallCrash, SnapshotInstallUnCrash, SnapshotAllCrash and
//! SnapshotInit.

use crate::network::Quality;
use crate::raft_cluster::{RaftCluster, RaftClusterConfig};

use super::{random_command, ring_node};
use crate::invariants::{Checked, Violation};

const INTERVAL: u64 = 10;
const LOG_BYTES: usize = 2000;

#[derive(Clone, Copy, PartialEq, Eq)]
enum VictimFault {
    None,
    Disconnect,
    Crash,
}

fn compacting(network: Quality, seed: u64) -> RaftCluster {
    let config = RaftClusterConfig::course(3);
    let snapshot_every = Some(INTERVAL);
    RaftCluster::new(RaftClusterConfig { network, snapshot_every, ..config }, seed)
}

fn agree(cluster: &mut RaftCluster, expected: usize) -> Result<u64, Violation> {
    let command = random_command(cluster);
    cluster.agree(&command, expected, true)
}

fn run(network: Quality, fault: VictimFault, seed: u64) -> Checked {
    let mut cluster = compacting(network, seed);
    agree(&mut cluster, 3)?;
    let mut leader = cluster.check_one_leader()?;
    for round in 0..30 {
        let (sender, victim) = match round % 3 {
            1 => (ring_node(leader, 1, 3), leader),
            _ => (leader, ring_node(leader, 1, 3)),
        };
        match fault {
            VictimFault::None => {}
            VictimFault::Disconnect => cluster.disconnect(victim),
            VictimFault::Crash => cluster.crash(victim),
        }
        if fault != VictimFault::None {
            agree(&mut cluster, 2)?;
        }
        let count = INTERVAL / 2 + cluster.random().below(INTERVAL);
        for _ in 0..count {
            let command = random_command(&mut cluster);
            cluster.start(sender, &command);
        }
        let last = agree(&mut cluster, if fault == VictimFault::None { 3 } else { 2 })?;
        for node in cluster.node_ids() {
            let bytes = cluster.log_bytes(node);
            let applied = cluster.applied(node);
            let is_checked = fault == VictimFault::None || node != victim;
            // A node that has applied the last command must have compacted its log.
            if is_checked && applied >= last {
                demand!(bytes < LOG_BYTES, "the log of {node} has {bytes} bytes");
            }
        }
        match fault {
            VictimFault::None => {}
            VictimFault::Disconnect => cluster.connect(victim),
            VictimFault::Crash => cluster.restart(victim),
        }
        if fault != VictimFault::None {
            agree(&mut cluster, 3)?;
            leader = cluster.check_one_leader()?;
        }
    }
    let nodes = cluster.node_ids();
    let installed: u64 = nodes.into_iter().map(|node| cluster.snapshots_installed(node)).sum();
    demand!((installed > 0) == (fault != VictimFault::None), "{installed} snapshots installed");
    Ok(())
}

pub(super) fn snapshot_basic(seed: u64) -> Checked {
    run(Quality::good(), VictimFault::None, seed)
}

pub(super) fn snapshot_install(seed: u64) -> Checked {
    run(Quality::good(), VictimFault::Disconnect, seed)
}

pub(super) fn snapshot_install_unreliable(seed: u64) -> Checked {
    run(Quality::unreliable(), VictimFault::Disconnect, seed)
}

pub(super) fn snapshot_install_crash(seed: u64) -> Checked {
    run(Quality::good(), VictimFault::Crash, seed)
}

pub(super) fn snapshot_install_uncrash(seed: u64) -> Checked {
    run(Quality::unreliable(), VictimFault::Crash, seed)
}

fn crash_and_restart_all(cluster: &mut RaftCluster) {
    cluster.node_ids().into_iter().for_each(|node| cluster.crash(node));
    cluster.node_ids().into_iter().for_each(|node| cluster.restart(node));
}

pub(super) fn snapshot_all_crash(seed: u64) -> Checked {
    let mut cluster = compacting(Quality::good(), seed);
    agree(&mut cluster, 3)?;
    for _ in 0..5 {
        let count = INTERVAL / 2 + cluster.random().below(INTERVAL);
        for _ in 0..count {
            agree(&mut cluster, 3)?;
        }
        let before = agree(&mut cluster, 3)?;
        crash_and_restart_all(&mut cluster);
        let position_after = agree(&mut cluster, 3)?;
        demand!(position_after > before, "position {position_after} after {before}");
    }
    Ok(())
}

pub(super) fn snapshot_init(seed: u64) -> Checked {
    let mut cluster = compacting(Quality::good(), seed);
    for position in 1..=INTERVAL + 1 {
        demand_eq!(agree(&mut cluster, 3)?, position, "the position");
    }
    for position in [INTERVAL + 2, INTERVAL + 3] {
        crash_and_restart_all(&mut cluster);
        demand_eq!(agree(&mut cluster, 3)?, position, "the position");
    }
    Ok(())
}
