//! Leader-side eviction for `maxmemory`: evicts keys down to the group's quota, and rejects writes
//! in a full store.

use bytes::Bytes;
use kontiki_commands::Proposal;
use kontiki_types::{Index, LogTime};

use super::admission::decode;
use super::{Group, GroupContext};
use crate::effect::Effect;
use crate::txn::locks::QueuedWrite;

/// The eviction in progress. There is at most one.
#[derive(Debug, Default)]
pub(super) struct Eviction {
    /// Whether the apply stage is choosing victims.
    is_choosing: bool,
    /// Index of the last proposed eviction. No more victims are chosen until it is applied.
    last_index: Index,
    /// Index of a flush that was proposed in a full store. Writes wait until its effect on the size
    /// is known, since a follower may acknowledge the flush before the leader has applied it.
    flush_index: Option<Index>,
    /// The forwarded writes that wait for that flush.
    held: Vec<QueuedWrite>,
}

impl Group {
    /// Starts to evict keys until the group takes at most `quota` bytes, unless an eviction is in
    /// progress.
    pub(crate) fn evict_to(&mut self, quota: u64, node: &mut GroupContext<'_>) {
        if self.is_leader()
            && self.is_served()
            && !self.eviction.is_choosing
            && self.state.applied.index >= self.eviction.last_index
        {
            self.eviction.is_choosing = true;
            node.effects.push(Effect::Quota { group: self.id, bytes: quota });
            node.effects.push(Effect::ChooseVictims { group: self.id });
        }
    }

    /// Proposes the eviction of `victims`, if there are any. Returns whether they were requested.
    pub(crate) fn propose_eviction(
        &mut self,
        victims: Vec<(Bytes, u64)>,
        node: &mut GroupContext<'_>,
    ) -> bool {
        if !victims.is_empty() && self.is_leader() {
            let proposal = Proposal::evict(LogTime(0), victims).to_bytes();
            if let Ok(id) = self.propose(&proposal, node) {
                self.eviction.last_index = id.index;
            }
        }
        std::mem::take(&mut self.eviction.is_choosing)
    }

    /// Returns whether a write is refused because the store is full.
    pub(super) fn is_out_of_memory(&self, proposal: &Bytes, node: &GroupContext<'_>) -> bool {
        node.is_store_full && self.is_leader() && Proposal::needs_memory(proposal)
    }

    /// Records the entry at `index`, which was proposed in a full store, if it is a flush.
    #[cold]
    pub(super) fn note_flush(&mut self, proposal: &[u8], index: Index) {
        if decode(&Bytes::copy_from_slice(proposal))
            .is_some_and(|(_, write)| write.leaves_garbage())
        {
            self.eviction.flush_index = Some(index);
        }
    }

    /// Returns whether writes wait for a flush.
    pub(crate) fn awaits_flush(&self) -> bool {
        self.eviction.flush_index.is_some()
    }

    /// Holds a forwarded write until the awaited flush is applied. Beyond the limit on waiting
    /// requests it is dropped, and its gateway resends it.
    pub(super) fn hold_for_flush(&mut self, write: QueuedWrite, node: &GroupContext<'_>) {
        if self.eviction.held.len() < node.config.waiting_max {
            self.eviction.held.push(write);
        }
    }

    /// Returns the forwarded writes that were held, if the wait for a flush is over.
    pub(super) fn end_flush_wait(&mut self, node: &GroupContext<'_>) -> Option<Vec<QueuedWrite>> {
        let is_moot = !node.is_store_full || !self.is_leader();
        self.eviction.flush_index.take_if(|index| is_moot || self.state.applied.index >= *index)?;
        Some(std::mem::take(&mut self.eviction.held))
    }
}
