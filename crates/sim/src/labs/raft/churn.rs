//! Churn scenarios, in which three clients propose while nodes disconnect, crash and restart:
//! ReliableChurn and UnreliableChurn.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::network::Quality;
use crate::raft_cluster::RaftCluster;
use kontiki_types::{CollectBTree, Instant};

use super::{cluster, random_command, random_millis, unreliable};
use crate::invariants::Checked;

/// A client that proposes at every node, then checks whether its command commits at the returned
/// position.
struct Client {
    pending: Option<(String, u64, Instant)>,
    paused_until: Instant,
    /// The commands that it saw committed.
    committed: Vec<String>,
}

impl Client {
    fn step(&mut self, cluster: &mut RaftCluster) {
        let now = cluster.now();
        if let Some((command, position, until)) = self.pending.take() {
            match cluster.command(position) {
                Some(committed) if committed == command.as_bytes() => self.committed.push(command),
                None if now < until => self.pending = Some((command, position, until)),
                Some(_) | None => self.paused_until = now + random_millis(cluster, 40),
            }
        } else if self.paused_until <= now {
            let command = random_command(cluster);
            let nodes = cluster.node_ids();
            let started = nodes.into_iter().filter_map(|node| cluster.start(node, &command)).last();
            match started {
                Some((position, _)) => {
                    let timeout = [10, 20, 50, 100, 200][cluster.random().below(5) as usize];
                    let until = now + Duration::from_millis(timeout);
                    self.pending = Some((command, position, until));
                }
                None => {
                    self.paused_until =
                        now + Duration::from_millis(79) + random_millis(cluster, 100)
                }
            }
        }
    }
}

fn churn(mut cluster: RaftCluster) -> Checked {
    let idle = |_| Client { pending: None, paused_until: Instant(0), committed: Vec::new() };
    let mut clients: Vec<Client> = (0..3).map(idle).collect();
    let nodes = cluster.node_ids();
    // The churn may never leave a majority, so first commit something that it could lose.
    let deadline = cluster.now() + Duration::from_secs(10);
    while clients.iter().all(|client| client.committed.is_empty()) {
        demand!(cluster.now() < deadline, "nothing was committed at all");
        clients.iter_mut().for_each(|client| client.step(&mut cluster));
        cluster.run(Duration::from_millis(1))?;
    }
    for _ in 0..20 {
        let random_node = |cluster: &mut RaftCluster| nodes[cluster.random().below(5) as usize];
        if cluster.random().chance(200) {
            let node = random_node(&mut cluster);
            cluster.disconnect(node);
        }
        if cluster.random().chance(500) {
            let node = random_node(&mut cluster);
            if !cluster.is_running(node) {
                cluster.restart(node);
            }
            cluster.connect(node);
        }
        if cluster.random().chance(200) {
            let node = random_node(&mut cluster);
            cluster.crash(node);
        }
        let end = cluster.now() + Duration::from_millis(700);
        while cluster.now() < end {
            clients.iter_mut().for_each(|client| client.step(&mut cluster));
            cluster.run(Duration::from_millis(1))?;
        }
    }
    cluster.run(Duration::from_secs(1))?;
    cluster.network().set_quality(Quality::good());
    for &node in &nodes {
        if !cluster.is_running(node) {
            cluster.restart(node);
        }
        cluster.connect(node);
    }
    let last = random_command(&mut cluster);
    let last = cluster.agree(&last, 5, true)?;
    let log: BTreeSet<_> =
        (1..=last).filter_map(|position| cluster.command(position)).collect_btree();
    for command in clients.into_iter().flat_map(|client| client.committed) {
        demand!(log.contains(command.as_bytes()), "{command} was committed and is gone");
    }
    Ok(())
}

pub(super) fn reliable_churn(seed: u64) -> Checked {
    churn(cluster(5, seed))
}

pub(super) fn unreliable_churn(seed: u64) -> Checked {
    churn(unreliable(5, seed))
}
