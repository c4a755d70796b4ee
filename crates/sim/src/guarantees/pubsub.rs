//! Publishers and subscribers.
//!
//! - Once faults heal, a subscriber has every message that was published after its confirmation, once,
//!   or was disconnected.
//! - The plain messages of one connection arrive in order, without gaps.
//! - So do all messages and keyspace notifications in one group's log, acknowledged or not.
//! - Only a fault disconnects a subscriber.
//!
//! Entries at cluster version 6 have the weaker guarantees of 0.6.0.

use std::collections::{BTreeMap, BTreeSet};

use kontiki_commands::EventFlags;
use kontiki_commands::command::txn::publish::Publish;
use kontiki_resp::Reply;
use kontiki_types::{ClusterVersion, Epoch, GroupId, Instant, NodeId};

use super::link::{Link, LinkEvent, Turn, number_in};
use crate::invariants::{Checked, Violation};
use crate::random::Random;
use crate::store_cluster::StoreCluster;

const CHANNEL: &str = "news";
const SCRIPT: &str =
    "redis.call('SET', KEYS[1], ARGV[1]) return redis.call('PUBLISH', 'news', ARGV[1])";

/// The size of a message that alone makes its node take leases, and skip peers without subscribers.
const BULK_BYTES: usize = 200 << 10;

pub(super) struct PubSubClients {
    publishers: [Publisher; 2],
    /// The subscribers, of which every second one also gets keyspace notifications, if enabled.
    subscribers: [Subscriber; 4],
    messages: Vec<SentMessage>,
    /// The number of messages that are in a feed.
    fed: usize,
    kinds: &'static [MessageKind],
    /// The payload for a channel without subscribers, in runs that have one.
    bulk: Option<String>,
    /// The subscribers' rate of reconnecting, per thousand ticks. The first two stay.
    churn: u64,
}

#[derive(Default)]
struct Publisher {
    link: Link<Option<usize>>,
    /// The first message of the current connection, which identifies it.
    first_message: Option<usize>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum MessageKind {
    Plain,
    /// A script's message, which is part of a log entry.
    Logged,
    Notification,
}

#[derive(Debug)]
struct SentMessage {
    kind: MessageKind,
    connection: usize,
    node: NodeId,
    sent_at: Instant,
    /// The group whose event feed has the message, and its rank among all such messages.
    feed: Option<(GroupId, usize)>,
    /// For a logged message, the nodes that lacked a replica of some group when it was sent.
    forwarded_to: Vec<NodeId>,
    is_acknowledged: bool,
}

#[derive(Default)]
struct Subscriber {
    link: Link<()>,
    wants_notifications: bool,
    /// The kinds of messages that are confirmed, each with the time of that.
    confirmed: BTreeMap<MessageKind, Instant>,
    received: BTreeSet<usize>,
    /// The last logged message of each connection at cluster version 6, with the epoch if the node had all replicas.
    last_logged: BTreeMap<usize, (usize, Option<Epoch>)>,
}

impl PubSubClients {
    pub(super) fn new(cluster: &mut StoreCluster, random: &mut Random) -> Self {
        // Reordering is a fault, since peers talk over TCP.
        cluster.network().keep_order();
        use MessageKind::{Logged, Notification, Plain};
        const KINDS: [&[MessageKind]; 4] =
            [&[Plain], &[Plain, Logged], &[Plain, Notification], &[Plain, Logged, Notification]];
        let kinds = KINDS[random.below(4) as usize];
        if kinds.contains(&MessageKind::Notification) {
            cluster.set_event_flags(EventFlags::parse("K$").expect("valid flags"));
        }
        let bulk = (kinds.len() == 1).then(|| "x".repeat(BULK_BYTES));
        let (publishers, subscribers, messages) = Default::default();
        Self {
            publishers,
            subscribers,
            messages,
            fed: 0,
            kinds,
            churn: random.between(5, 100),
            bulk,
        }
    }

    pub(super) fn tick(&mut self, turn: &mut Turn<'_>) -> Checked {
        self.record_feeds(turn.cluster);
        (0..self.publishers.len()).for_each(|position| self.publish(turn, position));
        for (position, subscriber) in self.subscribers.iter_mut().enumerate() {
            subscriber.receive(turn, &self.messages, self.kinds)?;
            // A node with a lasting subscriber is never skipped.
            if (position >= 2 || self.bulk.is_some()) && turn.is_due(self.churn) {
                subscriber.link.close(turn);
            }
            if subscriber.link.node().is_none() {
                *subscriber = Subscriber::default();
                if turn.is_due(200) && subscriber.link.ensure_connected(turn) {
                    subscriber.link.subscribe(turn, &["SUBSCRIBE", CHANNEL]);
                    subscriber.wants_notifications =
                        position % 2 == 1 && self.kinds.contains(&MessageKind::Notification);
                    if subscriber.wants_notifications {
                        subscriber.link.subscribe(turn, &["PSUBSCRIBE", "__keyspace@0__:event:*"]);
                    }
                }
            }
        }
        Ok(())
    }

    /// Ranks the messages by their first application, which within a group is the order of its log.
    fn record_feeds(&mut self, cluster: &mut StoreCluster) {
        for (group, event) in cluster.take_key_events() {
            let text = match Publish::from_event(&event) {
                Some(message) if message.channel == CHANNEL => message.payload,
                None if event.key.starts_with(b"event:") => event.key,
                _ => continue,
            };
            let message = number_in(&Reply::Bulk(text)).and_then(|it| self.messages.get_mut(it));
            if let Some(message) = message
                && event.origin.version >= ClusterVersion::SEVENTH
                && message.feed.is_none()
            {
                message.feed = Some((group, self.fed));
                self.fed += 1;
            }
        }
    }

    fn publish(&mut self, turn: &mut Turn<'_>, position: usize) {
        let Publisher { link, first_message } = &mut self.publishers[position];
        for event in link.receive(turn) {
            match event {
                LinkEvent::Reply(Some(number), Reply::Integer(_) | Reply::Simple(_)) => {
                    self.messages[number].is_acknowledged = true;
                }
                // A write with an unknown outcome may yet follow the next.
                LinkEvent::Reply(Some(_), _) | LinkEvent::Closed(_) => *first_message = None,
                _ => {}
            }
        }
        if link.is_idle() && turn.is_due(5) {
            link.close(turn);
            *first_message = None;
        }
        if !(link.is_idle() && turn.is_due(200) && link.ensure_connected(turn)) {
            return;
        }
        if let Some(bulk) = self.bulk.as_ref().filter(|_| position == 0 && turn.random.chance(300))
        {
            link.send(turn, None, &[&["PUBLISH", "bulk", bulk]]);
        }
        let (Some(&kind), Some(node)) = (turn.random.pick(self.kinds), link.node()) else { return };
        let (number, sent_at) = (self.messages.len(), turn.cluster.now());
        let connection = *first_message.get_or_insert(number);
        let forwarded_to = match kind {
            MessageKind::Logged => nodes_without_some_replica(turn.cluster),
            _ => Vec::new(),
        };
        let is_acknowledged = false;
        self.messages.push(SentMessage {
            kind,
            connection,
            node,
            sent_at,
            feed: None,
            forwarded_to,
            is_acknowledged,
        });
        let (text, key) = (number.to_string(), format!("event:{number}"));
        let command: &[&str] = match kind {
            MessageKind::Plain => &["PUBLISH", CHANNEL, &text],
            MessageKind::Logged => &["EVAL", SCRIPT, "1", ["news:a", "news:b"][position], &text],
            MessageKind::Notification => &["SET", &key, "1", "PX", "3000"],
        };
        link.send(turn, Some(number), &[command]);
    }

    pub(super) fn check_settled(&self, cluster: &StoreCluster) -> Checked {
        for subscriber in &self.subscribers {
            let Some(node) = subscriber.link.node() else { continue };
            for (number, message) in self.messages.iter().enumerate() {
                // In 0.6.0, a leader's crash can lose these on a node without a replica.
                let may_be_lost = || {
                    message.feed.is_none()
                        && message.forwarded_to.contains(&node)
                        && cluster.has_crash_since(message.sent_at)
                };
                if subscriber.misses(number, message) && !may_be_lost() {
                    let text =
                        format!("a subscriber of node {node} lacks message {number}: {message:?}");
                    return Err(Violation::new(
                        "A subscriber gets every message, or is disconnected",
                        text,
                    ));
                }
            }
        }
        Ok(())
    }
}

fn nodes_without_some_replica(cluster: &StoreCluster) -> Vec<NodeId> {
    let (groups, mut nodes) = (cluster.groups(), cluster.node_ids());
    nodes.retain(|node| !groups.iter().all(|group| cluster.has_replica(*group, *node)));
    nodes
}

impl Subscriber {
    fn misses(&self, number: usize, message: &SentMessage) -> bool {
        (message.is_acknowledged || message.feed.is_some())
            && self.confirmed.get(&message.kind).is_some_and(|at| *at <= message.sent_at)
            && !self.received.contains(&number)
    }

    fn receive(
        &mut self,
        turn: &mut Turn<'_>,
        messages: &[SentMessage],
        kinds: &[MessageKind],
    ) -> Checked {
        let Some(node) = self.link.node() else { return Ok(()) };
        for event in self.link.receive(turn) {
            match event {
                LinkEvent::Push(parts, at) => match &parts[..] {
                    [Reply::Bulk(name), ..] if name == "subscribe" => {
                        self.confirmed
                            .extend([(MessageKind::Plain, at), (MessageKind::Logged, at)]);
                    }
                    [Reply::Bulk(name), ..] if name == "psubscribe" => {
                        self.confirmed.insert(MessageKind::Notification, at);
                    }
                    // The payload of a message, or the channel of a pattern's.
                    [_, _, text, ..] => {
                        let number = number_in(text).unwrap_or(usize::MAX);
                        self.on_message(turn.cluster, node, number, messages)?;
                    }
                    _ => {}
                },
                LinkEvent::Closed(_) if !self.confirmed.is_empty() => {
                    self.check_disconnect(turn.cluster, node, kinds)?
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn on_message(
        &mut self,
        cluster: &StoreCluster,
        node: NodeId,
        number: usize,
        messages: &[SentMessage],
    ) -> Checked {
        let fail = |property, text: String| {
            Err(Violation::new(
                property,
                format!("a subscriber of node {node} gets message {number} {text}"),
            ))
        };
        let Some(message) = messages.get(number).filter(|_| self.received.insert(number)) else {
            return fail("A message arrives once", format!("again: {:?}", messages.get(number)));
        };
        let mut related = messages.iter().enumerate().skip(message.connection);
        let is_related = |other: &SentMessage| {
            (other.kind, other.connection) == (message.kind, message.connection)
        };
        let misplaced = match message.kind {
            _ if message.feed.is_some() => self.misplaced_in_feed(message, messages),
            MessageKind::Plain => related.find_map(|(other, sent)| {
                let is_misplaced = if other < number {
                    self.misses(other, sent)
                } else {
                    other > number && self.received.contains(&other)
                };
                (is_related(sent) && is_misplaced).then_some(other)
            }),
            // In 0.6.0, its proposer forwards it, and may be slower than a replica that the node has gained since.
            MessageKind::Logged if message.forwarded_to.contains(&node) => None,
            MessageKind::Logged => {
                let routing = cluster.routing_of(node);
                let epoch =
                    routing.filter(|it| it.data_groups().all(|(_, at)| at.nodes.contains(&node)));
                let epoch = epoch.map(|routing| routing.epoch());
                let last = self.last_logged.insert(message.connection, (number, epoch));
                last.filter(|last| last.0 > number && epoch.is_some() && last.1 == epoch)
                    .map(|it| it.0)
            }
            MessageKind::Notification => None,
        };
        misplaced.map_or(Ok(()), |other| {
            let relation = if self.received.contains(&other) { "after" } else { "without" };
            fail(
                "A publisher's order holds",
                format!("of node {} {relation} {other}", message.node),
            )
        })
    }

    /// Returns an earlier message of the same feed that is missing, or a later one that has arrived.
    fn misplaced_in_feed(&self, message: &SentMessage, messages: &[SentMessage]) -> Option<usize> {
        let (group, rank) = message.feed?;
        messages.iter().enumerate().position(|(number, other)| match other.feed {
            Some((of, other_rank)) if of == group && other_rank < rank => {
                self.misses(number, other)
            }
            Some((of, other_rank)) if of == group => {
                other_rank > rank && self.received.contains(&number)
            }
            _ => false,
        })
    }

    fn check_disconnect(
        &self,
        cluster: &StoreCluster,
        node: NodeId,
        kinds: &[MessageKind],
    ) -> Checked {
        let window = cluster.gap_detection_time().as_micros() as u64;
        let since = Instant(cluster.now().0.saturating_sub(window));
        let has_events = self.wants_notifications || kinds.contains(&MessageKind::Logged);
        if cluster.is_disturbed_since(node, since)
            || has_events && cluster.has_skipped_since(node, since)
        {
            return Ok(());
        }
        let message =
            format!("node {node} disconnects a subscriber of {:?}", self.confirmed.keys());
        Err(Violation::new("Only a fault disconnects a subscriber", message))
    }
}
