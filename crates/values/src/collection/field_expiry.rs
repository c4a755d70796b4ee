//! The summary of a hash's field deadlines.
//!
//! It is the prefix of the hash's encoding and of its root row, so the state machine can index and hide
//! a key without decoding its value. A hash that has no deadlines has no prefix.

use kontiki_types::LogTime;

use super::pages::PageLocation;
use crate::Kind;

/// The start of the prefix. It is neither a flag of the plain encoding, nor a minimal varint as at
/// the start of a plain root row.
const MARKER: [u8; 2] = [0x80, 0];

/// The times at which a hash starts and finishes expiring.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FieldExpiry {
    /// The earliest deadline of a field.
    pub first: LogTime,
    /// The latest deadline, at which the key disappears. A persistent field's is `u64::MAX`.
    pub last: LogTime,
}

impl FieldExpiry {
    /// The deadline of a persistent field.
    pub(super) const NEVER: LogTime = LogTime(u64::MAX);

    /// The summary of a value without expiring fields.
    pub const NONE: Self = Self { first: Self::NEVER, last: Self::NEVER };

    /// The latest deadline that Redis accepts, in the year 4199.
    pub const DEADLINE_MAX: LogTime = LogTime((1 << 46) - 1);

    /// The length of the prefix.
    pub(super) const BYTES: usize = MARKER.len() + 16;

    /// Decodes the prefix of a value or root row, if it has one.
    #[inline]
    pub fn read(kind: Kind, encoded: &[u8]) -> Option<Self> {
        let rest = (kind == Kind::Hash).then_some(encoded)?.strip_prefix(&MARKER)?;
        let (first, rest) = rest.split_first_chunk()?;
        let [first, last] = [first, rest.first_chunk()?].map(|at| LogTime(u64::from_be_bytes(*at)));
        Some(Self { first, last })
    }

    /// Returns whether a field has expired at `now`.
    #[inline]
    pub fn is_any_expired(self, now: LogTime) -> bool {
        self.first <= now && self.first != Self::NEVER
    }

    /// Returns whether all fields have expired at `now`.
    #[inline]
    pub fn are_all_expired(self, now: LogTime) -> bool {
        self.last <= now && self.last != Self::NEVER
    }

    /// Summarises the deadlines of all fields of a hash.
    pub(super) fn of(deadlines: &[Option<LogTime>]) -> Self {
        let times = || deadlines.iter().map(|at| at.unwrap_or(Self::NEVER));
        times().min().zip(times().max()).map_or(Self::NONE, |(first, last)| Self { first, last })
    }

    pub(super) fn put(self, out: &mut Vec<u8>) {
        out.extend_from_slice(&MARKER);
        out.extend_from_slice(&self.first.0.to_be_bytes());
        out.extend_from_slice(&self.last.0.to_be_bytes());
    }
}

/// Returns a number that changes whenever the pages of the collection with this root row do. That is
/// the key's version, but for two writes that preserve it: reclaiming fields and refreshing a consumer.
pub fn pages_version(kind: Kind, location: PageLocation, root_row: &[u8], key_version: u64) -> u64 {
    if kind == Kind::Stream {
        // Only a refresh takes the edition past the version, so older nodes compute the same.
        return key_version.max(location.edition);
    }
    FieldExpiry::read(kind, root_row).map_or(key_version, |_| location.edition)
}
