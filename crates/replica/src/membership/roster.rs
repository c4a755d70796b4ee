//! The roster: the replicated list of the cluster's nodes.

use std::collections::BTreeMap;

use kontiki_routing::{CONTROLLER, FIRST_GROUP, NodeInfo, Readiness};
use kontiki_types::codec::{self, DecodeError, Field, Reader, tagged};
use kontiki_types::{ClusterVersion, GroupId, Incarnation, NodeId};

use super::automation::Automation;

/// The version of the encoding.
const FORMAT: u8 = 1;

/// The lowest version of a roster that the controller stores. Once sharding is enabled, its rosters
/// supersede any that the first group still commits.
const CONTROLLER_VERSION_MIN: u64 = 1 << 48;

/// A node's state in the roster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum NodeState {
    /// A member, whether running or not.
    Active,
    /// A member whose replicas are moving to other nodes.
    Leaving,
    /// A former member, whose data directory is rejected.
    Removed,
    /// A former member that becomes active again if it is started.
    Retired,
}

/// An operator's change of the roster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum RosterChange {
    /// Moves the node's replicas away, and then removes it.
    Decommission,
    /// Cancels the node's removal, or allows it to return.
    Recommission,
    /// Keeps leaders and Sentinel clients off the node.
    Cordon,
    /// Ends a cordon.
    Uncordon,
    /// Stops all automatic moves, whichever node it names.
    Pause,
    /// Ends a pause.
    Resume,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RosterEntry {
    pub(crate) state: NodeState,
    pub(crate) incarnation: Incarnation,
    /// The gRPC address.
    pub(crate) address: String,
    /// The cluster version of the data directory.
    pub(crate) version: ClusterVersion,
    pub(crate) is_cordoned: bool,
}

impl RosterEntry {
    pub(crate) fn new(state: NodeState, info: &NodeInfo) -> Self {
        Self {
            state,
            incarnation: info.incarnation,
            address: info.grpc.clone(),
            version: info.cluster_version,
            is_cordoned: false,
        }
    }

    /// Returns an info that suffices to connect to the node, and that its own supersedes.
    pub(crate) fn to_info(&self, id: NodeId) -> NodeInfo {
        NodeInfo {
            id,
            incarnation: self.incarnation,
            grpc: self.address.clone(),
            readiness: Readiness::Starting,
            cluster_version: self.version,
            version_max: self.version,
            ..NodeInfo::default()
        }
    }
}

/// The nodes of the cluster, and the desired placement of the metadata group. In a sharded store,
/// the same group's log holds the desired placements of the data groups.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Roster {
    /// Increases with every change. 0 is the absence of a roster.
    pub(crate) version: u64,
    pub(crate) nodes: BTreeMap<NodeId, RosterEntry>,
    /// Empty if operators change the group's replicas directly.
    pub(crate) placement: Vec<NodeId>,
    pub(crate) automation: Automation,
}

impl Roster {
    /// Returns whether the cluster has committed a roster, as far as this node knows.
    pub fn exists(&self) -> bool {
        self.version > 0
    }

    /// Returns a node's state, if it is listed.
    pub fn state(&self, node: NodeId) -> Option<NodeState> {
        self.nodes.get(&node).map(|entry| entry.state)
    }

    /// Returns whether a node is a former member.
    pub fn has_left(&self, node: NodeId) -> bool {
        matches!(self.state(node), Some(NodeState::Removed | NodeState::Retired))
    }

    /// Returns whether an operator keeps leaders and Sentinel clients off a node.
    pub fn is_cordoned(&self, node: NodeId) -> bool {
        self.nodes.get(&node).is_some_and(|entry| entry.is_cordoned)
    }

    /// Returns whether an operator has paused the automatic moves.
    pub fn is_paused(&self) -> bool {
        self.automation.is_paused
    }

    /// Returns whether the store has adopted `groups = "auto"`.
    pub fn has_auto_groups(&self) -> bool {
        self.automation.groups.is_some()
    }

    pub(crate) fn cordoned(&self) -> impl Iterator<Item = NodeId> {
        self.nodes.keys().copied().filter(|node| self.is_cordoned(*node))
    }

    /// Returns the data directories that must not connect.
    pub fn removed(&self) -> impl Iterator<Item = (NodeId, Incarnation)> {
        let removed = self.nodes.iter().filter(|(_, entry)| entry.state == NodeState::Removed);
        removed.map(|(id, entry)| (*id, entry.incarnation))
    }

    pub(crate) fn is_removed(&self, node: NodeId, incarnation: Incarnation) -> bool {
        let entry = self.nodes.get(&node);
        entry.is_some_and(|it| it.state == NodeState::Removed && it.incarnation == incarnation)
    }

    /// Returns the group that has stored this roster.
    pub(crate) fn group(&self) -> Option<GroupId> {
        let group = if self.version < CONTROLLER_VERSION_MIN { FIRST_GROUP } else { CONTROLLER };
        self.exists().then_some(group)
    }

    /// Returns the version of the next roster that `group` stores.
    pub(crate) fn next_version(&self, group: GroupId) -> u64 {
        let min = if group == CONTROLLER { CONTROLLER_VERSION_MIN } else { 0 };
        self.version.saturating_add(1).max(min)
    }

    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        codec::to_bytes(FORMAT, self)
    }

    /// Decodes the value of a group's register.
    pub(crate) fn from_bytes(bytes: &[u8]) -> Option<Self> {
        if bytes.is_empty() { Some(Self::default()) } else { codec::from_bytes(FORMAT, bytes).ok() }
    }
}

/// The flag of a cordon, in the byte of the version. Entries without one keep the encoding of cluster version 4.
const CORDONED: u8 = 0x80;

impl Field for RosterEntry {
    fn put(&self, out: &mut Vec<u8>) {
        (self.state, self.incarnation).put(out);
        self.address.put(out);
        out.push(self.version.get() | if self.is_cordoned { CORDONED } else { 0 });
    }

    fn take(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let ((state, incarnation), address) = Field::take(reader)?;
        let byte = reader.byte()?;
        let version = ClusterVersion::at_most(byte & !CORDONED);
        Ok(Self { state, incarnation, address, version, is_cordoned: byte & CORDONED != 0 })
    }
}

tagged!(NodeState, "node state", { 1 => Active {} 2 => Leaving {} 3 => Removed {} 4 => Retired {} });
tagged!(RosterChange, "roster change", {
    1 => Decommission {}
    2 => Recommission {}
    3 => Cordon {}
    4 => Uncordon {}
    5 => Pause {}
    6 => Resume {}
});

/// The flag of a roster with automation, in its version. Others keep the encoding of cluster version 4.
const AUTOMATED: u64 = 1 << 62;

impl Field for Roster {
    fn put(&self, out: &mut Vec<u8>) {
        let is_automated = self.automation != Automation::default();
        (self.version | if is_automated { AUTOMATED } else { 0 }).put(out);
        self.nodes.put(out);
        self.placement.put(out);
        if is_automated {
            self.automation.put(out);
        }
    }

    fn take(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let (version, (nodes, placement)): (u64, _) = Field::take(reader)?;
        let automation = if version & AUTOMATED == 0 {
            Automation::default()
        } else {
            Automation::take(reader)?
        };
        Ok(Self { version: version & !AUTOMATED, nodes, placement, automation })
    }
}
