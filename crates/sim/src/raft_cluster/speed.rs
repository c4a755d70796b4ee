//! A benchmark of the simulator itself: long, fault-free runs of bare Raft cores.

use std::time::Duration;

use kontiki_raft::Config;

use super::{RaftCluster, RaftClusterConfig};
use crate::invariants::Violation;

/// The interval between proposals.
const TICK: Duration = Duration::from_millis(100);

/// Runs `hours` five-node clusters in sequence, each for one virtual hour, and returns the number
/// of commands proposed.
///
/// With `load`, a command is proposed every 100 ms. Messages have latency, disk writes do not, and
/// all properties are checked. The log is compacted every 1,000 commands.
///
/// # Errors
/// A property is violated, no leader is elected, or the leader changes.
pub fn run(seed: u64, hours: u32, load: bool) -> Result<u64, Violation> {
    let course = RaftClusterConfig::course(5);
    let raft = Config { heartbeat: HEARTBEAT, election_timeout: 4 * HEARTBEAT, ..course.raft };
    let disk = (Duration::ZERO, Duration::ZERO);
    let config =
        RaftClusterConfig { raft, disk, snapshot_every: Some(1000), count_bytes: false, ..course };
    let mut commands = 0;
    for hour in 0..u64::from(hours) {
        let mut cluster = RaftCluster::new(config.clone(), seed + hour);
        let leader = cluster.check_one_leader()?;
        commands += run_hour(&mut cluster, load)?;
        if cluster.connected_leader() != Some(leader) {
            let message = format!("{leader} did not lead for an hour");
            return Err(Violation::new("A quiet cluster keeps its leader", message));
        }
    }
    Ok(commands)
}

fn run_hour(cluster: &mut RaftCluster, load: bool) -> Result<u64, Violation> {
    if !load {
        cluster.run(HOUR)?;
        return Ok(0);
    }
    let end = cluster.now() + HOUR;
    let (mut leader, mut commands) = (None, 0);
    while cluster.now() < end {
        if leader.is_none_or(|leader| cluster.propose_unbatched(leader, &COMMAND).is_none()) {
            // The cached leader is unset or has stepped down.
            leader = cluster.connected_leader();
            if leader.is_some_and(|leader| cluster.propose_unbatched(leader, &COMMAND).is_none()) {
                leader = None;
            }
        }
        commands += u64::from(leader.is_some());
        cluster.run(TICK)?;
    }
    Ok(commands)
}

const COMMAND: [u8; 16] = [7; 16];
const HOUR: Duration = Duration::from_secs(3600);
/// A heartbeat interval typical of machines in different locations.
const HEARTBEAT: Duration = Duration::from_millis(500);
