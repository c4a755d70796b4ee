//! The coordinator's queue of requests, and their grouping into batches.
//!
//! A batch executes its requests in order and commits them together, so a hotter key makes for
//! larger batches instead of more conflicts. A request waits while a batch in progress uses one of
//! its keys. The oldest request that can run starts the next batch, so none starves.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use kontiki_commands::command::run;
use kontiki_commands::command::txn::locks::{Footprint, LockSet};
use kontiki_commands::split::SplitRequest;
use kontiki_types::{ClientId, GroupId, Instant, Seq};

use super::locks::QueuedWrite;

type Id = (ClientId, Seq);

/// Maximum requests and bytes per batch.
const BATCH_MAX: usize = 256;
const BATCH_BYTES_MAX: usize = 1 << 20;

/// Maximum requests per split batch. Under contention, it serves the clients of all nodes.
const SPLIT_BATCH_MAX: usize = 1024;

/// The number of waiting requests that show whether their keys are hot.
const HOT_SAMPLE: usize = 16;

/// Maximum [weight](run::weight) of a batch with runs. It keeps their locks from escalating.
const BATCH_WEIGHT_MAX: usize = 2 * run::WEIGHT_MAX;

/// The same for split requests. Their locks never escalate, but the event loop plans their batch.
const SPLIT_BATCH_WEIGHT_MAX: usize = 4 * run::WEIGHT_MAX;

/// The number of refused try-locks after which a request waits for its locks.
const REFUSALS_MAX: u32 = 3;

/// The number of conflicts after which a request waits for its locks, and is speculated. The first
/// may be that of an attempt without any locks.
pub(crate) const ORDER_AFTER: u32 = 2;

/// The number of conflicts after which a request locks whole groups. Its keys keep changing.
const ESCALATE_AFTER: u32 = 3;

/// The number of conflicts after which a request runs alone. Locks have not helped, so some request
/// of its batch needs a slot that is not served or a key whose transaction is in doubt.
const ISOLATE_AFTER: u32 = 5;

/// The pause between the attempts of a request that runs alone.
const BACKOFF: Duration = Duration::from_millis(20);

/// A write that the leader has accepted as its coordinator.
#[derive(Debug)]
pub(crate) struct QueuedRequest {
    pub(crate) write: QueuedWrite,
    /// The keys that it declares, and those that earlier attempts have used.
    pub(crate) footprint: Footprint,
    /// Its commands by group, if they execute there. Otherwise it is speculated.
    pub(crate) split: Option<Box<SplitRequest>>,
    pub(crate) received_at: Instant,
    /// The number of try-locks that have refused it.
    pub(crate) refusals: u32,
    /// The number of attempts that have lost to other writes.
    pub(crate) conflicts: u32,
    /// Whether it is too slow to run while others wait for it.
    pub(crate) is_slow: bool,
    /// Whether it must not share a batch.
    pub(crate) is_isolated: bool,
    /// Whether it is a write of a live import, which has a timestamp and a batch of its own.
    pub(crate) is_import: bool,
    /// Its [weight](run::weight), if it is a run.
    pub(crate) run_weight: Option<usize>,
    not_before: Instant,
    /// Since when it has been waiting for an unavailable group or slot.
    stalled_since: Option<Instant>,
}

impl QueuedRequest {
    pub(crate) fn new(write: QueuedWrite, now: Instant) -> Self {
        Self {
            write,
            footprint: Footprint::default(),
            split: None,
            received_at: now,
            refusals: 0,
            conflicts: 0,
            is_slow: false,
            is_isolated: false,
            is_import: false,
            run_weight: None,
            not_before: now,
            stalled_since: None,
        }
    }

    /// Records a lost attempt. Each makes the next one more pessimistic.
    pub(crate) fn lose(&mut self, now: Instant) {
        self.conflicts += 1;
        if self.conflicts >= ISOLATE_AFTER {
            self.is_isolated = true;
            self.stalled_since.get_or_insert(now);
            self.back_off(now);
        }
    }

    /// Records a refused try-lock. If that has refused most of its batch, another would fail too.
    pub(crate) fn refuse(&mut self, is_contended: bool) {
        self.refusals += if is_contended { REFUSALS_MAX } else { 1 };
    }

    /// Returns whether its next attempt waits for its locks, instead of trying them.
    pub(crate) fn needs_ordered_locks(&self) -> bool {
        self.refusals >= REFUSALS_MAX
            || self.conflicts >= ORDER_AFTER
            || self.footprint.0.values().any(|locks| *locks == LockSet::Group)
    }

    /// Returns the number of commands that the current attempt executes. A speculated run's weight
    /// stands for them.
    pub(crate) fn command_count(&self) -> usize {
        self.split.as_ref().map_or(self.run_weight.unwrap_or(1), |split| split.command_count())
    }

    /// Shortens the current attempt so that it needs no `refused` key. Returns whether any of it is left.
    pub(crate) fn cut(&mut self, refused: &Footprint) -> bool {
        let is_closed = |(group, locks): (&GroupId, &LockSet)| {
            *locks == LockSet::Group && self.footprint.0.contains_key(group)
        };
        !refused.0.iter().any(is_closed)
            && (!self.footprint.overlaps(refused)
                || self.split.as_mut().is_some_and(|split| split.cut(refused) > 0))
    }

    pub(crate) fn back_off(&mut self, now: Instant) {
        self.not_before = now + BACKOFF;
    }

    /// Returns the locks to take before the next attempt.
    pub(crate) fn locks(&self) -> Footprint {
        let mut locks = self.footprint.clone();
        if self.conflicts >= ESCALATE_AFTER {
            locks.0.values_mut().for_each(|locks| *locks = LockSet::Group);
        }
        locks
    }
}

/// The kind of a batch. Each has its own limit of batches in progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lane {
    /// Requests on the own group only, which need no two-phase commit.
    Local,
    /// Like `Local`, for requests whose keys are locked. They must not hold up the others.
    Blocked,
    /// Requests that involve other groups.
    Distributed,
    /// A single slow request, which runs in the background.
    Slow,
}

/// The scheduling state from which the coordinator forms a batch.
pub(crate) struct Schedule<'a> {
    pub(crate) own: GroupId,
    pub(crate) now: Instant,
    /// The footprints of the batches in progress.
    pub(crate) active: Vec<&'a Footprint>,
    pub(crate) has_room: &'a dyn Fn(Lane) -> bool,
    /// Returns whether one of these keys of the own group is locked.
    pub(crate) is_held: &'a dyn Fn(&LockSet) -> bool,
}

impl Schedule<'_> {
    fn lane_of(&self, request: &QueuedRequest) -> Lane {
        let own_locks = request.footprint.0.get(&self.own);
        match () {
            () if request.is_slow => Lane::Slow,
            () if request.footprint.others(self.own).next().is_some() => Lane::Distributed,
            () if own_locks.is_some_and(self.is_held) => Lane::Blocked,
            () => Lane::Local,
        }
    }
}

/// The reason why a request leaves the queue without being executed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Expiry {
    /// A group or slot that it needs has been unavailable for too long.
    Stalled,
    /// Its request id is about to expire.
    TooOld,
}

/// The requests that wait for a batch.
#[derive(Debug, Default)]
pub(crate) struct RequestQueue {
    waiting: VecDeque<QueuedRequest>,
    /// The ids of all waiting and batched requests.
    unfinished: BTreeSet<Id>,
    /// The groups that have failed to answer, each with whether a probe is in flight. Their requests
    /// wait, so that they do not hold up the batches of others.
    suspects: BTreeMap<GroupId, bool>,
}

impl RequestQueue {
    /// Returns the number of waiting and batched requests.
    pub(crate) fn len(&self) -> usize {
        self.unfinished.len()
    }

    /// Returns the number of requests that are in no batch.
    pub(crate) fn waiting_len(&self) -> usize {
        self.waiting.len()
    }

    pub(crate) fn contains(&self, id: Id) -> bool {
        self.unfinished.contains(&id)
    }

    pub(crate) fn push(&mut self, request: QueuedRequest) {
        self.unfinished.insert(request.write.id);
        self.waiting.push_back(request);
    }

    /// Returns requests to the front of the queue, in their order.
    pub(crate) fn requeue(&mut self, requests: Vec<QueuedRequest>) {
        for mut request in requests.into_iter().rev() {
            request.split.iter_mut().for_each(|split| split.restore());
            self.waiting.push_front(request);
        }
    }

    pub(crate) fn finish(&mut self, id: Id) {
        self.unfinished.remove(&id);
    }

    pub(crate) fn suspect(&mut self, group: GroupId) {
        self.suspects.entry(group).or_insert(false);
    }

    /// Returns the suspected groups that a request waits for and that have no probe in flight.
    pub(crate) fn begin_probes(&mut self) -> Vec<GroupId> {
        let is_needed = |group: &GroupId| {
            self.waiting.iter().any(|request| request.footprint.0.contains_key(group))
        };
        let due =
            self.suspects.iter_mut().filter(|(group, probing)| !**probing && is_needed(group));
        due.map(|(group, is_probing)| {
            *is_probing = true;
            *group
        })
        .collect()
    }

    /// Records a probe's result.
    pub(crate) fn probed(&mut self, group: GroupId, is_available: bool) {
        match is_available {
            true => drop(self.suspects.remove(&group)),
            false => drop(self.suspects.insert(group, false)),
        }
    }

    /// Forgets a group that no longer exists.
    pub(crate) fn remove_group(&mut self, group: GroupId) {
        self.suspects.remove(&group);
        self.waiting.iter_mut().for_each(|request| drop(request.footprint.0.remove(&group)));
    }

    /// Removes the runs that are better sent in pieces.
    pub(crate) fn take_declined(&mut self, now: Instant) -> Vec<QueuedRequest> {
        let is_due = |it: &QueuedRequest| it.not_before <= now && is_declined(&self.suspects, it);
        if !self.waiting.iter().any(is_due) {
            return Vec::new();
        }
        let declined: VecDeque<_>;
        (declined, self.waiting) = std::mem::take(&mut self.waiting).into_iter().partition(is_due);
        declined.into()
    }

    /// Removes the requests that `should_fail`, given how long they have waited.
    pub(crate) fn take_expired(
        &mut self,
        now: Instant,
        (stalled_max, age_max): (Duration, Duration),
        should_fail: impl Fn(&QueuedRequest, Expiry) -> bool,
    ) -> Vec<(QueuedRequest, Expiry)> {
        let mut expired = Vec::new();
        for mut request in std::mem::take(&mut self.waiting) {
            if is_suspected(&self.suspects, &request) {
                request.stalled_since.get_or_insert(now);
            } else if request.conflicts < ISOLATE_AFTER {
                request.stalled_since = None;
            }
            let expiry = match request.stalled_since {
                _ if now.since(request.received_at) >= age_max => Some(Expiry::TooOld),
                Some(since) if now.since(since) >= stalled_max => Some(Expiry::Stalled),
                _ => None,
            };
            match expiry.filter(|expiry| should_fail(&request, *expiry)) {
                Some(expiry) => expired.push((request, expiry)),
                None => self.waiting.push_back(request),
            }
        }
        expired
    }

    /// Returns whether many of the waiting requests need keys that are about to be `released`. A batch
    /// of the others would hold these up again, and so keep all later batches small.
    pub(crate) fn awaits_hot_keys<'a>(
        &self,
        released: impl Iterator<Item = &'a Footprint> + Clone,
    ) -> bool {
        let step = self.waiting.len() / HOT_SAMPLE;
        if step == 0 || !self.suspects.is_empty() {
            return false;
        }
        let sample = self.waiting.iter().step_by(step).take(HOT_SAMPLE);
        let blocked = sample.filter(|it| released.clone().any(|keys| keys.overlaps(&it.footprint)));
        blocked.count() > HOT_SAMPLE / 4
    }

    /// Removes the requests of the next batch, if one can start.
    pub(crate) fn next_batch(
        &mut self,
        schedule: &Schedule<'_>,
    ) -> Option<(Lane, Vec<QueuedRequest>)> {
        // Under load, most calls find the lanes busy. Comparing footprints would be wasted.
        if !self.waiting.iter().any(|request| (schedule.has_room)(schedule.lane_of(request))) {
            return None;
        }
        let mut batch = Forming::default();
        // The keys that earlier requests wait for.
        let mut wanted = Footprint::default();
        let mut kept = Vec::new();
        while !batch.is_full
            && let Some(request) = self.waiting.pop_front()
        {
            if request.not_before > schedule.now
                || is_suspected(&self.suspects, &request)
                || is_declined(&self.suspects, &request)
            {
                kept.push(request);
            } else if schedule.active.iter().any(|active| active.overlaps(&request.footprint))
                || wanted.overlaps(&request.footprint)
            {
                wanted.extend(&request.footprint);
                kept.push(request);
            } else {
                kept.extend(batch.offer(request, schedule));
            }
        }
        self.requeue(kept);
        Some((batch.lane?, batch.requests))
    }
}

fn is_suspected(suspects: &BTreeMap<GroupId, bool>, request: &QueuedRequest) -> bool {
    suspects.keys().any(|group| request.footprint.0.contains_key(group))
}

/// Returns whether a request is a run that would need more than key locks, or would have to wait.
fn is_declined(suspects: &BTreeMap<GroupId, bool>, request: &QueuedRequest) -> bool {
    request.run_weight.is_some()
        && (request.conflicts >= ESCALATE_AFTER
            || request.is_slow
            || is_suspected(suspects, request))
}

/// A batch that is being formed.
#[derive(Default)]
struct Forming {
    lane: Option<Lane>,
    requests: Vec<QueuedRequest>,
    /// The footprint of the first `merged` requests.
    footprint: Footprint,
    merged: usize,
    bytes: usize,
    weight: usize,
    has_runs: bool,
    is_full: bool,
}

impl Forming {
    /// Returns the batch's footprint. It is built lazily, since most requests do not need it.
    fn footprint(&mut self) -> &Footprint {
        for request in &self.requests[self.merged..] {
            self.footprint.extend(&request.footprint);
        }
        self.merged = self.requests.len();
        &self.footprint
    }

    /// Adds a request if it belongs in this batch, and otherwise returns it.
    fn offer(&mut self, request: QueuedRequest, schedule: &Schedule<'_>) -> Option<QueuedRequest> {
        let lane = schedule.lane_of(&request);
        let is_alone = request.is_slow || request.is_isolated || request.is_import;
        let weight = self.weight + request.run_weight.unwrap_or_else(|| request.footprint.weight());
        let has_runs = self.has_runs || request.run_weight.is_some();
        let (requests_max, weight_max) = match request.split {
            Some(_) => (SPLIT_BATCH_MAX, SPLIT_BATCH_WEIGHT_MAX),
            None => (BATCH_MAX, BATCH_WEIGHT_MAX),
        };
        let first = self.requests.first();
        let is_alike = first.is_some_and(|it| it.split.is_some() == request.split.is_some());
        let is_ordered = first.is_some_and(QueuedRequest::needs_ordered_locks);
        let belongs = match self.lane {
            None => (schedule.has_room)(lane),
            Some(_) if !is_alike => false,
            Some(_) if is_alone || self.bytes + request.write.proposal.len() > BATCH_BYTES_MAX => {
                false
            }
            Some(_) if has_runs && weight > weight_max => false,
            Some(Lane::Distributed) if !is_ordered && request.needs_ordered_locks() => false,
            // A request joins a slower kind of batch only if it would wait for it anyway.
            Some(Lane::Distributed)
                if lane != Lane::Distributed || is_ordered && !request.needs_ordered_locks() =>
            {
                self.footprint().overlaps(&request.footprint)
            }
            Some(current) => current == lane,
        };
        if !belongs {
            return Some(request);
        }
        self.lane.get_or_insert(lane);
        self.bytes += request.write.proposal.len();
        (self.weight, self.has_runs) = (weight, has_runs);
        self.requests.push(request);
        self.is_full = is_alone || self.requests.len() >= requests_max;
        None
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    fn footprint(keys: &[(u32, &'static str)]) -> Footprint {
        let mut footprint = Footprint::default();
        for (group, key) in keys {
            footprint.in_group(GroupId(*group)).insert(&Bytes::from_static(key.as_bytes()));
        }
        footprint
    }

    fn queue(requests: &[&[(u32, &'static str)]]) -> RequestQueue {
        let mut queue = RequestQueue::default();
        for (seq, keys) in (1..).zip(requests) {
            let id = (ClientId::default(), Seq(seq));
            let write = QueuedWrite { id, from: None, proposal: Bytes::new() };
            let request = QueuedRequest::new(write, Instant(0));
            queue.push(QueuedRequest { footprint: footprint(keys), ..request });
        }
        queue
    }

    fn next(queue: &mut RequestQueue, active: &[&Footprint]) -> Option<(Lane, Vec<u64>)> {
        let schedule = Schedule {
            own: GroupId(1),
            now: Instant(0),
            active: active.to_vec(),
            has_room: &|_| true,
            is_held: &|_| false,
        };
        let (lane, requests) = queue.next_batch(&schedule)?;
        Some((lane, requests.iter().map(|request| request.write.id.1.0).collect()))
    }

    #[test]
    fn local_requests_join_only_batches_that_they_conflict_with() {
        let mut queue = queue(&[&[(1, "a"), (2, "x")], &[(1, "b")], &[(1, "a")], &[(3, "y")]]);
        assert_eq!(next(&mut queue, &[]), Some((Lane::Distributed, vec![1, 3, 4])));
        assert_eq!(next(&mut queue, &[]), Some((Lane::Local, vec![2])));
    }

    #[test]
    fn refused_request_waits_for_its_locks_without_unrelated_ones() {
        let mut queue = queue(&[&[(2, "x")], &[(2, "y")], &[(2, "x")], &[(2, "z")]]);
        [0, 3].into_iter().for_each(|at| queue.waiting[at].refusals = REFUSALS_MAX);
        assert_eq!(next(&mut queue, &[]), Some((Lane::Distributed, vec![1, 3, 4])));
        assert_eq!(next(&mut queue, &[]), Some((Lane::Distributed, vec![2])));
    }

    #[test]
    fn keys_are_hot_if_many_waiting_requests_need_them() {
        let released = [footprint(&[(2, "hot")])];
        for (blocked, length, is_hot) in [(4, 16, false), (5, 16, true), (5, 15, false)] {
            let keys = |at| if at < blocked { &[(2, "hot")][..] } else { &[(2, "cold")] };
            let queue = queue(&(0..length).map(keys).collect::<Vec<_>>());
            assert_eq!(queue.awaits_hot_keys(released.iter()), is_hot);
        }
    }

    #[test]
    fn waiting_request_is_not_overtaken() {
        let mut queue = queue(&[&[(1, "a"), (1, "b")], &[(1, "b")], &[(1, "c")]]);
        assert_eq!(next(&mut queue, &[&footprint(&[(1, "a")])]), Some((Lane::Local, vec![3])));
        assert_eq!(next(&mut queue, &[]), Some((Lane::Local, vec![1, 2])));
    }

    #[test]
    fn unavailable_group_holds_up_only_its_own_requests() {
        let mut queue = queue(&[&[(1, "a"), (2, "x")], &[(1, "a"), (3, "y")]]);
        queue.suspect(GroupId(2));
        assert_eq!(next(&mut queue, &[]), Some((Lane::Distributed, vec![2])));
        assert_eq!((queue.begin_probes(), queue.begin_probes()), (vec![GroupId(2)], vec![]));
        queue.probed(GroupId(2), true);
        assert_eq!(next(&mut queue, &[]), Some((Lane::Distributed, vec![1])));
    }
}
