//! Shared harness for the scenarios that run complete nodes.

mod appenders;
mod generic;
mod recorder;
mod service;

use kontiki_replica::GroupConfig;

pub(super) use appenders::Appenders;
pub(super) use generic::Generic;
pub(super) use recorder::HistoryRecorder;
pub(super) use service::{Clerk, Done, Event, Service};

use crate::store_cluster::StoreConfig;

/// The suites' `maxraftstate` for scenarios with snapshots, in bytes.
pub(super) const SMALL_LOG: u64 = 1000;

/// Configures a cluster with the default log retention, which the scenarios never exceed.
pub(super) fn config(nodes: u64) -> StoreConfig {
    StoreConfig { voters: nodes, ..StoreConfig::default() }
}

/// Configures a cluster that compacts its log above `log_keep_bytes`.
pub(super) fn compacting(nodes: u64, log_keep_bytes: u64) -> StoreConfig {
    let group = GroupConfig { log_keep_bytes, ..GroupConfig::default() };
    let mut config = StoreConfig { group, ..config(nodes) };
    // A follower retains its last append whole, so appends must scale down with the log.
    let append_bytes = log_keep_bytes.max(SMALL_LOG).saturating_mul(2) as usize;
    config.raft.max_append_bytes = config.raft.max_append_bytes.min(append_bytes);
    config
}
