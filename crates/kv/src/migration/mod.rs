//! Slot migration: export from the source group, and import into the target.
//!
//! The [ownership component](crate::SlotOwnership) drives the protocol. This module makes its row
//! changes, in the same commit as its entry ([`SlotRows`](crate::SlotRows)), and reads the rows
//! that the source's leader sends (`Machine::export_rows` and related methods).
//!
//! - Incoming rows are *staged*. Data rows are stored under their future incarnation, invisible to
//!   reads, counts and scans, and all other state in separate tables.
//!   [Activation](crate::SlotRows::activate) makes them live atomically.
//! - In a *tracked* slot, each modified key is recorded as dirty, with the index of the entry that
//!   modified it (rule "resent changes").
//! - The freeze entry *pins* a copy of the slots' completion records and of all clients' low-water
//!   marks. Writes to other slots thus change neither the exported rows nor their checksums.
//! - All of this state is included in snapshots and in the state hash.
//!
//! The target updates its checksums (rule "slot sums") with each staged row. The source computes
//! its checksums in pieces before the freeze, and then maintains them incrementally
//! (`Machine::advance_checksums`).

mod checksums;
mod estimate;
pub(crate) mod garbage;
mod item;
mod running_checksums;
mod scan;
mod slot_sizes;
mod source;
mod staging;

use bytes::Bytes;
use kontiki_types::Index;

pub use estimate::{SizeEstimate, SizeEstimator};
pub use slot_sizes::SlotSizes;

/// A chunk of exported rows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlotPiece {
    /// The encoded chunk, for [`SlotRows::stage`](crate::SlotRows::stage).
    pub payload: Bytes,
    /// The cursor for the next chunk, or `None` if this is the last.
    pub next: Option<Bytes>,
}

/// A chunk of dirty keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlotChanges {
    /// The encoded chunk, for [`SlotRows::stage`](crate::SlotRows::stage). Empty if there are no
    /// dirty keys.
    pub payload: Bytes,
    /// The index up to which all changes are covered by this chunk or earlier ones.
    pub upto: Index,
    /// The number of dirty keys left to send, or `u64::MAX` if a single entry changed more than
    /// fits into a chunk.
    pub left_keys: u64,
    /// The average bytes per key in this chunk, for estimating the backlog.
    pub bytes_per_key: u64,
}

/// Converts an incarnation to its stored form, whose low half counts flushes.
fn stored_incarnation(incarnation: u32) -> u64 {
    u64::from(incarnation) << 32
}
