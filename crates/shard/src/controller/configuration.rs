//! Cluster configuration: the groups and the slot map at one epoch.

use std::collections::BTreeMap;

use kontiki_types::codec::{DecodeError, fields, from_bytes, to_bytes};
use kontiki_types::{Epoch, GroupId, Incarnation, LogId, NodeId, Slot};

use crate::controller::{GROUPS_MAX, NODES_PER_GROUP_MAX};
use crate::runs::Runs;
use crate::{GroupRef, SlotSet};

/// Version of the configuration encoding exchanged between nodes.
const VERSION: u8 = 2;

/// Maximum number of removed-node records. The oldest are discarded first.
pub const REMOVED_NODES_MAX: usize = 1024;

/// The controller's record of a group.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct GroupEntry {
    /// The group's generation: the controller's log index at which it joined.
    pub joined: u64,
    /// The desired placement, in order of preference. The group's own log defines its actual
    /// membership (rule "one membership").
    pub nodes: Vec<NodeId>,
    /// Whether the group is departing. It is removed once its slots have migrated away.
    pub is_leaving: bool,
}

/// A group's last reported membership. An informational copy of the group's own log.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Observed {
    /// The log id of the group's configuration entry.
    pub at: LogId,
    /// The member nodes, in order.
    pub nodes: Vec<NodeId>,
}

/// The cluster configuration at one epoch.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Configuration {
    pub(crate) epoch: Epoch,
    pub(crate) groups: BTreeMap<GroupId, GroupEntry>,
    pub(crate) owners: Runs<Option<GroupId>>,
    /// Removed nodes, oldest first.
    pub(crate) gone: Vec<(NodeId, Incarnation)>,
}

fields!(GroupEntry { joined, nodes, is_leaving });
fields!(Observed { at, nodes });
fields!(Configuration { epoch, groups, owners, gone });

impl Configuration {
    /// Returns the empty configuration of epoch 0.
    pub(crate) fn first() -> Self {
        Self {
            epoch: Epoch(0),
            groups: BTreeMap::new(),
            owners: Runs::filled(None),
            gone: Vec::new(),
        }
    }

    /// Encodes the configuration for other nodes, in about 20 bytes per group and 5 per slot range.
    pub fn to_bytes(&self) -> Vec<u8> {
        to_bytes(VERSION, self)
    }

    /// Decodes the output of [`Configuration::to_bytes`].
    ///
    /// # Errors
    /// Fails if the input has another version, is truncated, exceeds the group or node limits, or
    /// assigns a slot to an unknown group.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, DecodeError> {
        let decoded: Self = from_bytes(VERSION, bytes)?;
        let too_many = decoded.groups.len() > GROUPS_MAX
            || decoded.gone.len() > REMOVED_NODES_MAX
            || decoded.groups.values().any(|group| group.nodes.len() > NODES_PER_GROUP_MAX);
        if too_many {
            return Err(DecodeError::Broken("too many groups or nodes"));
        }
        if decoded.runs().any(|(.., owner)| owner.is_some_and(|id| decoded.group(id).is_none())) {
            return Err(DecodeError::Broken("a slot is owned by an unknown group"));
        }
        Ok(decoded)
    }

    /// Returns the epoch, which every change increments.
    pub fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// Returns the groups in id order.
    pub fn groups(&self) -> impl ExactSizeIterator<Item = (GroupId, &GroupEntry)> {
        self.groups.iter().map(|(id, group)| (*id, group))
    }

    /// Returns the removed nodes and their incarnations.
    pub fn gone(&self) -> &[(NodeId, Incarnation)] {
        &self.gone
    }

    /// Returns whether this incarnation of a node was removed from the cluster.
    pub fn is_removed(&self, node: NodeId, incarnation: Incarnation) -> bool {
        self.gone.contains(&(node, incarnation))
    }

    /// Returns a group's record.
    pub fn group(&self, id: GroupId) -> Option<&GroupEntry> {
        self.groups.get(&id)
    }

    /// Returns a group's id and generation.
    pub fn group_ref(&self, id: GroupId) -> Option<GroupRef> {
        self.group(id).map(|group| GroupRef { id, joined: group.joined })
    }

    /// Returns the owner of `slot`, or `None` if it has never been assigned.
    pub fn owner(&self, slot: Slot) -> Option<GroupId> {
        self.owners.get(slot)
    }

    /// Returns the slots of `owner`, or the unowned slots for `None`.
    pub fn slots_of(&self, owner: Option<GroupId>) -> SlotSet {
        self.owners.select(|candidate| candidate == owner)
    }

    /// Returns the slot map as ordered ranges of (first slot, last slot, owner).
    pub fn runs(&self) -> impl Iterator<Item = (Slot, Slot, Option<GroupId>)> {
        let slot = |number| Slot::new(number).unwrap_or_default();
        self.owners.iter().map(move |(first, last, owner)| (slot(first), slot(last), owner))
    }

    /// Returns the common owner of `slots`, or the first slot with a different owner as the error.
    pub(crate) fn common_owner(&self, slots: &SlotSet) -> Result<Option<GroupId>, Slot> {
        let mut runs = self.owners.within(slots);
        let Some((_, _, owner)) = runs.next() else { return Ok(None) };
        match runs.find(|(_, _, other)| *other != owner) {
            Some((first, ..)) => Err(Slot::new(first).unwrap_or_default()),
            None => Ok(owner),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn two_groups() -> Configuration {
        let entry = |joined| GroupEntry { joined, nodes: vec![NodeId(1)], is_leaving: false };
        let groups = BTreeMap::from([(GroupId(1), entry(3)), (GroupId(2), entry(4))]);
        let mut owners = Runs::filled(Some(GroupId(1)));
        let second: SlotSet = (100..200).filter_map(Slot::new).collect();
        owners.change(&second, |_| Some(GroupId(2)));
        let gone = vec![(NodeId(7), Incarnation(70))];
        Configuration { epoch: Epoch(9), groups, owners, gone }
    }

    #[test]
    fn round_trips_and_rejects_truncation() {
        let configuration = two_groups();
        let bytes = configuration.to_bytes();
        assert_eq!(Configuration::from_bytes(&bytes), Ok(configuration));
        for end in 0..bytes.len() {
            assert!(Configuration::from_bytes(&bytes[..end]).is_err(), "cut at {end}");
        }
    }

    #[test]
    fn rejects_unknown_owner() {
        let mut broken = two_groups();
        broken.groups.remove(&GroupId(2));
        let decoded = Configuration::from_bytes(&broken.to_bytes());
        assert!(matches!(decoded, Err(DecodeError::Broken(_))), "{decoded:?}");
    }
}
