//! Key prefixes: a key's first eight bytes as an integer, which decides most comparisons.

/// `MASKS[n]` keeps the first `n` bytes of a little-endian number.
const MASKS: [u64; 9] = [
    0,
    0xff,
    0xffff,
    0xff_ffff,
    0xffff_ffff,
    0xff_ffff_ffff,
    0xffff_ffff_ffff,
    0xff_ffff_ffff_ffff,
    u64::MAX,
];

/// Returns the first eight bytes of the key `window[..length]` as a little-endian integer,
/// zero-padded if the key is shorter.
#[inline(always)]
pub(super) fn window_prefix(window: &[u8], length: usize) -> u64 {
    if let Some(first) = window.first_chunk::<8>() {
        return u64::from_le_bytes(*first) & MASKS[length.min(8)];
    }
    let mut bytes = [0; 8];
    for (target, byte) in bytes.iter_mut().zip(window.iter().take(length)) {
        *target = *byte;
    }
    u64::from_le_bytes(bytes)
}

/// Returns the first eight bytes of `key`, zero-padded, as an order-preserving integer.
///
/// Unequal prefixes sort like their keys. Keys with equal prefixes may still differ in later bytes
/// or in trailing zeros.
#[inline]
pub(crate) fn sort_prefix(key: &[u8]) -> u64 {
    window_prefix(key, key.len()).swap_bytes()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn prefixes_preserve_key_order(a: Vec<u8>, b: Vec<u8>) {
            let (first, second) = (sort_prefix(&a), sort_prefix(&b));
            if first != second {
                prop_assert_eq!(first.cmp(&second), a.cmp(&b));
            }
        }

        #[test]
        fn prefix_ignores_bytes_after_key(key: Vec<u8>, rest: Vec<u8>) {
            let window = [&key[..], &rest[..]].concat();
            prop_assert_eq!(window_prefix(&window, key.len()), window_prefix(&key, key.len()));
        }
    }
}
