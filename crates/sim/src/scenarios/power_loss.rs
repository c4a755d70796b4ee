//! Repeated whole-cluster power loss under load. No acknowledged write may be lost, and no write
//! may be applied twice.

use std::time::Duration;

use kontiki_replica::GroupConfig;
use kontiki_wal::disk::Crash;

use super::Load;
use crate::invariants::Violation;
use crate::store_cluster::{StoreCluster, StoreConfig};

/// The power loss scenario.
#[derive(Clone, Debug)]
pub struct PowerLoss {
    /// The number of power losses.
    pub rounds: u64,
    /// The number of clients.
    pub clients: usize,
    /// Whether syncs are no-ops, as an injected bug.
    pub sync_taken_out: bool,
    /// The effect of a power loss on unsynced data.
    pub forgets: DataLoss,
}

/// The effect of a power loss on unsynced data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DataLoss {
    /// All unsynced data is lost.
    Everything,
    /// Each crash loses either all unsynced data or a random part, which may tear pages.
    EverythingOrParts,
}

/// Statistics of a successful run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PowerLossStats {
    /// The number of power losses.
    pub rounds: u64,
    /// The number of successful calls.
    pub acknowledged: u64,
    /// The number of calls with an unknown outcome.
    pub unknown: u64,
    /// The number of refused calls.
    pub refused: u64,
    /// The number of syncs on all disks.
    pub syncs: u64,
}

impl PowerLoss {
    /// Runs the scenario.
    ///
    /// # Errors
    /// A write was lost, or another property was violated.
    pub fn run(&self, seed: u64) -> Result<PowerLossStats, Violation> {
        let group = GroupConfig { log_keep_bytes: 96 << 10, ..GroupConfig::default() };
        let config = StoreConfig { group, ..StoreConfig::default() };
        let mut cluster = StoreCluster::new(config, seed);
        let nodes = cluster.node_ids();
        cluster.run(Duration::from_secs(1))?;
        for &node in &nodes {
            cluster.disk(node).set_sync_lies(self.sync_taken_out);
        }
        if self.sync_taken_out {
            cluster.disable_internal_checks();
        }
        let mut load = Load::new(&mut cluster, self.clients);
        for round in 0..self.rounds {
            load.next_chapter();
            self.run_load_with_crashes(&mut cluster, &mut load)?;
            for &node in &nodes {
                let crash = self.pick_crash(&mut cluster);
                cluster.crash(node, crash);
            }
            self.restart(&mut cluster)?;
            let reader = nodes[(round % nodes.len() as u64) as usize];
            load.verify(&mut cluster, reader, 2)?;
        }
        load.finish(&mut cluster, Duration::from_secs(20))?;
        load.verify(&mut cluster, nodes[0], u64::MAX)?;
        Ok(PowerLossStats {
            rounds: self.rounds,
            acknowledged: load.acknowledged,
            unknown: load.unknown,
            refused: load.refused,
            syncs: nodes.iter().map(|&node| cluster.disk(node).syncs()).sum(),
        })
    }

    /// Runs the workload for a random time. Sometimes a single node crashes meanwhile, and may
    /// restart.
    fn run_load_with_crashes(
        &self,
        cluster: &mut StoreCluster,
        load: &mut Load,
    ) -> Result<(), Violation> {
        let nodes = cluster.node_ids();
        let time = cluster.random().time(Duration::from_millis(5), Duration::from_millis(150));
        if cluster.random().chance(250) {
            load.run(cluster, time)?;
            let crash = self.pick_crash(cluster);
            if let Some(&node) = cluster.random().pick(&nodes) {
                cluster.crash(node, crash);
                let time =
                    cluster.random().time(Duration::from_millis(1), Duration::from_millis(600));
                load.run(cluster, time)?;
                if cluster.random().chance(500) {
                    self.start(cluster, node)?;
                }
            }
        }
        let time = cluster.random().time(Duration::from_micros(1), Duration::from_millis(100));
        load.run(cluster, time)
    }

    fn restart(&self, cluster: &mut StoreCluster) -> Result<(), Violation> {
        let crashes_again = cluster.random().chance(150);
        for node in cluster.node_ids() {
            self.start(cluster, node)?;
            let pause = cluster.random().time(Duration::ZERO, Duration::from_millis(60));
            cluster.run(pause)?;
        }
        if crashes_again {
            // Lose power again, before or just after the nodes elect a leader.
            let pause = cluster.random().time(Duration::ZERO, Duration::from_millis(500));
            cluster.run(pause)?;
            for node in cluster.node_ids() {
                let crash = self.pick_crash(cluster);
                cluster.crash(node, crash);
            }
            for node in cluster.node_ids() {
                self.start(cluster, node)?;
            }
        }
        Ok(())
    }

    fn start(
        &self,
        cluster: &mut StoreCluster,
        node: kontiki_types::NodeId,
    ) -> Result<(), Violation> {
        cluster
            .start(node)
            .map_err(|error| Violation::new("A node starts after a power loss", error))
    }

    fn pick_crash(&self, cluster: &mut StoreCluster) -> Crash {
        let random = cluster.random();
        match self.forgets {
            DataLoss::EverythingOrParts if random.chance(500) => Crash::Seed(random.number()),
            DataLoss::EverythingOrParts | DataLoss::Everything => Crash::LoseAll,
        }
    }
}
