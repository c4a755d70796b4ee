//! The run reader, which verifies each block before returning its records.

use crc32c::crc32c_append;

use super::format::{BLOCK_HEADER_BYTES, u32_at};
use super::writer::{BLOCK_BYTES, LZ4, STORED};
use super::{Fetch, FileIdentity, Run, ShuffleError};

/// A sequential reader of one run's records.
///
/// It holds one decoded block and a read-ahead buffer in memory.
pub struct RunReader<'a> {
    fetch: &'a dyn Fetch,
    map: u32,
    seed: u32,
    run: Run,
    /// The read-ahead buffer, which starts at file offset `read_ahead_offset`.
    read_ahead: Vec<u8>,
    read_ahead_offset: u64,
    read_ahead_bytes: usize,
    /// The file offset of the next block.
    position: u64,
    /// Running totals, which are compared with the index at the end of the run.
    blocks: u32,
    records: u64,
    decoded_bytes: u64,
    block: Vec<u8>,
    block_records: u32,
    block_offset: usize,
    key: (usize, usize),
    value_end: usize,
}

/// The minimum read-ahead size. Larger buffers are faster, but smaller ones allow a higher fan-in.
const READ_AHEAD_BYTES_MIN: usize = BLOCK_BYTES + 8192;

impl<'a> RunReader<'a> {
    /// Creates a reader for a run of `bucket`, with about `ahead_bytes` of read-ahead.
    pub fn new(
        fetch: &'a dyn Fetch,
        file: &FileIdentity,
        bucket: u32,
        run: Run,
        ahead_bytes: usize,
    ) -> RunReader<'a> {
        RunReader {
            fetch,
            map: file.map,
            seed: file.block_seed(bucket, run.offset),
            run,
            read_ahead: Vec::new(),
            read_ahead_offset: run.offset,
            read_ahead_bytes: ahead_bytes.max(READ_AHEAD_BYTES_MIN),
            position: run.offset,
            blocks: 0,
            records: 0,
            decoded_bytes: 0,
            block: Vec::new(),
            block_records: 0,
            block_offset: 0,
            key: (0, 0),
            value_end: 0,
        }
    }

    /// Returns the memory needed to read `run`, in bytes.
    pub fn memory(run: &Run, ahead_bytes: usize) -> u64 {
        run.stored_bytes.min(ahead_bytes.max(READ_AHEAD_BYTES_MIN) as u64)
            + u64::from(run.largest_block)
    }

    /// Advances to the next record. Returns false at the end of the run.
    ///
    /// # Errors
    /// Fails if the run cannot be fetched or is corrupt.
    #[inline]
    pub fn advance(&mut self) -> Result<bool, ShuffleError> {
        if self.block_records == 0 && !self.next_block()? {
            return Ok(false);
        }
        self.block_records -= 1;
        let record = self.block.get(self.block_offset..).unwrap_or_default();
        let parsed = decode_lengths(record).and_then(|(key, value, prefix)| {
            let key_start = self.block_offset + prefix;
            let key_end = key_start.checked_add(key)?;
            let value_end = key_end.checked_add(value)?;
            (value_end <= self.block.len()).then_some((key_start, key_end, value_end))
        });
        let Some((key_start, key_end, value_end)) = parsed else {
            return Err(self.corruption("a record does not fit in its block"));
        };
        self.key = (key_start, key_end);
        self.value_end = value_end;
        self.block_offset = value_end;
        if self.block_records == 0 && self.block_offset != self.block.len() {
            return Err(self.corruption("a block has bytes after its last record"));
        }
        Ok(true)
    }

    /// Returns the current record's key.
    #[inline]
    pub fn key(&self) -> &[u8] {
        self.block.get(self.key.0..self.key.1).unwrap_or_default()
    }

    /// Returns the current record's value.
    #[inline]
    pub fn value(&self) -> &[u8] {
        self.block.get(self.key.1..self.value_end).unwrap_or_default()
    }

    fn corruption(&self, reason: &str) -> ShuffleError {
        ShuffleError::Damaged { map: self.map, offset: self.position, what: reason.into() }
    }

    /// Loads and verifies the next block. Returns false at the end of the run.
    fn next_block(&mut self) -> Result<bool, ShuffleError> {
        let end = self.run.offset.saturating_add(self.run.stored_bytes);
        if self.position == end {
            let read = (self.blocks, self.records, self.decoded_bytes);
            if read != (self.run.blocks, self.run.records, self.run.decoded_bytes) {
                return Err(self.corruption("run length does not match the index"));
            }
            // Free the buffers, since the merge continues with other runs.
            self.read_ahead = Vec::new();
            self.block = Vec::new();
            return Ok(false);
        }
        let remaining = usize::try_from(end - self.position).unwrap_or(usize::MAX);
        if remaining < BLOCK_HEADER_BYTES {
            return Err(self.corruption("the run ends within a block"));
        }
        let at = self.fill_read_ahead(BLOCK_HEADER_BYTES, remaining)?;
        let mut header = [0; BLOCK_HEADER_BYTES];
        header
            .copy_from_slice(self.read_ahead.get(at..at + BLOCK_HEADER_BYTES).unwrap_or(&[0; 20]));
        let field = |at| u32_at(&header, at).unwrap_or_default();
        let [crc, stored, decoded, records, method] = [0, 4, 8, 12, 16].map(field);
        let length = stored as usize;
        // The header is not verified yet, so bound allocations by the index.
        if length > remaining - BLOCK_HEADER_BYTES
            || stored > decoded
            || decoded > self.run.largest_block
        {
            return Err(self.corruption("invalid block length"));
        }
        let seed = crc32c_append(self.seed, &self.blocks.to_le_bytes());
        let seed = crc32c_append(seed, header.get(4..).unwrap_or_default());
        if method == STORED && length + BLOCK_HEADER_BYTES > self.read_ahead_bytes {
            // Read a large uncompressed block directly, bypassing the read-ahead buffer.
            self.block.clear();
            self.block.shrink_to(length);
            self.block.reserve_exact(length);
            self.block.resize(length, 0);
            let offset = self.position + BLOCK_HEADER_BYTES as u64;
            self.fetch.read(self.map, offset, &mut self.block)?;
            if crc32c_append(seed, &self.block) != crc {
                return Err(self.corruption("block CRC mismatch"));
            }
        } else {
            let at =
                self.fill_read_ahead(BLOCK_HEADER_BYTES + length, remaining)? + BLOCK_HEADER_BYTES;
            let bytes = self.read_ahead.get(at..at + length).unwrap_or_default();
            if crc32c_append(seed, bytes) != crc {
                return Err(self.corruption("block CRC mismatch"));
            }
            self.block.resize(decoded as usize, 0);
            let written = match method {
                STORED if stored == decoded => {
                    self.block.copy_from_slice(bytes);
                    Some(length)
                }
                LZ4 => lz4_flex::block::decompress_into(bytes, &mut self.block).ok(),
                _ => None,
            };
            if written != Some(decoded as usize) {
                return Err(self.corruption("a block cannot be decoded"));
            }
        }
        if records == 0 || self.block.len() != decoded as usize {
            return Err(self.corruption("block does not match its header"));
        }
        self.position += (BLOCK_HEADER_BYTES + length) as u64;
        self.blocks += 1;
        self.records += u64::from(records);
        self.decoded_bytes += u64::from(decoded);
        self.block_records = records;
        self.block_offset = 0;
        Ok(true)
    }

    /// Buffers at least `needed` bytes from `position` on, and returns their offset in `ahead`.
    fn fill_read_ahead(&mut self, needed: usize, remaining: usize) -> Result<usize, ShuffleError> {
        let offset = usize::try_from(self.position - self.read_ahead_offset).unwrap_or(usize::MAX);
        if offset.checked_add(needed).is_some_and(|end| end <= self.read_ahead.len()) {
            return Ok(offset);
        }
        // Move the unread bytes to the front.
        if offset < self.read_ahead.len() {
            self.read_ahead.drain(..offset);
        } else {
            self.read_ahead.clear();
        }
        self.read_ahead_offset = self.position;
        let buffered = self.read_ahead.len();
        let target = remaining.min(self.read_ahead_bytes).max(needed);
        self.read_ahead.reserve_exact(target - buffered);
        self.read_ahead.resize(target, 0);
        let buf = self.read_ahead.get_mut(buffered..).unwrap_or_default();
        self.fetch.read(self.map, self.position + buffered as u64, buf)?;
        Ok(0)
    }
}

/// Decodes a record's header into the key length, the value length and the header's size.
#[inline]
pub(crate) fn decode_lengths(record: &[u8]) -> Option<(usize, usize, usize)> {
    // Fast path: both lengths are single-byte varints.
    if let [key @ 0..=127, value @ 0..=127, ..] = record {
        return Some((usize::from(*key), usize::from(*value), 2));
    }
    let (key, first) = decode_varint(record)?;
    let (value, second) = decode_varint(record.get(first..)?)?;
    Some((key as usize, value as usize, first + second))
}

fn decode_varint(bytes: &[u8]) -> Option<(u32, usize)> {
    let mut number = 0_u64;
    for (index, byte) in bytes.iter().take(5).enumerate() {
        number |= u64::from(byte & 0x7f) << (7 * index);
        if *byte < 0x80 {
            return Some((u32::try_from(number).ok()?, index + 1));
        }
    }
    None
}
