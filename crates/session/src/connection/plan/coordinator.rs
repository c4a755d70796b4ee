//! The choice of a write's coordinator.
//!
//! The choice is made once for each request id. Retries go to the owner of the same slot, which
//! has the completion record.

use kontiki_routing::RoutingTable;
use kontiki_types::{GroupId, NodeId, Slot};

/// The number of groups from which a write is worth a coordinator that has none of its keys.
const OUTSIDE_GROUPS_MIN: usize = 3;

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

    /// Returns a slot of a group that `gateway` leads if there is a suitable one, and otherwise of
    /// the lowest group.
    pub(super) fn coordinator_slot(
        &self,
        gateway: Option<NodeId>,
        routing: &RoutingTable,
    ) -> Option<Slot> {
        let &(_, lowest) = self.groups.first()?;
        let is_led = |group: Option<GroupId>| {
            gateway.is_some()
                && group.is_some_and(|it| {
                    routing.leader(it) == gateway && routing.group_fault(it).is_none()
                })
        };
        let inside = self.groups.iter().find(|(group, _)| is_led(*group)).map(|(_, slot)| *slot);
        let outside = || {
            let configuration = routing
                .configuration
                .as_ref()
                .filter(|_| self.groups.len() >= OUTSIDE_GROUPS_MIN)?;
            let (first, last, _) = configuration.runs().find(|(.., owner)| is_led(*owner))?;
            // A fixed slot would look hot to the balancer.
            Slot::new(first.get() + lowest.get() % (last.get() - first.get() + 1))
        };
        Some(inside.or_else(outside).unwrap_or(lowest))
    }
}
