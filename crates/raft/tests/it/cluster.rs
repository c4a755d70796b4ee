//! A single-threaded test cluster on virtual time, with manual message delivery and disks that lose
//! unsynced writes. [`Invariants`] checks every output.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use kontiki_raft::{
    Body, Config, Membership, Message, Output, Raft, Recovered, Role, SnapshotMeta, Status,
    WriteBatch, persist,
};
use kontiki_types::{GroupId, Incarnation, Index, Instant, LogId, Member, NodeId, ReplicaId, Term};

use crate::background::Job;
use crate::disk::{Disk, Machine};
use crate::invariants::Invariants;
use crate::random::Random;
use crate::show;

pub type Core = Raft<Vec<u8>>;

pub const fn n(node: u64) -> Member {
    Member::new(NodeId(node), Incarnation(node + 100), ReplicaId(1))
}

pub const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

pub fn membership(voters: &[u64], learners: &[u64]) -> Membership {
    let members = |nodes: &[u64]| nodes.iter().map(|&node| n(node)).collect::<Vec<_>>();
    Membership::new(members(voters), members(learners))
}

pub struct Node {
    pub me: Member,
    pub config: Config,
    pub raft: Option<Core>,
    pub disk: Disk,
    pub machine: Machine,
    /// Batches that are written but not synced.
    pub unsynced: VecDeque<WriteBatch<Vec<u8>>>,
    /// Background I/O in progress, with its completion times.
    pub jobs: Vec<(Instant, Job)>,
    /// Whether the disk hangs, so that no job completes.
    pub is_hung: bool,
    pub snapshot: Option<(SnapshotMeta, Vec<u8>)>,
    pub staged: Vec<u8>,
    /// The snapshot whose installation has begun.
    pub installing: Option<SnapshotMeta>,
    pub reads: Vec<(u64, Option<Index>)>,
    pub tombstone: bool,
    starts: u64,
}

/// The driver actions that the cluster performs automatically.
#[derive(Clone, Copy)]
pub struct Auto {
    pub persist: bool,
    pub apply: bool,
    pub snapshots: bool,
    pub install: bool,
    /// Whether reads of evicted entries succeed.
    pub readable: bool,
}

impl Auto {
    pub const ALL: Self =
        Self { persist: true, apply: true, snapshots: true, install: true, readable: true };
}

pub struct Cluster {
    pub nodes: Vec<Node>,
    pub net: VecDeque<Message<Vec<u8>>>,
    pub now: Instant,
    pub auto: Auto,
    /// The source of delays for snapshot I/O. Without one, it completes immediately.
    pub io_delays: Option<Random>,
    /// The number of installations that completed after the replica had committed their last entry.
    pub overtaken_installs: u64,
    pub invariants: Invariants,
    /// One line per event since the trace was last cleared.
    pub trace: Vec<String>,
    /// The boot count of the second replica, as last observed by the first.
    boot_counts: BTreeMap<(Member, Member), u64>,
    seed: u64,
}

impl Cluster {
    pub fn new(voters: &[u64]) -> Self {
        Self::with(voters, voters, |_| {})
    }

    /// Creates a cluster of `nodes`, with `voters` as the initial configuration.
    pub fn with(nodes: &[u64], voters: &[u64], mut configure: impl FnMut(&mut Config)) -> Self {
        let mut cluster = Self {
            nodes: Vec::new(),
            net: VecDeque::new(),
            now: Instant(1_000_000),
            auto: Auto::ALL,
            io_delays: None,
            overtaken_installs: 0,
            invariants: Invariants::default(),
            trace: Vec::new(),
            boot_counts: BTreeMap::new(),
            seed: 1,
        };
        for &node in nodes {
            let initial = voters.contains(&node).then(|| membership(voters, &[]));
            cluster.add(n(node), initial, &mut configure);
        }
        cluster
    }

    pub fn seed(mut self, seed: u64) -> Self {
        self.seed = seed;
        for position in 0..self.nodes.len() {
            self.start(position);
        }
        self
    }

    pub fn add(
        &mut self,
        me: Member,
        initial: Option<Membership>,
        configure: &mut impl FnMut(&mut Config),
    ) {
        let mut config = Config::new(me);
        configure(&mut config);
        let disk = Disk {
            base: initial.and_then(|initial| Recovered::<Vec<u8>>::initial(initial).base),
            ..Disk::default()
        };
        self.nodes.push(Node {
            me,
            config,
            raft: None,
            disk,
            machine: Machine::default(),
            unsynced: VecDeque::new(),
            jobs: Vec::new(),
            is_hung: false,
            snapshot: None,
            staged: Vec::new(),
            installing: None,
            reads: Vec::new(),
            tombstone: false,
            starts: 0,
        });
        self.start(self.nodes.len() - 1);
    }

    pub fn position_of(&self, member: Member) -> usize {
        self.nodes.iter().position(|node| node.me == member).expect("no such replica")
    }

    pub fn node(&mut self, node: u64) -> &mut Node {
        let position = self.position_of(n(node));
        &mut self.nodes[position]
    }

    pub fn raft(&mut self, node: u64) -> &mut Core {
        self.node(node).raft.as_mut().expect("the replica is running")
    }

    pub fn start(&mut self, position: usize) {
        let now = self.now;
        let node = &mut self.nodes[position];
        if node.tombstone {
            return;
        }
        let recovered = node.machine.recovered(&node.disk);
        node.starts += 1;
        let seed = self.seed.wrapping_mul(1_000_003) ^ (node.me.node.0 << 32) ^ node.starts;
        let raft = Raft::new(node.config.clone(), recovered, seed, now);
        node.raft = Some(raft.expect("the stored state is valid"));
        self.drain(position);
    }

    pub fn crash(&mut self, position: usize) {
        let node = &mut self.nodes[position];
        node.raft = None;
        node.unsynced.clear();
        node.jobs.clear();
        node.snapshot = None;
        node.staged.clear();
        node.installing = None;
        self.invariants.crashed(node.me);
    }

    pub fn leader(&self) -> Option<Member> {
        self.nodes
            .iter()
            .filter_map(|node| node.raft.as_ref())
            .filter(|raft| raft.role() == Role::Leader)
            .max_by_key(|raft| raft.term())
            .and_then(|raft| raft.leader())
    }

    pub fn propose(&mut self, node: u64, command: &str) -> LogId {
        let now = self.now;
        let id = self.raft(node).propose(now, command.into()).expect("refused");
        let position = self.position_of(n(node));
        self.drain(position);
        id
    }

    /// Drains and executes a replica's outputs.
    pub fn drain(&mut self, position: usize) {
        self.invariants.check(&self.nodes, position);
        loop {
            let Some(raft) = self.nodes[position].raft.as_mut() else { return };
            let Some(output) = raft.poll(self.now) else { break };
            self.execute(position, output);
        }
        self.invariants.check(&self.nodes, position);
    }

    fn execute(&mut self, position: usize, output: Output<Vec<u8>>) {
        let now = self.now;
        let node = &mut self.nodes[position];
        let Some(raft) = node.raft.as_mut() else { return };
        let name = show::member(node.me);
        match output {
            Output::Send(message) => {
                self.trace.push(show::message(&message));
                self.net.push_back(message);
            }
            Output::Write(batch) => {
                self.trace.push(format!("{name} writes {}", show::batch(&batch)));
                assert!(!node.tombstone, "{name} writes to its deleted log");
                self.invariants.written(raft, &batch);
                node.unsynced.push_back(batch);
                if self.auto.persist {
                    self.persist(position, usize::MAX);
                }
            }
            Output::Apply(entries) => {
                self.trace.push(format!("{name} applies {}", show::entries(&entries)));
                for entry in &entries {
                    assert!(entry.id.index <= node.disk.last().index, "applied, not durable");
                    node.machine.state.apply(entry);
                    self.invariants.applied(node.me, entry, node.machine.state);
                }
                if self.auto.apply {
                    raft.applied(now, Index(node.machine.state.index));
                }
            }
            Output::ReadReady { token, index } => {
                self.trace.push(format!("{name} may read {token} at {index}"));
                self.invariants.read_ready(token, index);
                node.reads.push((token, Some(index)));
            }
            Output::ReadFailed { token } => {
                self.trace.push(format!("{name} fails read {token}"));
                node.reads.push((token, None));
            }
            Output::Role { role, term, leader } => {
                let leader = leader
                    .map_or(String::new(), |leader| format!(", leader {}", show::member(leader)));
                self.trace.push(format!("{name} is {} in t{term}{leader}", show::role(role)));
                self.invariants.role(node.me, role, term);
            }
            Output::ReadEntries { to, from, max } => {
                self.submit(position, Job::ReadEntries { to, from, max });
            }
            Output::BuildSnapshot => {
                self.trace.push(format!("{name} builds a snapshot"));
                if self.auto.snapshots {
                    self.build_snapshot(position);
                }
            }
            Output::ReadChunk { to, meta, offset, max } => {
                self.submit(position, Job::ReadChunk { to, meta: *meta, offset, max });
            }
            Output::WriteChunk { meta, offset, data } => {
                self.submit(position, Job::WriteChunk { meta: *meta, offset, data });
            }
            Output::InstallSnapshot(meta) => {
                self.trace.push(format!("{name} installs snapshot {}", meta.id));
                node.installing = Some(*meta);
                if self.auto.install {
                    self.submit(position, Job::Install);
                }
            }
            Output::Removed => {
                self.trace.push(format!("{name} is removed"));
                self.invariants.removed(node.me);
                node.tombstone = true;
            }
            Output::Faulted => self.trace.push(format!("{name} is faulted")),
            Output::Mismatch { from, to } => {
                self.trace.push(format!(
                    "{name} drops a message from {} to {}",
                    show::member(from),
                    show::member(to)
                ));
            }
        }
    }

    /// Syncs up to `count` batches.
    pub fn persist(&mut self, position: usize, count: usize) {
        let now = self.now;
        let node = &mut self.nodes[position];
        let count = count.min(node.unsynced.len());
        let mut batches: Vec<_> =
            node.unsynced.drain(..count).map(|batch| (GroupId(1), batch)).collect();
        let mut receipts = Vec::new();
        let result = persist(&mut node.disk, &mut batches, &mut receipts);
        node.machine.log_written(&node.disk);
        let Some(raft) = node.raft.as_mut() else { return };
        match result {
            Ok(()) => receipts.into_iter().for_each(|(_, receipt)| raft.persisted(now, receipt)),
            Err(_) => raft.persist_failed(now),
        }
    }

    pub fn persist_all(&mut self, node: u64) {
        let position = self.position_of(n(node));
        self.persist(position, usize::MAX);
        self.drain(position);
    }

    /// Persists the applied state and compacts the log up to it.
    pub fn compact(&mut self, node: u64) {
        let position = self.position_of(n(node));
        self.compact_at(position);
    }

    pub fn compact_at(&mut self, position: usize) {
        let node = &mut self.nodes[position];
        let Some(raft) = node.raft.as_mut() else { return };
        // An installed snapshot becomes durable only together with the new log base.
        if node.machine.installed.is_none_or(|state| state.index <= node.machine.flushed.index) {
            node.machine.flushed = node.machine.state;
        }
        let upto = node.machine.flushed.index.min(raft.status().applied.0);
        raft.compact(Index(upto));
        self.drain(position);
    }

    /// Delivers the message at this position in the queue.
    pub fn deliver_at(&mut self, index: usize) {
        let Some(message) = self.net.remove(index) else { return };
        // A node may have had several replicas. If the recipient is not running, deliver to the
        // latest one.
        let runs = |node: &Node| node.me == message.to && node.raft.is_some();
        let exact = self.nodes.iter().position(runs);
        let latest = self.nodes.iter().rposition(|node| node.me.node == message.to.node);
        let Some(position) = exact.or(latest) else { return };
        if let Some(raft) = self.nodes[position].raft.as_mut() {
            raft.receive(self.now, message);
            self.drain(position);
        }
    }

    /// Delivers messages in order until none are left, dropping those that match `lost`.
    pub fn deliver(&mut self, lost: impl Fn(Member, Member) -> bool) {
        for _ in 0..100_000 {
            let Some(message) = self.net.front() else { return };
            if lost(message.from, message.to) {
                self.net.pop_front();
            } else {
                self.deliver_at(0);
            }
        }
        panic!("the network never drains");
    }

    pub fn deliver_all(&mut self) {
        self.deliver(|_, _| false);
    }

    /// Advances virtual time, firing timers when due and delivering messages instantly.
    pub fn run(&mut self, time: Duration, lost: impl Fn(Member, Member) -> bool) {
        let end = self.now + time;
        self.deliver(&lost);
        self.detect_failures(&lost);
        while let Some(next) = self.next_deadline().filter(|&next| next <= end) {
            self.now = self.now.max(next);
            for position in 0..self.nodes.len() {
                self.tick_at(position);
            }
            self.deliver(&lost);
            self.detect_failures(&lost);
        }
        self.now = end;
    }

    /// Acts as the driver's failure detector: reports silent and restarted nodes to the replicas.
    pub fn detect_failures(&mut self, lost: impl Fn(Member, Member) -> bool) {
        for position in 0..self.nodes.len() {
            let me = self.nodes[position].me;
            let Some(leader) = self.nodes[position].raft.as_ref().and_then(Raft::leader) else {
                continue;
            };
            let Some(leader_node) = self.nodes.iter().find(|node| node.me == leader) else {
                continue;
            };
            let known = self.boot_counts.insert((me, leader), leader_node.starts);
            let has_restarted = known.is_some_and(|boots| boots != leader_node.starts);
            if me != leader && (leader_node.raft.is_none() || has_restarted || lost(leader, me)) {
                let now = self.now;
                if let Some(raft) = self.nodes[position].raft.as_mut() {
                    raft.peer_down(now, leader);
                }
                self.drain(position);
            }
        }
    }

    /// Delivers one message at a time, advancing time when there is none, until a trace line ends
    /// with `text`.
    pub fn run_until(&mut self, text: &str) {
        for _ in 0..10_000 {
            if self.trace.iter().any(|line| line.ends_with(text)) {
                return;
            }
            if !self.net.is_empty() {
                self.deliver_at(0);
            } else if let Some(next) = self.next_deadline() {
                self.now = self.now.max(next);
                (0..self.nodes.len()).for_each(|position| self.tick_at(position));
            }
        }
        panic!("no trace line ends with {text}");
    }

    pub fn run_all(&mut self, time: Duration) {
        self.run(time, |_, _| false);
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        let timers = self.nodes.iter().filter_map(|node| node.raft.as_ref()).map(deadline);
        timers.chain(self.next_completion()).min()
    }

    /// Completes the background I/O and fires the timers that are due at a replica.
    pub fn tick_at(&mut self, position: usize) {
        self.complete_due(position);
        if let Some(raft) = self.nodes[position].raft.as_mut()
            && raft.next_deadline() <= self.now
        {
            raft.tick(self.now);
            self.drain(position);
        }
    }

    /// Fires the election timeout of this node only. Does not deliver messages.
    pub fn time_out(&mut self, node: u64) {
        let position = self.position_of(n(node));
        self.now = self.now.max(self.raft(node).next_deadline());
        self.tick_at(position);
    }

    /// Elects this node as the leader.
    pub fn elect(&mut self, node: u64) {
        // Let leader stickiness expire on all nodes.
        self.now = self.now + ms(300);
        for _ in 0..20 {
            self.time_out(node);
            self.deliver_all();
            if self.raft(node).role() == Role::Leader {
                return;
            }
        }
        panic!("n{node} was not elected");
    }

    /// Elects this node as the leader, but leaves its first messages as leader undelivered.
    pub fn win(&mut self, node: u64) {
        // Let leader stickiness expire on all nodes.
        self.now = self.now + ms(600);
        for _ in 0..20 {
            self.time_out(node);
            while !self.net.is_empty() {
                if self.raft(node).role() == Role::Leader {
                    return;
                }
                self.deliver_at(0);
            }
        }
        panic!("n{node} was not elected");
    }

    /// Injects a message into a replica and returns its replies.
    pub fn inject(
        &mut self,
        from: u64,
        to: u64,
        term: u64,
        body: Body<Vec<u8>>,
    ) -> Vec<Message<Vec<u8>>> {
        let message = Message { from: n(from), to: n(to), term: Term(term), body };
        let waiting = self.net.len();
        let now = self.now;
        self.raft(to).receive(now, message);
        let position = self.position_of(n(to));
        self.drain(position);
        self.net.split_off(waiting).into()
    }

    /// Returns the queued messages from `from` to `to`.
    pub fn waiting(&self, from: u64, to: u64) -> Vec<&Message<Vec<u8>>> {
        let between =
            |message: &&Message<_>| message.from.node.0 == from && message.to.node.0 == to;
        self.net.iter().filter(between).collect()
    }

    pub fn read(&mut self, node: u64, token: u64) {
        let now = self.now;
        self.raft(node).read(now, token).expect("refused");
        self.invariants.read_requested(token);
        let position = self.position_of(n(node));
        self.drain(position);
    }

    pub fn status(&mut self, node: u64) -> Status {
        self.raft(node).status()
    }

    pub fn crash_node(&mut self, node: u64) {
        let position = self.position_of(n(node));
        self.crash(position);
    }

    pub fn start_node(&mut self, node: u64) {
        let position = self.position_of(n(node));
        self.start(position);
    }

    pub fn change(&mut self, node: u64, voters: &[u64], learners: &[u64]) -> LogId {
        let now = self.now;
        let replaces = self.status(node).membership_id;
        let members = |nodes: &[u64]| nodes.iter().map(|&node| n(node)).collect::<Vec<_>>();
        let (voters, learners) = (members(voters), members(learners));
        let id = self.raft(node).change_membership(now, voters, learners, replaces);
        let position = self.position_of(n(node));
        self.drain(position);
        id.expect("refused")
    }

    pub fn commands(&self) -> Vec<u64> {
        self.nodes.iter().map(|node| node.machine.state.commands).collect()
    }
}

pub fn log_id(index: u64, term: u64) -> LogId {
    LogId::new(Term(term), Index(index))
}

pub fn isolate(node: u64) -> impl Fn(Member, Member) -> bool {
    move |from, to| from.node.0 == node || to.node.0 == node
}

/// Returns a replica's next deadline, and checks that `next_deadline_before` agrees.
fn deadline(raft: &Core) -> Instant {
    let deadline = raft.next_deadline();
    assert_eq!(raft.next_deadline_before(deadline), None);
    if deadline < Instant::MAX {
        assert_eq!(raft.next_deadline_before(Instant(deadline.0 + 1)), Some(deadline));
        assert_eq!(raft.next_deadline_before(Instant::MAX), Some(deadline));
    }
    deadline
}
