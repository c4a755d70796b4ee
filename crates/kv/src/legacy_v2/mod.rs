//! The transactions of cluster version 2, for old logs and rolling upgrades.

mod key_checks;

pub(crate) use key_checks::each_checked_key;
