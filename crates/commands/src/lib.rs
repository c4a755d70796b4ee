//! The Redis commands: parsing, log encoding and execution, including budgets and speculative
//! script execution.

pub mod access;
pub mod budget;
mod cluster_record;
pub mod command;
pub mod effects;
pub mod key_row;
pub mod key_rules;
pub mod key_usage;
pub mod notifications;
pub mod proposal;
pub mod sha1;
pub mod speculation;
pub mod split;
pub mod write_request;

pub use access::{Access, AccessMut, Lookup, Record};
pub use budget::Meter;
pub use command::table;
pub use command::txn::protocol::{TxnId, WITHDRAWN};
pub use command::txn::values::{TransferredValue, Values};
pub use effects::{Run, ScriptEffects};
pub use key_row::KeyRow;
pub use key_rules::{KEY_BYTES_MAX, STORED_KEY_BYTES_MAX, check_client_key, check_existing_key};
pub use key_usage::Used;
pub use notifications::{EventClass, EventFlags, EventOrigin, KeyEvent};
pub use proposal::consistency_check::{Check, Checked};
pub use proposal::{Body, Proposal};
pub use sha1::sha1_hex;
pub use speculation::{
    Base, Emitted, Execution, Groups, Interpreter, Plan, PlannedPart, Speculation,
    SpeculationFailure, execute_batch,
};
pub use write_request::{Precondition, RightsStamp, STALE_RIGHTS, WriteRequest};
