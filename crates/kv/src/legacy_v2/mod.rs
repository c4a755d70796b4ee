//! The transactions of cluster version 2, for old logs and rolling upgrades.

mod key_checks;

pub(crate) use key_checks::each_checked_key;
pub use kontiki_commands::legacy_v2::{
    Change, Decided, Decision, Held, RequestId, TxnStep, Unresolved, group_lock_key,
    is_missing_slots_error,
};
