//! The two-phase commit of cluster version 2: the execution of its [`TxnStep`]s.
//!
//! For `SWAPDB`, the transaction locks a reserved key in each group, whose name encodes the two
//! databases. That is a group-wide lock. Each group answers the prepare with the slots that it serves
//! ([`SwapShare`]). The coordinator checks that no slot is missing, and sends each group its slots. A
//! slot is thus swapped exactly once, even if it migrates to a group that has yet to apply the
//! decision.

use std::collections::BTreeSet;
use std::convert::identity;

use bytes::Bytes;
use kontiki_commands::budget::{Budget, Scope, Usage, logical_bytes, reply_weight};
use kontiki_commands::command::generic::keyspace::SwapDb;
use kontiki_commands::command::scripting::scripts;
use kontiki_commands::command::txn::encoding::{decode_field, encode_field};
use kontiki_commands::command::txn::legacy_v2::{
    Decided, Decision, LockRecord, RequestId, TxnStep, swapped_databases,
};
use kontiki_commands::command::txn::swap_db::{self, SwapShare};
use kontiki_commands::{Access as _, AccessMut as _, Meter, TransferredValue, Values};
use kontiki_types::{LogTime, Slot};
use kontiki_values::{BadBytes, Kind, Reply, Store};

use super::txn_view::TxnView;
use crate::machine::Completed;
use crate::state::delta_log::free_reply;
use crate::{Machine, MachineError};
use kontiki_commands::command::txn::protocol::{Control, Txn};

/// The maximum size of the values that a participant returns for one transaction.
const TRANSFER_BYTES_MAX: usize = 4 << 20;

impl<S: Store> Machine<S> {
    /// Executes a two-phase commit step. A commit's command observes `time`. The caller has checked
    /// ownership and locks.
    pub(crate) fn apply_legacy_v2_step(
        &mut self,
        step: TxnStep,
        time: LogTime,
        budget: Option<Budget>,
    ) -> Result<Reply, MachineError> {
        let now = self.state.tables.log_time;
        if matches!(step, TxnStep::Decide(_)) && self.state.locks.legacy_v2.is_committed(step.id())
        {
            self.report_contradiction(step.id(), "second commit");
        }
        match step {
            // Prepare: validate the watched keys, lock the keys, and return their values.
            TxnStep::Hold {
                id,
                coordinator_slot: coordinator,
                deadline,
                keys,
                unread,
                watched,
                request_id,
                ..
            } => {
                if let Some(reply) =
                    request_id.map_or(Ok(None), |request_id| self.recorded_reply(&request_id))?
                {
                    return Ok(Reply::Array(vec![reply]));
                }
                // A failed WATCH takes precedence, and reads no value.
                let batch = self.batch();
                let has_changed =
                    watched.iter().any(|(key, version)| batch.version(key) != *version);
                batch.error.take().map_or(Ok(()), Err)?;
                if has_changed {
                    return Ok(Reply::NilArray);
                }
                if let Some(rejection) = self.reject_if_oversized(&keys, &unread, budget)? {
                    return Ok(rejection);
                }
                let batch = self.batch();
                let unread: BTreeSet<&Bytes> = unread.iter().collect();
                let values = keys.iter().map(|key| {
                    if let Some(databases) = swapped_databases(key) {
                        return Some(encode_share(&SwapShare::of(&batch, databases)));
                    }
                    let transferred = if unread.contains(key) {
                        TransferredValue::unread
                    } else {
                        TransferredValue::of
                    };
                    batch.get(key).as_ref().map(transferred)
                });
                let values = Values(values.collect());
                batch.error.take().map_or(Ok(()), Err)?;
                let bytes: usize =
                    values.0.iter().flatten().map(|value| value.encoding.len()).sum();
                if bytes > TRANSFER_BYTES_MAX {
                    return Ok(too_large(bytes as u64));
                }
                let held = LockRecord { coordinator_slot: coordinator, deadline, since: now, keys };
                self.state.locks.legacy_v2.lock(id, held, &mut self.overlay);
                Ok(values.reply())
            }
            TxnStep::Speculate(_) => Ok(scripts::not_speculated_error().unwrap_or_else(identity)),
            TxnStep::Decide(decision) if decision.write.data::<SwapDb>().is_some() => {
                self.commit_swap_db(decision, budget)
            }
            TxnStep::Decide(decision) => {
                let is_local = |request_id: &&RequestId| {
                    decision.own.iter().any(|key| Slot::of(key) == request_id.slot)
                };
                let local_request_id = decision.request_id.as_ref().filter(is_local);
                if let Some(reply) = local_request_id
                    .map_or(Ok(None), |request_id| self.recorded_reply(request_id))?
                {
                    let keys = decision.held.into_iter().map(|(key, _)| (key, None)).collect();
                    let decided =
                        Decided { coordinator_slot: decision.coordinator_slot, keys, record: None };
                    self.state.locks.legacy_v2.commit(decision.id, decided, &mut self.overlay);
                    return Ok(reply);
                }
                // The commit point: execute the command over the local keys and the participants'
                // values.
                let executed = self.within_budget(budget, &decision.write, |batch| {
                    batch.now = time;
                    let mut joined = TxnView::new(batch, &decision)?;
                    let reply = decision.write.execute(&mut joined);
                    // A native client's completion record travels with the values.
                    let recorded = decision.request_id.as_ref().map_or(0, |_| reply_weight(&reply));
                    joined.meter().transfer(|| joined.changed_bytes() + recorded);
                    let is_aborted = joined.meter().is_aborted();
                    Ok::<_, BadBytes>((
                        reply,
                        if is_aborted { Vec::new() } else { joined.changes() },
                    ))
                })?;
                // If the budget was exceeded, the participants unlock their keys without changes.
                let (reply, keys) = executed.unwrap_or_else(|rejection| {
                    Ok((
                        rejection,
                        decision.held.iter().map(|(key, _)| (key.clone(), None)).collect(),
                    ))
                })?;
                let is_local = local_request_id.is_some();
                let Decision { id, coordinator_slot: coordinator, request_id, .. } = decision;
                let mut record = request_id.map(|request_id| (request_id, reply.clone()));
                if let Some((request_id, reply)) = record.take_if(|_| is_local) {
                    self.store_completion_record(&request_id, &reply);
                }
                self.state.locks.legacy_v2.commit(
                    id,
                    Decided { coordinator_slot: coordinator, keys, record },
                    &mut self.overlay,
                );
                Ok(reply)
            }
            TxnStep::Release { id, keys, record } => {
                // Unlock. Only keys still locked by this transaction are written, so a duplicate
                // has no effect.
                let released = self.state.locks.legacy_v2.unlock(id, &keys, now, &mut self.overlay);
                let record = record.filter(|_| !released.is_empty());
                let mut batch = self.batch();
                for (key, change) in released {
                    match change {
                        None => {}
                        Some(None) => drop(batch.remove(key)),
                        Some(Some(transferred)) => {
                            if let Some(databases) = swapped_databases(key) {
                                decode_share(transferred)?.swap(&mut batch, databases);
                            } else {
                                batch.put_value(key, transferred.value()?, transferred.expires);
                            }
                        }
                    }
                }
                batch.error.take().map_or(Ok(()), Err)?;
                if let Some((request_id, reply)) = record {
                    self.store_completion_record(&request_id, &reply);
                }
                Ok(Reply::Ok)
            }
            TxnStep::Withdraw { id, coordinator_slot, deadline } => {
                self.apply_control(Control::Query(Txn { id, coordinator_slot, deadline }))
            }
            TxnStep::Forget { id, coordinator_slot } => {
                self.apply_control(Control::Forget { id, coordinator_slot })
            }
        }
    }

    /// Returns the error for a prepare whose values are too large even to serialize, or whose
    /// databases are too large to swap. This is safe on replay: such a prepare either has a budget
    /// or was always rejected.
    fn reject_if_oversized(
        &mut self,
        keys: &[Bytes],
        unread: &[Bytes],
        budget: Option<Budget>,
    ) -> Result<Option<Reply>, MachineError> {
        let usage = budget.map(|budget| Usage::new(budget, Scope::Command));
        let unread: BTreeSet<&Bytes> = unread.iter().collect();
        let mut batch = self.batch();
        let (mut bytes, mut rejection) = (0, None);
        for key in
            keys.iter().filter(|key| !unread.contains(key) || swapped_databases(key).is_some())
        {
            if let Some(databases) = swapped_databases(key) {
                batch.meter = usage.as_ref().map_or(Meter::UNLIMITED, Usage::meter);
                rejection = SwapShare::of(&batch, databases).charge(&batch, databases).err();
                break;
            }
            // This estimate loads no pages, and may be a few times too high. The exact size is
            // checked later.
            bytes += batch.get(key).map_or(0, |record| logical_bytes(&record.value));
            if bytes > 16 * TRANSFER_BYTES_MAX as u64 {
                rejection = Some(too_large(bytes));
                break;
            }
        }
        batch.error.take().map_or(Ok(rejection), Err)
    }

    /// Commits a `SWAPDB`: swaps the databases in this group, and records the slots that each
    /// participant must swap.
    fn commit_swap_db(
        &mut self,
        decision: Decision,
        budget: Option<Budget>,
    ) -> Result<Reply, MachineError> {
        let Decision { id, coordinator_slot: coordinator, own, held, .. } = decision;
        let oversized = self.reject_if_oversized(&own, &[], budget)?;
        let mut batch = self.batch();
        let mut reply = Reply::Ok;
        if let Some(databases) = own.first().and_then(|key| swapped_databases(key)) {
            let share = SwapShare::of(&batch, databases);
            let others = held.iter().filter_map(|(_, share)| share.as_ref());
            let others = others.map(decode_share).collect::<Result<Vec<_>, _>>()?;
            match swap_db::validation_error(others.iter().chain([&share])).or(oversized) {
                Some(rejection) => reply = rejection,
                None => share.swap(&mut batch, databases),
            }
        }
        batch.error.take().map_or(Ok(()), Err)?;
        let is_committed = reply == Reply::Ok;
        let keys =
            held.into_iter().map(|(key, share)| (key, is_committed.then_some(share))).collect();
        self.state.locks.legacy_v2.commit(
            id,
            Decided { coordinator_slot: coordinator, keys, record: None },
            &mut self.overlay,
        );
        Ok(reply)
    }

    /// Deduplicates a native client's write. Returns its recorded reply, an error if it must not
    /// run or its outcome is unknown, or `None` if it is new.
    fn recorded_reply(&mut self, request_id: &RequestId) -> Result<Option<Reply>, MachineError> {
        let &RequestId { client, seq, deadline, slot, digest, .. } = request_id;
        let now = self.state.tables.log_time;
        let session = self.state.tables.clients.get_or_create(client);
        if let Some(record) = session.record(seq, slot, now) {
            if record.digest != digest {
                return Ok(Some(Reply::Error(Bytes::from_static(NUMBER_REUSED))));
            }
            let recorded = record.reply.clone();
            return self.load_reply(&recorded, client, seq, slot).map(Some);
        }
        let is_expired = seq < session.low(now) || now > deadline || session.is_full(now);
        Ok(is_expired.then(|| Reply::Error(Bytes::from_static(REQUEST_EXPIRED))))
    }

    fn store_completion_record(&mut self, request_id: &RequestId, reply: &Reply) {
        let &RequestId { client, seq, low, deadline, slot, digest } = request_id;
        let (now, overlay) = (self.state.tables.log_time, &mut self.overlay);
        let session = self.state.tables.clients.get_or_create(client);
        let low_advanced =
            session.raise_low(low, now, |record| free_reply(client, record, overlay));
        self.complete(
            client,
            low_advanced.then_some(low),
            Completed { seq, slot, deadline, digest, reply },
            now,
        );
    }
}

/// Encodes a group's share of a `SWAPDB` as the value of its lock key.
fn encode_share(share: &SwapShare) -> TransferredValue {
    TransferredValue {
        kind: Kind::String,
        encoding: encode_field(share),
        expires: None,
        version: 0,
    }
}

fn decode_share(value: &TransferredValue) -> Result<SwapShare, BadBytes> {
    decode_field(&value.encoding)
}

fn too_large(bytes: u64) -> Reply {
    let line = format!(
        "ERR the keys of this command are in several groups, and those of one group have {bytes} bytes, \
         more than {TRANSFER_BYTES_MAX}; nothing was written"
    );
    Reply::Error(line.into())
}

const NUMBER_REUSED: &[u8] =
    b"ERR this client has used the sequence number for another command; nothing was written";

const REQUEST_EXPIRED: &[u8] =
    b"UNKNOWN the write came too late; an earlier copy of it may have been applied";
