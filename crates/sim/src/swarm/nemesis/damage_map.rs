//! Tracking of damaged disks, which keeps disk faults within Raft's fault tolerance.
//!
//! Raft preserves acknowledged writes as long as a majority of the voters in each configuration
//! keep their synced data. A disk may therefore be damaged only if that still holds in every
//! configuration that any node considers current, or did when it stopped. Any data loss is then a
//! bug.

use std::collections::{BTreeMap, BTreeSet};

use kontiki_raft::Membership;
use kontiki_types::{GroupId, Member, NodeId};

use crate::store_cluster::StoreCluster;

/// The damaged disks, and the configurations that must keep an intact majority.
#[derive(Debug, Default)]
pub(crate) struct DamageMap {
    /// The members that may have lost synced data.
    damaged: BTreeSet<Member>,
    /// The nodes whose disk was damaged, and has been neither replaced nor verified since.
    pub(crate) suspects: BTreeSet<NodeId>,
    /// Each node's last known configuration of each group.
    memberships: BTreeMap<(NodeId, GroupId), std::sync::Arc<Membership>>,
}

impl DamageMap {
    /// Records the configurations of all running nodes.
    pub(crate) fn refresh(&mut self, cluster: &StoreCluster) {
        for node in cluster.node_ids() {
            for group in cluster.groups() {
                if let Some(membership) = cluster.membership_of(group, node) {
                    self.memberships.insert((node, group), membership);
                }
            }
        }
    }

    /// Returns whether every configuration keeps an intact majority if the disk of `node` is
    /// damaged and `leaving` is removed.
    fn survives(&self, node: Option<NodeId>, leaving: Option<NodeId>) -> bool {
        self.memberships.values().all(|membership| {
            [&membership.voters, &membership.outgoing].into_iter().all(|voters| {
                let voters = voters.iter().filter(|voter| Some(voter.node) != leaving);
                let (mut total, mut intact) = (0, 0);
                for voter in voters {
                    total += 1;
                    // A re-added replica is a new member, but is on the same suspect disk.
                    let is_damaged = Some(voter.node) == node
                        || self.damaged.contains(voter)
                        || self.suspects.contains(&voter.node);
                    intact += usize::from(!is_damaged);
                }
                total == 0 || intact > total / 2
            })
        })
    }

    /// Returns whether the disk of `node` may be damaged, given the nodes whose removal is pending.
    pub(crate) fn may_damage(
        &mut self,
        cluster: &StoreCluster,
        node: NodeId,
        leaving: impl Iterator<Item = NodeId>,
    ) -> bool {
        self.refresh(cluster);
        // A membership change in progress alters the majorities, so wait for it.
        let settled = self.memberships.values().all(|membership| membership.outgoing.is_empty());
        let mut leaving = leaving.map(Some).chain([None]);
        settled
            && self.suspects.is_empty()
            && leaving.all(|leaving| self.survives(Some(node), leaving))
    }

    /// Returns whether the configuration `to` keeps an intact majority if `node` becomes a voter.
    /// In particular, a single-replica group needs an intact disk for its second replica.
    pub(crate) fn may_add(&self, node: NodeId, to: &Membership) -> bool {
        let is_intact = |node| !self.suspects.contains(&node);
        let intact = to.voters.iter().filter(|voter| is_intact(voter.node)).count();
        is_intact(node) || intact > to.voters.len().div_ceil(2)
    }

    /// Returns whether the replica on `node` may be removed.
    pub(crate) fn may_remove(&mut self, cluster: &StoreCluster, node: NodeId) -> bool {
        self.refresh(cluster);
        self.survives(None, Some(node))
    }

    /// Marks the disk of `node` as damaged.
    pub(crate) fn mark_damaged(&mut self, node: NodeId) {
        self.suspects.insert(node);
        for membership in self.memberships.values() {
            self.damaged.extend(membership.members().filter(|member| member.node == node));
        }
    }

    /// Clears a node's damage after it has started, which shows that its synced data is intact.
    pub(crate) fn mark_intact(&mut self, node: NodeId) {
        self.suspects.remove(&node);
        self.damaged.retain(|member| member.node != node);
    }

    /// Forgets a node whose directory was replaced. Its former members never return.
    pub(crate) fn mark_replaced(&mut self, node: NodeId) {
        self.suspects.remove(&node);
        self.memberships.retain(|(owner, _), _| *owner != node);
    }
}
