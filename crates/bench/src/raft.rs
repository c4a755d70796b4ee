//! In-memory Raft microbenchmark with three replicas on one thread.
//!
//! Kontiki's core and any other [`Group`] run in the same loop, with the same payloads and log
//! compaction. `kontiki-raft-comparison` uses this to compare against the `raft` crate.
//!
//! Each round proposes until the leader has `depth` unapplied entries, lets every replica persist
//! and apply, and delivers all messages in order. An entry counts once all three replicas have
//! applied it by folding its first 8 bytes and its length into a checksum. The checksums must
//! match. No timers run after the election.

use std::fmt::Write as _;
use std::sync::Arc;
use std::time::Instant as Clock;

use serde::Serialize;

use crate::allocations;

/// Log entries retained behind the slowest replica. Compaction runs when twice as many have
/// accumulated.
pub const KEEP: u64 = 4096;

/// The benchmark size.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Size {
    /// 200,000 entries, the median of five runs.
    Full,
    /// 20,000 entries, one run.
    Small,
}

/// The result for one implementation at one depth.
#[derive(Clone, Debug, Serialize)]
pub struct Row {
    /// The implementation and its settings.
    pub name: String,
    /// Maximum number of proposed but unapplied entries at the leader.
    pub depth: u64,
    /// Median wall time per entry applied by all three replicas, in nanoseconds.
    pub ns: f64,
    /// Wall time per entry in the fastest run, in nanoseconds.
    pub ns_best: f64,
    /// Messages delivered per entry.
    pub messages: f64,
    /// Heap allocations per entry, if the binary counts them.
    pub allocations: Option<f64>,
}

/// The pipeline depths to measure.
pub const DEPTHS: [u64; 3] = [1, 64, 1024];

/// Measures Kontiki's core at each of the [`DEPTHS`].
pub fn run(size: Size) -> Vec<Row> {
    DEPTHS.map(|depth| measure(OURS, depth, size, Kontiki::new)).into()
}

/// The name of Kontiki's core in the rows.
pub const OURS: &str = "kontiki-raft";

/// Formats the rows as a table, including Kontiki's time relative to the fastest other
/// implementation, if any.
pub fn table(rows: &[Row]) -> String {
    let mut text = String::new();
    let _ = writeln!(
        text,
        "{:<24} {:>6} {:>10} {:>10} {:>10} {:>12}",
        "three cores, one thread", "depth", "ns/entry", "best", "msgs/entry", "allocs/entry"
    );
    for row in rows {
        let allocations = row.allocations.map_or("-".to_owned(), |count| format!("{count:.2}"));
        let _ = writeln!(
            text,
            "{:<24} {:>6} {:>10.0} {:>10.0} {:>10.3} {:>12}",
            row.name, row.depth, row.ns, row.ns_best, row.messages, allocations
        );
    }
    for depth in DEPTHS {
        if let Some(share) = share_of_best(rows, depth) {
            let _ =
                writeln!(text, "depth {depth}: {:.0} % of the others' best time", share * 100.0);
        }
    }
    text
}

/// Returns the ratio of Kontiki's best time at `depth` to the others' best time, or `None` if there
/// are no others.
pub fn share_of_best(rows: &[Row], depth: u64) -> Option<f64> {
    let best = |ours: bool| {
        rows.iter()
            .filter(|row| row.depth == depth && (row.name == OURS) == ours)
            .map(|row| row.ns_best)
            .min_by(f64::total_cmp)
    };
    Some(best(true)? / best(false)?)
}

/// A three-replica Raft group under test.
pub trait Group {
    /// Proposes an entry at the leader.
    fn propose(&mut self, payload: Payload);
    /// Runs one round of processing and message delivery. Returns the number of messages delivered.
    fn round(&mut self) -> u64;
    /// Returns the number of entries applied by the leader.
    fn applied(&self) -> u64;
    /// Returns the replicas' state machines.
    fn sums(&self) -> [Sum; 3];
    /// Compacts the logs to [`KEEP`] entries behind the slowest replica, if compaction is due.
    fn compact(&mut self);
}

/// A log entry's payload.
pub type Payload = Arc<[u8]>;

/// A state machine that checksums the applied entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Sum {
    /// Entries applied.
    pub count: u64,
    sum: u64,
}

impl Sum {
    /// Applies an entry.
    pub fn apply(&mut self, payload: &[u8]) {
        if let Some((number, _)) = payload.split_first_chunk::<8>() {
            self.count += 1;
            let number = u64::from_le_bytes(*number).wrapping_add(payload.len() as u64);
            self.sum = self.sum.wrapping_mul(31).wrapping_add(number);
        }
    }
}

/// Benchmarks groups created by `new`, with `depth` entries in flight.
pub fn measure<G: Group>(name: &str, depth: u64, size: Size, new: impl Fn() -> G) -> Row {
    let (entries, runs) = match size {
        Size::Full => (200_000, 5),
        Size::Small => (20_000, 1),
    };
    let mut times = Vec::new();
    let mut messages = 0;
    for _ in 0..runs {
        let mut group = new();
        let start = Clock::now();
        messages = drive(&mut group, entries, depth);
        times.push(start.elapsed().as_nanos() as f64 / entries as f64);
    }
    times.sort_by(f64::total_cmp);
    let mut group = new();
    let (_, allocations) = allocations::count(|| drive(&mut group, entries, depth));
    Row {
        name: name.to_owned(),
        depth,
        ns: times[times.len() / 2],
        ns_best: times[0],
        messages: messages as f64 / entries as f64,
        allocations: allocations.map(|count| count as f64 / entries as f64),
    }
}

/// Drives a group until it has applied `entries` entries. Returns the number of messages delivered.
///
/// # Panics
/// Panics if the replicas diverge.
pub fn drive<G: Group>(group: &mut G, entries: u64, depth: u64) -> u64 {
    let (mut proposed, mut messages) = (0_u64, 0);
    while group.sums().iter().any(|sum| sum.count < entries) {
        while proposed < entries && proposed - group.applied() < depth {
            group.propose(payload(proposed));
            proposed += 1;
        }
        messages += group.round();
        group.compact();
    }
    let [first, second, third] = group.sums();
    assert!(first == second && second == third, "the replicas differ");
    messages
}

/// Returns a payload of 16 to 64 bytes that starts with `number`.
fn payload(number: u64) -> Payload {
    let mut bytes = [0_u8; 64];
    bytes[..8].copy_from_slice(&number.to_le_bytes());
    bytes[..16 + number as usize % 49].into()
}

mod ours {
    use kontiki_raft::{
        Config, EntryData, Membership, Message, Output, Raft, Receipt, Recovered, Role,
        StableStorage, WriteBatch, persist,
    };
    use kontiki_types::{GroupId, Incarnation, Index, Instant, LogId, Member, NodeId, ReplicaId};

    use super::{Group, KEEP, Payload, Sum};

    /// Storage that only checks that entries are contiguous. The core keeps its own log in memory.
    struct Memory(LogId);

    impl StableStorage<Payload> for Memory {
        type Error = std::convert::Infallible;

        fn write_and_sync(
            &mut self,
            batches: &[(GroupId, WriteBatch<Payload>)],
        ) -> Result<(), Self::Error> {
            for (_, batch) in batches {
                for entry in batch.entries() {
                    assert_eq!(entry.id.index, self.0.index.next());
                    self.0 = entry.id;
                }
            }
            Ok(())
        }
    }

    struct Node {
        raft: Raft<Payload>,
        memory: Memory,
        sum: Sum,
        applied: Index,
    }

    /// A group of three Kontiki Raft cores.
    pub struct Kontiki {
        nodes: [Node; 3],
        net: Vec<Message<Payload>>,
        delivering: Vec<Message<Payload>>,
        batches: Vec<(GroupId, WriteBatch<Payload>)>,
        receipts: Vec<(GroupId, Receipt)>,
        compacted: u64,
        now: Instant,
    }

    fn member(node: u64) -> Member {
        Member::new(NodeId(node), Incarnation(node), ReplicaId(1))
    }

    impl Kontiki {
        /// Creates a group and elects a leader.
        #[expect(clippy::new_without_default, reason = "an election is no default")]
        pub fn new() -> Self {
            let members = [member(1), member(2), member(3)];
            let nodes = members.map(|me| Node {
                raft: Raft::new(
                    Config::new(me),
                    Recovered::initial(Membership::new(members, [])),
                    me.node.0,
                    Instant(0),
                )
                .expect("a first start"),
                memory: Memory(LogId::ZERO),
                sum: Sum::default(),
                applied: Index(0),
            });
            let mut group = Self {
                nodes,
                net: Vec::new(),
                delivering: Vec::new(),
                batches: Vec::new(),
                receipts: Vec::new(),
                compacted: 0,
                now: Instant(0),
            };
            // Advance time so that the first replica campaigns and the others may vote.
            group.now = Instant(400_000);
            group.nodes[0].raft.tick(group.now);
            for _ in 0..20 {
                group.round();
            }
            assert_eq!(group.nodes[0].raft.role(), Role::Leader);
            group
        }

        fn poll(&mut self, at: usize) {
            let node = &mut self.nodes[at];
            while let Some(output) = node.raft.poll(self.now) {
                match output {
                    Output::Send(message) => self.net.push(message),
                    Output::Write(batch) => self.batches.push((GroupId(1), batch)),
                    Output::Apply(entries) => {
                        for entry in &entries {
                            if let EntryData::Command(payload) = &entry.data {
                                node.sum.apply(payload);
                            }
                            node.applied = entry.id.index;
                        }
                        node.raft.applied(self.now, node.applied);
                    }
                    Output::Role { .. } => {}
                    other => panic!("unexpected {other:?}"),
                }
            }
        }
    }

    impl Group for Kontiki {
        fn propose(&mut self, payload: Payload) {
            self.nodes[0].raft.propose(self.now, payload).expect("within the bounds");
        }

        fn round(&mut self) -> u64 {
            for at in 0..self.nodes.len() {
                self.poll(at);
                if self.batches.is_empty() {
                    continue;
                }
                let node = &mut self.nodes[at];
                let Ok(()) = persist(&mut node.memory, &mut self.batches, &mut self.receipts);
                for (_, receipt) in self.receipts.drain(..) {
                    node.raft.persisted(self.now, receipt);
                }
                self.poll(at);
            }
            std::mem::swap(&mut self.net, &mut self.delivering);
            let delivered = self.delivering.len() as u64;
            for message in self.delivering.drain(..) {
                let at = message.to.node.0 as usize - 1;
                self.nodes[at].raft.receive(self.now, message);
            }
            delivered
        }

        fn applied(&self) -> u64 {
            self.nodes[0].sum.count
        }

        fn sums(&self) -> [Sum; 3] {
            [self.nodes[0].sum, self.nodes[1].sum, self.nodes[2].sum]
        }

        fn compact(&mut self) {
            let min_applied = self.nodes.iter().map(|node| node.applied.0).min().unwrap_or(0);
            if min_applied >= self.compacted + 2 * KEEP {
                self.compacted = min_applied - KEEP;
                for node in &mut self.nodes {
                    node.raft.compact(Index(self.compacted));
                }
            }
        }
    }
}

pub use ours::Kontiki;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_replicas_apply_everything() {
        for depth in DEPTHS {
            let mut group = Kontiki::new();
            drive(&mut group, 1000, depth);
            assert_eq!(group.sums().map(|sum| sum.count), [1000; 3]);
        }
    }
}
