//! Keyspace notifications (`notify-keyspace-events`).
//!
//! A command emits a notification with [`AccessMut::notify`](crate::AccessMut::notify), using Redis'
//! class and event name. Notifications are not part of the replicated state: each replica generates
//! those that its node has enabled.

use std::fmt;

use bytes::Bytes;
use kontiki_types::{ClusterVersion, Index, LogTime, SYSTEM_DATABASE, split_key};

/// A notification class. The discriminant is its letter in the setting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum EventClass {
    /// `g`: generic commands, such as DEL and EXPIRE.
    Generic = b'g',
    /// `$`: string commands.
    String = b'$',
    /// `l`: list commands.
    List = b'l',
    /// `s`: set commands.
    Set = b's',
    /// `h`: hash commands.
    Hash = b'h',
    /// `z`: sorted set commands.
    SortedSet = b'z',
    /// `x`: key expirations.
    Expired = b'x',
    /// `e`: evictions under `maxmemory`.
    Evicted = b'e',
    /// `t`: stream commands.
    Stream = b't',
    /// `n`: newly created keys.
    New = b'n',
    /// `m`: key misses.
    Missed = b'm',
}

/// The setting's letters, in Redis' display order. `d` (module events) is accepted, but never
/// fires.
const LETTERS: &[u8; 14] = b"g$lshzxetdnKEm";

/// The number of leading letters that the alias `A` covers.
const ALL_COUNT: usize = 10;
const ALL: u16 = (1 << ALL_COUNT) - 1;

/// The bit of `n`, which Redis does not display together with `A`.
const NEW: u16 = 1 << ALL_COUNT;

/// The enabled notification classes and channel types.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct EventFlags(u16);

impl EventFlags {
    /// No notifications.
    pub const NONE: Self = Self(0);

    /// Parses the setting's value. Returns `None` if it contains an unknown letter.
    pub fn parse(text: &str) -> Option<Self> {
        let bit = |letter: u8| match letter {
            b'A' => Some(ALL),
            letter => {
                LETTERS.iter().position(|candidate| *candidate == letter).map(|index| 1 << index)
            }
        };
        text.bytes().try_fold(Self::NONE, |flags, letter| Some(Self(flags.0 | bit(letter)?)))
    }

    /// Returns the flags as a bitmask, for sending to other nodes.
    pub fn bits(self) -> u16 {
        self.0
    }

    /// Builds flags from a bitmask, ignoring bits that this release does not know.
    pub fn from_bits(bits: u16) -> Self {
        Self(bits & ((1 << LETTERS.len()) - 1))
    }

    fn has(self, letter: u8) -> bool {
        LETTERS
            .iter()
            .position(|candidate| *candidate == letter)
            .is_some_and(|index| self.0 >> index & 1 == 1)
    }

    /// Returns whether `class` and at least one channel type are enabled.
    pub fn wants(self, class: EventClass) -> bool {
        self.has(class as u8) && (self.by_key() || self.by_event())
    }

    /// Returns whether keyspace channels (`K`) are enabled.
    pub fn by_key(self) -> bool {
        self.has(b'K')
    }

    /// Returns whether keyevent channels (`E`) are enabled.
    pub fn by_event(self) -> bool {
        self.has(b'E')
    }
}

impl fmt::Display for EventFlags {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let has_all = self.0 & ALL == ALL;
        let displayed = if has_all { self.0 & !(ALL | NEW) } else { self.0 };
        let letters = LETTERS.iter().enumerate().filter(|(index, _)| displayed >> index & 1 == 1);
        let text: String = letters.map(|(_, letter)| char::from(*letter)).collect();
        write!(out, "{}{text}", if has_all { "A" } else { "" })
    }
}

/// The entry that has caused an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EventOrigin {
    /// Its index.
    pub index: Index,
    /// The group's cluster version at that index.
    pub version: ClusterVersion,
    /// Whether its log time precedes [`Events::since`].
    pub is_old: bool,
}

/// A keyspace notification.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyEvent {
    /// Redis' event name.
    pub name: &'static str,
    /// The database of the key.
    pub database: u8,
    /// The key.
    pub key: Bytes,
    /// The entry that has caused it.
    pub origin: EventOrigin,
}

/// The notifications that a state machine has generated and its node has not yet collected.
#[derive(Debug, Default)]
pub struct Events {
    /// The enabled notification classes.
    pub flags: EventFlags,
    /// The log time before which entries predate the node's clients.
    pub since: LogTime,
    /// The queued notifications, oldest first.
    pub queue: Vec<KeyEvent>,
}

impl Events {
    /// Queues a notification, unless its class is disabled or the key is a system key.
    #[inline]
    pub fn emit(&mut self, origin: EventOrigin, class: EventClass, name: &'static str, key: &[u8]) {
        if self.flags.wants(class) {
            let (database, key) = split_key(key);
            if database != SYSTEM_DATABASE {
                let key = Bytes::copy_from_slice(key);
                self.queue.push(KeyEvent { name, database, key, origin });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_parse_and_display_like_redis() {
        for (text, displayed) in [
            ("KEA", "AKE"),
            ("Ex", "xE"),
            ("g$lshzxetdnm", "Am"),
            ("K$lshzxetdKn", "$lshzxetdnK"),
            ("AnmKE", "AKEm"),
            ("g$lshzxetd", "A"),
            ("", ""),
        ] {
            let flags = EventFlags::parse(text).map(|flags| flags.to_string());
            assert_eq!(flags.as_deref(), Some(displayed), "{text}");
        }
        assert_eq!(EventFlags::parse("Q"), None);
    }

    #[test]
    fn class_requires_channel_type() {
        let wants = |text, class| EventFlags::parse(text).is_some_and(|flags| flags.wants(class));
        assert!(wants("Kx", EventClass::Expired) && wants("AE", EventClass::Hash));
        assert!(!wants("x", EventClass::Expired) && !wants("AE", EventClass::New));
    }
}
