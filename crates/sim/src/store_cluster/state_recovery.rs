//! State recovery: as on a real node, a replica that has lost its state but not its log fetches a
//! snapshot from a peer.
//!
//! The RPC is not simulated, so the file is copied instantly.

use kontiki_apply::LostReplica;
use kontiki_raft::SnapshotMeta;
use kontiki_storage::disk::SimDisk;
use kontiki_storage::snapshot::{SnapshotError, Snapshots};
use kontiki_types::{GroupId, NodeId};

use super::{StoreCluster, startup};

/// The chunk size for copying a snapshot.
const CHUNK_BYTES: usize = 64 << 10;

impl StoreCluster {
    /// Corrupts a stopped node's stored state of a group. Returns whether it had any.
    pub fn damage_state(&mut self, id: NodeId, group: GroupId) -> bool {
        let Some(node) = self.nodes.get_mut(&id) else { return false };
        let is_damaged = node.engine.as_mut().is_some_and(|engine| engine.damage(group));
        if is_damaged {
            node.lost_states.insert(group);
        }
        is_damaged
    }

    /// Makes the next `calls` accesses to a stopped node's state files fail when it restarts.
    pub fn fail_state_accesses(&mut self, id: NodeId, calls: u32) {
        if let Some(engine) = self.nodes.get(&id).and_then(|node| node.engine.as_ref()) {
            engine.inject_failures(calls);
        }
    }

    /// Returns whether any replica's state is corrupt or lost.
    pub fn has_lost_states(&self) -> bool {
        self.nodes.values().any(|node| !node.lost_states.is_empty())
    }

    /// Restores a node's lost states from its peers, where possible.
    pub(super) fn restore_lost_states(&mut self, to: NodeId) {
        let running = self.nodes.get(&to).and_then(|node| node.running.as_ref());
        let groups: Vec<GroupId> = running.map_or(Vec::new(), |running| {
            running.lost.iter().map(|replica| replica.group).collect()
        });
        for group in groups {
            let mut peers = self.running();
            peers.retain(|&peer| peer != to && self.has_replica(group, peer));
            // One peer is not enough: it may be a former member that will never catch up.
            for peer in peers {
                if let Some(meta) = self.fetch(to, peer, group) {
                    self.log_trace(|| {
                        format!("g{group} n{to} fetched the state at {} from n{peer}", meta.id)
                    });
                    self.with_node(to, |node| node.adopt(group, meta));
                    break;
                }
                self.with_node(peer, |node| node.build_snapshot(group));
            }
        }
    }

    /// Copies a peer's latest snapshot. Returns `None` if the peer has none that the replica can
    /// use.
    fn fetch(&self, to: NodeId, peer: NodeId, group: GroupId) -> Option<SnapshotMeta> {
        let lost = |lost: &&LostReplica| lost.group == group;
        let lost = self.nodes.get(&to)?.running.as_ref()?.lost.iter().find(lost)?;
        let files = |id: NodeId| Some(startup::snapshots(&self.nodes.get(&id)?.disk));
        let (from, into) = (files(peer)?, files(to)?);
        let meta = from.list(group).ok()?.pop().filter(|meta| lost.accepts(meta))?;
        copy(&from, &into, group, &meta).ok()?;
        Some(meta)
    }
}

fn copy(
    from: &Snapshots<SimDisk>,
    into: &Snapshots<SimDisk>,
    group: GroupId,
    meta: &SnapshotMeta,
) -> Result<(), SnapshotError> {
    let mut reader = from.read(group, meta.id)?;
    let mut receiver = into.receive(group, meta.clone())?;
    while !receiver.is_complete() {
        let offset = receiver.offset();
        receiver.write_chunk(offset, &reader.read_chunk(offset, CHUNK_BYTES)?)?;
    }
    receiver.finish().map(drop)
}
