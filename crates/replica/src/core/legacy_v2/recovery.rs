//! The state of recovery for locally led groups.
//!
//! The coordinator's leader delivers each commit decision to the participants, and deletes the
//! commit record once all have acknowledged it. A participant's leader resolves a stale lock by
//! querying the coordinator, which fences any later commit.
//!
//! All state here is soft: any leader can rebuild it from the group's replicated state.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use kontiki_kv::command::Write;
use kontiki_kv::legacy_v2::{Change, Decided, RequestId, TxnStep, Unresolved};
use kontiki_kv::{Proposal, Reply, TxnId, WITHDRAWN, WriteRequest};
use kontiki_session::types::{RETENTION_MILLIS, SessionWrite};
use kontiki_types::injection::{InjectedBug, injected};
use kontiki_types::{ClientId, GroupId, Instant, LogTime, Seq, Slot};

use crate::peer::BootId;
use crate::routed_request::remove_matching;

/// Age at which a lock is stale and its coordinator is queried. A normal transaction takes a few
/// milliseconds.
const LOCK_TIMEOUT: Duration = Duration::from_secs(1);

/// Delay before a failed step is retried.
const RETRY_DELAY: Duration = Duration::from_millis(20);

/// Connection number in the client id that the core uses for its own writes.
const CONNECTION: u64 = u64::MAX - 1;

/// An outstanding recovery request.
#[derive(Clone, Copy, Debug)]
pub(crate) enum RecoveryStep {
    /// Scans a group for unresolved transactions.
    Scan(GroupId),
    /// Delivers a commit decision, which is stored in `slot`, to a participant.
    Deliver { coordinator: GroupId, id: TxnId, slot: Slot, participant: GroupId },
    /// Deletes a commit record at the coordinator.
    Forget(GroupId, TxnId),
    /// Queries the coordinator about a stale lock in this group.
    Query(GroupId, TxnId),
    /// Unlocks the keys of a transaction that did not commit.
    Unlock(GroupId, TxnId),
}

/// A 2PC step to submit to a group's log.
#[derive(Debug)]
pub(crate) struct RecoveryWrite {
    pub(crate) to: GroupId,
    pub(crate) step: TxnStep,
    pub(crate) purpose: RecoveryStep,
}

/// The work that follows from the result of a recovery request.
#[derive(Debug)]
#[allow(clippy::large_enum_variant, reason = "returned and handled one at a time")]
pub(crate) enum FollowUp {
    /// Resolve the transactions that a scan of this group has found.
    Resolve(GroupId, Unresolved),
    Submit(RecoveryWrite),
}

/// The recovery phase of one transaction in one group.
#[derive(Debug)]
enum RecoveryPhase {
    /// Waiting for these participants to acknowledge the decision.
    Delivering(BTreeSet<GroupId>),
    /// Querying the coordinator about these locked keys.
    Querying(Vec<Bytes>),
    /// Unlocking the keys.
    Unlocking,
}

/// The scan schedule, and the transactions being recovered.
#[derive(Debug)]
pub(crate) struct TxnRecovery {
    client: ClientId,
    /// Time of each group's next scan.
    scans: BTreeMap<GroupId, Instant>,
    in_progress: BTreeMap<(GroupId, TxnId), RecoveryPhase>,
    last_seq: u64,
    unanswered: BTreeSet<u64>,
}

impl TxnRecovery {
    pub(crate) fn new(BootId { incarnation, boot }: BootId) -> Self {
        Self {
            client: ClientId { incarnation, boot, connection: CONNECTION },
            scans: BTreeMap::new(),
            in_progress: BTreeMap::new(),
            last_seq: 0,
            unanswered: BTreeSet::new(),
        }
    }

    /// Returns the time of the next scan.
    pub(crate) fn deadline(&self) -> Instant {
        self.scans.values().copied().min().unwrap_or(Instant::MAX)
    }

    /// Schedules a scan of a group no later than `at`.
    pub(crate) fn schedule_scan(&mut self, group: GroupId, at: Instant) {
        let scheduled = self.scans.entry(group).or_insert(at);
        *scheduled = at.min(*scheduled);
    }

    /// Schedules another scan of a group after a step has failed.
    pub(crate) fn schedule_retry(&mut self, group: GroupId, now: Instant) {
        self.schedule_scan(group, now + RETRY_DELAY);
    }

    /// Removes and returns the groups whose scan is due.
    pub(crate) fn take_due_scans(&mut self, now: Instant) -> Vec<GroupId> {
        if self.deadline() > now {
            return Vec::new();
        }
        remove_matching(&mut self.scans, |at| *at <= now)
            .into_iter()
            .map(|(group, _)| group)
            .collect()
    }

    pub(crate) fn is_in_progress(&self, group: GroupId, id: TxnId) -> bool {
        self.in_progress.contains_key(&(group, id))
    }

    /// Returns whether a lock of this `age` is stale. If not, schedules a scan for when it will be.
    pub(crate) fn check_stale(&mut self, group: GroupId, age: Duration, now: Instant) -> bool {
        let is_stale = age >= LOCK_TIMEOUT;
        if !is_stale {
            self.schedule_scan(group, now + (LOCK_TIMEOUT - age).max(RETRY_DELAY));
        }
        is_stale
    }

    /// Starts to deliver a commit decision. Returns each participant's writes, which it applies as
    /// it unlocks the keys, or `None` if a key has no known `owner`.
    pub(crate) fn begin_delivery(
        &mut self,
        coordinator: GroupId,
        id: TxnId,
        decision: Decided,
        owner: impl Fn(Slot) -> Option<GroupId>,
    ) -> Option<Vec<RecoveryWrite>> {
        let Decided { home: slot, keys, mut record } = decision;
        let mut participants: BTreeMap<GroupId, Vec<(Bytes, Change)>> = BTreeMap::new();
        for (key, change) in keys {
            participants.entry(owner(Slot::of(&key))?).or_default().push((key, change));
        }
        if injected(InjectedBug::DecisionHalfTold) {
            participants = participants.into_iter().take(1).collect();
        }
        let pending = participants.keys().copied().collect();
        self.in_progress.insert((coordinator, id), RecoveryPhase::Delivering(pending));
        let writes = participants.into_iter().map(|(participant, keys)| {
            // The completion record goes to the participant that owns its slot.
            let owns_slot = |(request_id, _): &mut (RequestId, Reply)| {
                keys.iter().any(|(key, _)| Slot::of(key) == request_id.slot)
            };
            let record = record.take_if(owns_slot);
            RecoveryWrite {
                to: participant,
                step: TxnStep::Release { id, keys, record },
                purpose: RecoveryStep::Deliver { coordinator, id, slot, participant },
            }
        });
        Some(writes.collect())
    }

    /// Records that the coordinator is being queried about a stale lock on `keys`.
    pub(crate) fn begin_query(&mut self, group: GroupId, id: TxnId, keys: Vec<Bytes>) {
        self.in_progress.insert((group, id), RecoveryPhase::Querying(keys));
    }

    /// Starts to unlock keys without writing them.
    pub(crate) fn begin_unlock(
        &mut self,
        group: GroupId,
        id: TxnId,
        keys: Vec<Bytes>,
    ) -> RecoveryWrite {
        self.in_progress.insert((group, id), RecoveryPhase::Unlocking);
        let keys = keys.into_iter().map(|key| (key, None)).collect();
        let step = TxnStep::Release { id, keys, record: None };
        RecoveryWrite { to: group, step, purpose: RecoveryStep::Unlock(group, id) }
    }

    /// Encodes a step as an exactly-once write, whose deadline counts from `log_time`.
    pub(crate) fn encode_write(&mut self, step: TxnStep, log_time: LogTime) -> SessionWrite {
        let write = Write::from(step);
        let slot = write.home_slot();
        let mut command = Vec::new();
        write.encode(&mut command);
        self.last_seq += 1;
        self.unanswered.insert(self.last_seq);
        let (client, seq) = (self.client, Seq(self.last_seq));
        let low = self.unanswered.first().copied().map_or(seq, Seq);
        let deadline = LogTime(log_time.0.saturating_add(RETENTION_MILLIS));
        let request =
            WriteRequest { client, seq, low, deadline, after: None, slot, command: command.into() };
        SessionWrite { client, seq, proposal: Proposal::write(LogTime(0), request).to_bytes() }
    }

    /// Handles the result of a recovery request, which has a `seq` if it is a write. Without a
    /// reply, the step is retried after another scan.
    pub(crate) fn on_result(
        &mut self,
        step: RecoveryStep,
        seq: Option<u64>,
        reply: Option<Reply>,
        now: Instant,
    ) -> Option<FollowUp> {
        if let Some(seq) = seq {
            self.unanswered.remove(&seq);
        }
        match (step, reply) {
            (RecoveryStep::Scan(group), Some(reply)) => {
                return Some(FollowUp::Resolve(group, Unresolved::read(&reply).ok()?));
            }
            (RecoveryStep::Scan(group), None) => self.schedule_retry(group, now),
            (RecoveryStep::Deliver { coordinator, id, slot, participant }, Some(Reply::Ok)) => {
                if let Some(RecoveryPhase::Delivering(pending)) =
                    self.in_progress.get_mut(&(coordinator, id))
                    && pending.remove(&participant)
                    && pending.is_empty()
                {
                    let step = TxnStep::Forget { id, home: slot };
                    let purpose = RecoveryStep::Forget(coordinator, id);
                    return Some(FollowUp::Submit(RecoveryWrite {
                        to: coordinator,
                        step,
                        purpose,
                    }));
                }
            }
            (RecoveryStep::Query(group, id), Some(reply)) if rules_out_commit(&reply) => {
                if let Some(RecoveryPhase::Querying(keys)) = self.in_progress.remove(&(group, id)) {
                    return Some(FollowUp::Submit(self.begin_unlock(group, id, keys)));
                }
            }
            (RecoveryStep::Forget(group, id), Some(_)) => {
                self.in_progress.remove(&(group, id));
            }
            (
                RecoveryStep::Deliver { coordinator: group, id, .. }
                | RecoveryStep::Query(group, id)
                | RecoveryStep::Forget(group, id)
                | RecoveryStep::Unlock(group, id),
                _,
            ) => {
                self.in_progress.remove(&(group, id));
                self.schedule_retry(group, now);
            }
        }
        None
    }
}

/// Returns whether the coordinator's reply guarantees that no commit decision will be delivered
/// anymore.
fn rules_out_commit(reply: &Reply) -> bool {
    match reply {
        Reply::Array(parts) => parts.first() == Some(&Reply::Integer(0)),
        reply => *reply == Reply::Integer(WITHDRAWN),
    }
}
