//! Admission of writes based on the free disk space of a group's voters.
//!
//! An entry must be written by a majority. If every majority includes a full disk, the leader
//! rejects the same writes as if its own disk were full. That preserves the follower's disk reserve
//! for deletions, and keeps them from queueing behind entries that the follower cannot store.

use kontiki_raft::StorageSpace;
use kontiki_types::{Instant, NodeId};

use super::gossip::GossipState;
use super::nodes::Nodes;

/// Returns the space that a local replica may use, given the disks of its group's `voters`.
pub(crate) fn usable(
    voters: &[NodeId],
    nodes: &Nodes,
    gossip: &GossipState,
    now: Instant,
) -> StorageSpace {
    let local = gossip.local_space();
    let alive = voters.iter().filter_map(|&voter| match voter == nodes.id() {
        true => Some(local),
        false => nodes.is_alive(voter, now).then(|| gossip.peer_space(voter)),
    });
    local.min(majority_space(voters.len(), alive.collect()))
}

/// Returns the most space that every disk in some majority has, given the space of the live voters.
fn majority_space(voters: usize, mut alive: Vec<StorageSpace>) -> StorageSpace {
    alive.sort_unstable();
    // Without a live majority, writes fail for lack of a quorum rather than of space.
    alive.iter().rev().nth(voters / 2).copied().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::StorageSpace::{Enough, Reserved, Spent};
    use super::*;

    #[test]
    fn majority_needs_space() {
        assert_eq!(majority_space(3, vec![Enough, Reserved, Enough]), Enough);
        assert_eq!(majority_space(3, vec![Enough, Reserved, Spent]), Reserved);
        assert_eq!(majority_space(3, vec![Spent, Enough, Spent]), Spent);
        // One node is down, so the majority needs the node with the full disk.
        assert_eq!(majority_space(3, vec![Enough, Reserved]), Reserved);
        assert_eq!(majority_space(3, vec![Enough]), Enough);
        assert_eq!(majority_space(1, vec![Enough]), Enough);
        assert_eq!(majority_space(4, vec![Enough, Enough, Reserved, Reserved]), Reserved);
    }
}
