//! Word count with AVX-512: 64-byte letter masks, and words of up to 16 bytes as inline keys in an
//! open-addressing table.

use std::arch::x86_64::*;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufWriter, Error, Result, Write};

use crate::words::both;
use crate::{halves, map};

const SLOT_BITS: u32 = 16;
const SLOTS: usize = 1 << SLOT_BITS;

/// The counts of one thread.
struct Counts {
    /// The halves of a word that is padded with zeros, and its count.
    slots: Box<[[u64; 3]; SLOTS]>,
    used: usize,
    /// The words that are too long for the table, or found it full.
    others: BTreeMap<Vec<u8>, u64>,
}

impl Counts {
    /// Counts a word.
    ///
    /// # Safety
    /// The CPU must have the features of [`Counts::scan`], into which this is inlined.
    #[inline(always)]
    unsafe fn add(&mut self, word: &[u8]) {
        if word.len() > 16 {
            return self.add_other(word);
        }
        // SAFETY: the mask limits the load to the word.
        let [low, high]: [u64; 2] = unsafe {
            let mask = _bzhi_u32(!0, word.len() as u32) as u16;
            std::mem::transmute(_mm_maskz_loadu_epi8(mask, word.as_ptr().cast()))
        };
        let hash = (low ^ high.rotate_left(29)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let mut index = (hash >> (64 - SLOT_BITS)) as usize;
        loop {
            let slot = &mut self.slots[index % SLOTS];
            if (slot[0] ^ low) | (slot[1] ^ high) == 0 {
                slot[2] += 1;
                return;
            }
            if slot[2] == 0 {
                if self.used == SLOTS / 2 {
                    return self.add_other(word);
                }
                (*slot, self.used) = ([low, high, 1], self.used + 1);
                return;
            }
            index += 1;
        }
    }

    #[cold]
    fn add_other(&mut self, word: &[u8]) {
        *self.others.entry(word.to_vec()).or_default() += 1;
    }

    /// Counts the words of a text.
    ///
    /// # Safety
    /// The CPU must have these features.
    #[target_feature(enable = "avx512bw,avx512vl,bmi1,bmi2")]
    #[allow(unsafe_op_in_unsafe_fn)]
    unsafe fn scan(&mut self, text: &[u8]) {
        let mut open: Option<usize> = None;
        for (block, offset) in text.chunks(64).zip((0..).step_by(64)) {
            let valid = _bzhi_u64(!0, block.len() as u32);
            // The mask limits the load to the block.
            let bytes = _mm512_maskz_loadu_epi8(valid, block.as_ptr().cast());
            let lower = _mm512_or_si512(bytes, _mm512_set1_epi8(0x20));
            let from_a = _mm512_sub_epi8(lower, _mm512_set1_epi8(b'a' as i8));
            let letters = _mm512_cmplt_epu8_mask(from_a, _mm512_set1_epi8(26));
            let before = letters << 1 | u64::from(open.is_some());
            let (mut starts, mut ends) = (letters & !before, !letters & before);
            if let Some(start) = open.take_if(|_| ends != 0) {
                self.add(&text[start..offset + ends.trailing_zeros() as usize]);
                ends &= ends - 1;
            }
            while ends != 0 {
                self.add(&block[starts.trailing_zeros() as usize..ends.trailing_zeros() as usize]);
                (starts, ends) = (starts & (starts - 1), ends & (ends - 1));
            }
            if starts != 0 {
                open = Some(offset + starts.trailing_zeros() as usize);
            }
        }
        if let Some(start) = open {
            self.add(&text[start..]);
        }
    }
}

pub fn count(output: &str, files: &[&str]) -> Result<()> {
    // Every CPU with these two also has BMI1 and BMI2.
    if !is_x86_feature_detected!("avx512bw") || !is_x86_feature_detected!("avx512vl") {
        return Err(Error::other("this CPU has no AVX-512"));
    }
    let mapped = map(files)?;
    let halves = both(halves(&mapped), |pieces| {
        let slots = vec![[0; 3]; SLOTS].try_into().expect("the length is right");
        let mut counts = Counts { slots, used: 0, others: BTreeMap::new() };
        // SAFETY: the CPU has the features.
        pieces.iter().for_each(|(_, text)| unsafe { counts.scan(text) });
        counts
    });
    let mut totals: BTreeMap<Vec<u8>, u64> = BTreeMap::new();
    for Counts { slots, others, .. } in halves {
        let unpack = |[low, high, count]: [u64; 3]| {
            let bytes = (u128::from(high) << 64 | u128::from(low)).to_le_bytes();
            (bytes.into_iter().take_while(|byte| *byte != 0).collect(), count)
        };
        let short = slots.iter().copied().filter(|[_, _, count]| *count > 0);
        for (word, count) in short.map(unpack).chain(others) {
            *totals.entry(word).or_default() += count;
        }
    }
    let mut out = BufWriter::new(File::create(output)?);
    for (word, count) in totals {
        out.write_all(&word)?;
        writeln!(out, " {count}")?;
    }
    out.flush()
}
