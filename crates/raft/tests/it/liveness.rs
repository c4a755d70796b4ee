//! Liveness during permanent faults, after TigerBeetle's liveness mode.
//!
//! A seed picks a *core*: healthy, fully connected replicas that include a majority of the voters.
//! The others get faults that never heal. The group must then commit each new proposal within
//! [`SETTLING_TIME`], and the core replicas that are connected to the leader must apply it.
//!
//! The group gets no outside help: after the faults, nothing restarts or wakes a replica, transfers
//! leadership or changes the configuration. The driver only reports silent leaders, as quiescence
//! requires.
//!
//! A failure prints its seed. Replay it with `SEED=… cargo test -p kontiki-raft liveness`.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::time::Duration;

use kontiki_raft::{Lease, Role};
use kontiki_types::{Index, Instant, LogId, Member};

use crate::cluster::{Cluster, ms};
use crate::invariants::check_log_matching;
use crate::random::{Random, report_failure, seeds};

/// The time within which a proposal must commit. A leader takes five seconds to conclude that its
/// disk hangs.
const SETTLING_TIME: Duration = Duration::from_secs(10);

/// The number of proposals that must commit in turn, with idle periods between them.
const PROBES: usize = 3;

/// The interval at which a client proposes.
const RETRY_INTERVAL: Duration = ms(100);

/// The granularity of syncs and of the client.
const STEP: Duration = ms(10);

/// A permanent fault of a node.
#[derive(Clone, Copy, Debug)]
enum Fault {
    Crash,
    /// No sync, log read or snapshot I/O ever completes.
    HungDisk,
    /// Each sync takes this long.
    SlowDisk(Duration),
    BrokenLink(u64),
    CannotSendTo(u64),
    CannotReceiveFrom(u64),
}

/// The group and workload of a trial.
#[derive(Clone, Copy, Debug)]
struct Setup {
    voters: u64,
    learners: u64,
    quiesce: bool,
    lease: bool,
    commits_can_wait: bool,
    cache: Option<u64>,
    slow_snapshots: bool,
    /// Whether a client proposes while the faults begin.
    is_busy: bool,
}

impl Setup {
    fn new(seed: u64, random: &mut Random) -> Self {
        Self {
            voters: [3, 3, 4, 5][random.below(4)],
            // Any four consecutive seeds cover all combinations of learners and quiescence.
            learners: if seed % 4 < 2 { 0 } else { 1 + random.below(2) as u64 },
            quiesce: seed % 2 == 1,
            lease: random.chance(300),
            commits_can_wait: random.chance(500),
            cache: [None, Some(0), Some(300)][random.below(3)],
            slow_snapshots: random.chance(500),
            is_busy: random.chance(500),
        }
    }
}

/// The timing of a node's syncs.
#[derive(Clone, Copy, Default)]
struct Syncer {
    latency: Duration,
    /// The end of the current group commit, and its number of batches.
    current: Option<(Instant, usize)>,
}

struct Trial {
    cluster: Cluster,
    random: Random,
    setup: Setup,
    core: Vec<u64>,
    faults: Vec<(u64, Fault)>,
    cut_links: Vec<(u64, u64)>,
    syncers: Vec<Syncer>,
    propose_at: Instant,
}

impl Trial {
    fn new(seed: u64) -> Self {
        let mut random = Random::new(seed ^ 0x11fe_0000);
        let setup = Setup::new(seed, &mut random);
        let nodes: Vec<u64> = (1..=setup.voters + setup.learners).collect();
        let mut cluster = Cluster::with(&nodes, &nodes[..setup.voters as usize], |config| {
            config.snapshot_chunk_bytes = 10;
            config.max_append_bytes = 300;
            config.max_inflight_appends = 4;
            config.max_uncommitted_bytes = 2_000;
            config.max_unapplied_bytes = 4_000;
            config.log_cache_bytes = setup.cache;
            config.lease = setup.lease.then_some(Lease { drift_ppm: 1000 });
            config.quiesce_after = setup.quiesce.then_some(ms(20));
            config.align_heartbeats = setup.quiesce;
            config.commits_can_wait = setup.commits_can_wait;
        })
        .seed(seed);
        cluster.io_delays = setup.slow_snapshots.then(|| Random::new(!seed));
        Self {
            propose_at: cluster.now,
            cluster,
            random,
            setup,
            syncers: vec![Syncer::default(); nodes.len()],
            core: nodes,
            faults: Vec::new(),
            cut_links: Vec::new(),
        }
    }

    fn run(&mut self) {
        let leader = self.start_group();
        let faulty = self.pick_faulty(leader);
        if self.random.chance(400) {
            self.leave_one_behind(leader);
        }
        for node in faulty {
            for _ in 0..1 + self.random.below(3) {
                self.inject(node);
                let pause = [0, 0, 50, 600][self.random.below(4)];
                self.advance_up_to(pause, self.setup.is_busy);
            }
        }
        // A restarted replica knows neither its leader nor the commit index.
        if self.random.chance(300) {
            let node = self.core[self.random.below(self.core.len())];
            self.cluster.crash_node(node);
            self.syncers[node as usize - 1].current = None;
            self.cluster.start_node(node);
        }
        for _ in 0..PROBES {
            self.advance_up_to(500, false);
            self.probe();
        }
        check_log_matching(&self.cluster.nodes);
    }

    /// Elects a leader, adds the learners and lets the group go idle. Returns the leader's node.
    fn start_group(&mut self) -> u64 {
        let leader = 1 + self.random.below(self.setup.voters as usize) as u64;
        self.cluster.elect(leader);
        let (voters, learners) = self.core.split_at(self.setup.voters as usize);
        if !learners.is_empty() {
            self.cluster.change(leader, voters, learners);
        }
        self.cluster.run_all(ms(150));
        assert_eq!(self.cluster.raft(leader).is_quiescent(), self.setup.quiesce);
        self.cluster.auto.persist = false;
        leader
    }

    /// Removes a minority of the voters and any learners from the core, and returns them. The
    /// minority usually includes the leader, since few faults of a follower delay a commit.
    fn pick_faulty(&mut self, leader: u64) -> Vec<u64> {
        let Setup { voters, learners, .. } = self.setup;
        let mut faulty = Vec::from_iter(self.random.chance(750).then_some(leader));
        let count = 1 + self.random.below((voters as usize - 1) / 2);
        while faulty.len() < count {
            let node = 1 + self.random.below(voters as usize) as u64;
            if !faulty.contains(&node) {
                faulty.push(node);
            }
        }
        faulty.extend((voters + 1..=voters + learners).filter(|_| self.random.chance(400)));
        self.core.retain(|node| !faulty.contains(node));
        faulty
    }

    /// Makes a follower miss entries, so that it needs log reads or a snapshot as the faults begin.
    fn leave_one_behind(&mut self, leader: u64) {
        let node = self.other_node(leader);
        self.cut_links = vec![(leader, node), (node, leader)];
        for _ in 0..1 + self.random.below(20) {
            self.propose();
            self.step(false);
        }
        for position in 0..self.cluster.nodes.len() {
            if self.random.chance(500) {
                self.cluster.compact_at(position);
            }
        }
        self.cut_links.clear();
    }

    fn other_node(&mut self, node: u64) -> u64 {
        let count = self.cluster.nodes.len();
        (node + self.random.below(count - 1) as u64) % count as u64 + 1
    }

    /// Gives `node` a random fault.
    fn inject(&mut self, node: u64) {
        let peer = self.other_node(node);
        let fault = match self.random.below(16) {
            0 => Fault::Crash,
            1..5 => Fault::HungDisk,
            5..8 => Fault::SlowDisk(ms(100 + self.random.below(1_400) as u64)),
            8..10 => Fault::BrokenLink(peer),
            10..13 => Fault::CannotSendTo(peer),
            _ => Fault::CannotReceiveFrom(peer),
        };
        self.faults.push((node, fault));
        self.cluster.trace.push(format!("n{node} has the permanent fault {fault:?}"));
        match fault {
            Fault::Crash => self.cluster.crash_node(node),
            Fault::HungDisk => self.cluster.node(node).is_hung = true,
            Fault::SlowDisk(latency) => self.syncers[node as usize - 1].latency = latency,
            Fault::BrokenLink(peer) => self.cut_links.extend([(node, peer), (peer, node)]),
            Fault::CannotSendTo(peer) => self.cut_links.push((node, peer)),
            Fault::CannotReceiveFrom(peer) => self.cut_links.push((peer, node)),
        }
    }

    /// Checks the rule: a proposal made from now on commits and is applied in time.
    fn probe(&mut self) {
        let deadline = self.cluster.now + SETTLING_TIME;
        let mut proposed = Vec::new();
        let index = loop {
            if self.cluster.now >= self.propose_at {
                proposed.extend(self.propose());
            }
            self.step(false);
            if let Some(id) = proposed.iter().find(|&&id| self.cluster.invariants.is_committed(id))
            {
                break id.index;
            }
            assert!(self.cluster.now < deadline, "no proposal commits in {SETTLING_TIME:?}");
        };
        while !self.core_has_applied(index) {
            assert!(self.cluster.now < deadline, "the core lacks {index} after {SETTLING_TIME:?}");
            self.step(true);
        }
    }

    /// Returns whether there is a leader, and the core has applied `index`. Replicas with a broken
    /// link to the leader are exempt: Raft keeps a leader that has a quorum.
    fn core_has_applied(&self, index: Index) -> bool {
        let Some(leader) = self.cluster.leader().map(|leader| leader.node.0) else { return false };
        self.core.iter().all(|&node| {
            self.cluster.nodes[node as usize - 1].machine.state.index >= index.0
                || self.cut_links.contains(&(leader, node))
                || self.cut_links.contains(&(node, leader))
        })
    }

    /// Proposes to each replica that claims leadership, and returns the accepted entries.
    fn propose(&mut self) -> Vec<LogId> {
        let now = self.cluster.now;
        self.propose_at = now + RETRY_INTERVAL;
        let mut accepted = Vec::new();
        for position in 0..self.cluster.nodes.len() {
            let raft = self.cluster.nodes[position].raft.as_mut();
            if let Some(raft) = raft.filter(|raft| raft.role() == Role::Leader) {
                accepted.extend(raft.propose(now, now.0.to_string().into()).ok());
                self.cluster.drain(position);
            }
        }
        accepted
    }

    fn advance_up_to(&mut self, millis_max: usize, is_busy: bool) {
        let end = self.cluster.now + ms(self.random.below(millis_max) as u64);
        while self.cluster.now < end {
            self.step(is_busy);
        }
    }

    /// Advances the client, the disks and the cluster by one [`STEP`].
    fn step(&mut self, is_busy: bool) {
        let now = self.cluster.now;
        if is_busy && now >= self.propose_at {
            self.propose();
        }
        for (position, syncer) in self.syncers.iter_mut().enumerate() {
            let node = &self.cluster.nodes[position];
            if node.is_hung || node.unsynced.is_empty() {
                continue;
            }
            syncer.current.get_or_insert((now + syncer.latency, node.unsynced.len()));
            if let Some((_, batches)) = syncer.current.take_if(|(end, _)| *end <= now) {
                self.cluster.persist(position, batches);
                self.cluster.drain(position);
            }
        }
        let is_cut = |from: Member, to: Member| self.cut_links.contains(&(from.node.0, to.node.0));
        self.cluster.run(STEP, is_cut);
    }
}

#[test]
fn majority_commits_despite_permanent_faults() {
    for seed in seeds(240) {
        let mut trial = Trial::new(seed);
        if let Err(panic) = catch_unwind(AssertUnwindSafe(|| trial.run())) {
            report_failure(&trial.cluster);
            eprintln!("{:?}\ncore {:?}, faults {:?}", trial.setup, trial.core, trial.faults);
            eprintln!("replay: SEED={seed} cargo test -p kontiki-raft liveness");
            resume_unwind(panic);
        }
    }
}
