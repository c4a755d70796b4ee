//! The controller's migration records, and proofs of commit and abort.

use kontiki_types::codec::{fields, tagged};
use kontiki_types::{Epoch, LogTime};

use crate::{GroupRef, MoveId, SlotIncarnation, SlotSet, Tag};

/// The authoritative phase of a migration. Ownership changes on the transition to
/// [`Phase::Committed`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Phase {
    /// An attempt is in progress. The source owns the slots.
    Planned,
    /// The target owns the slots. The migration can only roll forward.
    Committed,
    /// The source keeps the slots, and both sides must roll back.
    Cancelled {
        /// The reason.
        why: CancelReason,
    },
}

/// The reason for aborting an attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum CancelReason {
    /// Cancellation was requested.
    Asked,
    /// The attempt timed out.
    Late,
    /// The source's and target's slot checksums differ (rule "slot sums").
    SumsDiffer,
    /// A chunk had a valid checksum but could not be decoded.
    Unreadable,
    /// The target's log time was too far ahead of the source's (rule "log time").
    Skew {
        /// The skew in milliseconds.
        millis: u64,
    },
    /// The source's dirty key tracking overflowed.
    TooManyChanges,
}

/// A group's role in a migration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Side {
    /// The group that exports the slots.
    Source,
    /// The group that imports the slots.
    Target,
}

/// An active slot migration.
///
/// Recorded outcomes are final, and only [`Phase::Planned`] can be superseded. It is therefore safe
/// to act on an outcome in a stale copy, but never on the absence of one (rule "one owner").
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Move {
    /// The current attempt.
    pub tag: Tag,
    /// The migrating slots.
    pub slots: SlotSet,
    /// The source group, or `None` for unowned slots.
    pub from: Option<GroupRef>,
    /// The target group.
    pub to: GroupRef,
    /// The incarnation under which the target stores the rows.
    pub incarnation: SlotIncarnation,
    /// The current phase.
    pub phase: Phase,
    /// Whether the source has closed the migration.
    pub source_closed: bool,
    /// Whether the target has closed the migration.
    pub target_closed: bool,
    /// The controller's log time when the attempt was opened.
    pub opened: LogTime,
    /// The originally requested migration. Differs from this one's id only if this one was split
    /// off.
    pub part_of: MoveId,
}

/// Proof that the controller committed a migration. Obtainable only from a [`Move`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Committed {
    tag: Tag,
}

/// Proof that the controller aborted all attempts of a migration up to a given one. Obtainable only
/// from a [`Move`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Aborted {
    id: MoveId,
    upto: crate::Attempt,
}

/// The outcome of a finished migration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Finished {
    /// The migration id.
    pub id: MoveId,
    /// Whether the migration committed.
    pub is_done: bool,
    /// The epoch in which it was closed.
    pub epoch: Epoch,
}

tagged!(Phase, "phase", { 1 => Planned {} 2 => Committed {} 3 => Cancelled { why } });
tagged!(CancelReason, "why", {
    1 => Asked {}
    2 => Late {}
    3 => SumsDiffer {}
    4 => Unreadable {}
    5 => Skew { millis }
    6 => TooManyChanges {}
});
tagged!(Side, "side", { 1 => Source {} 2 => Target {} });
fields!(Move {
    tag,
    slots,
    from,
    to,
    incarnation,
    phase,
    source_closed,
    target_closed,
    opened,
    part_of
});
fields!(Committed { tag });
fields!(Aborted { id, upto });
fields!(Finished { id, is_done, epoch });

impl Move {
    /// Returns the commit proof, if the migration is committed.
    pub fn committed(&self) -> Option<Committed> {
        matches!(self.phase, Phase::Committed).then_some(Committed { tag: self.tag })
    }

    /// Returns the abort proof, if any attempts were aborted.
    pub fn aborted(&self) -> Option<Aborted> {
        let upto = match self.phase {
            Phase::Cancelled { .. } => self.tag.attempt,
            Phase::Planned | Phase::Committed => self.tag.attempt.prev(),
        };
        (upto.0 > 0).then_some(Aborted { id: self.tag.id, upto })
    }

    /// Returns whether this migration still excludes others from its slots.
    pub(crate) fn locks(&self) -> bool {
        match self.phase {
            Phase::Planned => true,
            Phase::Committed => !self.target_closed,
            Phase::Cancelled { .. } => !self.source_closed,
        }
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.source_closed && self.target_closed
    }
}

impl Committed {
    /// Returns whether the proof is for this attempt.
    pub(crate) fn covers(self, tag: Tag) -> bool {
        self.tag == tag
    }

    /// Forges a proof, for injected bugs.
    pub(crate) fn forged(tag: Tag) -> Self {
        Self { tag }
    }
}

impl Aborted {
    /// Returns whether the proof covers this attempt.
    pub(crate) fn covers(self, tag: Tag) -> bool {
        self.id == tag.id && tag.attempt <= self.upto
    }

    /// Forges a proof, for injected bugs.
    pub(crate) fn forged(tag: Tag) -> Self {
        Self { id: tag.id, upto: tag.attempt }
    }
}
