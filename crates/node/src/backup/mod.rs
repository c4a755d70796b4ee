//! Copies of the whole store that a node makes itself: scheduled backups and RDB files.
//!
//! Both read the store through the native client, on a thread of their own, exactly as the command
//! line does.

pub(crate) mod access;
pub(crate) mod export;
pub(crate) mod schedule;
