//! Log replication scenarios, with disconnected nodes and traffic limits: BasicAgree, RPCBytes,
//! FollowerFailure, LeaderFailure, FailAgree, FailNoAgree, ConcurrentStarts, Rejoin, Backup and
//! Count.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::raft_cluster::RaftCluster;
use kontiki_types::{CollectBTree, NodeId};

use super::{ELECTION, cluster, propose, random_command, ring_node};
use crate::invariants::{Checked, Violation};

pub(super) fn basic_agree(seed: u64) -> Checked {
    let mut cluster = cluster(3, seed);
    for position in 1..=3 {
        demand_eq!(cluster.committed(position), 0, "commits before anything is proposed");
        let command = format!("{}", position * 100);
        demand_eq!(cluster.agree(&command, 3, false)?, position, "the position");
    }
    Ok(())
}

pub(super) fn rpc_bytes(seed: u64) -> Checked {
    let mut cluster = cluster(3, seed);
    cluster.agree("99", 3, false)?;
    let before = cluster.traffic().bytes;
    for index in 0..10u64 {
        let command = format!("{index}").repeat(5000);
        demand_eq!(cluster.agree(&command, 3, false)?, index + 2, "the position");
    }
    let sent = cluster.traffic().bytes - before;
    demand!(sent <= 3 * 50_000 + 50_000, "{sent} bytes for 50,000 of commands");
    Ok(())
}

pub(super) fn follower_failure(seed: u64) -> Checked {
    let mut cluster = cluster(3, seed);
    cluster.agree("101", 3, false)?;
    let leader = cluster.check_one_leader()?;
    cluster.disconnect(ring_node(leader, 1, 3));
    cluster.agree("102", 2, false)?;
    cluster.run(ELECTION)?;
    cluster.agree("103", 2, false)?;

    let leader = cluster.check_one_leader()?;
    cluster.disconnect(ring_node(leader, 1, 3));
    cluster.disconnect(ring_node(leader, 2, 3));
    let position = propose(&mut cluster, leader, "104")?;
    demand_eq!(position, 4, "the position");
    cluster.run(2 * ELECTION)?;
    demand_eq!(cluster.committed(4), 0, "commits without a majority");
    Ok(())
}

pub(super) fn leader_failure(seed: u64) -> Checked {
    let mut cluster = cluster(3, seed);
    cluster.agree("101", 3, false)?;
    let first = cluster.check_one_leader()?;
    cluster.disconnect(first);
    cluster.agree("102", 2, false)?;
    cluster.agree("103", 2, false)?;
    let second = cluster.check_one_leader()?;
    cluster.disconnect(second);
    for node in cluster.node_ids() {
        cluster.start(node, "104");
    }
    cluster.run(2 * ELECTION)?;
    demand_eq!(cluster.committed(4), 0, "commits without a majority");
    Ok(())
}

pub(super) fn fail_agree(seed: u64) -> Checked {
    let mut cluster = cluster(3, seed);
    cluster.agree("101", 3, false)?;
    let disconnected = ring_node(cluster.check_one_leader()?, 1, 3);
    cluster.disconnect(disconnected);
    cluster.agree("102", 2, false)?;
    cluster.agree("103", 2, false)?;
    cluster.run(ELECTION)?;
    cluster.agree("104", 2, false)?;
    cluster.agree("105", 2, false)?;
    cluster.connect(disconnected);
    cluster.agree("106", 3, true)?;
    cluster.run(ELECTION)?;
    cluster.agree("107", 3, true)?;
    Ok(())
}

pub(super) fn fail_no_agree(seed: u64) -> Checked {
    let mut cluster = cluster(5, seed);
    cluster.agree("10", 5, false)?;
    let leader = cluster.check_one_leader()?;
    let disconnected = [1, 2, 3].map(|steps| ring_node(leader, steps, 5));
    disconnected.iter().for_each(|&node| cluster.disconnect(node));
    let position = propose(&mut cluster, leader, "20")?;
    demand_eq!(position, 2, "the position");
    cluster.run(2 * ELECTION)?;
    demand_eq!(cluster.committed(2), 0, "commits without a majority");

    disconnected.iter().for_each(|&node| cluster.connect(node));
    let leader = cluster.check_one_leader()?;
    let position = propose(&mut cluster, leader, "30")?;
    demand!((2..=3).contains(&position), "position {position}");
    cluster.agree("1000", 5, true)?;
    Ok(())
}

pub(super) fn concurrent_starts(seed: u64) -> Checked {
    let mut cluster = cluster(3, seed);
    within_one_term(&mut cluster, |cluster, leader| {
        let Some((_, term)) = cluster.start(leader, "1") else { return Ok(false) };
        let mut positions = Vec::new();
        for index in 0..5 {
            match cluster.start(leader, &format!("{}", 100 + index)) {
                Some((position, entry_term)) if entry_term == term => positions.push(position),
                _ => return Ok(false),
            }
        }
        let mut commands = BTreeSet::new();
        for position in positions {
            match cluster.wait(position, 3, term)? {
                Some(command) => commands.insert(command),
                None => return Ok(false),
            };
        }
        let expected = (0..5).map(|index| format!("{}", 100 + index).into_bytes()).collect_btree();
        demand_eq!(commands, expected, "the commands");
        Ok(true)
    })
}

/// Runs `attempt` up to five times, until it returns `true` because the term did not change.
fn within_one_term(
    cluster: &mut RaftCluster,
    mut attempt: impl FnMut(&mut RaftCluster, NodeId) -> Result<bool, Violation>,
) -> Checked {
    for _ in 0..5 {
        let leader = cluster.check_one_leader()?;
        if attempt(cluster, leader)? {
            return Ok(());
        }
        cluster.run(Duration::from_secs(3))?;
    }
    demand!(false, "the term changed each time");
    Ok(())
}

pub(super) fn rejoin(seed: u64) -> Checked {
    let mut cluster = cluster(3, seed);
    cluster.agree("101", 3, true)?;
    let first = cluster.check_one_leader()?;
    cluster.disconnect(first);
    for command in ["102", "103", "104"] {
        cluster.start(first, command);
    }
    cluster.agree("103", 2, true)?;
    let second = cluster.check_one_leader()?;
    cluster.disconnect(second);
    cluster.connect(first);
    cluster.agree("104", 2, true)?;
    cluster.connect(second);
    cluster.agree("105", 3, true)?;
    Ok(())
}

fn propose_fifty(cluster: &mut RaftCluster, leader: NodeId) {
    for _ in 0..50 {
        let command = random_command(cluster);
        cluster.start(leader, &command);
    }
}

pub(super) fn backup(seed: u64) -> Checked {
    let mut cluster = cluster(5, seed);
    let command = random_command(&mut cluster);
    cluster.agree(&command, 5, true)?;
    let first = cluster.check_one_leader()?;
    let ring = |steps| ring_node(first, steps, 5);
    [2, 3, 4].into_iter().for_each(|steps| cluster.disconnect(ring(steps)));
    propose_fifty(&mut cluster, first);
    cluster.run(ELECTION / 2)?;
    cluster.disconnect(first);
    cluster.disconnect(ring(1));

    [2, 3, 4].into_iter().for_each(|steps| cluster.connect(ring(steps)));
    for _ in 0..50 {
        let command = random_command(&mut cluster);
        cluster.agree(&command, 3, true)?;
    }
    let second = cluster.check_one_leader()?;
    let other = if second == ring(2) { ring(3) } else { ring(2) };
    cluster.disconnect(other);
    propose_fifty(&mut cluster, second);
    cluster.run(ELECTION / 2)?;

    cluster.node_ids().into_iter().for_each(|node| cluster.disconnect(node));
    [first, ring(1), other].into_iter().for_each(|node| cluster.connect(node));
    for _ in 0..50 {
        let command = random_command(&mut cluster);
        cluster.agree(&command, 3, true)?;
    }
    cluster.node_ids().into_iter().for_each(|node| cluster.connect(node));
    let command = random_command(&mut cluster);
    cluster.agree(&command, 5, true)?;
    Ok(())
}

pub(super) fn count(seed: u64) -> Checked {
    let mut cluster = cluster(3, seed);
    cluster.check_one_leader()?;
    let election_requests = cluster.traffic().requests;
    demand!((1..=30).contains(&election_requests), "{election_requests} requests for an election");

    within_one_term(&mut cluster, |cluster, leader| {
        let before = cluster.traffic().requests;
        let Some((first, term)) = cluster.start(leader, "1") else { return Ok(false) };
        for index in 1..=10 {
            match cluster.start(leader, &format!("{index}")) {
                Some((position, entry_term)) if entry_term == term => {
                    demand_eq!(position, first + index, "the position");
                }
                _ => return Ok(false),
            }
        }
        for index in 0..=10 {
            if cluster.wait(first + index, 3, term)?.is_none() {
                return Ok(false);
            }
        }
        let requests = cluster.traffic().requests - before;
        demand!(requests <= (10 + 1 + 3) * 3, "{requests} requests for 11 commands");
        Ok(true)
    })?;

    let before = cluster.traffic().requests;
    cluster.run(ELECTION)?;
    let requests = cluster.traffic().requests - before;
    demand!(requests <= 3 * 20, "{requests} requests in a second without work");
    Ok(())
}
