//! The deterministic key/value state machine of Kontiki.
//!
//! What it is for: every replica of a group feeds the same committed log entries to a [`Machine`]
//! and gets the same state and the same replies. No I/O, clock, thread or randomness is in here;
//! the rows are kept by a [`Store`] that the driver brings.
//!
//! The model. An entry's payload is a [`Proposal`]: the leader's clock, and a [tick](Body::Tick) or
//! a [write](WriteRequest), which is a [command](command::Write) with what makes it take effect
//! once (client, number, low mark, deadline) and in order (the write it comes after). A group that
//! does not have every slot has a [`Steward`], with entries of its own. Applying it
//! moves the *log time*, lets keys expire, and gives an [`Outcome`]. Queries
//! ([`command::Read`]) are answered from the state as of the last apply.
//!
//! Invariants
//! - The logical state (keys with values, expiries and versions, slots, completion records, log
//!   time) is a function of the log prefix alone: not of how it was cut into batches, nor of
//!   restarts or snapshots between. [`Machine::state_hash`] is over exactly that.
//! - A commit of the store holds all effects of a batch and its applied index, or nothing.
//! - A write takes effect at most once, and the same write is answered the same as long as its
//!   completion record lives; after that it is refused, never run again (rule "exactly once").
//! - The log time never decreases, and a key whose expiry it has reached is never seen again.
//! - Versions of a slot never decrease, and no two states of a key have the same
//!   (rule "key versions").
//! - Bytes from outside (proposals, snapshots) never panic and never reserve by a length they claim.
//!
//! Rows, formats and limits: `docs/design/state-machine.md`. Slots move in and out by way of the
//! steward.

mod access;
mod awaited;
mod batch;
mod budget;
mod bytes_in;
mod check;
mod clients;
mod collection;
pub mod command;
mod counted;
mod database_keys;
mod databases;
mod dead;
mod elements;
mod events;
mod expiring;
mod expiry;
mod expiry_cursor;
mod geo;
mod hash;
mod hyperloglog;
mod integer;
mod joined;
mod joints;
mod key_row;
mod key_rules;
mod key_view;
mod kind;
mod layout;
mod ledger;
mod limit;
mod litter;
mod lookups;
mod machine;
mod mem_store;
mod moving;
mod outcome;
mod overlay;
mod page_key;
mod position;
mod proposal;
mod query;
pub mod rdb;
mod rehearsal;
mod rehearsed;
mod reply;
mod row_pages;
mod scan;
mod scripts;
mod sha1;
mod sizes;
mod slots;
mod snapshot;
mod steward;
mod store;
mod summary;
mod tallies;
mod touched;
mod uses;
mod value;
mod write_request;

pub use access::{Access, AccessMut, Record};
pub use budget::Meter;
pub use bytes_in::BadBytes;
pub use check::{Check, Checked};
pub use clients::RETRY_WINDOW_MAX_MS;
pub use collection::{Collection, FormLimits};
pub use command::exchange::{lacked_slots, still_key};
pub use command::joint::{
    Carried, Change, Decided, Decision, Held as HeldKeys, JointId, JointStep, Stamp, Unsettled,
    Values, WITHDRAWN,
};
pub use command::table;
pub use database_keys::{DatabaseKeys, EachDatabase};
pub use events::{EventClass, EventFlags, KeyEvent};
pub use expiring::{Expiring, KeyCounts};
pub use hash::hash64;
pub use joints::{JointCounts, rest_key};
pub use key_row::KeyRow;
pub use key_rules::{KEY_BYTES_MAX, STORED_KEY_BYTES_MAX, check_client_key, check_existing_key};
pub use key_view::{KeyPage, KeyView};
pub use kind::Kind;
pub use limit::{Limit, Policy};
pub use lookups::LookupCounts;
pub use machine::{Aside, Asked, Machine};
pub use mem_store::{MemStore, MemView};
pub use moving::{SlotChanges, SlotPiece, Weighed, Weighing};
pub use outcome::{MachineError, Outcome, QueryAnswer, Verdict};
pub use proposal::{Body, Proposal};
pub use rehearsal::{Base, Entry, Interpreter, Rehearsal, Said, Spoiled, rehearse};
pub use rehearsed::{Rehearsed, Run};
pub use reply::Reply;
pub use sha1::sha1_hex;
pub use snapshot::{Export, Import, SnapshotError};
pub use steward::{Gate, SlotRows, SlotSums, Steward, Stewards};
pub use store::{PageRows, Store, StoreError, StoreView, WriteSet};
pub use touched::Touched;
pub use uses::Used;
pub use value::{Held, Row, Value};
pub use write_request::WriteRequest;
