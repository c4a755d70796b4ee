//! The node's pub/sub subscription table, and the pushes that it produces.
//!
//! Invariants
//! - Every name in the table has at least one subscriber.
//! - `connections` is the exact inverse of the per-topic maps.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kontiki_commands::command::glob;
use kontiki_routing::{Message, Topic};

/// An out-of-band push to a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Push {
    /// A message delivered for one subscription.
    Message {
        /// The message.
        message: Message,
        /// The matching pattern, for a pattern subscription.
        pattern: Option<Bytes>,
    },
    /// An invalidation for client-side caching.
    Invalidate {
        /// The invalidated keys, or `None` for all keys.
        keys: Option<Vec<Bytes>>,
        /// Whether the invalidation was redirected from another connection (`REDIRECT`).
        is_redirected: bool,
    },
    /// A notice that this connection's `REDIRECT` target, with the given id, has closed.
    RedirectBroken(u64),
}

impl Push {
    /// Returns the approximate size of the push in an output buffer.
    pub fn bytes(&self) -> usize {
        let bytes = match self {
            Self::Message { message: Message { channel, payload, .. }, pattern } => {
                channel.len() + payload.len() + pattern.as_ref().map_or(0, Bytes::len)
            }
            Self::Invalidate { keys, .. } => {
                keys.iter().flatten().map(|key| key.len() + KEY_FRAMING_BYTES).sum()
            }
            Self::RedirectBroken(_) => 0,
        };
        bytes + FRAMING_BYTES
    }
}

/// Approximate RESP overhead per push.
const FRAMING_BYTES: usize = 48;

/// Approximate RESP overhead per key in an invalidation.
const KEY_FRAMING_BYTES: usize = 8;

/// The subscribers of one kind of topic, by name.
type Names = BTreeMap<Bytes, BTreeSet<u64>>;

/// The subscriptions of all connections of a node.
#[derive(Debug, Default)]
pub struct Subscriptions {
    channels: Names,
    patterns: Names,
    shards: Names,
    /// The subscriptions of each connection.
    connections: BTreeMap<u64, BTreeSet<(Topic, Bytes)>>,
    /// The names whose counts have changed since they were last replicated, if they are replicated.
    journal: Option<BTreeSet<(Topic, Bytes)>>,
}

impl Subscriptions {
    /// Creates a table that records its changes for the node's cluster view.
    pub fn journaled() -> Self {
        Self { journal: Some(BTreeSet::new()), ..Self::default() }
    }

    pub(crate) fn has_journal_entries(&self) -> bool {
        self.journal.as_ref().is_some_and(|journal| !journal.is_empty())
    }

    pub(crate) fn take_journal(&mut self) -> BTreeSet<(Topic, Bytes)> {
        self.journal.as_mut().map(std::mem::take).unwrap_or_default()
    }

    fn record_change(&mut self, topic: Topic, name: &Bytes) {
        if let Some(journal) = &mut self.journal {
            journal.insert((topic, name.clone()));
        }
    }

    /// Subscribes or unsubscribes a connection.
    pub fn set(&mut self, connection: u64, topic: Topic, name: &Bytes, subscribes: bool) {
        if subscribes {
            self.record_change(topic, name);
            self.names_mut(topic).entry(name.clone()).or_default().insert(connection);
            self.connections.entry(connection).or_default().insert((topic, name.clone()));
        } else if let Some(subscribed) = self.connections.get_mut(&connection) {
            subscribed.remove(&(topic, name.clone()));
            if subscribed.is_empty() {
                self.connections.remove(&connection);
            }
            self.remove(connection, topic, name);
        }
    }

    fn remove(&mut self, connection: u64, topic: Topic, name: &Bytes) {
        self.record_change(topic, name);
        let names = self.names_mut(topic);
        if let Some(subscribers) = names.get_mut(name) {
            subscribers.remove(&connection);
            if subscribers.is_empty() {
                names.remove(name);
            }
        }
    }

    /// Ends all subscriptions of a connection.
    pub fn unsubscribe_all(&mut self, connection: u64) {
        for (topic, name) in self.connections.remove(&connection).unwrap_or_default() {
            self.remove(connection, topic, &name);
        }
    }

    /// Returns whether any connection has a subscription.
    pub fn has_subscribers(&self) -> bool {
        !self.connections.is_empty()
    }

    /// Returns the connections with at least one subscription.
    pub fn subscribers(&self) -> impl Iterator<Item = u64> {
        self.connections.keys().copied()
    }

    /// Returns the connections with a subscription that a keyspace notification may match.
    pub fn notification_subscribers(&self) -> impl Iterator<Item = u64> {
        let may_match = |(topic, name): &(Topic, Bytes)| {
            // Up to its first special character, a pattern matches only itself.
            let special = name.iter().position(|byte| b"*?[\\".contains(byte));
            [&b"__keyspace@"[..], b"__keyevent@"].into_iter().any(|prefix| match topic {
                Topic::Shard => false,
                _ if name.starts_with(prefix) => true,
                Topic::Pattern => special.is_some_and(|end| prefix.starts_with(&name[..end])),
                Topic::Channel => false,
            })
        };
        self.connections
            .iter()
            .filter(move |(_, names)| names.iter().any(may_match))
            .map(|it| *it.0)
    }

    /// Calls `deliver` for each subscription that matches a message. Returns their number.
    pub fn for_each_match(&self, message: &Message, mut deliver: impl FnMut(u64, Push)) -> usize {
        let mut count = 0;
        let mut deliver_all = |subscribers: &BTreeSet<u64>, pattern: Option<&Bytes>| {
            for &connection in subscribers {
                count += 1;
                let (message, pattern) = (message.clone(), pattern.cloned());
                deliver(connection, Push::Message { message, pattern });
            }
        };
        if let Some(subscribers) = self.names(message.topic).get(&message.channel) {
            deliver_all(subscribers, None);
        }
        if message.topic == Topic::Channel {
            for (pattern, subscribers) in &self.patterns {
                if glob::matches(pattern, &message.channel) {
                    deliver_all(subscribers, Some(pattern));
                }
            }
        }
        count
    }

    /// Returns the subscribed names in order, each with its subscriber count.
    pub fn all(&self, topic: Topic) -> impl Iterator<Item = (&Bytes, usize)> {
        self.names(topic).iter().map(|(name, subscribers)| (name, subscribers.len()))
    }

    /// Returns the number of subscribers to a name.
    pub fn count(&self, topic: Topic, name: &[u8]) -> usize {
        self.names(topic).get(name).map_or(0, BTreeSet::len)
    }

    fn names(&self, topic: Topic) -> &Names {
        match topic {
            Topic::Channel => &self.channels,
            Topic::Pattern => &self.patterns,
            Topic::Shard => &self.shards,
        }
    }

    fn names_mut(&mut self, topic: Topic) -> &mut Names {
        match topic {
            Topic::Channel => &mut self.channels,
            Topic::Pattern => &mut self.patterns,
            Topic::Shard => &mut self.shards,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notification_subscribers_are_those_that_a_notification_may_match() {
        let cases = [
            (Topic::Channel, "__keyevent@0__:set", true),
            (Topic::Pattern, "__keyspace@0__:user:*", true),
            (Topic::Pattern, "__key*__:*", true),
            (Topic::Pattern, "*", true),
            (Topic::Pattern, "[_a]_keyspace@0__:k", true),
            (Topic::Channel, "*", false),
            (Topic::Channel, "news", false),
            (Topic::Pattern, "news.*", false),
            (Topic::Pattern, "__key", false),
            (Topic::Shard, "__keyspace@0__:k", false),
        ];
        for (topic, name, may_match) in cases {
            let mut table = Subscriptions::default();
            table.set(7, topic, &name.into(), true);
            assert_eq!(table.notification_subscribers().next(), may_match.then_some(7), "{name}");
        }
    }

    fn recipients(
        table: &Subscriptions,
        topic: Topic,
        channel: &'static str,
    ) -> Vec<(u64, Option<Bytes>)> {
        let message = Message { topic, channel: channel.into(), payload: Bytes::new() };
        let mut recipients = Vec::new();
        let count = table.for_each_match(&message, |connection, push| {
            let Push::Message { pattern, .. } = push else { panic!("{push:?} is not a message") };
            recipients.push((connection, pattern));
        });
        assert_eq!(count, recipients.len());
        recipients
    }

    #[test]
    fn message_matches_channel_and_patterns() {
        let mut table = Subscriptions::default();
        table.set(1, Topic::Channel, &"news".into(), true);
        table.set(1, Topic::Pattern, &"n*".into(), true);
        table.set(2, Topic::Pattern, &"n*".into(), true);
        table.set(3, Topic::Shard, &"news".into(), true);
        let pattern = || Some(Bytes::from("n*"));
        assert_eq!(
            recipients(&table, Topic::Channel, "news"),
            [(1, None), (1, pattern()), (2, pattern())]
        );
        assert_eq!(recipients(&table, Topic::Shard, "news"), [(3, None)]);
        assert_eq!(recipients(&table, Topic::Channel, "olds"), []);
        table.set(1, Topic::Channel, &"news".into(), false);
        table.set(1, Topic::Pattern, &"n*".into(), false);
        assert_eq!(recipients(&table, Topic::Channel, "news"), [(2, pattern())]);
        assert_eq!(table.all(Topic::Channel).count(), 0);
    }
}
