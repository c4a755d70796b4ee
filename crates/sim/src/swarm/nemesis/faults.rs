//! Injection and healing of each kind of fault.

use std::time::Duration;

use kontiki_types::{GroupId, IndirectSort, NodeId};
use kontiki_wal::disk::{Crash, Fault as DiskFault};

use super::bit_rot;
use super::planned::FaultTarget;
use crate::invariants::{Checked, Violation};
use crate::network::Quality;
use crate::random::Random;
use crate::store_cluster::GROUP;
use crate::swarm::{Alarm, FaultKind, LEASE_DRIFT_PPM, Swarm};

/// The cut links, as (from, to) pairs.
pub(crate) type Cuts = Vec<(NodeId, NodeId)>;

/// The effects of an active fault, which are undone when it ends.
#[derive(Debug, Default)]
pub(crate) struct ActiveFault {
    pub(crate) cuts: Cuts,
    /// The slow links: (from, to) and the extra delay.
    pub(crate) slow: Vec<((NodeId, NodeId), Duration)>,
    pub(crate) quality: Option<Quality>,
    pub(crate) nodes: Vec<NodeId>,
    /// The number of times that the fault was postponed.
    pub(crate) tries: u32,
    pub(crate) is_active: bool,
}

/// The range of delays before restarting a crashed process.
const RESTART_MIN: Duration = Duration::from_millis(5);
const RESTART_QUICK: Duration = Duration::from_millis(60);
const RESTART_MAX: Duration = Duration::from_millis(1500);
/// The retry limit and interval for a fault whose precondition does not hold yet.
const TRIES_MAX: u32 = 400;
const RETRY_INTERVAL: Duration = Duration::from_millis(2);
/// How long samples of a wrong clock can remain in effect. A slow link or a paused process can
/// delay a sample, which then counts for two seconds.
const CLOCK_SAMPLE_AGE_MAX: Duration = Duration::from_secs(7);

impl Swarm {
    /// Injects the planned fault `index`, or postpones it if its precondition does not hold.
    pub(crate) fn begin_fault(&mut self, index: usize) -> Checked {
        let fault = self.plan.faults[index];
        let mut random = Random::new(fault.seed);
        let Some(target) = self.target(fault.target, &mut random) else { return Ok(()) };
        let all = self.cluster.node_ids();
        let others: Vec<_> = all.iter().copied().filter(|&node| node != target).collect();
        let mut active =
            ActiveFault { nodes: vec![target], is_active: true, ..ActiveFault::default() };
        let mut injected = true;
        let timeout = self.plan.config.raft.election_timeout;
        match fault.kind {
            FaultKind::Delays
            | FaultKind::Losses
            | FaultKind::Duplicates
            | FaultKind::Reordering
            | FaultKind::Corruption => {
                active.quality = Some(quality(fault.kind, timeout, &mut random))
            }
            FaultKind::Isolation => active.cuts = cuts_between(&[target], &others),
            FaultKind::Split => {
                let size = 1 + random.below(all.len() as u64 - 1) as usize;
                let sides = shuffled(all, &mut random);
                active.cuts = cuts_between(&sides[..size], &sides[size..]);
            }
            FaultKind::Bridge => {
                let others = shuffled(others, &mut random);
                let (a, b) = others.split_at(others.len() / 2);
                active.cuts = cuts_between(a, b);
            }
            FaultKind::Ring => active.cuts = ring_cuts(&shuffled(all, &mut random)),
            FaultKind::OneWay => {
                let Some(&other) = random.pick(&others) else { return Ok(()) };
                let drawn = if random.chance(500) { (target, other) } else { (other, target) };
                let (pair, is_cut) = match fault.target {
                    FaultTarget::Link(from, to) => ((from, to), false),
                    _ => (drawn, random.chance(500)),
                };
                if is_cut {
                    active.cuts = vec![pair];
                } else {
                    let delay = random.time(Duration::from_millis(50), Duration::from_millis(4000));
                    active.slow = vec![(pair, delay)];
                }
            }
            FaultKind::Deaf | FaultKind::Mute => {
                let pair = |other: NodeId| match fault.kind {
                    FaultKind::Deaf => (other, target),
                    _ => (target, other),
                };
                let pairs = others.iter().map(|&other| pair(other));
                if random.chance(400) {
                    active.cuts = pairs.collect();
                } else {
                    let delay = log_uniform(timeout * 3, &mut random);
                    active.slow = pairs.map(|pair| (pair, delay)).collect();
                }
            }
            FaultKind::ClientsCut => self.cluster.cut_clients(target, fault.length),
            FaultKind::SwizzleClog => {
                for node in shuffled(all, &mut random).into_iter().skip(1) {
                    let time = random.time(Duration::from_millis(100), fault.length);
                    self.cluster.clog(node, time);
                }
            }
            FaultKind::PowerLoss => self.crash(target, Crash::LoseAll, &mut random),
            FaultKind::PartialPowerLoss => {
                let crash = Crash::Seed(random.number());
                self.crash(target, crash, &mut random);
            }
            FaultKind::Kill => {
                let crash = Crash::Kill(random.number());
                self.crash(target, crash, &mut random);
            }
            FaultKind::TornWrite if random.chance(400) => {
                self.cluster.watch_for_installs(true);
                injected = false;
            }
            FaultKind::TornWrite => {
                if !self.cluster.is_log_busy(target) {
                    return self.postpone(index);
                }
                let crash = Crash::Seed(random.number());
                self.crash(target, crash, &mut random);
            }
            FaultKind::Blackout => {
                for node in all {
                    let crash = if random.chance(500) {
                        Crash::LoseAll
                    } else {
                        Crash::Seed(random.number())
                    };
                    self.crash(node, crash, &mut random);
                }
            }
            FaultKind::RestartLoop => {
                self.crash(target, any_crash(&mut random), &mut random);
                let rounds = random.between(2, 4);
                for round in 1..=rounds {
                    let wait = random.time(RESTART_MIN, RESTART_MAX / 3) * round as u32;
                    let crash_at = self.cluster.now() + wait;
                    self.set_alarm(crash_at, Alarm::CrashAgain(target));
                }
            }
            FaultKind::Pause => {
                self.cluster.pause(target, fault.length);
                // Messages to the paused node either queue in its sockets, or are lost with its
                // connections.
                if random.chance(500) {
                    active.cuts = others.iter().map(|&other| (other, target)).collect();
                }
            }
            // Allow one wrong clock at a time. If most of a leader's clock samples are wrong, the
            // groups' log times diverge and they reject each other's deadlines, which is a
            // documented limit.
            FaultKind::WallClockJump
                if self.plan.config.is_sharded()
                    && (self.is_active(fault.kind)
                        || self.cluster.now() < self.clocks_settled_at) =>
            {
                return Ok(());
            }
            FaultKind::WallClockJump => {
                let offset_ms = random.below(7_200_000).cast_signed() - 3_600_000;
                self.cluster.set_wall_clock(target, offset_ms);
            }
            FaultKind::ClockDrift => {
                // With leases, the relative drift of two clocks must stay within the configured
                // bound.
                let max = match self.plan.config.raft.lease {
                    Some(_) => u64::from(LEASE_DRIFT_PPM) / 2 - 100,
                    None => 200_000,
                };
                let ppm = random.below(2 * max).cast_signed() - max.cast_signed();
                self.cluster.drift(target, ppm as i32);
            }
            // Corrupt only the state. The log still has everything that the replica acknowledged.
            FaultKind::FlipInSnapshot if !self.plan.config.is_sharded() && random.chance(500) => {
                if !self.cluster.is_running(target)
                    || self.cluster.has_lost_states()
                    || !self.may_damage(target)
                {
                    return self.postpone(index);
                }
                let crash = Crash::Kill(random.number());
                self.crash(target, crash, &mut random);
                injected = self.cluster.damage_state(target, GROUP);
            }
            FaultKind::FlipInLog | FaultKind::FlipInHardState | FaultKind::FlipInSnapshot => {
                // After a power loss, corruption of the last, unsealed batch is indistinguishable
                // from a torn write. That is a documented limit of the log, so avoid it.
                if !self.cluster.is_running(target) || self.cluster.is_writing(target) {
                    return self.postpone(index);
                }
                if !self.may_damage(target) {
                    return Ok(());
                }
                injected = bit_rot::flip(self.cluster.disk(target), fault.kind, &mut random);
                if injected {
                    self.damage(target);
                }
            }
            FaultKind::DiskFull => {
                // With swapped disks, ending this fault would restore the capacity of the wrong
                // disk.
                if self.swapped.contains(&target) {
                    return Ok(());
                }
                self.cluster.excuse(target, true);
                let disk = self.cluster.disk(target);
                disk.set_capacity(disk.usage().0 + random.below(16 << 10));
            }
            FaultKind::WriteError | FaultKind::SyncFailure => {
                self.cluster.excuse(target, true);
                let disk_fault = match fault.kind {
                    FaultKind::WriteError => DiskFault::Write,
                    _ => DiskFault::Sync,
                };
                // A failed disk usually keeps failing.
                let times = if random.chance(300) { 1 } else { random.between(2, 60) };
                (0..times).for_each(|_| self.cluster.disk(target).inject(disk_fault));
            }
            FaultKind::ReadError => {
                self.cluster.excuse(target, true);
                let crash = Crash::Kill(random.number());
                self.crash(target, crash, &mut random);
                match random.chance(300) {
                    true => self.cluster.fail_state_accesses(target, random.between(1, 4) as u32),
                    false => self.cluster.disk(target).inject(DiskFault::Read),
                }
            }
            FaultKind::DiskStall => self.cluster.stall_disk(target, fault.length),
            FaultKind::WipedDirectory => {
                let is_own = !self.swapped.contains(&target);
                if !is_own || !self.may_damage(target) {
                    return Ok(());
                }
                self.damage(target);
                self.crash(target, Crash::LoseAll, &mut random);
                self.cluster.wipe(target);
            }
            FaultKind::SwappedDisks => {
                // Skip disks that are already swapped, since a second swap could undo the first.
                let free = |node: &NodeId| {
                    !self.damage_map.suspects.contains(node)
                        && !self.swapped.contains(node)
                        && !self.is_full(*node)
                };
                let others: Vec<_> = others.iter().copied().filter(&free).collect();
                let Some(&other) = random.pick(&others) else { return Ok(()) };
                if !free(&target) {
                    return Ok(());
                }
                active.nodes.push(other);
                for &node in &active.nodes {
                    self.cluster.excuse(node, true);
                    self.take_down(node, Crash::LoseAll);
                }
                self.cluster.swap_disks(target, other);
                self.check_swapped(&active.nodes)?;
                self.swapped.extend(active.nodes.iter().copied());
            }
            FaultKind::ReplicaAdded
            | FaultKind::ReplicaRemoved
            | FaultKind::ReplicaReplaced
            | FaultKind::LeadershipTransfer => {
                injected = self.change_members(fault.kind, target, &mut random);
            }
        }
        if injected {
            self.counts[fault.kind.number()] += 1;
            self.cluster.log_trace(|| {
                let cuts = active.cuts.iter().map(|(from, to)| format!(", cut n{from}->n{to}"));
                format!("fault {index} began: {}{}", fault.kind.name(), cuts.collect::<String>())
            });
        }
        self.active_faults[index] = active;
        self.update_network();
        self.wake_clients();
        self.set_alarm(self.cluster.now() + fault.length, Alarm::FaultEnd(index));
        Ok(())
    }

    /// Heals the planned fault `index`, if it is active.
    pub(crate) fn end_fault(&mut self, index: usize) {
        let active = std::mem::take(&mut self.active_faults[index]);
        if !active.is_active {
            return;
        }
        self.cluster.log_trace(|| format!("fault {index} ended"));
        self.update_network();
        match self.plan.faults[index].kind {
            FaultKind::WallClockJump => {
                active.nodes.iter().for_each(|&node| self.cluster.set_wall_clock(node, 0));
                self.clocks_settled_at = self.cluster.now() + CLOCK_SAMPLE_AGE_MAX;
            }
            FaultKind::ClockDrift => {
                active.nodes.iter().for_each(|&node| self.cluster.drift(node, 0));
            }
            FaultKind::DiskFull => {
                active.nodes.iter().for_each(|&node| {
                    self.cluster.disk(node).set_capacity(self.cluster.disk_capacity());
                });
            }
            FaultKind::SwappedDisks => {
                if let [a, b] = active.nodes[..] {
                    self.cluster.swap_disks(a, b);
                    self.swapped.retain(|node| *node != a && *node != b);
                    self.schedule_restart(a, RESTART_MIN);
                    self.schedule_restart(b, RESTART_MIN);
                }
            }
            FaultKind::SyncFailure | FaultKind::WriteError => {
                // A machine with a failed disk is eventually reset.
                let mut random = Random::new(!self.plan.faults[index].seed);
                if random.chance(600) {
                    active.nodes.iter().for_each(|&node| {
                        self.crash(node, Crash::LoseAll, &mut random);
                    });
                }
            }
            FaultKind::ReplicaRemoved => {
                active.nodes.iter().for_each(|&node| self.add_back(node));
            }
            _ => {}
        }
    }

    /// Returns whether an active fault keeps the node's disk full.
    fn is_full(&self, node: NodeId) -> bool {
        self.active_faults.iter().zip(&self.plan.faults).any(|(active, fault)| {
            fault.kind == FaultKind::DiskFull && active.is_active && active.nodes.contains(&node)
        })
    }

    /// Returns whether a fault of this kind is active.
    fn is_active(&self, kind: FaultKind) -> bool {
        let mut faults = self.active_faults.iter().zip(&self.plan.faults);
        faults.any(|(active, fault)| fault.kind == kind && active.is_active)
    }

    /// Recomputes the network's state from all active faults.
    fn update_network(&mut self) {
        let mut quality = self.plan.config.network.clone();
        let network = self.cluster.network();
        network.heal();
        for active in &self.active_faults {
            for &(from, to) in &active.cuts {
                network.cut_one_way(from, to);
            }
            for &((from, to), delay) in &active.slow {
                network.slow_one_way(from, to, delay);
            }
            if let Some(other) = &active.quality {
                quality.delay_min = quality.delay_min.max(other.delay_min);
                quality.delay_max = quality.delay_max.max(other.delay_max);
                quality.lost = quality.lost.max(other.lost);
                quality.doubled = quality.doubled.max(other.doubled);
                quality.corrupted = quality.corrupted.max(other.corrupted);
            }
        }
        network.set_quality(quality);
    }

    /// Resolves a fault's target to a node.
    fn target(&mut self, target_kind: FaultTarget, random: &mut Random) -> Option<NodeId> {
        if let FaultTarget::Node(node) | FaultTarget::Link(node, _) = target_kind {
            return Some(node);
        }
        let group = self.random_group(random);
        if target_kind == FaultTarget::Leader
            && let Some(leader) = self.cluster.leader_of(group)
        {
            return Some(leader);
        }
        let nodes = self.cluster.node_ids();
        let members: Vec<_> =
            nodes.iter().copied().filter(|&node| self.cluster.is_member(node)).collect();
        let nodes = if members.is_empty() { nodes } else { members };
        if let FaultTarget::Role(role) = target_kind {
            if self.roles.is_empty() {
                // Use the run's seed, not the fault's, so that the roles do not depend on which
                // fault starts first.
                self.roles = shuffled(nodes, &mut Random::new(!self.plan.seed));
                let leader = self.cluster.leader_of(group);
                self.roles.sort_indirect_by_key(|&node| Some(node) != leader);
            }
            return self.roles.get(role % self.roles.len()).copied();
        }
        random.pick(&nodes).copied()
    }

    /// Picks a random group.
    pub(crate) fn random_group(&self, random: &mut Random) -> GroupId {
        match self.cluster.groups()[..] {
            [group] => group,
            ref groups => random.pick(groups).copied().unwrap_or(GROUP),
        }
    }

    /// Postpones a fault whose precondition does not hold, up to a limit.
    fn postpone(&mut self, index: usize) -> Checked {
        self.active_faults[index].tries += 1;
        if self.active_faults[index].tries < TRIES_MAX {
            let retry_at = self.cluster.now() + RETRY_INTERVAL;
            self.set_alarm(retry_at, Alarm::FaultStart(index));
        }
        Ok(())
    }

    /// Crashes a node, and schedules its restart.
    fn crash(&mut self, node: NodeId, crash: Crash, random: &mut Random) {
        if self.take_down(node, crash) {
            let max = if random.chance(600) { RESTART_QUICK } else { RESTART_MAX };
            self.schedule_restart(node, random.time(RESTART_MIN, max));
        }
    }

    /// Crashes a node without scheduling a restart. Returns whether it was running.
    pub(crate) fn take_down(&mut self, node: NodeId, crash: Crash) -> bool {
        self.damage_map.refresh(&self.cluster);
        let was_up = self.cluster.is_running(node);
        if was_up {
            self.crashes += 1;
            self.cluster.crash(node, crash);
        }
        was_up
    }

    /// Crashes a node that is about to install a snapshot.
    pub(crate) fn crash_at_install(&mut self, node: NodeId) {
        if self.cluster.now() >= self.start + self.plan.faults_until {
            return;
        }
        let mut random = self.cluster.fork_random();
        let crash = any_crash(&mut random);
        self.crash(node, crash, &mut random);
        self.counts[FaultKind::TornWrite.number()] += 1;
    }

    /// Crashes a node in a restart loop again, if it is running.
    pub(crate) fn crash_again(&mut self, node: NodeId) {
        let mut random = self.cluster.fork_random();
        let crash = any_crash(&mut random);
        self.crash(node, crash, &mut random);
    }

    /// Returns whether a node's disk may be damaged. It may not while a membership change is in
    /// flight, which the damage map cannot see yet.
    fn may_damage(&mut self, node: NodeId) -> bool {
        !self.operator.has_change_in_flight()
            && !self.bootstrap.needs(node)
            && self.damage_map.may_damage(&self.cluster, node, self.operator.leaving())
    }

    fn damage(&mut self, node: NodeId) {
        self.damage_map.mark_damaged(node);
        self.cluster.excuse(node, true);
    }

    /// Checks that the nodes refuse to start on each other's disks.
    fn check_swapped(&mut self, nodes: &[NodeId]) -> Checked {
        for &node in nodes {
            if self.cluster.start(node).is_ok() {
                let message = format!("{node} starts on the disk of another node");
                return Err(Violation::new("A node rejects a foreign directory", message));
            }
        }
        Ok(())
    }
}

fn any_crash(random: &mut Random) -> Crash {
    match random.below(3) {
        0 => Crash::LoseAll,
        1 => Crash::Kill(random.number()),
        _ => Crash::Seed(random.number()),
    }
}

/// Returns a roughly log-uniform duration between `max / 32` and `max`.
fn log_uniform(max: Duration, random: &mut Random) -> Duration {
    let max = max / 2_u32.pow(random.below(5) as u32);
    random.time(max / 2, max)
}

fn quality(kind: FaultKind, timeout: Duration, random: &mut Random) -> Quality {
    let good = Quality::good();
    match kind {
        FaultKind::Delays => {
            let delay_max = random.time(Duration::from_millis(20), Duration::from_millis(300));
            Quality { delay_min: delay_max / 2, delay_max, ..good }
        }
        FaultKind::Losses => Quality { lost: random.between(20, 330), ..good },
        FaultKind::Duplicates => Quality { doubled: random.between(50, 500), ..good },
        FaultKind::Reordering => Quality {
            delay_min: Duration::ZERO,
            delay_max: log_uniform(timeout * 2, random),
            ..good
        },
        _ => Quality { corrupted: random.between(20, 300), ..good },
    }
}

fn shuffled(mut nodes: Vec<NodeId>, random: &mut Random) -> Vec<NodeId> {
    for index in (1..nodes.len()).rev() {
        nodes.swap(index, random.below(index as u64 + 1) as usize);
    }
    nodes
}

/// Returns the cuts that partition two sides.
fn cuts_between(a: &[NodeId], b: &[NodeId]) -> Cuts {
    let pairs = a.iter().flat_map(|&a| b.iter().map(move |&b| (a, b)));
    pairs.flat_map(|(a, b)| [(a, b), (b, a)]).collect()
}

/// Returns the cuts that leave only ring neighbours connected.
fn ring_cuts(nodes: &[NodeId]) -> Cuts {
    let count = nodes.len();
    let pairs = (0..count).flat_map(|a| (0..count).map(move |b| (a, b)));
    let distant = pairs.filter(|&(a, b)| {
        let distance = (a + count - b) % count;
        distance > 1 && distance < count - 1
    });
    distant.map(|(a, b)| (nodes[a], nodes[b])).collect()
}
