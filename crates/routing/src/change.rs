//! Membership changes and leadership transfers.

use kontiki_types::{Incarnation, NodeId};

/// A requested change to a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangeKind {
    /// Add a replica on this node, replacing any from an earlier incarnation of the node.
    Add(NodeId, Incarnation),
    /// Remove the replica on this node.
    Remove(NodeId),
    /// Transfer leadership to the replica on this node.
    Transfer(NodeId),
}

impl ChangeKind {
    /// Returns the affected node.
    pub fn node(self) -> NodeId {
        match self {
            Self::Add(node, _) | Self::Remove(node) | Self::Transfer(node) => node,
        }
    }
}

/// The reason why a change failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChangeFailure {
    /// This node is not the leader. Retry at the given node, or later if none is known.
    NotLeader(Option<NodeId>),
    /// Another change is in progress.
    Busy,
    /// The change is invalid, such as adding an existing replica or removing a missing one.
    Invalid(&'static str),
    /// The change was rejected for the given reason.
    Refused(String),
    /// The transfer failed. Leadership stayed, or went to another node, and the request can be
    /// retried at any time.
    TransferFailed(&'static str),
    /// The change timed out, or the leader changed. Completed steps are not undone, so check the
    /// status and retry.
    Unfinished,
}
