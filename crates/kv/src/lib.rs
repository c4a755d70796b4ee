//! Kontiki's deterministic key/value state machine.
//!
//! Every replica of a Raft group applies the same committed log entries to a [`Machine`], and
//! arrives at the same state and the same replies. The crate uses no I/O, clocks, threads or
//! randomness. Rows are kept in a [`Store`](kontiki_values::Store) supplied by the driver.
//!
//! An entry's payload is a [`Proposal`](kontiki_commands::Proposal): the leader's timestamp and a body, typically a
//! [tick](kontiki_commands::Body::Tick) or a [write](kontiki_commands::WriteRequest). A write is a
//! [command](kontiki_commands::command::Write) plus the metadata that makes it execute exactly once
//! (client id, sequence number, low-water mark, deadline) and in order (its predecessor). Applying
//! an entry advances *log time*, expires keys, and yields an [`Outcome`] for each write. Queries
//! ([`kontiki_commands::command::Read`]) read the state as of the last applied entry.
//!
//! In a sharded store, the machine embeds a [`SlotOwnership`] component, which has its own entries
//! and drives slot migration.
//!
//! # Invariants
//!
//! - The logical state (keys with their values, expiries and versions, slots, completion records,
//!   log time) is a function of the log prefix alone. It does not depend on batching, restarts or
//!   snapshots. [`Machine::state_hash`] covers exactly this state.
//! - A store commit atomically contains all effects of some entries and their applied index.
//! - A write takes effect at most once. A retry gets the same reply while the completion record is
//!   live, and is rejected afterwards, never executed again (rule "exactly once").
//! - Log time never decreases, and a key is never visible once log time has reached its expiry.
//! - A slot's version counter never decreases, and no two states of a key have the same version
//!   (rule "key versions").
//! - Untrusted bytes (proposals, snapshots) never cause a panic, or an allocation sized by a length
//!   that they claim.
//!
//! See `docs/internals/state-machine.md` for the design.

mod batch;
mod changed_keys;
mod eviction;
mod expiry;
mod gc;
mod locks;
mod lookup_stats;
mod machine;
mod migration;
mod outbox;
mod outcome;
mod ownership;
mod query;
mod replay;
mod sessions;
mod snapshot;
mod state;
mod watched_keys;

pub use changed_keys::ChangedKeys;
pub use eviction::{Limit, Policy};
pub use locks::TxnCounts;
pub use lookup_stats::LookupCounts;
pub use machine::{Machine, OffloadedRead, ReadResult, Register};
pub use migration::{SizeEstimate, SizeEstimator, SlotChanges, SlotPiece, SlotSizes};
pub use outbox::Applied;
pub use outcome::{MachineError, Outcome, QueryAnswer, Verdict};
pub use ownership::{OwnershipFactory, SlotOwnership, SlotRows, SlotState, SlotSums};
pub use sessions::RETRY_WINDOW_MAX_MS;
pub use snapshot::key_view::{KeyPage, KeyView};
pub use snapshot::{Export, Import, SharedView, SnapshotError};
pub use state::database_keys::{DatabaseKeys, EachDatabase};
pub use state::expiry_stats::{Expiring, KeyCounts};
