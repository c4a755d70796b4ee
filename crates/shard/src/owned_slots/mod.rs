//! A data group's replicated slot ownership: the slots that it serves, exports and imports.
//!
//! Data commands check [`OwnedSlots::slot_state`] *when they are applied*, so neither a stale leader nor
//! an in-flight proposal can write to a frozen or migrated slot.
//!
//! Invariants
//! - Every slot, owned or not, permanently records its latest known attempt and whether that is
//!   closed. Entries of earlier or closed attempts have no effect (rule "slot incarnations").
//! - A frozen slot is unfrozen only by an entry that cites the controller's abort, and dropped only
//!   by an entry that cites its commit (rule "one owner").
//! - An imported slot is served only after an entry that cites the commit, and only if the
//!   checksums match.

mod apply;
mod command;
mod data;

use std::collections::BTreeMap;

use kontiki_types::codec::{DecodeError, fields, tagged};
use kontiki_types::{Index, LogTime, NodeId, Slot};

pub use apply::Entry;
pub use command::{
    CHUNK_BYTES_MAX, Checksums, ChunkPosition, Cursor, GroupCommand, GroupOp, ImportStage, Reached,
    Verdict, Void,
};
pub use data::{BadPayload, Changes, Garbage, Piece, SlotData, SourceData};

use crate::checksummed::{from_checked_bytes, to_checked_bytes};
use crate::injection::{InjectedBug, injected};
use crate::runs::Runs;
use crate::{GroupRef, MoveId, SlotIncarnation, SlotSet, Tag};

/// State encoding version.
const VERSION: u8 = 1;

/// Maximum lead of the target's log time over the source's, in milliseconds. A larger lead would
/// make the target reject client retries as expired (rule "log time").
pub const SKEW_MAX_MS: u64 = 1000;

/// The result of the ownership check for a data command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Gate {
    /// The slot is served here.
    Open,
    /// The slot is frozen. The command must wait until it is served again, here or elsewhere.
    Wait,
    /// The slot is not served here. The command must be routed to its owner.
    Away,
}

/// A slot's state in this group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Stage {
    Away,
    Serving { incarnation: SlotIncarnation },
    Frozen { incarnation: SlotIncarnation },
}

/// A slot's fence: its latest attempt, and whether this group has closed it. Never decreases.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
struct Fence {
    tag: Tag,
    is_closed: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct SlotState {
    stage: Stage,
    mark: Fence,
}

/// An outgoing migration.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Export {
    /// The attempt.
    pub tag: Tag,
    /// The migrating slots.
    pub slots: SlotSet,
    /// The index of the `ExportOpen` entry. Keys modified after it are tracked as dirty.
    pub opened: Index,
    /// The freeze point, once the slots are frozen.
    pub frozen: Option<Frozen>,
}

/// The point at which an export was frozen.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Frozen {
    /// The index of the `Freeze` entry.
    pub at: Index,
    /// The entry's log time.
    pub time: LogTime,
}

/// An incoming migration.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Import {
    /// The attempt.
    pub tag: Tag,
    /// The migrating slots.
    pub slots: SlotSet,
    /// The incarnation under which the rows are staged.
    pub incarnation: SlotIncarnation,
    /// The next expected chunk.
    pub next: ChunkPosition,
    /// The transfer progress.
    pub reached: Reached,
    /// The import's stage.
    pub stage: ImportStage,
    /// The source's log time at the freeze. Set when the import completes.
    pub frozen_at: LogTime,
}

/// The target's progress report to the source.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ImportStatus {
    /// The queried attempt.
    pub tag: Tag,
    /// The migration's open import, if any.
    pub import: Option<ImportProgress>,
    /// Whether the target has closed the attempt and ignores its entries.
    pub is_closed: bool,
    /// The target's log time.
    pub log_time: LogTime,
}

impl ImportStatus {
    /// Starts a new chunk sequence, numbered `sequence`, for the steps derived from this status.
    pub fn begin(&mut self, sequence: u32) {
        if let Some(import) = &mut self.import {
            import.next = ChunkPosition::first(import.next.term, sequence);
        }
    }

    /// Optimistically counts a sent chunk as received, for pipelining. Returns whether `sent` is a
    /// chunk.
    pub fn expect(&mut self, sent: &GroupCommand) -> bool {
        let GroupOp::Chunk { place: position, reached, .. } = &sent.op else { return false };
        if let Some(import) = &mut self.import {
            import.next = ChunkPosition { number: position.number + 1, ..*position };
            import.reached = reached.clone();
        }
        true
    }
}

/// The progress of an import.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ImportProgress {
    /// The attempt.
    pub tag: Tag,
    /// The next expected chunk.
    pub next: ChunkPosition,
    /// The transfer progress.
    pub reached: Reached,
    /// The import's stage.
    pub stage: ImportStage,
}

/// A group's owned slots, exports and imports.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct OwnedSlots {
    group: GroupRef,
    slots: Runs<SlotState>,
    exports: BTreeMap<MoveId, Export>,
    imports: BTreeMap<MoveId, Import>,
    /// The node that bootstraps the controller, if this group predates it.
    controller: Option<NodeId>,
}

tagged!(Stage, "stage", { 1 => Away {} 2 => Serving { incarnation } 3 => Frozen { incarnation } });
fields!(Fence { tag, is_closed });
fields!(SlotState { stage, mark });
fields!(Export { tag, slots, opened, frozen });
fields!(Frozen { at, time });
fields!(Import { tag, slots, incarnation, next, reached, stage, frozen_at });
fields!(ImportStatus { tag, import, is_closed, log_time });
fields!(ImportProgress { tag, next, reached, stage });
fields!(OwnedSlots { group, slots, exports, imports, controller });

impl OwnedSlots {
    /// Creates the state of a group with no slots.
    pub fn new(group: GroupRef) -> Self {
        let state = SlotState { stage: Stage::Away, mark: Fence::default() };
        Self {
            group,
            slots: Runs::filled(state),
            exports: BTreeMap::new(),
            imports: BTreeMap::new(),
            controller: None,
        }
    }

    /// Creates the state of an unsharded store's group, which serves all slots under incarnation 0.
    pub fn with_all_slots(group: GroupRef) -> Self {
        let incarnation = SlotIncarnation(0);
        let state = SlotState { stage: Stage::Serving { incarnation }, mark: Fence::default() };
        Self { slots: Runs::filled(state), ..Self::new(group) }
    }

    /// Creates the same state as [`OwnedSlots::with_all_slots`], and designates the node that
    /// bootstraps the controller.
    pub fn sharing(group: GroupRef, controller: NodeId) -> Self {
        Self { controller: Some(controller), ..Self::with_all_slots(group) }
    }

    /// Returns the only node allowed to bootstrap the controller, or `None` if this group does not
    /// predate the controller.
    pub fn controller(&self) -> Option<NodeId> {
        self.controller
    }

    /// Creates the state of a group bootstrapped with the controller, which serves `slots` under
    /// incarnation 0.
    pub fn bootstrap(group: GroupRef, slots: &SlotSet) -> Self {
        let mut owned_slots = Self::new(group);
        let incarnation = SlotIncarnation(0);
        owned_slots
            .slots
            .change(slots, |state| SlotState { stage: Stage::Serving { incarnation }, ..state });
        owned_slots
    }

    /// Returns the group's id and generation.
    pub fn group(&self) -> GroupRef {
        self.group
    }

    /// Checks whether a data command on `slot` may execute. Must be called at apply time.
    pub fn slot_state(&self, slot: Slot) -> Gate {
        match self.slots.get(slot).stage {
            Stage::Serving { .. } => Gate::Open,
            Stage::Frozen { .. } if injected(InjectedBug::CheckAtProposeOnly) => Gate::Open,
            Stage::Frozen { .. } => Gate::Wait,
            Stage::Away => Gate::Away,
        }
    }

    /// Returns a slot's live incarnation, or `None` if the slot is not here.
    pub fn incarnation(&self, slot: Slot) -> Option<SlotIncarnation> {
        match self.slots.get(slot).stage {
            Stage::Serving { incarnation } | Stage::Frozen { incarnation } => Some(incarnation),
            Stage::Away => None,
        }
    }

    /// Returns the slots that this group serves.
    pub fn serving(&self) -> SlotSet {
        self.slots.select(|state| matches!(state.stage, Stage::Serving { .. }))
    }

    /// Returns the exports, ordered by migration id.
    pub fn exports(&self) -> impl ExactSizeIterator<Item = &Export> {
        self.exports.values()
    }

    /// Returns the imports, ordered by migration id.
    pub fn imports(&self) -> impl ExactSizeIterator<Item = &Import> {
        self.imports.values()
    }

    /// Returns a migration's export, if open.
    pub fn export(&self, id: MoveId) -> Option<&Export> {
        self.exports.get(&id)
    }

    /// Returns a migration's import, if open.
    pub fn import(&self, id: MoveId) -> Option<&Import> {
        self.imports.get(&id)
    }

    /// Returns an attempt's import status, for the source.
    pub fn status(&self, tag: Tag, slots: &SlotSet, log_time: LogTime) -> ImportStatus {
        let import = self.import(tag.id).map(|import| ImportProgress {
            tag: import.tag,
            next: import.next,
            reached: import.reached.clone(),
            stage: import.stage,
        });
        ImportStatus { tag, import, is_closed: self.is_closed(tag, slots), log_time }
    }

    /// Returns whether this attempt and all earlier ones are fenced for `slots`.
    pub fn is_closed(&self, tag: Tag, slots: &SlotSet) -> bool {
        let closed = Fence { tag, is_closed: true };
        self.slots.within(slots).all(|(_, _, state)| state.mark >= closed)
    }

    /// Returns whether this group serves all of `slots`.
    pub(crate) fn serves_all(&self, slots: &SlotSet) -> bool {
        self.slots.within(slots).all(|(_, _, state)| matches!(state.stage, Stage::Serving { .. }))
    }

    /// Encodes the state, with a version and a checksum.
    pub fn to_bytes(&self) -> Vec<u8> {
        to_checked_bytes(VERSION, self)
    }

    /// Decodes the output of [`OwnedSlots::to_bytes`].
    ///
    /// # Errors
    /// [`DecodeError`] if the input is corrupt or has another version.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, DecodeError> {
        let state: Self = from_checked_bytes(VERSION, bytes)?;
        let exports = state.exports.iter().all(|(id, export)| *id == export.tag.id);
        let imports = state.imports.iter().all(|(id, import)| *id == import.tag.id);
        if exports && imports {
            Ok(state)
        } else {
            Err(DecodeError::Broken("inconsistent slot ownership state"))
        }
    }
}

#[cfg(test)]
mod tests;
