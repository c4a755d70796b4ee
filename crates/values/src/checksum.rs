//! The hash function for digests, state hashes and snapshot frames.
//!
//! It is part of the storage and wire formats (docs/internals/formats.md, "Hashes"), so it must
//! never change. It is not cryptographic: it detects accidental corruption, but an attacker can
//! construct collisions.

/// Nothing-up-my-sleeve constants: the fractional parts of √2, √3, √5 and √7, made odd.
const K: [u64; 4] =
    [0x6a09_e667_f3bc_c909, 0xbb67_ae85_84ca_a73b, 0x3c6e_f372_fe94_f82b, 0xa54f_f53a_5f1d_36f1];

/// Multiplies two words, and XORs the halves of the 128-bit product.
const fn fold(left: u64, right: u64) -> u64 {
    let product = left as u128 * right as u128;
    product as u64 ^ (product >> 64) as u64
}

/// Returns the 64-bit hash of `bytes` under `seed`.
pub fn hash64(seed: u64, bytes: &[u8]) -> u64 {
    let mut state = fold(seed ^ K[0], bytes.len() as u64 ^ K[1]);
    let (blocks, rest) = bytes.as_chunks::<16>();
    for block in blocks {
        state = absorb(state, block);
    }
    let mut last = [0; 16];
    last[..rest.len()].copy_from_slice(rest);
    let state = absorb(state, &last);
    fold(state ^ K[2], state.rotate_left(32) ^ K[3])
}

fn absorb(state: u64, block: &[u8; 16]) -> u64 {
    let word = u128::from_le_bytes(*block);
    let (first, second) = (word as u64, (word >> 64) as u64);
    // Add the second word again, so that it still contributes if `first` equals the state and
    // zeroes the product.
    fold(state ^ first, second ^ K[3]).wrapping_add(second.rotate_left(29) ^ state)
}

/// Returns the 128-bit hash of `bytes` under `seed`, made of two independent halves.
pub fn hash128(seed: u64, bytes: &[u8]) -> u128 {
    hash128_parts(seed, &[bytes])
}

/// Returns the [`hash128`] of the concatenated parts, without copying them.
pub fn hash128_parts(seed: u64, parts: &[&[u8]]) -> u128 {
    let length: usize = parts.iter().map(|part| part.len()).sum();
    let mut states = [seed, !seed].map(|seed| fold(seed ^ K[0], length as u64 ^ K[1]));
    // A partial block carried over between parts, and its length.
    let (mut partial, mut filled) = ([0; 16], 0);
    for part in parts {
        let (first, part) = part.split_at(part.len().min((16 - filled) % 16));
        partial[filled..filled + first.len()].copy_from_slice(first);
        filled += first.len();
        if filled == 16 {
            states = states.map(|state| absorb(state, &partial));
            filled = 0;
        }
        let (blocks, rest) = part.as_chunks::<16>();
        for block in blocks {
            states = states.map(|state| absorb(state, block));
        }
        if !rest.is_empty() {
            partial[..rest.len()].copy_from_slice(rest);
            filled = rest.len();
        }
    }
    partial[filled..].fill(0);
    let [high, low] = states.map(|state| {
        let state = absorb(state, &partial);
        fold(state ^ K[2], state.rotate_left(32) ^ K[3])
    });
    u128::from(high) << 64 | u128::from(low)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn hashes_are_stable() {
        let hashes = [hash64(0, b""), hash64(1, b"123456789"), hash64(0, &[7; 40])];
        assert_eq!(
            hashes,
            [9_362_871_976_615_060_757, 16_283_455_335_312_652_592, 17_682_420_088_067_137_492]
        );
    }

    #[test]
    fn parts_hash_like_concatenation() {
        let bytes: Vec<u8> = (0..70).collect();
        for length in 0..=bytes.len() {
            let whole = &bytes[..length];
            let halves = [7, !7].map(|seed| u128::from(hash64(seed, whole)));
            assert_eq!(hash128(7, whole), halves[0] << 64 | halves[1]);
            for first in 0..=length {
                for second in first..=length {
                    let parts = [&whole[..first], &whole[first..second], &whole[second..]];
                    assert_eq!(hash128_parts(7, &parts), hash128(7, whole), "{first} {second}");
                }
            }
        }
    }

    #[test]
    fn every_bit_and_length_affect_hash() {
        let mut seen = BTreeSet::from([hash64(0, &[0; 40]), hash64(1, &[0; 40])]);
        for bit in 0..320 {
            let mut bytes = [0; 40];
            bytes[bit / 8] = 1 << (bit % 8);
            assert!(seen.insert(hash64(0, &bytes)), "bit {bit}");
        }
        for length in 0..40 {
            assert!(seen.insert(hash64(0, &[0; 40][..length])), "length {length}");
        }
    }
}
