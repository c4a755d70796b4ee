//! Fingerprinted string values. A value has a constant size, so a long, repeatedly appended string
//! is cheap to store, extend and compare.

/// A string's length and fingerprint, and its bytes if it is short.
///
/// Strings with the same length and fingerprint are considered equal. The fingerprint is a
/// polynomial hash in two bases, modulo 2^61 - 1. Two distinct strings of n bytes collide for at
/// most n² of the 2^122 pairs of bases.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Value {
    length: u64,
    fingerprint: [u64; 2],
    /// The bytes of a string that is short enough to be a number; otherwise zeroes.
    small: [u8; SMALL_MAX],
}

/// The longest decimal form of an `i64`.
const SMALL_MAX: usize = 20;

impl Value {
    pub(super) const EMPTY: Self = Self { length: 0, fingerprint: [0; 2], small: [0; SMALL_MAX] };

    pub(super) fn new(bytes: &[u8]) -> Self {
        Self::EMPTY.append(bytes)
    }

    /// Returns this string with `bytes` appended.
    pub(super) fn append(mut self, bytes: &[u8]) -> Self {
        for &byte in bytes {
            // Add one so that zero bytes count. The two hashes are independent, so computing them
            // in one loop lets the CPU overlap them.
            let digit = u128::from(byte) + 1;
            let [first, second] = self.fingerprint;
            let next = |print, base| reduce(u128::from(print) * u128::from(base) + digit);
            self.fingerprint = [next(first, BASES[0]), next(second, BASES[1])];
        }
        let before = self.length as usize;
        self.length += bytes.len() as u64;
        match self.small.get_mut(before..before + bytes.len()) {
            Some(dest) => dest.copy_from_slice(bytes),
            None => self.small = [0; SMALL_MAX],
        }
        self
    }

    pub(super) fn length(self) -> u64 {
        self.length
    }

    /// Returns the bytes, if the string is short.
    pub(super) fn small(&self) -> Option<&[u8]> {
        self.small.get(..self.length as usize)
    }

    /// Parses the string as a canonical decimal integer.
    pub(super) fn number(&self) -> Option<i64> {
        let text = std::str::from_utf8(self.small()?).ok()?;
        let number: i64 = text.parse().ok()?;
        (number.to_string() == text).then_some(number)
    }
}

const MODULUS: u64 = (1 << 61) - 1;
const BASES: [u64; 2] = [0x0b3f_91c5_6d2e_a847, 0x15d7_4c20_e98b_3f61];

fn reduce(number: u128) -> u64 {
    let folded = (number & u128::from(MODULUS)) as u64 + (number >> 61) as u64;
    if folded >= MODULUS { folded - MODULUS } else { folded }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fingerprint_ignores_append_boundaries() {
        let long = [7; 300];
        let parts = Value::new(&long[..13]).append(&long[13..20]).append(&[]).append(&long[20..]);
        assert_eq!(parts, Value::new(&long));
        assert_eq!(Value::new(b"ab"), Value::new(b"a").append(b"b"));
        assert_ne!(Value::new(b"ab"), Value::new(b"ba"));
        assert_ne!(Value::new(b"\0"), Value::new(b"\0\0"));
        assert_eq!((parts.length(), parts.small()), (300, None));
    }

    #[test]
    fn parses_only_canonical_integers() {
        let number = |text: &str| Value::new(text.as_bytes()).number();
        assert_eq!(number("-9223372036854775808"), Some(i64::MIN));
        assert_eq!(number("0"), Some(0));
        for text in ["", "+1", "01", "-0", " 1", "1.0", "9223372036854775808", "1\0"] {
            assert_eq!(number(text), None, "{text}");
        }
    }
}
