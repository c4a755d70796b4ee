//! Connection ids (`CLIENT ID`) that are unique across nodes, and exact as JavaScript numbers.
//!
//! An id is a serial number followed by four decimal digits that identify the node. The serial
//! number increases, and keeps up with the wall clock in hundredths of a second. Ids thus roughly
//! follow the order of connection, and a restarted node is unlikely to reuse one.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};

use kontiki_types::{LogTime, NodeId};

const NODE_TAGS: u64 = 10_000;

/// The range in which the wall clock is used: the years 2001 to 2128. The minimum keeps ids apart
/// from those of internal sessions, and the maximum leaves 400 billion ids below 2^53.
const CLOCK_MIN: u64 = 100_000_000_000;
const CLOCK_MAX: u64 = 500_000_000_000;

/// A node's allocator of connection ids.
#[derive(Default)]
pub(crate) struct ConnectionIds {
    next_serial: AtomicU64,
}

impl ConnectionIds {
    /// Allocates an id on the node `me`. `nodes` are the cluster's nodes in ascending order.
    pub(crate) fn allocate(
        &self,
        me: NodeId,
        nodes: impl Iterator<Item = NodeId>,
        wall: LogTime,
    ) -> u64 {
        let clock = (wall.millis() / 10).clamp(CLOCK_MIN, CLOCK_MAX);
        self.next_serial.fetch_max(clock, Ordering::Relaxed);
        self.next_serial.fetch_add(1, Ordering::Relaxed) * NODE_TAGS + node_tag(me, nodes)
    }
}

/// Returns the last digits of a node's id, with linear probing if a lower node has taken them.
fn node_tag(me: NodeId, nodes: impl Iterator<Item = NodeId>) -> u64 {
    let (mut taken, mut tag) = (BTreeSet::new(), 0);
    for node in nodes.take_while(|node| *node < me).chain([me]) {
        let mut probes = (0..NODE_TAGS).map(|step| (node.0 % NODE_TAGS + step) % NODE_TAGS);
        tag = probes.find(|tag| taken.insert(*tag)).unwrap_or(0);
    }
    tag
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_are_unique_and_exact_as_doubles() {
        let nodes = [1, 2, 9999, 10_001, 19_999, 20_001, u64::MAX].map(NodeId);
        let mut seen = BTreeSet::new();
        for me in nodes {
            let (ids, mut last) = (ConnectionIds::default(), 0);
            for wall in [0, 0, 1 << 41, 1 << 40, u64::MAX, u64::MAX] {
                let id = ids.allocate(me, nodes.into_iter(), LogTime(wall));
                assert!(last < id && id < 1 << 53 && seen.insert(id), "{id} on {me}");
                last = id;
            }
        }
    }
}
