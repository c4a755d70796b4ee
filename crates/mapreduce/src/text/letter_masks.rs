//! Bitmasks of the ASCII letters in 64-byte blocks, with the widest instructions that the CPU has.

pub(super) const BLOCK_BYTES: usize = 64;

type Block = [u8; BLOCK_BYTES];

/// The masks of consecutive blocks. Bit `i` is set if byte `i` is a letter.
pub(super) type Masks = [u64; 32];

/// A function that fills in the masks of the leading blocks that are all ASCII, and returns their
/// number.
type Classifier = fn(&[Block], &mut Masks) -> usize;

pub(super) fn fastest_classifier() -> Classifier {
    vector_classifiers().next().unwrap_or(portable)
}

/// Returns the classifiers that this CPU supports, the fastest first.
#[cfg(target_arch = "x86_64")]
#[expect(unsafe_code, reason = "calls functions that need CPU features")]
fn vector_classifiers() -> impl Iterator<Item = Classifier> {
    // SAFETY: each function is returned only if the CPU has the feature that it enables.
    let candidates: [(bool, Classifier); 2] = [
        (is_x86_feature_detected!("avx512bw"), |blocks, masks| unsafe {
            x86::avx512(blocks, masks)
        }),
        (is_x86_feature_detected!("avx2"), |blocks, masks| unsafe { x86::avx2(blocks, masks) }),
    ];
    candidates
        .into_iter()
        .filter_map(|(is_supported, classifier)| is_supported.then_some(classifier))
}

#[cfg(not(target_arch = "x86_64"))]
fn vector_classifiers() -> impl Iterator<Item = Classifier> {
    std::iter::empty()
}

/// Applies `classify`, which returns `None` for a block that is not all ASCII.
#[inline(always)]
fn fill(blocks: &[Block], masks: &mut Masks, classify: impl Fn([u64; 8]) -> Option<u64>) -> usize {
    let mut count = 0;
    for (block, mask) in blocks.iter().zip(masks) {
        let (chunks, _) = block.as_chunks::<8>();
        let words =
            std::array::from_fn(|index| chunks.get(index).copied().map_or(0, u64::from_le_bytes));
        let Some(letters) = classify(words) else { break };
        *mask = letters;
        count += 1;
    }
    count
}

/// Uses SWAR on eight bytes at a time. For bytes below 0x80, the additions do not carry between
/// bytes.
fn portable(blocks: &[Block], masks: &mut Masks) -> usize {
    const EACH: u64 = 0x0101_0101_0101_0101;
    const HIGH: u64 = 0x80 * EACH;
    /// A multiplier that gathers the low bit of each byte into the top byte.
    const GATHER: u64 = 0x0102_0408_1020_4080;
    fill(blocks, masks, |words| {
        let (mut letters, mut high) = (0, 0);
        for (index, bytes) in words.into_iter().enumerate() {
            high |= bytes;
            let lower = bytes | (0x20 * EACH);
            let from_a = lower.wrapping_add((0x80 - b'a' as u64) * EACH);
            let beyond_z = lower.wrapping_add((0x7f - b'z' as u64) * EACH);
            let marks = (from_a & !beyond_z & HIGH) >> 7;
            letters |= (marks.wrapping_mul(GATHER) >> 56) << (8 * index);
        }
        (high & HIGH == 0).then_some(letters)
    })
}

#[cfg(target_arch = "x86_64")]
mod x86 {
    use std::arch::x86_64::*;

    use super::{Block, Masks, fill};

    #[target_feature(enable = "avx512bw")]
    pub(super) fn avx512(blocks: &[Block], masks: &mut Masks) -> usize {
        fill(blocks, masks, |words| {
            let [a, b, c, d, e, f, g, h] = words.map(u64::cast_signed);
            let bytes = _mm512_setr_epi64(a, b, c, d, e, f, g, h);
            let lower = _mm512_or_si512(bytes, _mm512_set1_epi8(0x20));
            let from_a = _mm512_sub_epi8(lower, _mm512_set1_epi8(b'a'.cast_signed()));
            let letters = _mm512_cmplt_epu8_mask(from_a, _mm512_set1_epi8(26));
            (_mm512_movepi8_mask(bytes) == 0).then_some(letters)
        })
    }

    #[target_feature(enable = "avx2")]
    pub(super) fn avx2(blocks: &[Block], masks: &mut Masks) -> usize {
        let half = |bytes: __m256i| {
            let lower = _mm256_or_si256(bytes, _mm256_set1_epi8(0x20));
            let from_a = _mm256_cmpgt_epi8(lower, _mm256_set1_epi8(b'a'.cast_signed() - 1));
            let to_z = _mm256_cmpgt_epi8(_mm256_set1_epi8(b'z'.cast_signed() + 1), lower);
            let letters = _mm256_movemask_epi8(_mm256_and_si256(from_a, to_z));
            (_mm256_movemask_epi8(bytes) == 0).then_some(u64::from(letters.cast_unsigned()))
        };
        fill(blocks, masks, |words| {
            let [a, b, c, d, e, f, g, h] = words.map(u64::cast_signed);
            Some(
                half(_mm256_setr_epi64x(a, b, c, d))? | half(_mm256_setr_epi64x(e, f, g, h))? << 32,
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_classifier_handles_every_byte_at_every_position() {
        for classify in vector_classifiers().chain([portable as Classifier]) {
            for (byte, position) in (0..=255_u8).flat_map(|byte| (0..64).map(move |at| (byte, at)))
            {
                let (mut blocks, mut masks) = ([[b'x'; 64], [b' '; 64], [b'X'; 64]], [0; 32]);
                blocks[1][position] = byte;
                let count = classify(&blocks, &mut masks);
                let letter = u64::from(byte.is_ascii_alphabetic()) << position;
                let expected = if byte.is_ascii() { &[!0, letter, !0][..] } else { &[!0] };
                assert_eq!(&masks[..count], expected, "{byte} at {position}");
            }
        }
    }
}
