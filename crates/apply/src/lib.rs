//! The apply stage: opens, bootstraps, updates, installs and removes the state of each replica, on
//! any engine and disk.
//!
//! This crate alone determines the order in which data becomes durable. A node drives it from
//! threads, and the simulator drives it step by step:
//!
//! - [`open_log`], [`bootstrap_groups`] and [`Opener`] recover the replicas at startup.
//! - [`Stage`] owns the state machines. It takes work and collects the outputs in [`Outputs`]. Slow
//!   work becomes a [`BackgroundJob`], which runs concurrently with the stage.
//! - [`scheduler`] decides where and in which order the stage's work runs.
//! - [`LogDriver`] wraps the log, and [`execute_log_requests`] executes log requests in order.
//! - [`Event`] reports completions, which the event loop delivers to the core.
//! - [`notes`] stores per-group metadata in the data directory.

mod error;
mod event;
mod log_driver;
mod machine;
pub mod membership;
pub mod notes;
mod offload;
mod reply_budget;
pub mod scheduler;
mod snapshot_import;
mod snapshot_stream;
mod space_budget;
mod stage;
mod startup;
mod transfers;

pub use error::{StageError, StageErrorKind};
pub use event::Event;
pub use log_driver::{Batches, LogDriver, LogRequest, Receipts, execute_log_requests};
pub use machine::{configuration, machine};
pub use offload::Offloaded;
pub use reply_budget::ReplyCharge;
pub use snapshot_import::{FetchedSnapshot, ImportResult, LostReplica, SnapshotImport};
pub use space_budget::SpaceBudget;
pub use stage::{BackgroundJob, LongRead, Outputs, Stage, Task};
pub use startup::{
    OpenOutcome, OpenedReplica, Opener, OpeningError, Replicas, bootstrap_groups, open_log,
};
pub use transfers::{SnapshotBuild, TransferCounts, Transfers};
