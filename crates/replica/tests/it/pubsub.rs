//! Tests of pub/sub across a restart of the publisher's node. Subscribers are disconnected only if
//! a message may have been lost.

use kontiki_replica::{Core, Effect, GroupConfig};
use kontiki_routing::{Message, NodeInfo, Topic};
use kontiki_types::{ClusterVersion, Instant, LogTime, NodeId};

const SENDER: NodeId = NodeId(1);
const RECEIVER: NodeId = NodeId(2);

/// Two nodes without groups, and the deliveries and gaps seen by the receiver.
struct Pair {
    sender: Core,
    receiver: Core,
    delivered: usize,
    gaps: usize,
}

fn boot(id: NodeId, boot: u32) -> Core {
    let info = |id| NodeInfo { id, level: ClusterVersion::NEWEST, ..NodeInfo::default() };
    let (me, peers) = (NodeInfo { boot, ..info(id) }, [SENDER, RECEIVER].map(info));
    let mut core = Core::new(me, GroupConfig::default(), peers, []);
    core.set_time(Instant(1_000_000), LogTime(1));
    core
}

impl Pair {
    /// Returns a pair that has exchanged one message.
    fn new() -> Self {
        let (sender, receiver) = (boot(SENDER, 1), boot(RECEIVER, 1));
        let mut pair = Self { sender, receiver, delivered: 0, gaps: 0 };
        pair.exchange();
        pair.publish();
        pair.exchange();
        pair
    }

    fn publish(&mut self) {
        let message = Message { topic: Topic::Channel, channel: "c".into(), payload: "m".into() };
        self.sender.publish(&message);
    }

    fn restart_sender(&mut self, number: u32, keeps_counts: bool) {
        let counts = self.sender.messages_sent();
        self.sender = boot(SENDER, number);
        self.sender.set_messages_before_restart(counts.into_iter().filter(|_| keeps_counts));
    }

    /// Exchanges frames until both nodes are idle. Returns the total deliveries and gaps so far.
    fn exchange(&mut self) -> (usize, usize) {
        self.sender.tick();
        self.receiver.tick();
        for _ in 0..4 {
            for (_, frame) in self.sender.take_frames() {
                self.receiver.receive(SENDER, frame).expect("well-formed");
            }
            for (_, frame) in self.receiver.take_frames() {
                self.sender.receive(RECEIVER, frame).expect("well-formed");
            }
        }
        let mut effects = Vec::new();
        self.receiver.flush(&mut effects);
        self.delivered +=
            effects.iter().filter(|effect| matches!(effect, Effect::Publish(_))).count();
        self.gaps += effects.iter().filter(|effect| matches!(effect, Effect::Missed)).count();
        (self.delivered, self.gaps)
    }
}

#[test]
fn lossless_restart_is_no_gap() {
    let mut pair = Pair::new();
    pair.restart_sender(2, true);
    pair.publish();
    pair.exchange();
    pair.receiver.set_time(Instant(2_000_000), LogTime(1000));
    assert_eq!(pair.exchange(), (2, 0));
}

#[test]
fn message_lost_in_crash_is_a_gap() {
    let mut pair = Pair::new();
    pair.publish();
    pair.restart_sender(2, true);
    assert_eq!(pair.exchange(), (1, 1));
}

#[test]
fn unknown_counts_or_skipped_boot_are_a_gap() {
    for (number, keeps_counts) in [(2, false), (3, true)] {
        let mut pair = Pair::new();
        pair.restart_sender(number, keeps_counts);
        assert_eq!(pair.exchange(), (1, 1), "boot {number}");
    }
}
