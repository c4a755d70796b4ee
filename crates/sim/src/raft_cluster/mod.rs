//! A cluster of bare Raft cores in virtual time, with a simulated network and disk latency.
//!
//! All of the paper's safety properties are checked after every step.

mod command;
mod course;
mod disk;
mod links;
mod machine;
mod nodes;
mod recording;
mod script;
pub mod speed;

use std::cell::Cell;
use std::collections::BTreeMap;
use std::time::Duration;

use kontiki_raft::{
    Config, HardState, Membership, Message, Output, Raft, Receipt, Recovered, Role, SnapshotMeta,
    WriteBatch, persist,
};
use kontiki_types::{GroupId, Incarnation, Index, Instant, LogId, Member, NodeId, ReplicaId, Term};

use crate::invariants::{
    Checked, CommitByMajority, ElectionSafety, LeaderAppendOnly, LeaderCompleteness, Leading,
    LogMatching, ReadIndex, StateMachineSafety, Violation, Votes,
};
use crate::network::{Network, Quality, Traffic};
use crate::observe::recording::Recording;
use crate::observe::{self, trace};
use crate::random::Random;
use crate::schedule::Schedule;
use crate::shadow_log::{Change, ShadowLog};
use command::Command;
use disk::Disk;
use links::Links;
use machine::{AppliedState, Machine, hash};
use nodes::Nodes;

type Core = Raft<Command>;
type Batch = (GroupId, WriteBatch<Command>);

const GROUP: GroupId = GroupId(1);

/// The configuration of a [`RaftCluster`].
#[derive(Clone, Debug)]
pub struct RaftClusterConfig {
    /// The number of nodes.
    pub nodes: u64,
    /// Raft timing and limits. `me` is set per node.
    pub raft: Config,
    /// The network's delays and fault rates.
    pub network: Quality,
    /// The minimum and maximum disk write latency. If it is zero, writes complete synchronously,
    /// without an event.
    pub disk: (Duration, Duration),
    /// The number of applied commands between log compactions.
    pub snapshot_every: Option<u64>,
    /// Whether to count the bytes sent, which requires encoding each message.
    pub count_bytes: bool,
}

impl RaftClusterConfig {
    /// Returns a configuration with the course suites' timing: at most ten heartbeats a second.
    pub fn course(nodes: u64) -> Self {
        let raft = Config {
            election_timeout: Duration::from_millis(400),
            heartbeat: Duration::from_millis(100),
            snapshot_chunk_bytes: 4096,
            ..Config::new(member(NodeId(0)))
        };
        Self {
            nodes,
            raft,
            network: Quality::good(),
            disk: (Duration::from_micros(50), Duration::from_micros(500)),
            snapshot_every: None,
            count_bytes: true,
        }
    }
}

fn member(node: NodeId) -> Member {
    Member::new(node, Incarnation(node.0 + 100), ReplicaId(1))
}

struct Node {
    me: Member,
    raft: Option<Core>,
    disk: Disk,
    machine: Machine,
    shadow_log: ShadowLog,
    waiting: Vec<Batch>,
    in_flight: Vec<Batch>,
    snapshot: Option<(SnapshotMeta, Vec<u8>)>,
    staged: Vec<u8>,
    /// Incremented by each crash, to invalidate pending events.
    generation: u64,
    timer: Instant,
    draining: bool,
    snapshots_installed: u64,
    /// The messages delivered to each peer, counted only under observation.
    sent: BTreeMap<NodeId, kontiki_raft::Traffic>,
    /// The role, term, commit index and last entry at the last check.
    last_checked: Cell<Option<(Role, Term, Index, LogId)>>,
}

enum Event {
    Deliver(Message<Command>),
    Written { node: NodeId, generation: u64 },
    Timer { node: NodeId, generation: u64 },
    Drain { node: NodeId, generation: u64 },
}

/// The nodes whose timers fire. A script holds timers back, to choose each candidate.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Timers {
    All,
    Only(NodeId),
    Held,
}

#[derive(Default)]
struct Invariants {
    election_safety: ElectionSafety,
    leader_append_only: LeaderAppendOnly,
    log_matching: LogMatching,
    leader_completeness: LeaderCompleteness,
    state_machine_safety: StateMachineSafety,
    commit_by_majority: CommitByMajority,
    read_index: ReadIndex,
    votes: Votes,
}

/// A simulated Raft group without the server around it.
pub struct RaftCluster {
    config: RaftClusterConfig,
    now: Instant,
    schedule: Schedule<Event>,
    links: Links,
    random: Random,
    nodes: Nodes<Node>,
    invariants: Invariants,
    violation: Option<Violation>,
    reads: BTreeMap<u64, Option<Index>>,
    next_read: u64,
    trace: Option<Vec<String>>,
    recording: Option<Recording>,
    timers: Timers,
    receipts: Vec<(GroupId, Receipt)>,
}

impl RaftCluster {
    /// Creates a cluster and starts all nodes.
    pub fn new(config: RaftClusterConfig, seed: u64) -> Self {
        let mut random = Random::new(seed);
        let network = Network::new(config.network.clone(), random.fork());
        let ids: Vec<NodeId> = (1..=config.nodes).map(NodeId).collect();
        let voters: Vec<Member> = ids.iter().copied().map(member).collect();
        let base = Recovered::<Command>::initial(Membership::new(voters, Vec::new())).base;
        let nodes = ids.iter().map(|&id| Node {
            me: member(id),
            raft: None,
            disk: Disk::new(base.clone()),
            machine: Machine::default(),
            shadow_log: ShadowLog::default(),
            waiting: Vec::new(),
            in_flight: Vec::new(),
            snapshot: None,
            staged: Vec::new(),
            generation: 0,
            timer: Instant::MAX,
            draining: false,
            snapshots_installed: 0,
            sent: BTreeMap::new(),
            last_checked: Cell::new(None),
        });
        let mut cluster = Self {
            now: observe::START,
            schedule: Schedule::default(),
            links: Links::new(network, config.count_bytes),
            random,
            nodes: Nodes::new(nodes),
            invariants: Invariants::default(),
            violation: None,
            reads: BTreeMap::new(),
            next_read: 1,
            trace: observe::requested_trace(),
            recording: None,
            timers: Timers::All,
            receipts: Vec::new(),
            config,
        };
        for id in ids {
            cluster.restart(id);
        }
        cluster.recording = observe::requested_recording();
        cluster
    }

    /// Starts recording a trace of messages and state changes.
    pub fn keep_trace(&mut self) {
        self.trace = Some(Vec::new());
    }

    /// Returns the recorded trace.
    pub fn trace(&self) -> &[String] {
        self.trace.as_deref().unwrap_or_default()
    }

    /// Returns the current virtual time.
    pub fn now(&self) -> Instant {
        self.now
    }

    /// Returns the random number generator, for use by scenarios.
    pub fn random(&mut self) -> &mut Random {
        &mut self.random
    }

    /// Returns the network, for use by scenarios.
    pub fn network(&mut self) -> &mut Network {
        &mut self.links.network
    }

    /// Returns the cumulative traffic counters.
    pub fn traffic(&self) -> Traffic {
        self.links.network.traffic()
    }

    /// Returns the ids of all nodes.
    pub fn node_ids(&self) -> Vec<NodeId> {
        self.nodes.ids().collect()
    }

    /// Returns whether a node is running.
    pub fn is_running(&self, node: NodeId) -> bool {
        self.nodes[&node].raft.is_some()
    }

    /// Returns the role and term of a running node.
    pub fn role(&self, node: NodeId) -> Option<(Role, Term)> {
        self.nodes[&node].raft.as_ref().map(|raft| (raft.role(), raft.term()))
    }

    /// Returns the number of snapshots that a node has installed.
    pub fn snapshots_installed(&self, node: NodeId) -> u64 {
        self.nodes[&node].snapshots_installed
    }

    /// Returns the size of a node's live log on disk, in bytes.
    pub fn log_bytes(&self, node: NodeId) -> usize {
        self.nodes[&node].disk.bytes()
    }

    /// Drops all messages to and from a node.
    pub fn disconnect(&mut self, node: NodeId) {
        if self.links.disconnected.insert(node) {
            self.log_trace(|| format!("n{node} disconnected"));
        }
    }

    /// Reconnects a node.
    pub fn connect(&mut self, node: NodeId) {
        if self.links.disconnected.remove(&node) {
            self.log_trace(|| format!("n{node} reconnected"));
        }
    }

    /// Returns whether a node is connected.
    pub fn is_connected(&self, node: NodeId) -> bool {
        self.links.is_connected(node)
    }

    /// Disables syncs on all disks, as an injected bug.
    pub fn disable_sync(&mut self) {
        for node in self.nodes.values_mut() {
            node.disk.disable_sync();
        }
    }

    /// Crashes a node. A random prefix of its in-flight writes becomes durable, and the rest is
    /// lost.
    pub fn crash(&mut self, id: NodeId) {
        self.log_trace(|| format!("n{id} crashed"));
        let Some(node) = self.nodes.get_mut(&id) else { return };
        node.generation += 1;
        node.raft = None;
        let survivors = self.random.below(node.in_flight.len() as u64 + 1) as usize;
        node.in_flight.truncate(survivors);
        let Ok(()) = persist(&mut node.disk, &mut node.in_flight, &mut Vec::new());
        node.machine.on_log_base(node.disk.base_id().index);
        node.disk.crash();
        node.machine.crash();
        node.waiting.clear();
        node.snapshot = None;
        node.staged.clear();
        node.timer = Instant::MAX;
        node.draining = false;
        node.last_checked.set(None);
        self.invariants.commit_by_majority.stops(member(id));
        self.invariants.leader_append_only.stops(member(id));
    }

    /// Restarts a node from its disk, crashing it first if it is running.
    pub fn restart(&mut self, id: NodeId) {
        if self.is_running(id) {
            self.crash(id);
        }
        self.log_trace(|| format!("n{id} started"));
        let Some(node) = self.nodes.get_mut(&id) else { return };
        let recovered = node.disk.recovered(node.machine.flushed.index);
        node.shadow_log = ShadowLog::from_recovered(&recovered);
        let config = Config { me: node.me, ..self.config.raft.clone() };
        match Raft::new(config, recovered, self.random.number(), self.now) {
            Ok(raft) => node.raft = Some(raft),
            Err(error) => {
                let violation = Violation::new("A replica restarts", format!("{id}: {error}"));
                self.violation.get_or_insert(violation);
            }
        }
        self.drain(id);
    }

    /// Proposes a command at a node, or returns `None` if it is rejected. Proposals made at the
    /// same instant are batched.
    pub fn propose(&mut self, id: NodeId, command: &[u8]) -> Option<LogId> {
        let now = self.now;
        let node = self.nodes.get_mut(&id)?;
        let proposed = node.raft.as_mut()?.propose(now, command.into()).ok()?;
        if !node.draining {
            node.draining = true;
            self.schedule.add(now, Event::Drain { node: id, generation: node.generation });
        }
        Some(proposed)
    }

    /// Proposes a command without batching.
    pub fn propose_unbatched(&mut self, id: NodeId, command: &[u8]) -> Option<LogId> {
        let now = self.now;
        let raft = self.nodes.get_mut(&id)?.raft.as_mut()?;
        let proposed = raft.propose(now, command.into()).ok()?;
        self.drain(id);
        Some(proposed)
    }

    /// Requests a linearizable read at a node. Returns `false` if it is rejected.
    pub fn read(&mut self, id: NodeId) -> bool {
        let (now, token) = (self.now, self.next_read);
        let committed = self.invariants.commit_by_majority.highest();
        let Some(raft) = self.nodes.get_mut(&id).and_then(|node| node.raft.as_mut()) else {
            return false;
        };
        if raft.read(now, token).is_err() {
            return false;
        }
        self.next_read += 1;
        self.invariants.read_index.asked(token, committed);
        self.drain(id);
        true
    }

    /// Returns the numbers of confirmed and failed reads.
    pub fn reads(&self) -> (usize, usize) {
        let confirmed = self.reads.values().filter(|index| index.is_some()).count();
        (confirmed, self.reads.len() - confirmed)
    }

    /// Runs the simulation for `time`.
    ///
    /// # Errors
    /// A property is violated.
    pub fn run(&mut self, time: Duration) -> Checked {
        self.run_until(self.now + time, |_| false).map(|_| ())
    }

    /// Runs the simulation until `condition` holds or time `end`. Returns whether `condition` held.
    ///
    /// # Errors
    /// A property is violated.
    pub fn run_until(
        &mut self,
        end: Instant,
        mut condition: impl FnMut(&Self) -> bool,
    ) -> Result<bool, Violation> {
        loop {
            if self.violation.is_some() {
                return self.violation.take().map_or(Ok(false), Err);
            }
            if condition(self) {
                return Ok(true);
            }
            let Some((at, event)) = self.schedule.pop(end) else { break };
            self.now = self.now.max(at);
            self.handle_event(event);
            if self.recording.is_some() {
                self.record();
            }
        }
        self.now = end;
        Ok(false)
    }

    fn log_trace(&mut self, line: impl FnOnce() -> String) {
        if let Some(lines) = &mut self.trace {
            lines.push(trace::line(self.now, &line()));
        }
    }

    #[inline(always)]
    fn handle_event(&mut self, event: Event) {
        let now = self.now;
        match event {
            Event::Deliver(message) => {
                if !self.links.can_deliver(&message) {
                    return;
                }
                if self.trace.is_some() || self.recording.is_some() {
                    self.observe_delivery(&message);
                }
                let to = message.to.node;
                if let Some(raft) = self.nodes.get_mut(&to).and_then(|node| node.raft.as_mut()) {
                    raft.receive(now, message);
                    self.drain(to);
                }
            }
            Event::Written { node, generation } => {
                if self.nodes.get(&node).is_some_and(|node| node.generation == generation) {
                    self.complete_writes(node);
                    self.drain(node);
                }
            }
            Event::Timer { node: id, generation } => {
                let Some(node) =
                    self.nodes.get_mut(&id).filter(|node| node.generation == generation)
                else {
                    return;
                };
                if node.timer > now {
                    return;
                }
                node.timer = Instant::MAX;
                if let Some(raft) = &mut node.raft
                    && (self.timers == Timers::All || self.timers == Timers::Only(id))
                {
                    raft.tick(now);
                    self.drain(id);
                }
            }
            Event::Drain { node: id, generation } => {
                if let Some(node) =
                    self.nodes.get_mut(&id).filter(|node| node.generation == generation)
                {
                    node.draining = false;
                    self.drain(id);
                }
            }
        }
    }

    /// Completes a node's in-flight disk writes.
    fn complete_writes(&mut self, id: NodeId) {
        let now = self.now;
        let Some(node) = self.nodes.get_mut(&id) else { return };
        for HardState { term, vote } in
            node.in_flight.iter().filter_map(|(_, batch)| batch.hard_state())
        {
            let voted = vote
                .map_or(Ok(()), |candidate| self.invariants.votes.votes(node.me, term, candidate));
            if let Err(violation) = voted {
                self.violation.get_or_insert(violation);
            }
        }
        let Ok(()) = persist(&mut node.disk, &mut node.in_flight, &mut self.receipts);
        node.machine.on_log_base(node.disk.base_id().index);
        if let Some(raft) = &mut node.raft {
            for (_, receipt) in self.receipts.drain(..) {
                raft.persisted(now, receipt);
            }
        }
        self.receipts.clear();
    }

    /// Starts writing the queued batches. Returns whether the write completed synchronously.
    fn write(&mut self, id: NodeId) -> bool {
        let Some(node) = self.nodes.get_mut(&id) else { return false };
        if node.waiting.is_empty() || !node.in_flight.is_empty() {
            return false;
        }
        std::mem::swap(&mut node.in_flight, &mut node.waiting);
        if self.config.disk.1.is_zero() {
            self.complete_writes(id);
            return true;
        }
        let event = Event::Written { node: id, generation: node.generation };
        let delay = self.random.time(self.config.disk.0, self.config.disk.1);
        self.schedule.add(self.now + delay, event);
        false
    }

    /// Executes a replica's pending outputs, and checks all properties before any of its writes
    /// reach the disk.
    fn drain(&mut self, id: NodeId) {
        loop {
            if let Err(violation) = self.execute_all(id).and_then(|()| self.check(id)) {
                self.violation.get_or_insert(violation);
            }
            if !self.write(id) {
                break;
            }
        }
        let now = self.now;
        let Some(node) = self.nodes.get_mut(&id) else { return };
        let Some(raft) = &node.raft else { return };
        // Set a timer only for an earlier deadline. One that fires too early reschedules itself.
        if let Some(deadline) = raft.next_deadline_before(node.timer) {
            let deadline = deadline.max(now + Duration::from_micros(1));
            node.timer = deadline;
            self.schedule.add(deadline, Event::Timer { node: id, generation: node.generation });
        }
    }

    fn execute_all(&mut self, id: NodeId) -> Checked {
        let now = self.now;
        loop {
            let Some(node) = self.nodes.get_mut(&id) else { return Ok(()) };
            let Some(raft) = &mut node.raft else { return Ok(()) };
            let other = loop {
                match raft.poll(now) {
                    None => return Ok(()),
                    Some(Output::Send(message)) => {
                        self.links.send(now, message, &mut self.schedule);
                    }
                    Some(Output::Write(batch)) => {
                        if let Some(lines) = &mut self.trace
                            && let Some(from) = batch.truncate_from()
                        {
                            lines.push(trace::line(now, &trace::truncation(id, from)));
                        }
                        let change = Change::from_batch(&batch, machine::content);
                        node.shadow_log
                            .apply_checked(&change, &mut self.invariants.log_matching)?;
                        node.waiting.push((GROUP, batch));
                    }
                    Some(Output::Apply(entries)) => {
                        node.machine.apply(&entries, &mut self.invariants.state_machine_safety)?;
                        raft.applied(now, node.machine.state.index);
                        if let Some(upto) = node.machine.flush_every(self.config.snapshot_every) {
                            raft.compact(upto);
                        }
                    }
                    Some(output) => break output,
                }
            };
            self.execute(id, other)?;
        }
    }

    /// Executes the less frequent outputs, off the hot path.
    fn execute(&mut self, id: NodeId, output: Output<Command>) -> Checked {
        let now = self.now;
        let Some(node) = self.nodes.get_mut(&id) else { return Ok(()) };
        let Some(raft) = node.raft.as_mut() else { return Ok(()) };
        match output {
            Output::ReadReady { token, index } => {
                self.reads.insert(token, Some(index));
                self.invariants.read_index.check_ready(token, index)?;
            }
            Output::ReadFailed { token } => {
                self.reads.insert(token, None);
                self.invariants.read_index.failed(token);
            }
            Output::Role { role, term, leader } => {
                let me = node.me;
                self.log_trace(|| trace::role(id, role, term, leader));
                if role == Role::Leader {
                    self.invariants.election_safety.leads(me, term)?;
                    if let Some(raft) = self.nodes.get(&id).and_then(|node| node.raft.as_ref()) {
                        self.invariants.votes.leads(me, term, raft.membership())?;
                    }
                }
            }
            Output::ReadEntries { to, from, max } => {
                raft.entries_read(now, to, from, node.disk.read(from, max));
            }
            Output::BuildSnapshot => Self::build_snapshot(node, now),
            Output::ReadChunk { to, meta, offset, max } => {
                let data = match &node.snapshot {
                    Some((current, bytes)) if current.is_same(&meta) => {
                        let from = (offset as usize).min(bytes.len());
                        bytes[from..bytes.len().min(from + max)].to_vec()
                    }
                    _ => Vec::new(),
                };
                raft.chunk_read(now, to, &meta, offset, data);
            }
            Output::WriteChunk { meta, offset, data } => {
                node.staged.truncate(offset as usize);
                node.staged.extend_from_slice(&data);
                raft.chunk_written(now, &meta, node.staged.len() as u64);
            }
            Output::InstallSnapshot(meta) => {
                let state = Some(&node.staged)
                    .filter(|staged| hash(staged) == meta.hash)
                    .and_then(|staged| AppliedState::from_bytes(staged))
                    .filter(|state| state.index == meta.id.index);
                let Some(state) = state else {
                    let message = format!("{id} cannot read snapshot {}", meta.id);
                    return Err(Violation::new("Snapshots arrive intact", message));
                };
                let safety = &mut self.invariants.state_machine_safety;
                safety.has_state(state.index, state.hash)?;
                node.machine.install(state);
                node.snapshots_installed += 1;
                raft.snapshot_installed(now, &meta, true);
                self.log_trace(|| format!("n{id} installed snapshot {}", meta.id));
            }
            Output::Removed | Output::Faulted | Output::Mismatch { .. } => {}
            Output::Send(_) | Output::Write(_) | Output::Apply(_) => unreachable!("done above"),
        }
        Ok(())
    }

    fn build_snapshot(node: &mut Node, now: Instant) {
        let Some(raft) = node.raft.as_mut() else { return };
        let index = node.machine.state.index;
        let base = raft.membership_at(index).zip(raft.term_at(index));
        let Some(((membership_id, membership), term)) = base else {
            return raft.snapshot_built(now, None);
        };
        let bytes = node.machine.state.to_bytes();
        let meta = SnapshotMeta {
            id: LogId::new(term, index),
            membership: membership.clone(),
            membership_id,
            bytes: bytes.len() as u64,
            hash: hash(&bytes),
        };
        node.snapshot = Some((meta.clone(), bytes));
        raft.snapshot_built(now, Some(meta));
    }

    fn check(&mut self, id: NodeId) -> Checked {
        let Some(node) = self.nodes.get(&id) else { return Ok(()) };
        let Some(raft) = &node.raft else { return Ok(()) };
        let (me, term, commit) = (node.me, raft.term(), raft.commit());
        // The properties below depend only on these four values.
        let observed = (raft.role(), term, commit, node.shadow_log.last());
        let before = node.last_checked.get();
        if before == Some(observed) {
            return Ok(());
        }
        node.last_checked.set(Some(observed));
        let invariants = &mut self.invariants;
        let is_leader = raft.role() == Role::Leader;
        if is_leader {
            let view = &node.shadow_log;
            invariants.leader_append_only.leads(me, term, view.last(), |at| view.term_at(at))?;
            invariants.leader_completeness.leads(
                me,
                term,
                || view.first(),
                |at| raft.term_at(at),
            )?;
        } else if before.is_none_or(|(role, ..)| role == Role::Leader) {
            invariants.leader_append_only.stops(me);
        }
        if before.is_some_and(|(_, _, previous_commit, _)| previous_commit == commit) {
            return Ok(());
        }
        let highest = invariants.commit_by_majority.highest();
        let leading = is_leader.then(|| Leading { term, membership: raft.membership() });
        let nodes = &self.nodes;
        let is_durable = |member: Member, id: LogId| {
            nodes.get(&member.node).is_some_and(|node| node.me == member && node.disk.contains(id))
        };
        invariants.commit_by_majority.check_commit(
            me,
            commit,
            leading,
            |at| raft.term_at(at),
            is_durable,
        )?;
        for index in highest.0 + 1..=commit.0 {
            if let Some(entry_term) = raft.term_at(Index(index)) {
                invariants
                    .leader_completeness
                    .commits(LogId::new(entry_term, Index(index)), term)?;
            }
        }
        if commit > highest {
            self.log_trace(|| trace::commit(id, commit));
        }
        Ok(())
    }
}
