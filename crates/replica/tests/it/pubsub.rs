//! Tests of pub/sub across a restart of the publisher's node. Subscribers are disconnected only if
//! a message may have been lost.

use kontiki_replica::{Core, CoreSettings, Effect};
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

fn boot(id: NodeId, boot: u32, messages_before_restart: Vec<(NodeId, u64)>) -> Core {
    let info = |id| NodeInfo { id, cluster_version: ClusterVersion::NEWEST, ..NodeInfo::default() };
    let (me, peers) = (NodeInfo { boot, ..info(id) }, [SENDER, RECEIVER].map(info));
    let mut core =
        Core::new(CoreSettings { messages_before_restart, ..CoreSettings::new(me, peers.into()) });
    core.set_time(Instant(1_000_000), LogTime(1));
    core
}

fn flush(core: &mut Core) -> Vec<Effect> {
    let mut effects = Vec::new();
    core.flush(&mut effects);
    effects
}

impl Pair {
    /// Returns a pair that has exchanged one message.
    fn new() -> Self {
        let (sender, receiver) = (boot(SENDER, 1, Vec::new()), boot(RECEIVER, 1, Vec::new()));
        let mut pair = Self { sender, receiver, delivered: 0, gaps: 0 };
        pair.exchange();
        pair.publish();
        pair.exchange();
        pair
    }

    fn publish(&mut self) {
        let message = Message { topic: Topic::Channel, channel: "c".into(), payload: "m".into() };
        self.sender.publish(&message, &[]);
    }

    fn restart_sender(&mut self, number: u32, keeps_counts: bool) {
        let counts = if keeps_counts { self.sender.messages_sent() } else { Vec::new() };
        self.sender = boot(SENDER, number, counts);
    }

    /// Exchanges frames until both nodes are idle. Returns the total deliveries and gaps so far.
    fn exchange(&mut self) -> (usize, usize) {
        self.sender.tick();
        self.receiver.tick();
        for _ in 0..5 {
            for effect in flush(&mut self.sender) {
                if let Effect::Send { frame, .. } = effect {
                    self.receiver.receive(SENDER, frame).expect("well-formed");
                }
            }
            for effect in flush(&mut self.receiver) {
                match effect {
                    Effect::Send { frame, .. } => {
                        self.sender.receive(RECEIVER, frame).expect("well-formed")
                    }
                    Effect::Publish(_) => self.delivered += 1,
                    Effect::MessagesLost => self.gaps += 1,
                    _ => {}
                }
            }
        }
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
