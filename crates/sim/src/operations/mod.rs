//! Generated operator actions: growing and shrinking a cluster, and replacing its disks.
//!
//! The [`Operator`] sees only what a person would: the health verdict, and whether keys are served.
//! It runs on a simulated cluster here, and on real processes in `kontiki chaos`. Either [`Fleet`]
//! checks a transactional workload meanwhile.
//!
//! The operator keeps an intact majority of every group's disks, and returns an old copy of a disk
//! only once all other nodes have witnessed a later state. Then:
//! - A node that the verdict calls safe to stop can stop, and every key is still served.
//! - The cluster converges on its nodes and its replication factor without further help.

pub(crate) mod churn;
mod harmlessness;
mod operator;
mod simulated;
#[cfg(test)]
mod tests;

use std::time::Duration;

use kontiki_net::proto::HealthResponse;
use kontiki_types::NodeId;

use crate::invariants::{Checked, Violation};
use crate::labs::Lab;
pub use operator::{AutomaticMoves, Operator};
pub(crate) use simulated::SimulatedFleet;

/// The named scenarios.
pub const SCENARIOS: &[Lab] = &[
    Lab {
        name: "operations",
        about: "generated operator actions on an unsharded store lose nothing",
        run: |seed| simulated::run(seed, 0),
    },
    Lab {
        name: "operations-shards",
        about: "generated operator actions on three groups lose nothing",
        run: |seed| simulated::run(seed, 3),
    },
    Lab {
        name: "operations-auto",
        about: "automatic sharding and repair converge, despite useless nodes, tight disks and a lost zone",
        run: simulated::run_automatic,
    },
    Lab {
        name: "operations-churn",
        about: "replicas come and go during slow snapshots, restarts and a rolling upgrade",
        run: churn::run,
    },
];

/// The machines of a cluster with automatic membership. Each method fails if a property is violated.
pub trait Fleet {
    /// A copy of a node's disk.
    type Image;

    /// Starts a node with this `cluster-size`, unless it is running.
    fn start(&mut self, node: NodeId, cluster_size: u64) -> Checked;
    /// Kills a node, if it is running.
    fn kill(&mut self, node: NodeId);
    /// Takes a crash-consistent snapshot of the disk of a running or stopped node.
    fn copy_disk(&mut self, node: NodeId) -> Result<Self::Image, Violation>;
    /// Replaces a stopped node's disk with an image, or with an empty one.
    fn replace_disk(&mut self, node: NodeId, image: Option<Self::Image>) -> Checked;
    /// Requests a node's removal, after which it may exit. Returns whether that was accepted.
    fn decommission(&mut self, via: NodeId, node: NodeId) -> bool;
    /// Sets the replication factor. Returns whether that was accepted.
    fn set_replicas(&mut self, via: NodeId, replicas: usize) -> Result<bool, Violation>;
    /// Pauses or resumes automatic moves. Returns whether that was accepted.
    fn set_paused(&mut self, via: NodeId, is_paused: bool) -> bool {
        let _ = (via, is_paused);
        false
    }
    /// Leaves all disks enough space for the workload but little for copies, or ends that. Returns
    /// whether the fleet can do so.
    #[doc(hidden)]
    fn set_disks_tight(&mut self, are_tight: bool) -> Result<bool, Violation> {
        let _ = are_tight;
        Ok(false)
    }
    /// Hangs a running node's disk, or ends that by killing the node. Returns whether the fleet can.
    #[doc(hidden)]
    fn set_disk_hung(&mut self, node: NodeId, is_hung: bool) -> bool {
        let _ = (node, is_hung);
        false
    }

    /// Returns a node's verdict, if it gives one.
    fn verdict(&mut self, via: NodeId) -> Result<Option<HealthResponse>, Violation>;
    /// Returns whether a request for all groups succeeds.
    fn serves_all_keys(&mut self, via: NodeId) -> Result<bool, Violation>;
    /// Runs the workload for `time`.
    fn run(&mut self, time: Duration) -> Checked;
    /// Returns the time since some fixed instant.
    fn elapsed(&self) -> Duration;
}
