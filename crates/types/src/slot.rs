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
    let Some(open) = key.iter().position(|&byte| byte == b'{') else { return whole() };
    match key[open + 1..].iter().position(|&byte| byte == b'}') {
        Some(length) if length > 0 => &key[open + 1..open + 1 + length],
        _ => whole(),
    }
}

/// Computes CRC16/XMODEM: polynomial 0x1021, initial value 0, not reflected.
pub fn crc16(bytes: &[u8]) -> u16 {
    bytes.iter().fold(0, |crc, &byte| (crc << 8) ^ TABLE[usize::from((crc >> 8) as u8 ^ byte)])
}

const TABLE: [u16; 256] = {
    let mut table = [0; 256];
    let mut byte = 0;
    while byte < 256 {
        let mut crc = (byte as u16) << 8;
        let mut bit = 0;
        while bit < 8 {
            crc = if crc & 0x8000 != 0 { (crc << 1) ^ 0x1021 } else { crc << 1 };
            bit += 1;
        }
        table[byte] = crc;
        byte += 1;
    }
    table
};

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn crc16_matches_specification() {
        assert_eq!(crc16(b"123456789"), 0x31c3);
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
