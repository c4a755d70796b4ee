//! The control plane's requests to the rest of the core.

use std::sync::Arc;

use kontiki_routing::{ChangeKind, NodeInfo, RequestBody};
use kontiki_shard::{Configuration, Observed};
use kontiki_types::{GroupId, Member, Term};

/// An action that the core executes as soon as the control plane returns.
#[derive(Debug)]
pub(crate) enum Directive {
    /// Add the roster's new nodes to the peers, and tell all peers which roster this node has.
    Introduce(Vec<NodeInfo>),
    SetConfiguration(Arc<Configuration>),
    /// Submit a request, and return its answer with `call`.
    Request {
        call: ReconcilerCall,
        to: GroupId,
        request: RequestBody,
    },
    /// Start a change of a led group, and return its result as [`ReconcilerCall::Change`].
    StartChange(GroupId, ChangeKind),
    CancelChange(GroupId),
    /// Remove a local replica that its group has removed.
    RemoveReplica(GroupId, Member),
}

/// The purpose of one of the reconciler's requests.
#[derive(Debug)]
pub(crate) enum ReconcilerCall {
    /// A read or a write of the register, by the leader of this group and term.
    Register(GroupId, Term),
    ReadObserved,
    Observe(GroupId, Observed),
    /// An operation whose result arrives as a new configuration.
    Place,
    /// The call that enables sharding in the first group.
    Share,
    Change(GroupId, ChangeKind),
}
