//! The snapshot barrier, which pauses all writes while a backup opens views of all groups.
//!
//! A barrier takes a [lock](BarrierLock) in each group, which stops new writes there, and waits for
//! the transactions that have prepared. Each lock is a lease, which its group releases after a second
//! without renewal. The acquiring node renews the locks until any node releases them, or a group or the
//! client has been silent for too long. A lapsed lock is never recreated, so a barrier whose locks all
//! exist has held without interruption.

use std::collections::BTreeMap;
use std::time::Duration;

use kontiki_client::BARRIER_GROUPS_MAX;
use kontiki_commands::command::Read;
use kontiki_commands::command::txn::barrier::BarrierStatus;
use kontiki_commands::command::txn::encoding::decode_field;
use kontiki_commands::command::txn::protocol::InDoubt;
use kontiki_net::proto::{Resting, RestingGroup};
use kontiki_net::{Failure, FailureCode};
use kontiki_routing::{RequestBody, Response, Target};
use kontiki_types::injection::{InjectedBug, injected};
use kontiki_types::{ClientId, GroupId, Instant};
use kontiki_values::Reply;

use crate::barrier_lock::{BarrierLock, SILENCE_MAX};
use crate::context::{Context, Requester};
use crate::output::{Completion, Notice};

const _: () = assert!(BARRIER_GROUPS_MAX >= kontiki_shard::GROUPS_MAX);

/// The polling interval while a group's transactions drain.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The longest that a lock outlasts its last renewal: the lease, and a margin for its release.
const EXPIRY: Duration = Duration::from_millis(1250);

/// The interval between renewals, a quarter of the lease.
const RENEWAL_INTERVAL: Duration = Duration::from_millis(250);

/// The time that a client gets to open its views, as a multiple of the time that the locks took. Both
/// grow with the number of groups and the latency between the nodes.
const VIEW_TIME_FACTOR: u32 = 4;

/// The barriers that this node holds or releases, by the ticket of their call.
pub(crate) struct Barriers {
    pause_max: Duration,
    held: BTreeMap<u64, HeldBarrier>,
    releases: BTreeMap<u64, Release>,
    /// The locks that were still in flight when their barrier was aborted. A release could overtake them.
    abandoned: BTreeMap<LockId, BarrierLock>,
    requests: LockRequests,
}

struct HeldBarrier {
    /// The reply to the call, until the barrier is established.
    reply: Option<Resting>,
    locks: Vec<HeldLock>,
    /// The number of locks that are not [`LockPhase::Drained`].
    undrained: usize,
    since: Instant,
    /// The time at which the barrier is released, unless it makes progress.
    deadline: Instant,
}

struct HeldLock {
    lock: BarrierLock,
    phase: LockPhase,
    /// The time of the next renewal, which is the maximum while there is no lease to renew.
    renew_at: Instant,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum LockPhase {
    Acquiring,
    /// The reads for transactions that hold locks are in flight. `is_busy` if one has found any.
    Checking {
        reads: u8,
        is_busy: bool,
    },
    /// Transactions held locks, and the next check is at this time.
    Draining(Instant),
    Drained,
}

struct Release {
    locks: Vec<BarrierLock>,
    remaining: usize,
    /// Whether all locks so far were still held.
    result: Result<bool, Failure>,
}

#[derive(Clone, Copy)]
enum LockStep {
    Acquire,
    ReadLocks,
    ReadPrepared,
    /// A renewal, with the time of the next.
    Renew(Instant),
    /// The read that shows whether the lock has lasted until its release.
    Verify,
    Release,
}

/// A call's ticket, and the position of one of its locks.
type LockId = (u64, usize);

/// The requests in flight, by ticket.
#[derive(Default)]
struct LockRequests(BTreeMap<u64, (LockId, LockStep)>);

impl Barriers {
    pub(crate) fn new(request_timeout: Duration) -> Self {
        let (held, releases, abandoned, requests) = Default::default();
        Self { pause_max: pause_max(request_timeout), held, releases, abandoned, requests }
    }

    /// Starts to establish a barrier in all groups.
    pub(crate) fn acquire(&mut self, context: &mut Context, call: u64) {
        let groups = context.routing.configuration.as_ref().map_or(0, |it| it.groups().count());
        if groups < 2 {
            return complete(context, call, Completion::BarrierAcquired(Ok(Resting::default())));
        }
        let client = context.new_session();
        let locks = BarrierLock::in_each_group(client, context);
        let group =
            |lock: &BarrierLock| RestingGroup { group: lock.group.0, key: lock.key.clone() };
        let reply = Some(Resting {
            client_id: client.to_bytes().to_vec().into(),
            groups: locks.iter().map(group).collect(),
            epoch: context.routing.epoch().0,
        });
        // No lock waits for another barrier, and a transaction that meets one aborts, so all groups can
        // be locked at once.
        for (position, lock) in locks.iter().enumerate() {
            self.requests.send(context, (call, position), lock, LockStep::Acquire);
        }
        let held = |lock| HeldLock { lock, phase: LockPhase::Acquiring, renew_at: Instant::MAX };
        let (undrained, locks) = (locks.len(), locks.into_iter().map(held).collect());
        let (since, deadline) = (context.now, context.now + SILENCE_MAX.min(self.pause_max));
        let previous =
            self.held.insert(call, HeldBarrier { reply, locks, undrained, since, deadline });
        debug_assert!(previous.is_none(), "call {call} acquires two barriers");
    }

    /// Starts to release a barrier, and to find out whether it has held in all groups until now.
    pub(crate) fn release(&mut self, context: &mut Context, call: u64, barrier: &Resting) {
        let result = match barrier.client_id.as_ref().try_into().map(ClientId::from_bytes) {
            Err(_) => {
                Err(Failure::not_applied(FailureCode::Invalid, "client_id must have 20 bytes"))
            }
            Ok(_) if barrier.groups.len() > BARRIER_GROUPS_MAX => Err(too_many_groups()),
            Ok(_) if barrier.groups.is_empty() => Ok(true),
            Ok(client) => {
                let locks: Vec<BarrierLock> = locks_of(client, barrier).collect();
                for (position, lock) in locks.iter().enumerate() {
                    self.requests.send(context, (call, position), lock, LockStep::Verify);
                }
                let remaining = locks.len();
                let previous =
                    self.releases.insert(call, Release { locks, remaining, result: Ok(true) });
                debug_assert!(previous.is_none(), "call {call} releases two barriers");
                return;
            }
        };
        complete(context, call, Completion::BarrierReleased(result));
    }

    pub(crate) fn poll(&mut self, context: &mut Context) -> Instant {
        let (now, mut deadline, mut expired) = (context.now, Instant::MAX, Vec::new());
        for (&call, barrier) in &mut self.held {
            if barrier.deadline <= now {
                let message = "cannot pause the writes of all groups: one of them is too slow";
                expired.push((call, Failure::may_retry(FailureCode::Conflict, message)));
                continue;
            }
            deadline = deadline.min(barrier.deadline);
            for (position, held) in barrier.locks.iter_mut().enumerate() {
                match held.phase {
                    LockPhase::Draining(at) if at <= now => {
                        self.requests.check(context, (call, position), held);
                    }
                    LockPhase::Draining(at) => deadline = deadline.min(at),
                    _ => {}
                }
                if held.renew_at <= now {
                    held.renew_at = Instant::MAX;
                    let step = LockStep::Renew(now + RENEWAL_INTERVAL);
                    self.requests.send(context, (call, position), &held.lock, step);
                }
                deadline = deadline.min(held.renew_at);
            }
        }
        for (call, failure) in expired {
            self.abort(context, call, failure);
        }
        deadline
    }

    pub(crate) fn on_answer(&mut self, context: &mut Context, ticket: u64, answer: Response) {
        let Some((id, step)) = self.requests.0.remove(&ticket) else { return };
        let reply = context.reply_of(answer);
        if let Some(lock) = self.abandoned.remove(&id) {
            self.requests.send(context, id, &lock, LockStep::Release);
        } else if matches!(step, LockStep::Verify | LockStep::Release) {
            self.advance_release(context, id, step, reply);
        } else if let Err(failure) = self.advance_lock(context, id, step, reply) {
            self.abort(context, id.0, failure);
        }
    }

    fn advance_lock(
        &mut self,
        context: &mut Context,
        (call, position): LockId,
        step: LockStep,
        reply: Result<Reply, Failure>,
    ) -> Result<(), Failure> {
        let Some(barrier) = self.held.get_mut(&call) else { return Ok(()) };
        let Some(held) = barrier.locks.get_mut(position) else { return Ok(()) };
        let (now, limit) = (context.now, barrier.since + self.pause_max);
        let has_found_locks = match step {
            LockStep::Acquire => {
                // Even after an error, the lock may exist.
                held.phase = LockPhase::Draining(now);
                reply?;
                held.renew_at = now + RENEWAL_INTERVAL;
                barrier.deadline = limit.min(now + SILENCE_MAX);
                self.requests.check(context, (call, position), held);
                return Ok(());
            }
            LockStep::Renew(next) => {
                // After an error the lock may still exist, and the next renewal finds out.
                held.renew_at = next;
                if reply.is_ok_and(|reply| reply != Reply::Ok) {
                    self.on_lock_ended(context, call);
                }
                return Ok(());
            }
            LockStep::ReadLocks => status(&reply?)?.has_older_locks,
            _ => has_prepared_txns(&reply?)?,
        };
        let LockPhase::Checking { reads, is_busy } = held.phase else { return Ok(()) };
        held.phase = match (reads - 1, is_busy || has_found_locks) {
            (0, false) => LockPhase::Drained,
            (0, true) => LockPhase::Draining(now + POLL_INTERVAL),
            (reads, is_busy) => LockPhase::Checking { reads, is_busy },
        };
        if held.phase == LockPhase::Drained {
            barrier.undrained -= 1;
            let mut timeout = SILENCE_MAX;
            if let Some(reply) = barrier.reply.take_if(|_| barrier.undrained == 0) {
                timeout = timeout.max(now.since(barrier.since) * VIEW_TIME_FACTOR);
                complete(context, call, Completion::BarrierAcquired(Ok(reply)));
            }
            barrier.deadline = limit.min(now + timeout);
        }
        Ok(())
    }

    /// Stops holding a barrier of which a lock has lapsed or was released. An established one is left
    /// to its caller's release.
    fn on_lock_ended(&mut self, context: &mut Context, call: u64) {
        if self.held.get(&call).is_some_and(|barrier| barrier.reply.is_some()) {
            let message = "the snapshot barrier has lapsed";
            self.abort(context, call, Failure::may_retry(FailureCode::Conflict, message));
        }
        self.held.remove(&call);
    }

    /// Releases a barrier's locks, and fails its call unless that has completed.
    fn abort(&mut self, context: &mut Context, call: u64, failure: Failure) {
        let Some(barrier) = self.held.remove(&call) else { return };
        for (position, HeldLock { lock, phase, .. }) in barrier.locks.into_iter().enumerate() {
            match phase {
                LockPhase::Acquiring => drop(self.abandoned.insert((call, position), lock)),
                _ => self.requests.send(context, (call, position), &lock, LockStep::Release),
            }
        }
        if barrier.reply.is_some() {
            complete(context, call, Completion::BarrierAcquired(Err(failure)));
        }
    }

    fn advance_release(
        &mut self,
        context: &mut Context,
        (call, position): LockId,
        step: LockStep,
        reply: Result<Reply, Failure>,
    ) {
        let Some(release) = self.releases.get_mut(&call) else { return };
        if let (LockStep::Verify, Some(lock)) = (step, release.locks.get(position)) {
            let is_held = reply.and_then(|reply| status(&reply)).map(|status| {
                status.barriers.iter().any(|barrier| barrier.txn.id == lock.id)
                    || injected(InjectedBug::BarrierLapseUnnoticed)
            });
            if let Ok(has_lasted) = release.result {
                release.result = is_held.map(|is_held| has_lasted && is_held);
            }
            return self.requests.send(context, (call, position), lock, LockStep::Release);
        }
        // If the release has failed, the lease lapses.
        release.remaining -= 1;
        if release.remaining == 0
            && let Some(Release { result, .. }) = self.releases.remove(&call)
        {
            complete(context, call, Completion::BarrierReleased(result));
        }
    }
}

impl LockRequests {
    /// Reads whether transactions still hold locks in the group.
    fn check(&mut self, context: &mut Context, id: LockId, held: &mut HeldLock) {
        held.phase = LockPhase::Checking { reads: 2, is_busy: false };
        self.send(context, id, &held.lock, LockStep::ReadLocks);
        self.send(context, id, &held.lock, LockStep::ReadPrepared);
    }

    fn send(&mut self, context: &mut Context, id: LockId, lock: &BarrierLock, step: LockStep) {
        let body = match step {
            LockStep::Acquire => lock.acquire(context),
            LockStep::ReadLocks | LockStep::Verify => RequestBody::Read(Read::Unresolved {}),
            LockStep::ReadPrepared => RequestBody::Read(Read::InDoubt {}),
            LockStep::Renew(_) => lock.renew(context),
            LockStep::Release => lock.release(context),
        };
        let ticket = context.next_number();
        self.0.insert(ticket, (id, step));
        context.request((Requester::Barrier, ticket), Target::Group(lock.group), body);
    }
}

/// Returns how long a node holds a barrier at most. Even if it crashes at the end, the pause stays within
/// `request_timeout`, unless that is shorter than two leases.
fn pause_max(request_timeout: Duration) -> Duration {
    request_timeout.saturating_sub(EXPIRY).max(request_timeout.min(EXPIRY))
}

fn locks_of(client: ClientId, barrier: &Resting) -> impl Iterator<Item = BarrierLock> {
    let groups = barrier.groups.iter();
    groups.map(move |it| BarrierLock::new(client, GroupId(it.group), it.key.clone()))
}

fn status(reply: &Reply) -> Result<BarrierStatus, Failure> {
    BarrierStatus::read(reply).map_err(|_| unexpected())
}

fn has_prepared_txns(reply: &Reply) -> Result<bool, Failure> {
    let Reply::Bulk(bytes) = reply else { return Err(unexpected()) };
    Ok(!decode_field::<InDoubt>(bytes).map_err(|_| unexpected())?.prepared.is_empty())
}

fn complete(context: &mut Context, call: u64, completion: Completion) {
    context.notify(Notice::Completed(call, completion));
}

fn too_many_groups() -> Failure {
    Failure::not_applied(FailureCode::Invalid, "too many groups for a snapshot barrier")
}

fn unexpected() -> Failure {
    Failure::unknown(FailureCode::Internal, "the state machine gave an unexpected reply")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pause_leaves_time_for_an_abandoned_lease_to_lapse() {
        let limit = |millis| pause_max(Duration::from_millis(millis)).as_millis();
        assert_eq!([500, 2000, 5000, 30_000].map(limit), [500, 1250, 3750, 28_750]);
    }
}
