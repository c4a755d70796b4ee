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
        if let Some(slot) = page_slot(key) {
            return Self(slot % SLOTS);
        }
        Self(crc16(hash_tag(key)) % SLOTS)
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
    let Some(open) = find_brace(key) else { return whole() };
    match key[open + 1..].iter().position(|&byte| byte == b'}') {
        Some(length) if length > 0 => &key[open + 1..open + 1 + length],
        _ => whole(),
    }
}

/// Returns the position of the first `{`. Most keys have none, so it tests eight bytes at a time.
fn find_brace(key: &[u8]) -> Option<usize> {
    const ONES: u64 = u64::from_ne_bytes([1; 8]);
    let has_brace = |word: &[u8; 8]| {
        let difference = u64::from_ne_bytes(*word) ^ (ONES * u64::from(b'{'));
        difference.wrapping_sub(ONES) & !difference & ONES << 7 != 0
    };
    if key
        .last_chunk()
        .is_some_and(|last| !has_brace(last) && !key.as_chunks().0.iter().any(has_brace))
    {
        return None;
    }
    key.iter().position(|&byte| byte == b'{')
}

/// Computes CRC16/XMODEM: polynomial 0x1021, initial value 0, not reflected.
pub fn crc16(bytes: &[u8]) -> u16 {
    let entry = |table: usize, byte: u8| TABLES[table][usize::from(byte)];
    let (words, rest) = bytes.as_chunks();
    let crc = words.iter().fold(0, |crc: u16, &[a, b, c, d]| {
        let [high, low] = crc.to_be_bytes();
        entry(3, a ^ high) ^ entry(2, b ^ low) ^ entry(1, c) ^ entry(0, d)
    });
    rest.iter().fold(crc, |crc, &byte| (crc << 8) ^ entry(0, (crc >> 8) as u8 ^ byte))
}

/// The tables for slicing-by-4: entry `b` of table `n` is the CRC of byte `b` and `n` zero bytes.
static TABLES: [[u16; 256]; 4] = {
    let mut tables = [[0; 256]; 4];
    let mut byte = 0;
    while byte < 256 {
        let mut crc = (byte as u16) << 8;
        let mut bit = 0;
        while bit < 32 {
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
    fn finds_brace_at_every_position() {
        for length in 0..30 {
            for filler in [0, b'z', b'|', b'{' | 0x80] {
                let mut key = alloc::vec![filler; length];
                assert_eq!(find_brace(&key), None);
                for position in (0..length).rev() {
                    key[position] = b'{';
                    assert_eq!(find_brace(&key), Some(position));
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
    fn hash_tag_is_first_non_empty_tag() {
        assert_eq!(hash_tag(b"{user1000}.following"), b"user1000");
        assert_eq!(hash_tag(b"foo{}{bar}"), b"foo{}{bar}");
        assert_eq!(hash_tag(b"foo{{bar}}zap"), b"{bar");
        assert_eq!(hash_tag(b"foo{bar}{zap}"), b"bar");
        assert_eq!(hash_tag(b"foo{bar"), b"foo{bar");
    }
}
