//! A simple nemesis that injects random, possibly overlapping faults.

use std::time::Duration;

use kontiki_types::NodeId;
use kontiki_wal::disk::Crash;

use crate::invariants::{Checked, Violation};
use crate::network::Quality;
use crate::store_cluster::StoreCluster;

/// The enabled kinds of faults.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RandomFaults {
    /// Power loss and restart of nodes.
    pub crashes: bool,
    /// Symmetric and asymmetric network partitions.
    pub partitions: bool,
    /// Process pauses.
    pub pauses: bool,
    /// Wall clock jumps of up to an hour.
    pub clocks: bool,
    /// Message delay, loss and duplication.
    pub bad_network: bool,
}

impl RandomFaults {
    /// Enables all kinds of faults.
    pub const fn all() -> Self {
        Self { crashes: true, partitions: true, pauses: true, clocks: true, bad_network: true }
    }

    /// Injects or heals one random fault. A crashed node is restarted by a later call.
    ///
    /// # Errors
    /// A node fails to start.
    pub fn inject(&self, cluster: &mut StoreCluster) -> Checked {
        let nodes = cluster.node_ids();
        let random = cluster.random();
        let (Some(&node_a), Some(&node_b)) = (random.pick(&nodes), random.pick(&nodes)) else {
            return Ok(());
        };
        match random.below(10) {
            0 | 1 if self.crashes => {
                let crash =
                    if random.chance(500) { Crash::LoseAll } else { Crash::Seed(random.number()) };
                cluster.crash(node_a, crash);
            }
            2 | 3 if self.crashes => return start(cluster, node_a),
            4 if self.partitions && node_a != node_b => {
                cluster.network().cut_one_way(node_a, node_b)
            }
            5 if self.partitions => {
                let others: Vec<_> = nodes.into_iter().filter(|&node| node != node_a).collect();
                cluster.network().partition(&[vec![node_a], others]);
            }
            6 | 7 if self.partitions => cluster.network().heal(),
            8 if self.pauses => {
                let time = random.time(Duration::from_millis(20), Duration::from_secs(2));
                cluster.pause(node_a, time);
            }
            8 if self.clocks => {
                let offset_ms = random.below(7_200_000).cast_signed() - 3_600_000;
                cluster.set_wall_clock(node_a, offset_ms);
            }
            9 if self.clocks && random.chance(500) => {
                let offset_ms = random.below(7_200_000).cast_signed() - 3_600_000;
                cluster.set_wall_clock(node_a, offset_ms);
            }
            9 if self.bad_network => {
                let quality =
                    if random.chance(500) { Quality::good() } else { Quality::unreliable() };
                cluster.network().set_quality(quality);
            }
            _ => {}
        }
        Ok(())
    }

    /// Heals all faults.
    ///
    /// # Errors
    /// A node fails to start.
    pub fn stop(&self, cluster: &mut StoreCluster) -> Checked {
        cluster.network().heal();
        cluster.network().set_quality(Quality::good());
        for node in cluster.node_ids() {
            cluster.set_wall_clock(node, 0);
            cluster.pause(node, Duration::ZERO);
            start(cluster, node)?;
        }
        Ok(())
    }
}

fn start(cluster: &mut StoreCluster, node: NodeId) -> Checked {
    cluster.start(node).map_err(|error| Violation::new("A node starts after a crash", error))
}
