//! Hash slots as in Redis Cluster
//! (<https://redis.io/docs/latest/operate/oss_and_stack/reference/cluster-spec/>).

use core::fmt;

use crate::database::split_key;
use crate::page_key::page_slot;

/// The number of hash slots.
pub const SLOTS: u16 = 16384;

/// One of the [`SLOTS`] hash slots, 0 to 16383.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Slot(u16);

impl Slot {
    /// The highest slot.
    pub const LAST: Self = Self(SLOTS - 1);

    /// Returns the slot with this number, or `None` if it is [`SLOTS`] or more.
    pub const fn new(number: u16) -> Option<Self> {
        if number < SLOTS { Some(Self(number)) } else { None }
    }

    /// Returns a key's slot: the CRC16 of its [`hash_tag`], modulo the slot count. A
    /// [page](crate::PAGE_MARK) key encodes its slot directly.
    pub fn of(key: &[u8]) -> Self {
        // Page keys and database prefixes start with 0xff.
        if key.first() == Some(&0xff) || has_brace(key) {
            return Self::of_any(key);
        }
        Self(crc16(key) % SLOTS)
    }

    #[inline(never)]
    fn of_any(key: &[u8]) -> Self {
        if let Some(slot) = page_slot(key) {
            return Self(slot % SLOTS);
        }
        Self(crc16(hash_tag(key)) % SLOTS)
    }

    /// Returns a key of two bytes that hashes to this slot.
    pub const fn shortest_key(self) -> [u8; 2] {
        // The CRC of two bytes shifts them through the register, so undo those 16 steps.
        let (mut register, mut steps) = (self.0, 0);
        while steps < 16 {
            register =
                if register & 1 == 0 { register >> 1 } else { (register ^ 0x1021) >> 1 | 0x8000 };
            steps += 1;
        }
        register.to_be_bytes()
    }

    /// Returns the slot number, from 0 to 16383.
    pub const fn get(self) -> u16 {
        self.0
    }
}

impl fmt::Debug for Slot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "slot{}", self.0)
    }
}

impl fmt::Display for Slot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// Returns the part of a key that is hashed: the bytes between the first `{` and the next `}` if
/// there are any, and otherwise the whole key without its database prefix.
pub fn hash_tag(key: &[u8]) -> &[u8] {
    let whole = || split_key(key).1;
    let Some(open) = key.iter().position(|&byte| byte == b'{') else { return whole() };
    match key[open + 1..].iter().position(|&byte| byte == b'}') {
        Some(length) if length > 0 => &key[open + 1..open + 1 + length],
        _ => whole(),
    }
}

/// Returns whether a key contains `{`, testing eight bytes at a time.
fn has_brace(key: &[u8]) -> bool {
    const ONES: u64 = u64::from_ne_bytes([1; 8]);
    let is_in = |word: &[u8; 8]| {
        let difference = u64::from_ne_bytes(*word) ^ (ONES * u64::from(b'{'));
        difference.wrapping_sub(ONES) & !difference & ONES << 7 != 0
    };
    match key.last_chunk() {
        // The last word may overlap the one before it.
        Some(last) => is_in(last) || key[..key.len() - 1].as_chunks().0.iter().any(is_in),
        None => key.contains(&b'{'),
    }
}

/// Computes CRC16/XMODEM: polynomial 0x1021, initial value 0, not reflected.
#[inline(always)]
pub fn crc16(bytes: &[u8]) -> u16 {
    let entry = |table: usize, byte: u8| TABLES[table][usize::from(byte)];
    let (words, rest) = bytes.as_chunks();
    let crc = words.iter().fold(0, |crc: u16, &[a, b, c, d, e, f, g, h]| {
        let [high, low] = crc.to_be_bytes();
        let first = entry(7, a ^ high) ^ entry(6, b ^ low) ^ entry(5, c) ^ entry(4, d);
        first ^ entry(3, e) ^ entry(2, f) ^ entry(1, g) ^ entry(0, h)
    });
    let (half_words, rest) = rest.as_chunks();
    let crc = half_words.first().map_or(crc, |&[a, b, c, d]| {
        let [high, low] = crc.to_be_bytes();
        entry(3, a ^ high) ^ entry(2, b ^ low) ^ entry(1, c) ^ entry(0, d)
    });
    rest.iter().fold(crc, |crc, &byte| (crc << 8) ^ entry(0, (crc >> 8) as u8 ^ byte))
}

/// The tables for slicing-by-8: entry `b` of table `n` is the CRC of byte `b` and `n` zero bytes.
static TABLES: [[u16; 256]; 8] = {
    let mut tables = [[0; 256]; 8];
    let mut byte = 0;
    while byte < 256 {
        let mut crc = (byte as u16) << 8;
        let mut bit = 0;
        while bit < 64 {
            crc = if crc & 0x8000 != 0 { (crc << 1) ^ 0x1021 } else { crc << 1 };
            tables[bit / 8][byte] = crc;
            bit += 1;
        }
        byte += 1;
    }
    tables
};

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn crc16_matches_specification() {
        assert_eq!(crc16(b"123456789"), 0x31c3);
    }

    #[test]
    fn crc16_matches_bitwise_definition() {
        let (bytes, mut crc) = (b"\xffevery length up to \x80 four words", 0);
        for (length, &byte) in bytes.iter().enumerate() {
            assert_eq!(crc16(&bytes[..length]), crc);
            crc = (0..8)
                .fold(crc ^ (u16::from(byte) << 8), |crc, _| (crc << 1) ^ ((crc >> 15) * 0x1021));
        }
    }

    #[test]
    fn finds_brace_at_every_position() {
        for length in 0..30 {
            for filler in [0, b'z', b'|', b'{' | 0x80] {
                let mut key = alloc::vec![filler; length];
                assert!(!has_brace(&key));
                for position in (0..length).rev() {
                    key[position] = b'{';
                    assert!(has_brace(&key));
                    key[position] = filler;
                }
            }
        }
    }

    #[test]
    fn slots_match_redis() {
        assert_eq!(Slot::of(b"foo").get(), 12182);
        assert_eq!(Slot::of(b"bar").get(), 5061);
        assert_eq!(Slot::of(b"").get(), 0);
    }

    #[test]
    fn every_slot_has_a_shortest_key() {
        for slot in (0..SLOTS).filter_map(Slot::new) {
            let stored = crate::key_in(crate::SYSTEM_DATABASE, &slot.shortest_key());
            assert_eq!([Slot::of(&slot.shortest_key()), Slot::of(&stored)], [slot; 2]);
        }
    }

    #[test]
    fn hash_tag_is_first_non_empty_tag() {
        assert_eq!(hash_tag(b"{user1000}.following"), b"user1000");
        assert_eq!(hash_tag(b"foo{}{bar}"), b"foo{}{bar}");
        assert_eq!(hash_tag(b"foo{{bar}}zap"), b"{bar");
        assert_eq!(hash_tag(b"foo{bar}{zap}"), b"bar");
        assert_eq!(hash_tag(b"foo{bar"), b"foo{bar");
    }
}
