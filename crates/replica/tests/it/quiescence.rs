//! Tests of quiescence with many groups on three nodes: idle groups cost nothing, and still fail
//! over.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use kontiki_raft::{
    Config, Membership, Receipt, Recovered, Role, StableStorage, WriteBatch, persist,
};
use kontiki_replica::{Core, CoreSettings, Effect, RecoveredReplica};
use kontiki_routing::NodeInfo;
use kontiki_types::{
    ClusterVersion, GroupId, Incarnation, Instant, LogId, LogTime, Member, NodeId, ReplicaId,
};

const GROUPS: u32 = 200;
const NODES: u64 = 3;

fn member(node: u64) -> Member {
    Member::new(NodeId(node), Incarnation(node + 100), ReplicaId(1))
}

struct Sink;

impl StableStorage<Bytes> for Sink {
    type Error = ();

    fn write_and_sync(&mut self, _: &[(GroupId, WriteBatch<Bytes>)]) -> Result<(), ()> {
        Ok(())
    }
}

fn receipts(group: GroupId, batch: WriteBatch<Bytes>) -> Vec<(GroupId, Receipt)> {
    let (mut batches, mut receipts) = (vec![(group, batch)], Vec::new());
    persist(&mut Sink, &mut batches, &mut receipts).expect("the sink never fails");
    receipts
}

struct World {
    cores: Vec<Option<Core>>,
    now: Instant,
    net: VecDeque<(NodeId, NodeId, Bytes)>,
    /// Counts of frames sent, and of event loop iterations over all nodes.
    frames: usize,
    iterations: usize,
    elections: usize,
}

impl World {
    fn new() -> Self {
        let mut world = Self {
            cores: Vec::new(),
            now: Instant(1_000_000),
            net: VecDeque::new(),
            frames: 0,
            iterations: 0,
            elections: 0,
        };
        let info = |node| NodeInfo {
            id: NodeId(node),
            incarnation: Incarnation(node + 100),
            cluster_version: ClusterVersion::NEWEST,
            ..NodeInfo::default()
        };
        let members: Vec<_> = (1..=NODES).map(member).collect();
        for node in 1..=NODES {
            let mut core =
                Core::new(CoreSettings::new(info(node), (1..=NODES).map(info).collect()));
            core.set_time(world.now, LogTime(1));
            for group in 1..=GROUPS {
                let raft = Config {
                    quiesce_after: Some(Duration::from_millis(30)),
                    align_heartbeats: true,
                    ..Config::new(member(node))
                };
                let recovered = Recovered::initial(Membership::new(members.clone(), Vec::new()));
                core.open(RecoveredReplica {
                    group: GroupId(group),
                    raft,
                    recovered,
                    applied: LogId::ZERO,
                    cluster_version: ClusterVersion::NEWEST,
                    log_time: LogTime(0),
                    next_due: None,
                    seed: u64::from(group) << 8 | node,
                })
                .expect("valid state");
            }
            world.cores.push(Some(core));
        }
        world
    }

    fn run_node(&mut self, index: usize) {
        self.iterations += 1;
        let Some(core) = self.cores[index].as_mut() else { return };
        core.set_time(self.now, LogTime(self.now.0 / 1_000));
        core.tick();
        loop {
            let mut effects = Vec::new();
            core.flush(&mut effects);
            if effects.is_empty() {
                break;
            }
            for effect in effects {
                match effect {
                    Effect::Persist { group, batch } => {
                        for (group, receipt) in receipts(group, batch) {
                            core.persisted(group, receipt);
                        }
                    }
                    Effect::Apply { group, entries } => {
                        let last = entries.last().expect("not empty").id;
                        core.applied(group, last, LogTime(1), None, Vec::new());
                    }
                    Effect::Send { to, frame } => {
                        self.frames += 1;
                        self.net.push_back((NodeId(index as u64 + 1), to, frame));
                    }
                    Effect::Role { role: Role::Leader, .. } => self.elections += 1,
                    _ => {}
                }
            }
        }
    }

    fn run(&mut self, time: Duration) {
        let end = self.now + time;
        loop {
            while !self.net.is_empty() {
                // Frames that arrive at a node together are handled in one iteration.
                let mut reached = [false; NODES as usize];
                for (from, to, frame) in std::mem::take(&mut self.net) {
                    let index = to.0 as usize - 1;
                    if let Some(core) = self.cores[index].as_mut() {
                        core.set_time(self.now, LogTime(self.now.0 / 1_000));
                        core.receive(from, frame).expect("well-formed");
                        reached[index] = true;
                    }
                }
                (0..reached.len())
                    .filter(|&index| reached[index])
                    .for_each(|index| self.run_node(index));
            }
            let running = self.cores.iter().flatten();
            let next = running.map(Core::next_deadline).min().unwrap_or(Instant::MAX);
            if next > end {
                break;
            }
            self.now = self.now.max(next);
            for index in 0..self.cores.len() {
                if self.cores[index].as_ref().is_some_and(|core| core.next_deadline() <= self.now) {
                    self.run_node(index);
                }
            }
        }
        self.now = end;
    }

    fn led_by(&self, node: u64) -> usize {
        let core = self.cores.iter().flatten().next().expect("a running node");
        let is_led = |group: &u32| core.leader(GroupId(*group)) == Some(member(node));
        (1..=GROUPS).filter(is_led).count()
    }

    fn quiescent_counts(&self) -> Vec<usize> {
        self.cores.iter().flatten().map(Core::quiescent_count).collect()
    }
}

#[test]
fn idle_groups_cost_only_keepalives() {
    let mut world = World::new();
    world.run(Duration::from_secs(3));
    assert_eq!(world.quiescent_counts(), [GROUPS as usize; 3]);
    assert_eq!((1..=3).map(|node| world.led_by(node)).sum::<usize>(), GROUPS as usize);
    let (frames, turns, elections) = (world.frames, world.iterations, world.elections);
    world.run(Duration::from_secs(60));
    assert_eq!(world.elections, elections);
    assert_eq!(world.quiescent_counts(), [GROUPS as usize; 3]);
    // Six directed links with twenty keepalives a second each. A keepalive takes one iteration to
    // send and one to receive.
    let seconds = 60;
    assert!(world.frames - frames <= 6 * 21 * seconds, "{} frames", world.frames - frames);
    assert!(world.iterations - turns <= 2 * 6 * 21 * seconds, "{} turns", world.iterations - turns);
}

#[test]
fn quiescent_groups_fail_over() {
    let mut world = World::new();
    world.run(Duration::from_secs(3));
    let orphans = world.led_by(1);
    assert!(orphans > 0, "node 1 leads nothing");
    let spared = world.led_by(2) + world.led_by(3);
    let elections = world.elections;
    world.cores[0] = None;
    world.run(Duration::from_millis(800));
    assert_eq!(world.led_by(1), 0, "{orphans} groups had their leader there");
    assert_eq!(world.led_by(2) + world.led_by(3), orphans + spared);
    // Groups that still had a leader held no election.
    assert!(world.elections - elections <= 2 * orphans, "{}", world.elections - elections);
}

#[test]
fn groups_requiesce_after_total_outage() {
    let mut world = World::new();
    world.run(Duration::from_secs(3));
    // Drop all frames for 400 ms.
    for _ in 0..80 {
        world.now = world.now + Duration::from_millis(5);
        (0..3).for_each(|index| world.run_node(index));
        world.net.clear();
    }
    assert!(
        world.quiescent_counts().iter().all(|&count| count < GROUPS as usize),
        "no group woke up"
    );
    world.run(Duration::from_secs(3));
    assert_eq!(world.quiescent_counts(), [GROUPS as usize; 3]);
    assert_eq!(world.led_by(1) + world.led_by(2) + world.led_by(3), GROUPS as usize);
}

/// Without writes, the leader never waits for an acknowledgement, so only node liveness can reveal
/// the partition.
#[test]
fn partitioned_quiescent_leader_steps_down() {
    let mut world = World::new();
    world.run(Duration::from_secs(3));
    let led = world.led_by(1);
    assert!(led > 0, "node 1 leads nothing");
    let table = |world: &World| world.cores[0].as_ref().expect("a running node").routing_table();
    assert_eq!(table(&world).unserved(), None);
    // Two of three nodes are still a majority.
    let second = world.cores[1].take();
    world.run(Duration::from_secs(5));
    assert!(world.led_by(1) >= led);
    assert_eq!(table(&world).unserved(), None);
    let third = world.cores[2].take();
    world.run(Duration::from_secs(3));
    assert_eq!(world.led_by(1), 0);
    assert!(table(&world).unserved().is_some(), "slots are unserved");
    (world.cores[1], world.cores[2]) = (second, third);
    world.run(Duration::from_secs(3));
    assert_eq!((1..=3).map(|node| world.led_by(node)).sum::<usize>(), GROUPS as usize);
    assert_eq!(table(&world).unserved(), None);
}
