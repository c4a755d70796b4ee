//! The store under test, as the oracle drives it: simulated nodes, or real processes.

use std::time::Duration;

use bytes::Bytes;
use kontiki_types::{LogTime, Slot};

use crate::invariants::{Checked, Violation};
use crate::store_cluster::{ClientId, CompletedCall, StoreCluster};

/// A cluster with its clients and faults. A method fails if the cluster violates an invariant.
pub trait Backend {
    /// Sends a pipeline to a random node, on an idle connection to database 0. Returns `None` if
    /// nothing was sent.
    fn send(&mut self, requests: Vec<Vec<Bytes>>) -> Option<ClientId>;

    /// Waits for all calls in flight, and returns those that end within `timeout`.
    fn collect(&mut self, timeout: Duration) -> Result<Vec<CompletedCall>, Violation>;

    /// Lets time pass.
    fn idle(&mut self, time: Duration) -> Checked;

    /// Returns approximately the time by which keys expire.
    fn log_time(&self) -> LogTime;

    /// Starts to migrate a slot to another group, if possible.
    fn migrate(&mut self, slot: Slot);

    /// Injects random faults.
    fn inject_faults(&mut self) -> Checked;

    /// Ends all faults.
    fn heal(&mut self) -> Checked;

    /// Waits until the cluster has recovered from its faults, so that no request may fail.
    fn recover(&mut self) -> Checked;

    /// Returns whether pipelines keep their order only within each slot.
    fn orders_per_slot(&mut self) -> bool {
        self.simulated().is_some_and(|cluster| cluster.orders_per_slot())
    }

    /// Returns the cluster if it is simulated. Only then can the oracle set clocks, evict keys, switch
    /// read paths, upgrade nodes, and compare the replicas after each episode.
    fn simulated(&mut self) -> Option<&mut StoreCluster> {
        None
    }
}
