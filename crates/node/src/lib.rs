//! A running Kontiki node: threads, sockets, timers and disks around the sans-I/O driver.
//!
//! This crate makes no decisions about terms, sessions or ordering; those belong to
//! `kontiki-driver` and the layers below it. The main threads are:
//!
//! | thread | owns | sends |
//! |---|---|---|
//! | events | the driver | batches to the log, entries and reads to the apply stage, frames to peers, answers to connections |
//! | log | the log | receipts to the event loop |
//! | apply | the state machines, snapshot files | outcomes to the event loop, replies to connections |
//! | persist | nothing | the state engine's durable positions to the event loop |
//! | sockets | connections | requests to the event loop |

// The entry points of the control plane (HTTP, administration, background tasks) are `#[inline]` to
// shorten the build, not for speed. Their futures are then compiled with the caller of `run`, which
// optimises for size, instead of with this crate's request path.

mod audit;
mod backup;
mod clients;
mod cluster;
mod config;
mod console;
mod error;
mod grpc;
mod health;
mod input;
mod metadata;
mod metrics;
mod observe;
mod peer_channel;
mod phase;
mod pipeline;
mod recorder;
mod redis;
mod report;
mod runtime;
mod sentinel;
mod shared;
mod start;
mod state_read;
mod views;

pub use backup::export::{RdbSummary, export_rdb, export_views};
pub use backup::lineage::recorded_lineage;
pub use cluster::bootstrap::is_stale;
pub use config::byte_size::parse_byte_size;
pub use config::cluster_port::CLUSTER_PORT_OFFSET;
pub use config::listeners::Addresses;
pub use config::management::{BackupDestination, BackupSchedule, Management, RestoreSource};
pub use config::settings::{ClusterPort, Membership, RaftLimits, Settings};
pub use error::StartError;
pub use health::import::reports_import;
pub use kontiki_health::render::{condition_name, health_json};
pub use kontiki_replica::GroupConfig;
pub use kontiki_replica::membership::{AutomationSettings, auto_group_count};
pub use kontiki_session::host::PipelineOrder;
pub use kontiki_session::{CrossSlot, Redirect, RedisMode};
pub use kontiki_wal::disk::DiskState;
pub use start::{
    Bootstrapped, format_cluster, format_cluster_at, initial_layout, is_formatted, run, run_managed,
};
