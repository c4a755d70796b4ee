//! The choice of a node that must forward the requests on a key.

use kontiki_testkit::resp::Frame;
use kontiki_types::Slot;

use super::Cluster;
use crate::support::until;

/// The last slot of each range, with a node that lacks the range's group if any does.
pub(crate) struct Gateways(Vec<(u16, usize)>);

impl Gateways {
    /// Returns the index of a node without a replica of the key's group, or 0 if all have one.
    pub(crate) fn for_key(&self, key: impl AsRef<[u8]>) -> usize {
        let slot = Slot::of(key.as_ref()).get();
        self.0.iter().find(|(last, _)| slot <= *last).expect("an owner").1
    }
}

impl Cluster {
    /// Reads the placement of the groups. All nodes must be running.
    pub(crate) fn gateways(&self) -> Gateways {
        let name = |node| Frame::Bulk(b'$', self.client(node).text(&["CLUSTER", "MYID"]).into());
        let names: Vec<Frame> = (0..self.nodes.len()).map(name).collect();
        let gateway = |range: &Frame| {
            let [_, last, replicas @ ..] = range.elements() else { return None };
            let lacks = |name| replicas.iter().all(|it| it.elements().get(2) != Some(name));
            // The map omits the nodes that have not been in contact yet.
            let is_complete = replicas.len() >= names.len().min(3);
            let last = u16::try_from(last.integer()?).ok()?;
            is_complete.then(|| (last, names.iter().position(lacks).unwrap_or(0)))
        };
        until("a complete slot map", || {
            let mut client = self.connect(0).ok()?;
            client.send(&["CLUSTER", "SLOTS"]).ok()?;
            let map = client.read_frame().ok()?;
            // A range that is cut down to its first slot omits replicas, and the rest of it follows.
            let is_whole = |range: &&Frame| range.elements().first() != range.elements().get(1);
            let mut ranges: Vec<_> =
                map.elements().iter().filter(is_whole).map(gateway).collect::<Option<_>>()?;
            ranges.sort_unstable();
            (ranges.last()?.0 == Slot::LAST.get()).then_some(Gateways(ranges))
        })
    }
}
