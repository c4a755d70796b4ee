//! Cluster discovery: the decision of a node with an empty data directory.
//!
//! The node polls all configured nodes in rounds. It joins a cluster if any of them is a member,
//! and bootstraps one only if all of them are empty. No timeout ever leads to either.
//!
//! Invariants (rule "who may vote")
//! - Bootstrapping needs two consecutive rounds with the same answers. All nodes were then empty at
//!   one instant between the rounds, so no cluster held data. One round is not enough: between two
//!   of its answers, a cluster could form and one of its nodes could lose its disk.
//! - A node takes over a known id only if no member is in contact with the id's previous owner, and
//!   either a majority of the nodes still have their directories or every group is available.
//! - A node with a stale directory never bootstraps, and joins only if every group is available
//!   without it. Until then, that directory may hold the last copy of some keys.

use std::collections::{BTreeMap, BTreeSet};

use kontiki_types::{Incarnation, NodeId};

const RECOVERY_ADVICE: &str = "Start the other nodes on their own data directories. If those are \
    lost, recover with `kontiki recover-with-loss`";

/// The settings on which all initial members must agree.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InitialLayout {
    /// The initial members. Empty for a node with a stale directory.
    pub nodes: BTreeSet<NodeId>,
    /// The number of data groups.
    pub groups: usize,
    /// The replication factor, or `None` for the default.
    pub replicas: Option<usize>,
}

/// A node's answer in one round.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerStatus {
    /// There was no answer. The text names the address and the reason.
    Unreachable(String),
    /// The node's directory is empty.
    Empty {
        /// The incarnation that the directory will have.
        incarnation: Incarnation,
        /// The node's settings.
        layout: InitialLayout,
    },
    /// The node belongs to a cluster.
    Member {
        /// The cluster id.
        cluster: u64,
        /// The number of nodes that it knows, including itself.
        known_nodes: usize,
        /// Its record of the polling node's id.
        registration: Registration,
    },
}

/// A member's record of a node id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Registration {
    /// The id is unused.
    Unknown,
    /// The polling node's own incarnation is an initial member.
    InitialMember,
    /// The id belongs to a node that is unreachable.
    Down,
    /// The id belongs to a node that is alive.
    Alive,
}

/// The outcome of a round.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DiscoveryStep {
    /// Poll again. The text is the reason, for the log.
    Wait(String),
    /// Create a cluster from the incarnations of this round.
    Bootstrap,
    /// Copy the initial configuration from this node, which has finished bootstrapping.
    Adopt(NodeId),
    /// Join the cluster of this node, without any replica.
    Join(NodeId),
}

/// The answers of one round.
pub type Round = BTreeMap<NodeId, PeerStatus>;

/// The discovery state of one node.
#[derive(Clone, Debug)]
pub struct Discovery {
    id: NodeId,
    incarnation: Incarnation,
    layout: InitialLayout,
    previous: Option<Round>,
    is_stale: bool,
    is_available: bool,
    /// The nodes that have answered as members. One that is not configured drops out of the rounds
    /// when it stops, but its cluster still exists.
    members: BTreeSet<NodeId>,
}

impl Discovery {
    /// Starts discovery for a node whose incarnation is already durable.
    pub fn new(id: NodeId, incarnation: Incarnation, layout: InitialLayout) -> Self {
        let (previous, members) = (None, BTreeSet::new());
        Self { id, incarnation, layout, previous, is_stale: false, is_available: false, members }
    }

    /// Records that the node's directory is a stale copy, which joining will replace.
    pub fn set_stale(&mut self) {
        self.is_stale = true;
    }

    /// Sets whether a member has reported, during the next round, that every group is available.
    pub fn set_available(&mut self, is_available: bool) {
        self.is_available = is_available;
    }

    /// Evaluates a round, which must have begun after the previous one ended. It has an answer for
    /// each other configured node, and may have one from this node's own configured address.
    pub fn step(&mut self, mut round: Round) -> DiscoveryStep {
        let previous = self.previous.take();
        match round.remove(&self.id) {
            None | Some(PeerStatus::Unreachable(_)) => {}
            Some(PeerStatus::Empty { incarnation, .. }) if incarnation == self.incarnation => {}
            Some(_) => return self.id_is_taken(),
        }
        let members = round.iter().filter(|(_, it)| matches!(it, PeerStatus::Member { .. }));
        self.members.extend(members.map(|(id, _)| *id));
        match self.join_step(&round) {
            Some(step) if !self.is_stale || self.is_available => return step,
            _ if self.is_stale => {
                return DiscoveryStep::Wait(format!(
                    "waiting to rejoin: the data directory is a stale copy, and some group has no \
                     majority without it. {RECOVERY_ADVICE}"
                ));
            }
            _ => {}
        }
        if let Some(reason) = self.bootstrap_obstacle(&round) {
            return DiscoveryStep::Wait(format!("waiting to bootstrap: {reason}"));
        }
        if round.is_empty() || previous.as_ref() == Some(&round) {
            return DiscoveryStep::Bootstrap;
        }
        self.previous = Some(round);
        DiscoveryStep::Wait("waiting to bootstrap: confirming that all nodes are empty".to_owned())
    }

    /// Returns the next step if a cluster exists.
    fn join_step(&self, round: &Round) -> Option<DiscoveryStep> {
        let members = round.iter().filter_map(|(id, status)| match status {
            PeerStatus::Member { cluster, known_nodes, registration } => {
                Some((*id, *cluster, *known_nodes, *registration))
            }
            _ => None,
        });
        let members: Vec<_> = members.collect();
        let &(first, cluster, ..) = members.first()?;
        let find = |wanted| members.iter().find(|member| member.3 == wanted);
        if let Some((other, ..)) = members.iter().find(|member| member.1 != cluster) {
            return Some(DiscoveryStep::Wait(format!(
                "waiting to join: nodes {first} and {other} belong to different clusters"
            )));
        }
        if let Some(&(id, ..)) = find(Registration::InitialMember) {
            return Some(DiscoveryStep::Adopt(id));
        }
        if find(Registration::Alive).is_some() {
            return Some(self.id_is_taken());
        }
        let known_nodes = members.iter().map(|member| member.2).max().unwrap_or_default();
        let responding = members.len();
        if find(Registration::Down).is_none() || self.is_available || 2 * responding > known_nodes {
            return Some(DiscoveryStep::Join(first));
        }
        let missing: String =
            unreachable(round).iter().flat_map(|node| ["; cannot reach ", node]).collect();
        Some(DiscoveryStep::Wait(format!(
            "waiting to rejoin: only {responding} of {known_nodes} nodes respond with their \
             data{missing}. {RECOVERY_ADVICE}"
        )))
    }

    fn bootstrap_obstacle(&self, round: &Round) -> Option<String> {
        if !self.layout.nodes.contains(&self.id) {
            return Some(format!("node {} is not an initial member, so it can only join", self.id));
        }
        let missing = unreachable(round);
        if !missing.is_empty() {
            return Some(format!("cannot reach {}", missing.join(", ")));
        }
        if let Some(id) = self.members.iter().find(|id| !round.contains_key(id)) {
            return Some(format!("node {id} has answered as a member of an existing cluster"));
        }
        round.iter().find_map(|(id, status)| {
            let PeerStatus::Empty { layout, .. } = status else { return None };
            if layout.nodes.is_empty() {
                return Some(format!("node {id} has a stale data directory. {RECOVERY_ADVICE}"));
            }
            let differences = [
                (layout.nodes != self.layout.nodes, "set of initial members"),
                (layout.groups != self.layout.groups, "number of groups"),
                (layout.replicas != self.layout.replicas, "number of replicas"),
            ];
            let (_, setting) = differences.into_iter().find(|(differs, _)| *differs)?;
            Some(format!("node {id} is configured with a different {setting}"))
        })
    }

    fn id_is_taken(&self) -> DiscoveryStep {
        let id = self.id;
        DiscoveryStep::Wait(format!(
            "waiting to join: node {id} is alive on a different data directory"
        ))
    }
}

fn unreachable(round: &Round) -> Vec<String> {
    let describe = |(id, status): (&NodeId, &PeerStatus)| match status {
        PeerStatus::Unreachable(reason) => Some(format!("node {id} at {reason}")),
        _ => None,
    };
    round.iter().filter_map(describe).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn layout(groups: usize) -> InitialLayout {
        InitialLayout { nodes: (1..=3).map(NodeId).collect(), groups, replicas: None }
    }

    fn empty(incarnation: u64) -> PeerStatus {
        PeerStatus::Empty { incarnation: Incarnation(incarnation), layout: layout(1) }
    }

    fn member(cluster: u64, registration: Registration) -> PeerStatus {
        PeerStatus::Member { cluster, known_nodes: 3, registration }
    }

    fn down() -> PeerStatus {
        PeerStatus::Unreachable("host:1 (refused)".to_owned())
    }

    /// Returns node 1's step after these answers of nodes 2 and 3.
    fn last_step(rounds: &[[PeerStatus; 2]]) -> String {
        let mut discovery = Discovery::new(NodeId(1), Incarnation(1), layout(1));
        let steps =
            rounds.iter().map(|it| discovery.step((2..).map(NodeId).zip(it.clone()).collect()));
        format!("{:?}", steps.collect::<Vec<_>>().pop().unwrap())
    }

    #[test]
    fn bootstraps_only_after_two_equal_rounds() {
        let all = || [empty(2), empty(3)];
        assert_eq!(last_step(&[all(), all()]), "Bootstrap");
        assert!(last_step(&[all(), [empty(2), empty(4)]]).contains("confirming"));
        assert!(last_step(&[all(), [empty(2), down()], all()]).contains("confirming"));
        assert!(
            last_step(&vec![[empty(2), down()]; 100]).contains("cannot reach node 3 at host:1")
        );
        let other = PeerStatus::Empty { incarnation: Incarnation(3), layout: layout(2) };
        assert!(last_step(&vec![[empty(2), other]; 2]).contains("different number of groups"));
    }

    #[test]
    fn unconfigured_member_prevents_a_bootstrap_even_after_it_stops() {
        let alone = InitialLayout { nodes: [NodeId(1)].into(), ..layout(1) };
        let mut discovery = Discovery::new(NodeId(1), Incarnation(1), alone);
        discovery.step([(NodeId(2), member(7, Registration::Alive))].into());
        let step = format!("{:?}", discovery.step(Round::new()));
        assert!(step.contains("node 2 has answered as a member"), "{step}");
    }

    #[test]
    fn joins_an_existing_cluster_without_displacing_a_node() {
        use Registration::{Alive, Down, InitialMember, Unknown};
        for (round, expected) in [
            ([down(), member(7, InitialMember)], "Adopt"),
            ([down(), member(7, Unknown)], "Join"),
            ([member(7, Down), member(7, Down)], "Join"),
            ([member(7, Down), down()], "only 1 of 3 nodes respond"),
            ([member(7, Down), empty(3)], "only 1 of 3 nodes respond"),
            ([member(7, Down), member(7, Alive)], "node 1 is alive"),
            ([member(7, Down), member(8, Down)], "different clusters"),
        ] {
            let step = last_step(&[round]);
            assert!(step.contains(expected), "{step}");
        }
    }
}
