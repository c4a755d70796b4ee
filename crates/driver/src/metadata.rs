//! Cluster metadata outside the Raft logs: each node's profile, and three cluster-wide registers.
//!
//! The registers hold the Sentinel master, the time of the last backup, and the replication factor at
//! cluster version 6. They are last-writer-wins, and spread by anti-entropy. That is enough, because a
//! stale value costs at most a needless reconnect, backup or replica move. It also keeps them out of the
//! replicated state, and thus out of backups and the data format.
//!
//! The host keeps the metadata, since commands read and change it at once. The driver has a copy.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kontiki_net::proto::{NodeProfile, Register};
use kontiki_replica::health::ClusterHealth;
use kontiki_replica::membership::{ClusterSettings, NodeSettings};
use kontiki_routing::{NodeInfo, RoutingTable};
use kontiki_types::{CollectBTree, Incarnation, NodeId};

/// The time after which a peer that has not responded to an exchange counts as unreachable.
pub const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(1);

/// The delay after which `+sdown` is repeated, for a client that asked for the master just before a
/// failover and subscribed just after it. A repeated `+switch-master` would make others reconnect.
pub const REMINDER_DELAY: Duration = Duration::from_secs(1);

/// A node's view of the metadata.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct MetadataView {
    /// This node's profile, whose registers are the newest known.
    pub own: NodeProfile,
    /// The last profile of each peer.
    pub peers: BTreeMap<NodeId, NodeProfile>,
}

impl MetadataView {
    /// Returns the profile of this node or a peer.
    pub fn profile(&self, id: NodeId) -> Option<&NodeProfile> {
        if id.0 == self.own.node { Some(&self.own) } else { self.peers.get(&id) }
    }

    /// Returns the replication factor as 0.6.0 keeps it, if it was ever set.
    pub(crate) fn gossiped_replicas(&self) -> Option<u64> {
        self.own.replicas.filter(|it| *it != Register::default()).map(|it| it.value)
    }

    /// Records a peer's profile, and adopts those of its registers that are newer. Returns whether
    /// anything has changed.
    pub fn merge(&mut self, peer: &NodeProfile) -> bool {
        keep_newer(&mut self.own.replicas, peer.replicas);
        keep_newer(&mut self.own.master, peer.master);
        keep_newer(&mut self.own.backup, peer.backup);
        // A profile that is already known cannot have had a newer register.
        self.peers.insert(NodeId(peer.node), peer.clone()).as_ref() != Some(peer)
    }

    /// Adopts a Sentinel master unless a newer one is known, and sets the one that this node cannot
    /// reach. Returns whether anything has changed.
    pub fn set_sentinel(
        &mut self,
        master: Option<Register>,
        unreachable: Option<Register>,
    ) -> bool {
        let before = (self.own.master, self.own.unreachable_master);
        keep_newer(&mut self.own.master, master);
        self.own.unreachable_master = unreachable;
        before != (self.own.master, unreachable)
    }

    /// Proposes a Sentinel master if there is none: the leader of the first group, which saves an
    /// unsharded store the forwarding. Returns whether it has.
    pub fn propose_master(&mut self, routing: &RoutingTable) -> bool {
        if value(self.own.master) != 0 {
            return false;
        }
        let leader = routing.owners().first().and_then(|group| routing.leader(*group));
        // Version 0 loses against the master that the others may have, if this node just restarted.
        let proposal = Register { version: 0, value: leader.map_or(self.own.node, |it| it.0) };
        self.set_sentinel(Some(proposal), self.own.unreachable_master)
    }

    /// Returns the node that Sentinel clients are sent to.
    ///
    /// Clients see a crash as early as the peers do, and ask before the failover. node-redis never
    /// stops dialling the address that it gets, so a `disconnected` master yields to its likely successor.
    /// A sick master yields too, since this node may never learn of the failover. A silent master yields
    /// only if too few nodes are left for a failover.
    pub fn master<'a>(
        &self,
        routing: &'a RoutingTable,
        health: &ClusterHealth,
        disconnected: &BTreeSet<NodeId>,
    ) -> Option<&'a NodeInfo> {
        let is_connected = |(info, _): &&(NodeInfo, bool)| !disconnected.contains(&info.id);
        let alive = routing.nodes.values().filter(is_connected).filter(|(_, is_alive)| *is_alive);
        let successor = || alive.min_by_key(|(info, _)| health.rank(info.id));
        let master = routing.nodes.get(&NodeId(value(self.own.master)));
        let is_fit = |(info, is_alive): &&(NodeInfo, bool)| {
            (*is_alive || reaches_majority(routing)) && health.better_master(info.id).is_none()
        };
        master.filter(is_connected).filter(is_fit).or_else(successor).map(|(info, _)| info)
    }

    /// Returns the settings that placement depends on.
    pub(crate) fn cluster_settings(&self, replicas: Option<usize>) -> ClusterSettings {
        let nodes = self.peers.values().chain([&self.own]).map(|it| {
            let (incarnation, cluster_size) = (Incarnation(it.incarnation), it.cluster_size);
            (NodeId(it.node), NodeSettings { incarnation, zone: it.zone.clone(), cluster_size })
        });
        ClusterSettings { nodes: nodes.collect_btree(), replicas }
    }
}

/// Returns whether this node has had recent contact with a majority of the nodes.
pub(crate) fn reaches_majority(routing: &RoutingTable) -> bool {
    let alive = routing.nodes.values().filter(|(_, is_alive)| *is_alive).count();
    2 * alive > routing.nodes.len()
}

/// Returns whether this node reaches neither a majority of the nodes, nor one of every group.
pub fn is_cut_off(routing: &RoutingTable) -> bool {
    !reaches_majority(routing) && routing.unserved().is_some()
}

/// Returns a register's value, which is 0 if it was never written.
pub fn value(register: Option<Register>) -> u64 {
    register.unwrap_or_default().value
}

/// Returns the register that replaces `register` with `value`.
pub fn successor(register: Option<Register>, value: u64) -> Option<Register> {
    Some(Register { version: register.unwrap_or_default().version.saturating_add(1), value })
}

/// Overwrites `register` if `other` wins.
pub fn keep_newer(register: &mut Option<Register>, other: Option<Register>) {
    let rank = |it: Option<Register>| it.map(|it| (it.version, it.value)).unwrap_or_default();
    if rank(other) > rank(*register) {
        *register = other;
    }
}
