//! Planned faults: their kind, timing and target.

use std::time::Duration;

use kontiki_types::NodeId;

use crate::swarm::FaultKind;

/// The earliest start of a fault.
pub(crate) const FAULTS_FROM: Duration = Duration::from_secs(2);
/// The time at which all faults stop.
pub(crate) const FAULTS_UNTIL: Duration = Duration::from_secs(21);

/// A fault's target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FaultTarget {
    /// A random node.
    Any,
    /// The leader at the time of the fault.
    Leader,
    /// A role in the recipe. Role 0 is the leader at the recipe's first fault, and the others are
    /// drawn at that time.
    Role(usize),
    /// A specific node.
    Node(NodeId),
    /// The link from the first node to the second.
    Link(NodeId, NodeId),
}

/// A planned fault.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Fault {
    pub(crate) kind: FaultKind,
    /// The start time, relative to the start of the run.
    pub(crate) at: Duration,
    /// The duration, for faults that have one.
    pub(crate) length: Duration,
    pub(crate) target: FaultTarget,
    pub(crate) seed: u64,
}
