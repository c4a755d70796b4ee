//! Randomized simulation: dropped, duplicated and reordered messages, slow and failing disks,
//! crashes that lose unsynced writes, partitions, membership changes, compaction, slow snapshots,
//! leadership transfers and reads. Every step is checked
//! ([`Invariants`](crate::invariants::Invariants)). At the end the faults stop, and the group must
//! recover and converge.
//!
//! A failure prints its seed. Replay it with `SEED=… cargo test -p kontiki-raft one_seed`.

use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::str::FromStr;

use kontiki_raft::{Config, Lease, Membership, Role};
use kontiki_types::{LogId, Member, ReplicaId};
use proptest::prelude::*;

use crate::cluster::{Auto, Cluster, ms};
use crate::invariants::check_log_matching;

pub struct Random(u64);

impl Random {
    pub fn new(seed: u64) -> Self {
        Self(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1)
    }

    pub fn below(&mut self, bound: usize) -> usize {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        (self.0.wrapping_mul(0x2545_f491_4f6c_dd1d) >> 33) as usize % bound.max(1)
    }

    pub fn chance(&mut self, per_mille: usize) -> bool {
        self.below(1000) < per_mille
    }
}

/// The fault profile of a run.
#[derive(Clone, Copy, Debug)]
struct Plan {
    nodes: u64,
    steps: usize,
    /// Rates are per thousand steps.
    loss: usize,
    reorder: bool,
    crash: usize,
    change: usize,
    slow_disk: bool,
    lease: bool,
    quiesce: bool,
    cache: Option<u64>,
    commits_can_wait: bool,
    /// Whether snapshot builds, chunk reads and writes, and installations have long-tailed delays.
    slow_snapshots: bool,
    /// Whether to favour snapshots for new members, and leader changes during their installation.
    churn: bool,
}

impl Plan {
    fn from_seed(seed: u64) -> Self {
        let mut random = Random::new(seed ^ 0x5eed);
        Self {
            nodes: 2 + random.below(4) as u64,
            steps: 1500,
            loss: [0, 5, 40][random.below(3)],
            reorder: random.chance(600),
            crash: [0, 3, 10][random.below(3)],
            change: [0, 4, 15][random.below(3)],
            slow_disk: random.chance(500),
            lease: random.chance(300),
            cache: [None, Some(0), Some(300), Some(2_000)][random.below(4)],
            quiesce: random.chance(500),
            commits_can_wait: random.chance(500),
            slow_snapshots: random.chance(500),
            churn: false,
        }
    }

    /// Returns a profile in which appends and elections often overtake a snapshot.
    fn with_churn(seed: u64) -> Self {
        let plan = Self::from_seed(seed);
        Self {
            nodes: plan.nodes.max(4),
            steps: 700,
            change: 0,
            slow_snapshots: true,
            churn: true,
            ..plan
        }
    }
}

struct Run {
    cluster: Cluster,
    random: Random,
    plan: Plan,
    cut_links: Vec<(u64, u64)>,
    tokens: u64,
    commands: u64,
}

impl Run {
    fn new(seed: u64, plan: Plan) -> Self {
        let nodes: Vec<u64> = (1..=plan.nodes).collect();
        let voters = &nodes[..nodes.len().min(3)];
        let mut cluster = Cluster::with(&nodes, voters, |config| {
            config.snapshot_chunk_bytes = 10;
            config.max_append_bytes = 300;
            config.max_inflight_appends = 4;
            config.max_uncommitted_bytes = 2_000;
            config.max_unapplied_bytes = 4_000;
            config.log_cache_bytes = plan.cache;
            config.lease = plan.lease.then_some(Lease { drift_ppm: 1000 });
            config.quiesce_after = plan.quiesce.then_some(ms(20));
            config.align_heartbeats = plan.quiesce;
            config.commits_can_wait = plan.commits_can_wait;
        })
        .seed(seed);
        cluster.auto = Auto { persist: !plan.slow_disk, ..Auto::ALL };
        cluster.io_delays = plan.slow_snapshots.then(|| Random::new(!seed));
        Self {
            cluster,
            random: Random::new(seed),
            plan,
            cut_links: Vec::new(),
            tokens: 0,
            commands: 0,
        }
    }

    fn step(&mut self) {
        let count = self.cluster.nodes.len();
        let position = self.random.below(count);
        match self.random.below(1000) {
            // A transfer takes many round trips, which a congested network would not complete.
            0..420 if self.plan.churn => (0..6).for_each(|_| self.deliver()),
            0..420 => self.deliver(),
            420..660 => {
                let micros = self.random.below(8_000) as u64;
                self.cluster.now.0 += micros;
                for position in 0..count {
                    self.cluster.tick_at(position);
                }
                if self.plan.quiesce {
                    let cut = &self.cut_links;
                    self.cluster
                        .detect_failures(|from, to| cut.contains(&(from.node.0, to.node.0)));
                }
            }
            660..760 => self.propose(position),
            760..880 => {
                let batches = 1 + self.random.below(3);
                self.cluster.persist(position, batches);
                self.cluster.drain(position);
            }
            880..920 => self.read(position),
            // Only a leader with its whole log can overtake the snapshot of a new member.
            920..930 | 988..1000 if self.plan.churn => self.churn(),
            920..930 => self.cluster.compact_at(position),
            930..940 => self.start_or_stop(position),
            940..950 => self.partition(),
            950..955 => self.transfer(position),
            955..980 if self.random.chance(self.plan.change * 40) => self.change(position),
            980..983 => {
                self.cluster.auto.apply ^= true;
                self.report_applied();
            }
            983..985 => self.fail_write(position),
            985..988 => {
                self.cluster.auto.readable = !self.random.chance(200);
                let full = self.random.chance(300);
                if let Some(raft) = self.cluster.nodes[position].raft.as_mut() {
                    raft.set_storage_full(full);
                }
            }
            988..990 if self.plan.slow_snapshots => self.snapshot(position),
            _ => self.deliver(),
        }
    }

    /// Builds a snapshot unprompted and compacts the log, as a driver does periodically. Members that
    /// are added later receive a snapshot that lacks them.
    fn snapshot(&mut self, position: usize) {
        self.cluster.compact_at(position);
        self.cluster.build_snapshot(position);
        self.cluster.drain(position);
    }

    /// Replaces the leader during an installation, since its successor may still have the entries.
    /// Otherwise changes the configuration, after a snapshot if no replica has compacted its log yet.
    fn churn(&mut self) {
        let Some(leader) = self.cluster.leader() else { return };
        let position = self.cluster.position_of(leader);
        if self.cluster.nodes.iter().any(|node| node.installing.is_some()) {
            self.transfer(position);
        } else {
            if self.cluster.nodes.iter().all(|node| node.disk.base_id() == LogId::ZERO) {
                self.snapshot(position);
            }
            self.change(position);
        }
    }

    fn deliver(&mut self) {
        let waiting = self.cluster.net.len();
        if waiting == 0 {
            return;
        }
        let position = if self.plan.reorder { self.random.below(waiting.min(20)) } else { 0 };
        let (from, to) =
            (self.cluster.net[position].from.node.0, self.cluster.net[position].to.node.0);
        if self.random.chance(self.plan.loss) || self.cut_links.contains(&(from, to)) {
            self.cluster.net.remove(position);
            return;
        }
        if self.plan.reorder && self.random.chance(30) {
            let copy = self.cluster.net[position].clone();
            self.cluster.net.push_back(copy);
        }
        self.cluster.deliver_at(position);
        while self.cluster.net.len() > 300 {
            let position = self.random.below(300);
            self.cluster.net.remove(position);
        }
    }

    fn propose(&mut self, position: usize) {
        let now = self.cluster.now;
        let Some(raft) = self.cluster.nodes[position].raft.as_mut() else { return };
        for _ in 0..1 + self.random.below(5) {
            self.commands += 1;
            let command = format!("{:0width$}", self.commands, width = self.random.below(60));
            let _ = raft.propose(now, command.into());
        }
        if self.random.chance(800) {
            self.cluster.drain(position);
        }
    }

    fn read(&mut self, position: usize) {
        let now = self.cluster.now;
        self.tokens += 1;
        let token = self.tokens;
        let Some(raft) = self.cluster.nodes[position].raft.as_mut() else { return };
        if raft.read(now, token).is_ok() {
            self.cluster.invariants.read_requested(token);
            self.cluster.drain(position);
        }
    }

    fn start_or_stop(&mut self, position: usize) {
        if self.cluster.nodes[position].raft.is_none() {
            self.cluster.start(position);
        } else if self.random.chance(self.plan.crash * 60) {
            self.cluster.crash(position);
        }
    }

    fn fail_write(&mut self, position: usize) {
        if self.plan.crash > 0 && self.cluster.nodes[position].unsynced.front().is_some() {
            self.cluster.nodes[position].disk.broken = true;
            self.cluster.persist(position, 1);
            self.cluster.drain(position);
            self.cluster.nodes[position].disk.broken = false;
            self.cluster.crash(position);
        }
    }

    fn partition(&mut self) {
        self.cut_links.clear();
        if self.random.chance(500) {
            let nodes = self.plan.nodes as usize;
            let isolated = 1 + self.random.below(nodes) as u64;
            for other in 1..=self.plan.nodes {
                // Partitions may be asymmetric.
                if self.random.chance(700) {
                    self.cut_links.push((isolated, other));
                }
                if self.random.chance(700) {
                    self.cut_links.push((other, isolated));
                }
            }
        }
    }

    fn transfer(&mut self, position: usize) {
        let now = self.cluster.now;
        let to = 1 + self.random.below(self.plan.nodes as usize) as u64;
        if let Some(raft) = self.cluster.nodes[position].raft.as_mut() {
            let _ = raft.transfer(now, to.into());
            self.cluster.drain(position);
        }
    }

    /// Returns the replica to add on a node. A removed replica is never reused, because it could
    /// learn of its old removal late and mistake it for a new one.
    fn replica(&mut self, node: u64, current: &Membership) -> Member {
        let position =
            self.cluster.nodes.iter().rposition(|candidate| candidate.me.node.0 == node).unwrap();
        let me = self.cluster.nodes[position].me;
        let used = self.cluster.nodes[position].tombstone || self.cluster.invariants.was_member(me);
        if current.contains(me) || !used {
            return me;
        }
        let next = Member { replica: ReplicaId(me.replica.0 + 1), ..me };
        let config = Config { me: next, ..self.cluster.nodes[position].config.clone() };
        self.cluster.add(next, None, &mut |fresh| *fresh = config.clone());
        next
    }

    fn change(&mut self, position: usize) {
        let Some(raft) = &self.cluster.nodes[position].raft else { return };
        if raft.role() != Role::Leader {
            return;
        }
        let status = raft.status();
        let (mut voters, mut learners) = (Vec::new(), Vec::new());
        for node in 1..=self.plan.nodes {
            let member = self.replica(node, &status.membership);
            match self.random.below(4) {
                0 | 1 => voters.push(member),
                2 => learners.push(member),
                _ => {}
            }
        }
        let now = self.cluster.now;
        if let Some(raft) = self.cluster.nodes[position].raft.as_mut() {
            let _ = raft.change_membership(now, voters, learners, status.membership_id);
            self.cluster.drain(position);
        }
    }

    fn report_applied(&mut self) {
        let now = self.cluster.now;
        for position in 0..self.cluster.nodes.len() {
            let node = &mut self.cluster.nodes[position];
            if let Some(raft) = node.raft.as_mut() {
                raft.applied(now, node.machine.state.index.into());
                self.cluster.drain(position);
            }
        }
    }

    /// Stops all faults, and checks that a leader is elected and all its members converge.
    fn heal(&mut self) {
        check_log_matching(&self.cluster.nodes);
        self.cluster.auto = Auto::ALL;
        // Snapshot I/O in progress keeps its delay.
        self.cluster.io_delays = None;
        for position in 0..self.cluster.nodes.len() {
            self.cluster.persist(position, usize::MAX);
            if let Some(raft) = self.cluster.nodes[position].raft.as_mut() {
                raft.set_storage_full(false);
            } else {
                self.cluster.start(position);
            }
            self.cluster.drain(position);
        }
        self.report_applied();
        self.cluster.run_all(ms(4_000));
        let leader = self.cluster.leader().expect("no leader after everything has healed");
        let position = self.cluster.position_of(leader);
        let now = self.cluster.now;
        let raft = self.cluster.nodes[position].raft.as_mut().unwrap();
        let id = raft.propose(now, b"the end".to_vec()).expect("a healthy leader accepts");
        raft.read(now, u64::MAX).expect("a healthy leader reads");
        self.cluster.drain(position);
        self.cluster.run_all(ms(2_000));
        let status = self.cluster.nodes[position].raft.as_ref().unwrap().status();
        assert_eq!(status.role, Role::Leader, "the leader stepped down without a fault");
        assert!(status.commit >= id.index, "nothing is committed after everything has healed");
        assert!(!status.membership.is_joint(), "still in a joint configuration");
        assert!(self.cluster.nodes[position].reads.iter().any(|(token, index)| {
            *token == u64::MAX && index.is_some_and(|index| index < id.index)
        }));
        for member in status.membership.members() {
            let node = &self.cluster.nodes[self.cluster.position_of(member)];
            let applied = node.machine.state.index;
            assert_eq!(applied, status.last.index.0, "{member} lags after everything has healed");
            let is_quiescent = node.raft.as_ref().is_some_and(|raft| raft.is_quiescent());
            assert_eq!(is_quiescent, self.plan.quiesce, "quiescence of the idle {member}");
        }
        check_log_matching(&self.cluster.nodes);
    }
}

fn variable<T: FromStr>(name: &str) -> Option<T> {
    std::env::var(name).ok().and_then(|text| text.parse().ok())
}

/// Returns the seeds to run: `SEED` alone, or the first `SEEDS`, or the first `default`.
pub fn seeds(default: u64) -> Range<u64> {
    variable("SEED").map_or(0..variable("SEEDS").unwrap_or(default), |seed| seed..seed + 1)
}

/// Prints the status of each replica, and the last `TAIL` lines of the trace.
pub fn report_failure(cluster: &Cluster) {
    for node in &cluster.nodes {
        let status = node.raft.as_ref().map(|raft| raft.status());
        eprintln!("{} tombstone={} {status:?}", node.me, node.tombstone);
    }
    let tail = cluster.trace.len().saturating_sub(variable("TAIL").unwrap_or(60));
    eprintln!("{}", cluster.trace[tail..].join("\n"));
}

fn run(seed: u64) -> Run {
    run_plan(seed, Plan::from_seed(seed))
}

fn run_plan(seed: u64, plan: Plan) -> Run {
    let mut run = Run::new(seed, plan);
    let result = catch_unwind(AssertUnwindSafe(|| {
        for _ in 0..plan.steps {
            run.step();
        }
        run.cut_links.clear();
        run.heal();
    }));
    if let Err(panic) = result {
        report_failure(&run.cluster);
        let test = if plan.churn { "overtaken_snapshots" } else { "one_seed" };
        eprintln!("{plan:?}\nreplay: SEED={seed} cargo test -p kontiki-raft {test}");
        resume_unwind(panic);
    }
    run
}

/// Runs a few hundred seeds with varying fault profiles.
#[test]
fn random_schedules() {
    let seeds = variable("SEEDS").unwrap_or(300);
    let mut committed = 0;
    for seed in 0..seeds {
        committed += run(seed).cluster.invariants.highest().0;
    }
    // Guard against a vacuous pass.
    assert!(committed > seeds * 30, "only {committed} entries were committed in {seeds} runs");
}

/// Runs seeds in which new members receive slow snapshots while the leader changes.
#[test]
fn overtaken_snapshots() {
    let seeds = seeds(110);
    let count = seeds.end - seeds.start;
    let overtaken: u64 =
        seeds.map(|seed| run_plan(seed, Plan::with_churn(seed)).cluster.overtaken_installs).sum();
    // Guard against a vacuous pass.
    assert!(
        overtaken >= count / 30,
        "only {overtaken} installations were overtaken in {count} runs"
    );
}

/// Replays the seed in the `SEED` environment variable.
#[test]
fn one_seed() {
    run(variable("SEED").unwrap_or(0));
}

/// The same seed produces an identical trace.
#[test]
fn same_seed_gives_same_trace() {
    for seed in [3, 8, 21] {
        assert_eq!(run(seed).cluster.trace, run(seed).cluster.trace);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 40, failure_persistence: None, ..Default::default() })]

    /// Covers fault profiles that the seeds above do not generate.
    #[test]
    fn arbitrary_plans_keep_invariants(
        seed in any::<u64>(),
        nodes in 1u64..6,
        steps in 0usize..1000,
        loss in 0usize..200,
        reorder: bool,
        crash in 0usize..16,
        change in 0usize..25,
        slow_disk: bool,
        lease: bool,
        quiesce: bool,
        cache in prop::option::of(0u64..3_000),
    ) {
        let (commits_can_wait, slow_snapshots) = (seed.is_multiple_of(2), seed.is_multiple_of(3));
        let plan = Plan {
            nodes, steps, loss, reorder, crash, change, slow_disk, lease, quiesce, cache,
            commits_can_wait, slow_snapshots, churn: seed.is_multiple_of(5),
        };
        let mut run = Run::new(seed, plan);
        for _ in 0..steps {
            run.step();
        }
        run.cut_links.clear();
        run.heal();
    }
}
