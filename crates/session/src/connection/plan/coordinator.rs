//! The choice of a write's coordinator.
//!
//! The choice is made once for each request id. Retries go to the owner of the same slot, which
//! has the completion record.

use kontiki_routing::RoutingTable;
use kontiki_types::{GroupId, NodeId, Slot};

/// The number of groups from which a write is worth a coordinator that has none of its keys.
const OUTSIDE_GROUPS_MIN: usize = 3;

/// The groups from which a gateway takes a write's coordinator, if it can.
#[derive(Clone, Copy, Debug)]
pub(crate) enum PreferredCoordinator {
    LedBy(NodeId),
    /// The owner of the first slot.
    FirstGroup,
}

/// The groups that a write involves.
#[derive(Debug, Default)]
pub(super) struct Participants {
    /// The owners in order, each with one of the write's slots.
    groups: Vec<(Option<GroupId>, Slot)>,
    /// The number of sequences of consecutive keys that have one owner.
    pub(super) pieces: usize,
    last_owner: Option<GroupId>,
}

impl Participants {
    pub(super) fn add(&mut self, slot: Slot, routing: &RoutingTable) {
        let owner = routing.owner(slot);
        if self.pieces == 0 || self.last_owner != owner {
            (self.pieces, self.last_owner) = (self.pieces + 1, owner);
            if let Err(at) = self.groups.binary_search_by_key(&owner, |(group, _)| *group) {
                self.groups.insert(at, (owner, slot));
            }
        }
    }

    pub(super) fn are_available(&self, routing: &RoutingTable) -> bool {
        self.groups
            .iter()
            .all(|(group, _)| group.is_some_and(|it| routing.group_fault(it).is_none()))
    }

    /// Returns a slot of a `preferred` group if there is a suitable one, and otherwise of the
    /// write's lowest group.
    pub(super) fn coordinator_slot(
        &self,
        preferred: Option<PreferredCoordinator>,
        routing: &RoutingTable,
    ) -> Option<Slot> {
        let &(_, lowest) = self.groups.first()?;
        let Some(preferred) = preferred else { return Some(lowest) };
        let is_preferred = |group: Option<GroupId>| {
            let is_named = |group| match preferred {
                PreferredCoordinator::LedBy(node) => routing.leader(group) == Some(node),
                PreferredCoordinator::FirstGroup => routing.owner(Slot::default()) == Some(group),
            };
            group.is_some_and(|it| is_named(it) && routing.group_fault(it).is_none())
        };
        let inside =
            self.groups.iter().find(|(group, _)| is_preferred(*group)).map(|(_, slot)| *slot);
        let outside = || {
            let groups_min = match preferred {
                PreferredCoordinator::LedBy(_) => OUTSIDE_GROUPS_MIN,
                // Any other coordinator would compete for the hot keys.
                PreferredCoordinator::FirstGroup => 2,
            };
            let configuration =
                routing.configuration.as_ref().filter(|_| self.groups.len() >= groups_min)?;
            let (first, last, _) = configuration.runs().find(|(.., owner)| is_preferred(*owner))?;
            // A fixed slot would look hot to the balancer.
            Slot::new(first.get() + lowest.get() % (last.get() - first.get() + 1))
        };
        Some(inside.or_else(outside).unwrap_or(lowest))
    }
}
