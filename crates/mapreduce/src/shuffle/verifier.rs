//! Verification of a bucket's checksums while it is copied, without decoding its blocks.
//!
//! Corruption that is found here is the holder's, and any that is found later is the reducer's.

use crc32c::crc32c_append;

use super::format::{BLOCK_HEADER_BYTES, u32_at};
use super::{Bucket, ShuffleError};

/// The position in a bucket's concatenated runs.
#[derive(Default)]
pub(crate) struct BucketVerifier {
    run: usize,
    /// The number and the size of the run's verified blocks.
    blocks: u32,
    bytes: u64,
    header: Vec<u8>,
    /// The current block's CRC so far, and the number of its bytes that are still to come.
    body: Option<(u32, usize)>,
}

impl BucketVerifier {
    pub(crate) fn is_complete(&self, bucket: &Bucket) -> bool {
        self.run == bucket.runs.len()
    }

    /// Verifies the bucket's next bytes.
    pub(crate) fn update(&mut self, bucket: &Bucket, mut data: &[u8]) -> Result<(), ShuffleError> {
        while !data.is_empty() {
            // An empty run rejects any excess data.
            let run = bucket.runs.get(self.run).copied().unwrap_or_default();
            let (map, offset) = (bucket.file.map, run.offset + self.bytes);
            let corruption =
                |what: &str| Err(ShuffleError::Damaged { map, offset, what: what.into() });
            self.header.extend_from_slice(take(&mut data, BLOCK_HEADER_BYTES - self.header.len()));
            let fields = self.header.get(4..BLOCK_HEADER_BYTES);
            let length = fields.and_then(|fields| u32_at(fields, 0)).unwrap_or(0) as usize;
            let end = self.bytes + (BLOCK_HEADER_BYTES + length) as u64;
            if end > run.stored_bytes {
                return corruption("invalid block length");
            }
            let Some(fields) = fields else { break };
            let (crc, remaining) = self.body.take().unwrap_or_else(|| {
                let seed = crc32c_append(
                    bucket.file.block_seed(bucket.bucket, run.offset),
                    &self.blocks.to_le_bytes(),
                );
                (crc32c_append(seed, fields), length)
            });
            let body = take(&mut data, remaining);
            let crc = crc32c_append(crc, body);
            if body.len() < remaining {
                self.body = Some((crc, remaining - body.len()));
            } else if u32_at(&self.header, 0) != Some(crc) {
                return corruption("block CRC mismatch");
            } else if end == run.stored_bytes {
                *self = Self { run: self.run + 1, ..Self::default() };
            } else {
                self.header.clear();
                (self.blocks, self.bytes) = (self.blocks + 1, end);
            }
        }
        Ok(())
    }
}

/// Removes and returns up to `bytes` bytes.
fn take<'a>(data: &mut &'a [u8], bytes: usize) -> &'a [u8] {
    data.split_off(..bytes.min(data.len())).unwrap_or_default()
}
