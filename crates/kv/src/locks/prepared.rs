//! The replicated state of two-phase commit: prepare records with their locks, staged chunks, and
//! commit records.
//!
//! # Invariants
//!
//! - The lock sets of two prepared transactions never overlap.
//! - A commit record is kept until every participant has resolved its transaction.

#[cfg(test)]
mod model;

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use kontiki_commands::command::sort::{Sort, SortStore, Sorting};
use kontiki_commands::command::txn::encoding::{decode_field, encode_field};
use kontiki_commands::command::txn::locks::{LockKey, LockSet};
use kontiki_commands::command::txn::protocol::{CommitRecord, InDoubt, Part, Payload, Txn, TxnId};
use kontiki_commands::command::{Parsed, Read, Write};
use kontiki_types::codec::fields;
use kontiki_types::{Index, LogTime, Slot};
use kontiki_values::Rules;
use kontiki_values::layout;

use crate::MachineError;
use crate::state::overlay::{Overlay, Rows};

/// A group's state for a transaction, kept until it is resolved.
#[derive(Clone, Debug)]
struct Participation {
    txn: Txn,
    /// The number of chunk rows.
    chunks: u64,
    prepared: Option<Prepared>,
}

fields!(Participation { txn, chunks, prepared });

/// A vote to commit, which binds the participant until it learns the decision.
#[derive(Clone, Debug)]
pub(crate) struct Prepared {
    /// The index and log time of the prepare entry.
    pub(crate) index: Index,
    pub(crate) since: LogTime,
    pub(crate) locks: LockSet,
    pub(crate) part: Payload,
}

fields!(Prepared { index, since, locks, part });

/// A group's unfinished transactions. There are few, because each is a whole batch of requests.
#[derive(Debug, Default)]
pub(crate) struct PreparedTable {
    participations: BTreeMap<TxnId, Participation>,
    commit_records: BTreeMap<TxnId, CommitRecord>,
    /// A cache of prepared parts without staged chunks, which their decisions need again.
    pub(crate) decoded: BTreeMap<TxnId, Arc<Part>>,
    /// Whether expiry has passed over a locked key, and must revisit it after the next unlock.
    pub(crate) has_skipped_expiry: Cell<bool>,
}

impl PreparedTable {
    pub(crate) fn open(rows: &impl Rows) -> Result<Self, MachineError> {
        let mut table = Self::default();
        let (from, to) = layout::all_txn_prepared();
        for (_, row) in rows.range(&from, &to, usize::MAX)? {
            let participation: Participation = decode_field(&row.into_bytes())?;
            table.participations.insert(participation.txn.id, participation);
        }
        let (from, to) = layout::all_txn_decisions();
        for (_, row) in rows.range(&from, &to, usize::MAX)? {
            let record: CommitRecord = decode_field(&row.into_bytes())?;
            table.commit_records.insert(record.txn.id, record);
        }
        Ok(table)
    }

    pub(super) fn check_invariants(&self, now: LogTime) {
        for (id, Participation { chunks, prepared, .. }) in &self.participations {
            let Some(Prepared { since, part, .. }) = prepared else { continue };
            debug_assert!(part.staged <= *chunks, "{id:?} is prepared, but lacks staged chunks");
            debug_assert!(*since <= now, "{id:?} was prepared after log time {now:?}");
        }
        debug_assert!(
            self.decoded.keys().all(|id| self.get(*id).is_some()),
            "a cached part has outlived its prepared transaction"
        );
    }

    /// Returns the prepared transactions.
    pub(crate) fn all(&self) -> impl Iterator<Item = &Prepared> {
        self.participations.values().filter_map(|participation| participation.prepared.as_ref())
    }

    pub(crate) fn get(&self, id: TxnId) -> Option<&Prepared> {
        self.participations.get(&id)?.prepared.as_ref()
    }

    /// Returns the number of chunks that a transaction has staged.
    pub(crate) fn chunks(&self, id: TxnId) -> u64 {
        self.participations.get(&id).map_or(0, |participation| participation.chunks)
    }

    /// Returns the slot of a prepared transaction's lock that `write` must wait for, if any.
    pub(super) fn write_conflict(&self, write: &Write, rules: Rules) -> Option<Slot> {
        if self.participations.is_empty() {
            return None;
        }
        if write.covers_keyspace() {
            return self.conflicts(&LockSet::Group).then(|| write.home_slot());
        }
        let mut locked = None;
        write.each_key(&mut |key| {
            locked = locked.or_else(|| self.holder(key).map(|_| Slot::of(key)));
        });
        locked.or_else(|| self.write_pattern_conflict(write).filter(|_| rules.sort_pattern_locks()))
    }

    fn write_pattern_conflict(&self, write: &Write) -> Option<Slot> {
        if let Write::Exec { commands, .. } | Write::Transaction { commands, .. } = write {
            return commands.iter().find_map(|command| match command {
                Parsed::Read(read) => self.read_pattern_conflict(read),
                Parsed::Write(write) => self.write_pattern_conflict(write),
            });
        }
        write.data().and_then(|SortStore { key, how, .. }| self.pattern_conflict(key, how))
    }

    fn read_pattern_conflict(&self, read: &Read) -> Option<Slot> {
        read.data().and_then(|Sort { key, how }| self.pattern_conflict(key, how))
    }

    /// The patterns of a `SORT` may name any key in the slot of `key`, so any lock there conflicts.
    fn pattern_conflict(&self, key: &[u8], how: &Sorting) -> Option<Slot> {
        let slot = Slot::of(key);
        (how.has_patterns() && self.has_lock_in(|other| other == slot)).then_some(slot)
    }

    /// Returns the slot of a lock that a read must wait for, if it was taken at or before `since`.
    ///
    /// A later transaction cannot have been acknowledged when the read arrived, so the read may
    /// precede it. But then it must not find a key expired that the transaction has seen alive.
    /// Nor may a command also read a key outside that transaction, which a later write may have
    /// changed. The parts of a snapshot read may, since its second round would notice.
    ///
    /// `without_keys` decides for a read that names neither keys nor slots.
    pub(super) fn read_conflict(
        &self,
        read: &Read,
        since: Index,
        is_expired: impl Fn(&Bytes) -> bool,
        without_keys: impl Fn() -> Option<Slot>,
    ) -> Option<Slot> {
        if self.participations.is_empty() {
            return None;
        }
        // A read of all keys could miss those of an acknowledged transaction.
        if let Some(slot) = read.start_slot() {
            return self.has_locks_since(since).then_some(slot);
        }
        let (mut locked, mut must_wait, mut first_holder) = (None, false, None);
        read.each_key(&mut |key| {
            let holder = self.holder(key).map(|held| held.index);
            must_wait |=
                *first_holder.get_or_insert(holder) != holder && matches!(read, Read::Data(_));
            if let Some(index) = holder {
                must_wait |= index <= since || is_expired(key);
                locked.get_or_insert_with(|| Slot::of(key));
            }
        });
        let locked =
            if first_holder.is_some() { locked.filter(|_| must_wait) } else { without_keys() };
        locked.or_else(|| self.read_pattern_conflict(read))
    }

    /// Returns whether a lock that was taken at or before `since` is still held.
    pub(crate) fn has_locks_since(&self, since: Index) -> bool {
        self.all().any(|held| held.index <= since && !held.locks.is_empty())
    }

    /// Returns the transaction that has locked `key`, if any.
    pub(crate) fn holder(&self, key: &[u8]) -> Option<&Prepared> {
        let key = LockKey::new(key);
        self.all().find(|prepared| key.is_in(&prepared.locks))
    }

    /// Returns whether any of `locks` is held.
    pub(super) fn conflicts(&self, locks: &LockSet) -> bool {
        self.all().any(|prepared| prepared.locks.overlaps(locks))
    }

    /// Returns whether a slot matching `predicate` has a lock or a commit record, and thus cannot
    /// migrate.
    pub(super) fn pins(&self, predicate: impl Fn(Slot) -> bool) -> bool {
        self.has_lock_in(&predicate)
            || self.commit_records.values().any(|record| predicate(record.txn.coordinator_slot))
    }

    fn has_lock_in(&self, predicate: impl Fn(Slot) -> bool) -> bool {
        let has_lock = |slots: Vec<Slot>| slots.into_iter().any(&predicate);
        self.all().any(|prepared| prepared.locks.slots().is_none_or(has_lock))
    }

    pub(crate) fn is_committed(&self, id: TxnId) -> bool {
        self.commit_records.contains_key(&id)
    }

    /// Stores a chunk of a transaction's payload. Chunks arrive in order, and others are ignored.
    pub(crate) fn stage(&mut self, txn: Txn, number: u64, chunk: Bytes, overlay: &mut Overlay) {
        let chunks = self.chunks(txn.id);
        if number == chunks && self.get(txn.id).is_none() {
            overlay.put(layout::txn_chunk(txn.id.client, txn.id.seq, number), chunk);
            self.put(Participation { txn, chunks: chunks + 1, prepared: None }, overlay);
        }
    }

    pub(crate) fn prepare(&mut self, txn: Txn, prepared: Prepared, overlay: &mut Overlay) {
        debug_assert!(!self.conflicts(&prepared.locks), "{:?} takes a lock that is held", txn.id);
        let chunks = self.chunks(txn.id);
        self.put(Participation { txn, chunks, prepared: Some(prepared) }, overlay);
    }

    fn put(&mut self, participation: Participation, overlay: &mut Overlay) {
        let id = participation.txn.id;
        self.decoded.remove(&id);
        overlay.put(layout::txn_prepared(id.client, id.seq), encode_field(&participation));
        self.participations.insert(id, participation);
    }

    /// Releases a transaction's locks and deletes its chunks. Returns whether it had any.
    pub(crate) fn release(&mut self, id: TxnId, overlay: &mut Overlay) -> bool {
        let Some(participation) = self.participations.remove(&id) else { return false };
        self.decoded.remove(&id);
        overlay.delete(layout::txn_prepared(id.client, id.seq));
        for number in 0..participation.chunks {
            overlay.delete(layout::txn_chunk(id.client, id.seq, number));
        }
        true
    }

    pub(crate) fn commit(&mut self, record: CommitRecord, overlay: &mut Overlay) {
        let id = record.txn.id;
        overlay.put(layout::txn_decision(id.client, id.seq), encode_field(&record));
        self.commit_records.insert(id, record);
    }

    pub(super) fn forget(&mut self, id: TxnId, overlay: &mut Overlay) {
        if self.commit_records.remove(&id).is_some() {
            overlay.delete(layout::txn_decision(id.client, id.seq));
        }
    }

    pub(crate) fn in_doubt(&self) -> InDoubt {
        let committed = self.commit_records.values().cloned().collect();
        let mut in_doubt = InDoubt { committed, ..InDoubt::default() };
        for Participation { txn, prepared, .. } in self.participations.values() {
            match prepared {
                Some(prepared) => in_doubt.prepared.push((*txn, prepared.since)),
                None => in_doubt.staged.push(*txn),
            }
        }
        in_doubt
    }
}
