//! The requests by which a gateway reads the keys of all groups at one instant.
//!
//! It asks each group for the version of its slots, and then for its part of the reply, on the
//! condition that this version still holds. See `docs/internals/transactions.md`.

use bytes::Bytes;
use kontiki_types::LogTime;
use kontiki_types::codec::{fields, tagged};
use kontiki_values::Reply;

use crate::AccessMut;
use crate::command::framework::declare::{CommandEncoding, Declared, WriteCommand, command};
use crate::command::keyspace::{DbSize, Keys, RandomKey};
use crate::command::{Read, SlotRanges};

pub(crate) const ENCODINGS: [CommandEncoding; 1] = [AdvanceTime::ENCODING];

/// A command that reads all keys of a database.
#[derive(Clone, Debug, PartialEq)]
pub struct KeyspaceQuery {
    database: u8,
    kind: QueryKind,
}

fields!(KeyspaceQuery { database, kind });

#[derive(Clone, Debug, PartialEq)]
enum QueryKind {
    Count,
    /// The keys that match a pattern.
    Keys(Bytes),
    /// Any key, for a `RANDOMKEY` that has found none in the groups' separate states.
    AnyKey,
}

tagged!(QueryKind, "keyspace query", {
    1 => Count {}
    2 => Keys { 0: pattern }
    3 => AnyKey {}
});

impl KeyspaceQuery {
    /// Returns the query of a `DBSIZE`, `KEYS` or `RANDOMKEY`.
    pub fn of(read: &Read) -> Option<Self> {
        if let Read::InDatabase { database, read } = read {
            return Some(Self { database: *database, ..Self::of(read)? });
        }
        let kind = match read.data() {
            Some(Keys { pattern }) => QueryKind::Keys(pattern.clone()),
            None if read.data::<DbSize>().is_some() => QueryKind::Count,
            None => read.data::<RandomKey>().map(|_| QueryKind::AnyKey)?,
        };
        Some(Self { database: 0, kind })
    }

    /// Returns whether the query visits every key.
    pub fn is_scan(&self) -> bool {
        matches!(self.kind, QueryKind::Keys(_))
    }

    /// Returns whether the query is a `RANDOMKEY`.
    pub fn is_sample(&self) -> bool {
        self.kind == QueryKind::AnyKey
    }

    /// Returns the read that executes the query on `slots`.
    pub fn over(&self, slots: SlotRanges) -> Read {
        let read = match &self.kind {
            QueryKind::Count => Read::CountSlots { slots },
            QueryKind::Keys(pattern) => {
                Read::KeysOfSlots { slots, pattern: Some(pattern.clone()), limit: u64::MAX }
            }
            QueryKind::AnyKey => Read::KeysOfSlots { slots, pattern: None, limit: 1 },
        };
        Read::InDatabase { database: self.database, read: Box::new(read) }
    }

    /// Combines the replies to [`KeyspaceQuery::over`] into the command's. The first error wins.
    pub fn merge(&self, parts: impl IntoIterator<Item = Reply>) -> Reply {
        let (mut count, mut keys) = (0, Vec::new());
        for part in parts {
            let found = match part {
                Reply::Array(part) => part.into_iter().next().unwrap_or(Reply::Nil),
                error => error,
            };
            match found {
                Reply::Integer(more) => count += more,
                Reply::Array(more) => keys.extend(more),
                error => return error,
            }
        }
        match self.kind {
            QueryKind::Count => Reply::Integer(count),
            QueryKind::Keys(_) => Reply::Array(keys),
            QueryKind::AnyKey => keys.pop().unwrap_or(Reply::Nil),
        }
    }
}

/// A step of a [`Read::Keyspace`].
#[derive(Clone, Debug, PartialEq)]
pub enum KeyspaceStep {
    /// Replies with an encoded [`SlotsVersion`].
    Version {
        /// Whether a snapshot barrier has suspended expiry, so that the read must not wait for it.
        is_paused: bool,
    },
    /// Replies like [`KeyspaceQuery::over`], or with [`Reply::Nil`] if the slots have changed.
    Execute {
        /// The version that the slots must have.
        version: u64,
        /// The log time after which no key may have expired.
        at: LogTime,
        /// The query.
        query: KeyspaceQuery,
    },
}

tagged!(KeyspaceStep, "keyspace step", {
    1 => Version { is_paused }
    2 => Execute { version, at, query }
});

/// The state of those of the requested slots that a group serves.
#[derive(Clone, Debug, PartialEq)]
pub struct SlotsVersion {
    /// The slots that the group serves.
    pub served: SlotRanges,
    /// The other slots.
    pub remaining: SlotRanges,
    /// A number that every write to the served slots changes.
    pub version: u64,
    /// The group's log time.
    pub log_time: LogTime,
    /// A lower bound on the earliest expiry of a stored key.
    pub next_expiry: LogTime,
}

fields!(SlotsVersion { served, remaining, version, log_time, next_expiry });

command! {
    /// Raises a group's log time to exactly `to`, which the leader uses as the entry's timestamp. It
    /// names no key, so it passes a barrier, and deletes no expired key.
    write 184: AdvanceTime [] { to: LogTime }
}

impl WriteCommand for AdvanceTime {
    fn execute(&self, _: &mut dyn AccessMut) -> Result<Reply, Reply> {
        Ok(Reply::Ok)
    }

    fn only_frees(&self, _: LogTime) -> bool {
        true
    }
}
