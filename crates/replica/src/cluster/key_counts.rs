//! Key counts of the groups that have no local replica, for `INFO keyspace`.
//!
//! Each leader gossips the totals of the groups that it leads and the recipient does not replicate.
//! Together with the local replicas, these cover the store exactly once. The counts may be stale,
//! and are used only as statistics.

use std::collections::BTreeMap;

use kontiki_kv::KeyCounts;
use kontiki_types::NodeId;

/// The key totals exchanged with each peer.
#[derive(Debug, Default)]
pub(crate) struct RemoteKeys {
    outgoing: BTreeMap<NodeId, KeyCounts>,
    incoming: BTreeMap<NodeId, Option<KeyCounts>>,
}

impl RemoteKeys {
    /// Replaces the totals to gossip with the sum of `counts` for each peer.
    pub(crate) fn set_outgoing(&mut self, counts: Vec<(NodeId, KeyCounts)>) {
        self.outgoing.clear();
        for (peer, keys) in counts {
            self.outgoing.entry(peer).and_modify(|total| *total = total.and(keys)).or_insert(keys);
        }
    }

    /// Returns the total to gossip to `peer`.
    pub(crate) fn outgoing(&self, peer: NodeId) -> Option<KeyCounts> {
        self.outgoing.get(&peer).copied()
    }

    /// Records the total that `peer` has gossiped.
    pub(crate) fn record(&mut self, peer: NodeId, keys: Option<KeyCounts>) {
        self.incoming.insert(peer, keys);
    }

    /// Returns the sum of the totals from live peers.
    pub(crate) fn total(&self, is_alive: impl Fn(NodeId) -> bool) -> Option<KeyCounts> {
        let alive = self.incoming.iter().filter(|(peer, _)| is_alive(**peer));
        alive.filter_map(|(_, keys)| *keys).reduce(KeyCounts::and)
    }
}
