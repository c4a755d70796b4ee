//! Cluster membership: which nodes belong to the cluster, and where the replicas should be.
//!
//! - The [`Roster`] is the source of truth. It is stored in the *metadata group*, which is the
//!   controller or the only group of an unsharded store. That group's leader writes it, and every
//!   node caches it.
//! - The [`PlacementPlanner`] derives the next roster and the desired placements from a node's view.
//!   The planner also replaces lost nodes and chooses the groups, by its [`AutomationSettings`].
//! - Each leader then changes its group's voters, one [step](crate::placement) at a time.
//! - A starting node is fenced until its peers' evidence shows that its directory is no stale copy.
//!
//! All of it is off until the driver calls [`Core::enable_membership`](crate::Core::enable_membership).
//! Until the first roster is committed, the planner works from gossip.

mod adoption;
pub(crate) mod automation;
pub(crate) mod evidence;
pub(crate) mod message;
pub(crate) mod pacing;
mod planner;
mod progress;
pub(crate) mod removal;
mod repair;
mod requests;
pub(crate) mod reshape;
mod roster;
pub(crate) mod space;
#[cfg(test)]
mod tests;

use kontiki_routing::ChangeKind;
use kontiki_types::{GroupId, Member, NodeId};

pub use automation::{AutoGroups, AutomationSettings, auto_group_count};
pub use evidence::BootTokens;
pub use planner::{ClusterSettings, NodeSettings, PlacementPlanner, SHARDED_REPLICAS};
pub(crate) use planner::{Observations, Stall};
pub use progress::BlockedMoves;
pub(crate) use progress::describe_changes;
pub(crate) use roster::RosterEntry;
pub use roster::{NodeState, Roster, RosterChange};

/// An output of the membership logic.
#[derive(Debug)]
pub enum MembershipEvent {
    /// Store these bytes for the next start, in place of the previous ones. Nothing waits for it.
    Save(Vec<u8>),
    /// The data directory is a stale copy, for this reason. Record that durably, and stop the node.
    Stale(String),
    /// This node has started a change that brings a group closer to its desired placement.
    ChangeStarted(GroupId, ChangeKind),
    /// Such a change has succeeded.
    ChangeCompleted(GroupId, ChangeKind),
    /// The roster has a new state for a node.
    NodeChanged(NodeId, NodeState),
    /// Bootstrap the local replica of the controller, with these voters. They host the first group.
    BootstrapController(Member, Vec<Member>),
    /// This node has committed a decision about automatic moves, described for the log.
    Decided(String),
}
