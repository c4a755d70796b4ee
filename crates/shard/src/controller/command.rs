//! Controller commands and replies.

use kontiki_types::codec::{DecodeError, fields, from_bytes, tagged, to_bytes};
use kontiki_types::{ClientId, Epoch, GroupId, Incarnation, LogId, LogTime, NodeId, Seq, Slot};

use super::moves::{CancelReason, Side};
use crate::{GroupRef, MoveId, SlotSet, Tag};

/// Command encoding version.
const VERSION: u8 = 1;

/// An entry of the controller's log.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Command {
    /// The leader's timestamp. Log time advances to it, but never decreases.
    pub stamp: LogTime,
    /// The request id. Required if [`Op::needs_session`].
    pub session: Option<Session>,
    /// The operation.
    pub op: Op,
}

/// A request id for exactly-once execution. Retries must repeat all three fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Session {
    /// The client, which may have only one request in flight.
    pub client: ClientId,
    /// The client's increasing sequence number.
    pub seq: Seq,
    /// The log time after which the request must not take effect. Must not precede the deadline of
    /// the client's previous request.
    pub deadline: LogTime,
}

/// A controller operation.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Op {
    /// Adds groups with their desired placements and no slots. Joining a departing group cancels
    /// its departure.
    Join {
        /// The groups and their placements. Group 0 is not allowed.
        groups: Vec<(GroupId, Vec<NodeId>)>,
    },
    /// Marks groups as departing. Each is removed once all its slots have migrated away.
    Leave {
        /// The groups. At least one other group must remain.
        groups: Vec<GroupId>,
    },
    /// Sets a group's desired placement.
    Want {
        /// The group.
        group: GroupRef,
        /// The expected current placement. The operation is rejected if it has changed
        /// (rule "one membership").
        instead_of: Vec<NodeId>,
        /// The new placement.
        nodes: Vec<NodeId>,
    },
    /// Records a group's actual membership, as reported from its own log.
    Observe {
        /// The group.
        group: GroupRef,
        /// The log id of the group's membership entry. Stale reports are ignored.
        at: LogId,
        /// The member nodes.
        nodes: Vec<NodeId>,
    },
    /// Atomically starts a set of migrations. Those of unowned slots commit immediately, since
    /// there is nothing to copy.
    Plan {
        /// The epoch of the plan. The operation is rejected in any other epoch.
        at: Option<Epoch>,
        /// The slots and target of each migration. A migration's slots must all have the same
        /// owner.
        parts: Vec<(SlotSet, GroupId)>,
    },
    /// Commits a migration if the attempt is current. This entry is the single point at which
    /// ownership changes.
    Commit {
        /// The attempt.
        tag: Tag,
    },
    /// Aborts an attempt if it is current and not committed.
    Abort {
        /// The attempt.
        tag: Tag,
        /// Whether to retry the migration.
        then: AfterAbort,
        /// The abort reason.
        why: CancelReason,
    },
    /// Splits a migration that the source finds too large for one cutover. Some slots continue as a
    /// new attempt, and the rest are queued as a separate migration.
    Split {
        /// The attempt, which must be current and undecided.
        tag: Tag,
        /// The slots that stay in this migration: a non-empty proper subset.
        keep: SlotSet,
    },
    /// Records that one side has closed a migration, and so ignores delayed messages about it.
    Closed {
        /// The migration's final attempt.
        tag: Tag,
        /// The reporting side.
        side: Side,
    },
    /// Removes a node from the cluster. The node must not be in any group's desired placement or
    /// membership.
    Forget {
        /// The node.
        node: NodeId,
        /// The node's data directory. The same id with a different directory is a different node.
        incarnation: Incarnation,
    },
}

/// The action after an [`Op::Abort`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum AfterAbort {
    /// Start another attempt.
    Retry,
    /// Cancel the migration.
    Cancel,
}

/// The result of a command.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Reply {
    /// The command took effect.
    Done {
        /// The resulting epoch.
        epoch: Epoch,
    },
    /// The migrations were created, one per part, with consecutive ids.
    Planned {
        /// The first migration's id.
        first: MoveId,
        /// The resulting epoch.
        epoch: Epoch,
    },
    /// The command was rejected and will never take effect.
    Refused {
        /// The reason.
        why: Refusal,
    },
    /// This copy of the command had no effect, but the outcome of earlier copies is no longer
    /// known.
    Unknown,
    /// The command had no effect because the session table is full. Retry later.
    Busy,
}

/// The reason for rejecting a command.
#[derive(Clone, Debug, PartialEq, Eq, Hash, thiserror::Error)]
pub enum Refusal {
    /// The operation requires a session.
    #[error("the request has no session")]
    NoSession,
    /// The request is empty, or names group 0 (the controller) or a duplicate group.
    #[error("malformed request: empty, or names group 0 or a duplicate group")]
    Malformed,
    /// A group with this id already exists.
    #[error("group {group} already exists")]
    GroupExists {
        /// The group.
        group: GroupId,
    },
    /// The group does not exist, or its generation has changed.
    #[error("there is no group {group}")]
    NoGroup {
        /// The group.
        group: GroupId,
    },
    /// The group is departing and accepts no slots.
    #[error("group {group} is leaving the cluster")]
    Leaving {
        /// The group.
        group: GroupId,
    },
    /// At least one group must remain to own the slots.
    #[error("at least one group must remain to own the slots")]
    LastGroup,
    /// The desired placement was changed concurrently.
    #[error("the desired placement of group {group} was changed concurrently")]
    WishChanged {
        /// The group.
        group: GroupId,
    },
    /// The plan was made in a different epoch.
    #[error("stale plan: the current epoch is {epoch}")]
    OtherEpoch {
        /// The current epoch.
        epoch: Epoch,
    },
    /// The slot is already migrating.
    #[error("slot {slot} is already in migration {id}")]
    InMove {
        /// The slot.
        slot: Slot,
        /// The migration.
        id: MoveId,
    },
    /// The slots of one part have more than one owner.
    #[error("slot {slot} has a different owner than the preceding slots")]
    TwoOwners {
        /// The first slot with a different owner.
        slot: Slot,
    },
    /// The target already owns the slots.
    #[error("group {group} already owns the slots")]
    AlreadyThere {
        /// The group.
        group: GroupId,
    },
    /// A limit would be exceeded.
    #[error("more than {most} {what}")]
    TooMany {
        /// The limited resource.
        what: Resource,
        /// The limit.
        most: u64,
    },
    /// The migration has finished or never existed.
    #[error("migration {id} is not active")]
    NoMove {
        /// The migration.
        id: MoveId,
    },
    /// The attempt is not current, or the migration is already committed or cancelled.
    #[error("migration {id}: stale attempt, or already committed or cancelled")]
    NotCurrent {
        /// The migration.
        id: MoveId,
    },
    /// The node is in a group's desired placement or membership.
    #[error("node {node} is needed by group {group}: drain it first")]
    NodeInUse {
        /// The node.
        node: NodeId,
        /// One such group.
        group: GroupId,
    },
}

/// A limited resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Resource {
    /// Groups.
    Groups,
    /// Nodes per group.
    Nodes,
    /// Active migrations.
    Moves,
    /// Attempts per migration.
    Attempts,
}

impl core::fmt::Display for Resource {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.write_str(match self {
            Self::Groups => "groups",
            Self::Nodes => "nodes per group",
            Self::Moves => "active migrations",
            Self::Attempts => "attempts per migration",
        })
    }
}

fields!(Command { stamp, session, op });
fields!(Session { client, seq, deadline });
tagged!(Op, "op", {
    1 => Join { groups }
    2 => Leave { groups }
    3 => Want { group, instead_of, nodes }
    4 => Observe { group, at, nodes }
    5 => Plan { at, parts }
    6 => Commit { tag }
    7 => Abort { tag, then, why }
    8 => Closed { tag, side }
    9 => Forget { node, incarnation }
    10 => Split { tag, keep }
});
tagged!(AfterAbort, "then", { 1 => Retry {} 2 => Cancel {} });
tagged!(Reply, "reply", {
    1 => Done { epoch }
    2 => Planned { first, epoch }
    3 => Refused { why }
    4 => Unknown {}
    5 => Busy {}
});
tagged!(Refusal, "refusal", {
    1 => NoSession {}
    2 => Malformed {}
    3 => GroupExists { group }
    4 => NoGroup { group }
    5 => Leaving { group }
    6 => LastGroup {}
    7 => WishChanged { group }
    8 => OtherEpoch { epoch }
    9 => InMove { slot, id }
    10 => TwoOwners { slot }
    11 => AlreadyThere { group }
    12 => TooMany { what, most }
    13 => NoMove { id }
    14 => NotCurrent { id }
    15 => NodeInUse { node, group }
});
tagged!(Resource, "what", { 1 => Groups {} 2 => Nodes {} 3 => Moves {} 4 => Attempts {} });

impl Op {
    /// Returns whether this is an operator request, which needs a [`Session`] for deduplication.
    /// All other operations are idempotent.
    pub fn needs_session(&self) -> bool {
        matches!(
            self,
            Self::Join { .. } | Self::Leave { .. } | Self::Want { .. } | Self::Plan { .. }
        )
    }
}

impl Command {
    /// Encodes the command.
    pub fn to_bytes(&self) -> Vec<u8> {
        to_bytes(VERSION, self)
    }

    /// Decodes a command.
    ///
    /// # Errors
    /// [`DecodeError`] if `bytes` is not an output of [`Command::to_bytes`].
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, DecodeError> {
        from_bytes(VERSION, bytes)
    }
}
