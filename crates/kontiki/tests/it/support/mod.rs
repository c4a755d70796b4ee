//! Fixtures shared by all integration tests.

mod client;
mod cluster;
mod harness;
pub(crate) mod http;
pub(crate) mod libraries;
mod nodes;
pub(crate) mod page;
pub(crate) mod preload;
mod redis;
mod release;
#[cfg(feature = "s3")]
pub(crate) mod s3_server;

use std::path::PathBuf;
use std::time::Duration;

use kontiki_testkit::wait;

pub(crate) use client::{Client, WireClient};
pub(crate) use cluster::{Cluster, Gateways, await_balanced_leaders};
pub(crate) use harness::{figure, golden, kontiki, run};
pub(crate) use kontiki_testkit::form::{is_full, scaled};
pub(crate) use nodes::{Nodes, await_probe, probe};
pub(crate) use redis::Redis;
pub(crate) use release::{PREVIOUS_VERSION, previous_release, unpack};

/// A generous timeout, since the machine may be busy.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(120);

/// Polls `probe` every millisecond until it returns a value. Panics after [`TIMEOUT`].
#[track_caller]
pub(crate) fn until<T>(condition: &str, probe: impl FnMut() -> Option<T>) -> T {
    match wait::poll(TIMEOUT, Duration::from_millis(1), probe) {
        Some(value) => value,
        None => panic!("timed out waiting for {condition}"),
    }
}

/// Creates a temporary directory, and returns its guard and its path.
pub(crate) fn temp_dir() -> (tempfile::TempDir, PathBuf) {
    let root = tempfile::tempdir().expect("a directory");
    let path = root.path().to_path_buf();
    (root, path)
}
