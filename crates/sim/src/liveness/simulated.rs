//! The liveness check on a simulated cluster, under the list-append workload.

use std::time::Duration;

use kontiki_commands::command::settings::Setting;
use kontiki_net::proto::HealthResponse;
use kontiki_types::NodeId;

use super::{SETTLING_TIME, check_majorities, probes};
use crate::invariants::{Checked, Violation};
use crate::operations::{Fleet, Operator, SimulatedFleet};
use crate::random::Random;

/// The longest that a request may take on healthy disks, which stall for up to 30 ms now and then.
const LATENCY_MAX: Duration = Duration::from_millis(200);

/// The longest sync of equally slow disks, and the shortest of one that is slow alone.
const SLOW_SYNC: Duration = Duration::from_millis(300);

const FOREVER: Duration = Duration::from_secs(86_400);

/// A permanent fault of a node.
#[derive(Clone, Copy, Debug)]
enum Fault {
    Crash,
    Freeze,
    SlowDisk(Duration),
    HungDisk,
    FullDisk,
    BrokenLink(NodeId),
    CannotSendTo(NodeId),
    CannotReceiveFrom(NodeId),
}

struct Trial {
    fleet: SimulatedFleet,
    operator: Operator<SimulatedFleet>,
    random: Random,
    groups: u32,
    latency_max: Duration,
    faults: Vec<(NodeId, Fault)>,
}

pub(super) fn run(seed: u64, is_sharded: bool) -> Checked {
    let mut random = Random::new(seed);
    let (nodes, replicas) =
        [(3, 3), (3, 3), (4, 3), (5, 3), (5, 3), (5, 5)][random.below(6) as usize];
    let mut trial = Trial::new(nodes, if is_sharded { nodes as u32 } else { 0 }, replicas, random)?;
    trial.run().map_err(|Violation { property, seen }| {
        Violation::new(
            property,
            format!("{seen}\n  {nodes} nodes, {replicas} replicas, faults {:?}", trial.faults),
        )
    })
}

impl Trial {
    fn new(
        nodes: u64,
        shards: u32,
        replicas: usize,
        mut random: Random,
    ) -> Result<Self, Violation> {
        let mut fleet = SimulatedFleet::new(nodes, 0, shards, &mut random)?;
        fleet.cluster.configure(Setting::Replicas, replicas as u64);
        let operator = Operator::new(nodes, nodes, replicas, random.fork());
        Ok(Self {
            fleet,
            operator,
            random,
            groups: shards.max(1),
            latency_max: LATENCY_MAX,
            faults: Vec::new(),
        })
    }

    fn run(&mut self) -> Checked {
        let (nodes, health) =
            (self.operator.members(), self.operator.await_stability(&mut self.fleet)?);
        let mut core = nodes.clone();
        for _ in 0..self.random.between(1, 3) {
            let mut smaller = core.clone();
            smaller.remove(self.random.below(core.len() as u64) as usize);
            if check_majorities(&health, &smaller).is_ok() {
                core = smaller;
            }
        }
        if self.random.chance(200) {
            let delay = self.random.time(SLOW_SYNC / 6, SLOW_SYNC);
            nodes.iter().for_each(|&node| self.inject(node, Fault::SlowDisk(delay)));
            self.latency_max = FOREVER;
            self.check(&health)?;
        }
        for &node in nodes.iter().filter(|node| !core.contains(node)) {
            for _ in 0..self.random.between(1, 3) {
                let fault = self.random_fault(node);
                self.inject(node, fault);
                self.fleet.run(self.random.time(Duration::ZERO, Duration::from_secs(2)))?;
            }
        }
        // A restart leaves the core with the views of a node that has never seen the cluster whole.
        if self.random.chance(300) && self.latency_max == LATENCY_MAX {
            let node = core[self.random.below(core.len() as u64) as usize];
            self.fleet.kill(node);
            self.fleet.start(node, nodes.len() as u64)?;
        }
        self.check(&health)?;
        self.heal()?;
        self.operator.await_convergence(&mut self.fleet)?;
        self.fleet.finish(&nodes)
    }

    fn random_fault(&mut self, node: NodeId) -> Fault {
        let count = self.operator.members().len() as u64;
        let peer = NodeId((node.0 + self.random.below(count - 1)) % count + 1);
        match self.random.below(14) {
            0 => Fault::Crash,
            1 => Fault::Freeze,
            2 | 3 => Fault::SlowDisk(self.random.time(SLOW_SYNC, 5 * SLOW_SYNC)),
            4 | 5 => Fault::HungDisk,
            6 | 7 => Fault::FullDisk,
            8 | 9 => Fault::CannotSendTo(peer),
            10 | 11 => Fault::CannotReceiveFrom(peer),
            _ => Fault::BrokenLink(peer),
        }
    }

    fn inject(&mut self, node: NodeId, fault: Fault) {
        self.faults.push((node, fault));
        self.fleet.workload.expects_full_disk |= matches!(fault, Fault::FullDisk);
        let cluster = &mut self.fleet.cluster;
        cluster.log_trace(|| format!("n{node} has the permanent fault {fault:?}"));
        match fault {
            Fault::Crash => cluster.kill_managed(node),
            Fault::Freeze => cluster.pause(node, FOREVER),
            Fault::SlowDisk(delay) => cluster.degrade_disk(node, delay, false),
            Fault::HungDisk => cluster.degrade_disk(node, FOREVER, false),
            Fault::FullDisk => cluster.degrade_disk(node, Duration::ZERO, true),
            Fault::BrokenLink(peer) => cluster.network().cut(node, peer),
            Fault::CannotSendTo(peer) => cluster.network().cut_one_way(node, peer),
            Fault::CannotReceiveFrom(peer) => cluster.network().cut_one_way(peer, node),
        }
    }

    fn heal(&mut self) -> Checked {
        self.fleet.cluster.network().heal();
        for &(node, fault) in &self.faults {
            self.fleet.cluster.degrade_disk(node, Duration::ZERO, false);
            if matches!(fault, Fault::Crash | Fault::Freeze | Fault::HungDisk) {
                self.fleet.kill(node);
                self.fleet.start(node, self.operator.members().len() as u64)?;
            }
        }
        Ok(())
    }

    /// Lets the cluster settle, and checks the rule twice, a second apart.
    fn check(&mut self, health: &HealthResponse) -> Checked {
        // A probe locks all keys, which takes seconds if all disks are slow.
        let mut longest_probe = Duration::ZERO;
        for pause in [SETTLING_TIME, Duration::from_secs(1)] {
            self.fleet.run(pause)?;
            let mut ready = self.operator.members();
            ready.retain(|node| self.fleet.cluster.is_ready(*node));
            check_majorities(health, &ready)?;
            let wait_max = SETTLING_TIME / 2 + longest_probe;
            self.fleet.guarantees.check_sentinel_served(&self.fleet.cluster, wait_max)?;
            for node in ready {
                longest_probe = longest_probe.max(self.probe(node)?);
            }
        }
        Ok(())
    }

    /// Returns the longest latency.
    fn probe(&mut self, node: NodeId) -> Result<Duration, Violation> {
        let mut longest = Duration::ZERO;
        for request in probes(self.groups) {
            let start = self.fleet.elapsed();
            let is_served = self.fleet.call(node, request.clone())?.is_some();
            let latency = self.fleet.elapsed().saturating_sub(start);
            if !is_served || latency > self.latency_max {
                let outcome = if is_served { "succeeds only" } else { "fails" };
                let message = format!("at node {node}, {request:?} {outcome} after {latency:?}");
                return Err(Violation::new("A ready node serves every key", message));
            }
            longest = longest.max(latency);
        }
        Ok(longest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[ignore = "nightly"]
    fn each_gray_failure_violates_the_rule_unless_nodes_check_their_health() {
        for fault in [
            Fault::SlowDisk(SLOW_SYNC),
            Fault::HungDisk,
            Fault::FullDisk,
            Fault::BrokenLink(NodeId(2)),
        ] {
            for checks_health in [false, true] {
                let mut trial = Trial::new(3, 3, 3, Random::new(1)).unwrap();
                if !checks_health {
                    trial.fleet.cluster.disable_health_checks();
                }
                let health = trial.operator.await_stability(&mut trial.fleet).unwrap();
                trial.inject(NodeId(1), fault);
                let checked = trial.check(&health);
                assert_eq!(checked.is_ok(), checks_health, "{fault:?}: {checked:?}");
            }
        }
    }

    #[test]
    #[ignore = "nightly"]
    fn a_disk_that_trails_slow_ones_does_not_stop_transactions() {
        let mut failures = Vec::new();
        for (seed, millis) in (1..).zip([350, 390, 450, 600, 900].repeat(3)) {
            let mut trial = Trial::new(5, 5, 5, Random::new(seed)).unwrap();
            let health = trial.operator.await_stability(&mut trial.fleet).unwrap();
            trial.latency_max = FOREVER;
            (2..=5).for_each(|node| trial.inject(NodeId(node), Fault::SlowDisk(SLOW_SYNC)));
            trial.inject(NodeId(1), Fault::SlowDisk(Duration::from_millis(millis)));
            failures.extend(trial.check(&health).err().map(|it| (seed, millis, it)));
        }
        assert!(failures.is_empty(), "{failures:#?}");
    }
}
