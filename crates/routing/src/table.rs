//! The routing table: a node's snapshot of slot owners, group leaders and node addresses.
//!
//! It is only a hint for routing and status output. Slot ownership is checked when a command is
//! applied (rule "one owner"), and only a group itself knows its leader for certain.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use kontiki_commands::command::SlotRanges;
use kontiki_commands::command::{Parsed, Read, Write, scripts};
use kontiki_shard::Configuration;
use kontiki_types::injection::{InjectedBug, injected};
use kontiki_types::{ClusterVersion, CollectBTree, Epoch, GroupId, NodeId, Slot};

use crate::node_info::NodeInfo;
use crate::request::{CONTROLLER, FIRST_GROUP, Target};

/// A group's known leader and voters.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupPlacement {
    /// The leader, if known.
    pub leader: Option<NodeId>,
    /// The nodes with a voting replica, in order.
    pub nodes: Vec<NodeId>,
}

/// The reason why some slots appear to be unavailable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unserved {
    /// Some slots have no owner yet.
    NoOwner,
    /// The group has no known leader.
    NoLeader(GroupId),
    /// The leader's node has been unreachable for two seconds.
    SilentLeader {
        /// The group.
        group: GroupId,
        /// The leader's node.
        leader: NodeId,
    },
    /// At least half of the group's voters have been unreachable for two seconds.
    NoMajority {
        /// The group.
        group: GroupId,
        /// The number of reachable voters, including this node.
        heard: usize,
        /// The total number of voters.
        of: usize,
    },
}

impl std::fmt::Display for Unserved {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::NoOwner => write!(f, "some slots belong to no group"),
            Self::NoLeader(group) => write!(f, "no leader is known for group {group}"),
            Self::SilentLeader { group, leader } => {
                write!(f, "node {leader}, the leader of group {group}, is unreachable")
            }
            Self::NoMajority { group, heard, of } => {
                write!(f, "no quorum in group {group}: {heard} of {of} voters are reachable")
            }
        }
    }
}

/// A node's view of the cluster. Any part of it may be stale.
#[derive(Clone, Debug, Default)]
pub struct RoutingTable {
    /// The newest known configuration. `None` means that the store is not sharded, and
    /// [`FIRST_GROUP`] owns every slot.
    pub configuration: Option<Arc<Configuration>>,
    /// All groups, including the controller if there is one.
    pub groups: BTreeMap<GroupId, GroupPlacement>,
    /// All nodes, each with whether it is alive.
    pub nodes: BTreeMap<NodeId, (NodeInfo, bool)>,
    /// The cluster version at which some node holds the store, unless all support the newest.
    pub held_version: Option<ClusterVersion>,
    /// The cached slot map replies.
    pub encoded: SlotMapCache,
}

/// The encoded slot map replies, by port, command and protocol. Each is computed once per routing
/// table.
#[derive(Debug, Default)]
pub struct SlotMapCache(pub [OnceLock<Bytes>; 12]);

impl Clone for SlotMapCache {
    /// Returns an empty cache, since the cloned routing table may be modified.
    fn clone(&self) -> Self {
        Self::default()
    }
}

impl RoutingTable {
    /// Rewrites a command for the store's cluster version. One that the version lacks becomes an
    /// error reply.
    #[must_use]
    pub fn adapt_to_cluster_version(&self, command: Parsed) -> Parsed {
        match self.cluster_version() < ClusterVersion::SEVENTH
            && !injected(InjectedBug::LevelIgnored)
        {
            true => command.for_version_6().unwrap_or_else(|it| Parsed::Read(Read::Answer(it))),
            false => command,
        }
    }

    /// Returns whether the store has a controller.
    #[inline]
    pub fn is_sharded(&self) -> bool {
        self.configuration.is_some()
    }

    /// Returns the cluster version whose protocol the gateway uses. A group that is still below the
    /// oldest served version delays its requests until it has upgraded.
    pub fn cluster_version(&self) -> ClusterVersion {
        self.held_version.unwrap_or(ClusterVersion::NEWEST)
    }

    /// Returns the slot whose owner should coordinate a write. Writes that involve the same groups
    /// get the same coordinator, which batches them.
    pub fn coordinator_slot(&self, write: &Write) -> Slot {
        let mut lowest = None;
        write.each_key(&mut |key| {
            let slot = Slot::of(key);
            let candidate = (self.owner(slot).unwrap_or(GroupId(u32::MAX)), slot);
            if lowest.is_none_or(|(group, _)| candidate.0 < group) {
                lowest = Some(candidate);
            }
        });
        let of_script = |write: &Write| write.data().and_then(scripts::keyless_slot);
        lowest.map(|(_, slot)| slot).or_else(|| of_script(write)).unwrap_or_default()
    }

    /// Returns the target of a request on `slot`.
    #[inline]
    pub fn target(&self, slot: Slot) -> Target {
        if self.is_sharded() { Target::Slot(slot) } else { Target::Group(FIRST_GROUP) }
    }

    /// Returns the groups that own slots, in order.
    pub fn owners(&self) -> Vec<GroupId> {
        let Some(configuration) = &self.configuration else { return vec![FIRST_GROUP] };
        let owners: BTreeSet<GroupId> =
            configuration.runs().filter_map(|(.., owner)| owner).collect_btree();
        owners.into_iter().collect()
    }

    /// Returns the slots of each group of a sharded store. Unowned slots are listed under `None`.
    pub fn slots_by_owner(&self) -> BTreeMap<Option<GroupId>, SlotRanges> {
        let mut owners = BTreeMap::<_, SlotRanges>::new();
        for (first, last, owner) in self.configuration.iter().flat_map(|known| known.runs()) {
            owners.entry(owner).or_default().push((first, last));
        }
        owners
    }

    /// Returns the configuration's epoch, or 0 if the store is not sharded.
    pub fn epoch(&self) -> Epoch {
        self.configuration.as_ref().map_or(Epoch(0), |configuration| configuration.epoch())
    }

    /// Returns a slot's owner, or `None` if it is unassigned.
    #[inline]
    pub fn owner(&self, slot: Slot) -> Option<GroupId> {
        self.configuration
            .as_ref()
            .map_or(Some(FIRST_GROUP), |configuration| configuration.owner(slot))
    }

    /// Returns, for each group that owns slots, a key that hashes to one of them. `candidate_key`
    /// generates candidate keys from a counter.
    pub fn key_in_each_group(
        &self,
        candidate_key: impl Fn(u32) -> Bytes,
    ) -> BTreeMap<GroupId, Bytes> {
        let Some(configuration) = &self.configuration else { return BTreeMap::new() };
        // Not `data_groups`, which lacks a group without a local replica until its leader gossips.
        let (owners, mut keys) = (self.owners().len(), BTreeMap::new());
        // One pass serves all groups. A search for each would take quadratic time.
        for key in (0..).map(candidate_key) {
            if keys.len() == owners {
                break;
            }
            if let Some(group) = configuration.owner(Slot::of(&key)) {
                keys.entry(group).or_insert(key);
            }
        }
        keys
    }

    /// Returns the first reason why some slots may be unavailable. Returns `None` if every slot's
    /// group has a known, live leader and a live majority.
    pub fn unserved(&self) -> Option<Unserved> {
        let fault = |group| self.group_fault(group);
        match &self.configuration {
            None => fault(FIRST_GROUP),
            Some(configuration) => configuration
                .runs()
                .find_map(|(.., owner)| owner.map_or(Some(Unserved::NoOwner), fault)),
        }
    }

    /// Returns the reason why a group may be unavailable, if there is one.
    pub fn group_fault(&self, group: GroupId) -> Option<Unserved> {
        let is_alive = |node: &NodeId| self.nodes.get(node).is_some_and(|(_, is_alive)| *is_alive);
        let Some(GroupPlacement { leader: Some(leader), nodes }) = self.groups.get(&group) else {
            return Some(Unserved::NoLeader(group));
        };
        let (heard, of) = (nodes.iter().filter(|node| is_alive(node)).count(), nodes.len());
        if heard <= of / 2 {
            return Some(Unserved::NoMajority { group, heard, of });
        }
        (!is_alive(leader)).then_some(Unserved::SilentLeader { group, leader: *leader })
    }

    /// Returns all groups except the controller.
    pub fn data_groups(&self) -> impl Iterator<Item = (GroupId, &GroupPlacement)> {
        self.groups
            .iter()
            .filter(|(id, _)| **id != CONTROLLER)
            .map(|(id, placement)| (*id, placement))
    }

    /// Returns a group's leader, if known.
    pub fn leader(&self, group: GroupId) -> Option<NodeId> {
        self.groups.get(&group)?.leader
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn routing_table(leader: Option<u64>, alive: [bool; 3]) -> RoutingTable {
        let nodes = [1, 2, 3].map(NodeId);
        let placement = GroupPlacement { leader: leader.map(NodeId), nodes: nodes.to_vec() };
        let alive = nodes.into_iter().zip(alive);
        RoutingTable {
            groups: [(FIRST_GROUP, placement)].into(),
            nodes: alive
                .map(|(id, alive)| (id, (NodeInfo { id, ..NodeInfo::default() }, alive)))
                .collect(),
            ..RoutingTable::default()
        }
    }

    #[test]
    fn unserved_requires_live_leader_and_quorum() {
        let group = FIRST_GROUP;
        let silent = Unserved::SilentLeader { group, leader: NodeId(2) };
        let cases = [
            (Some(1), [true, true, false], None),
            (None, [true, true, true], Some(Unserved::NoLeader(group))),
            (Some(2), [true, false, true], Some(silent)),
            // A leader that cannot reach a majority does not count.
            (Some(1), [true, false, false], Some(Unserved::NoMajority { group, heard: 1, of: 3 })),
        ];
        for (leader, alive, expected) in cases {
            assert_eq!(routing_table(leader, alive).unserved(), expected, "{leader:?} {alive:?}");
        }
        assert_eq!(RoutingTable::default().unserved(), Some(Unserved::NoLeader(group)));
    }
}
