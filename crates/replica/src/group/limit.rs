//! What a leader does when the keys of its group take more than they may.

use bytes::Bytes;
use kontiki_kv::Proposal;
use kontiki_types::{Index, Level, LogTime};

use super::{Group, Node};
use crate::effect::Effect;

/// How full the group is.
#[derive(Debug, Default)]
pub(super) struct Fullness {
    /// Bytes that are too many.
    excess: u64,
    /// Whether no key can go.
    is_full: bool,
    /// Whether the apply stage chooses keys that are to go.
    is_choosing: bool,
    /// Until this is applied no others are chosen.
    evicting: Index,
}

impl Group {
    /// The keys take so many bytes more than they may. `may_evict`: some of them may go.
    pub(crate) fn exceeds(&mut self, excess: u64, may_evict: bool, node: &mut Node<'_>) {
        self.fullness.excess = excess;
        self.fullness.is_full = excess > 0 && (self.fullness.is_full || !may_evict);
        if excess > 0
            && may_evict
            && self.is_leader()
            && self.level >= Level::SECOND
            && !self.fullness.is_choosing
            && self.applied.index >= self.fullness.evicting
        {
            self.fullness.is_choosing = true;
            node.effects.push(Effect::ChooseVictims { group: self.id });
        }
    }

    /// These keys are to go; none if none can.
    pub(crate) fn victims(&mut self, victims: Vec<(Bytes, u64)>, node: &mut Node<'_>) {
        self.fullness.is_choosing = false;
        self.fullness.is_full = victims.is_empty() && self.fullness.excess > 0;
        if !victims.is_empty() && self.is_leader() {
            let proposal = Proposal::evict(LogTime(0), victims).to_bytes();
            if let Ok(id) = self.propose(&proposal, node) {
                self.fullness.evicting = id.index;
            }
        }
    }

    /// Whether the leader refuses writes that need memory. Nodes of older versions would not know the reason.
    pub(super) fn is_full(&self) -> bool {
        self.fullness.is_full && self.is_leader() && self.level >= Level::SECOND
    }

    /// Whether a write is refused for that.
    pub(super) fn has_no_memory_for(&self, proposal: &Bytes) -> bool {
        self.is_full() && Proposal::needs_memory(proposal)
    }
}
