//! The interface between slot migration and the key/value state machine.
//!
//! Every replica calls [`SlotData`] while applying an entry. Its effects must be deterministic, and
//! atomic with the change to [`OwnedSlots`](crate::OwnedSlots). Only the source's leader calls
//! [`SourceData`], between entries.

use bytes::Bytes;
use kontiki_types::{Index, LogTime};

use super::command::{Checksums, Cursor};
use crate::injection::{InjectedBug, injected};
use crate::{SlotIncarnation, SlotSet};

/// Replicated operations on the rows of slots.
///
/// Implementations must also merge a client's low-water marks from two groups by taking the
/// maximum.
pub trait SlotData {
    /// Returns whether any of the slots are temporarily locked, which delays the freeze.
    fn are_kept(&self, slots: &SlotSet) -> bool {
        let _ = slots;
        false
    }

    /// Starts dirty key tracking: until [`SlotData::untrack`], records the last entry that modified
    /// each key in `slots`, including by expiry or flush. Snapshots must include this state.
    fn track(&mut self, slots: &SlotSet);

    /// Stops tracking and discards the dirty keys recorded since [`SlotData::track`].
    fn untrack(&mut self, slots: &SlotSet);

    /// Freezes the slots until [`SlotData::thaw`] or [`SlotData::retire`]. Their keys must not
    /// expire, and [`SourceData::closing`] and [`SourceData::live_sums`] must return the state as
    /// of this entry, regardless of activity in other slots.
    fn freeze(&mut self, slots: &SlotSet);

    /// Unfreezes the slots.
    fn thaw(&mut self, slots: &SlotSet);

    /// Opens an empty staging area for `slots`. Rows staged under `incarnation` are invisible to
    /// reads, counts and scans, and do not expire.
    fn open(&mut self, slots: &SlotSet, incarnation: SlotIncarnation);

    /// Writes a chunk's payload to the staging area, overwriting existing keys.
    ///
    /// # Errors
    /// [`BadPayload`] if the payload was not produced by [`SourceData`].
    fn stage(
        &mut self,
        slots: &SlotSet,
        incarnation: SlotIncarnation,
        payload: &[u8],
    ) -> Result<(), BadPayload>;

    /// Returns the checksums of `slots` under `incarnation`, whether staged or live.
    fn sums(&self, slots: &SlotSet, incarnation: SlotIncarnation) -> Checksums;

    /// Makes `incarnation` live for `slots`, and advances log time to at least `time`.
    fn activate(&mut self, slots: &SlotSet, incarnation: SlotIncarnation, time: LogTime);

    /// Marks the rows covered by `dead` as garbage, to be deleted later.
    fn retire(&mut self, dead: &Garbage);
}

/// A chunk payload that cannot be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("cannot decode the chunk")]
pub struct BadPayload;

/// Garbage rows: one incarnation of a set of slots (rule "slot incarnations").
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Garbage {
    slots: SlotSet,
    incarnation: SlotIncarnation,
}

impl Garbage {
    pub(crate) fn new(slots: SlotSet, incarnation: SlotIncarnation) -> Self {
        Self { slots, incarnation }
    }

    /// Returns the slots.
    pub fn slots(&self) -> &SlotSet {
        &self.slots
    }

    /// Returns the incarnation.
    pub fn incarnation(&self) -> SlotIncarnation {
        self.incarnation
    }

    /// Returns whether rows under `incarnation` are garbage.
    pub fn covers(&self, incarnation: SlotIncarnation) -> bool {
        self.incarnation == incarnation || injected(InjectedBug::DeleterWithoutIncarnation)
    }
}

/// Read access to migrating slots, for the source's leader.
pub trait SourceData {
    /// The read error type.
    type Error;

    /// Returns the last applied index, which all reads reflect.
    fn applied(&self) -> Index;

    /// Returns the log time.
    fn log_time(&self) -> LogTime;

    /// Scans about `bytes_max` bytes of live rows in `slots`, but at least one row, starting at
    /// `from`.
    ///
    /// # Errors
    /// Fails if the rows cannot be read.
    fn rows(&self, slots: &SlotSet, from: &Bytes, bytes_max: usize) -> Result<Piece, Self::Error>;

    /// Returns the current rows of the keys in `slots` modified after index `after`, in
    /// modification order. Returns about `bytes_max` bytes, but at least one key.
    ///
    /// # Errors
    /// Fails if the rows cannot be read.
    fn changes(
        &self,
        slots: &SlotSet,
        after: Index,
        bytes_max: usize,
    ) -> Result<Changes, Self::Error>;

    /// Scans the data that is sent only after the freeze: completion records, low-water marks and
    /// version counters. Returns about `bytes_max` bytes, but at least one item, starting at
    /// `from`.
    ///
    /// # Errors
    /// Fails if the rows cannot be read.
    fn closing(
        &self,
        slots: &SlotSet,
        from: &Bytes,
        bytes_max: usize,
    ) -> Result<Piece, Self::Error>;

    /// Returns the checksums of the live rows in `slots`, computed as in [`SlotData::sums`].
    ///
    /// # Errors
    /// Fails if the rows cannot be read.
    fn live_sums(&self, slots: &SlotSet) -> Result<Checksums, Self::Error>;
}

/// One page of a scan.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Piece {
    /// The input for [`SlotData::stage`].
    pub payload: Bytes,
    /// The cursor for the next page.
    pub next: Cursor,
}

/// A batch of dirty keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Changes {
    /// The input for [`SlotData::stage`]. Empty if no keys are dirty.
    pub payload: Bytes,
    /// The log index up to which the batch covers all modifications.
    pub upto: Index,
    /// Approximate size of the remaining dirty keys, in bytes.
    pub left_bytes: u64,
    /// Whether dirty key tracking overflowed. If so, the attempt cannot succeed.
    pub has_overflown: bool,
}
