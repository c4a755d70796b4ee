//! Nodes with automatic membership. Their cores run the roster, the planner and the fence.
//!
//! This module stands in for what a real node does over gRPC: discovery, the transport's handshake,
//! introductions and health polls.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use kontiki_driver::Input;
use kontiki_health::Survey;
use kontiki_net::PeerEvent;
use kontiki_net::proto::NodeProfile;
use kontiki_replica::Core;
use kontiki_replica::discovery::{
    Discovery, DiscoveryStep, InitialLayout, PeerStatus, Registration,
};
use kontiki_replica::membership::{AutomationSettings, MembershipEvent, NodeState, RosterChange};
use kontiki_routing::NodeInfo;
use kontiki_storage::engine::MemoryEngine;
use kontiki_types::{CollectBTree, Incarnation, Instant, NodeId};
use kontiki_wal::directory::Directory;
use kontiki_wal::disk::{Crash, SimDisk};

use super::{StoreCluster, StoreConfig, startup};
use crate::invariants::{Checked, Violation};

/// The interval at which a node calls the configured nodes that it does not know.
const SEARCH_INTERVAL: Duration = Duration::from_secs(2);

/// A node's state for automatic membership.
#[derive(Default)]
pub(super) struct Managed {
    cluster_size: u64,
    /// The content of `peers.json`, as of the last crash.
    pub(super) peers: Vec<NodeInfo>,
    /// Whether the directory is marked as stale.
    is_stale: bool,
    /// Whether the directory is a copy that was taken while the node ran.
    pub(super) is_old_copy: bool,
    /// The discovery of a node that runs without a usable directory.
    discovery: Option<Discovery>,
    /// The next time at which it calls the configured nodes that it does not know.
    search_at: Instant,
}

/// The nodes' common settings for automatic moves.
#[derive(Default)]
pub(super) struct AutomationSetup {
    pub(super) settings: AutomationSettings,
    /// The number of zones, over which the nodes are dealt by id. 0 for none.
    zones: u64,
}

/// A copy of a node's disk.
pub(crate) struct DiskImage {
    disk: SimDisk,
    engine: Option<MemoryEngine>,
    incarnation: Incarnation,
    managed: Managed,
}

// The operator's actions.
impl StoreCluster {
    /// Creates a cluster whose voters run, and know only each other.
    pub(crate) fn managed(config: StoreConfig, seed: u64) -> Result<Self, Violation> {
        let (size, mut cluster) = (config.voters, Self::new(config, seed));
        let infos = (1..=size).filter_map(|id| cluster.core(NodeId(id)).map(|it| it.me().clone()));
        let peers: Vec<NodeInfo> = infos.map(startup::with_address).collect();
        for id in cluster.node_ids() {
            cluster.crash(id, Crash::KeepAll);
            cluster.managed.insert(id, Managed { peers: peers.clone(), ..Managed::default() });
        }
        (1..=size).try_for_each(|id| cluster.start_managed(NodeId(id), size))?;
        Ok(cluster)
    }

    pub(crate) fn start_managed(&mut self, id: NodeId, cluster_size: u64) -> Checked {
        if self.is_running(id) {
            return Ok(());
        }
        let is_formatted = Directory::is_formatted(self.disk(id), Path::new(startup::DIRECTORY));
        let managed = self.managed.entry(id).or_default();
        managed.cluster_size = cluster_size;
        if is_formatted.unwrap_or(false) && !managed.is_stale {
            return self.start(id).map_err(|error| Violation::new("A node starts", error));
        }
        let discovery = Discovery::new(id, Incarnation(0), layout(cluster_size));
        let discovery = managed.discovery.insert(discovery);
        if managed.is_stale {
            discovery.set_stale();
        }
        Ok(())
    }

    pub(crate) fn kill_managed(&mut self, id: NodeId) {
        self.save_peers(id);
        let crash = Crash::Seed(self.random.number());
        self.crash(id, crash);
    }

    /// Records the peers of a node that is about to stop, and ends its discovery.
    pub(super) fn save_peers(&mut self, id: NodeId) {
        if let Some(peers) = self.managed.contains_key(&id).then(|| self.peers_of(id)) {
            let managed = self.managed.entry(id).or_default();
            (managed.peers, managed.discovery) = (peers, None);
        }
    }

    pub(crate) fn copy_disk(&self, id: NodeId) -> DiskImage {
        let (node, managed) = (&self.nodes[&id], &self.managed[&id]);
        let engine = match &node.running {
            Some(running) => Some(running.stage.stage.engine().deep_clone().crash(|_, _| 0)),
            None => node.engine.as_ref().map(MemoryEngine::deep_clone),
        };
        let (peers, is_stale) = (self.peers_of(id), managed.is_stale);
        let is_old_copy = node.running.is_some() || managed.is_old_copy;
        DiskImage {
            disk: node.disk.fork().crash(Crash::LoseAll),
            engine,
            incarnation: node.incarnation,
            managed: Managed { peers, is_stale, is_old_copy, ..Managed::default() },
        }
    }

    pub(crate) fn replace_disk(&mut self, id: NodeId, image: Option<DiskImage>) {
        self.wipe(id);
        self.managed.insert(id, Managed::default());
        if let Some((image, node)) = image.zip(self.nodes.get_mut(&id)) {
            (node.disk, node.engine, node.incarnation) =
                (image.disk, image.engine, image.incarnation);
            self.managed.insert(id, image.managed);
        }
    }

    /// Requests a node's removal. Returns whether the roster shows an earlier request.
    pub(crate) fn decommission(&mut self, via: NodeId, id: NodeId) -> bool {
        self.input(via, Input::ChangeRoster(id, RosterChange::Decommission));
        self.core(via).is_some_and(|core| match core.roster().state(id) {
            Some(NodeState::Removed) => core.nodes().iter().all(|(info, _)| info.id != id),
            state => state == Some(NodeState::Leaving),
        })
    }

    /// Sets `groups`, `replace-after` and the number of zones. Must precede the first step.
    pub(crate) fn automate(&mut self, settings: AutomationSettings, zones: u64) {
        (self.automation.settings, self.automation.zones) = (settings, zones);
        for id in self.running() {
            let Some(own) = self.core(id).map(|core| self.profile(core.me())) else { continue };
            self.with_node(id, |node| node.host.published.metadata.borrow_mut().own = own);
            self.input(id, Input::Automation(settings));
        }
    }

    /// Requests a pause of automatic moves, or its end. Returns whether the roster shows that.
    pub(crate) fn set_paused(&mut self, via: NodeId, is_paused: bool) -> bool {
        let change = if is_paused { RosterChange::Pause } else { RosterChange::Resume };
        self.input(via, Input::ChangeRoster(via, change));
        self.core(via).is_some_and(|core| core.roster().is_paused() == is_paused)
    }

    pub(crate) fn survey(&self, via: NodeId) -> Option<Survey> {
        let running: Vec<&Core> = self.nodes.keys().filter_map(|id| self.core(*id)).collect();
        Some(Survey::of_cores(self.core(via)?, &running, &self.waiting_nodes()))
    }

    /// Returns whether a node passes the checks of `/readyz` that need no poll.
    pub(crate) fn is_ready(&self, id: NodeId) -> bool {
        let core = self.core(id).filter(|_| self.pause_end(id).is_none());
        core.is_some_and(|it| {
            it.routing_table().unserved().is_none() && !it.health().should_avoid(id)
        })
    }

    /// Returns the running nodes that know whether the store is sharded.
    pub(crate) fn serving_nodes(&self) -> Vec<NodeId> {
        let knows = |id: &NodeId| self.node(*id).is_some_and(|it| it.host.published.knows_topology);
        self.running().into_iter().filter(knows).collect()
    }

    /// Checks that no node keeps a voter that its group has removed.
    pub(crate) fn check_no_replica_is_left_behind(&self) -> Checked {
        for status in self.nodes.keys().filter_map(|id| self.core(*id)).flat_map(Core::statuses) {
            let (group, me) = (status.group, status.raft.me);
            let current = self.leader_of(group).and_then(|it| self.membership_of(group, it));
            if status.raft.leader.is_none()
                && status.raft.membership.is_voter(me)
                && current.is_some_and(|it| !it.contains(me))
            {
                let message = format!("{me} is no member of {group}");
                return Err(Violation::new("Removed replicas are deleted", message));
            }
        }
        Ok(())
    }
}

// The nodes' own tasks.
impl StoreCluster {
    pub(crate) fn run_management_tasks(&mut self) -> Checked {
        self.waiting_nodes().into_iter().try_for_each(|id| self.discover(id))?;
        let running = self.running();
        for &from in &running {
            let searched = self.nodes_to_search(from);
            running.iter().for_each(|&to| self.dial(from, to, to.0 <= searched));
        }
        Ok(())
    }

    /// Returns whether the transport delivers frames: the sender has the receiver's address, and
    /// neither expects another directory at the other end.
    pub(super) fn is_connected(&self, from: NodeId, to: NodeId) -> bool {
        let expected = |by, of| self.core(by).and_then(|core| core.incarnation(of));
        self.managed.is_empty()
            || expected(from, to) == Some(self.incarnation(to))
                && expected(to, from).is_none_or(|it| it == self.incarnation(from))
    }

    pub(super) fn on_membership_event(&mut self, id: NodeId, event: MembershipEvent) {
        match event {
            MembershipEvent::Save(bytes) => {
                let path = Path::new(startup::DIRECTORY);
                let saved = kontiki_apply::membership::save(self.disk(id), path, &bytes);
                self.check(
                    saved.map_err(|it| Violation::new("A disk is writable", it.to_string())),
                );
            }
            event => self.log_trace(|| format!("n{id} membership: {event:?}")),
        }
    }

    /// Restarts a node that has found its directory to be a stale copy.
    pub(super) fn on_stale(&mut self, id: NodeId, proof: &str) {
        if !self.managed[&id].is_old_copy {
            let message = format!("node {id} stops, because {proof}");
            return self.check(Err(Violation::new("Only an old copy counts as stale", message)));
        }
        self.kill_managed(id);
        self.managed.entry(id).or_default().is_stale = true;
        let started = self.start_managed(id, self.managed[&id].cluster_size);
        self.check(started);
    }

    /// Returns a node's `cluster-size` if its search is due, and otherwise 0.
    fn nodes_to_search(&mut self, id: NodeId) -> u64 {
        match self.managed.get_mut(&id).filter(|it| it.search_at <= self.now) {
            Some(managed) => {
                managed.search_at = self.now + SEARCH_INTERVAL;
                managed.cluster_size
            }
            None => 0,
        }
    }

    fn dial(&mut self, from: NodeId, to: NodeId, is_searched: bool) {
        let Some((caller, callee)) = self.core(from).zip(self.core(to)) else { return };
        let is_known = caller.node(to).is_some();
        if from == to || !is_known && !is_searched {
            return;
        }
        if is_known && callee.roster().removed().any(|it| it == (from, caller.me().incarnation)) {
            self.input(from, Input::Peer(PeerEvent::RemovedBy(to, String::new())));
        } else if !self.is_connected(from, to) {
            let (caller, callee) = (caller.me().clone(), callee.me().clone());
            self.input(to, Input::PeerHello(caller));
            self.input(from, Input::PeerHello(callee));
        }
    }

    /// Returns the profile with which a node starts.
    pub(super) fn profile(&self, me: &NodeInfo) -> NodeProfile {
        NodeProfile {
            node: me.id.0,
            incarnation: me.incarnation.0,
            zone: me
                .id
                .0
                .checked_rem(self.automation.zones)
                .map(|it| it.to_string())
                .unwrap_or_default(),
            cluster_size: self.managed.get(&me.id).map_or(0, |managed| managed.cluster_size),
            replicas: None,
            ..NodeProfile::default()
        }
    }

    /// Runs a round of discovery, among the configured nodes and the members that call.
    fn discover(&mut self, id: NodeId) -> Checked {
        let size = self.managed[&id].cluster_size;
        let calls = |peer: NodeId| self.core(peer).is_some_and(|core| core.node(id).is_some());
        let polled =
            self.node_ids().into_iter().filter(|it| *it != id && (it.0 <= size || calls(*it)));
        let round: BTreeMap<_, _> =
            polled.map(|peer| (peer, self.describe(peer, id))).collect_btree();
        let survey = round.keys().find_map(|peer| self.survey(*peer));
        let health = survey.map(|survey| survey.verdict(&survey.commit_indexes()));
        let Some(discovery) = &mut self.managed.entry(id).or_default().discovery else {
            return Ok(());
        };
        discovery.set_available(health.is_some_and(|health| health.failures_tolerated >= 0));
        match discovery.step(round) {
            DiscoveryStep::Wait(_) => Ok(()),
            DiscoveryStep::Join(via) => {
                self.replace_disk(id, None);
                self.format(id).map_err(|error| Violation::new("A disk is formatted", error))?;
                self.managed.entry(id).or_default().peers = self.peers_of(via);
                self.start_managed(id, size)
            }
            step => Err(Violation::new("There is one store", format!("node {id}: {step:?}"))),
        }
    }

    fn describe(&self, peer: NodeId, to: NodeId) -> PeerStatus {
        let Managed { discovery, cluster_size, is_stale, .. } = &self.managed[&peer];
        match self.known_nodes(peer) {
            Some(known) => PeerStatus::Member {
                cluster: 1,
                known_nodes: known.len(),
                registration: match known.iter().find(|(info, _)| info.id == to) {
                    Some((_, true)) => Registration::Alive,
                    Some((_, false)) => Registration::Down,
                    None => Registration::Unknown,
                },
            },
            None if discovery.is_some() => PeerStatus::Empty {
                incarnation: Incarnation(0),
                layout: layout(if *is_stale { 0 } else { *cluster_size }),
            },
            None => PeerStatus::Unreachable(String::new()),
        }
    }

    fn waiting_nodes(&self) -> Vec<NodeId> {
        let waiting = self.managed.iter().filter(|(_, managed)| managed.discovery.is_some());
        waiting.map(|(id, _)| *id).collect()
    }

    fn peers_of(&self, id: NodeId) -> Vec<NodeInfo> {
        let known = self.known_nodes(id).map(|it| it.into_iter().map(|(info, _)| info).collect());
        known.unwrap_or_else(|| self.managed[&id].peers.clone())
    }

    pub(crate) fn core(&self, id: NodeId) -> Option<&Core> {
        Some(self.node(id)?.core())
    }
}

fn layout(cluster_size: u64) -> InitialLayout {
    InitialLayout {
        nodes: (1..=cluster_size).map(NodeId).collect_btree(),
        groups: 1,
        replicas: None,
    }
}
