//! The gateway's side of two-phase commit in cluster version 2. From version 3 on, a group's leader
//! coordinates instead (docs/internals/transactions.md).
//!
//! The gateway prepares the participants in ascending group order: each locks its keys and returns
//! their values. The highest group is the coordinator, whose log records the commit. A waiting
//! transaction holds locks only in lower groups, so there is no deadlock. After the commit, the
//! coordinator notifies the participants. Before it, a transaction that cannot proceed releases its
//! own locks.
//!
//! A script that accesses an undeclared key is rerun with that key locked. Function calls also take
//! this path, since their libraries must be fetched first, and so do scripts whose source is cached
//! in another group.
//!
//! Invariants
//! - At most one request is in flight.
//! - Keys are unlocked without their writes only if the transaction has not committed and never
//!   will.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use kontiki_kv::command::keyspace::SwapDb;
use kontiki_kv::command::scripts::{self, ExecScripts, Lacked, ScriptText};
use kontiki_kv::command::{Parsed, Read, Write, functions};
use kontiki_kv::{
    Decision, Reply, RequestId, TransferredValue, TxnId, TxnStep, Values, WITHDRAWN,
    is_missing_slots_error,
};
use kontiki_types::injection::{InjectedBug, injected};
use kontiki_types::{GroupId, Instant, LogTime, Seq, Slot};

use crate::connection::cluster::CROSS_SLOT;
use crate::connection::pipeline::logged_reads::wrap_in_exec;
use crate::connection::pipeline::order::OrderScope;
use crate::connection::pipeline::request_ids::retry_deadline;
use crate::connection::{CommandState, Connection, error, into_reply};
use crate::host::{CrossSlot, Host};
use crate::types::{Answer, Ask, Failure, Request, Target};

/// Tickets reserved per transaction, since each request needs its own.
pub(crate) const TICKETS_PER_TXN: u64 = 1 << 20;

/// Time after the first attempt during which retries may start.
const RETRY_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum number of groups searched for a script's source. A script that one group lacks is
/// usually new to all of them.
pub(crate) const SCRIPT_SEARCH_GROUPS_MAX: usize = 8;

/// A transaction that spans slots or contains scripts.
#[derive(Debug)]
pub(crate) struct CrossGroupTxn {
    write: Write,
    /// Whether it wraps a single command, whose reply must be unwrapped from the result array.
    unwraps_reply: bool,
    keys: BTreeSet<Bytes>,
    /// The watched keys and their versions.
    watched: BTreeMap<Bytes, u64>,
    /// Whether the libraries of its function calls have been fetched.
    has_libraries: bool,
    /// SHA-1s of the scripts that the coordinator lacks.
    missing_scripts: BTreeSet<Bytes>,
    /// The request id of a native client, which may retry the transaction.
    request_id: Option<RequestId>,
    stage: Stage,
    /// The slot that stores the completion record.
    record_slot: Slot,
    /// Deadline for starting another attempt.
    retry_until: Instant,
    /// Ticket offset of the request in flight, and its sequence number if it is a write.
    ticket_offset: u64,
    seq: Option<Seq>,
}

#[derive(Debug)]
enum Stage {
    /// Locating the slots of these keys, one at a time.
    LocatingSlots(Vec<Bytes>),
    /// Fetching function libraries.
    FetchingLibraries,
    /// Fetching the script with this SHA-1 from a group. The listed groups are tried next.
    FetchingScript(Bytes, Vec<GroupId>),
    /// Waiting for the leader that coordinates the write.
    Coordinated,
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
    record_slot: Slot,
    coordinator: GroupId,
    coordinator_keys: Vec<Bytes>,
    /// The participants not yet prepared, with the next one last.
    unprepared: Vec<(GroupId, Vec<Bytes>)>,
    /// The participants that hold locks, or may.
    prepared: Vec<(GroupId, Vec<Bytes>)>,
    values: Vec<(Bytes, Option<TransferredValue>)>,
}

/// A transaction's next step.
enum TxnAction {
    Send(Target, Ask),
    Done(Reply),
}

impl CrossGroupTxn {
    /// Creates a transaction for a multi-slot command.
    pub(crate) fn from_command(command: Parsed) -> Self {
        match command {
            Parsed::Read(read) => Self::new(wrap_in_exec(read), true),
            Parsed::Write(write) => Self::new(write, false),
        }
    }

    /// Creates a transaction for a command whose keys depend on stored data, such as `SORT` with
    /// `BY`.
    pub(crate) fn with_dynamic_keys(command: Parsed) -> Self {
        let commands = vec![command];
        Self::new(ExecScripts { watched: Vec::new(), commands }.into(), true)
    }

    /// Creates a transaction for an `EXEC` or a script.
    pub(crate) fn from_write(write: Write) -> Self {
        Self::new(write, false)
    }

    /// Creates a transaction for a native client, which may retry it under `request_id`.
    pub(crate) fn with_request_id(write: Write, request_id: RequestId) -> Self {
        Self { request_id: Some(request_id), ..Self::new(write, false) }
    }

    fn new(write: Write, is_read: bool) -> Self {
        let watched = match (&write, write.data::<ExecScripts>()) {
            (Write::Exec { watched, .. }, _) | (_, Some(ExecScripts { watched, .. })) => {
                watched.iter().cloned().collect()
            }
            _ => BTreeMap::new(),
        };
        let record_slot = record_slot_of(&write);
        let mut keys = BTreeSet::new();
        write.each_key(&mut |key| {
            keys.insert(key.clone());
        });
        Self {
            write,
            unwraps_reply: is_read,
            keys,
            watched,
            has_libraries: false,
            missing_scripts: BTreeSet::new(),
            request_id: None,
            stage: Stage::FetchingLibraries,
            record_slot,
            retry_until: Instant(0),
            ticket_offset: 0,
            seq: None,
        }
    }

    /// Returns whether the transaction consists of reads.
    fn is_read(&self) -> bool {
        let commands = match (&self.write, self.write.data::<ExecScripts>()) {
            (Write::Exec { commands, .. }, _) | (_, Some(ExecScripts { commands, .. })) => commands,
            _ => return false,
        };
        commands.iter().all(|command| matches!(command, Parsed::Read(_)))
    }

    /// Returns one key per slot.
    fn one_key_per_slot(&self) -> Vec<Bytes> {
        let slots: BTreeMap<Slot, &Bytes> =
            self.keys.iter().map(|key| (Slot::of(key), key)).collect();
        slots.into_values().cloned().collect()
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
        match &self.write {
            Write::Exec { watched, commands } => {
                Write::Exec { watched: own(watched), commands: commands.clone() }
            }
            write => write.clone(),
        }
    }
}

impl Connection {
    /// Starts a transaction. The connection must have nothing else in flight.
    pub(crate) fn begin_txn(
        &mut self,
        mut txn: Box<CrossGroupTxn>,
        host: &dyn Host,
        requests: &mut Vec<Request>,
    ) -> CommandState {
        self.in_flight.begin_write(OrderScope::Wide, Seq(0));
        txn.retry_until = self.clock() + RETRY_TIMEOUT;
        let next = self.begin_attempt(&mut txn, host);
        self.advance_txn(txn, self.queue.next_ticket(), next, requests)
    }

    /// Starts a transaction for a snapshot read that has used `tickets_used` tickets from `first`
    /// on. The connection may have other reads in flight.
    pub(crate) fn begin_txn_at(
        &mut self,
        mut txn: Box<CrossGroupTxn>,
        (first, tickets_used): (u64, u64),
        host: &dyn Host,
        requests: &mut Vec<Request>,
    ) -> CommandState {
        (txn.ticket_offset, txn.retry_until) = (tickets_used, self.clock() + RETRY_TIMEOUT);
        let next = self.begin_attempt(&mut txn, host);
        self.advance_txn(txn, first, next, requests)
    }

    /// Reruns a script as a transaction under its original ticket. It must be the connection's last
    /// command.
    pub(crate) fn rerun_script(
        &mut self,
        mut txn: Box<CrossGroupTxn>,
        (ticket, missing): (u64, Lacked),
        host: &dyn Host,
        requests: &mut Vec<Request>,
    ) -> CommandState {
        self.queue.set_next_ticket(ticket + TICKETS_PER_TXN);
        self.in_flight.begin_write(OrderScope::Wide, Seq(0));
        txn.retry_until = self.clock() + RETRY_TIMEOUT;
        let next = self.restart_with(&mut txn, missing, host);
        self.advance_txn(txn, ticket, next, requests)
    }

    /// Handles the answer to the request at ticket offset `offset`.
    pub(crate) fn on_txn_answer(
        &mut self,
        mut txn: Box<CrossGroupTxn>,
        (first, offset): (u64, u64),
        answer: Answer,
        host: &dyn Host,
        requests: &mut Vec<Request>,
    ) -> CommandState {
        if offset != txn.ticket_offset {
            return CommandState::Txn(txn);
        }
        let seq = txn.seq.take();
        if let Some(seq) = seq {
            // If the commit is in doubt, resolve it before unlocking or retrying.
            let is_resolvable = match answer {
                Answer::Failed(Failure::NotHere) => true,
                Answer::Failed(Failure::Unknown) => {
                    self.clock() < txn.retry_until && !injected(InjectedBug::ReleasedInDoubt)
                }
                _ => false,
            };
            if is_resolvable && txn.stage.may_commit() {
                return self.resolve_in_doubt(txn, seq, first, host, requests);
            }
            self.request_ids.complete(seq);
        }
        let next = match std::mem::replace(&mut txn.stage, Stage::SingleGroup) {
            Stage::LocatingSlots(remaining) => match answer {
                Answer::Reply(_) => self.locate_slots(&mut txn, remaining, host),
                Answer::Failed(failure) => TxnAction::Done(error(failure.line())),
            },
            Stage::FetchingLibraries => match answer {
                Answer::Reply(Reply::Array(libraries)) => {
                    txn.write = functions::with_libraries(&txn.write, libraries);
                    txn.has_libraries = true;
                    self.begin_attempt(&mut txn, host)
                }
                answer => TxnAction::Done(into_reply(answer)),
            },
            Stage::FetchingScript(sha1, groups_left) => match answer {
                Answer::Reply(Reply::Bulk(text)) => {
                    txn.write = scripts::with_text(&txn.write, &sha1, &text);
                    self.fetch_scripts(&mut txn, host)
                }
                Answer::Reply(Reply::Nil) => self.fetch_script(&mut txn, sha1, groups_left, host),
                answer => TxnAction::Done(into_reply(answer)),
            },
            Stage::SingleGroup | Stage::Coordinated => {
                self.on_write_reply(&mut txn, into_reply(answer), host)
            }
            Stage::Resolving(id, attempt) => {
                self.request_ids.complete(id.seq);
                match (answer, attempt) {
                    (Answer::Reply(Reply::Integer(WITHDRAWN)), Some(attempt)) => {
                        self.unlock_next(&mut txn, attempt, AfterUnlock::Retry, host)
                    }
                    (Answer::Reply(Reply::Integer(WITHDRAWN)), None) => {
                        self.retry_txn(&mut txn, host)
                    }
                    (Answer::Reply(Reply::Array(mut replies)), _) if replies.len() == 2 => {
                        let reply = replies.swap_remove(1);
                        self.on_write_reply(&mut txn, reply, host)
                    }
                    _ => TxnAction::Done(error(Failure::Unknown.line())),
                }
            }
            Stage::Preparing(attempt) => self.on_prepare_answer(&mut txn, attempt, answer, host),
            Stage::Committing(attempt) => self.on_commit_answer(&mut txn, attempt, answer, host),
            // Ignore failures: the participant's recovery will release the locks.
            Stage::Unlocking(attempt, after_unlock) => {
                self.unlock_next(&mut txn, attempt, after_unlock, host)
            }
        };
        self.advance_txn(txn, first, next, requests)
    }

    fn advance_txn(
        &mut self,
        mut txn: Box<CrossGroupTxn>,
        first: u64,
        next: TxnAction,
        requests: &mut Vec<Request>,
    ) -> CommandState {
        match next {
            TxnAction::Send(to, ask) => {
                txn.ticket_offset += 1;
                if let Ask::Write(write) = &ask {
                    txn.seq = Some(write.seq);
                }
                requests.push(Request { ticket: first + txn.ticket_offset, to, ask });
                CommandState::Txn(txn)
            }
            TxnAction::Done(reply) => {
                self.in_flight.end_write(OrderScope::Wide);
                CommandState::Ready(match reply {
                    // A read has no effect, whatever became of its entries.
                    Reply::Error(line) if txn.is_read() && line == Failure::Unknown.line() => {
                        error(Failure::Unavailable.line())
                    }
                    Reply::Array(mut replies) if txn.unwraps_reply && replies.len() == 1 => {
                        replies.pop().unwrap_or(Reply::Nil)
                    }
                    reply => reply,
                })
            }
        }
    }

    /// Aborts the in-doubt write `seq` at the slot of its completion record, or learns that it has
    /// committed.
    fn resolve_in_doubt(
        &mut self,
        mut txn: Box<CrossGroupTxn>,
        seq: Seq,
        first: u64,
        host: &dyn Host,
        requests: &mut Vec<Request>,
    ) -> CommandState {
        let record_slot = txn.record_slot;
        let attempt = match std::mem::replace(&mut txn.stage, Stage::SingleGroup) {
            Stage::Committing(attempt) => Some(attempt),
            _ => None,
        };
        let id = TxnId { client: self.request_ids.client(), seq };
        // This deadline is later than the write's.
        let deadline = retry_deadline(host);
        let step = TxnStep::Withdraw { id, home: record_slot, deadline };
        let next = match self.request_ids.assign(&step_write(step), record_slot, host) {
            Ok(write) => {
                txn.stage = Stage::Resolving(id, attempt);
                TxnAction::Send(Target::Slot(record_slot), Ask::Write(write))
            }
            Err(_) => TxnAction::Done(error(Failure::Unknown.line())),
        };
        self.advance_txn(txn, first, next, requests)
    }

    /// Handles the write's reply, and retries if slots, keys or scripts were missing.
    fn on_write_reply(
        &mut self,
        txn: &mut CrossGroupTxn,
        reply: Reply,
        host: &dyn Host,
    ) -> TxnAction {
        let is_swapdb = txn.write.data::<SwapDb>().is_some();
        if is_swapdb && is_missing_slots_error(&reply) && self.clock() < txn.retry_until {
            return self.retry_txn(txn, host);
        }
        match Lacked::read(&reply) {
            Some(_) if self.clock() >= txn.retry_until => {
                TxnAction::Done(error(Failure::Overloaded.line()))
            }
            Some(missing) => self.restart_with(txn, missing, host),
            None => TxnAction::Done(reply),
        }
    }

    /// Restarts the transaction with the missing keys and scripts.
    fn restart_with(
        &mut self,
        txn: &mut CrossGroupTxn,
        missing: Lacked,
        host: &dyn Host,
    ) -> TxnAction {
        if !missing.keys.is_empty() && host.cross_slot() == CrossSlot::Refuse {
            return TxnAction::Done(error(CROSS_SLOT));
        }
        txn.keys.extend(missing.keys);
        txn.missing_scripts = missing.scripts;
        self.fetch_scripts(txn, host)
    }

    /// Fetches the next script that the coordinator lacks, or starts the write if there is none.
    fn fetch_scripts(&mut self, txn: &mut CrossGroupTxn, host: &dyn Host) -> TxnAction {
        let Some(sha1) = txn.missing_scripts.pop_first() else {
            return self.begin_attempt(txn, host);
        };
        let routing = host.routing_table();
        let coordinator = routing.owner(txn.record_slot);
        let groups = routing.data_groups().map(|(group, _)| group);
        let groups_left = groups
            .filter(|group| Some(*group) != coordinator)
            .take(SCRIPT_SEARCH_GROUPS_MAX)
            .collect();
        self.fetch_script(txn, sha1, groups_left, host)
    }

    /// Requests a script's source from the next group.
    fn fetch_script(
        &mut self,
        txn: &mut CrossGroupTxn,
        sha1: Bytes,
        mut groups_left: Vec<GroupId>,
        host: &dyn Host,
    ) -> TxnAction {
        if let Some(group) = groups_left.pop() {
            let read = ScriptText { sum: sha1.clone() }.into();
            txn.stage = Stage::FetchingScript(sha1, groups_left);
            return TxnAction::Send(Target::Group(group), Ask::Read(read));
        }
        if txn.write.data::<ExecScripts>().is_none() {
            return TxnAction::Done(error(scripts::NO_SCRIPT));
        }
        txn.write = scripts::with_text(&txn.write, &sha1, &scripts::UNKNOWN.into());
        self.fetch_scripts(txn, host)
    }

    /// Restarts the transaction after an aborted attempt, locating its slots first.
    fn retry_txn(&mut self, txn: &mut CrossGroupTxn, host: &dyn Host) -> TxnAction {
        if self.clock() >= txn.retry_until {
            return TxnAction::Done(error(Failure::Overloaded.line()));
        }
        let keys = txn.one_key_per_slot();
        self.locate_slots(txn, keys, host)
    }

    /// Locates the next slot with a read, which waits until the slot is served.
    fn locate_slots(
        &mut self,
        txn: &mut CrossGroupTxn,
        mut keys: Vec<Bytes>,
        host: &dyn Host,
    ) -> TxnAction {
        let Some(key) = keys.pop() else { return self.begin_attempt(txn, host) };
        let to = Target::Slot(Slot::of(&key));
        txn.stage = Stage::LocatingSlots(keys);
        TxnAction::Send(to, Ask::Read(Read::Versions { keys: vec![key] }))
    }

    fn begin_attempt(&mut self, txn: &mut CrossGroupTxn, host: &dyn Host) -> TxnAction {
        if let Some(read) = functions::libraries_of(&txn.write).filter(|_| !txn.has_libraries) {
            txn.stage = Stage::FetchingLibraries;
            let to = Target::Slot(read.slot().unwrap_or_default());
            return TxnAction::Send(to, Ask::Read(read));
        }
        let routing = host.routing_table();
        if routing.has_coordinators() && txn.request_id.is_none() {
            return self.submit_to_coordinator(txn, host);
        }
        let swapdb = txn.write.data::<SwapDb>();
        if let Some(swapdb) = swapdb {
            let keys = routing.key_in_each_group(|number| swapdb.key(number));
            txn.keys = keys.into_values().collect();
        }
        // `SWAPDB` goes through 2PC even if one group now owns all slots.
        let needs_locks = swapdb.is_some();
        let mut groups: BTreeMap<GroupId, Vec<Bytes>> = BTreeMap::new();
        for key in &txn.keys {
            match routing.owner(Slot::of(key)) {
                Some(group) => groups.entry(group).or_default().push(key.clone()),
                None => return self.locate_slots(txn, vec![key.clone()], host),
            }
        }
        self.cluster.record_writes(groups.keys().copied());
        // The highest-numbered group is the coordinator.
        let Some((group, own_keys)) = groups.pop_last() else {
            let record_slot = record_slot_of(&txn.write);
            return self.submit_to_one_group(txn, record_slot, Target::Slot(record_slot), host);
        };
        let record_slot = own_keys.first().map(|key| Slot::of(key)).unwrap_or_default();
        txn.record_slot = record_slot;
        if groups.is_empty() && !needs_locks {
            let is_single_slot = own_keys.iter().all(|key| Slot::of(key) == record_slot);
            let to = if is_single_slot { Target::Slot(record_slot) } else { Target::Group(group) };
            return self.submit_to_one_group(txn, record_slot, to, host);
        }
        let id = TxnId { client: self.request_ids.client(), seq: self.request_ids.next_seq() };
        let deadline = retry_deadline(host);
        let remaining = groups.into_iter().rev().collect();
        let (holders, values) = (Vec::new(), Vec::new());
        let attempt = Attempt {
            id,
            deadline,
            record_slot,
            coordinator: group,
            coordinator_keys: own_keys,
            unprepared: remaining,
            prepared: holders,
            values,
        };
        self.prepare_next(txn, attempt, host)
    }

    fn submit_to_coordinator(&mut self, txn: &mut CrossGroupTxn, host: &dyn Host) -> TxnAction {
        let routing = host.routing_table();
        self.cluster.record_groups_of(&txn.write, &routing);
        (txn.stage, txn.record_slot) = (Stage::Coordinated, routing.coordinator_slot(&txn.write));
        match self.request_ids.assign(&txn.write, txn.record_slot, host) {
            Ok(write) => TxnAction::Send(Target::Slot(txn.record_slot), Ask::Write(write)),
            Err(refusal) => TxnAction::Done(refusal),
        }
    }

    /// Submits the transaction as an ordinary write to the group that owns all its keys.
    fn submit_to_one_group(
        &mut self,
        txn: &mut CrossGroupTxn,
        record_slot: Slot,
        to: Target,
        host: &dyn Host,
    ) -> TxnAction {
        if txn.request_id.is_some() {
            // The caller must resubmit it as a single write under the client's request id.
            return TxnAction::Done(error(Failure::NotHere.line()));
        }
        (txn.stage, txn.record_slot) = (Stage::SingleGroup, record_slot);
        match self.request_ids.assign(&txn.write, record_slot, host) {
            Ok(write) => TxnAction::Send(to, Ask::Write(write)),
            Err(refusal) => TxnAction::Done(refusal),
        }
    }

    /// Prepares the next participant, or sends the commit to the coordinator once all are prepared.
    fn prepare_next(
        &mut self,
        txn: &mut CrossGroupTxn,
        mut attempt: Attempt,
        host: &dyn Host,
    ) -> TxnAction {
        let Attempt { id, record_slot, deadline, .. } = attempt;
        let Some((group, keys)) = attempt.unprepared.pop() else {
            let write = Box::new(txn.for_coordinator(&attempt.coordinator_keys));
            let (own_keys, held) =
                (attempt.coordinator_keys.clone(), std::mem::take(&mut attempt.values));
            let is_speculative = scripts::needs_leader(&write);
            let request_id = txn.request_id.clone();
            let decision =
                Decision { id, home: record_slot, own: own_keys, held, write, stamp: request_id };
            let step = match is_speculative {
                true => TxnStep::Rehearse(decision),
                false => TxnStep::Decide(decision),
            };
            return match self.request_ids.assign_reserved(
                &step_write(step),
                id.seq,
                deadline,
                record_slot,
            ) {
                Ok(write) => {
                    let to = Target::Group(attempt.coordinator);
                    txn.stage = Stage::Committing(attempt);
                    TxnAction::Send(to, Ask::Write(write))
                }
                Err(refusal) => {
                    self.abort_attempt(txn, attempt, AfterUnlock::Answer(refusal), host)
                }
            };
        };
        let watched = keys.iter().filter_map(|key| Some((key.clone(), *txn.watched.get(key)?)));
        let watched = watched.collect();
        let unread = txn.write.unread_keys();
        let unread = keys.iter().filter(|key| unread.contains(key)).cloned().collect();
        let frees = txn.write.only_frees(host.log_time());
        let has_record =
            |request_id: &RequestId| keys.iter().any(|key| Slot::of(key) == request_id.slot);
        let (held, request_id) = (keys.clone(), txn.request_id.clone().filter(has_record));
        let step = TxnStep::Hold {
            id,
            home: record_slot,
            deadline,
            keys: held,
            unread,
            watched,
            frees,
            stamp: request_id,
        };
        let slot = keys.first().map(|key| Slot::of(key)).unwrap_or_default();
        // A transaction without locks may be parked behind other requests for its slot, if it needs
        // only one slot here.
        let is_single_slot = keys.iter().all(|key| Slot::of(key) == slot);
        // The key of a `SWAPDB` stands for its group. Following its slot to another group would
        // lock that group twice, and leave the first group unlocked.
        let may_follow_slot = txn.write.data::<SwapDb>().is_none();
        let to = match attempt.prepared.is_empty() && is_single_slot && may_follow_slot {
            true => Target::Slot(slot),
            false => Target::Group(group),
        };
        let step =
            match host.routing_table().adapt_to_cluster_version(Parsed::Write(step_write(step))) {
                Ok(Parsed::Write(step)) => step,
                Ok(Parsed::Read(_)) => return TxnAction::Done(Reply::Nil),
                Err(refusal) => {
                    return self.abort_attempt(txn, attempt, AfterUnlock::Answer(refusal), host);
                }
            };
        match self.request_ids.assign(&step, slot, host) {
            Ok(write) => {
                attempt.prepared.push((group, keys));
                txn.stage = Stage::Preparing(attempt);
                TxnAction::Send(to, Ask::Write(write))
            }
            Err(refusal) => self.abort_attempt(txn, attempt, AfterUnlock::Answer(refusal), host),
        }
    }

    /// Handles a participant's answer to the prepare.
    fn on_prepare_answer(
        &mut self,
        txn: &mut CrossGroupTxn,
        mut attempt: Attempt,
        answer: Answer,
        host: &dyn Host,
    ) -> TxnAction {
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
                    return self.prepare_next(txn, attempt, host);
                }
                _ => AfterUnlock::Answer(error(
                    "ERR a group gave an answer of no use; nothing was written",
                )),
            },
            // Nothing has committed. The participant may hold its locks, so it is unlocked along
            // with the others.
            Answer::Failed(Failure::Unknown) if self.clock() < txn.retry_until => {
                AfterUnlock::Retry
            }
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
        self.abort_attempt(txn, attempt, after_unlock, host)
    }

    /// Handles the coordinator's answer to the commit. After a commit, the coordinator unlocks the
    /// participants.
    fn on_commit_answer(
        &mut self,
        txn: &mut CrossGroupTxn,
        attempt: Attempt,
        answer: Answer,
        host: &dyn Host,
    ) -> TxnAction {
        match answer {
            // The attempt took too long, and an abort record has fenced it.
            Answer::Failed(Failure::NumberReused) => {
                self.unlock_next(txn, attempt, AfterUnlock::Retry, host)
            }
            Answer::Failed(
                failure @ (Failure::Overloaded
                | Failure::StorageFull
                | Failure::OutOfMemory
                | Failure::TooLarge),
            ) => self.unlock_next(txn, attempt, AfterUnlock::Answer(error(failure.line())), host),
            answer @ Answer::Failed(_) if injected(InjectedBug::ReleasedInDoubt) => {
                self.unlock_next(txn, attempt, AfterUnlock::Answer(into_reply(answer)), host)
            }
            answer => self.on_write_reply(txn, into_reply(answer), host),
        }
    }

    /// Aborts an attempt whose commit was never sent.
    fn abort_attempt(
        &mut self,
        txn: &mut CrossGroupTxn,
        attempt: Attempt,
        after_unlock: AfterUnlock,
        host: &dyn Host,
    ) -> TxnAction {
        self.request_ids.complete(attempt.id.seq);
        self.unlock_next(txn, attempt, after_unlock, host)
    }

    /// Unlocks the next participant's keys without writing them.
    fn unlock_next(
        &mut self,
        txn: &mut CrossGroupTxn,
        mut attempt: Attempt,
        after_unlock: AfterUnlock,
        host: &dyn Host,
    ) -> TxnAction {
        let Some((group, keys)) = attempt.prepared.pop() else {
            return match after_unlock {
                AfterUnlock::Retry => self.retry_txn(txn, host),
                AfterUnlock::Answer(reply) => TxnAction::Done(reply),
            };
        };
        let slot = keys.first().map(|key| Slot::of(key)).unwrap_or_default();
        let keys = keys.into_iter().map(|key| (key, None)).collect();
        let step = TxnStep::Release { id: attempt.id, keys, record: None };
        match self.request_ids.assign(&step_write(step), slot, host) {
            Ok(write) => {
                txn.stage = Stage::Unlocking(attempt, after_unlock);
                TxnAction::Send(Target::Group(group), Ask::Write(write))
            }
            Err(_) => self.unlock_next(txn, attempt, after_unlock, host),
        }
    }
}

/// Returns the slot in which a keyless write executes.
fn record_slot_of(write: &Write) -> Slot {
    write.data().and_then(scripts::home).unwrap_or_else(|| write.home_slot())
}

fn step_write(step: TxnStep) -> Write {
    Write::Joint { step: Box::new(step) }
}
