//! Rolling upgrade of the [`ClusterVersion`].
//!
//! 1. Each node advertises the highest version that its release supports and its operator allows.
//! 2. Once all nodes advertise a higher version, each durably raises the version of its data
//!    directory. Releases without that version can no longer open the directory, so this is a
//!    permanent promise to support it.
//! 3. Once all relevant nodes have promised, each group's leader raises the group's version with a
//!    log entry. Only then may commands, rows and snapshots of that version appear.
//!
//! The relevant nodes are the group's members. In a sharded store they also include every node in
//! the configuration, since any of them may receive slots or snapshots.
//!
//! Nothing is served below [`ClusterVersion::OLDEST_SERVED`]. A node raises its directory to that
//! version at startup, and exchanges only node infos with a peer that has not. So no older release
//! can receive the entry that raises a group to it, and a majority suffices for that entry.

use kontiki_routing::ChangeFailure;
use kontiki_types::{ClusterVersion, GroupId, Incarnation, Instant, Member, NodeId};

use super::gossip::GossipState;
use super::nodes::Nodes;
use crate::group::Group;
use crate::replicas::Replicas;

/// A read-only view of the state that determines upgrades.
pub(crate) struct VersionView<'a> {
    nodes: &'a Nodes,
    gossip: &'a GossipState,
    replicas: &'a Replicas,
}

impl<'a> VersionView<'a> {
    pub(crate) fn new(nodes: &'a Nodes, gossip: &'a GossipState, replicas: &'a Replicas) -> Self {
        Self { nodes, gossip, replicas }
    }

    /// Returns the version to which the data directory can be upgraded, if any.
    pub(crate) fn directory_upgrade(&self) -> Option<ClusterVersion> {
        let me = self.nodes.me();
        if me.cluster_version >= me.version_max {
            return None;
        }
        let supported = |node| self.nodes.get(node).map(|info| info.version_max);
        let version = self.hosting_nodes().map(supported).min().unwrap_or(Some(me.version_max))?;
        let version = version.min(me.version_max);
        (version > me.cluster_version).then_some(version)
    }

    /// Returns the version that all nodes relevant to a group have promised, or `None` if the group
    /// has the newest version already.
    pub(crate) fn group_upgrade(&self, group: GroupId) -> Option<ClusterVersion> {
        let group = self.replicas.get(group)?;
        (group.cluster_version() < ClusterVersion::NEWEST).then(|| {
            // They would receive the entry too.
            let departing = group.consensus().departing_members();
            let versions = departing.map(|it| self.directory_version(it.node, it.incarnation));
            versions.fold(self.promised(group), Ord::min).max(ClusterVersion::OLDEST_SERVED)
        })
    }

    /// Checks that a node's data directory has the cluster version required for a replica of a
    /// locally led group.
    pub(crate) fn check_join(
        &self,
        group: GroupId,
        node: NodeId,
        incarnation: Incarnation,
    ) -> Result<(), ChangeFailure> {
        let Some(group) = self.replicas.get(group) else { return Ok(()) };
        let needed =
            group.cluster_version().max(self.promised(group)).max(ClusterVersion::OLDEST_SERVED);
        if self.directory_version(node, incarnation) >= needed {
            return Ok(());
        }
        Err(ChangeFailure::Refused(format!(
            "the group needs cluster version {needed}, which node {node} does not support: \
             upgrade that node"
        )))
    }

    /// Returns the highest version that all nodes relevant to a group have promised.
    fn promised(&self, group: &Group) -> ClusterVersion {
        let member_version =
            |member: Member| self.directory_version(member.node, member.incarnation);
        let members = group.consensus().membership().members().map(member_version);
        let others = self
            .placed_nodes()
            .map(|node| self.nodes.get(node).map(|info| info.cluster_version).unwrap_or_default());
        members.chain(others).min().unwrap_or_default()
    }

    /// Returns the version at which some node holds the store, unless all support the newest.
    pub(crate) fn held_version(&self, now: Instant) -> Option<ClusterVersion> {
        let reachable = self.hosting_nodes().filter_map(|node| {
            let info = self.nodes.get(node)?;
            let is_silent = node != self.nodes.id() && !self.nodes.is_alive(node, now);
            // A live node is about to upgrade to the highest version that it allows.
            Some(if is_silent {
                info.cluster_version
            } else {
                info.cluster_version.max(info.version_max)
            })
        });
        let reached = self.replicas.values().map(Group::cluster_version);
        let version = reached.fold(reachable.min()?, Ord::max).max(ClusterVersion::OLDEST_SERVED);
        (version < ClusterVersion::NEWEST).then_some(version)
    }

    fn directory_version(&self, node: NodeId, incarnation: Incarnation) -> ClusterVersion {
        let info = self.nodes.get(node).filter(|info| info.incarnation == incarnation);
        info.map(|info| info.cluster_version).unwrap_or_default()
    }

    /// Returns all nodes known to have replicas or to be in a desired placement. May yield
    /// duplicates.
    fn hosting_nodes(&self) -> impl Iterator<Item = NodeId> {
        let members = |group: &Group| {
            let members = group.consensus().membership().members();
            members.map(|member| member.node).collect::<Vec<_>>()
        };
        let local = self.replicas.values().flat_map(members);
        local.chain(self.gossip.remote_voters()).chain(self.placed_nodes())
    }

    /// Returns the nodes in the configuration's desired placements.
    fn placed_nodes(&self) -> impl Iterator<Item = NodeId> {
        let groups = self.gossip.configuration().into_iter().flat_map(|known| known.groups());
        groups.flat_map(|(_, group)| group.nodes.iter().copied())
    }
}
