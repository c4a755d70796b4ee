//! Pub/sub messages.

use bytes::Bytes;
use kontiki_commands::{Emitted, EventFlags, KeyEvent};
use kontiki_types::codec::tagged;

/// The kind of a subscription.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Topic {
    /// A channel.
    Channel,
    /// All channels whose names match a pattern.
    Pattern,
    /// A shard channel. Shard channels have their own namespace, which patterns do not match.
    Shard,
}

tagged!(Topic, "topic", { 0 => Channel {} 1 => Pattern {} 2 => Shard {} });

/// A pub/sub message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    /// The kind of channel: [`Topic::Channel`] or [`Topic::Shard`].
    pub topic: Topic,
    /// The channel.
    pub channel: Bytes,
    /// The payload.
    pub payload: Bytes,
}

impl From<Emitted> for Message {
    fn from(Emitted { is_for_shard, channel, payload }: Emitted) -> Self {
        let topic = if is_for_shard { Topic::Shard } else { Topic::Channel };
        Self { topic, channel, payload }
    }
}

impl Message {
    /// The shard channel of the control messages between nodes, to which clients cannot publish.
    pub const CONTROL_CHANNEL: &[u8] = b"\xffnodes";

    /// Returns whether the message is on the [control channel](Self::CONTROL_CHANNEL).
    pub fn is_control(&self) -> bool {
        self.topic == Topic::Shard && self.channel == Self::CONTROL_CHANNEL
    }

    /// Returns the keyspace and keyevent notifications for an event, as selected by `flags`.
    pub fn from_event(event: &KeyEvent, flags: EventFlags) -> impl Iterator<Item = Self> {
        let KeyEvent { name, database, key } = event;
        let by_key = flags.by_key().then(|| Self {
            topic: Topic::Channel,
            channel: [format!("__keyspace@{database}__:").as_bytes(), key].concat().into(),
            payload: Bytes::from_static(name.as_bytes()),
        });
        let by_event = flags.by_event().then(|| Self {
            topic: Topic::Channel,
            channel: format!("__keyevent@{database}__:{name}").into(),
            payload: key.clone(),
        });
        by_key.into_iter().chain(by_event)
    }
}
