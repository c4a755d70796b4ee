//! Benchmark adapter for the `raft` crate (0.7).

use kontiki_bench::raft::{Group, KEEP, Payload, Sum};
use raft::eraftpb::{Entry, Message};
use raft::storage::MemStorage;
use raft::{Config, RawNode};

struct Node {
    raw: RawNode<MemStorage>,
    checksum: Sum,
    applied: u64,
}

/// Three replicas of the `raft` crate.
pub struct RaftRs {
    nodes: [Node; 3],
    net: Vec<Message>,
    compacted: u64,
}

impl RaftRs {
    /// Creates a group and elects a leader. `batch_append` sets the `raft` option of that name.
    pub fn new(batch_append: bool) -> Self {
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        let nodes = [1, 2, 3].map(|id| {
            let config = Config {
                id,
                election_tick: 10,
                heartbeat_tick: 3,
                max_size_per_msg: 1 << 20,
                max_inflight_msgs: 256,
                batch_append,
                ..Config::default()
            };
            let storage = MemStorage::new_with_conf_state((vec![1, 2, 3], vec![]));
            let raw = RawNode::new(&config, storage, &logger).expect("a valid configuration");
            Node { raw, checksum: Sum::default(), applied: 0 }
        });
        let mut group = Self { nodes, net: Vec::new(), compacted: 0 };
        group.nodes[0].raw.campaign().expect("a follower may campaign");
        for _ in 0..20 {
            group.round();
        }
        group
    }
}

impl Node {
    fn apply(&mut self, entries: &[Entry]) {
        for entry in entries {
            self.checksum.apply(entry.get_data());
            self.applied = entry.index;
        }
    }

    fn ready(&mut self, net: &mut Vec<Message>) {
        if !self.raw.has_ready() {
            return;
        }
        let mut ready = self.raw.ready();
        net.extend(ready.take_messages());
        self.apply(&ready.take_committed_entries());
        if !ready.entries().is_empty() {
            let mut storage = self.raw.raft.raft_log.store.wl();
            storage.append(ready.entries()).expect("in order");
        }
        if let Some(state) = ready.hs() {
            self.raw.raft.raft_log.store.wl().set_hardstate(state.clone());
        }
        net.extend(ready.take_persisted_messages());
        let mut light = self.raw.advance(ready);
        if let Some(commit) = light.commit_index() {
            self.raw.raft.raft_log.store.wl().mut_hard_state().set_commit(commit);
        }
        net.extend(light.take_messages());
        self.apply(&light.take_committed_entries());
        self.raw.advance_apply();
    }
}

impl Group for RaftRs {
    fn propose(&mut self, payload: Payload) {
        self.nodes[0].raw.propose(Vec::new(), payload.to_vec()).expect("node 1 is the leader");
    }

    fn round(&mut self) -> u64 {
        let mut messages = std::mem::take(&mut self.net);
        for node in &mut self.nodes {
            node.ready(&mut messages);
        }
        let delivered = messages.len() as u64;
        for message in messages.drain(..) {
            let index = message.to as usize - 1;
            self.nodes[index].raw.step(message).expect("from a member");
        }
        self.net = messages;
        delivered
    }

    fn applied(&self) -> u64 {
        self.nodes[0].checksum.count
    }

    fn sums(&self) -> [Sum; 3] {
        [self.nodes[0].checksum, self.nodes[1].checksum, self.nodes[2].checksum]
    }

    fn compact(&mut self) {
        let applied_min = self.nodes.iter().map(|node| node.applied).min().unwrap_or(0);
        if applied_min >= self.compacted + 2 * KEEP {
            self.compacted = applied_min - KEEP;
            for node in &mut self.nodes {
                let mut storage = node.raw.raft.raft_log.store.wl();
                storage.compact(self.compacted).expect("applied");
            }
        }
    }
}
