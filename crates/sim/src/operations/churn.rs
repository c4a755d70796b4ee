//! Generated membership changes and restarts in quick succession, during a rolling upgrade.
//!
//! The nodes differ in how much log they keep. A new replica may thus get an old snapshot from one
//! leader, and the whole log from the next, while its slow installation is still running.

use std::time::Duration;

use kontiki_replica::GroupConfig;
use kontiki_routing::ChangeKind;
use kontiki_types::{ClusterVersion, NodeId};
use kontiki_wal::disk::Crash;

use crate::invariants::{Checked, Violation};
use crate::scenarios::PREVIOUS_VERSION;
use crate::store_cluster::{Call, StoreCluster, StoreConfig};

const SCRIPT: &str = "return redis.call('SET', KEYS[1], ARGV[1])";
const STEPS: usize = 120;
const STEP_MAX: Duration = Duration::from_millis(150);
const CATCH_UP_WITHIN: Duration = Duration::from_secs(15);
const SPARES: [NodeId; 2] = [NodeId(4), NodeId(5)];

pub(crate) fn run(seed: u64) -> Checked {
    let group = GroupConfig { log_keep_bytes: 64 << 10, ..GroupConfig::default() };
    let config = StoreConfig {
        spares: SPARES.len() as u64,
        group,
        newest: PREVIOUS_VERSION,
        ..StoreConfig::default()
    };
    let job_time_max = config.raft.election_timeout * 6;
    let pause = config.raft.election_timeout * 2;
    let mut cluster = StoreCluster::new(config, seed);
    cluster.set_job_time_max(job_time_max);
    for node in cluster.node_ids() {
        if cluster.random().chance(500) {
            cluster.restart_with_log_retention(node, u64::MAX >> 8)?;
        }
    }
    let writer = cluster.client(NodeId(1));
    for step in 0..STEPS {
        // A snapshot grows stale until a large write has the log compacted past it.
        let value = "x".repeat(if step % 40 == 5 { 96 << 10 } else { 10 });
        cluster.call(writer, &Call::new(&["EVAL", SCRIPT, "1", "key", &value]));
        change_something(&mut cluster)?;
        let time = cluster.random().time(Duration::ZERO, STEP_MAX);
        // Most leader changes matter only during an installation.
        cluster.watch_for_installs(true);
        if cluster.run_until(cluster.now() + time, |it| !it.take_installing().is_empty())? {
            // A leader that is adding a replica refuses to transfer its leadership, and a restart
            // would discard its snapshot.
            cluster.leader().into_iter().for_each(|leader| cluster.pause(leader, pause));
            cluster.run(pause)?;
        }
    }
    cluster.set_job_time_max(Duration::ZERO);
    let end = cluster.now() + CATCH_UP_WITHIN;
    if !cluster.run_until(end, |cluster| have_voters_caught_up(cluster) == Some(true))? {
        let message = format!("the voters do not catch up within {CATCH_UP_WITHIN:?}");
        return Err(Violation::new("Liveness", message));
    }
    cluster.check_states_agree()
}

/// Adds or removes a spare, transfers the leadership, or restarts some nodes. The leader may refuse.
fn change_something(cluster: &mut StoreCluster) -> Checked {
    let Some(leader) = cluster.leader() else { return Ok(()) };
    let spare = SPARES[cluster.random().below(SPARES.len() as u64) as usize];
    let change = match cluster.random().below(16) {
        0 => {
            let mut nodes = cluster.node_ids();
            nodes.retain(|_| cluster.random().chance(600));
            return nodes.into_iter().try_for_each(|node| restart(cluster, node));
        }
        1..7 => ChangeKind::Add(spare, cluster.incarnation(spare)),
        7..13 => ChangeKind::Remove(spare),
        _ => ChangeKind::Transfer(NodeId(cluster.random().between(1, 3))),
    };
    cluster.change(leader, change);
    Ok(())
}

/// Cuts a node's power, and starts it with the newest release.
fn restart(cluster: &mut StoreCluster, node: NodeId) -> Checked {
    cluster.crash(node, Crash::LoseAll);
    cluster.set_version(node, ClusterVersion::NEWEST);
    cluster.start(node).map_err(|error| Violation::new("A node starts", error))
}

fn have_voters_caught_up(cluster: &StoreCluster) -> Option<bool> {
    let raft = cluster.status(cluster.leader()?)?.raft;
    Some(raft.membership.voters.iter().all(|it| cluster.applied(it.node) == Some(raft.last.index)))
}
