//! Sharding: the slot map, controller, rebalancer and slot migration protocol.
//!
//! This crate contains pure state machines, with no I/O, clocks, threads or randomness.
//! `kontiki-replica` attaches them to the `kontiki-kv` state machines and executes their decisions.
//!
//! # Model
//! Each of the 16384 hash slots is owned by a *group*. Group 0, the *controller*, stores the
//! configuration history and the active *migrations* ([`Controller`]). Each data group's log
//! records the slots that it serves, exports and imports ([`OwnedSlots`]). A migration runs as a
//! series of *attempts*, which only the controller's log creates. The source's and target's leaders
//! drive it by calling [`source_step`] and [`target_step`]. [`balance`] plans the migrations that
//! balance a configuration.
//!
//! # Invariants
//! - A slot changes owner at exactly one entry: the commit in the controller's log. The source owns
//!   it before, and the target after. No reply or timeout changes ownership.
//! - Ownership is checked when a data command is *applied*.
//! - Messages about an earlier attempt, a closed migration or an earlier slot incarnation have no
//!   effect, however long they are delayed.
//! - All migration progress is in replicated state. The drivers are stateless.
//!
//! # Testing
//! The `model` module explores every interleaving of a small system built from these state
//! machines: a controller, two groups, one slot and a retrying client, with lost, duplicated and
//! delayed messages, leader changes and aborts. It detects the removal of any part of the rules
//! "exactly once", "slot incarnations", "one owner" and "resent changes".
//! `docs/internals/sharding.md` has a diagram of a migration.

pub mod balance;
pub mod checksummed;
mod controller;
mod driver;
mod ids;
mod injection;
mod message;
mod owned_slots;
mod runs;
mod slot_set;

pub use controller::{
    ATTEMPTS_MAX, Aborted, AfterAbort, CancelReason, Command, Committed, Configuration, Controller,
    DEADLINE_MAX_MS, FINISHED_MAX, Finished, GROUPS_MAX, GroupEntry, HISTORY_MAX, MOVES_MAX, Move,
    MoveAnswer, NODES_PER_GROUP_MAX, Observed, Op, Phase, REMOVED_NODES_MAX, Refusal, Reply,
    Resource, SESSIONS_MAX, Session, Side, initial_slots,
};
pub use driver::{
    Limits, Source, Stage, Step, activation, complete_step, source_stage, source_step,
    target_stage, target_step,
};
pub use ids::{Attempt, GroupRef, MoveId, SlotIncarnation, Tag};
pub use message::{Answer, Call, CallReply, Query};
pub use owned_slots::{
    BadPayload, CHUNK_BYTES_MAX, Changes, Checksums, ChunkPosition, Cursor, Entry, Export, Frozen,
    Garbage, Gate, GroupCommand, GroupOp, Import, ImportProgress, ImportStage, ImportStatus,
    OwnedSlots, Piece, Reached, SKEW_MAX_MS, SlotData, SourceData, Verdict, Void,
};
pub use slot_set::{NotSlots, SlotSet};

#[cfg(test)]
mod model;
