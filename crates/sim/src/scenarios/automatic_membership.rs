//! Automatic membership under load: lost disks, crashes during readmission, an impostor, and growth
//! from three nodes to five, all without an operator.
//!
//! The scenario plays the part of a node's discovery and placement tasks, with the same decision
//! functions.

use std::collections::BTreeMap;
use std::time::Duration;

use kontiki_replica::GroupConfig;
use kontiki_replica::discovery::{
    Discovery, DiscoveryStep, InitialLayout, PeerStatus, Registration,
};
use kontiki_replica::placement::{Placing, place, readmission, unsharded_nodes};
use kontiki_routing::ChangeKind;
use kontiki_shard::balance::PlacementPolicy;
use kontiki_types::{CollectBTree, GroupId, Incarnation, NodeId};
use kontiki_wal::disk::Crash;

use super::Load;
use crate::invariants::{Checked, Violation};
use crate::store_cluster::{StoreCluster, StoreConfig};

/// The automatic membership scenario.
#[derive(Clone, Copy, Debug)]
pub struct AutomaticMembership {
    /// The number of data groups, or 0 for a single group, which then also grows to five nodes.
    pub shards: u32,
}

/// The interval between passes of discovery and placement.
const PASS_INTERVAL: Duration = Duration::from_millis(100);

/// The time within which all nodes must be voters after the last fault.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(30);

struct World {
    cluster: StoreCluster,
    load: Load,
    /// The configured nodes.
    members: Vec<NodeId>,
    /// The nodes that run on an empty disk.
    empty: BTreeMap<NodeId, Discovery>,
    /// Each group's change in progress, with its leader and its ticket.
    changes: BTreeMap<GroupId, (NodeId, ChangeKind, u64)>,
}

impl AutomaticMembership {
    /// Runs the scenario.
    ///
    /// # Errors
    /// A property is violated.
    pub fn run(&self, seed: u64) -> Checked {
        let group = GroupConfig { log_keep_bytes: 16 << 10, ..GroupConfig::default() };
        let spares = if self.shards == 0 { 2 } else { 0 };
        let config = StoreConfig { group, spares, shards: self.shards, ..StoreConfig::default() };
        let mut cluster = StoreCluster::new(config, seed);
        let mut members = cluster.node_ids();
        let spares = members.split_off(3);
        spares.iter().for_each(|&spare| cluster.crash(spare, Crash::LoseAll));
        cluster.run(Duration::from_secs(1))?;
        let load = Load::new(&mut cluster, 4);
        let mut world =
            World { cluster, load, members, empty: BTreeMap::new(), changes: BTreeMap::new() };
        world.run(Duration::from_secs(1))?;
        world.check_impostors_wait()?;
        world.lose_disks(1)?;
        if !spares.is_empty() {
            world.members.extend(&spares);
            spares.iter().for_each(|&spare| world.replace_disk(spare));
            world.converge()?;
            world.lose_disks(2)?;
        }
        let World { mut cluster, mut load, members, .. } = world;
        load.finish(&mut cluster, Duration::from_secs(20))?;
        load.verify(&mut cluster, members[0], u64::MAX)?;
        cluster.check_states_agree()
    }
}

impl World {
    /// Replaces the disks of random nodes, and disturbs their return with a crash or another loss.
    fn lose_disks(&mut self, count: usize) -> Checked {
        let first = self.cluster.random().below(self.members.len() as u64) as usize;
        let lost: Vec<NodeId> =
            self.members.iter().copied().cycle().skip(first).take(count).collect();
        lost.iter().for_each(|&node| self.replace_disk(node));
        let delay = self.cluster.random().time(Duration::from_secs(2), Duration::from_secs(3));
        self.run(delay)?;
        let victim = self.members[self.cluster.random().below(self.members.len() as u64) as usize];
        if lost.contains(&victim) {
            self.replace_disk(victim);
        } else {
            let crash = Crash::Seed(self.cluster.random().number());
            self.cluster.crash(victim, crash);
            self.run(delay / 4)?;
            self.start(victim)?;
        }
        self.converge()
    }

    fn replace_disk(&mut self, node: NodeId) {
        self.cluster.crash(node, Crash::LoseAll);
        self.cluster.wipe(node);
        self.empty.insert(node, self.discovery(node));
    }

    fn discovery(&self, node: NodeId) -> Discovery {
        let nodes = self.members.iter().copied().collect_btree();
        Discovery::new(node, Incarnation(0), InitialLayout { nodes, groups: 1, replicas: None })
    }

    fn start(&mut self, node: NodeId) -> Checked {
        self.cluster.start(node).map_err(|error| Violation::new("A node starts", error))
    }

    /// Checks that a second process with the id of a running node would not join.
    fn check_impostors_wait(&self) -> Checked {
        self.members.iter().try_for_each(|&node| match self.poll(node, &mut self.discovery(node)) {
            DiscoveryStep::Wait(_) => Ok(()),
            step => Err(Violation::new("No live node is displaced", format!("{node}: {step:?}"))),
        })
    }

    fn converge(&mut self) -> Checked {
        let end = self.cluster.now() + CONVERGENCE_TIMEOUT;
        while let Some(group) = self.cluster.groups().into_iter().find(|it| !self.is_complete(*it))
        {
            if self.cluster.now() >= end {
                let leader = self.cluster.leader_of(group);
                let membership =
                    leader.and_then(|leader| self.cluster.membership_of(group, leader));
                let message = format!("{group}, led by {leader:?}, has {membership:?}");
                return Err(Violation::new("Every configured node becomes a voter", message));
            }
            self.run(PASS_INTERVAL)?;
        }
        // As the readiness probe does, let the last membership entry reach all replicas.
        self.run(Duration::from_secs(1))
    }

    fn is_complete(&self, group: GroupId) -> bool {
        let leader = self.cluster.leader_of(group);
        let membership = leader.and_then(|leader| self.cluster.membership_of(group, leader));
        let votes = |node: &NodeId| {
            let mut voters = membership.iter().flat_map(|membership| &membership.voters);
            voters.any(|it| it.node == *node && it.incarnation == self.cluster.incarnation(*node))
        };
        self.empty.is_empty() && self.members.iter().all(votes)
    }

    fn run(&mut self, time: Duration) -> Checked {
        let end = self.cluster.now() + time;
        while self.cluster.now() < end {
            self.load.run(&mut self.cluster, PASS_INTERVAL)?;
            self.changes.retain(|_, (leader, ..)| self.cluster.is_running(*leader));
            self.discover()?;
            self.cluster.groups().into_iter().for_each(|group| self.reconcile(group));
        }
        Ok(())
    }

    fn discover(&mut self) -> Checked {
        for (node, mut discovery) in self.empty.clone() {
            match self.poll(node, &mut discovery) {
                DiscoveryStep::Wait(_) => drop(self.empty.insert(node, discovery)),
                DiscoveryStep::Join(_) => {
                    self.empty.remove(&node);
                    self.cluster
                        .format(node)
                        .map_err(|error| Violation::new("A disk is formatted", error))?;
                    self.start(node)?;
                }
                step => {
                    let property = "An emptied node joins under a new identity";
                    return Err(Violation::new(property, format!("{node}: {step:?}")));
                }
            }
        }
        Ok(())
    }

    fn poll(&self, node: NodeId, discovery: &mut Discovery) -> DiscoveryStep {
        let answer = |peer: NodeId| match self.cluster.known_nodes(peer) {
            Some(known) => PeerStatus::Member {
                cluster: 1,
                known_nodes: known.iter().filter(|(it, _)| self.members.contains(&it.id)).count(),
                registration: match known.iter().find(|(info, _)| info.id == node) {
                    Some((_, true)) => Registration::Alive,
                    Some((_, false)) => Registration::Down,
                    None => Registration::Unknown,
                },
            },
            None if self.empty.contains_key(&peer) => PeerStatus::Empty {
                incarnation: Incarnation(0),
                layout: InitialLayout {
                    nodes: self.members.iter().copied().collect_btree(),
                    groups: 1,
                    replicas: None,
                },
            },
            None => PeerStatus::Unreachable(String::new()),
        };
        let peers = self.members.iter().filter(|peer| **peer != node);
        discovery.step(peers.map(|&peer| (peer, answer(peer))).collect_btree())
    }

    /// Starts the next change of a group, as its leader's placement task would.
    fn reconcile(&mut self, group: GroupId) {
        let Some(leader) = self.cluster.leader_of(group) else { return };
        let status = self.cluster.status_of(group, leader);
        let Some((status, nodes)) = status.zip(self.cluster.known_nodes(leader)) else { return };
        let alive = nodes.iter().filter(|(_, is_alive)| *is_alive);
        let policy = PlacementPolicy {
            nodes: alive.map(|(info, _)| (info.id, String::new())).collect_btree(),
            replicas: Some(self.members.len()),
            ..PlacementPolicy::default()
        };
        let voters = status.raft.membership.voters.iter().map(|voter| voter.node).collect();
        let desired = unsharded_nodes(voters, &policy);
        let next = readmission(&status.raft, &nodes)
            .map_or_else(|| place(&status.raft, &desired, None, &nodes), Placing::Change);
        let Placing::Change(kind) = next else { return };
        let is_blocked = self.changes.get(&group).is_some_and(|&(at, running, ticket)| {
            let is_superseded = running != kind && running.node() == kind.node();
            at == leader && self.cluster.changed(ticket).is_none() && !is_superseded
        });
        if !is_blocked {
            self.changes.insert(group, (leader, kind, self.cluster.change_of(group, leader, kind)));
        }
    }
}
