//! Synthetic input: text with Zipf-distributed words, and records for sorting. The output is
//! deterministic for a given seed.

use std::io::{self, Write};

use kontiki_types::SplitMix64;

/// A SplitMix64 pseudorandom number generator.
struct Random(SplitMix64);

impl Random {
    fn next(&mut self) -> u64 {
        self.0.number()
    }

    fn below(&mut self, bound: usize) -> usize {
        // The bias is below 2⁻³² for the bounds used here.
        ((u128::from(self.next()) * bound as u128) >> 64) as usize
    }
}

/// The vocabulary size.
const WORDS: usize = 20_000;

/// Writes as many lines as fit in `bytes`. Each call to `line` appends one line with its newline.
fn write_lines(
    bytes: u64,
    out: &mut dyn Write,
    mut line: impl FnMut(&mut Vec<u8>),
) -> io::Result<u64> {
    let mut buffer = Vec::with_capacity(300 * 1024);
    let mut written = 0;
    loop {
        let before = buffer.len();
        line(&mut buffer);
        if written + buffer.len() as u64 > bytes {
            buffer.truncate(before);
            out.write_all(&buffer)?;
            return Ok(written + buffer.len() as u64);
        }
        if buffer.len() >= 256 * 1024 {
            out.write_all(&buffer)?;
            written += buffer.len() as u64;
            buffer.clear();
        }
    }
}

/// Writes about `bytes` of text in whole lines, and returns the number of bytes written. The
/// frequency of the word with rank r is roughly proportional to 1/r.
///
/// # Errors
/// Propagates errors from `out`.
pub fn text(bytes: u64, seed: u64, out: &mut dyn Write) -> io::Result<u64> {
    let mut random = Random(SplitMix64::new(seed));
    let words: Vec<Vec<u8>> = (0..WORDS).map(|rank| generate_word(rank, &mut random)).collect();
    let mut total = 0.0;
    let cumulative: Vec<f64> = (0..WORDS)
        .map(|rank| {
            total += 1.0 / (rank + 1) as f64;
            total
        })
        .collect();
    write_lines(bytes, out, |line| {
        for index in 0..6 + random.below(9) {
            if index > 0 {
                line.extend_from_slice(if random.below(12) == 0 { b", " } else { b" " });
            }
            let point = (random.next() >> 11) as f64 / (1_u64 << 53) as f64 * total;
            let rank = cumulative.partition_point(|sum| *sum <= point);
            line.extend_from_slice(words.get(rank).map_or(b"x", Vec::as_slice));
        }
        line.push(b'\n');
    })
}

/// Generates the word with the given rank. Frequent words are short.
fn generate_word(rank: usize, random: &mut Random) -> Vec<u8> {
    let length = 1 + (rank + 2).ilog2() as usize / 2 + random.below(5);
    let mut word: Vec<u8> = (0..length).map(|_| b'a' + random.below(26) as u8).collect();
    if random.below(10) == 0
        && let Some(first) = word.first_mut()
    {
        first.make_ascii_uppercase();
    }
    word
}

/// Writes about `bytes` of lines drawn uniformly from `source`, and returns the number of bytes
/// written. Writes nothing if `source` is empty.
///
/// # Errors
/// Propagates errors from `out`.
pub fn text_of_lines(bytes: u64, seed: u64, source: &[u8], out: &mut dyn Write) -> io::Result<u64> {
    let source_lines: Vec<&[u8]> = source.split_inclusive(|byte| *byte == b'\n').collect();
    if source_lines.is_empty() {
        return Ok(0);
    }
    let mut random = Random(SplitMix64::new(seed));
    write_lines(bytes, out, |line| {
        line.extend_from_slice(
            source_lines.get(random.below(source_lines.len())).copied().unwrap_or_default(),
        );
        if !line.ends_with(b"\n") {
            line.push(b'\n');
        }
    })
}

/// The size of a sort record, including its newline.
pub const RECORD_BYTES: u64 = 100;

/// Writes 100-byte records, each with a ten-character key, a sequence number and filler. Returns
/// the number of bytes written.
///
/// # Errors
/// Propagates errors from `out`.
pub fn records(bytes: u64, seed: u64, out: &mut dyn Write) -> io::Result<u64> {
    const ALPHABET: &[u8; 64] = b"+0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZ_abcdefghijklmnopqrstuvwxyz";
    let mut random = Random(SplitMix64::new(seed));
    let mut number = 0_u64;
    write_lines(bytes, out, |line| {
        let key = random.next();
        line.extend((0..10).map(|index| ALPHABET[(key >> (6 * index)) as usize % 64]));
        // Writing to a `Vec` cannot fail.
        let _ = write!(line, " {number:016x} ");
        let letter = ALPHABET[(key >> 58) as usize % 64];
        line.extend(std::iter::repeat_n(letter, RECORD_BYTES as usize - 10 - 18 - 1));
        line.push(b'\n');
        number += 1;
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn same_seed_gives_same_bytes() {
        let generate = |seed| {
            let mut bytes = Vec::new();
            let written = text(100_000, seed, &mut bytes).unwrap();
            assert_eq!(written, bytes.len() as u64);
            bytes
        };
        assert_eq!(generate(1), generate(1));
        assert_ne!(generate(1), generate(2));
        let bytes = generate(1);
        assert!(bytes.len() > 99_000 && bytes.ends_with(b"\n"));
    }

    #[test]
    fn word_frequencies_follow_zipf() {
        let mut bytes = Vec::new();
        text(1_000_000, 3, &mut bytes).unwrap();
        let mut counts: BTreeMap<&[u8], u64> = BTreeMap::new();
        for word in bytes.split(|byte| !byte.is_ascii_alphabetic()).filter(|word| !word.is_empty())
        {
            *counts.entry(word).or_default() += 1;
        }
        let total: u64 = counts.values().sum();
        let max_count = counts.values().max().unwrap();
        assert!((total / 20..total / 5).contains(max_count), "{max_count} of {total}");
        assert!(counts.len() > 8000, "{}", counts.len());
    }

    #[test]
    fn records_are_100_bytes() {
        let mut bytes = Vec::new();
        assert_eq!(records(10_050, 1, &mut bytes).unwrap(), 10_000);
        assert!(bytes.chunks(100).all(|record| record.ends_with(b"\n")));
        assert_eq!(bytes.iter().filter(|byte| **byte == b'\n').count(), 100);
    }

    #[test]
    fn samples_whole_lines() {
        let mut bytes = Vec::new();
        text_of_lines(1000, 1, b"one\ntwo\nthree", &mut bytes).unwrap();
        let text = String::from_utf8(bytes).unwrap();
        assert!(text.lines().all(|line| ["one", "two", "three"].contains(&line)));
        assert_eq!(text_of_lines(1000, 1, b"", &mut Vec::new()).unwrap(), 0);
    }
}
