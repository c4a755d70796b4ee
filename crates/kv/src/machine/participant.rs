//! A participant's side of two-phase commit.
//!
//! See `docs/internals/transactions.md` for the protocol.

use std::sync::Arc;

use bytes::Bytes;
use kontiki_commands::Access as _;
use kontiki_commands::command::Write;
use kontiki_commands::command::txn::encoding::{decode_field, encode_field};
use kontiki_commands::command::txn::locks::LockSet;
use kontiki_commands::command::txn::protocol::{Part, Payload, Reads, Step, Txn, TxnId};
use kontiki_commands::command::txn::vote::{DryRun, Vote};
use kontiki_commands::split::dry_run;
use kontiki_types::LogTime;
use kontiki_types::injection::{InjectedBug, injected};
use kontiki_values::position::ScanPosition;
use kontiki_values::{Reply, Store, layout};

use super::Machine;
use crate::MachineError;
use crate::expiry::{first_expiry, has_live_expiry};
use crate::locks::prepared::Prepared;
use crate::query::QueryView;

impl<S: Store> Machine<S> {
    /// Executes a step. Replies OK, or nil for a vote to abort.
    pub(super) fn participate(&mut self, step: Step) -> Result<Reply, MachineError> {
        match step {
            Step::Stage { txn, number, chunk, .. } => {
                if self
                    .state
                    .locks
                    .prepared
                    .get(txn.id)
                    .is_some_and(|held| number >= held.part.staged)
                {
                    self.report_contradiction(txn.id, "new chunk for a prepared transaction");
                }
                self.state.locks.changes += 1;
                self.state.locks.prepared.stage(txn, number, chunk, &mut self.overlay);
            }
            Step::Prepare { txn, locks, part, .. } | Step::Execute { txn, locks, part, .. } => {
                if !self.prepare(txn, locks, part)? {
                    self.state.locks.counts.conflicts += 1;
                    return Ok(Reply::Nil);
                }
            }
            Step::Resolve { id, is_committed } => self.resolve(id, is_committed)?,
        }
        Ok(Reply::Ok)
    }

    /// Validates a part and takes its locks. Returns whether the group can commit it.
    fn prepare(&mut self, txn: Txn, locks: LockSet, part: Payload) -> Result<bool, MachineError> {
        if self
            .state
            .locks
            .prepared
            .get(txn.id)
            .is_some_and(|held| held.locks != locks || held.part != part)
        {
            self.report_contradiction(txn.id, "second, different prepare");
        }
        // Even a granted try-lock proves nothing here: a new leader does not know of it.
        let is_granted =
            injected(InjectedBug::GrantReplacesCheck) && matches!(locks, LockSet::Hashes(_));
        if !self.state.locks.may_prepare(&locks) && !is_granted {
            return Ok(false);
        }
        // An abort may have overtaken the prepare, and deleted its chunks.
        let Some(bytes) = self.load_payload(txn.id, &part)? else { return Ok(false) };
        let Ok(Part { now, valid_until, reads, writes }) = decode_field(&bytes) else {
            self.report_contradiction(txn.id, "prepare with an undecodable part");
            return Ok(false);
        };
        let is_valid = self.state.serves_all(&reads, writes.iter().map(|(_, write)| write))
            && self.state.import_allows(writes.iter().map(|(_, write)| write), now)
            && self.state.is_before(valid_until)
            && (self.validate(&reads, now)? || injected(InjectedBug::PrepareUnvalidated));
        if is_valid {
            self.state.locks.changes += 1;
            let (index, since) = (self.progress.index(), self.state.tables.log_time);
            let is_small = part.staged == 0;
            let table = &mut self.state.locks.prepared;
            table.prepare(txn, Prepared { index, since, locks, part }, &mut self.overlay);
            if is_small {
                table.decoded.insert(txn.id, Arc::new(Part { now, valid_until, reads, writes }));
            }
        }
        Ok(is_valid)
    }

    /// Executes a part on an overlay, and returns the reply to a [`DryRun`].
    pub(super) fn vote(&self, DryRun { id, own_part }: &DryRun) -> Result<Reply, MachineError> {
        let (part, log_time) = match (own_part, self.state.locks.prepared.get(*id)) {
            (Some(part), _) => (decode_field(part).ok().map(Arc::new), self.log_time()),
            (None, Some(held)) => (self.load_part(*id, &held.part)?, held.since),
            (None, None) => return Ok(Reply::Nil),
        };
        let Some(part) = part else { return Ok(Reply::Nil) };
        // The replay will see the keys that have expired since the part's timestamp, unless they are deleted.
        let view = QueryView { expired_by: part.now, ..self.view(part.now) };
        let vote = dry_run(&part, &view, own_part.is_some());
        view.error.take().or_else(|| self.page_failure()).map_or(Ok(()), Err)?;
        Ok(vote
            .map_or(DryRun::DECLINED, |vote| Reply::Bulk(encode_field(&Vote { log_time, ..vote }))))
    }

    /// Applies or drops a transaction's prepared writes, and releases its locks.
    fn resolve(&mut self, id: TxnId, is_committed: bool) -> Result<(), MachineError> {
        if !is_committed && self.state.locks.prepared.is_committed(id) {
            self.report_contradiction(id, "abort of a committed transaction");
        }
        if let Some(prepared) = self.state.locks.prepared.get(id) {
            let held_ms = self.state.tables.log_time.0.saturating_sub(prepared.since.0);
            self.state.locks.counts.longest_ms = self.state.locks.counts.longest_ms.max(held_ms);
            if (is_committed || injected(InjectedBug::AbortApplies))
                && let Some(part) = self.load_part(id, &prepared.part)?
            {
                debug_assert!(
                    self.state.serves_all(&part.reads, part.writes.iter().map(|(_, write)| write)),
                    "a slot has migrated although {id:?} had locked its keys"
                );
                self.outbox.watched_keys.txn = Some(id);
                self.replay_part(&part)?;
                self.outbox.watched_keys.txn = None;
            } else if is_committed {
                self.report_contradiction(id, "committed part is missing or undecodable");
            }
        } else if is_committed && self.state.locks.prepared.chunks(id) > 0 {
            // A repeated decision would find no chunks either.
            self.report_contradiction(id, "commit without this participant's vote");
        }
        self.state.locks.changes +=
            u64::from(self.state.locks.prepared.release(id, &mut self.overlay));
        if self.state.locks.prepared.has_skipped_expiry.take() {
            self.sweep.revisit_skipped();
        }
        Ok(())
    }

    /// Executes a part's writes at its timestamp. Its locks have kept its keys as they were then.
    fn replay_part(&mut self, part: &Part) -> Result<(), MachineError> {
        let bytes_before = self.overlay.bytes_put();
        for (position, (client, write)) in part.writes.iter().enumerate() {
            self.outbox.watched_keys.writer = Some(*client);
            if position == 0 && self.flush_in_parts(write, part.now)?.is_some() {
                continue;
            }
            let mut batch = self.batch();
            if !injected(InjectedBug::ResolveAtLogTime) {
                batch.now = part.now;
            }
            write.execute(&mut batch);
            batch.error.take().map_or(Ok(()), Err)?;
        }
        self.outbox.watched_keys.writer = None;
        self.progress.spend(self.overlay.bytes_put().saturating_sub(bytes_before));
        if part.writes.iter().any(|(_, write)| write.leaves_garbage()) {
            self.garbage.rescan(&self.state.tables);
        }
        Ok(())
    }

    fn load_part(&self, id: TxnId, payload: &Payload) -> Result<Option<Arc<Part>>, MachineError> {
        if let Some(part) = self.state.locks.prepared.decoded.get(&id) {
            return Ok(Some(Arc::clone(part)));
        }
        Ok(self
            .load_payload(id, payload)?
            .and_then(|bytes| decode_field(&bytes).ok())
            .map(Arc::new))
    }

    /// Joins a payload with its staged chunks. Returns `None` if one is missing.
    pub(super) fn load_payload(
        &self,
        id: TxnId,
        Payload { staged, tail }: &Payload,
    ) -> Result<Option<Bytes>, MachineError> {
        if *staged == 0 {
            return Ok(Some(tail.clone()));
        }
        let mut bytes = Vec::new();
        for number in 0..*staged {
            let row = self.merged().get(&layout::txn_chunk(id.client, id.seq, number))?;
            let Some(chunk) = row else { return Ok(None) };
            let chunk = chunk.into_bytes();
            if number == 0 {
                // Chunks are equally long. Growing the buffer would briefly hold it twice.
                // The entry's count is not trusted with an allocation.
                let chunks = self.state.locks.prepared.chunks(id).min(*staged);
                bytes.reserve(chunk.len() * chunks as usize + tail.len());
            }
            bytes.extend_from_slice(&chunk);
        }
        bytes.extend_from_slice(tail);
        Ok(Some(bytes.into()))
    }

    /// Returns whether a read set from the time `now` is still valid. It must hold at that time,
    /// because the writes are executed then, and at log time, because other clients may have seen a
    /// key expire since. The importer's need not: it may revive keys.
    pub(super) fn validate(&mut self, reads: &Reads, now: LogTime) -> Result<bool, MachineError> {
        let log_time =
            if self.state.is_import_time(now) { now } else { self.state.tables.log_time };
        if reads.keyspace.is_some() && now < log_time && self.has_expiry_since(now)? {
            return Ok(false);
        }
        let batch = self.batch();
        let is_unchanged = |(key, version): &(Bytes, Option<u64>)| {
            let header = batch.header(ScanPosition::of(key), key);
            [now, log_time].into_iter().all(|time| {
                let live = header.filter(|header| !header.is_expired(time));
                live.map(|live| batch.observe(key, live, time).version) == *version
            })
        };
        let is_valid = reads.keys.iter().all(is_unchanged)
            && reads.versions.iter().all(|(key, version)| batch.version(key) == *version)
            && reads.scripts.iter().all(|(sha1, cached)| batch.script(sha1).is_some() == *cached)
            && (reads.keyspace.is_none_or(|version| batch.keyspace_version() == version)
                || injected(InjectedBug::KeyspaceUnvalidated));
        batch.error.take().map_or(Ok(is_valid), Err)
    }

    /// Returns whether a key has expired after `time`, which must precede log time.
    fn has_expiry_since(&self, time: LogTime) -> Result<bool, MachineError> {
        let (rows, tables) = (self.merged(), &self.state.tables);
        if !self.state.rules().live_expiries_only() {
            return Ok(
                first_expiry(&rows, tables.generation, time.0 + 1..=tables.log_time.0)?.is_some()
            );
        }
        has_live_expiry(&rows, tables, time.0 + 1..=tables.log_time.0)
    }

    /// Returns the writes that a step executes, or `None` if they are certain to take long.
    pub(super) fn writes_of_step(&self, step: &Step) -> Option<Vec<Write>> {
        let (id, payload) = match step {
            Step::Prepare { part, .. } | Step::Execute { part, .. } if part.staged > 0 => {
                return None;
            }
            Step::Resolve { id, is_committed: true } => match self.state.locks.prepared.get(*id) {
                Some(held) => (*id, &held.part),
                None => return Some(Vec::new()),
            },
            _ => return Some(Vec::new()),
        };
        let is_small = payload.staged == 0 && payload.tail.len() < RESOLVED_INLINE_BYTES_MAX;
        let part = is_small.then(|| self.load_part(id, payload).ok().flatten()).flatten()?;
        Some(part.writes.iter().map(|(_, write)| write.clone()).collect())
    }
}

/// The size of a part from which its writes are slow to apply because of their number.
const RESOLVED_INLINE_BYTES_MAX: usize = 64 << 10;
