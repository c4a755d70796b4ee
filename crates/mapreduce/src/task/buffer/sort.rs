//! The map output buffer for jobs without a combiner.
//!
//! It keeps every pair and sorts when full. The sort is stable: equal keys stay in emission order.

use super::order::{self, SortEntry};
use super::prefix::sort_prefix;
use super::spill::{Spiller, hash_pair};
use crate::api::{Emit, Partition};
use crate::shuffle::{ShuffleWriter, decode_lengths, put_varint};

/// The sort entry for one pair, whose bytes are in the arena.
#[derive(Clone, Copy)]
struct BufferedPair {
    prefix: u64,
    bucket: u32,
    offset: u32,
}

impl SortEntry for BufferedPair {
    #[inline]
    fn bucket(&self) -> u32 {
        self.bucket
    }

    #[inline]
    fn prefix(&self) -> u64 {
        self.prefix
    }

    #[inline]
    fn set_prefix(&mut self, prefix: u64) {
        self.prefix = prefix;
    }

    #[inline]
    fn offset(&self) -> u32 {
        self.offset
    }

    #[inline]
    fn key<'a>(&self, arena: &'a [u8]) -> &'a [u8] {
        decode_record(arena, self.offset).1
    }
}

const ENTRY_BYTES: usize = size_of::<BufferedPair>();

/// Offsets in the arena are 32 bits.
const ARENA_BYTES_MAX: usize = 1 << 31;

/// A map output buffer that keeps every pair.
pub(crate) struct SortBuffer<P> {
    partition: P,
    pub(crate) spiller: Spiller,
    entries: Vec<BufferedPair>,
    /// The pairs, encoded as in a run: lengths, key, value.
    arena: Vec<u8>,
    limit: usize,
}

impl<P: Partition> SortBuffer<P> {
    /// Creates a buffer that uses about `limit` bytes of memory.
    pub(crate) fn new(partition: P, spiller: Spiller, limit: usize) -> SortBuffer<P> {
        let limit = limit.min(ARENA_BYTES_MAX);
        SortBuffer {
            partition,
            spiller,
            // Only reserves address space until it is written to, and avoids copying on growth.
            entries: Vec::with_capacity(limit / ENTRY_BYTES),
            arena: Vec::with_capacity(limit),
            limit,
        }
    }

    fn spill(&mut self) -> bool {
        let arena = &self.arena;
        sort_entries(&mut self.entries, arena);
        let entries = &self.entries;
        let ok = self.spiller.spill(|writer| {
            for entry in order::prefetching(entries, arena) {
                write_entry(writer, arena, entry)?;
            }
            Ok(entries.len() as u64)
        });
        self.entries.clear();
        self.arena.clear();
        ok
    }

    /// Spills the remaining pairs and returns the spiller.
    pub(crate) fn finish(mut self) -> Spiller {
        if !self.entries.is_empty() {
            self.spill();
        }
        self.spiller
    }
}

/// Sorts entries by bucket and key. It is not a method, so that it is compiled once for all jobs.
fn sort_entries(entries: &mut [BufferedPair], arena: &[u8]) {
    // Ties are broken by arena offset, which makes the sort stable.
    order::sort(entries, arena);
}

/// Decodes the pair at `offset` into the whole encoded record, its key and its value.
#[inline]
fn decode_record(arena: &[u8], offset: u32) -> (&[u8], &[u8], &[u8]) {
    let rest = arena.get(offset as usize..).unwrap_or_default();
    let (key, value, prefix) = decode_lengths(rest).unwrap_or_default();
    let encoded = rest.get(..prefix + key + value).unwrap_or_default();
    let (key, value) =
        encoded.get(prefix..).unwrap_or_default().split_at_checked(key).unwrap_or_default();
    (encoded, key, value)
}

#[inline]
fn write_entry(
    writer: &mut ShuffleWriter,
    arena: &[u8],
    entry: &BufferedPair,
) -> std::io::Result<()> {
    let (encoded, key, value) = decode_record(arena, entry.offset);
    if ShuffleWriter::is_large(encoded.len()) {
        writer.push(entry.bucket, key, value)
    } else {
        writer.push_encoded(entry.bucket, encoded)
    }
}

impl<P: Partition> Emit for SortBuffer<P> {
    #[inline]
    fn emit(&mut self, key: &[u8], value: &[u8]) {
        let bytes = key.len() + value.len();
        if !self.spiller.admit(bytes) {
            return;
        }
        let bucket = self.partition.reduce_of(key, self.spiller.buckets());
        if !self.spiller.check_bucket(bucket) {
            return;
        }
        let (digest, hashes) = (&mut self.spiller.stats.digest, hash_pair(bucket, key, value));
        digest.keys = digest.keys.wrapping_add(hashes.0);
        digest.pairs = digest.pairs.wrapping_add(hashes.1);
        let needed = bytes + 10 + ENTRY_BYTES;
        let used = self.arena.len() + self.entries.len() * ENTRY_BYTES;
        if used + needed > self.limit && !self.entries.is_empty() {
            self.spiller.stats.buffer_fills += 1;
            if !self.spill() {
                return;
            }
        }
        self.entries.push(BufferedPair {
            prefix: sort_prefix(key),
            bucket,
            offset: self.arena.len() as u32,
        });
        put_varint(&mut self.arena, key.len() as u32);
        put_varint(&mut self.arena, value.len() as u32);
        self.arena.extend_from_slice(key);
        self.arena.extend_from_slice(value);
    }

    fn count(&mut self, group: &str, name: &str, amount: i64) {
        self.spiller.counters.add(group, name, amount);
    }
}
