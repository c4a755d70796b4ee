//! Three views on a simulated network.

use std::cell::Cell;
use std::collections::VecDeque;

use kontiki_types::SplitMix64;

use super::*;
use crate::clients::{Description, KillFilter};

const QUEUE_BYTES: usize = 2 << 20;
const TICK: Duration = Duration::from_millis(100);

/// A registry with one connection, whose id is its node's index plus 10.
struct OneClient {
    id: u64,
    kills: Cell<usize>,
}

impl ClientRegistry for OneClient {
    fn update_client(&self, _: u64, _: &Description) {}

    fn client_list(&self, ids: &[u64], _: Option<&str>) -> String {
        let is_listed = ids.is_empty() || ids.contains(&self.id);
        if is_listed { format!("id={}\n", self.id) } else { String::new() }
    }

    fn client_kill(&self, _: &KillFilter, _: u64) -> usize {
        self.kills.set(self.kills.get() + 1);
        1
    }
}

struct TestNode {
    view: ClusterView,
    table: Subscriptions,
    registry: OneClient,
    inbox: VecDeque<(NodeId, Bytes)>,
    is_frozen: bool,
    output: ViewOutput,
}

impl TestNode {
    fn new(index: u64, boot_nonce: u64) -> Self {
        let mut view = ClusterView::new(boot_nonce, QUEUE_BYTES);
        view.set_peers(&[1, 2].map(|offset| NodeId((index + offset) % 3)));
        Self {
            view,
            table: Subscriptions::journaled(),
            registry: OneClient { id: index + 10, kills: Cell::new(0) },
            inbox: VecDeque::new(),
            is_frozen: false,
            output: ViewOutput::default(),
        }
    }
}

struct Network {
    nodes: [TestNode; 3],
    now: Instant,
}

impl Network {
    fn new() -> Self {
        let nodes = [0, 1, 2].map(|index| TestNode::new(index, index << 32));
        let mut network = Self { nodes, now: Instant(0) };
        network.run(TICK);
        network
    }

    /// Lets a node handle its packets, and polls it. Returns whether it sent any.
    fn step(&mut self, index: usize) -> bool {
        let node = &mut self.nodes[index];
        if node.is_frozen {
            return false;
        }
        for (from, packet) in node.inbox.drain(..) {
            node.view.receive(from, &packet, &node.registry, self.now);
        }
        let output = node.view.poll(&mut node.table, self.now);
        node.output.invalidations.extend(output.invalidations);
        node.output.killed.extend(output.killed);
        node.output.lost_targets.extend(output.lost_targets);
        for (to, packet) in &output.packets {
            self.nodes[to.0 as usize].inbox.push_back((NodeId(index as u64), packet.clone()));
        }
        !output.packets.is_empty()
    }

    /// Delivers packets until none is left, without advancing time.
    fn settle(&mut self) {
        while [0, 1, 2].map(|index| self.step(index)).contains(&true) {}
    }

    fn run(&mut self, duration: Duration) {
        let end = self.now + duration;
        self.settle();
        while self.now < end {
            self.now = self.now + TICK;
            self.settle();
        }
    }

    fn subscribe(&mut self, node: usize, name: &str) {
        self.nodes[node].table.set(1, Topic::Channel, &name.to_owned().into(), true);
    }

    fn count(&self, node: usize, name: &str) -> usize {
        self.nodes[node].view.count(Topic::Channel, name.as_bytes())
    }

    /// Starts a call on node 0.
    fn call(&mut self, commands: &[ClientCommand]) -> CallId {
        self.nodes[0].view.start_call(1, commands.to_vec()).expect("a reachable peer")
    }

    fn status(&mut self, call: CallId) -> CallStatus {
        self.nodes[0].view.take_call(call)
    }

    /// Relays an invalidation from node 0 to the connection on node 1.
    fn invalidate(&mut self, key_bytes: usize) {
        let keys = Some(vec![vec![0; key_bytes].into()]);
        let mut pushes = vec![(11, Push::Invalidate { keys, is_redirected: true })];
        self.nodes[0].view.relay(&mut pushes);
        assert_eq!(pushes, []);
    }
}

fn kill() -> ClientCommand {
    let text = |text: &str| Some(text.to_owned());
    let filter = KillFilter { user: text("u"), kind: text("k"), ..KillFilter::default() };
    ClientCommand::Kill { filter, age_seconds: 0 }
}

fn killed(count: u64) -> CallStatus {
    CallStatus::Done(vec![(kill(), CommandOutcome { count, lists: Vec::new() })])
}

#[test]
fn barrier_covers_changes_larger_than_the_window() {
    let mut network = Network::new();
    (0..1000).for_each(|number| network.subscribe(0, &format!("{number:1000}")));
    let barrier = network.call(&[]);
    for step in 0.. {
        network.step(step % 3);
        if network.status(barrier) != CallStatus::Pending {
            break;
        }
        assert!(step < 100 && network.nodes[1].inbox.len() < 8);
    }
    for node in &network.nodes[1..] {
        assert_eq!(node.view.names(Topic::Channel).count(), 1000);
    }
}

#[test]
fn frozen_peer_is_left_out_and_catches_up() {
    let mut network = Network::new();
    network.subscribe(2, "old");
    network.settle();
    network.nodes[2].is_frozen = true;
    let (barrier, call) = (network.call(&[]), network.call(&[kill()]));
    network.run(BARRIER_TIMEOUT);
    assert_eq!(network.status(barrier), CallStatus::Done(Vec::new()));
    assert_eq!((network.status(call), network.count(0, "old")), (CallStatus::Pending, 1));
    assert!(!network.nodes[0].view.is_catching_up(network.now), "PUBLISH does not wait");
    network.run(PEER_TIMEOUT);
    assert_eq!((network.status(call), network.count(0, "old")), (killed(1), 0));

    network.subscribe(0, "new");
    let call = network.call(&[kill()]);
    network.settle();
    assert_eq!(network.status(call), killed(1));

    network.nodes[2].is_frozen = false;
    for step in 0.. {
        if !network.nodes[2].view.is_catching_up(network.now) {
            break;
        }
        network.step(step % 3);
        assert!(step < 100);
    }
    assert_eq!((network.count(2, "new"), network.count(0, "old")), (1, 1));
}

#[test]
fn restart_replaces_counts() {
    let mut network = Network::new();
    (0..3).for_each(|node| network.subscribe(node, "news"));
    network.settle();
    network.nodes[2] = TestNode::new(2, 7);
    network.step(2);
    assert!(network.nodes[2].view.is_catching_up(network.now));
    network.settle();
    assert!(!network.nodes[2].view.is_catching_up(network.now));
    assert_eq!([0, 1, 2].map(|node| network.count(node, "news")), [1, 1, 2]);
}

#[test]
fn lost_request_fails_and_duplicate_executes_once() {
    let mut network = Network::new();
    let call = network.call(&[kill()]);
    network.step(0);
    network.nodes[1].inbox.clear();
    let duplicates = network.nodes[2].inbox.clone();
    network.nodes[2].inbox.extend(duplicates);
    network.run(CALL_TIMEOUT);
    assert_eq!(network.status(call), CallStatus::TimedOut(NodeId(1)));
    assert_eq!(network.nodes.each_ref().map(|node| node.registry.kills.get()), [0, 0, 1]);
}

#[test]
fn lost_invalidation_closes_its_target() {
    let drop_packet = |network: &mut Network| {
        network.invalidate(1);
        network.step(0);
        network.nodes[1].inbox.clear();
    };
    let overflow = |network: &mut Network| (0..2).for_each(|_| network.invalidate(QUEUE_BYTES));
    let faults: [fn(&mut Network); 2] = [drop_packet, overflow];
    for fault in faults {
        let mut network = Network::new();
        network.call(&[ClientCommand::Redirect(11)]);
        network.settle();
        network.invalidate(1);
        network.settle();
        fault(&mut network);
        network.run(PEER_TIMEOUT);
        assert_eq!(network.nodes[1].output.invalidations.len(), 1);
        assert_eq!(network.nodes[1].output.killed, [11]);
        assert_eq!(network.nodes[0].output.lost_targets, [11]);
    }
}

#[test]
fn closed_connection_leaves_no_call() {
    let mut network = Network::new();
    network.call(&[kill()]);
    network.settle();
    let TestNode { view, table, .. } = &mut network.nodes[0];
    view.remove_connection(1, table);
    assert!(view.calls.is_empty());
}

#[test]
fn counts_converge_after_random_faults() {
    const NAMES: [&str; 4] = ["a", "b", "c", "d"];
    for seed in 0..100 {
        let (mut network, mut random) = (Network::new(), SplitMix64::new(seed));
        for _ in 0..400 {
            let index = random.below(3);
            let node = &mut network.nodes[index as usize];
            match random.below(40) {
                0 => *node = TestNode::new(index, random.number()),
                1 => node.is_frozen = !node.is_frozen,
                2 => node.view.set_connected(NodeId(random.below(3)), false),
                3 | 4 => drop(node.inbox.pop_front()),
                5 => node.inbox.extend(node.inbox.clone()),
                6 => node.inbox.make_contiguous().reverse(),
                7 => node.inbox.iter_mut().for_each(|(_, packet)| packet.truncate(12)),
                8..12 => network.now = network.now + 3 * TICK,
                12..22 => {
                    let name = NAMES[random.below(4) as usize].into();
                    node.table.set(random.below(3), Topic::Channel, &name, random.below(2) == 0);
                }
                _ => drop(network.step(index as usize)),
            }
        }
        network.nodes.iter_mut().for_each(|node| node.is_frozen = false);
        network.run(PEER_TIMEOUT);
        for name in NAMES {
            let local =
                |node: usize| network.nodes[node].table.count(Topic::Channel, name.as_bytes());
            let totals = [0, 1, 2].map(|node| local(node) + network.count(node, name));
            assert_eq!(totals, [(0..3).map(local).sum::<usize>(); 3], "seed {seed}, {name}");
        }
    }
}

impl Network {
    /// Publishes a burst on node 0, and returns the peers that its last message skips.
    fn skipped(&mut self, channel: &str, burst: u32) -> Vec<NodeId> {
        let message = Message {
            topic: Topic::Channel,
            channel: channel.to_owned().into(),
            payload: Bytes::new(),
        };
        (0..burst).fold(Vec::new(), |_, _| self.nodes[0].view.peers_to_skip(&message, self.now))
    }
}

#[test]
fn subscription_revokes_leases_without_waiting_for_them_to_expire() {
    let mut network = Network::new();
    network.subscribe(2, "a");
    assert_eq!(network.skipped("b", lease::SAVED_MESSAGES_MIN), []);
    network.settle();
    assert_eq!(network.skipped("a", lease::SAVED_MESSAGES_MIN), [NodeId(1)]);
    assert!(!network.nodes[1].view.admit_subscription(7));
    network.settle();
    assert!(network.nodes[1].view.admit_subscription(7));
    assert_eq!(network.skipped("b", lease::SAVED_MESSAGES_MIN), [NodeId(2)]);
}

#[test]
fn no_subscriber_is_skipped_under_loss_stalls_and_restarts() {
    let (mut network, mut random) = (Network::new(), SplitMix64::new(1));
    let (mut skips, mut subscriptions) = (0, 0);
    for step in 0..100_000 {
        let node = (random.number() % 2) as usize;
        match random.number() % 200 {
            0 => network.nodes[node] = TestNode::new(node as u64, (step + 9) << 32),
            1 => network.nodes[node].inbox.clear(),
            2 => network.nodes[node].view.set_connected(NodeId(1 - node as u64), false),
            3..=6 => network.nodes[node].is_frozen = random.number().is_multiple_of(3),
            7..=14 if network.nodes[1].view.admit_subscription(1) => {
                network.subscribe(1, "a");
                subscriptions += 1;
            }
            15..=24 => network.nodes[1].table.unsubscribe_all(1),
            25..=60 => network.now = network.now + TICK,
            _ => _ = (network.step(node), network.step(2)),
        }
        let burst = if step % 16 == 0 { lease::SAVED_MESSAGES_MIN } else { 1 };
        if network.skipped("a", burst).contains(&NodeId(1)) {
            assert_eq!(network.nodes[1].table.count(Topic::Channel, b"a"), 0, "step {step}");
            skips += 1;
        }
    }
    assert!(skips > 1000 && subscriptions > 100, "{skips} {subscriptions}");
}

#[test]
fn moderate_publishing_delays_no_subscription() {
    let mut network = Network::new();
    for _ in 0..20 {
        assert_eq!(network.skipped("a", lease::SAVED_MESSAGES_MIN - 1), []);
        network.settle();
        network.now = network.now + std::time::Duration::from_millis(100);
    }
    assert!(network.nodes[1].view.admit_subscription(7));
}
