//! Identifiers of migrations, attempts, slot incarnations and groups.

use core::fmt;

use kontiki_types::codec::fields;
use kontiki_types::{Epoch, GroupId};

/// A migration id. The controller assigns ids from 1 and never reuses them.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct MoveId(pub u64);

/// A migration's attempt number, from 1. Only the controller's log creates attempts
/// (rule "one owner").
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Attempt(pub u32);

/// One period of a slot's residence in a group: the controller's log index that opened the
/// importing attempt, or 0 for slots that predate the controller (rule "slot incarnations"). Rows
/// are keyed by incarnation, so garbage collection of one never touches another.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct SlotIncarnation(pub u64);

/// A group id and its generation. A group that leaves and rejoins is a different group, and ignores
/// messages for its predecessor.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct GroupRef {
    /// The group id.
    pub id: GroupId,
    /// The generation: the controller's log index at which the group joined, or 0 if it predates
    /// the controller.
    pub joined: u64,
}

/// The fencing token of a migration attempt. Later attempts on a slot have greater tags, because
/// epochs never decrease, migration ids are never reused, and a slot is in one migration at a time.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Tag {
    /// The epoch in which the attempt was opened.
    pub epoch: Epoch,
    /// The migration.
    pub id: MoveId,
    /// The attempt.
    pub attempt: Attempt,
}

impl Attempt {
    /// The first attempt of every migration.
    pub const FIRST: Self = Self(1);

    /// Returns the next attempt. Saturates at a maximum that no migration reaches.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }

    /// Returns the previous attempt, or 0 (none) before the first.
    #[must_use]
    pub const fn prev(self) -> Self {
        Self(self.0.saturating_sub(1))
    }
}

fields!(MoveId { 0 });
fields!(Attempt { 0 });
fields!(SlotIncarnation { 0 });
fields!(GroupRef { id, joined });
fields!(Tag { epoch, id, attempt });

impl fmt::Debug for MoveId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "m{}", self.0)
    }
}

impl fmt::Display for MoveId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

impl fmt::Debug for Attempt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "#{}", self.0)
    }
}

impl fmt::Debug for SlotIncarnation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "life{}", self.0)
    }
}

impl fmt::Debug for GroupRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "g{}.{}", self.id.0, self.joined)
    }
}

impl fmt::Debug for Tag {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}{:?}@{:?}", self.id, self.attempt, self.epoch)
    }
}
