//! The shuffle: one output file per map attempt, and its transfer to the reducers.
//!
//! `docs/internals/formats.md` specifies the format. A file consists of sorted *runs* of blocks,
//! each for one reduce task (its *bucket*), followed by an index. The bucket of map X for reduce Y
//! is named `mr-X-Y`. It occupies one file range per run, and usually has a single run.
//!
//! Every byte that a reader uses is covered by a CRC32C that is seeded with the block's identity. A
//! flipped, missing, zeroed or misplaced byte therefore causes a [`ShuffleError`], never wrong
//! data.

mod fetch;
mod format;
mod index;
mod reader;
mod spool;
mod verifier;
mod writer;

pub use fetch::{Fetch, LocalFetch};
pub use format::{Bucket, FileIdentity, Run, ShuffleFile};
pub use reader::RunReader;
pub(crate) use reader::decode_lengths;
pub(crate) use spool::{Spool, SpoolSegment, SpooledPartition};
pub(crate) use verifier::BucketVerifier;
pub(crate) use writer::put_varint;
pub use writer::{BLOCK_BYTES, ShuffleTotals, ShuffleWriter};

/// An error reading a bucket. The map task that it names must be re-executed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ShuffleError {
    /// The output is missing, or the worker that holds it is unreachable.
    #[error("the output of map {map} is lost: {reason}")]
    Lost {
        /// The map task.
        map: u32,
        /// The underlying error.
        reason: String,
    },
    /// The output is corrupt.
    #[error("the output of map {map} is corrupt at byte {offset}: {what}")]
    Damaged {
        /// The map task.
        map: u32,
        /// The file offset of the corruption.
        offset: u64,
        /// The check that failed.
        what: String,
    },
}

impl ShuffleError {
    /// Returns the map task whose output is lost or corrupt.
    pub fn map(&self) -> u32 {
        match self {
            ShuffleError::Lost { map, .. } | ShuffleError::Damaged { map, .. } => *map,
        }
    }
}

/// Parses a bucket name into its map and reduce task numbers.
pub fn parse_bucket_name(name: &str) -> Option<(u32, u32)> {
    let (map, reduce) = name.strip_prefix("mr-")?.split_once('-')?;
    Some((map.parse().ok()?, reduce.parse().ok()?))
}

#[cfg(test)]
mod tests;
