//! Three replicas in one thread, with an in-memory transport and disks, on virtual time.
//!
//! They elect a leader and replicate a counter. The leader crashes, another is elected, and the
//! first restarts and catches up.
//!
//! `cargo run -p kontiki-raft --example three_replicas`

use std::collections::VecDeque;
use std::convert::Infallible;

use kontiki_raft::{
    Base, Config, Entry, EntryData, HardState, Membership, Message, Output, Raft, Recovered, Role,
    StableStorage, WriteBatch, persist,
};
use kontiki_types::{GroupId, Incarnation, Index, Instant, Member, NodeId, ReplicaId};

type Command = Vec<u8>;

/// Stable storage, which survives a crash. A real implementation would sync a file in
/// `write_and_sync`.
#[derive(Default)]
struct Disk {
    hard_state: HardState,
    base: Option<Base>,
    entries: Vec<Entry<Command>>,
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
            }
            if let Some(from) = batch.truncate_from() {
                self.entries.retain(|entry| entry.id.index < from);
            }
            self.entries.extend(batch.entries().cloned());
        }
        Ok(())
    }
}

/// A replica with its disk and its state machine, an in-memory sum.
struct Node {
    me: Member,
    disk: Disk,
    raft: Option<Raft<Command>>,
    sum: u64,
}

impl Node {
    fn start(&mut self, now: Instant) {
        self.sum = 0;
        let recovered = Recovered {
            hard_state: self.disk.hard_state,
            base: self.disk.base.clone(),
            entries: self.disk.entries.clone(),
            applied: Index(0), // replay the whole log
            ..Recovered::default()
        };
        let seed = now.0 ^ self.me.node.0; // must differ on every start
        self.raft =
            Some(Raft::new(Config::new(self.me), recovered, seed, now).expect("valid state"));
    }

    /// Executes all pending outputs of the core.
    fn drain(&mut self, now: Instant, network: &mut VecDeque<Message<Command>>) {
        let Some(raft) = &mut self.raft else { return };
        while let Some(output) = raft.poll(now) {
            match output {
                Output::Send(message) => network.push_back(message),
                Output::Write(batch) => {
                    let (mut batches, mut receipts) = (vec![(GroupId(1), batch)], Vec::new());
                    let Ok(()) = persist(&mut self.disk, &mut batches, &mut receipts);
                    receipts.into_iter().for_each(|(_, receipt)| raft.persisted(now, receipt));
                }
                Output::Apply(entries) => {
                    for entry in &entries {
                        if let EntryData::Command(command) = &entry.data {
                            self.sum += u64::from(command[0]);
                        }
                        raft.applied(now, entry.id.index);
                    }
                }
                Output::Role { role: Role::Leader, term, .. } => {
                    println!("{:>4} ms: {} leads term {term}", now.0 / 1000, self.me);
                }
                _ => {} // role changes; this example has no reads, snapshots or removals
            }
        }
    }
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
            let Some(raft) = &mut node.raft else { continue }; // the node is down
            raft.receive(*now, message);
            node.drain(*now, &mut network);
        }
    }
}

fn leader(nodes: &[Node]) -> usize {
    let leads = |node: &Node| node.raft.as_ref().is_some_and(|raft| raft.role() == Role::Leader);
    nodes.iter().position(leads).expect("a leader")
}

/// Runs the scenario.
pub fn main() {
    let member = |node| Member::new(NodeId(node), Incarnation(node), ReplicaId(1));
    let group = Membership::new([member(1), member(2), member(3)], []);
    let mut now = Instant(0);
    let mut nodes = [1, 2, 3].map(|node| {
        let base = Recovered::<Command>::initial(group.clone()).base;
        Node { me: member(node), disk: Disk { base, ..Disk::default() }, raft: None, sum: 0 }
    });
    nodes.iter_mut().for_each(|node| node.start(now));
    run(&mut nodes, &mut now, 400);
    let first = leader(&nodes);
    for number in 1..=10 {
        nodes[first].raft.as_mut().unwrap().propose(now, vec![number]).expect("the leader accepts");
    }
    run(&mut nodes, &mut now, 10);
    println!("sums: {:?}", nodes.each_ref().map(|node| node.sum));

    println!("{:>4} ms: {} crashes", now.0 / 1000, nodes[first].me);
    nodes[first].raft = None;
    run(&mut nodes, &mut now, 500);
    let second = leader(&nodes);
    nodes[second].raft.as_mut().unwrap().propose(now, vec![100]).expect("the leader accepts");
    nodes[first].start(now);
    run(&mut nodes, &mut now, 200);
    println!("sums: {:?}", nodes.each_ref().map(|node| node.sum));
    assert!(nodes.iter().all(|node| node.sum == 155));
}
