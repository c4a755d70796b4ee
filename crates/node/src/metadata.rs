//! Cluster metadata outside the Raft logs: each node's profile, and three cluster-wide registers.
//!
//! The registers hold the replication factor, the Sentinel master and the time of the last backup.
//! They are last-writer-wins, and spread by anti-entropy. That is enough, because a stale value
//! costs at most a needless replica move, reconnect or backup. It also keeps them out of the
//! replicated state, and thus out of backups and the data format.

use std::collections::BTreeMap;

use kontiki_net::proto::{NodeProfile, Register};
use kontiki_types::NodeId;
use tokio::sync::watch;

/// A node's view of the metadata.
#[derive(Clone, Debug, Default)]
pub(crate) struct MetadataView {
    /// This node's profile, whose registers are the newest known.
    pub(crate) own: NodeProfile,
    /// The last profile of each peer.
    pub(crate) peers: BTreeMap<NodeId, NodeProfile>,
}

impl MetadataView {
    /// Returns the profile of this node or a peer.
    pub(crate) fn profile(&self, id: NodeId) -> Option<&NodeProfile> {
        if id.0 == self.own.node { Some(&self.own) } else { self.peers.get(&id) }
    }

    /// Returns the cluster's replication factor, if it is set.
    pub(crate) fn replicas(&self) -> Option<usize> {
        usize::try_from(value(self.own.replicas)).ok().filter(|replicas| *replicas > 0)
    }
}

/// The metadata, shared by a node's tasks.
#[derive(Debug)]
pub(crate) struct ClusterMetadata(watch::Sender<MetadataView>);

impl ClusterMetadata {
    pub(crate) fn new(own: NodeProfile) -> Self {
        Self(watch::Sender::new(MetadataView { own, peers: BTreeMap::new() }))
    }

    pub(crate) fn view(&self) -> MetadataView {
        self.0.borrow().clone()
    }

    /// Returns this node's profile.
    pub(crate) fn own(&self) -> NodeProfile {
        self.0.borrow().own.clone()
    }

    /// Returns a receiver that is notified of every change.
    pub(crate) fn changes(&self) -> watch::Receiver<MetadataView> {
        self.0.subscribe()
    }

    /// Changes this node's profile.
    pub(crate) fn update(&self, change: impl FnOnce(&mut NodeProfile)) {
        self.0.send_if_modified(|view| {
            let before = view.own.clone();
            change(&mut view.own);
            view.own != before
        });
    }

    /// Records a peer's profile, and adopts those of its registers that are newer.
    pub(crate) fn merge(&self, peer: &NodeProfile) {
        self.0.send_if_modified(|MetadataView { own, peers }| {
            keep_newer(&mut own.replicas, peer.replicas);
            keep_newer(&mut own.master, peer.master);
            keep_newer(&mut own.backup, peer.backup);
            // A profile that is already known cannot have had a newer register.
            peers.insert(NodeId(peer.node), peer.clone()).as_ref() != Some(peer)
        });
    }

    /// Sets the cluster's replication factor. 0 unsets it.
    pub(crate) fn set_replicas(&self, replicas: u64) {
        self.update(|own| own.replicas = successor(own.replicas, replicas));
    }
}

/// Returns a register's value, which is 0 if it was never written.
pub(crate) fn value(register: Option<Register>) -> u64 {
    register.unwrap_or_default().value
}

/// Returns the register that replaces `register` with `value`.
pub(crate) fn successor(register: Option<Register>, value: u64) -> Option<Register> {
    Some(Register { version: register.unwrap_or_default().version.saturating_add(1), value })
}

/// Overwrites `register` if `other` wins.
pub(crate) fn keep_newer(register: &mut Option<Register>, other: Option<Register>) {
    let rank = |it: Option<Register>| it.map(|it| (it.version, it.value)).unwrap_or_default();
    if rank(other) > rank(*register) {
        *register = other;
    }
}
