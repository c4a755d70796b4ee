//! Crash recovery scenarios: Persist1, Persist2, Persist3 and UnreliableAgree.

use std::time::Duration;

use crate::raft_cluster::RaftCluster;

use super::{ELECTION, cluster, ring_node, unreliable};
use crate::invariants::Checked;

pub(super) fn persist1(seed: u64) -> Checked {
    let mut cluster = cluster(3, seed);
    cluster.agree("11", 3, true)?;
    let nodes = cluster.node_ids();
    nodes.iter().for_each(|&node| cluster.crash(node));
    nodes.iter().for_each(|&node| cluster.restart(node));
    cluster.agree("12", 3, true)?;

    let leader = cluster.check_one_leader()?;
    cluster.restart(leader);
    cluster.agree("13", 3, true)?;

    let leader = cluster.check_one_leader()?;
    cluster.crash(leader);
    let position = cluster.agree("14", 2, true)?;
    cluster.restart(leader);
    let end = cluster.now() + Duration::from_secs(5);
    let caught_up = cluster.run_until(end, |cluster| cluster.committed(position) == 3)?;
    demand!(caught_up, "the restarted leader does not catch up");

    let follower = ring_node(cluster.check_one_leader()?, 1, 3);
    cluster.crash(follower);
    cluster.agree("15", 2, true)?;
    cluster.restart(follower);
    cluster.agree("16", 3, true)?;
    Ok(())
}

pub(super) fn persist2(seed: u64) -> Checked {
    let mut cluster = cluster(5, seed);
    for round in 0..5 {
        let command = |index| format!("{}", 10 * (round + 1) + index);
        cluster.agree(&command(0), 5, true)?;
        let leader = cluster.check_one_leader()?;
        let ring = |steps| ring_node(leader, steps, 5);
        [1, 2].into_iter().for_each(|steps| cluster.crash(ring(steps)));
        cluster.agree(&command(1), 3, true)?;
        [0, 3, 4].into_iter().for_each(|steps| cluster.crash(ring(steps)));
        [1, 2].into_iter().for_each(|steps| cluster.restart(ring(steps)));
        cluster.run(ELECTION)?;
        cluster.restart(ring(3));
        cluster.agree(&command(2), 3, true)?;
        [4, 0].into_iter().for_each(|steps| cluster.restart(ring(steps)));
    }
    cluster.agree("1000", 5, true)?;
    Ok(())
}

pub(super) fn persist3(seed: u64) -> Checked {
    let mut cluster = cluster(3, seed);
    cluster.agree("101", 3, true)?;
    let leader = cluster.check_one_leader()?;
    let (follower, stale) = (ring_node(leader, 1, 3), ring_node(leader, 2, 3));
    cluster.disconnect(stale);
    cluster.agree("102", 2, true)?;
    cluster.crash(leader);
    cluster.crash(follower);
    cluster.connect(stale);
    cluster.restart(leader);
    cluster.agree("103", 2, true)?;
    cluster.restart(follower);
    cluster.agree("104", 3, true)?;
    Ok(())
}

/// Proposes `commands` and waits until each is applied on some node, retrying for up to 10 s.
fn agree_on_all(cluster: &mut RaftCluster, commands: &[String]) -> Checked {
    let end = cluster.now() + Duration::from_secs(10);
    let mut pending = commands.to_vec();
    while !pending.is_empty() {
        demand!(cluster.now() < end, "{pending:?} were not agreed upon");
        let Some(leader) = cluster.connected_leader() else {
            cluster.run(Duration::from_millis(50))?;
            continue;
        };
        let started: Vec<_> = pending
            .iter()
            .filter_map(|command| Some((command.clone(), cluster.start(leader, command)?.0)))
            .collect();
        let is_committed = |cluster: &RaftCluster, (command, position): &(String, u64)| {
            cluster.command(*position).as_deref() == Some(command.as_bytes())
        };
        let until = cluster.now() + Duration::from_secs(2);
        cluster.run_until(until, |cluster| {
            started.iter().all(|proposal| is_committed(cluster, proposal))
        })?;
        for proposal in started.iter().filter(|proposal| is_committed(cluster, proposal)) {
            pending.retain(|command| *command != proposal.0);
        }
    }
    Ok(())
}

pub(super) fn unreliable_agree(seed: u64) -> Checked {
    let mut cluster = unreliable(5, seed);
    for round in 1..50 {
        let commands: Vec<_> = (0..5).map(|index| format!("{}", 100 * round + index)).collect();
        agree_on_all(&mut cluster, &commands)?;
    }
    cluster.network().set_quality(crate::network::Quality::good());
    cluster.agree("100", 5, true)?;
    Ok(())
}
