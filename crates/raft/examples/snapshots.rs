//! Snapshot transfer from end to end. A follower is down while the log is compacted, and receives a
//! snapshot when it returns. It crashes during the installation, restarts, and catches up.
//!
//! Three replicas run in one thread, on virtual time. [`Node::drain`] handles the snapshot outputs.
//! [`Disk::write_and_sync`] and [`Node::start`] make the installation crash-safe.
//!
//! `cargo run -p kontiki-raft --example snapshots`

use std::collections::VecDeque;
use std::convert::Infallible;

use kontiki_raft::{
    Base, Config, Entry, EntryData, GroupId, HardState, Incarnation, Index, Instant, LogId, Member,
    Membership, Message, NodeId, Output, Raft, Recovered, ReplicaId, Role, SnapshotMeta,
    StableStorage, WriteBatch, persist,
};

type Command = Vec<u8>;

/// The state machine: a sum and its applied index.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct State {
    applied: u64,
    sum: u64,
}

impl State {
    fn to_bytes(self) -> Vec<u8> {
        [self.applied, self.sum].iter().flat_map(|number| number.to_le_bytes()).collect()
    }

    fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (applied, sum) = bytes.split_at_checked(8)?;
        let number = |bytes: &[u8]| Some(u64::from_le_bytes(bytes.try_into().ok()?));
        Some(Self { applied: number(applied)?, sum: number(sum)? })
    }
}

/// Stable storage, which survives a crash.
#[derive(Default)]
struct Disk {
    hard_state: HardState,
    base: Option<Base>,
    entries: Vec<Entry<Command>>,
    state: State,
    /// A state installed from a snapshot. It takes effect once the log's base refers to it.
    installed: Option<(LogId, State)>,
}

impl StableStorage<Command> for Disk {
    type Error = Infallible;

    fn write_and_sync(
        &mut self,
        batches: &[(GroupId, WriteBatch<Command>)],
    ) -> Result<(), Infallible> {
        for (_, batch) in batches {
            self.hard_state = batch.hard_state().unwrap_or(self.hard_state);
            if let Some(base) = batch.base() {
                self.entries.retain(|entry| entry.id.index > base.id.index);
                self.base = Some(base.clone());
                // Switch to the installed state atomically with the new base.
                if let Some((_, state)) = self.installed.take_if(|(id, _)| *id == base.id) {
                    self.state = state;
                }
            }
            if let Some(from) = batch.truncate_from() {
                self.entries.retain(|entry| entry.id.index < from);
            }
            self.entries.extend(batch.entries().cloned());
        }
        Ok(())
    }
}

struct Node {
    me: Member,
    disk: Disk,
    raft: Option<Raft<Command>>,
    state: State,
    /// The snapshot being sent to followers, and the one being received.
    outgoing: Vec<u8>,
    incoming: Vec<u8>,
    /// Whether to crash between installing a snapshot and writing the new log base.
    crashes_once: bool,
}

impl Node {
    fn start(&mut self, now: Instant) {
        self.disk.installed = None; // discard an installation that the log has not recorded
        self.state = self.disk.state;
        let recovered = Recovered {
            hard_state: self.disk.hard_state,
            base: self.disk.base.clone(),
            entries: self.disk.entries.clone(),
            applied: Index(self.state.applied),
            ..Recovered::default()
        };
        let mut config = Config::new(self.me);
        config.snapshot_chunk_bytes = 10; // force several chunks
        let seed = now.0 ^ self.me.node.0;
        self.raft = Some(Raft::new(config, recovered, seed, now).expect("valid state"));
    }

    fn drain(&mut self, now: Instant, network: &mut VecDeque<Message<Command>>) {
        while let Some(raft) = &mut self.raft
            && let Some(output) = raft.poll(now)
        {
            match output {
                Output::Send(message) => network.push_back(message),
                Output::Write(batch) => {
                    let crashes = self.disk.installed.is_some() && self.crashes_once;
                    if crashes {
                        println!("{:>4} ms: {} crashes", now.0 / 1000, self.me);
                        (self.raft, self.crashes_once) = (None, false);
                        return;
                    }
                    let (mut batches, mut receipts) = (vec![(GroupId(1), batch)], Vec::new());
                    let Ok(()) = persist(&mut self.disk, &mut batches, &mut receipts);
                    receipts.into_iter().for_each(|(_, receipt)| raft.persisted(now, receipt));
                }
                Output::Apply(entries) => {
                    for entry in &entries {
                        self.state.applied = entry.id.index.0;
                        if let EntryData::Command(command) = &entry.data {
                            self.state.sum += u64::from(command[0]);
                        }
                    }
                    raft.applied(now, Index(self.state.applied));
                }
                // A follower needs compacted entries: snapshot the current state.
                Output::BuildSnapshot => {
                    self.outgoing = self.state.to_bytes();
                    raft.snapshot_built(now, snapshot_meta(raft, &self.outgoing, self.state));
                }
                // The leader reads the snapshot one chunk at a time, at the follower's pace.
                Output::ReadChunk { to, meta, offset, max } => {
                    let from = offset as usize;
                    let data = self.outgoing[from..self.outgoing.len().min(from + max)].to_vec();
                    raft.chunk_read(now, to, &meta, offset, data);
                }
                // The follower stages each chunk.
                Output::WriteChunk { meta, offset, data } => {
                    self.incoming.truncate(offset as usize);
                    self.incoming.extend(data);
                    raft.chunk_written(now, &meta, self.incoming.len() as u64);
                }
                // The snapshot is complete. Make it durable before reporting it. The next write
                // batch carries the new log base.
                Output::InstallSnapshot(meta) => {
                    println!("{:>4} ms: {} installs {}", now.0 / 1000, self.me, meta.id);
                    let is_intact = hash(&self.incoming) == meta.hash;
                    let state = State::from_bytes(&self.incoming).filter(|_| is_intact);
                    if let Some(state) = state {
                        self.disk.installed = Some((meta.id, state));
                        self.state = state;
                    }
                    raft.snapshot_installed(now, &meta, state.is_some());
                }
                _ => {} // role changes; this example has no reads or removals
            }
        }
    }

    /// Persists the state, and compacts the log up to its applied index.
    fn compact(&mut self) {
        self.disk.state = self.state;
        let Some(raft) = &mut self.raft else { return };
        let dropped = raft.compact_up_to(Index(self.state.applied));
        println!("{} compacted its log up to {dropped}", self.me);
    }
}

/// Returns the metadata for `bytes`, a snapshot of `state`.
fn snapshot_meta(raft: &Raft<Command>, bytes: &[u8], state: State) -> Option<SnapshotMeta> {
    let index = Index(state.applied);
    let (membership_id, membership) = raft.membership_at(index)?;
    Some(SnapshotMeta {
        id: LogId::new(raft.term_at(index)?, index),
        membership: membership.clone(),
        membership_id,
        bytes: bytes.len() as u64,
        hash: hash(bytes),
    })
}

/// Computes an FNV-1a hash. Use a stronger hash for real data.
fn hash(bytes: &[u8]) -> u128 {
    let start = 0x6c62_272e_07bb_0142_62b8_2175_6295_c58d_u128;
    let mix = |hash: u128, byte: &u8| {
        (hash ^ u128::from(*byte)).wrapping_mul(0x0100_0000_0000_0000_0000_013b)
    };
    bytes.iter().fold(start, mix)
}

/// Advances virtual time in steps of one millisecond, delivering all messages.
fn run(nodes: &mut [Node], now: &mut Instant, millis: u64) {
    let mut network = VecDeque::new();
    for _ in 0..millis {
        now.0 += 1000;
        for node in nodes.iter_mut() {
            if let Some(raft) = node.raft.as_mut().filter(|raft| raft.next_deadline() <= *now) {
                raft.tick(*now);
            }
            node.drain(*now, &mut network);
        }
        while let Some(message) = network.pop_front() {
            let Some(node) = nodes.iter_mut().find(|node| node.me == message.to) else { continue };
            let Some(raft) = &mut node.raft else { continue };
            raft.receive(*now, message);
            node.drain(*now, &mut network);
        }
    }
}

fn leader(nodes: &mut [Node]) -> &mut Node {
    let leads =
        |node: &&mut Node| node.raft.as_ref().is_some_and(|raft| raft.role() == Role::Leader);
    nodes.iter_mut().find(leads).expect("a leader")
}

/// Runs the scenario.
pub fn main() {
    let member = |node| Member::new(NodeId(node), Incarnation(node), ReplicaId(1));
    let group = Membership::new([member(1), member(2), member(3)], []);
    let mut now = Instant(0);
    let mut nodes = [1, 2, 3].map(|node| Node {
        me: member(node),
        disk: Disk { base: Recovered::<Command>::initial(group.clone()).base, ..Disk::default() },
        raft: None,
        state: State::default(),
        outgoing: Vec::new(),
        incoming: Vec::new(),
        crashes_once: node == 3,
    });
    // Node 3 is down while the others write and compact.
    nodes[..2].iter_mut().for_each(|node| node.start(now));
    run(&mut nodes, &mut now, 500);
    for number in 1..=10 {
        let raft = leader(&mut nodes).raft.as_mut().expect("the leader is running");
        raft.propose(now, vec![number]).expect("the leader accepts");
    }
    run(&mut nodes, &mut now, 100);
    nodes[..2].iter_mut().for_each(Node::compact);

    nodes[2].start(now);
    run(&mut nodes, &mut now, 300);
    assert!(nodes[2].raft.is_none(), "node 3 crashed during installation");
    assert_eq!(nodes[2].disk.state, State::default(), "the snapshot was discarded");
    nodes[2].start(now);
    run(&mut nodes, &mut now, 1000);
    println!("sums: {:?}", nodes.each_ref().map(|node| node.state.sum));
    assert!(nodes.iter().all(|node| node.state.sum == 55));
}
