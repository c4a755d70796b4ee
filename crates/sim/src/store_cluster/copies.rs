//! The disk space that copies of replicas and slots take.

use bytes::Bytes;
use kontiki_types::{GroupId, NodeId};

use super::StoreCluster;
use super::migration_steps::MoveStep;
use crate::invariants::{Checked, Violation};

/// The bytes of segments per byte of live log, beyond which the log is compacted.
const SEGMENT_BYTES_PER_LOG_BYTE: u64 = 2;

impl StoreCluster {
    /// Checks that a node's log has at most `bytes_max`, besides the entries that follow the snapshots
    /// which it is sending.
    pub(crate) fn check_log_size(&self, node: NodeId, bytes_max: u64) -> Checked {
        let Some((segments, ..)) = self.sizes(node) else { return Ok(()) };
        let retained = |group| {
            let replica = self.node(node)?.core().replica(group)?;
            Some(replica.log_bytes_after(replica.oldest_snapshot_in_transfer()?))
        };
        let retained: u64 = self.groups().into_iter().filter_map(retained).sum();
        if segments > bytes_max + SEGMENT_BYTES_PER_LOG_BYTE * retained {
            let message = format!(
                "{node} has {segments} bytes of log, and snapshot transfers need {retained} of them"
            );
            return Err(Violation::new("Everything is bounded", message));
        }
        Ok(())
    }

    /// Returns a count that grows by the bytes which copies write to a node's disk, if that was
    /// [shrunk](StoreCluster::set_free_space). It falls when a snapshot file is deleted.
    pub(crate) fn copied_bytes(&self, node: NodeId) -> u64 {
        let files = self.disk(node).files().into_iter();
        let snapshots =
            files.filter(|(path, _)| path.parent().is_some_and(|it| it.ends_with("snapshots")));
        self.nodes[&node].copied_bytes + snapshots.map(|(_, bytes)| bytes).sum::<u64>()
    }

    /// Counts an applied entry as copied if it carries migrating rows, or its replica is a new one.
    pub(super) fn count_copied_entry(
        &mut self,
        node: NodeId,
        group: GroupId,
        payload: Option<&Bytes>,
    ) {
        self.count_copy(node, |cluster| {
            let (payload, replica) = (payload?, cluster.node(node)?.core().replica(group)?);
            let is_chunk = matches!(MoveStep::from_payload(payload), Some((MoveStep::Chunk, _)));
            let is_new = !replica.membership().is_voter(replica.status().me);
            // It is stored in the log, and again in the state.
            (is_chunk || is_new).then_some(2 * payload.len() as u64)
        });
    }

    /// Counts the state that a node has installed as copied.
    pub(super) fn count_copied_state(&mut self, node: NodeId, group: GroupId) {
        self.count_copy(node, |cluster| cluster.state_bytes_of(group, node));
    }

    fn count_copy(&mut self, node: NodeId, bytes: impl FnOnce(&Self) -> Option<u64>) {
        // Measuring is slow, and pointless on a disk that no copy can fill.
        if self.nodes[&node].is_disk_shrunk
            && let Some((bytes, node)) = bytes(self).zip(self.nodes.get_mut(&node))
        {
            node.copied_bytes += bytes;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use kontiki_replica::GroupConfig;
    use kontiki_wal::disk::Crash;

    use super::super::{Call, GROUP, StoreConfig};
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// Overwrites a few keys with 32 KiB, `count` times.
    fn write(cluster: &mut StoreCluster, node: NodeId, count: usize) -> Checked {
        let (client, value) = (cluster.client(node), "x".repeat(32 << 10));
        for number in 0..count {
            assert!(cluster.call(client, &Call::new(&["SET", &(number % 8).to_string(), &value])));
            assert!(cluster.run_until(cluster.now() + SECOND, |it| it.is_idle(client))?);
        }
        cluster.run(SECOND)
    }

    #[test]
    fn snapshot_transfer_excuses_only_the_log_after_it() -> Checked {
        let group = GroupConfig { log_keep_bytes: 32 << 10, ..GroupConfig::default() };
        let mut cluster = StoreCluster::new(StoreConfig { group, ..StoreConfig::default() }, 1);
        cluster.run(2 * SECOND)?;
        let leader = cluster.leader().expect("a leader");
        let follower = NodeId(leader.0 % 3 + 1);
        cluster.crash(follower, Crash::KeepAll);
        write(&mut cluster, leader, 16)?;
        cluster.start(follower).expect("the follower starts");
        let is_sending = |cluster: &mut StoreCluster| {
            let replica = cluster.node(leader).and_then(|it| it.core().replica(GROUP));
            replica.is_some_and(|it| it.oldest_snapshot_in_transfer().is_some())
        };
        assert!(cluster.run_until(cluster.now() + 5 * SECOND, is_sending)?);
        cluster.crash(follower, Crash::KeepAll);

        let segments = |cluster: &StoreCluster| cluster.sizes(leader).expect("it runs").0;
        let before = segments(&cluster);
        assert!(cluster.check_log_size(leader, before / 2).is_err());
        write(&mut cluster, leader, 64)?;
        assert!(is_sending(&mut cluster) && segments(&cluster) > before + (1 << 20));
        cluster.check_log_size(leader, before)
    }
}
