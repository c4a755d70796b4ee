//! A node's own bulk transfers: scheduled backups, RDB files, and the restore at bootstrap.
//!
//! All access the store through the native client, on a thread of their own, exactly as the command
//! line does.

pub(crate) mod access;
pub(crate) mod export;
pub(crate) mod lineage;
pub(crate) mod peers;
pub(crate) mod restore;
pub(crate) mod schedule;
