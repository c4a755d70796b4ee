//! Nodes with automatic membership. Their cores run the roster, the planner and the fence.
//!
//! This module stands in for what a real node does over gRPC: discovery, the transport's handshake,
//! introductions, the exchange of settings, and health polls.

use std::collections::BTreeMap;
use std::path::Path;

use kontiki_health::Survey;
use kontiki_replica::discovery::{
    Discovery, DiscoveryStep, InitialLayout, PeerStatus, Registration,
};
use kontiki_replica::membership::{
    AutomationSettings, ClusterSettings, MembershipEvent, NodeSettings, NodeState, RosterChange,
};
use kontiki_replica::ownership::CONTROLLER;
use kontiki_replica::{Core, NodeInfo};
use kontiki_shard::GroupRef;
use kontiki_storage::directory::Directory;
use kontiki_storage::disk::{Crash, SimDisk};
use kontiki_storage::engine::MemoryEngine;
use kontiki_types::{CollectBTree, GroupId, Incarnation, NodeId};

use super::node::Input;
use super::{StoreCluster, StoreConfig, startup};
use crate::invariants::{Checked, Violation};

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
    /// The settings that the core has received.
    settings: ClusterSettings,
}

/// The nodes' common settings for automatic moves.
#[derive(Default)]
pub(super) struct AutomationSetup {
    settings: AutomationSettings,
    /// The number of zones, over which the nodes are dealt by id. 0 for none.
    zones: u64,
    claims: BTreeMap<GroupId, (NodeId, Incarnation)>,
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
        (managed.cluster_size, managed.settings) = (cluster_size, ClusterSettings::default());
        if is_formatted.unwrap_or(false) && !managed.is_stale {
            self.start(id).map_err(|error| Violation::new("A node starts", error))?;
            let automation = self.automation.settings;
            self.with_core(id, move |core| core.set_automation(automation));
            return Ok(());
        }
        let discovery = Discovery::new(id, Incarnation(0), layout(cluster_size));
        let discovery = managed.discovery.insert(discovery);
        if managed.is_stale {
            discovery.set_stale();
        }
        Ok(())
    }

    pub(crate) fn kill_managed(&mut self, id: NodeId) {
        let peers = self.peers_of(id);
        let managed = self.managed.entry(id).or_default();
        (managed.peers, managed.discovery) = (peers, None);
        let crash = Crash::Seed(self.random.number());
        self.crash(id, crash);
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
        self.with_core(via, move |core| core.change_roster(id, RosterChange::Decommission));
        self.core(via).is_some_and(|core| match core.roster().state(id) {
            Some(NodeState::Removed) => core.nodes().iter().all(|(info, _)| info.id != id),
            state => state == Some(NodeState::Leaving),
        })
    }

    pub(crate) fn set_replicas(&mut self, replicas: usize) {
        self.replicas = Some(replicas);
    }

    /// Sets `groups`, `replace-after` and the number of zones. Must precede the first management tasks.
    pub(crate) fn automate(&mut self, settings: AutomationSettings, zones: u64) {
        (self.automation.settings, self.automation.zones) = (settings, zones);
    }

    /// Requests a pause of automatic moves, or its end. Returns whether the roster shows that.
    pub(crate) fn set_paused(&mut self, via: NodeId, is_paused: bool) -> bool {
        let change = if is_paused { RosterChange::Pause } else { RosterChange::Resume };
        self.with_core(via, move |core| core.change_roster(via, change));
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
        let running =
            self.nodes.iter().filter_map(|(id, node)| Some((*id, node.running.as_ref()?)));
        let knowing = running.filter(|(_, it)| {
            it.routing_table.is_sharded()
                || self.config.shards == 0 && self.configuration().is_none()
        });
        knowing.map(|(id, _)| id).collect()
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
        for (&from, &to) in running.iter().flat_map(|from| running.iter().map(move |to| (from, to)))
        {
            self.dial(from, to);
        }
        self.serving_nodes().into_iter().for_each(|id| self.exchange_settings(id));
        self.bootstrap_joined_groups();
        self.remove_departed_groups();
        Ok(())
    }

    /// Bootstraps each new group on the first data directory that claims it.
    fn bootstrap_joined_groups(&mut self) {
        let configuration = self.configuration();
        for (id, group) in
            configuration.iter().flat_map(|it| it.groups()).filter(|(_, it)| it.joined > 0)
        {
            let Some(&first) = group.nodes.first().filter(|node| self.is_running(**node)) else {
                continue;
            };
            let claim = (first, self.incarnation(first));
            let (node, incarnation) = *self.automation.claims.entry(id).or_insert(claim);
            // The controller honours a claim only until the group reports other voters.
            if self.incarnation(node) == incarnation && !self.highest_applied.contains_key(&id) {
                self.bootstrap_group(GroupRef { id, joined: group.joined }, node);
            }
        }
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
            MembershipEvent::Stale(proof) if !self.managed[&id].is_old_copy => {
                let message = format!("node {id} stops, because {proof}");
                self.check(Err(Violation::new("Only an old copy counts as stale", message)));
            }
            MembershipEvent::Stale(_) => {
                self.kill_managed(id);
                self.managed.entry(id).or_default().is_stale = true;
                let started = self.start_managed(id, self.managed[&id].cluster_size);
                self.check(started);
            }
            MembershipEvent::BootstrapController(member, voters) => {
                self.begin_generation(CONTROLLER, 0);
                self.with_node(id, |node| node.input(Input::BootstrapController(member, voters)));
            }
            event => self.log_trace(|| format!("n{id} membership: {event:?}")),
        }
    }

    fn dial(&mut self, from: NodeId, to: NodeId) {
        let Some((caller, callee)) = self.core(from).zip(self.core(to)) else { return };
        if from == to || caller.node(to).is_none() {
            return;
        }
        if callee.roster().removed().any(|it| it == (from, caller.me().incarnation)) {
            self.kill_managed(from);
        } else if !self.is_connected(from, to) {
            let (caller, callee) = (caller.me().clone(), callee.me().clone());
            self.with_core(to, |core| core.introduced(caller));
            self.with_core(from, |core| core.introduced(callee));
        }
    }

    fn exchange_settings(&mut self, id: NodeId) {
        let mut settings = self.managed[&id].settings.clone();
        settings.replicas = self.replicas;
        for peer in self.running().into_iter().filter(|peer| self.is_connected(id, *peer)) {
            let (incarnation, cluster_size) =
                (self.incarnation(peer), self.managed[&peer].cluster_size);
            let zone = peer
                .0
                .checked_rem(self.automation.zones)
                .map(|it| it.to_string())
                .unwrap_or_default();
            settings.nodes.insert(peer, NodeSettings { incarnation, zone, cluster_size });
        }
        if settings != self.managed[&id].settings {
            self.managed.entry(id).or_default().settings = settings.clone();
            let automation = self.automation.settings;
            self.with_core(id, move |core| {
                core.set_automation(automation);
                core.set_cluster_settings(settings);
            });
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

    fn core(&self, id: NodeId) -> Option<&Core> {
        Some(&self.nodes.get(&id)?.running.as_ref()?.core)
    }

    fn with_core(&mut self, id: NodeId, call: impl FnOnce(&mut Core) + Send + 'static) {
        self.with_node(id, |node| node.input(Input::Call(Box::new(call))));
    }
}

fn layout(cluster_size: u64) -> InitialLayout {
    InitialLayout {
        nodes: (1..=cluster_size).map(NodeId).collect_btree(),
        groups: 1,
        replicas: None,
    }
}
