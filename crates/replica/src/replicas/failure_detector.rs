//! Node-level failure detection for quiescent groups.
//!
//! A quiescent group sends no heartbeats, so its followers cannot detect a failed leader. Instead,
//! a node that leads quiescent groups sends a frame, empty if necessary, to every node with one of
//! their replicas at least once per [`alive_interval`](crate::GroupConfig::alive_interval). A node
//! that receives nothing from the leader's node for
//! [`silent_after`](crate::GroupConfig::silent_after) wakes those groups
//! ([`kontiki_raft::Raft::peer_down`]).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kontiki_types::{GroupId, Instant, NodeId};

use crate::clock::WallClocks;
use crate::group::Quiescence;

/// The peers that this node monitors, and those that it must send keepalives to.
#[derive(Debug, Default)]
pub(crate) struct FailureDetector {
    /// The quiescent groups followed here, by their leader's node.
    following: BTreeMap<NodeId, BTreeSet<GroupId>>,
    /// For each peer, the number of locally led quiescent groups with a replica there.
    leading: BTreeMap<NodeId, usize>,
    /// Time of the last frame sent to each peer.
    last_sent: BTreeMap<NodeId, Instant>,
    quiescent_count: usize,
}

impl FailureDetector {
    /// Records a group's transition from `old` to `new`. `None` means active.
    pub(crate) fn update(
        &mut self,
        group: GroupId,
        old: Option<&Quiescence>,
        new: Option<&Quiescence>,
    ) {
        match old {
            Some(Quiescence::Following(node)) => {
                if let Some(groups) = self.following.get_mut(node) {
                    groups.remove(&group);
                    if groups.is_empty() {
                        self.following.remove(node);
                    }
                }
            }
            Some(Quiescence::Leading(nodes)) => {
                for node in nodes {
                    if let Some(count) = self.leading.get_mut(node) {
                        *count -= 1;
                        if *count == 0 {
                            self.leading.remove(node);
                        }
                    }
                }
            }
            None => {}
        }
        match new {
            Some(Quiescence::Following(node)) => {
                self.following.entry(*node).or_default().insert(group);
            }
            Some(Quiescence::Leading(nodes)) => {
                nodes.iter().for_each(|&node| *self.leading.entry(node).or_default() += 1);
            }
            None => {}
        }
        self.quiescent_count += usize::from(new.is_some());
        self.quiescent_count -= usize::from(old.is_some());
    }

    /// Returns the number of quiescent groups.
    pub(crate) fn quiescent_count(&self) -> usize {
        self.quiescent_count
    }

    /// Records that a frame was sent to `node`.
    pub(crate) fn record_sent(&mut self, now: Instant, node: NodeId) {
        self.last_sent.insert(node, now);
    }

    fn keepalive_at(&self, node: NodeId, interval: Duration) -> Instant {
        self.last_sent.get(&node).map_or(Instant(0), |&sent| sent + interval)
    }

    /// Returns the peers that are due a keepalive.
    pub(crate) fn due_keepalives(&self, now: Instant, interval: Duration) -> Vec<NodeId> {
        let due = self.leading.keys().filter(|&&node| self.keepalive_at(node, interval) <= now);
        due.copied().collect()
    }

    /// Returns the quiescent groups whose leader is on `node`.
    pub(crate) fn groups_led_by(&self, node: NodeId) -> Vec<GroupId> {
        self.following.get(&node).into_iter().flatten().copied().collect()
    }

    /// Returns the monitored peers that have timed out.
    pub(crate) fn timed_out(
        &self,
        now: Instant,
        clocks: &WallClocks,
        timeout: Duration,
    ) -> Vec<NodeId> {
        let has_timed_out = |node: &&NodeId| timeout_at(clocks, **node, timeout) <= now;
        self.following.keys().filter(has_timed_out).copied().collect()
    }

    /// Returns the time of the next keepalive or timeout.
    pub(crate) fn deadline(
        &self,
        clocks: &WallClocks,
        interval: Duration,
        timeout: Duration,
    ) -> Instant {
        let keepalives = self.leading.keys().map(|&node| self.keepalive_at(node, interval));
        let timeouts = self.following.keys().map(|&node| timeout_at(clocks, node, timeout));
        keepalives.chain(timeouts).min().unwrap_or(Instant::MAX)
    }
}

/// Returns when a peer times out unless another frame arrives.
fn timeout_at(clocks: &WallClocks, node: NodeId, timeout: Duration) -> Instant {
    clocks.last_contact(node).map_or(Instant(0), |last_contact| last_contact + timeout)
}
