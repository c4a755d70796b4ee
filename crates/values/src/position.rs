//! `SCAN` cursors, and the key order that supports them.
//!
//! A cursor must be a number. It must be stateless, because any node may serve the next step, even
//! after a failover. And a scan must return every key that exists for its whole duration,
//! regardless of concurrent writes.
//!
//! A number cannot hold a key, so keys are ordered by (slot, [scan hash](scan_hash), key), and a
//! cursor is a slot and a hash. Each step returns keys from that position on, and the position of
//! the next key as its cursor. A key's position never changes, so a key that exists throughout is
//! returned exactly once. A key that is created or deleted during the scan may or may not be
//! returned.
//!
//! Keys with the same position are returned in the same step, which may then exceed `COUNT`. With a
//! 39-bit hash, a collision becomes likely only at a million keys in one slot. Only deliberate
//! collisions make a step long, and no longer than their number.
//!
//! The engine stores rows in the same order, so a step costs only the keys that it visits, even in
//! a slot with millions of keys under one hash tag.
//!
//! Pages of large collections sort after all keys of their slot, grouped by collection. `SCAN`
//! skips them.
//!
//! With 14 bits of slot and 39 bits of hash, a position is below 2^53. Lua's `tostring` would round
//! that, and some clients parse only 32 bits. From cluster version 6, steps therefore end between
//! *buckets* of positions, and clients get a bucket's number, which is below 2^31. Larger cursors
//! are still positions.

use kontiki_types::{SLOTS, Slot};

use crate::Rules;
use crate::page_key::PageKey;

/// The number of bits in the scan hash.
const HASH_BITS: u32 = 39;

/// The bound on the cursors that clients get, from cluster version 6.
const SHORT_CURSOR_END: u64 = 1 << 31;

/// The low bits of a position that such a cursor omits.
const BUCKET_BITS: u32 = 22;

/// A position in the `SCAN` order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ScanPosition {
    slot: Slot,
    // Invariant: below 1 << HASH_BITS for a key, and below twice that for a page.
    hash: u64,
}

/// The low bits of a page's hash field, taken from its page number. The bits above come from its
/// generation.
const PAGE_BITS: u32 = 24;

impl ScanPosition {
    /// The number of hash bits in a [cursor](Self::cursor), below the slot.
    pub const HASH_BITS: u32 = HASH_BITS;

    /// The lowest position of a key.
    pub const START: Self = Self { slot: slot(0), hash: 0 };

    /// The highest position of a key.
    pub const LAST: Self = Self { slot: slot(SLOTS - 1), hash: (1 << HASH_BITS) - 1 };

    /// Returns the lowest position in a slot.
    pub fn start_of(slot: Slot) -> Self {
        Self { slot, hash: 0 }
    }

    /// Returns the position in a slot given by the top bits of `hash`.
    pub fn hashed(slot: Slot, hash: u64) -> Self {
        Self { slot, hash: hash >> (64 - HASH_BITS) }
    }

    /// Returns the position of a key or page key.
    pub fn of(key: &[u8]) -> Self {
        match PageKey::read(key) {
            Some(page) => Self::from_page(page),
            None => Self { slot: Slot::of(key), hash: scan_hash(key) },
        }
    }

    /// Returns the position of a page.
    pub(crate) fn from_page(PageKey { slot, generation, page }: PageKey) -> Self {
        let low = |number: u64, bits: u32| number & ((1 << bits) - 1);
        let collection = low(generation, HASH_BITS - PAGE_BITS) << PAGE_BITS;
        Self { slot, hash: 1 << HASH_BITS | collection | low(page, PAGE_BITS) }
    }

    /// Returns whether this position is reserved for pages.
    pub(crate) fn is_page(self) -> bool {
        self.hash >> HASH_BITS > 0
    }

    /// Returns the slot.
    pub fn slot(self) -> Slot {
        self.slot
    }

    /// Returns the hash in big-endian form, as it appears in row keys.
    pub fn hash_bytes(self) -> [u8; 5] {
        let bytes = self.hash.to_be_bytes();
        [bytes[3], bytes[4], bytes[5], bytes[6], bytes[7]]
    }

    /// Returns the highest position up to this one at which a step of `SCAN` may end.
    ///
    /// Positions that look like short cursors are all in the first bucket. [`Self::resolve`] thus
    /// never changes its own result.
    #[must_use]
    pub fn bucket_start(self, rules: Rules) -> Self {
        match self.cursor() {
            _ if !rules.short_cursors() => self,
            ..SHORT_CURSOR_END => Self::START,
            cursor => Self::from_cursor(cursor >> BUCKET_BITS << BUCKET_BITS),
        }
    }

    /// Returns the cursor for a client that is to continue here.
    pub fn client_cursor(self, rules: Rules) -> u64 {
        let is_short = rules.short_cursors() && self == self.bucket_start(rules);
        self.cursor() >> if is_short { BUCKET_BITS } else { 0 }
    }

    /// Returns the position that a client means, if `self` is its cursor read as a position.
    #[must_use]
    pub fn resolve(self, rules: Rules) -> Self {
        match self.cursor() {
            cursor @ ..SHORT_CURSOR_END if rules.short_cursors() => {
                Self::from_cursor(cursor << BUCKET_BITS).bucket_start(rules)
            }
            _ => self,
        }
    }

    /// Returns the position as a cursor. Cursor 0 starts a scan, and ends it in a reply.
    pub fn cursor(self) -> u64 {
        u64::from(self.slot.get()) << HASH_BITS | self.hash
    }

    /// Encodes any position as a number, including a page's. For a key, this is its cursor.
    pub fn number(self) -> u64 {
        match self.is_page() {
            true => PAGE_FLAG | u64::from(self.slot.get()) << (HASH_BITS + 1) | self.hash,
            false => self.cursor(),
        }
    }

    /// Decodes a position encoded by `number`.
    pub fn numbered(number: u64) -> Self {
        if number & PAGE_FLAG == 0 {
            return Self::from_cursor(number);
        }
        let slot = (number & !PAGE_FLAG) >> (HASH_BITS + 1);
        let slot = u16::try_from(slot).ok().and_then(Slot::new);
        let hash = number & ((1 << (HASH_BITS + 1)) - 1);
        slot.map_or(Self::LAST, |slot| Self { slot, hash })
    }

    /// Decodes a client's cursor. An out-of-range cursor maps to the highest position.
    pub fn from_cursor(cursor: u64) -> Self {
        let hash = cursor & ((1 << HASH_BITS) - 1);
        let slot = u16::try_from(cursor >> HASH_BITS).ok().and_then(Slot::new);
        slot.map_or(Self::LAST, |slot| Self { slot, hash })
    }
}

/// The flag set in the [number](ScanPosition::number) of a page's position.
const PAGE_FLAG: u64 = 1 << 63;

const fn slot(number: u16) -> Slot {
    match Slot::new(number) {
        Some(slot) => slot,
        None => panic!("not a slot"),
    }
}

/// Returns a key's 39-bit scan hash. It is part of the storage format, and must never change.
///
/// The function is FNV-1a with a final mix. It is unkeyed, because all nodes must always agree on
/// it.
pub fn scan_hash(key: &[u8]) -> u64 {
    let mut hash: u64 = 0xcbf2_9ce4_8422_2325;
    for &byte in key {
        hash = (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
    }
    hash ^= hash >> 32;
    hash = hash.wrapping_mul(0xd6e8_feb8_6659_fd93);
    hash ^= hash >> 32;
    hash >> (64 - HASH_BITS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_cursors_round_trip_and_long_ones_keep_their_meaning() {
        let (old, new) = (Rules::of(kontiki_types::ClusterVersion::FIFTH), Rules::NEWEST);
        let edges = [1, 511, 512, 1 << 22, (1 << 31) - 1, 1 << 31, 1 << 39, (1 << 53) - 1];
        let keys = (0..1000).map(|key| ScanPosition::of(key.to_string().as_bytes()));
        for position in keys.chain(edges.map(ScanPosition::from_cursor)) {
            let start = position.bucket_start(new);
            let resumed = ScanPosition::from_cursor(start.client_cursor(new)).resolve(new);
            assert!(start <= position && start.client_cursor(new) < 1 << 31);
            assert_eq!((resumed, resumed.resolve(new)), (start, start));
            assert_eq!((position.bucket_start(old), position.resolve(old)), (position, position));
            assert!(position.cursor() < 1 << 31 || position.resolve(new) == position);
        }
    }

    #[test]
    fn pages_sort_after_keys_and_round_trip() {
        let slot = Slot::of(b"key");
        let page =
            |generation, page| ScanPosition::of(&PageKey { slot, generation, page }.to_bytes());
        let first = page(0, 0);
        let last_key = ScanPosition { slot, hash: (1 << HASH_BITS) - 1 };
        let next = ScanPosition::start_of(Slot::new(slot.get() + 1).unwrap());
        let positions = [ScanPosition::of(b"key"), last_key, first, page(0, 1), page(7, 9), next];
        assert!(positions.is_sorted_by(|a, b| a < b));
        assert!(positions[1..5].is_sorted_by_key(|position| position.hash_bytes()));
        for position in positions {
            assert_eq!(ScanPosition::numbered(position.number()), position);
        }
        assert_eq!(page(u64::MAX, u64::MAX).slot(), slot);
    }
}
