//! Bootstrap from one configuration, with late starts, slow polls, crashes and lost disks.
//!
//! Each step of a node is a single poll, so the answers of one round stem from different moments.
//! The property is that a cluster which has had a majority, and may thus hold acknowledged writes,
//! is never followed by a second one while any of its nodes survives.

use std::collections::{BTreeMap, BTreeSet};

use kontiki_replica::discovery::{
    Discovery, DiscoveryStep, InitialLayout, PeerStatus, Registration, Round,
};
use kontiki_types::{CollectBTree, Incarnation, NodeId};

use crate::invariants::{Checked, Violation};
use crate::random::{Random, mix};

/// The bootstrap scenario.
#[derive(Clone, Copy, Debug)]
pub struct Bootstrap {
    /// The configured number of nodes.
    pub nodes: u64,
}

/// The number of steps with faults, and the number allowed for finishing without them.
const FAULTY_STEPS: usize = 400;
const QUIET_STEPS: usize = 2000;

/// A cluster, identified by the incarnations of its initial members.
type Cluster = BTreeMap<NodeId, Incarnation>;

struct Node {
    incarnation: Incarnation,
    /// The cluster that the disk is formatted for.
    cluster: Option<Cluster>,
    /// The running process: its discovery, and its round so far.
    process: Option<(Discovery, Round)>,
}

struct World {
    layout: InitialLayout,
    nodes: BTreeMap<NodeId, Node>,
    random: Random,
    /// The clusters of which a majority was running at some time.
    established: BTreeSet<Cluster>,
}

impl Bootstrap {
    /// Runs the scenario.
    ///
    /// # Errors
    /// A second cluster is created, or none although no disk was lost.
    pub fn run(&self, seed: u64) -> Checked {
        let ids: Vec<NodeId> = (1..=self.nodes).map(NodeId).collect();
        let mut world = World {
            layout: InitialLayout {
                nodes: ids.iter().copied().collect_btree(),
                groups: 1,
                replicas: None,
            },
            nodes: BTreeMap::new(),
            random: Random::new(seed),
            established: BTreeSet::new(),
        };
        ids.iter().for_each(|&id| world.replace_disk(id));
        let loses_disks = world.random.chance(700);
        // A paused node holds stale answers while the others move on.
        let mut paused = None;
        for _ in 0..FAULTY_STEPS {
            let id = ids[world.random.below(self.nodes) as usize];
            match world.random.below(100) {
                0 => world.node(id).process = None,
                1..4 if loses_disks => world.replace_disk(id),
                4..8 => paused = Some(id),
                _ if paused == Some(id) => {}
                _ => world.step(id)?,
            }
        }
        ids.iter().cycle().take(QUIET_STEPS).try_for_each(|&id| world.step(id))?;
        let clusters: BTreeSet<_> = world.nodes.values().map(|node| &node.cluster).collect_btree();
        if !loses_disks && (clusters.len() != 1 || clusters.contains(&None)) {
            return Err(Violation::new("All nodes end up in one cluster", format!("{clusters:?}")));
        }
        Ok(())
    }
}

impl World {
    fn node(&mut self, id: NodeId) -> &mut Node {
        self.nodes.get_mut(&id).expect("a configured node")
    }

    fn replace_disk(&mut self, id: NodeId) {
        let incarnation = Incarnation(self.random.number());
        self.nodes.insert(id, Node { incarnation, cluster: None, process: None });
    }

    /// Starts a node, lets it poll one peer, or lets it decide at the end of a round.
    fn step(&mut self, id: NodeId) -> Checked {
        let (layout, incarnation) = (self.layout.clone(), self.node(id).incarnation);
        let start = || (Discovery::new(id, incarnation, layout.clone()), Round::new());
        let (mut discovery, mut round) = self.node(id).process.take().unwrap_or_else(start);
        let unpolled = layout.nodes.iter().filter(|peer| **peer != id && !round.contains_key(peer));
        let unpolled: Vec<NodeId> = unpolled.copied().collect();
        if self.node(id).cluster.is_none() {
            if let Some(&peer) = self.random.pick(&unpolled) {
                round.insert(peer, self.answer(peer, id, incarnation));
            } else {
                let round = std::mem::take(&mut round);
                self.node(id).cluster = match discovery.step(round.clone()) {
                    DiscoveryStep::Wait(_) => None,
                    DiscoveryStep::Bootstrap => Some(self.bootstrap((id, incarnation), &round)?),
                    DiscoveryStep::Adopt(peer) | DiscoveryStep::Join(peer) => {
                        self.node(peer).cluster.clone()
                    }
                };
            }
        }
        self.node(id).process = Some((discovery, round));
        self.record_majorities();
        Ok(())
    }

    fn answer(&self, peer: NodeId, id: NodeId, incarnation: Incarnation) -> PeerStatus {
        match &self.nodes[&peer] {
            Node { process: None, .. } => PeerStatus::Unreachable(String::new()),
            Node { cluster: None, incarnation, .. } => {
                PeerStatus::Empty { incarnation: *incarnation, layout: self.layout.clone() }
            }
            Node { cluster: Some(cluster), .. } => PeerStatus::Member {
                cluster: cluster.values().fold(0, |hash, member| mix(hash, member.0)),
                known_nodes: cluster.len(),
                registration: match cluster[&id] == incarnation {
                    true => Registration::InitialMember,
                    false => Registration::Down,
                },
            },
        }
    }

    /// Returns the cluster that a node creates from a round.
    fn bootstrap(&self, me: (NodeId, Incarnation), round: &Round) -> Result<Cluster, Violation> {
        let peers = round.iter().filter_map(|(id, status)| match status {
            PeerStatus::Empty { incarnation, .. } => Some((*id, *incarnation)),
            _ => None,
        });
        let cluster: Cluster = peers.chain([me]).collect_btree();
        let mut surviving = self.nodes.values().filter_map(|node| node.cluster.as_ref());
        // A cluster that can never reach a majority is harmless.
        match surviving.find(|old| **old != cluster && self.established.contains(*old)) {
            Some(old) if self.could_have_majority(&cluster) => Err(Violation::new(
                "No cluster is bootstrapped beside one that may hold data",
                format!("{cluster:?} beside {old:?}"),
            )),
            _ => Ok(cluster),
        }
    }

    /// Returns whether a majority of a cluster's members has joined it, or still can.
    fn could_have_majority(&self, cluster: &Cluster) -> bool {
        let is_free = |(id, node): &(&NodeId, &Node)| {
            cluster[id] == node.incarnation && node.cluster.as_ref().is_none_or(|it| it == cluster)
        };
        2 * self.nodes.iter().filter(is_free).count() > self.nodes.len()
    }

    fn record_majorities(&mut self) {
        for cluster in self.nodes.values().filter_map(|node| node.cluster.as_ref()) {
            let votes = |(id, node): &(&NodeId, &Node)| {
                node.process.is_some()
                    && node.cluster.as_ref() == Some(cluster)
                    && cluster[id] == node.incarnation
            };
            if 2 * self.nodes.iter().filter(votes).count() > self.nodes.len() {
                self.established.insert(cluster.clone());
            }
        }
    }
}
