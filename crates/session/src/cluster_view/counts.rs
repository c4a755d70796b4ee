//! The replica of one peer's subscriber counts. It counts toward this node's subscription budget.

use std::collections::BTreeMap;

use bytes::Bytes;
use kontiki_commands::command::glob;
use kontiki_routing::{Message, Topic};

use crate::subscriptions::Subscriptions;

/// The memory per name, besides its bytes.
const NAME_OVERHEAD: usize = 64;

/// A name's number of subscribers on one node.
#[derive(Debug)]
pub(super) struct NameCount {
    pub(super) topic: Topic,
    pub(super) name: Bytes,
    pub(super) count: u64,
}

impl NameCount {
    pub(super) fn new(table: &Subscriptions, topic: Topic, name: Bytes) -> Self {
        Self { topic, count: table.count(topic, &name) as u64, name }
    }

    pub(super) fn all(table: &Subscriptions) -> Vec<Self> {
        let of_topic = |topic| {
            let names = table.all(topic);
            names.map(move |(name, count)| Self { topic, name: name.clone(), count: count as u64 })
        };
        [Topic::Channel, Topic::Pattern, Topic::Shard].into_iter().flat_map(of_topic).collect()
    }
}

/// The nonzero counts, by topic and name.
#[derive(Debug, Default)]
pub(super) struct SubscriberCounts {
    names: [BTreeMap<Bytes, u32>; 3],
    pub(super) bytes: usize,
}

impl SubscriberCounts {
    pub(super) fn update(&mut self, counts: Vec<NameCount>) {
        for NameCount { topic, name, count } in counts {
            let names = &mut self.names[topic as usize];
            let previous = match u32::try_from(count).unwrap_or(u32::MAX) {
                0 => names.remove(&name),
                // Copy, since a slice would keep the stream's buffer alive.
                count => names.insert(Bytes::copy_from_slice(&name), count),
            };
            let bytes = NAME_OVERHEAD + name.len();
            self.bytes =
                self.bytes + usize::from(count > 0) * bytes - previous.map_or(0, |_| bytes);
        }
    }

    pub(super) fn count(&self, topic: Topic, name: &[u8]) -> usize {
        self.names[topic as usize].get(name).map_or(0, |&count| count as usize)
    }

    pub(super) fn names(&self, topic: Topic) -> impl Iterator<Item = &Bytes> {
        self.names[topic as usize].keys()
    }

    /// Returns the number of subscriptions that match a message.
    pub(super) fn receivers(&self, message: &Message) -> usize {
        let mut total = self.count(message.topic, &message.channel);
        if message.topic == Topic::Channel {
            let patterns = self.names[Topic::Pattern as usize].iter();
            let matching = patterns.filter(|(pattern, _)| glob::matches(pattern, &message.channel));
            total += matching.map(|(_, &count)| count as usize).sum::<usize>();
        }
        total
    }
}
