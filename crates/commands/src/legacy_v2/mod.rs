//! The log entries of the transactions of cluster version 2, for old logs and rolling upgrades.

mod swap_db;
mod view;

pub use crate::command::txn::legacy_v2::{
    Change, Decided, Decision, Held, RequestId, TxnStep, Unresolved,
};
pub use swap_db::{GROUP_LOCK_PREFIX, group_lock_key, is_missing_slots_error, swapped_databases};
pub use view::TxnView;
