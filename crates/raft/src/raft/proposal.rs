//! Proposal batching and admission control.
//!
//! A proposal is assigned its index immediately, but is appended to the log only at the next drain.
//! All proposals between two drains thus share one entry range, one allocation, one append per
//! follower and one write.

use kontiki_types::{Index, Instant, LogId};

use super::Raft;
use crate::{Entries, Entry, EntryData, Payload, Reason, Refused, StorageSpace};

impl<P: Payload> Raft<P> {
    /// Proposes a command and returns its entry's id. The command is committed if an entry with
    /// this id is applied, and never will be if another entry is applied at this index. Proposals
    /// between two drains are batched.
    ///
    /// # Errors
    /// Returns the payload in [`Refused`] if the proposal was rejected. It will never take effect.
    pub fn propose(&mut self, now: Instant, payload: P) -> Result<LogId, Refused<P>> {
        self.propose_if(now, payload, StorageSpace::Enough, Entry::cost)
    }

    /// Like [`Raft::propose`], for a command that frees space. It may use the reserve on a full
    /// disk ([`StorageSpace::Reserved`]).
    ///
    /// # Errors
    /// See [`Raft::propose`].
    pub fn propose_freeing(&mut self, now: Instant, payload: P) -> Result<LogId, Refused<P>> {
        self.propose_if(now, payload, StorageSpace::Reserved, Entry::cost)
    }

    /// Like [`Raft::propose`], for a command that cannot be split. It is never
    /// [`Reason::TooLarge`]: it may exceed `max_uncommitted_bytes`, and later proposals then get
    /// [`Reason::Full`] until it commits.
    ///
    /// # Errors
    /// See [`Raft::propose`].
    pub fn propose_oversized(&mut self, now: Instant, payload: P) -> Result<LogId, Refused<P>> {
        self.propose_if(now, payload, StorageSpace::Enough, |_| 0)
    }

    fn propose_if(
        &mut self,
        now: Instant,
        payload: P,
        space_min: StorageSpace,
        room_needed: impl FnOnce(&Entry<P>) -> usize,
    ) -> Result<LogId, Refused<P>> {
        let entry_data = EntryData::Command(payload);
        let id = LogId::new(self.term(), self.next_index());
        let entry = Entry { id, data: entry_data };
        let cost = entry.cost() as u64;
        match self.check_proposal(room_needed(&entry) as u64, space_min) {
            Ok(()) => {
                self.changed = true;
                self.unquiesce(now);
                self.pending_cost += cost;
                self.pending.push(entry);
                Ok(id)
            }
            Err(reason) => match entry.data {
                EntryData::Command(payload) => Err(Refused { payload, reason }),
                EntryData::Noop | EntryData::Membership(_) => unreachable!("built above"),
            },
        }
    }

    fn check_proposal(&self, cost: u64, space_min: StorageSpace) -> Result<(), Reason> {
        self.check_leader()?;
        let uncommitted = self.uncommitted_cost();
        let max = self.config.max_uncommitted_bytes as u64;
        if self.storage_space < space_min {
            Err(Reason::StorageFull)
        } else if self.is_transferring() || !self.membership().contains(self.config.me) {
            Err(Reason::Transferring)
        } else if cost > max {
            Err(Reason::TooLarge)
        } else if uncommitted.saturating_add(cost) > max
            || self.unapplied_cost() > self.config.max_unapplied_bytes as u64
        {
            Err(Reason::Full)
        } else {
            Ok(())
        }
    }

    /// Returns whether a payload of `bytes` could be proposed now without [`Reason::Full`]. A
    /// caller that is waiting for room can check this before copying the payload.
    pub fn has_room_for(&self, bytes: usize) -> bool {
        let max = self.config.max_uncommitted_bytes;
        // No wait would make room for an oversized payload.
        let needed = if bytes > max { 0 } else { bytes };
        self.uncommitted_cost().saturating_add(needed as u64) <= max as u64
            && self.unapplied_cost() <= self.config.max_unapplied_bytes as u64
    }

    /// Appends the pending proposals to the log, in ranges of about one message each.
    pub(crate) fn seal(&mut self) {
        while !self.pending.is_empty() {
            let mut bytes = 0usize;
            let count = if self.pending_cost <= self.config.max_append_bytes as u64 {
                self.pending.len()
            } else {
                self.pending
                    .iter()
                    .take_while(|entry| {
                        bytes = bytes.saturating_add(entry.cost());
                        bytes <= self.config.max_append_bytes
                    })
                    .count()
                    .max(1)
            };
            let sealed: Entries<P> = self.pending.drain(..count).collect();
            let before = self.log.last_cost();
            self.log.append(sealed);
            let cost = self.log.last_cost().saturating_sub(before);
            self.pending_cost = self.pending_cost.saturating_sub(cost);
        }
        self.pending_cost = 0;
    }

    /// Returns the index of the next proposal.
    pub(crate) fn next_index(&self) -> Index {
        let last = self.log.last().index.0;
        Index(last.saturating_add(self.pending.len() as u64).saturating_add(1))
    }

    pub(crate) fn uncommitted_cost(&self) -> u64 {
        self.log.last_cost().saturating_sub(self.commit_cost).saturating_add(self.pending_cost)
    }

    /// Returns the size of the committed but unapplied entries. Uncommitted entries are excluded:
    /// after a restart they may be the whole log, and counting them could block the very entry that
    /// commits them.
    pub(crate) fn unapplied_cost(&self) -> u64 {
        self.commit_cost.saturating_sub(self.applied_cost)
    }
}
