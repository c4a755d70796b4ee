//! State engines and offline verification for a Kontiki node.
//!
//! - [`engine`]: each group's applied state, in an LSM tree or in memory. It becomes durable later
//!   than the log, which replays the difference after a restart.
//! - [`verify`]: offline verification of a whole data directory.
//!
//! The log, the snapshot files and the data directory are in [`kontiki_wal`].
//!
//! # Durability order
//! - A state is durable up to its *persisted* position, and the log is compacted only up to there.
//! - A snapshot is durably installed before the log record that refers to it is written.
//!
//! This crate makes no decisions about terms, elections or commands.

pub mod engine;
pub mod verify;
