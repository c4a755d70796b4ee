//! The two-phase commit of cluster version 2, which gateways drive until all nodes are upgraded.
//!
//! The gateway prepares the participants in ascending group order: each locks its keys and returns
//! their values. The highest group is the coordinator, whose log records the commit. A waiting
//! transaction holds locks only in lower groups, so there is no deadlock. After the commit, the
//! coordinator notifies the participants. Before it, a transaction that cannot proceed releases its
//! own locks.
//!
//! A script that accesses an undeclared key is rerun with that key locked.
//!
//! Invariants
//! - At most one request is in flight.
//! - Keys are unlocked without their writes only if the transaction has not committed and never
//!   will.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kontiki_commands::command::keyspace::SwapDb;
use kontiki_commands::command::scripts::{self, ExecScripts};
use kontiki_commands::command::{Read, Write};
use kontiki_commands::legacy_v2::{Decision, RequestId, TxnStep, is_missing_slots_error};
use kontiki_commands::{TransferredValue, TxnId, Values, WITHDRAWN};
use kontiki_routing::{Answer, Ask, Failure, RoutingTable, Target};
use kontiki_types::injection::{InjectedBug, injected};
use kontiki_types::{ClusterVersion, CollectBTree, GroupId, LogTime, Seq, Slot};
use kontiki_values::Reply;

use super::TxnAction;
use super::request_ids::{RequestIds, retry_deadline};
use crate::connection::{error, into_reply};
use crate::host::Host;

/// The protocol state of a transaction.
#[derive(Debug)]
pub(crate) struct Gateway {
    pub(super) keys: BTreeSet<Bytes>,
    /// The watched keys and their versions.
    watched: BTreeMap<Bytes, u64>,
    /// The request id of a native client, which may retry the transaction.
    request_id: Option<RequestId>,
    stage: Stage,
}

#[derive(Debug)]
enum Stage {
    /// Locating the slots of these keys, one at a time.
    LocatingSlots(Vec<Bytes>),
    /// Executing as an ordinary write, because one group owns all keys.
    SingleGroup,
    Preparing(Attempt),
    Committing(Attempt),
    /// Resolving an in-doubt write after its group lost the slot or its leader. Before the write is
    /// retried with a new sequence number, the slot of its completion record is asked whether any
    /// copy took effect.
    Resolving(TxnId, Option<Attempt>),
    Unlocking(Attempt, AfterUnlock),
}

impl Stage {
    /// Returns whether the request in flight may commit the write.
    fn may_commit(&self) -> bool {
        matches!(self, Self::SingleGroup | Self::Committing(_))
    }
}

#[derive(Debug)]
enum AfterUnlock {
    Retry,
    Answer(Reply),
}

#[derive(Debug)]
struct Attempt {
    id: TxnId,
    /// The deadline of the commit.
    deadline: LogTime,
    coordinator: GroupId,
    coordinator_keys: Vec<Bytes>,
    /// The participants not yet prepared, with the next one last.
    unprepared: Vec<(GroupId, Vec<Bytes>)>,
    /// The participants that hold locks, or may.
    prepared: Vec<(GroupId, Vec<Bytes>)>,
    values: Vec<(Bytes, Option<TransferredValue>)>,
}

/// Everything that one step of the protocol needs.
pub(super) struct Driver<'a> {
    pub(super) state: &'a mut Gateway,
    pub(super) write: &'a Write,
    /// The slot that stores the completion record.
    pub(super) record_slot: &'a mut Slot,
    pub(super) may_retry: bool,
    pub(super) ids: &'a mut RequestIds,
    pub(super) host: &'a dyn Host,
}

impl Gateway {
    pub(crate) fn new(write: &Write, request_id: Option<RequestId>) -> Box<Self> {
        let watched = match (write, write.data::<ExecScripts>()) {
            (Write::Exec { watched, .. }, _) | (_, Some(ExecScripts { watched, .. })) => {
                watched.iter().cloned().collect_btree()
            }
            _ => BTreeMap::new(),
        };
        let mut keys = BTreeSet::new();
        write.each_key(&mut |key| {
            keys.insert(key.clone());
        });
        Box::new(Self { keys, watched, request_id, stage: Stage::SingleGroup })
    }

    /// Returns the target of a native client's write, if one group owns all its keys.
    pub(crate) fn single_owner(&self, routing: &RoutingTable) -> Option<Target> {
        let mut owners = self.keys.iter().map(|key| routing.owner(Slot::of(key)));
        let Some(first) = owners.next() else { return Some(Target::Slot(Slot::default())) };
        first.filter(|_| owners.all(|owner| owner == first)).map(Target::Group)
    }

    /// Returns one key per slot.
    fn one_key_per_slot(&self) -> Vec<Bytes> {
        let slots: BTreeMap<Slot, &Bytes> =
            self.keys.iter().map(|key| (Slot::of(key), key)).collect_btree();
        slots.into_values().cloned().collect()
    }
}

impl Driver<'_> {
    /// Handles the answer to the last request, which had the number `seq` if it was a write.
    pub(super) fn on_answer(&mut self, seq: Option<Seq>, answer: Answer) -> TxnAction {
        if let Some(seq) = seq {
            // If the commit is in doubt, resolve it before unlocking or retrying.
            let is_resolvable = match answer {
                Answer::Failed(Failure::NotHere) => true,
                Answer::Failed(Failure::Unknown) => {
                    self.may_retry && !injected(InjectedBug::ReleasedInDoubt)
                }
                _ => false,
            };
            if is_resolvable && self.state.stage.may_commit() {
                return self.resolve_in_doubt(seq);
            }
            self.ids.complete(seq);
        }
        match std::mem::replace(&mut self.state.stage, Stage::SingleGroup) {
            Stage::LocatingSlots(remaining) => match answer {
                Answer::Reply(_) => self.locate_slots(remaining),
                Answer::Failed(failure) => TxnAction::Done(error(failure.line())),
            },
            Stage::SingleGroup => self.on_write_reply(into_reply(answer)),
            Stage::Resolving(id, attempt) => {
                self.ids.complete(id.seq);
                match (answer, attempt) {
                    (Answer::Reply(Reply::Integer(WITHDRAWN)), Some(attempt)) => {
                        self.unlock_next(attempt, AfterUnlock::Retry)
                    }
                    (Answer::Reply(Reply::Integer(WITHDRAWN)), None) => self.retry_txn(),
                    (Answer::Reply(Reply::Array(mut replies)), _) if replies.len() == 2 => {
                        let reply = replies.swap_remove(1);
                        self.on_write_reply(reply)
                    }
                    _ => TxnAction::Done(error(Failure::Unknown.line())),
                }
            }
            Stage::Preparing(attempt) => self.on_prepare_answer(attempt, answer),
            Stage::Committing(attempt) => self.on_commit_answer(attempt, answer),
            // Ignore failures: the participant's recovery will release the locks.
            Stage::Unlocking(attempt, after_unlock) => self.unlock_next(attempt, after_unlock),
        }
    }

    /// Returns the write that the coordinator executes, given its sorted keys `own`. Other watched
    /// keys are dropped, because the participants validated them when they took the locks.
    fn for_coordinator(&self, own: &[Bytes]) -> Write {
        let own = |watched: &[(Bytes, u64)]| {
            watched.iter().filter(|(key, _)| own.binary_search(key).is_ok()).cloned().collect()
        };
        if let Some(ExecScripts { watched, commands }) = self.write.data() {
            return ExecScripts { watched: own(watched), commands: commands.clone() }.into();
        }
        match self.write {
            Write::Exec { watched, commands } => {
                Write::Exec { watched: own(watched), commands: commands.clone() }
            }
            write => write.clone(),
        }
    }

    /// Aborts the in-doubt write `seq` at the slot of its completion record, or learns that it has
    /// committed.
    fn resolve_in_doubt(&mut self, seq: Seq) -> TxnAction {
        let record_slot = *self.record_slot;
        let attempt = match std::mem::replace(&mut self.state.stage, Stage::SingleGroup) {
            Stage::Committing(attempt) => Some(attempt),
            _ => None,
        };
        let id = TxnId { client: self.ids.client(), seq };
        // This deadline is later than the write's.
        let deadline = retry_deadline(self.host);
        let step = TxnStep::Withdraw { id, home: record_slot, deadline };
        match self.ids.assign(&step.into(), record_slot, self.host) {
            Ok(write) => {
                self.state.stage = Stage::Resolving(id, attempt);
                TxnAction::Send(Target::Slot(record_slot), Ask::Write(write))
            }
            Err(_) => TxnAction::Done(error(Failure::Unknown.line())),
        }
    }

    /// Handles the write's reply, and retries if slots were missing.
    fn on_write_reply(&mut self, reply: Reply) -> TxnAction {
        let is_swapdb = self.write.data::<SwapDb>().is_some();
        if is_swapdb && is_missing_slots_error(&reply) && self.may_retry {
            return self.retry_txn();
        }
        TxnAction::Done(reply)
    }

    /// Restarts the transaction after an aborted attempt, locating its slots first.
    fn retry_txn(&mut self) -> TxnAction {
        if !self.may_retry {
            return TxnAction::Done(error(Failure::Overloaded.line()));
        }
        let keys = self.state.one_key_per_slot();
        self.locate_slots(keys)
    }

    /// Locates the next slot with a read, which waits until the slot is served.
    fn locate_slots(&mut self, mut keys: Vec<Bytes>) -> TxnAction {
        let Some(key) = keys.pop() else { return self.begin_attempt() };
        let to = Target::Slot(Slot::of(&key));
        self.state.stage = Stage::LocatingSlots(keys);
        TxnAction::Send(to, Ask::Read(Read::Versions { keys: vec![key] }))
    }

    pub(super) fn begin_attempt(&mut self) -> TxnAction {
        let routing = self.host.routing_table();
        let swapdb = self.write.data::<SwapDb>();
        if let Some(swapdb) = swapdb {
            let keys = routing.key_in_each_group(|number| swapdb.key(number));
            self.state.keys = keys.into_values().collect();
        }
        // `SWAPDB` goes through 2PC even if one group now owns all slots.
        let needs_locks = swapdb.is_some();
        let mut groups: BTreeMap<GroupId, Vec<Bytes>> = BTreeMap::new();
        for key in &self.state.keys {
            match routing.owner(Slot::of(key)) {
                Some(group) => groups.entry(group).or_default().push(key.clone()),
                None => return self.locate_slots(vec![key.clone()]),
            }
        }
        // The highest-numbered group is the coordinator.
        let Some((group, own_keys)) = groups.pop_last() else {
            let record_slot = routing.coordinator_slot(self.write);
            return self.submit_to_one_group(record_slot, Target::Slot(record_slot));
        };
        let record_slot = own_keys.first().map(|key| Slot::of(key)).unwrap_or_default();
        *self.record_slot = record_slot;
        if groups.is_empty() && !needs_locks {
            let is_single_slot = own_keys.iter().all(|key| Slot::of(key) == record_slot);
            let to = if is_single_slot { Target::Slot(record_slot) } else { Target::Group(group) };
            return self.submit_to_one_group(record_slot, to);
        }
        let ids = &mut *self.ids;
        let id = TxnId { client: ids.client(), seq: ids.next_seq() };
        self.prepare_next(Attempt {
            id,
            deadline: retry_deadline(self.host),
            coordinator: group,
            coordinator_keys: own_keys,
            unprepared: groups.into_iter().rev().collect(),
            prepared: Vec::new(),
            values: Vec::new(),
        })
    }

    /// Submits the transaction as an ordinary write to the group that owns all its keys.
    fn submit_to_one_group(&mut self, record_slot: Slot, to: Target) -> TxnAction {
        if self.state.request_id.is_some() {
            // The caller must resubmit it as a single write under the client's request id.
            return TxnAction::Done(error(Failure::NotHere.line()));
        }
        (self.state.stage, *self.record_slot) = (Stage::SingleGroup, record_slot);
        match self.ids.assign(self.write, record_slot, self.host) {
            Ok(write) => TxnAction::Send(to, Ask::Write(write)),
            Err(refusal) => TxnAction::Done(refusal),
        }
    }

    /// Prepares the next participant, or sends the commit to the coordinator once all are prepared.
    fn prepare_next(&mut self, mut attempt: Attempt) -> TxnAction {
        let Some((group, keys)) = attempt.unprepared.pop() else { return self.commit(attempt) };
        let (&Attempt { id, deadline, .. }, home) = (&attempt, *self.record_slot);
        let watched =
            keys.iter().filter_map(|key| Some((key.clone(), *self.state.watched.get(key)?)));
        let watched = watched.collect();
        let unread = self.write.unread_keys();
        let unread = keys.iter().filter(|key| unread.contains(key)).cloned().collect();
        let frees = self.write.only_frees(self.host.log_time());
        let has_record =
            |request_id: &RequestId| keys.iter().any(|key| Slot::of(key) == request_id.slot);
        let (held, stamp) = (keys.clone(), self.state.request_id.clone().filter(has_record));
        let step = TxnStep::Hold { id, home, deadline, keys: held, unread, watched, frees, stamp };
        let slot = keys.first().map(|key| Slot::of(key)).unwrap_or_default();
        // A transaction without locks may be parked behind other requests for its slot, if it needs
        // only one slot here.
        let is_single_slot = keys.iter().all(|key| Slot::of(key) == slot);
        // The key of a `SWAPDB` stands for its group. Following its slot to another group would
        // lock that group twice, and leave the first group unlocked.
        let may_follow_slot = self.write.data::<SwapDb>().is_none();
        let to = match attempt.prepared.is_empty() && is_single_slot && may_follow_slot {
            true => Target::Slot(slot),
            false => Target::Group(group),
        };
        let laggard = self.host.routing_table().laggard;
        if let Some(refusal) = laggard.and_then(|it| it.refusal(ClusterVersion::SECOND)) {
            return self.abort_attempt(attempt, AfterUnlock::Answer(error(&refusal)));
        }
        match self.ids.assign(&step.into(), slot, self.host) {
            Ok(write) => {
                attempt.prepared.push((group, keys));
                self.state.stage = Stage::Preparing(attempt);
                TxnAction::Send(to, Ask::Write(write))
            }
            Err(refusal) => self.abort_attempt(attempt, AfterUnlock::Answer(refusal)),
        }
    }

    fn commit(&mut self, mut attempt: Attempt) -> TxnAction {
        let (id, home, stamp) = (attempt.id, *self.record_slot, self.state.request_id.clone());
        let (own, held) = (attempt.coordinator_keys.clone(), std::mem::take(&mut attempt.values));
        let write = Box::new(self.for_coordinator(&own));
        let step = if scripts::needs_leader(&write) { TxnStep::Rehearse } else { TxnStep::Decide };
        let step = step(Decision { id, home, own, held, write, stamp }).into();
        match self.ids.assign_reserved(&step, id.seq, attempt.deadline, home) {
            Ok(write) => {
                let to = Target::Group(attempt.coordinator);
                self.state.stage = Stage::Committing(attempt);
                TxnAction::Send(to, Ask::Write(write))
            }
            Err(refusal) => self.abort_attempt(attempt, AfterUnlock::Answer(refusal)),
        }
    }

    /// Handles a participant's answer to the prepare.
    fn on_prepare_answer(&mut self, mut attempt: Attempt, answer: Answer) -> TxnAction {
        let after_unlock = match answer {
            Answer::Reply(reply @ (Reply::NilArray | Reply::Error(_))) => {
                attempt.prepared.pop();
                AfterUnlock::Answer(reply)
            }
            // An earlier copy of the transaction has committed, and this is its reply.
            Answer::Reply(Reply::Array(mut replies)) if replies.len() == 1 => {
                attempt.prepared.pop();
                AfterUnlock::Answer(replies.pop().unwrap_or(Reply::Nil))
            }
            Answer::Reply(reply) => match (Values::read(&reply), attempt.prepared.last()) {
                (Ok(Values(values)), Some((_, keys))) if values.len() == keys.len() => {
                    attempt.values.extend(keys.iter().cloned().zip(values));
                    return self.prepare_next(attempt);
                }
                _ => AfterUnlock::Answer(error(
                    "ERR unexpected reply from a group; nothing was written",
                )),
            },
            // Nothing has committed. The participant may hold its locks, so it is unlocked along
            // with the others.
            Answer::Failed(Failure::Unknown) if self.may_retry => AfterUnlock::Retry,
            Answer::Failed(Failure::Unknown) => {
                AfterUnlock::Answer(error(Failure::Unavailable.line()))
            }
            Answer::Failed(failure) => {
                // If the participant holds the locks after all, its recovery will release them.
                attempt.prepared.pop();
                match failure {
                    Failure::NotHere => AfterUnlock::Retry,
                    failure => AfterUnlock::Answer(error(failure.line())),
                }
            }
        };
        self.abort_attempt(attempt, after_unlock)
    }

    /// Handles the coordinator's answer to the commit. After a commit, the coordinator unlocks the
    /// participants.
    fn on_commit_answer(&mut self, attempt: Attempt, answer: Answer) -> TxnAction {
        match answer {
            // The attempt took too long, and an abort record has fenced it.
            Answer::Failed(Failure::NumberReused) => self.unlock_next(attempt, AfterUnlock::Retry),
            Answer::Failed(
                failure @ (Failure::Overloaded
                | Failure::StorageFull
                | Failure::OutOfMemory
                | Failure::TooLarge),
            ) => self.unlock_next(attempt, AfterUnlock::Answer(error(failure.line()))),
            answer @ Answer::Failed(_) if injected(InjectedBug::ReleasedInDoubt) => {
                self.unlock_next(attempt, AfterUnlock::Answer(into_reply(answer)))
            }
            answer => self.on_write_reply(into_reply(answer)),
        }
    }

    /// Aborts an attempt whose commit was never sent.
    fn abort_attempt(&mut self, attempt: Attempt, after_unlock: AfterUnlock) -> TxnAction {
        self.ids.complete(attempt.id.seq);
        self.unlock_next(attempt, after_unlock)
    }

    /// Unlocks the next participant's keys without writing them.
    fn unlock_next(&mut self, mut attempt: Attempt, after_unlock: AfterUnlock) -> TxnAction {
        let Some((group, keys)) = attempt.prepared.pop() else {
            return match after_unlock {
                AfterUnlock::Retry => self.retry_txn(),
                AfterUnlock::Answer(reply) => TxnAction::Done(reply),
            };
        };
        let slot = keys.first().map(|key| Slot::of(key)).unwrap_or_default();
        let keys = keys.into_iter().map(|key| (key, None)).collect();
        let step = TxnStep::Release { id: attempt.id, keys, record: None };
        match self.ids.assign(&step.into(), slot, self.host) {
            Ok(write) => {
                self.state.stage = Stage::Unlocking(attempt, after_unlock);
                TxnAction::Send(Target::Group(group), Ask::Write(write))
            }
            Err(_) => self.unlock_next(attempt, after_unlock),
        }
    }
}
