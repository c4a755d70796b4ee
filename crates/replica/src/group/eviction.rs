//! Leader-side eviction for `maxmemory`: evicts keys down to the group's quota, and rejects writes
//! in a full store.

use bytes::Bytes;
use kontiki_kv::Proposal;
use kontiki_types::{ClusterVersion, Index, LogTime};

use super::{Group, Node};
use crate::effect::Effect;

/// The eviction in progress. There is at most one.
#[derive(Debug, Default)]
pub(super) struct Eviction {
    /// The quota for which the apply stage is choosing victims.
    pending_quota: Option<u64>,
    /// Index of the last proposed eviction. No more victims are chosen until it is applied.
    last_index: Index,
}

impl Group {
    /// Starts to evict keys until the group takes at most `quota` bytes, unless an eviction is in
    /// progress.
    pub(crate) fn evict_to(&mut self, quota: u64, node: &mut Node<'_>) {
        if self.enforces_limit()
            && self.eviction.pending_quota.is_none()
            && self.applied.index >= self.eviction.last_index
        {
            self.eviction.pending_quota = Some(quota);
            node.effects.push(Effect::Quota { group: self.id, bytes: quota });
            node.effects.push(Effect::ChooseVictims { group: self.id });
        }
    }

    /// Proposes the eviction of `victims`, if there are any. Returns the quota for which they were
    /// chosen.
    pub(crate) fn propose_eviction(
        &mut self,
        victims: Vec<(Bytes, u64)>,
        node: &mut Node<'_>,
    ) -> Option<u64> {
        if !victims.is_empty() && self.is_leader() {
            let proposal = Proposal::evict(LogTime(0), victims).to_bytes();
            if let Ok(id) = self.propose(&proposal, node) {
                self.eviction.last_index = id.index;
            }
        }
        self.eviction.pending_quota.take()
    }

    /// Returns whether a write is refused because the store is full.
    pub(super) fn is_out_of_memory(&self, proposal: &Bytes, node: &Node<'_>) -> bool {
        node.is_store_full && self.enforces_limit() && Proposal::needs_memory(proposal)
    }

    /// Returns whether this replica enforces the limit. Cluster version 1 supports neither
    /// evictions nor the rejection.
    fn enforces_limit(&self) -> bool {
        self.is_leader() && self.cluster_version >= ClusterVersion::SECOND
    }
}
