//! The peer messages about membership.

use std::collections::BTreeMap;

use kontiki_types::codec::{fields, tagged};
use kontiki_types::{GroupId, Incarnation, Member, NodeId, Term};

use super::automation::{CapacityReport, GroupReport, GroupSize};
use super::evidence::{Attestation, DurablePosition};
use super::roster::{Roster, RosterChange};
use crate::health::HealthMessage;

/// A node's periodic report.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MemberSummary {
    pub(crate) incarnation: Incarnation,
    /// The version of its roster.
    pub(crate) roster: u64,
    pub(crate) has_replicas: bool,
}

#[derive(Debug)]
pub(crate) enum MembershipMessage {
    Summary {
        summary: MemberSummary,
    },
    /// A committed roster, for a node that may lack it.
    Roster {
        roster: Roster,
    },
    /// An operator's request to the metadata group's leader. It holds only for the roster with this
    /// version, so a delayed copy has no effect.
    Change {
        version: u64,
        node: NodeId,
        change: RosterChange,
    },
    /// A request for the evidence about the sender's directory.
    EvidenceRequest {
        incarnation: Incarnation,
        token: u64,
    },
    /// The reply, with the request's token. `acknowledged` is what the sender knows as a leader.
    Evidence {
        token: u64,
        witness: Incarnation,
        attestation: Option<Attestation>,
        acknowledged: Vec<DurablePosition>,
    },
    Attest {
        attestation: Attestation,
    },
    /// Asks a leader whether a replica, which was added in `term` at the latest, has been removed.
    RemovalQuery {
        group: GroupId,
        member: Member,
        term: Term,
    },
    /// The reply, if it has. From the member's own node, the reply to a Raft message for a replica
    /// with a tombstone.
    Removed {
        group: GroupId,
        member: Member,
    },
    /// Health reports.
    Health {
        message: HealthMessage,
    },
    /// The inputs of automatic moves.
    Capacity {
        report: CapacityReport,
    },
    Size {
        group: GroupId,
        size: GroupSize,
    },
    /// The reports of all groups that the sender leads.
    Groups {
        reports: BTreeMap<GroupId, GroupReport>,
    },
}

fields!(MemberSummary { incarnation, roster, has_replicas });
tagged!(MembershipMessage, "membership message", {
    1 => Summary { summary }
    2 => Roster { roster }
    3 => Change { version, node, change }
    4 => EvidenceRequest { incarnation, token }
    5 => Evidence { token, witness, attestation, acknowledged }
    6 => Attest { attestation }
    7 => RemovalQuery { group, member, term }
    8 => Removed { group, member }
    9 => Health { message }
    10 => Capacity { report }
    11 => Size { group, size }
    12 => Groups { reports }
});
