//! A word count mapper that counts short words before it emits them.
//!
//! The map output buffer serves any key and combiner, at the price of an indirection for each.
//! Here a word is its own 16-byte key, next to its count in a table that fits in a core's cache.

use crate::api::{Batch, Emit, Mapper, Record};
use crate::error::UserError;
use crate::text::tokenizer::words;

const KEY_BYTES: usize = 16;
const SLOT_BITS: u32 = 16;
const SLOTS: usize = 1 << SLOT_BITS;

/// The number of words at which the table is flushed, which keeps probe sequences short.
const WORDS_MAX: usize = SLOTS / 2;

/// The masks that keep the first N bytes of a key, by N.
const KEY_MASKS: [[u64; 2]; KEY_BYTES + 1] = {
    let mut masks = [[0; 2]; KEY_BYTES + 1];
    let mut length = 1;
    while length <= KEY_BYTES {
        let mask = u128::MAX >> (8 * (KEY_BYTES - length));
        masks[length] = [mask as u64, (mask >> 64) as u64];
        length += 1;
    }
    masks
};

/// A word padded with zeros, and its count. An empty slot is all zeros.
type WordSlot = [u64; 3];

/// A mapper that emits each word with partial counts.
#[derive(Debug, Default)]
pub struct CountingWordMapper {
    /// An open-addressing table, which is allocated for the first batch.
    slots: Vec<WordSlot>,
    used: usize,
}

impl CountingWordMapper {
    fn flush<E: Emit>(&mut self, out: &mut E) {
        for slot in self.slots.iter_mut().filter(|[_, _, count]| *count > 0) {
            let [low, high, count] = std::mem::take(slot);
            let key = u128::from(high) << 64 | u128::from(low);
            // A word contains no zero byte.
            let length = KEY_BYTES - key.leading_zeros() as usize / 8;
            out.emit_combined(
                key.to_le_bytes().get(..length).unwrap_or_default(),
                &count.to_le_bytes(),
                count,
            );
        }
        self.used = 0;
    }
}

/// Counts a word. Returns false if it is too long, or it is new and the table is full.
#[inline(always)]
fn count(slots: &mut [WordSlot; SLOTS], used: &mut usize, window: &[u8], length: usize) -> bool {
    let (Some(bytes), Some(mask)) = (window.first_chunk(), KEY_MASKS.get(length)) else {
        return false;
    };
    let key = u128::from_le_bytes(*bytes);
    let (low, high) = (key as u64 & mask[0], (key >> 64) as u64 & mask[1]);
    let hash = (low ^ high.rotate_left(29)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let mut index = (hash >> (64 - SLOT_BITS)) as usize;
    loop {
        let slot = &mut slots[index % SLOTS];
        if (slot[0] ^ low) | (slot[1] ^ high) == 0 {
            slot[2] += 1;
            return true;
        }
        if slot[2] == 0 {
            if *used == WORDS_MAX {
                return false;
            }
            (*slot, *used) = ([low, high, 1], *used + 1);
            return true;
        }
        index += 1;
    }
}

#[inline(never)]
fn emit_one<E: Emit>(window: &[u8], length: usize, out: &mut E) {
    out.emit_within(window, length, &1_u64.to_le_bytes());
}

impl Mapper for CountingWordMapper {
    fn needs_text(&self) -> bool {
        true
    }

    fn map<E: Emit>(&mut self, record: Record<'_>, out: &mut E) -> Result<(), UserError> {
        words(record.bytes, |window, length| emit_one(window, length, out));
        Ok(())
    }

    // Words never span lines, so the batch can be scanned as a whole.
    fn map_batch<E: Emit>(&mut self, batch: Batch<'_>, out: &mut E) -> Result<(), UserError> {
        self.slots.resize(SLOTS, WordSlot::default());
        let Some(slots) = self.slots.first_chunk_mut() else { return Ok(()) };
        let (mut counted, mut missed) = (0_usize, 0_usize);
        words(batch.bytes, |window, length| {
            counted += 1;
            if !count(slots, &mut self.used, window, length) {
                missed += 1;
                emit_one(window, length, out);
            }
        });
        // A full table stays while it holds the frequent words, and is renewed when it does not.
        if self.used == WORDS_MAX && missed > counted / 4 {
            self.flush(out);
        }
        Ok(())
    }

    fn finish<E: Emit>(&mut self, out: &mut E) -> Result<(), UserError> {
        self.flush(out);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::api::Source;

    /// The reference, which emits every occurrence.
    struct WordMapper;

    impl Mapper for WordMapper {
        fn map<E: Emit>(&mut self, record: Record<'_>, out: &mut E) -> Result<(), UserError> {
            words(record.bytes, |window, length| emit_one(window, length, out));
            Ok(())
        }
    }

    #[derive(Default, PartialEq)]
    struct Counts(BTreeMap<Vec<u8>, u64>);

    impl Emit for Counts {
        fn emit(&mut self, key: &[u8], value: &[u8]) {
            *self.0.entry(key.to_vec()).or_default() +=
                u64::from_le_bytes(value.try_into().unwrap());
        }

        fn count(&mut self, _group: &str, _name: &str, _amount: i64) {}
    }

    fn counts(mut mapper: impl Mapper, text: &str) -> Counts {
        let mut counts = Counts::default();
        let source = Source { name: b"f", number: 0, task: 0 };
        for _ in 0..3 {
            mapper
                .map_batch(Batch { bytes: text.as_bytes(), source, offset: 0 }, &mut counts)
                .unwrap();
        }
        mapper.finish(&mut counts).unwrap();
        counts
    }

    #[test]
    fn matches_the_plain_mapper_also_when_full() {
        for vocabulary in [100, 40_000, 100_000] {
            let letter = |digit: char| char::from(digit as u8 - b'0' + b'a');
            let word = |n: usize| {
                let stem: String = n.to_string().chars().map(letter).collect();
                format!(
                    "{stem}{}{} ",
                    "x".repeat(n % 15),
                    if n.is_multiple_of(97) { "é" } else { "" }
                )
            };
            let text: String = (0..vocabulary).map(word).collect();
            assert!(counts(CountingWordMapper::default(), &text) == counts(WordMapper, &text));
        }
    }
}
