//! Atomic reads of all keys of a sharded store: `KEYS` and `DBSIZE`.
//!
//! An attempt takes two rounds. The first collects the version of each group's slots. The second
//! executes the queries, but only in groups whose version is unchanged. If all are, the groups had those
//! states together between the rounds. Keys expire by the highest log time of the first round, to which
//! any group with an earlier expiry is advanced in between.
//!
//! The first attempt logs nothing. If it loses to a write, the next ones run under a snapshot barrier.
//! That only makes the versions agree, so it may lapse or fail without harm.
//!
//! The calls that wait for a barrier share it, and the node waits between its barriers. So
//! neither the number of callers nor their rate decides how long writers are paused.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use kontiki_commands::command::keyspace_read::{
    AdvanceTime, KeyspaceQuery, KeyspaceStep, SlotsVersion,
};
use kontiki_commands::command::txn::encoding::decode_field;
use kontiki_commands::command::{Read, SlotRanges};
use kontiki_routing::{Caller, Failure, RequestBody, Response, SessionWrite, Target};
use kontiki_types::{Instant, LogTime, Seq, Slot};
use kontiki_values::Reply;

use crate::barrier_lock::{BarrierLock, SILENCE_MAX};
use crate::context::{Context, Requester};

/// The most calls of `KEYS` in a batch, which holds the replies of all at once.
const SCANS_MAX: usize = 8;

/// The number of attempts that a batch gets even after its deadline, which one long scan can reach.
const ATTEMPTS_MIN: u32 = 3;

/// The time between a node's barriers, as a multiple of the last one's duration, and its limit. Writers
/// lose up to three times that duration, since aborted transactions start over.
const COOLDOWN_FACTOR: u32 = 64;
const COOLDOWN_MAX: Duration = Duration::from_millis(500);

/// The most idle time that counts toward later cooldowns, so that a few calls in a row need not wait.
const CREDIT_MAX: Duration = Duration::from_secs(1);

/// The shortest time for which a barrier awaits the queries.
const EXECUTION_TIME_MIN: Duration = Duration::from_millis(10);

pub(crate) struct KeyspaceReads {
    request_timeout: Duration,
    waiting: VecDeque<(Caller, KeyspaceQuery)>,
    batch: Option<QueryBatch>,
    barrier: ReadBarrier,
}

struct QueryBatch {
    /// The distinct queries, each with its callers.
    queries: Vec<(KeyspaceQuery, Vec<Caller>)>,
    deadline: Instant,
    /// The number of attempts that have failed.
    failures: u32,
    attempt: Attempt,
}

#[derive(Default)]
struct Attempt {
    phase: AttemptPhase,
    /// The requests that the phase awaits, by ticket. A query's has its position in `replies`.
    pending: BTreeMap<u64, Option<(usize, usize)>>,
    parts: Vec<SlotsVersion>,
    /// The replies, by query and part.
    replies: Vec<Vec<Reply>>,
}

/// The phases of an attempt, in order. The first attempt starts with `Versions`.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum AttemptPhase {
    #[default]
    Cooldown,
    Locking,
    Versions,
    AdvancingTime,
    Executing,
}

/// This task's snapshot barrier, which is never renewed.
#[derive(Default)]
struct ReadBarrier {
    /// The start of the barrier that is held, and the time of its release.
    held: Option<(Instant, Instant)>,
    acquired: Vec<BarrierLock>,
    /// The locks in flight, by ticket. A release could overtake one, so it awaits the answer.
    acquiring: BTreeMap<u64, BarrierLock>,
    /// The earliest start of the next barrier.
    next_at: Instant,
}

impl KeyspaceReads {
    pub(crate) fn new(request_timeout: Duration) -> Self {
        Self {
            request_timeout,
            waiting: VecDeque::new(),
            batch: None,
            barrier: ReadBarrier::default(),
        }
    }

    /// Queues a call, which the next poll starts.
    pub(crate) fn push(&mut self, caller: Caller, query: KeyspaceQuery) {
        self.waiting.push_back((caller, query));
    }

    pub(crate) fn poll(&mut self, context: &mut Context) -> Instant {
        if self.barrier.release_at() <= context.now {
            self.barrier.release(context);
        }
        if self.batch.is_none() && !self.waiting.is_empty() {
            self.start_batch(context);
        }
        if let Some(batch) = &mut self.batch
            && batch.attempt.phase == AttemptPhase::Cooldown
        {
            if context.now < self.barrier.next_at {
                return self.barrier.next_at;
            }
            // The attempt has read nothing yet, so later calls need not wait for another barrier. After
            // more failures, they would inherit too few attempts.
            if batch.failures == 1 {
                batch.take_calls(&mut self.waiting);
            }
            batch.attempt.phase = AttemptPhase::Locking;
            batch
                .attempt
                .pending
                .extend(self.barrier.acquire(context).map(|ticket| (ticket, None)));
            self.advance(context);
        }
        self.barrier.release_at()
    }

    fn start_batch(&mut self, context: &mut Context) {
        let (deadline, attempt) = (context.now + self.request_timeout, Attempt::default());
        let batch =
            self.batch.insert(QueryBatch { queries: Vec::new(), deadline, failures: 0, attempt });
        batch.take_calls(&mut self.waiting);
        batch.request_versions(context);
    }

    pub(crate) fn on_answer(&mut self, context: &mut Context, ticket: u64, answer: Response) {
        self.barrier.on_answer(context, ticket);
        let Some(batch) = &mut self.batch else { return };
        let Some(position) = batch.attempt.pending.remove(&ticket) else { return };
        match (batch.attempt.phase, answer, position) {
            (AttemptPhase::Locking, ..) | (AttemptPhase::AdvancingTime, Response::Reply(_), _) => {}
            (AttemptPhase::AdvancingTime, ..)
            | (AttemptPhase::Executing, Response::Reply(Reply::Nil), _) => {
                return self.retry(context);
            }
            (_, Response::Failed(failure), _) => return self.fail(context, failure),
            (_, Response::Reply(reply), Some((query, part))) => {
                batch.attempt.replies[query][part] = reply;
            }
            (_, Response::Reply(reply), None) => {
                let part = if let Reply::Bulk(it) = reply { decode_field(&it).ok() } else { None };
                let Some(part) = part else { return self.fail(context, Failure::Unavailable) };
                batch.add_part(context, part);
            }
        }
        self.advance(context);
    }

    /// Starts the next phases, as long as the current one awaits nothing.
    fn advance(&mut self, context: &mut Context) {
        while let Some(batch) = self.batch.as_mut().filter(|it| it.attempt.pending.is_empty()) {
            match batch.attempt.phase {
                AttemptPhase::Cooldown => return,
                AttemptPhase::Locking => batch.request_versions(context),
                AttemptPhase::Versions => batch.advance_time(context),
                AttemptPhase::AdvancingTime => {
                    batch.execute(context);
                    self.barrier.await_queries(context, batch.failures);
                }
                AttemptPhase::Executing => self.finish(context),
            }
        }
    }

    fn retry(&mut self, context: &mut Context) {
        self.barrier.release(context);
        let Some(batch) = &mut self.batch else { return };
        (batch.failures, batch.attempt) = (batch.failures + 1, Attempt::default());
        if batch.failures >= ATTEMPTS_MIN && batch.deadline <= context.now {
            self.fail(context, Failure::Overloaded);
        }
    }

    fn fail(&mut self, context: &mut Context, failure: Failure) {
        self.barrier.release(context);
        let queries = self.batch.take().into_iter().flat_map(|batch| batch.queries);
        let callers = queries.flat_map(|(_, callers)| callers);
        context.output.answers.extend(callers.map(|caller| (caller, Response::Failed(failure))));
    }

    fn finish(&mut self, context: &mut Context) {
        self.barrier.release(context);
        let Some(QueryBatch { queries, attempt, .. }) = self.batch.take() else { return };
        for ((query, callers), parts) in queries.into_iter().zip(attempt.replies) {
            let replies = std::iter::repeat_n(query.merge(parts), callers.len());
            context.output.answers.extend(callers.into_iter().zip(replies.map(Response::Reply)));
        }
    }
}

impl QueryBatch {
    /// Adds the waiting calls, except for the scans that exceed the limit.
    fn take_calls(&mut self, waiting: &mut VecDeque<(Caller, KeyspaceQuery)>) {
        let scans = self.queries.iter().filter(|(query, _)| query.is_scan());
        let mut scans: usize = scans.map(|(_, callers)| callers.len()).sum();
        for (caller, query) in std::mem::take(waiting) {
            scans += usize::from(query.is_scan());
            if query.is_scan() && scans > SCANS_MAX {
                waiting.push_back((caller, query));
            } else if let Some((_, callers)) = self.queries.iter_mut().find(|(it, _)| *it == query)
            {
                callers.push(caller);
            } else {
                self.queries.push((query, vec![caller]));
            }
        }
    }

    fn request_versions(&mut self, context: &mut Context) {
        self.attempt.phase = AttemptPhase::Versions;
        for slots in context.routing.slots_by_owner().into_values() {
            self.request_version(context, slots);
        }
    }

    fn request_version(&mut self, context: &mut Context, slots: SlotRanges) {
        let step = KeyspaceStep::Version { is_paused: self.failures > 0 };
        self.attempt.pending.insert(read(context, slots, step), None);
    }

    /// Records a group's version, and asks their owners for the slots that it does not serve.
    fn add_part(&mut self, context: &mut Context, mut part: SlotsVersion) {
        if !part.remaining.is_empty() {
            self.request_version(context, std::mem::take(&mut part.remaining));
        }
        self.attempt.parts.push(part);
    }

    /// Returns the log time by which keys count as expired. No client has seen a later expiry.
    fn timestamp(&self) -> LogTime {
        self.attempt.parts.iter().map(|part| part.log_time).max().unwrap_or_default()
    }

    /// Advances the groups in which a key may expire by the timestamp, so that it stays gone.
    fn advance_time(&mut self, context: &mut Context) {
        let to = self.timestamp();
        self.attempt.phase = AttemptPhase::AdvancingTime;
        for part in self.attempt.parts.iter().filter(|it| it.log_time < to && it.next_expiry <= to)
        {
            let (slot, client, seq) = (first_slot(&part.served), context.new_session(), Seq(1));
            let write = SessionWrite::new(&AdvanceTime { to }.into(), client, seq, seq, slot, to);
            let ticket = send(context, Target::Slot(slot), RequestBody::Write(write));
            self.attempt.pending.insert(ticket, None);
        }
    }

    fn execute(&mut self, context: &mut Context) {
        let at = self.timestamp();
        let Attempt { phase, pending, parts, replies } = &mut self.attempt;
        (*phase, *replies) =
            (AttemptPhase::Executing, vec![vec![Reply::Nil; parts.len()]; self.queries.len()]);
        for (query_index, (query, _)) in self.queries.iter().enumerate() {
            for (part_index, SlotsVersion { served, version, .. }) in parts.iter().enumerate() {
                let step = KeyspaceStep::Execute { version: *version, at, query: query.clone() };
                pending
                    .insert(read(context, served.clone(), step), Some((query_index, part_index)));
            }
        }
    }
}

impl ReadBarrier {
    /// Requests the locks of all groups, and returns their tickets.
    fn acquire(&mut self, context: &mut Context) -> impl Iterator<Item = u64> {
        self.held = Some((context.now, context.now + SILENCE_MAX));
        let client = context.new_session();
        for lock in BarrierLock::in_each_group(client, context) {
            let request = lock.acquire(context);
            self.acquiring.insert(send(context, Target::Group(lock.group), request), lock);
        }
        self.acquiring.keys().copied()
    }

    fn on_answer(&mut self, context: &mut Context, ticket: u64) {
        let Some(lock) = self.acquiring.remove(&ticket) else { return };
        match &mut self.held {
            Some((_, release_at)) => {
                *release_at = context.now + SILENCE_MAX;
                self.acquired.push(lock);
            }
            None => release(context, &lock),
        }
    }

    /// Schedules the release for when the queries have probably reached their replicas, which fixes the
    /// states that they read. Writers need not wait for a long scan to end.
    fn await_queries(&mut self, context: &Context, failures: u32) {
        if let Some((since, release_at)) = &mut self.held {
            let time = context.now.since(*since).max(EXECUTION_TIME_MIN) * failures.pow(2);
            *release_at = context.now + time.min(SILENCE_MAX);
        }
    }

    fn release_at(&self) -> Instant {
        self.held.map_or(Instant::MAX, |(_, release_at)| release_at)
    }

    fn release(&mut self, context: &mut Context) {
        let Some((since, _)) = self.held.take() else { return };
        let cooldown = context.now.since(since) * COOLDOWN_FACTOR;
        self.next_at = self.next_at.max(context.now - CREDIT_MAX) + cooldown.min(COOLDOWN_MAX);
        self.acquired.drain(..).for_each(|lock| release(context, &lock));
    }
}

/// Releases a lock. If that fails, its lease lapses.
fn release(context: &mut Context, lock: &BarrierLock) {
    let request = lock.release(context);
    send(context, Target::Group(lock.group), request);
}

fn read(context: &mut Context, slots: SlotRanges, step: KeyspaceStep) -> u64 {
    let to = Target::Slot(first_slot(&slots));
    send(context, to, RequestBody::Read(Read::Keyspace { slots, step: Box::new(step) }))
}

fn send(context: &mut Context, to: Target, request: RequestBody) -> u64 {
    let ticket = context.next_number();
    context.request((Requester::KeyspaceRead, ticket), to, request);
    ticket
}

fn first_slot(slots: &SlotRanges) -> Slot {
    slots.first().map_or_else(Slot::default, |(first, _)| *first)
}
