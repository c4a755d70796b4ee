//! The generator of operator actions.

mod incidents;
mod outages;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kontiki_net::proto::{Condition, GroupHealth, HealthResponse};
use kontiki_types::{CollectBTree, NodeId};

use super::Fleet;
use crate::invariants::{Checked, Violation};
use crate::random::Random;

pub use outages::AutomaticMoves;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The time within which the cluster must converge, or accept a request.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(60);
/// The time within which all keys must be served after a safe stop.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(15);
/// The time in which the peers store their evidence of a node's progress.
const WITNESS_TIME: Duration = Duration::from_secs(4);

/// An operator, with the disks on its shelf.
pub struct Operator<F: Fleet> {
    random: Random,
    nodes_max: u64,
    /// The nodes that should stay, each with its `cluster-size`. All run between two actions.
    members: BTreeMap<NodeId, u64>,
    leaving: BTreeSet<NodeId>,
    replicas: usize,
    /// Disks that were taken out of their nodes.
    removed_disks: BTreeMap<NodeId, F::Image>,
    /// Old copies of the disks that are in use.
    copies: BTreeMap<NodeId, F::Image>,
    log: Vec<String>,
    moves: Option<AutomaticMoves>,
}

impl<F: Fleet> Operator<F> {
    /// Takes over the running nodes 1 to `nodes`, whose groups have up to `replicas` replicas.
    pub fn new(nodes: u64, nodes_max: u64, replicas: usize, random: Random) -> Self {
        let members = (1..=nodes).map(|id| (NodeId(id), nodes)).collect_btree();
        let (leaving, removed_disks, copies, log) = Default::default();
        Self {
            random,
            nodes_max,
            members,
            leaving,
            replicas,
            removed_disks,
            copies,
            log,
            moves: None,
        }
    }

    /// Returns the nodes that should stay.
    pub fn members(&self) -> Vec<NodeId> {
        self.members.keys().copied().collect()
    }

    /// Returns a line for each action so far.
    pub fn log(&self) -> &[String] {
        &self.log
    }

    /// Performs a random action. Most do not wait for the cluster, so that their effects overlap.
    ///
    /// # Errors
    /// A property is violated.
    pub fn act(&mut self, fleet: &mut F) -> Checked {
        let node = self.pick(&self.members());
        if let Some(moves) = self.moves
            && self.random.chance(400)
        {
            return self.provoke_moves(fleet, node, moves);
        }
        match self.random.below(20) {
            0..8 if self.members.len() < 3 => self.grow(fleet),
            0..3 => self.grow(fleet),
            3..6 => self.decommission(fleet, node),
            6..8 => self.change_replicas(fleet),
            8..10 => self.restart(fleet),
            10..12 => self.stop_if_safe(fleet, node).and_then(|_| self.start(fleet, node)),
            12..15 => self.swap_disk(fleet, node),
            15 => self.start_two_empty(fleet, node),
            _ => match self.copies.pop_first() {
                Some((node, copy)) => self.return_copy(fleet, node, copy),
                None => self.take_copy(fleet, node),
            },
        }?;
        self.pause(fleet)
    }

    /// Waits until the members agree that the cluster has converged. Returns the verdict.
    ///
    /// # Errors
    /// It does not converge.
    pub fn await_convergence(&mut self, fleet: &mut F) -> Result<HealthResponse, Violation> {
        let deadline = fleet.elapsed() + CONVERGENCE_TIMEOUT;
        let (mut pending, mut last) = (self.members(), None);
        while let Some(&node) = pending.last() {
            last = fleet.verdict(node)?;
            if last.as_ref().is_some_and(|health| self.has_converged(health)) {
                pending.pop();
            } else if fleet.elapsed() < deadline {
                fleet.run(POLL_INTERVAL)?;
            } else {
                let (members, verdict) = (self.members(), describe(last.as_ref()));
                let message = format!("the members are {members:?}; node {node} reports {verdict}");
                return Err(Violation::new("The cluster converges", message));
            }
        }
        std::mem::take(&mut self.leaving).into_iter().for_each(|node| fleet.kill(node));
        Ok(last.unwrap_or_default())
    }

    fn has_converged(&self, health: &HealthResponse) -> bool {
        let is_complete = |group: &GroupHealth| {
            let count = group.replicas.len();
            let wanted = self.replicas.min(self.members.len());
            let has_size = if group.id == 0 {
                count == wanted || count % 2 == 1 && count >= wanted.min(5)
            } else {
                count == wanted
            };
            has_size && !group.reconfiguring && group.replicas.iter().all(|replica| replica.voter)
        };
        health.failures_tolerated >= 0
            && self.have_moves_ended(health)
            && health.nodes.iter().map(|node| NodeId(node.id)).eq(self.members())
            && health.nodes.iter().all(|node| node.condition() == Condition::Healthy)
            && health.groups.iter().all(is_complete)
    }

    fn grow(&mut self, fleet: &mut F) -> Checked {
        let is_free = |id: &NodeId| !self.members.contains_key(id) && !self.leaving.contains(id);
        let count = self.random.between(1, 2) as usize;
        let new: Vec<_> = (1..=self.nodes_max).map(NodeId).filter(is_free).take(count).collect();
        let size = new.iter().chain(self.members.keys()).max().map_or(0, |id| id.0);
        for node in new {
            self.record(fleet, format!("add node {node}"));
            self.members.insert(node, size);
            fleet.replace_disk(node, None)?;
            fleet.start(node, size)?;
        }
        Ok(())
    }

    fn decommission(&mut self, fleet: &mut F, node: NodeId) -> Checked {
        // An unset replication factor shrinks with the cluster.
        let nodes_min = if self.replicas == usize::MAX { 1 } else { self.replicas };
        if self.members.len() <= nodes_min {
            return Ok(());
        }
        // A node that has yet to join, or to rejoin, would come back as a new one.
        // Any member may receive the command, so each must know that the node has joined.
        for via in self.members() {
            self.retry(fleet, "A node joins", |fleet, _| {
                let nodes = fleet.verdict(via)?.unwrap_or_default().nodes;
                Ok(nodes.iter().any(|it| it.id == node.0 && it.condition() == Condition::Healthy))
            })?;
        }
        if self.random.chance(300) {
            self.stop_if_safe(fleet, node)?;
        }
        self.remove(fleet, node)
    }

    pub(super) fn remove(&mut self, fleet: &mut F, node: NodeId) -> Checked {
        self.request_removal(fleet, node)?;
        self.await_if_fragile(fleet)
    }

    fn request_removal(&mut self, fleet: &mut F, node: NodeId) -> Checked {
        self.record(fleet, format!("remove node {node}"));
        self.members.remove(&node);
        self.leaving.insert(node);
        self.removed_disks.remove(&node);
        self.copies.remove(&node);
        self.retry(fleet, "A node can be removed", |fleet, via| Ok(fleet.decommission(via, node)))
    }

    fn change_replicas(&mut self, fleet: &mut F) -> Checked {
        let replicas = [1, 2, 3, 3, 3, 4, 5, 5][self.random.below(8) as usize];
        if replicas > self.members.len() && !self.leaving.is_empty() {
            // The removal would otherwise wait for a replacement.
            self.await_convergence(fleet)?;
        }
        self.record(fleet, format!("set replicas to {replicas}"));
        self.replicas = replicas;
        self.retry(fleet, "A setting changes", |fleet, via| fleet.set_replicas(via, replicas))?;
        self.await_if_fragile(fleet)
    }

    /// Waits for a change that ends all fault tolerance. No verdict can foresee a command that has
    /// not reached its node.
    fn await_if_fragile(&mut self, fleet: &mut F) -> Checked {
        match self.replicas.min(self.members.len()) {
            ..3 => self.await_convergence(fleet).map(drop),
            _ => Ok(()),
        }
    }

    /// Kills any of the nodes, whatever the verdict says.
    fn restart(&mut self, fleet: &mut F) -> Checked {
        let mut nodes = self.members();
        nodes.retain(|_| self.random.chance(500));
        self.record(fleet, format!("restart {nodes:?}"));
        nodes.iter().for_each(|node| fleet.kill(*node));
        self.pause(fleet)?;
        nodes.into_iter().try_for_each(|node| self.start(fleet, node))
    }

    /// Stops a node if some verdict allows it, and checks that verdict. Returns whether it did.
    fn stop_if_safe(&mut self, fleet: &mut F, node: NodeId) -> Result<bool, Violation> {
        let via = self.pick(&self.members());
        let Some(health) = fleet.verdict(via)? else { return Ok(false) };
        let is_safe = health.nodes.iter().any(|it| it.id == node.0 && it.safe_to_stop);
        let healthy = health.nodes.iter().filter(|it| it.condition() == Condition::Healthy);
        let others = healthy.map(|it| NodeId(it.id));
        let others: Vec<_> =
            others.filter(|id| *id != node && self.members.contains_key(id)).collect();
        if !is_safe || others.is_empty() {
            return Ok(false);
        }
        self.record(fleet, format!("stop node {node}"));
        fleet.kill(node);
        let (gateway, deadline) = (self.pick(&others), fleet.elapsed() + FAILOVER_TIMEOUT);
        while !fleet.serves_all_keys(gateway)? {
            if fleet.elapsed() >= deadline {
                let (before, after) = (describe(Some(&health)), fleet.verdict(gateway)?);
                let message = format!(
                    "without node {node}, node {gateway} does not serve all keys\n  before, node \
                     {via} reported {before}\n  node {gateway} now reports {}",
                    describe(after.as_ref())
                );
                return Err(Violation::new("A node that is safe to stop can stop", message));
            }
            fleet.run(POLL_INTERVAL)?;
        }
        Ok(true)
    }

    /// Gives a node an empty disk, or the one that it had before.
    fn swap_disk(&mut self, fleet: &mut F, node: NodeId) -> Checked {
        let earlier = self.removed_disks.keys().next().copied();
        let node = earlier.filter(|_| self.random.chance(500)).unwrap_or(node);
        if !self.stop_if_safe(fleet, node)? {
            return Ok(());
        }
        let earlier = self.removed_disks.insert(node, fleet.copy_disk(node)?);
        let disk = if earlier.is_some() { "its earlier" } else { "an empty" };
        self.record(fleet, format!("give node {node} {disk} disk"));
        self.copies.remove(&node);
        fleet.replace_disk(node, earlier)?;
        self.start(fleet, node)
    }

    /// Starts two nodes without their volumes, and then returns one of these.
    fn start_two_empty(&mut self, fleet: &mut F, node: NodeId) -> Checked {
        let other = self.pick(&self.members());
        if other == node || self.await_stability(fleet)?.failures_tolerated < 1 {
            return Ok(());
        }
        self.record(fleet, format!("empty nodes {node} and {other}; return the disk of {node}"));
        [node, other].into_iter().for_each(|id| fleet.kill(id));
        let disk = fleet.copy_disk(node)?;
        for id in [node, other] {
            self.copies.remove(&id);
            fleet.replace_disk(id, None)?;
            self.start(fleet, id)?;
        }
        fleet.run(self.random.time(Duration::from_secs(1), Duration::from_secs(6)))?;
        fleet.kill(node);
        fleet.replace_disk(node, Some(disk))?;
        self.start(fleet, node)?;
        self.await_convergence(fleet).map(drop)
    }

    fn take_copy(&mut self, fleet: &mut F, node: NodeId) -> Checked {
        // A sole voter is a quorum without a witness.
        if self.await_convergence(fleet)?.failures_tolerated >= 1 {
            self.record(fleet, format!("copy the disk of node {node}"));
            self.copies.insert(node, fleet.copy_disk(node)?);
        }
        Ok(())
    }

    /// Starts a node on an old copy. Often only nodes that lack the latest writes run with it.
    fn return_copy(&mut self, fleet: &mut F, node: NodeId, copy: F::Image) -> Checked {
        if self.await_stability(fleet)?.failures_tolerated < 1 {
            return Ok(());
        }
        let lagging = self.pick(&self.members());
        self.record(fleet, format!("return the copy of node {node}, after stopping {lagging}"));
        fleet.kill(lagging);
        fleet.run(Duration::from_secs(1))?;
        let mut late = self.members();
        late.retain(|id| ![node, lagging].contains(id) && self.random.chance(600));
        late.iter().chain([&node]).for_each(|id| fleet.kill(*id));
        fleet.replace_disk(node, Some(copy))?;
        [node, lagging].into_iter().try_for_each(|id| self.start(fleet, id))?;
        fleet.run(Duration::from_secs(2))?;
        late.into_iter().try_for_each(|id| self.start(fleet, id))?;
        self.await_convergence(fleet).map(drop)
    }

    /// Waits until the cluster has converged, and each node has witnessed the others in that state.
    ///
    /// # Errors
    /// It does not converge.
    pub fn await_stability(&mut self, fleet: &mut F) -> Result<HealthResponse, Violation> {
        self.await_convergence(fleet)?;
        fleet.run(WITNESS_TIME)?;
        self.await_convergence(fleet)
    }

    /// Starts a node. An operator often forgets to update its `cluster-size`.
    fn start(&mut self, fleet: &mut F, node: NodeId) -> Checked {
        let largest = self.members.keys().next_back().map_or(0, |id| id.0);
        let size = self.members.entry(node).or_default();
        if self.random.chance(500) {
            *size = largest;
        }
        fleet.start(node, *size)
    }

    /// Repeats an attempt through random members until it succeeds.
    fn retry(
        &mut self,
        fleet: &mut F,
        property: &'static str,
        attempt: impl Fn(&mut F, NodeId) -> Result<bool, Violation>,
    ) -> Checked {
        let deadline = fleet.elapsed() + CONVERGENCE_TIMEOUT;
        loop {
            let via = self.pick(&self.members());
            if attempt(fleet, via)? {
                return Ok(());
            }
            if fleet.elapsed() >= deadline {
                let verdict = describe(fleet.verdict(via)?.as_ref());
                return Err(Violation::new(property, format!("node {via} reports {verdict}")));
            }
            fleet.run(POLL_INTERVAL)?;
        }
    }

    fn pause(&mut self, fleet: &mut F) -> Checked {
        let longest = [100, 700, 3000][self.random.below(3) as usize];
        fleet.run(Duration::from_millis(self.random.between(5, longest)))
    }

    fn pick(&mut self, nodes: &[NodeId]) -> NodeId {
        nodes[self.random.below(nodes.len() as u64) as usize]
    }

    fn record(&mut self, fleet: &F, action: String) {
        self.log.push(format!("{:.2} s: {action}", fleet.elapsed().as_secs_f64()));
    }
}

fn describe(health: Option<&HealthResponse>) -> String {
    let Some(health) = health else { return "no verdict".to_owned() };
    let nodes: Vec<_> = health.nodes.iter().map(|node| (node.id, node.condition())).collect();
    let groups = health.groups.iter().map(|group| {
        let nodes = |voter| group.replicas.iter().filter(move |it| it.voter == voter);
        let [voters, learners]: [Vec<u64>; 2] =
            [true, false].map(|voter| nodes(voter).map(|it| it.node).collect());
        format!(
            "; group {}: leader {}, voters {voters:?}, learners {learners:?}",
            group.id, group.leader
        )
    });
    let (summary, advice) = (&health.summary, &health.advice);
    format!("\"{summary}\" {advice:?}, nodes {nodes:?}{}", groups.collect::<String>())
}
