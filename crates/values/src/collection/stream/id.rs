//! Stream entry ids.

use core::fmt::NumBuffer;

use bytes::Bytes;

use crate::BadBytes;
use crate::encoding::{Cursor, put_varint};

/// A stream entry id: milliseconds in the high half, and a sequence number in the low half.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Id(u128);

impl Id {
    /// The id `0-0`, which precedes every entry.
    pub const ZERO: Self = Self(0);
    /// The largest id.
    pub const MAX: Self = Self(u128::MAX);

    /// Creates the id `ms-seq`.
    pub const fn new(ms: u64, seq: u64) -> Self {
        Self((ms as u128) << 64 | seq as u128)
    }

    /// Returns the milliseconds.
    pub const fn ms(self) -> u64 {
        (self.0 >> 64) as u64
    }

    /// Returns the sequence number.
    pub const fn seq(self) -> u64 {
        self.0 as u64
    }

    /// Returns the next id, or `None` on overflow.
    pub fn next(self) -> Option<Self> {
        self.0.checked_add(1).map(Self)
    }

    /// Returns the previous id, or `None` on underflow.
    pub fn previous(self) -> Option<Self> {
        self.0.checked_sub(1).map(Self)
    }

    /// Formats the id as `ms-seq`.
    pub fn text(self) -> Bytes {
        let (mut ms, mut seq) = (NumBuffer::new(), NumBuffer::new());
        [self.ms().format_into(&mut ms), "-", self.seq().format_into(&mut seq)].concat().into()
    }

    pub(super) fn put(self, out: &mut Vec<u8>) {
        put_varint(out, self.ms());
        put_varint(out, self.seq());
    }

    pub(super) fn take(cursor: &mut Cursor<'_>) -> Result<Self, BadBytes> {
        Ok(Self::new(cursor.varint()?, cursor.varint()?))
    }
}
