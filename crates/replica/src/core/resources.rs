//! Limits on memory, disk space and background I/O that span a node's groups.

use bytes::Bytes;
use kontiki_raft::StorageSpace;
use kontiki_types::GroupId;

use super::Core;
use crate::cluster::disk_space;
use crate::effect::Effect;
use crate::group::{Group, LogRetention};
use crate::peer::GroupUsage;

/// The log budget of a full disk. The rest of the log is space that deletions could not free.
const FULL_DISK_LOG_BYTES: u64 = 8 << 20;

// Memory.
impl Core {
    /// Records the size of a group's keys, as of the entries that were reported as applied.
    pub fn record_size(&mut self, group: GroupId, size: u64) {
        self.maxmemory.record_size(group, size, &self.context.replicas);
    }

    /// Completes an [`Effect::ChooseVictims`] with the keys to evict and their versions. A group
    /// `is_exhausted` if it exceeds its quota, but has none.
    pub fn victims(&mut self, group: GroupId, victims: Vec<(Bytes, u64)>, is_exhausted: bool) {
        if self.with_group(group, |group, node| group.propose_eviction(victims, node)) == Some(true)
        {
            self.maxmemory.record_exhaustion(group, is_exhausted);
        }
    }

    /// Records the usage that a peer has reported for the groups it leads.
    pub(super) fn receive_usage(&mut self, groups: Vec<GroupUsage>) {
        for usage in groups {
            self.maxmemory.record_report(usage, &self.context.replicas);
        }
    }

    /// Compares the store's size with the limit, and resumes the writes that wait for a flush.
    pub(super) fn enforce_limit(&mut self) {
        let was_full = self.maxmemory.is_full();
        self.evaluate_limit();
        if was_full {
            for group in self.context.replicas.select(Group::awaits_flush) {
                self.with_group(group, Group::resume_after_flush);
            }
        }
    }

    /// Evicts, or marks the store as full, if sizes have changed since the last call.
    fn evaluate_limit(&mut self) {
        let Some(evaluation) = self.maxmemory.evaluate(&self.context.replicas) else { return };
        for (group, quota) in evaluation.quotas {
            self.with_group_clean(group, |group, node| group.evict_to(quota, node));
        }
        self.context.effects.extend(evaluation.is_full.map(Effect::Full));
        self.maxmemory.send_usage(
            &evaluation.urgent,
            &self.context.nodes,
            &mut self.context.frames,
        );
    }

    pub(super) fn gossip_usage(&mut self) {
        let configuration = self.context.gossip.configuration();
        self.maxmemory.gossip_usage(
            configuration,
            &self.context.replicas,
            &self.context.nodes,
            &mut self.context.frames,
        );
    }
}

// Disk.
impl Core {
    /// Reports the local disk's free space, which determines the writes that are admitted.
    pub fn set_storage_space(&mut self, space: StorageSpace) {
        if self.context.gossip.set_local_space(space) {
            self.refresh_space();
            self.broadcast_gossip();
        }
    }

    /// Recomputes the usable space of every local replica from its voters' disks.
    pub(super) fn refresh_space(&mut self) {
        for group in self.context.replicas.ids() {
            self.refresh_space_of(group);
        }
    }

    pub(super) fn refresh_space_of(&mut self, group: GroupId) {
        let Some(group) = self.context.replicas.get_mut(group) else { return };
        let space = disk_space::usable(
            &group.placement().nodes,
            &self.context.nodes,
            &self.context.gossip,
            self.context.now,
        );
        group.raft().set_storage_space(space);
    }

    /// Truncates the logs as far as possible, and returns the groups whose state engine should be
    /// persisted, which allows further truncation and shortens replay after a restart. Call it
    /// about once a second.
    ///
    /// One group may use the whole log budget until other groups need their share. The groups with
    /// the most unpersisted log are chosen first, and only as many as necessary, so that each flush
    /// is large.
    pub fn enforce_log_retention(&mut self) -> Vec<GroupId> {
        let bytes = self.config.log_keep_bytes;
        let is_full = self.context.gossip.local_space() != StorageSpace::Enough;
        let full_disk_bytes = is_full.then(|| bytes.min(FULL_DISK_LOG_BYTES));
        self.context.replicas.truncate_logs(LogRetention { bytes, full_disk_bytes });
        self.context.replicas.choose_to_persist(full_disk_bytes.unwrap_or(bytes), self.context.now)
    }

    /// Asks all nodes to pause background work briefly, because slots led here are about to be
    /// frozen.
    pub fn pause_background_io(&mut self) {
        self.pause_local_io();
        for peer in self.context.nodes.peer_ids() {
            self.context.frames.to(peer).io_pause();
        }
    }

    pub(super) fn pause_local_io(&mut self) {
        // Consistency checks read a lot, so postpone them too.
        self.consistency_checks.postpone(self.context.now + self.config.check_interval);
        self.context.effects.push(Effect::PauseIo);
    }
}
