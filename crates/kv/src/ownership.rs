//! Slot ownership: the interface to the component that decides which slots a group serves.
//!
//! In a sharded store, a group owns a changing subset of the slots. An ownership component from
//! another crate tracks this subset. It applies its own kind of entries
//! ([`Body::Slots`](kontiki_commands::Body::Slots)) from the same log, in the same commit as the
//! data.
//!
//! The machine checks each slot of a write when the write is *applied*, and each slot of a query
//! against the state that the query reads (rules "one owner" and "one state per read"). A delayed
//! proposal thus cannot write to a frozen or migrated slot, and no read is served from a slot that
//! has migrated away.
//!
//! A machine without the component serves every slot.

use core::fmt;

use bytes::Bytes;
use kontiki_types::{Index, LogTime, Slot};
use kontiki_values::BadBytes;

/// The serving status of a slot in this group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum SlotState {
    /// The slot is served.
    Open,
    /// The slot is frozen for cutover. Commands wait until it is served again, here or elsewhere.
    /// Its expired keys are not deleted in the meantime.
    Frozen,
    /// The slot is not owned by this group.
    Away,
}

/// A group's slot ownership state. Like all replicated state, it is a function of the log prefix.
pub trait SlotOwnership: fmt::Debug + Send {
    /// Applies an ownership entry at log time `time`, making any row changes through `rows`. By
    /// default, executes it as a call and discards the reply.
    ///
    /// # Errors
    /// Returns [`BadBytes`] if this build cannot decode the payload, which stops the machine.
    fn apply(
        &mut self,
        index: Index,
        time: LogTime,
        payload: &Bytes,
        rows: &mut dyn SlotRows,
    ) -> Result<(), BadBytes> {
        self.call(index, time, payload, rows).map(drop)
    }

    /// Applies a call ([`Write::Ownership`](kontiki_commands::command::Write::Ownership)) and returns
    /// its reply. The machine deduplicates retries, so each call is applied once.
    ///
    /// # Errors
    /// As for [`SlotOwnership::apply`].
    fn call(
        &mut self,
        index: Index,
        time: LogTime,
        call: &Bytes,
        rows: &mut dyn SlotRows,
    ) -> Result<Bytes, BadBytes>;

    /// Executes a query ([`Read::Ownership`](kontiki_commands::command::Read::Ownership)) at log time
    /// `time`. Must also reply to unknown queries.
    fn query(&self, query: &Bytes, time: LogTime) -> Bytes;

    /// Returns the serving status of `slot`.
    fn slot_state(&self, slot: Slot) -> SlotState;

    /// Returns an arbitrary frozen slot, if any.
    fn frozen(&self) -> Option<Slot>;

    /// Returns whether the slot is being exported, so that its dirty keys must be tracked.
    fn is_tracked(&self, slot: Slot) -> bool;

    /// Serializes the state for the store and for snapshots. Equal states must yield equal bytes.
    fn to_bytes(&self) -> Bytes;
}

/// The row operations available to an ownership entry. Slot lists must be sorted and free of
/// duplicates.
pub trait SlotRows {
    /// Returns whether cross-group transactions prevent any of these slots from being frozen.
    fn are_kept(&self, slots: &[Slot]) -> bool {
        let _ = slots;
        false
    }

    /// Opens an empty staging area under `incarnation`, which must be higher than all earlier ones.
    fn open(&mut self, slots: &[Slot], incarnation: u32);

    /// Adds an exported chunk to the staging area.
    ///
    /// # Errors
    /// Returns [`BadBytes`] if the chunk is malformed or refers to other slots.
    fn stage(&mut self, slots: &[Slot], incarnation: u32, payload: &[u8]) -> Result<(), BadBytes>;

    /// Returns the checksums of the staged state.
    fn staged_sums(&self, slots: &[Slot], incarnation: u32) -> SlotSums;

    /// Makes the staged state live, and advances log time to at least `time`.
    fn activate(&mut self, slots: &[Slot], incarnation: u32, time: LogTime);

    /// Drops `incarnation`, whether staged or live. Its rows are garbage collected incrementally.
    fn retire(&mut self, slots: &[Slot], incarnation: u32);

    /// Pins a copy of the completion records and low-water marks as the slots are frozen.
    fn pin(&mut self, slots: &[Slot]);

    /// Discards the pinned state as the slots are unfrozen.
    fn unpin(&mut self, slots: &[Slot]);

    /// Discards the dirty keys of the slots.
    fn untrack(&mut self, slots: &[Slot]);
}

/// The checksums of a set of slots, used to validate a migration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct SlotSums {
    /// The number of keys.
    pub keys: u64,
    /// The checksum of keys, types, values, expiries, versions, and the slots' version counters.
    pub rows: u128,
    /// The checksum of completion records and low-water marks.
    pub records: u128,
}

/// A factory for slot ownership components.
pub trait OwnershipFactory: fmt::Debug + Send {
    /// Restores a component from its serialized state.
    ///
    /// # Errors
    /// Returns [`BadBytes`] if this build cannot decode the state.
    fn restore(&self, state: &Bytes) -> Result<Box<dyn SlotOwnership>, BadBytes>;

    /// Creates the first component of an unsharded machine, if `call` enables sharding. The new
    /// component then applies the call. Must be deterministic.
    fn begin(&self, call: &Bytes) -> Option<Box<dyn SlotOwnership>>;
}

/// A slot that is not served.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Closed {
    pub(crate) slot: Slot,
    pub(crate) slot_state: SlotState,
}

impl Closed {
    /// Reports a lock conflict. To other commands, the slot looks like a frozen one.
    pub(crate) fn locked(slot: Slot) -> Self {
        Self { slot, slot_state: SlotState::Frozen }
    }
}

/// Returns the first unserved slot of a command. Prefers a slot that is not owned, since waiting
/// for a frozen one would then be pointless.
pub(crate) fn first_closed(
    ownership: &dyn SlotOwnership,
    slots: impl IntoIterator<Item = Slot>,
) -> Option<Closed> {
    let mut frozen = None;
    for slot in slots {
        match ownership.slot_state(slot) {
            SlotState::Open => {}
            slot_state @ SlotState::Away => return Some(Closed { slot, slot_state }),
            slot_state @ SlotState::Frozen => frozen = frozen.or(Some(Closed { slot, slot_state })),
        }
    }
    frozen
}

/// Returns the first unserved slot in `first..=last`.
pub(crate) fn first_unserved(
    ownership: &dyn SlotOwnership,
    first: Slot,
    last: Slot,
) -> Option<Slot> {
    let mut slots = (first.get()..=last.get()).filter_map(Slot::new);
    slots.find(|slot| ownership.slot_state(*slot) != SlotState::Open)
}
