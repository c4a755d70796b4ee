//! The coordinator: the execution of scripts and cross-group writes, and their two-phase commit
//! (docs/internals/transactions.md).
//!
//! Requests run in batches ([`crate::txn::queue`]). A batch passes through these phases, and skips
//! those that it does not need:
//!
//! 1. [`locking`], under contention: a try-lock in all groups at once, or ordered locks in one after
//!    another.
//! 2. *Syncing*: the local replicas of the participants catch up, which also shows that they have a
//!    quorum. An optimistic attempt skips the participants that have just answered a step.
//! 3. *Executing* ([`kontiki_commands::execute_batch`]), on one of the driver's threads. A [`split`]
//!    batch executes at its participants instead, once they have prepared.
//! 4. *Staging* the chunks of payloads that exceed an entry.
//! 5. *Preparing* all participants in parallel.
//! 6. *Committing* in the own log. [`decisions`] then delivers the decision.
//!
//! A batch that fails at any point releases its locks, and its requests return to the queue. Once
//! its commit is proposed, only the log can abort it (rule "explicit verdict").
//!
//! A restarted leader may not know the routing table yet. An execution that needs another group is
//! retried until it does.

mod commit;
mod decisions;
mod linger;
mod locking;
mod split;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use kontiki_commands::command::import::IMPORT_TIME;
use kontiki_commands::command::txn::locks::{Footprint, LockSet};
use kontiki_commands::command::txn::protocol::Txn;
use kontiki_commands::command::{Read, Write};
use kontiki_commands::split::SplitBatch;
use kontiki_commands::{Execution, Plan, SpeculationFailure, TxnId};
use kontiki_routing::{Failure, RETENTION_MILLIS, RequestBody, SessionWrite};
use kontiki_types::injection::{InjectedBug, injected};
use kontiki_types::{
    ClientId, ClusterVersion, CollectBTree, GroupId, Incarnation, Index, Instant, LogTime, Seq,
    Slot, Term,
};
use kontiki_values::Reply;

use super::admission::decode;
use super::{Group, GroupContext};
use crate::effect::{Effect, ScriptTrace, TimeClass};
use crate::txn::messages::{
    Purpose, STEP_CONNECTION, StepResult, StepTicket, TXN_CONNECTION, TxnOutput,
};
use crate::txn::queue::{Expiry, Lane, QueuedRequest, RequestQueue, Schedule};
use decisions::Decisions;
use linger::Linger;
use locking::Locking;

/// The time limit of one execution of a script.
pub(crate) const SCRIPT_TIMEOUT: Duration = Duration::from_secs(5);

/// The longest that a request waits at the leader. Its request id is valid for a little longer.
pub(crate) const QUEUED_MAX: Duration = Duration::from_millis(RETENTION_MILLIS * 2 / 3);

/// The time without an answer after which a participant is suspected to be unavailable.
const STEP_TIMEOUT: Duration = Duration::from_secs(1);

/// The interval at which lock requests are repeated and their leases renewed.
const RENEW_INTERVAL: Duration = Duration::from_millis(100);

/// How long speculated batches try their locks first, after a conflict or a refusal. Their grants
/// wait for earlier entries, so unlike those of split batches they cost a consensus round.
const CONTENDED_FOR: Duration = Duration::from_secs(1);

/// How long a participant's answer to a step makes syncing with it unnecessary.
const SYNCED_FOR: Duration = Duration::from_millis(20);

/// How long all batches sync after a conflict or a refusal, since a replica may have been stale. Split
/// batches try their locks instead.
const CAUTIOUS_FOR: Duration = Duration::from_secs(10);

/// How long after a step of a snapshot barrier a batch's conflict is attributed to that barrier.
const BARRIER_ABORTS_FOR: Duration = Duration::from_millis(50);

/// The most distributed batches between syncing and their commit. More would make them smaller.
const DISTRIBUTED_MAX: usize = 2;

/// The most slow requests that run concurrently.
const SLOW_MAX: usize = 4;

/// The most batches in progress, including those that wait for locks.
const BATCHES_MAX: usize = 32;

/// An attempt to execute and commit some requests.
#[derive(Debug)]
struct Batch {
    id: TxnId,
    lane: Lane,
    requests: Vec<QueuedRequest>,
    /// The keys that the requests are known to use.
    footprint: Footprint,
    locking: Locking,
    /// The locks to take before executing. Empty for an optimistic attempt.
    locks: Footprint,
    /// The groups whose leaders have been asked for locks, and must hear renewals.
    leased: BTreeSet<GroupId>,
    renewed_at: Instant,
    phase: Phase,
    /// The groups whose answer the current phase waits for.
    awaited: BTreeSet<GroupId>,
    /// The first thing that has gone wrong in the current phase.
    setback: Option<Setback>,
    /// Whether the store was full when the execution began.
    was_full: bool,
    /// Whether its try-lock has cut most of its commands.
    is_contended: bool,
}

impl Batch {
    fn is_split(&self) -> bool {
        self.requests.first().is_some_and(|request| request.split.is_some())
    }

    fn is_import(&self) -> bool {
        self.requests.first().is_some_and(|request| request.is_import)
    }

    /// Returns the inputs of the execution: the writes, and after a failed attempt, the keys that
    /// they have used in other groups than `own`.
    fn inputs(&self, own: GroupId) -> Vec<Bytes> {
        let writes = self.requests.iter().map(|request| request.write.proposal.clone());
        let mut keys = Vec::new();
        for request in self.requests.iter().filter(|it| it.conflicts > 0 || it.is_slow) {
            for (group, locks) in &request.footprint.0 {
                if let (LockSet::Keys(locked), false) = (locks, *group == own) {
                    keys.extend(locked.iter().cloned());
                }
            }
        }
        // An import must be its batch's only input.
        let has_keys = !keys.is_empty() && !self.is_import();
        writes
            .chain(has_keys.then(|| kontiki_commands::speculation::encode_expected_keys(keys)))
            .collect()
    }
}

/// An executed batch's plan, and the progress of its commit.
#[derive(Debug)]
struct Planned {
    txn: Txn,
    plan: Plan,
    /// The number of chunks staged in each group.
    staged: BTreeMap<GroupId, u64>,
    /// The groups that may have stored something for the transaction.
    involved: BTreeSet<GroupId>,
    side_effects: Vec<Effect>,
    /// The votes of a split batch, until they are merged into the plan.
    split: Option<SplitBatch>,
}

#[derive(Debug)]
enum Phase {
    /// Waiting for this group's grant. Its leader last answered at `heard_at`.
    Locking {
        group: GroupId,
        heard_at: Instant,
    },
    /// Waiting for the grants of a try-lock, each since its leader's last answer.
    Trying {
        heard_at: BTreeMap<GroupId, Instant>,
        refused: Footprint,
    },
    Syncing,
    Executing,
    Staging(Box<Planned>),
    Preparing(Box<Planned>),
    /// The commit is in the log at `index`.
    Committing {
        planned: Box<Planned>,
        index: Index,
        decision: Decision,
    },
}

/// The log's verdict on a proposed commit, as far as the apply stage has reported it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Decision {
    /// Not reported, even if the entry has been applied. It may have taken effect.
    Unknown,
    Committed,
    Rejected,
}

/// The reason why a batch is aborted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Setback {
    /// The batch conflicts with another write.
    Conflict,
    /// A split batch must be speculated, because of its cost or of an expiry.
    Declined,
    /// A group has not answered, or a log has no room.
    Unavailable,
    /// A participant will not accept it.
    Refused(Failure),
}

/// The leader's batches and their requests.
#[derive(Debug, Default)]
pub(super) struct Coordinator {
    pub(super) queue: RequestQueue,
    batches: BTreeMap<u64, Batch>,
    last_batch: u64,
    decisions: Decisions,
    /// The sequence numbers of steps: the last one, and those that are unanswered.
    last_step: u64,
    unanswered: BTreeSet<u64>,
    contended_until: Instant,
    cautious_until: Instant,
    barrier_aborts_until: Instant,
    /// The end of the period in which all requests are speculated, after a split batch was declined.
    speculate_until: Instant,
    /// The time of each participant's last answer to a step.
    answered_at: BTreeMap<GroupId, Instant>,
    linger: Option<Linger>,
    /// Whether something has changed that may let a batch start.
    may_start: bool,
}

impl Coordinator {
    pub(super) fn is_idle(&self) -> bool {
        self.queue.len() == 0 && self.decisions.is_idle()
    }

    pub(super) fn push(&mut self, request: QueuedRequest) {
        self.queue.push(request);
        self.reschedule();
    }

    pub(super) fn reschedule(&mut self) {
        self.may_start = true;
    }

    /// Records a step of a snapshot barrier in the own group. The participants log theirs at about
    /// the same time, and their votes to abort do not say why.
    pub(super) fn record_barrier(&mut self, now: Instant) {
        self.barrier_aborts_until = now + BARRIER_ABORTS_FOR;
    }

    /// Returns when a delayed batch or the next scan for unfinished transactions is due.
    pub(super) fn deadline(&self) -> Instant {
        self.decisions.scan_at().min(self.linger.map_or(Instant::MAX, |linger| linger.until))
    }

    /// Records a conflict or a refusal, which makes the next batches try their locks first.
    fn record_rival(&mut self, now: Instant) {
        (self.contended_until, self.cautious_until) = (now + CONTENDED_FOR, now + CAUTIOUS_FOR);
    }

    fn is_synced(&self, group: GroupId, now: Instant) -> bool {
        now >= self.cautious_until
            && self.answered_at.get(&group).is_some_and(|at| now < *at + SYNCED_FOR)
    }

    /// Returns the keys of the cross-group batches that are on their way to a decision, or past it.
    fn committing_footprints(&self) -> impl Iterator<Item = &Footprint> + Clone {
        let is_committing = |batch: &&Batch| {
            batch.lane == Lane::Distributed && !matches!(batch.phase, Phase::Locking { .. })
        };
        let batches = self.batches.values().filter(is_committing);
        batches.map(|batch| &batch.footprint).chain(self.decisions.footprints())
    }

    fn has_room(&self, lane: Lane) -> bool {
        let count = |lane, is_counted: fn(&Phase) -> bool| {
            let batches = self.batches.values();
            batches.filter(|batch| batch.lane == lane && is_counted(&batch.phase)).count()
        };
        let is_running = |phase: &Phase| !matches!(phase, Phase::Locking { .. });
        self.batches.len() < BATCHES_MAX
            && match lane {
                // A script may use any key, so each batch must see the effects of the previous one.
                Lane::Local => count(lane, is_running) == 0 && self.linger.is_none(),
                Lane::Blocked => true,
                Lane::Distributed => {
                    let is_starting = |phase: &Phase| {
                        matches!(phase, Phase::Trying { .. } | Phase::Syncing | Phase::Executing)
                    };
                    count(lane, is_starting) == 0 && count(lane, is_running) < DISTRIBUTED_MAX
                }
                Lane::Slow => count(lane, |_| true) < SLOW_MAX,
            }
    }
}

// Starting batches.
impl Group {
    /// Starts the batches that are ready to run.
    pub(super) fn begin_batches(&mut self, node: &mut GroupContext<'_>) {
        let Coordinator { linger, queue, may_start, .. } = &mut self.leading.coordinator;
        *may_start |= linger.take_if(|it| it.is_over(queue.waiting_len(), node.now)).is_some();
        if !self.may_execute() {
            return;
        }
        if !std::mem::take(&mut self.leading.coordinator.may_start) || !self.is_leader() {
            return;
        }
        while self.leading.coordinator.queue.waiting_len() > 0 {
            let mut queue = std::mem::take(&mut self.leading.coordinator.queue);
            let coordinator = &self.leading.coordinator;
            // Other writes do not wait for a slow request until it has lost to them.
            let is_exclusive =
                |batch: &&Batch| batch.lane != Lane::Slow || !batch.locks.0.is_empty();
            let active = coordinator.batches.values().filter(is_exclusive);
            let active = active.map(|batch| &batch.footprint);
            let may_distribute = coordinator.has_room(Lane::Distributed)
                && !queue.awaits_hot_keys(coordinator.committing_footprints());
            let next = queue.next_batch(&Schedule {
                own: self.id,
                now: node.now,
                active: active.chain(coordinator.decisions.footprints()).collect(),
                has_room: &|lane| match lane {
                    Lane::Distributed => may_distribute,
                    lane => coordinator.has_room(lane),
                },
                is_held: &|locks| self.leading.locks.is_held(locks),
            });
            self.leading.coordinator.queue = queue;
            let Some((lane, requests)) = next else { break };
            let batch = self.new_batch(lane, requests, node);
            self.begin_locking(batch, node);
        }
        // Only a waiting request starts a probe, so runs are declined afterwards.
        self.probe_suspects(node);
        for run in self.leading.coordinator.queue.take_declined(node.now) {
            self.fail_request(run, Failure::Overloaded, node);
        }
    }

    /// Returns whether the local state is recent enough for an execution.
    ///
    /// Replicas validate an execution's reads, but not the cluster version and the log time that it has
    /// assumed. A restarted node can be elected before it has replayed an upgrade or a clock jump, and a
    /// follower can apply an upgrade before its leader.
    pub(crate) fn may_execute(&self) -> bool {
        let is_upgrading = self.state.cluster_version < ClusterVersion::NEWEST
            && self.state.applied.index < self.leading.upgrade_index;
        self.state.applied.term >= self.term && !is_upgrading
            || injected(InjectedBug::ScriptAtOldVersion)
    }

    fn new_batch(
        &mut self,
        lane: Lane,
        requests: Vec<QueuedRequest>,
        node: &GroupContext<'_>,
    ) -> Batch {
        let mut footprint = Footprint::default();
        requests.iter().for_each(|request| footprint.extend(&request.footprint));
        Batch {
            id: self.next_txn_id(),
            lane,
            requests,
            footprint,
            locking: Locking::None,
            locks: Footprint::default(),
            leased: BTreeSet::new(),
            renewed_at: node.now,
            phase: Phase::Syncing,
            awaited: BTreeSet::new(),
            setback: None,
            was_full: false,
            is_contended: false,
        }
    }

    fn next_txn_id(&mut self) -> TxnId {
        self.leading.coordinator.last_batch += 1;
        TxnId { client: self.client(TXN_CONNECTION), seq: Seq(self.leading.coordinator.last_batch) }
    }

    /// Returns a transaction that holds only chunks, and never commits.
    pub(super) fn new_txn(&mut self, coordinator_slot: Slot, node: &GroupContext<'_>) -> Txn {
        Txn { id: self.next_txn_id(), coordinator_slot, deadline: self.retry_deadline(node) }
    }

    /// Returns a client id that only this group's leader uses, and only in this term.
    fn client(&self, connection: u64) -> ClientId {
        ClientId { incarnation: Incarnation(self.term.0), boot: self.id.0, connection }
    }

    /// Syncs with the participants of a batch that holds its locks, or executes it if it need not.
    fn sync(&mut self, mut batch: Batch, node: &mut GroupContext<'_>) {
        batch.phase = Phase::Syncing;
        let must_sync = |group: &GroupId| match batch.locking {
            Locking::None if batch.lane == Lane::Distributed => {
                !self.leading.coordinator.is_synced(*group, node.now)
            }
            // A split batch reads no local replica, and its groups have just answered.
            _ => !batch.is_split(),
        };
        batch.awaited = batch.footprint.others(self.id).filter(must_sync).collect_btree();
        if batch.awaited.is_empty() {
            return self.execute(batch, node);
        }
        for &group in &batch.awaited {
            self.ping(group, Purpose::Batch(batch.id.seq.0), node);
        }
        self.keep(batch);
    }

    fn execute(&mut self, mut batch: Batch, node: &mut GroupContext<'_>) {
        // An upgrade may have been proposed while the batch waited for other groups.
        if !self.may_execute() {
            return self.abort(batch, Setback::Conflict, node);
        }
        if batch.is_split() {
            return self.begin_split_commit(batch, node);
        }
        (batch.phase, batch.was_full) = (Phase::Executing, node.is_store_full);
        let time_class = match batch.lane {
            Lane::Slow => TimeClass::Slow,
            _ if batch.locks.0.is_empty() => TimeClass::Quick,
            _ => TimeClass::Urgent,
        };
        let now = self.next_timestamp(node.now, node.wall, node.id, node.clocks);
        node.effects.push(Effect::Speculate {
            group: self.id,
            batch: batch.id.seq.0,
            term: self.term,
            log_time: if batch.is_import() { IMPORT_TIME } else { now },
            time_class,
            left: SCRIPT_TIMEOUT,
            writes: batch.inputs(self.id),
        });
        self.keep(batch);
    }

    fn keep(&mut self, batch: Batch) {
        debug_assert!(self.is_leader(), "group {} keeps a batch on a follower", self.id);
        let (number, batches) = (batch.id.seq.0, &mut self.leading.coordinator.batches);
        assert!(batches.insert(number, batch).is_none(), "batch {number} exists twice");
    }

    /// Handles the result of an execution: requeues the requests that did not complete, and starts
    /// to commit the others.
    pub(crate) fn on_execution(
        &mut self,
        term: Term,
        number: u64,
        Execution { plan, outcomes, footprints }: Execution,
        trace: ScriptTrace,
        node: &mut GroupContext<'_>,
    ) {
        if term != self.term {
            return;
        }
        // A leader that has stepped down within its term has dropped its batches.
        let Some(mut batch) = self.leading.coordinator.batches.remove(&number) else { return };
        assert!(matches!(batch.phase, Phase::Executing), "batch {number} was not executing");
        self.leading.coordinator.reschedule();
        debug_assert!(
            outcomes.len() >= batch.requests.len(),
            "batch {number} has requests without a result"
        );
        let mut side_effects = Vec::new();
        if !trace.is_empty() {
            side_effects.push(Effect::Traced(Box::new(trace)));
        }
        for (request, footprint) in batch.requests.iter_mut().zip(&footprints) {
            // Most requests use exactly their declared keys, which the batch already has.
            if request.footprint != *footprint {
                request.footprint.extend(footprint);
                batch.footprint.extend(footprint);
            }
        }
        let mut retried: Vec<QueuedRequest> = Vec::new();
        for (mut request, fate) in std::mem::take(&mut batch.requests).into_iter().zip(outcomes) {
            match fate {
                Ok(_) => {
                    batch.requests.push(request);
                    continue;
                }
                Err(SpeculationFailure::NotAlone) => {}
                Err(SpeculationFailure::Slow) => request.is_slow = true,
                Err(SpeculationFailure::Stale) => request.lose(node.now),
            }
            retried.push(request);
        }
        self.leading.coordinator.queue.requeue(retried);
        match plan {
            Some(mut plan) => {
                if batch.is_import() {
                    // Log time keeps running during an import.
                    plan.timestamp = self.next_timestamp(node.now, node.wall, node.id, node.clocks);
                }
                self.begin_commit(batch, plan, side_effects, None, node);
            }
            None => self.abort(batch, Setback::Conflict, node),
        }
    }
}

// Requests to other groups, and timers.
impl Group {
    /// Sends a linearizable read without keys.
    fn ping(&self, to: GroupId, purpose: Purpose, node: &mut GroupContext<'_>) {
        self.send_read(to, Read::Versions { keys: Vec::new() }, purpose, node);
    }

    fn send_read(&self, to: GroupId, read: Read, purpose: Purpose, node: &mut GroupContext<'_>) {
        let ticket = StepTicket { term: self.term, to, seq: None, purpose };
        let (from, body) = (self.id, RequestBody::Read(read));
        node.txn_outputs.push_back(TxnOutput::Request {
            from,
            ticket,
            body,
            timeout: STEP_TIMEOUT,
        });
    }

    /// Submits a write to a group's log, with its completion record in `slot`.
    fn send_write(
        &mut self,
        to: GroupId,
        slot: Slot,
        write: &Write,
        purpose: Purpose,
        node: &mut GroupContext<'_>,
    ) {
        let (client, coordinator) = (self.client(STEP_CONNECTION), &mut self.leading.coordinator);
        coordinator.last_step += 1;
        coordinator.unanswered.insert(coordinator.last_step);
        let seq = Seq(coordinator.last_step);
        let low = coordinator.unanswered.first().map_or(seq, |low| Seq(*low));
        let now = self.next_timestamp(node.now, node.wall, node.id, node.clocks);
        let write = SessionWrite::new(write, client, seq, low, slot, now);
        // A participant with a large write to log or to apply is slow, not unavailable.
        let timeout = match write.proposal.len() < node.chunk_bytes / 4 {
            true => STEP_TIMEOUT,
            false => node.config.request_timeout,
        };
        let ticket = StepTicket { term: self.term, to, seq: Some(seq.0), purpose };
        let (from, body) = (self.id, RequestBody::Write(write));
        node.txn_outputs.push_back(TxnOutput::Request { from, ticket, body, timeout });
    }

    fn retry_deadline(&mut self, node: &GroupContext<'_>) -> LogTime {
        let now = self.next_timestamp(node.now, node.wall, node.id, node.clocks);
        LogTime(now.0.saturating_add(RETENTION_MILLIS))
    }

    /// Handles the result of one of the coordinator's requests.
    pub(crate) fn on_step_result(
        &mut self,
        StepTicket { term, to, seq, purpose }: StepTicket,
        result: StepResult,
        node: &mut GroupContext<'_>,
    ) {
        if term != self.term || !self.is_leader() {
            return;
        }
        if let Some(seq) = seq {
            assert!(
                self.leading.coordinator.unanswered.remove(&seq),
                "step {seq} has a second result"
            );
        }
        if matches!(result, StepResult::Reply(_)) {
            self.leading.coordinator.answered_at.insert(to, node.now);
        }
        match purpose {
            Purpose::Batch(number) => self.on_batch_result(number, to, result, node),
            Purpose::Probe => {
                let is_available = matches!(result, StepResult::Reply(_));
                self.leading.coordinator.queue.probed(to, is_available);
                self.leading.coordinator.may_start |= is_available;
            }
            Purpose::BestEffort => {}
            purpose => self.on_decision_result(purpose, to, result, node),
        }
    }

    fn probe_suspects(&mut self, node: &mut GroupContext<'_>) {
        for group in self.leading.coordinator.queue.begin_probes() {
            if node.configuration.is_some_and(|known| known.group(group).is_none()) {
                self.leading.coordinator.queue.remove_group(group);
            } else {
                self.ping(group, Purpose::Probe, node);
            }
        }
    }

    /// Renews leases, and gives up on unavailable groups.
    pub(super) fn tick_transactions(&mut self, node: &mut GroupContext<'_>) {
        if !self.leading.has_transactions() {
            return;
        }
        self.leading.locks.expire(node.now);
        for (_, mut batch) in std::mem::take(&mut self.leading.coordinator.batches) {
            let silent = batch.silent_leaders(node.now);
            if !silent.is_empty() {
                silent.into_iter().for_each(|group| self.leading.coordinator.queue.suspect(group));
                self.abort(batch, Setback::Unavailable, node);
                continue;
            }
            if node.now.since(batch.renewed_at) >= RENEW_INTERVAL {
                batch.renewed_at = node.now;
                batch.leased.iter().for_each(|group| self.request_locks(&batch, *group, node));
            }
            self.keep(batch);
        }
        self.fail_expired_requests(node);
        self.retry_decisions(node);
        self.leading.coordinator.reschedule();
    }

    fn fail_expired_requests(&mut self, node: &mut GroupContext<'_>) {
        let limits = (node.config.request_timeout.saturating_sub(STEP_TIMEOUT), QUEUED_MAX);
        // A native client retries under the same request id, and would get a logged error for good.
        let should_fail = |request: &QueuedRequest, expiry| {
            let write = decode(&request.write.proposal).map(|(_, write)| write);
            let is_native = request.is_import || matches!(write, Some(Write::Transaction { .. }));
            expiry == Expiry::TooOld || !is_native
        };
        for (request, expiry) in
            self.leading.coordinator.queue.take_expired(node.now, limits, should_fail)
        {
            let failure = match expiry {
                Expiry::Stalled => Failure::Unavailable,
                Expiry::TooOld => Failure::Overloaded,
            };
            self.fail_request(request, failure, node);
        }
    }

    /// Logs an error as a request's reply, or an empty prefix as a run's. Only that guarantees that no
    /// other copy of the request takes effect.
    fn fail_request(
        &mut self,
        request: QueuedRequest,
        failure: Failure,
        node: &mut GroupContext<'_>,
    ) {
        let Some((write, _)) = decode(&request.write.proposal) else {
            return self.leading.coordinator.queue.finish(request.write.id);
        };
        let reply = match request.run_weight {
            Some(_) => Reply::Array(Vec::new()),
            None => Reply::Error(Bytes::from_static(failure.line().as_bytes())),
        };
        let now = self.next_timestamp(node.now, node.wall, node.id, node.clocks);
        let now = self.leading.locks.frozen_time().unwrap_or(now);
        let mut batch = self.new_batch(Lane::Blocked, vec![request], node);
        batch.footprint = Footprint::default();
        self.begin_commit(batch, Plan::answering(&write, reply, now), Vec::new(), None, node);
    }

    /// Aborts the batches that cannot commit anymore. Must be called before
    /// the term changes, since the steps that it sends are numbered within the term.
    pub(super) fn end_transactions(&mut self, node: &mut GroupContext<'_>) {
        for (_, batch) in std::mem::take(&mut self.leading.coordinator.batches) {
            if !matches!(batch.phase, Phase::Committing { .. }) {
                self.release(&batch, node);
            }
        }
    }
}
