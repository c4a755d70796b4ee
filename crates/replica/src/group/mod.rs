//! The local replica of a group: the Raft core and the requests waiting on it.
//!
//! A write is *pending* at its gateway until that node has applied it, so replicas never send each
//! other results. The gateway forwards the write to the leader, and again to each new leader, with
//! the same (client, seq). That makes duplicates harmless (rule "exactly once"). A read waits for a
//! read index, and then for the state machine to reach it.
//!
//! If the group does not serve a request's slot, the request has no effect, and is returned to the
//! router ([`crate::routed_request`]).

mod admission;
mod coordinator;
mod eviction;
mod expiry;
mod handoff;
mod lag;
mod leader;
mod membership;
mod outbox;
mod participants;
mod publications;
mod reads;
mod release_0_6;
mod replay;
mod retention;
mod staging;
mod throttle;
mod write_table;
mod writes;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use kontiki_commands::Checked;
use kontiki_raft::{EntryData, Output, Raft, Receipt, Role, Status, Traffic};
use kontiki_routing::{
    Caller, Failure, GroupPlacement, PendingRead, RequestBody, Response, Target,
};
use kontiki_shard::{Configuration, GroupRef, SlotSet};
use kontiki_types::injection::{InjectedBug, injected, is_handover_broken};
use kontiki_types::{
    ClusterVersion, GroupId, Index, Instant, LogId, LogTime, Member, NodeId, Slot, Term,
};

use crate::blocking::WaitQueues;
use crate::clock::{GroupClock, WallClocks};
use crate::effect::Effect;
use crate::event_feed::Readers;
use crate::health::ClusterHealth;
use crate::peer::{Frames, Notice};
use crate::placement::generation_of;
use crate::routed_request::{ReturnReason, Returned, Routed};
use crate::txn::contention::Contention;
use crate::txn::messages::TxnOutput;
use eviction::Eviction;
use lag::Lag;
use leader::Leader;
use membership::Changes;
use outbox::Outbox;
use publications::Publications;
use reads::Reads;
use release_0_6::ProposerDelivery;
use replay::Replay;
use retention::Retention;
use throttle::Throttle;
use writes::{PendingWrite, Writes};

pub(crate) use coordinator::{QUEUED_MAX, SCRIPT_TIMEOUT};
pub(crate) use retention::{LOG_PARTS, LogRetention};
pub use writes::required_version;
pub(crate) use writes::{
    BYTES_PER_RETRY_EXTENSION, is_valid_write, retry_weight, staging_time, transfer_time,
};

/// Timeouts and limits for a node's groups.
#[derive(Clone, Debug)]
pub struct GroupConfig {
    /// Maximum time that a caller waits. Default 5 s.
    pub request_timeout: Duration,
    /// Time after which an unanswered write is resent to the leader. Default 400 ms.
    pub retry_after: Duration,
    /// Interval between checks of waiting requests, while there are any. Default 20 ms.
    pub retry_interval: Duration,
    /// Maximum number of waiting requests; further ones are rejected. Default 65,536.
    pub waiting_max: usize,
    /// Interval at which a node gossips its addresses, which also gives its peers a wall clock
    /// sample. Default 500 ms.
    pub info_interval: Duration,
    /// Maximum interval between frames from a node that leads quiescent groups to their other
    /// nodes. Default 50 ms, a third of the election timeout.
    pub alive_interval: Duration,
    /// Time without a frame from a node after which the quiescent groups that it leads wake up.
    /// They campaign within another election timeout. Default 150 ms, the election timeout.
    pub silent_after: Duration,
    /// Interval between consistency checks, which visit the locally led groups round-robin. Each
    /// check compares part of the state as of one entry, and skips groups without new writes. Zero,
    /// the default here, disables them; the server's default is 1 s.
    pub check_interval: Duration,
    /// Bytes of log retained for lagging followers, over all groups of the node. Default 256 MiB.
    pub log_keep_bytes: u64,
    /// Whether the setting `cross-slot` allows transactions across groups. Default true.
    pub may_span: bool,
}

impl Default for GroupConfig {
    fn default() -> Self {
        Self {
            request_timeout: Duration::from_secs(5),
            retry_after: Duration::from_millis(400),
            retry_interval: Duration::from_millis(20),
            waiting_max: 1 << 16,
            info_interval: Duration::from_millis(500),
            alive_interval: Duration::from_millis(50),
            silent_after: Duration::from_millis(150),
            check_interval: Duration::ZERO,
            log_keep_bytes: 256 << 20,
            may_span: true,
        }
    }
}

/// Lag, in entries, above which a replica forwards requests, since other nodes would answer sooner.
const LAG_ENTRIES_MAX: u64 = 1024;

/// The status of a replica, for operators.
#[derive(Clone, Debug)]
pub struct GroupStatus {
    /// The group.
    pub group: GroupId,
    /// The status of the Raft core.
    pub raft: Status,
    /// The local estimate of log time.
    pub log_time: LogTime,
    /// Number of local callers' writes that are not yet applied.
    pub pending_writes: usize,
    /// Number of local callers' reads that are waiting.
    pub waiting_reads: usize,
    /// Number of writes that were throttled for a migration or a compaction.
    pub held_writes: u64,
}

/// The node-level state that a group's methods borrow.
pub(crate) struct GroupContext<'a> {
    pub(crate) config: &'a GroupConfig,
    pub(crate) now: Instant,
    /// This node's wall clock.
    pub(crate) wall: LogTime,
    pub(crate) id: NodeId,
    pub(crate) clocks: &'a WallClocks,
    pub(crate) health: &'a ClusterHealth,
    pub(crate) frames: &'a mut Frames,
    pub(crate) effects: &'a mut Vec<Effect>,
    /// The newest known configuration, or `None` if the store is not sharded.
    pub(crate) configuration: Option<&'a Configuration>,
    /// The size of the chunks in which a transaction's payload is staged.
    pub(crate) chunk_bytes: usize,
    pub(crate) wait_queues: &'a WaitQueues,
    /// The requests and messages of coordinators.
    pub(crate) txn_outputs: &'a mut VecDeque<TxnOutput>,
    pub(crate) contention: &'a mut Contention,
    pub(crate) has_tracking_clients: bool,
    /// The peers with such clients.
    pub(crate) tracking_peers: &'a [NodeId],
    /// The peers with subscribers.
    pub(crate) event_readers: &'a Readers,
    /// Whether reads are disk-bound, and worth prefetching.
    pub(crate) reads_are_slow: bool,
    /// Whether the store exceeds `maxmemory` and cannot evict.
    pub(crate) is_store_full: bool,
    /// Groups whose leader or voters have changed.
    pub(crate) leader_changes: &'a mut Vec<GroupId>,
    /// Groups that are buffering committed entries, each with its deadline for applying them.
    pub(crate) lagging: &'a mut VecDeque<(Instant, GroupId)>,
    /// Requests returned to the router.
    pub(crate) returned: &'a mut VecDeque<Returned>,
    /// Answers for internal callers.
    pub(crate) internal_answers: &'a mut VecDeque<(Caller, Response)>,
}

impl GroupContext<'_> {
    /// Answers an internal or external caller.
    pub(crate) fn answer(&mut self, caller: Caller, answer: Response) {
        if caller.is_internal() {
            self.internal_answers.push_back((caller, answer));
        } else {
            self.effects.push(Effect::Answer { caller, answer });
        }
    }

    pub(crate) fn fail(&mut self, caller: Caller, failure: Failure) {
        self.answer(caller, Response::Failed(failure));
    }
}

/// The state machine as of the last entry that the apply stage has reported.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AppliedState {
    pub(crate) applied: LogId,
    pub(crate) cluster_version: ClusterVersion,
    /// The earliest key expiry, in log time.
    pub(crate) next_due: Option<LogTime>,
    /// The local result of the last consistency check.
    pub(crate) checked: Option<Checked>,
}

/// A local replica, with its pending requests and timers.
pub(crate) struct Group {
    id: GroupId,
    me: Member,

    // Consensus. The role, the term and the leader are as of the Raft core's last output.
    raft: Raft<Bytes>,
    role: Role,
    term: Term,
    leader: Option<Member>,
    /// The nodes whose clocks determine log time. May briefly lag the Raft configuration.
    voters: Vec<NodeId>,
    clock: GroupClock,
    changes: Changes,
    retention: Retention,
    /// The messages sent to each peer.
    traffic: Vec<(NodeId, Traffic)>,

    // Committed entries.
    lag: Lag,
    state: AppliedState,
    outbox: Outbox,
    /// See [`Group::record_participants`].
    participants: BTreeMap<Index, Vec<GroupId>>,
    publications: Publications,
    release_0_6: ProposerDelivery,

    // Requests.
    writes: Writes,
    reads: Reads,
    /// Invariant: idle unless this replica leads.
    leading: Leader,
    throttle: Throttle,
    eviction: Eviction,
    /// Time of the next check of waiting requests.
    retry_at: Instant,

    /// Whether the node is still starting; see [`Group::set_starting`].
    is_starting: bool,
    replay: Replay,
    /// Whether the node is sick, so that a follower forwards its requests.
    is_bypassed: bool,
    /// This group's entries in the node-level indexes.
    pub(crate) scheduled: Scheduled,
}

/// The local replica's role in a quiescent group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Quiescence {
    /// Leader, with the nodes that host the other replicas.
    Leading(Vec<NodeId>),
    /// Follower of a leader on the given node.
    Following(NodeId),
}

/// The values under which a group is registered in the node's timers, failure detector and write
/// count.
#[derive(Debug)]
pub(crate) struct Scheduled {
    pub(crate) deadline: Instant,
    pub(crate) quiescence: Option<Quiescence>,
    pub(crate) pending_writes: usize,
}

impl Default for Scheduled {
    fn default() -> Self {
        Self { deadline: Instant::MAX, quiescence: None, pending_writes: 0 }
    }
}

impl Group {
    pub(crate) fn new(
        id: GroupId,
        me: Member,
        raft: Raft<Bytes>,
        state: AppliedState,
        clock: GroupClock,
        log_keep_bytes: u64,
    ) -> Self {
        let replay = Replay::new(state.applied.index, raft.last().index);
        let mut group = Self {
            id,
            me,
            publications: Publications::new(raft.last().index),
            release_0_6: ProposerDelivery::default(),
            raft,
            role: Role::Follower,
            term: Term(0),
            leader: None,
            voters: Vec::new(),
            clock,
            changes: Changes::default(),
            // A freshly opened state was read from the state engine, so it is durable.
            retention: Retention::new(log_keep_bytes, state.applied.index),
            traffic: Vec::new(),
            lag: Lag::after(state.applied.index),
            state,
            outbox: Outbox::default(),
            participants: BTreeMap::new(),
            writes: Writes::default(),
            reads: Reads::default(),
            leading: Leader::default(),
            throttle: Throttle::default(),
            eviction: Eviction::default(),
            retry_at: Instant::MAX,
            is_starting: false,
            replay,
            is_bypassed: false,
            scheduled: Scheduled::default(),
        };
        group.refresh_voters();
        group
    }

    pub(crate) fn raft(&mut self) -> &mut Raft<Bytes> {
        &mut self.raft
    }

    pub(crate) fn consensus(&self) -> &Raft<Bytes> {
        &self.raft
    }

    pub(crate) fn member(&self) -> Member {
        self.me
    }

    /// Returns the group's id and generation.
    pub(crate) fn group_ref(&self) -> GroupRef {
        GroupRef { id: self.id, joined: generation_of(self.me.replica) }
    }

    pub(crate) fn is_removed(&self) -> bool {
        self.role == Role::Removed
    }

    /// Returns whether another replica would answer sooner: this one is not a voter yet, its log
    /// lags the leader's, or the node is sick, or is starting and still replays its log.
    pub(crate) fn is_behind(&self) -> bool {
        let is_voter = || self.raft.membership().is_voter(self.me);
        !self.is_leader()
            && (self.is_bypassed
                || !is_voter()
                || self.raft.commit_lag() > LAG_ENTRIES_MAX
                || self.is_replaying())
    }

    /// Returns whether the node is starting, and this replica of a group with a leader has yet to
    /// apply its log.
    pub(crate) fn is_replaying(&self) -> bool {
        let applied = self.state.applied.index;
        self.is_starting
            && self.raft.leader().is_some()
            && (self.replay.is_pending(applied)
                || applied.0 + LAG_ENTRIES_MAX < self.raft.last().index.0)
    }

    /// Advances the catch-up rounds. Returns whether the replica has applied more of its backlog.
    pub(crate) fn poll_replay(&mut self, now: Instant) -> bool {
        let committed = Index(self.raft.commit().0.saturating_add(self.raft.commit_lag()));
        let end = committed.max(self.raft.last().index);
        self.replay.poll(now, self.state.applied.index, end, self.raft.leader().is_some())
    }

    /// Returns whether the replica has a leader, possibly itself, and has caught up.
    pub(crate) fn is_caught_up_with_leader(&self) -> bool {
        let has_replayed = self.replay.is_done() && !self.is_replaying();
        self.is_removed() || self.raft.leader().is_some() && has_replayed && !self.is_behind()
    }

    /// Returns the index of the last applied entry.
    pub(crate) fn applied_index(&self) -> Index {
        self.state.applied.index
    }

    /// Sets whether the node is still starting.
    pub(crate) fn set_starting(&mut self, is_starting: bool) {
        self.is_starting = is_starting;
    }

    pub(crate) fn set_bypassed(&mut self, is_bypassed: bool) {
        self.is_bypassed = is_bypassed;
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.role == Role::Leader
    }

    /// Returns the number of local callers' writes that are not applied yet. The leader's transactions
    /// count as one, since they too wait for entries to be applied.
    pub(crate) fn pending_writes(&self) -> usize {
        self.writes.len().max(usize::from(self.leading.has_transactions()))
    }

    pub(crate) fn leader(&self) -> Option<Member> {
        self.leader
    }

    /// Accepts a read or a write.
    pub(crate) fn submit(&mut self, routed: Routed, node: &mut GroupContext<'_>) {
        let Routed { caller, to, request: body, deadline, attempts } = routed;
        match body {
            RequestBody::Read(read) => {
                self.read_after_handoffs(PendingRead { caller, read, to, deadline }, node);
            }
            RequestBody::Write(write) => {
                let pending = PendingWrite::new(caller, to, write.proposal, deadline, attempts);
                self.write((write.client, write.seq), pending, node);
            }
        }
    }

    /// Returns whether any read or write is waiting.
    pub(crate) fn has_requests(&self) -> bool {
        self.writes.len() > 0 || self.reads.len() > 0 || !self.reads.held.is_empty()
    }

    /// Returns to the router the requests for slots that the group no longer owns.
    pub(crate) fn return_moved_requests(
        &mut self,
        mut owns: impl FnMut(Slot) -> bool,
        node: &mut GroupContext<'_>,
    ) {
        self.release_held_reads(Instant::MAX, node);
        let mut has_moved = |to| matches!(to, Target::Slot(slot) if !owns(slot));
        self.return_writes(ReturnReason::Moved, &mut has_moved, node);
        self.return_reads(ReturnReason::Moved, &mut has_moved, node);
    }

    /// Returns the group's leader and voters, for the routing table.
    pub(crate) fn placement(&self) -> GroupPlacement {
        GroupPlacement { leader: self.leader.map(|leader| leader.node), nodes: self.voters.clone() }
    }

    /// Returns the estimated current log time.
    pub(crate) fn log_time(&self, now: Instant) -> LogTime {
        self.clock.estimate(now)
    }

    /// Moves the estimate of log time forward to `time`, which another group has reached.
    pub(crate) fn follow_log_time(&mut self, now: Instant, time: LogTime) {
        if time > self.clock.estimate(now) {
            self.clock.advance(now, time);
        }
    }

    /// Throttles writes to migrating slots. Has an effect only on the leader.
    pub(crate) fn throttle(&mut self, slots: SlotSet, key_bytes_min: u64, now: Instant) {
        self.throttle.begin(slots, key_bytes_min, now);
    }

    pub(crate) fn limit_write_rate(&mut self, bytes_per_second: u64, excess: u64, now: Instant) {
        self.throttle.limit_rate(bytes_per_second, excess, now);
    }

    /// Returns the timestamp for an entry proposed now.
    pub(crate) fn next_timestamp(
        &mut self,
        now: Instant,
        wall: LogTime,
        me: NodeId,
        clocks: &WallClocks,
    ) -> LogTime {
        self.clock.next_timestamp(now, clocks, me, wall, self.voters.iter().copied())
    }

    /// Estimates the leader's current timestamp from the locally sampled clocks. The applied log
    /// time is no guide on a replica that has been offline.
    pub(crate) fn estimate_timestamp(&self, node: &GroupContext<'_>) -> LogTime {
        let voters = self.voters.iter().copied();
        self.clock.clone().next_timestamp(node.now, node.clocks, node.id, node.wall, voters)
    }

    pub(crate) fn status(&self, now: Instant) -> GroupStatus {
        GroupStatus {
            group: self.id,
            raft: self.raft.status(),
            log_time: self.clock.estimate(now),
            pending_writes: self.writes.len(),
            waiting_reads: self.reads.len(),
            held_writes: self.throttle.deferred_count(),
        }
    }

    /// Returns the term as of the last role change.
    pub(crate) fn term(&self) -> Term {
        self.term
    }

    fn refresh_voters(&mut self) {
        let status = self.raft.status();
        self.voters = status.membership.voters.iter().map(|voter| voter.node).collect();
    }

    /// Returns the cluster version as of the last applied entry.
    pub(crate) fn cluster_version(&self) -> ClusterVersion {
        self.state.cluster_version
    }

    /// Returns whether the group admits requests. A new group, and one that an old release has left,
    /// must first apply the upgrade that its leader proposes.
    #[inline]
    pub(crate) fn is_served(&self) -> bool {
        self.state.cluster_version >= ClusterVersion::OLDEST_SERVED
    }

    /// Records an applied cluster version upgrade.
    pub(crate) fn set_cluster_version(&mut self, version: ClusterVersion) {
        debug_assert!(
            version >= self.state.cluster_version,
            "group {} falls back to cluster version {version}",
            self.id
        );
        self.state.cluster_version = version;
    }

    /// Handles a durable log batch. Returns whether the Raft core has new output.
    pub(crate) fn persisted(&mut self, now: Instant, receipt: Receipt) -> bool {
        self.raft.persisted(now, receipt);
        self.raft.has_output()
    }

    /// Records that the apply stage has reached `applied`. Returns whether the group's timer may
    /// need to be reset.
    pub(crate) fn applied(
        &mut self,
        now: Instant,
        applied: LogId,
        log_time: LogTime,
        next_due: Option<LogTime>,
    ) -> bool {
        assert!(
            applied.index >= self.state.applied.index || is_handover_broken(),
            "group {}: the apply stage reported entry {} after entry {}",
            self.id,
            applied.index,
            self.state.applied.index,
        );
        debug_assert!(
            applied.index <= self.lag.last_emitted,
            "group {} has applied entry {}, which was never emitted",
            self.id,
            applied.index
        );
        self.state.applied = applied;
        self.clock.advance(now, log_time);
        let has_backlog = next_due.is_some_and(|due| due <= log_time);
        let needs_timer_reset = self.leading.ticks.applied(now, applied.index, has_backlog)
            || self.state.next_due != next_due;
        self.state.next_due = next_due;
        self.raft.applied(now, applied.index);
        if injected(InjectedBug::LogPurgedTooFar) {
            self.engine_persisted(applied);
        }
        needs_timer_reset
    }

    /// Fires the expired timers.
    pub(crate) fn tick(&mut self, node: &mut GroupContext<'_>) {
        if self.raft.next_deadline() <= node.now {
            self.raft.tick(node.now);
        }
        if self.retry_at <= node.now {
            self.retry_at = Instant::MAX;
            self.release_throttled(node);
            self.retry_writes(node);
            self.expire_reads(node);
            self.drive_change(node);
            self.tick_transactions(node);
        }
        self.scan_if_due(node);
        self.tick_log_time(node);
    }

    /// Proposes a tick on the leader when a key has expired, so that log time advances without
    /// writes (rule "log time").
    fn tick_log_time(&mut self, node: &mut GroupContext<'_>) {
        let due =
            |group: &Self| group.state.next_due.is_some_and(|due| group.log_time(node.now) >= due);
        let may_propose =
            self.leading.ticks.earliest() <= node.now && !self.leading.locks.suspends_expiry();
        if self.role == Role::Leader && may_propose && due(self) {
            self.propose_tick(node);
        }
    }

    /// Returns when [`Group::tick`] next has work to do.
    pub(crate) fn next_deadline(&self, now: Instant) -> Instant {
        self.raft.next_deadline().min(self.own_deadline(now))
    }

    /// Returns whether a timer set for `scheduled` can be kept: it fires early enough, and is still
    /// needed.
    pub(crate) fn is_timer_valid(&self, scheduled: Instant, now: Instant) -> bool {
        scheduled > now
            && scheduled < Instant::MAX
            && !self.raft.is_quiescent()
            && self.raft.next_deadline_before(scheduled).is_none()
            && self.own_deadline(now) >= scheduled
    }

    fn own_deadline(&self, now: Instant) -> Instant {
        let mut deadline = self.retry_at.min(self.leading.coordinator.deadline());
        if self.role == Role::Leader
            && !self.leading.locks.suspends_expiry()
            && let Some(due) = self.state.next_due
        {
            let wait = due.0.saturating_sub(self.log_time(now).0);
            let tick_at = (now + Duration::from_millis(wait)).max(self.leading.ticks.earliest());
            deadline = deadline.min(tick_at);
        }
        deadline
    }

    /// Starts the waiting work, and passes the Raft core's outputs to the node.
    pub(crate) fn flush(&mut self, node: &mut GroupContext<'_>) {
        if self.has_requests() && self.is_behind() {
            self.return_all_requests(node);
        }
        // The group must not quiesce while local requests are waiting.
        self.raft.keep_awake(node.now, self.has_waiting());
        self.flush_lag_if_due(node);
        self.poll_handoffs(node);
        self.poll_publications(node.now, node);
        self.begin_reads(node);
        self.advance_staging(node);
        self.wake_waiters(node);
        self.begin_batches(node);
        self.forget_if_due(node);
        // Their invalidations must not wait for the next append to bring the commit index.
        for &peer in node.tracking_peers {
            self.raft.commit_is_awaited(peer, self.leading.handoffs.proposed);
        }
        while let Some(output) = self.raft.poll(node.now) {
            self.handle_output(output, node);
        }
        while let Some(event) = self.raft.take_election_event() {
            node.effects.push(Effect::Election { group: self.id, event });
        }
        if self.has_waiting() {
            // Writes that a leader already has are resent only after `retry_after`, so check less
            // often.
            let are_dispatched = self.writes.are_dispatched()
                && self.reads.len() == 0
                && self.reads.held.is_empty()
                && !self.leading.has_transactions();
            let wait = match are_dispatched && self.changes.current.is_none() {
                true => node.config.retry_after / 4,
                false => node.config.retry_interval,
            };
            self.retry_at = self.retry_at.min(node.now + wait);
        } else {
            self.retry_at = Instant::MAX;
        }
        if cfg!(debug_assertions) {
            self.check_invariants();
        }
    }

    /// Checks what must hold once the Raft core has no more output.
    fn check_invariants(&mut self) {
        let (id, commit) = (self.id, self.raft.commit());
        assert!(
            self.is_leader() || !self.leading.has_transactions(),
            "group {id} has locks or batches on a follower"
        );
        assert!(
            self.state.applied.index <= self.lag.last_emitted,
            "group {id} has applied entries that it never emitted"
        );
        assert!(self.lag.last_emitted <= commit, "group {id} has emitted entries beyond {commit}");
        self.reads.check_invariants();
        self.leading.locks.check_invariants();
    }

    fn has_waiting(&self) -> bool {
        self.has_requests()
            || self.changes.current.is_some()
            || self.leading.has_transactions()
            || self.publications.holds_steps()
    }

    /// Returns the replica's role if the group is quiescent.
    pub(crate) fn quiescence(&self) -> Option<Quiescence> {
        if !self.raft.is_quiescent() {
            return None;
        }
        let leader = self.raft.leader()?;
        Some(if leader == self.me {
            let others = self.raft.membership().members().filter(|&member| member != self.me);
            let mut nodes: Vec<_> = others.map(|member| member.node).collect();
            nodes.dedup();
            Quiescence::Leading(nodes)
        } else {
            Quiescence::Following(leader.node)
        })
    }

    /// Notifies the Raft core that the leader's node has timed out.
    pub(crate) fn on_leader_down(&mut self, node: &GroupContext<'_>) {
        if let Some(leader) = self.raft.leader() {
            self.raft.peer_down(node.now, leader);
        }
    }

    /// Sends a notice to the other replicas.
    fn notify_replicas(&self, notice: &Notice, node: &mut GroupContext<'_>) {
        for member in self.raft.membership().members().filter(|it| it.node != self.me.node) {
            node.frames.to(member.node).notice(self.id, notice);
        }
    }

    pub(crate) fn on_notice(&mut self, from: NodeId, notice: Notice, node: &mut GroupContext<'_>) {
        match notice {
            // It concerns the router.
            Notice::NoEffect { .. } => {}
            Notice::Delivered { index } => self.publications.on_report(from, index),
            Notice::Handoff { key, pushed, served } => {
                self.on_handoff_progress(key, (pushed, served), node);
            }
        }
    }

    pub(crate) fn traffic(&self) -> &[(NodeId, Traffic)] {
        &self.traffic
    }

    fn traffic_to(&mut self, peer: NodeId) -> &mut Traffic {
        let index = self.traffic.iter().position(|(node, _)| *node == peer).unwrap_or_else(|| {
            self.traffic.push((peer, Traffic::default()));
            self.traffic.len() - 1
        });
        &mut self.traffic[index].1
    }

    fn handle_output(&mut self, output: Output<Bytes>, node: &mut GroupContext<'_>) {
        let group = self.id;
        match output {
            Output::Send(message) => {
                self.traffic_to(message.to.node).count(&message.body);
                node.frames.to(message.to.node).raft(group, &message);
            }
            Output::Write(batch) => node.effects.push(Effect::Persist { group, batch }),
            Output::Apply(entries) => {
                if entries.iter().any(|entry| matches!(entry.data, EntryData::Membership(_))) {
                    self.refresh_voters();
                    node.leader_changes.push(self.id);
                }
                self.outbox.committed(&entries);
                self.record_participants(&entries, node);
                self.committed(entries, node);
            }
            Output::ReadReady { token, index } => self.read_ready(token, index, node),
            Output::ReadFailed { token } => self.read_failed(token),
            Output::Role { role, term, leader } => self.role_changed(role, term, leader, node),
            Output::ReadEntries { to, from, max } => {
                node.effects.push(Effect::ReadEntries { group, to, from, max });
            }
            Output::BuildSnapshot => node.effects.push(Effect::BuildSnapshot { group }),
            Output::ReadChunk { to, meta, offset, max } => {
                self.announce_messages(to, node);
                node.effects.push(Effect::ReadChunk { group, to, meta, offset, max });
            }
            Output::WriteChunk { meta, offset, data } => {
                node.effects.push(Effect::WriteChunk { group, meta, offset, data });
            }
            Output::InstallSnapshot(meta) => {
                self.release_0_6.was_at_version_6 = self.cluster_version() == ClusterVersion::SIXTH;
                node.effects.push(Effect::InstallSnapshot { group, meta });
            }
            Output::Removed => {
                // Its last entries follow, whose events the deletion must not overtake.
                while let Some(output) = self.raft.poll(node.now) {
                    self.handle_output(output, node);
                }
                node.effects.push(Effect::Removed { group, member: self.member() });
            }
            Output::Faulted => node.effects.push(Effect::Faulted { group }),
            Output::Mismatch { from, to } => {
                node.effects.push(Effect::Mismatch { group, from, to });
            }
        }
    }

    fn role_changed(
        &mut self,
        role: Role,
        term: Term,
        leader: Option<Member>,
        node: &mut GroupContext<'_>,
    ) {
        assert!(
            term >= self.term,
            "group {} falls back from term {} to {term}",
            self.id,
            self.term
        );
        debug_assert!(
            role != Role::Leader || leader == Some(self.me),
            "group {} is led by this replica and by {leader:?}",
            self.id
        );
        let has_new_leader = leader != self.leader || term != self.term;
        if has_new_leader {
            self.end_staging(node);
            self.end_transactions(node);
            self.leading = Leader::default();
        }
        (self.role, self.term, self.leader) = (role, term, leader);
        node.leader_changes.push(self.id);
        node.effects.push(Effect::Role { group: self.id, role, term, leader });
        self.refresh_voters();
        if has_new_leader {
            if role == Role::Leader {
                // Establish the new leader's log time before any write deadline is checked against
                // it.
                self.propose_tick(node);
                self.begin_recovery(node);
                self.release_0_6.record_leadership(term);
            }
            if leader.is_some() {
                self.redispatch_writes(node);
                self.begin_reads(node);
            }
        }
    }

    /// Records an installed snapshot, which moves the applied index to `applied`.
    pub(crate) fn installed(
        &mut self,
        node: &mut GroupContext<'_>,
        applied: LogId,
        log_time: LogTime,
        next_due: Option<LogTime>,
    ) {
        // The snapshot may cover membership entries.
        self.refresh_voters();
        node.leader_changes.push(self.id);
        // The snapshot covers the buffered entries.
        self.lag = Lag::after(self.lag.last_emitted.max(applied.index));
        self.retention.persisted = self.retention.persisted.max(applied.index);
        self.release_0_6.was_at_version_6 = false;
        self.outcomes_skipped();
        self.outbox.skipped(applied.index);
        self.applied(node.now, applied, log_time, next_due);
    }

    /// Returns all waiting requests to the router, and ends any membership change, before the
    /// replica is closed.
    pub(crate) fn abandon(&mut self, node: &mut GroupContext<'_>) {
        // First, since it may release reads.
        self.poll_publications(Instant::MAX, node);
        self.return_all_requests(node);
        self.abandon_change(node);
    }

    fn return_all_requests(&mut self, node: &mut GroupContext<'_>) {
        self.release_held_reads(Instant::MAX, node);
        self.return_writes(ReturnReason::ReplicaUnavailable, &mut |_| true, node);
        self.return_reads(ReturnReason::ReplicaUnavailable, &mut |_| true, node);
    }
}
