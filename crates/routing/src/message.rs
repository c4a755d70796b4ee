//! Pub/sub messages.

use std::ops::{AddAssign, Sub};

use bytes::Bytes;
use kontiki_commands::{Emitted, EventFlags, KeyEvent};
use kontiki_types::codec::{fields, tagged};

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

fields!(Message { topic, channel, payload });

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
        let KeyEvent { name, database, key, .. } = event;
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

/// The bytes of small and of large messages, which flow control counts separately.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MessageBytes {
    /// The bytes of messages below 16 KiB.
    pub small: u64,
    /// The bytes of the other messages.
    pub large: u64,
}

fields!(MessageBytes { small, large });

impl MessageBytes {
    /// Returns the approximate size of a message in a frame.
    #[inline]
    pub fn of(message: &Message) -> Self {
        const FRAMING_BYTES: usize = 32;
        match (FRAMING_BYTES + message.channel.len() + message.payload.len()) as u64 {
            small @ ..0x4000 => Self { small, large: 0 },
            large => Self { small: 0, large },
        }
    }

    /// Returns the sum of both counts.
    #[inline]
    pub fn total(self) -> u64 {
        self.small + self.large
    }

    /// Returns the greater value of each count.
    #[must_use]
    pub fn max_each(self, other: Self) -> Self {
        Self { small: self.small.max(other.small), large: self.large.max(other.large) }
    }
}

impl AddAssign for MessageBytes {
    #[inline]
    fn add_assign(&mut self, other: Self) {
        (self.small, self.large) = (self.small + other.small, self.large + other.large);
    }
}

impl Sub for MessageBytes {
    type Output = Self;

    /// Subtracts each count, saturating at zero.
    #[inline]
    fn sub(self, other: Self) -> Self {
        Self {
            small: self.small.saturating_sub(other.small),
            large: self.large.saturating_sub(other.large),
        }
    }
}
