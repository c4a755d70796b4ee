//! Classification of log entries as slot migration steps.

use bytes::Bytes;
use kontiki_commands::command::Write;
use kontiki_commands::{Body, Proposal};
use kontiki_shard::{AfterAbort, Call, GroupOp, Op, Tag};
use kontiki_types::{GroupId, NodeId};

/// A step of the migration protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum MoveStep {
    /// The controller plans migrations.
    Plan,
    /// The source starts tracking dirty keys.
    ExportOpen,
    /// The target opens an empty staging area.
    ImportOpen,
    /// The target stages a chunk.
    Chunk,
    /// The source freezes the slots for cutover.
    Freeze,
    /// The target has received all data.
    Complete,
    /// The controller commits the ownership change.
    Commit,
    /// The attempt is aborted and retried.
    Retry,
    /// The migration is cancelled.
    Cancel,
    /// The target starts serving the slots.
    Activate,
    /// The source drops the slots.
    Drop,
    /// The source resumes serving the slots.
    Unfreeze,
    /// The target discards the staged data.
    Discard,
    /// A group reports that its part is finished.
    Closed,
    /// Groups join, leave or change their desired placement.
    Groups,
}

impl MoveStep {
    /// All steps.
    pub const ALL: [Self; 15] = [
        Self::Plan,
        Self::ExportOpen,
        Self::ImportOpen,
        Self::Chunk,
        Self::Freeze,
        Self::Complete,
        Self::Commit,
        Self::Retry,
        Self::Cancel,
        Self::Activate,
        Self::Drop,
        Self::Unfreeze,
        Self::Discard,
        Self::Closed,
        Self::Groups,
    ];

    /// Returns the migration step in a payload, with the attempt that it names, if any. Returns
    /// `None` for other payloads.
    pub(super) fn from_payload(payload: &Bytes) -> Option<(Self, Option<Tag>)> {
        let call = match Proposal::decode(payload).ok()?.body {
            Body::Slots(call) => call,
            Body::Write(request) => match Write::decode(&request.command).ok()? {
                Write::Ownership { call } => call,
                _ => return None,
            },
            Body::Tick
            | Body::Check(_)
            | Body::Effects(_)
            | Body::Commit(_)
            | Body::Upgrade(_)
            | Body::Evict(_) => {
                return None;
            }
        };
        let call = Call::from_bytes(&call).ok()?;
        let tag = match &call {
            Call::Decide {
                op: Op::Commit { tag } | Op::Abort { tag, .. } | Op::Closed { tag, .. },
            } => Some(*tag),
            Call::Carry { command } => Some(command.tag),
            Call::Decide { .. } | Call::Share { .. } => None,
        };
        let step = match call {
            Call::Decide { op } => match op {
                Op::Plan { .. } => Self::Plan,
                Op::Commit { .. } => Self::Commit,
                Op::Abort { then: AfterAbort::Retry, .. } => Self::Retry,
                Op::Abort { then: AfterAbort::Cancel, .. } => Self::Cancel,
                Op::Closed { .. } => Self::Closed,
                _ => Self::Groups,
            },
            Call::Carry { command } => match command.op {
                GroupOp::ExportOpen { .. } => Self::ExportOpen,
                GroupOp::Freeze => Self::Freeze,
                GroupOp::Unfreeze { .. } => Self::Unfreeze,
                GroupOp::Drop { .. } => Self::Drop,
                GroupOp::ImportOpen { .. } => Self::ImportOpen,
                GroupOp::Chunk { .. } => Self::Chunk,
                GroupOp::ImportComplete { .. } => Self::Complete,
                GroupOp::Activate { .. } => Self::Activate,
                GroupOp::Discard { .. } => Self::Discard,
            },
            Call::Share { .. } => Self::Groups,
        };
        Some((step, tag))
    }
}

/// A migration step, as first applied by any replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AppliedStep {
    /// The step.
    pub step: MoveStep,
    /// The group whose log contains the step.
    pub group: GroupId,
    /// The node that applied it first.
    pub node: NodeId,
    /// The attempt, if the step names one.
    pub tag: Option<Tag>,
}
