//! The write-ahead log, snapshot files and data directory of a Kontiki node, on a real or simulated
//! disk.
//!
//! - [`log`]: the write-ahead log, shared by all Raft groups on the node. It is a chain of
//!   checksummed frames with one `fdatasync` per group commit, and implements
//!   [`StableStorage`](kontiki_raft::StableStorage).
//! - [`snapshot`]: files that hold a group's state at one index, to be sent to lagging replicas.
//! - [`recovery`]: reconciliation of the log, the state and the snapshots at startup.
//! - [`directory`]: the data directory's identity, boot counter and replica tombstones.
//! - [`reserve`]: disk space reserved for when the disk is full.
//! - [`disk`]: the file system abstraction beneath all of these.
//!
//! The state engines and offline verification are in `kontiki-storage`. The `counter` example
//! builds a replicated service from this crate and `kontiki-raft`.
//!
//! # Durability order
//! - A log batch is durable when its write returns, and only then gets a receipt.
//! - The log is compacted only up to the position that the state engine has persisted.
//! - A snapshot is durably installed before the log record that refers to it is written.
//!
//! This crate makes no decisions about terms, elections or commands.

pub mod directory;
pub mod disk;
pub mod log;
pub mod recovery;
pub mod reserve;
mod small_file;
pub mod snapshot;

// A service on this crate needs a seed for its Raft core, as in the `counter` example.
pub use kontiki_platform::random_u64;
