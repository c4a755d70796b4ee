//! A reducer's copy of its partition: in memory while that lasts, and otherwise in one local file.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use super::{Bucket, Fetch, ShuffleError};

/// The space for copies, which concurrent calls share.
pub(crate) struct Spool {
    file: File,
    file_bytes: AtomicU64,
    free_memory: AtomicU64,
}

/// The copy of one bucket's concatenated runs.
pub(crate) struct SpoolSegment {
    pub(crate) bucket: Bucket,
    storage: SpoolStorage,
}

enum SpoolStorage {
    Memory(Vec<u8>),
    File { start: u64, end: u64 },
}

impl Spool {
    /// Creates a spool. Its file is unlinked, so it outlives neither the attempt nor the process.
    pub(crate) fn create(path: &Path, memory_bytes: u64) -> io::Result<Self> {
        path.parent().map_or(Ok(()), fs::create_dir_all)?;
        let file = File::options().read(true).write(true).create(true).truncate(true).open(path)?;
        fs::remove_file(path)?;
        Ok(Self { file, file_bytes: AtomicU64::new(0), free_memory: AtomicU64::new(memory_bytes) })
    }

    /// Reserves the space for a bucket.
    pub(crate) fn allocate(&self, bucket: Bucket) -> SpoolSegment {
        let bytes = bucket.stored_bytes();
        let storage = if self
            .free_memory
            .try_update(Relaxed, Relaxed, |free| free.checked_sub(bytes))
            .is_ok()
        {
            SpoolStorage::Memory(Vec::with_capacity(bytes as usize))
        } else {
            let start = self.file_bytes.fetch_add(bytes, Relaxed);
            SpoolStorage::File { start, end: start }
        };
        SpoolSegment { bucket, storage }
    }

    /// Appends to a segment. The data must not exceed its bucket.
    pub(crate) fn append(&self, segment: &mut SpoolSegment, data: &[u8]) -> io::Result<()> {
        match &mut segment.storage {
            SpoolStorage::Memory(bytes) => bytes.extend_from_slice(data),
            SpoolStorage::File { end, .. } => {
                self.file.write_all_at(data, *end)?;
                *end += data.len() as u64;
            }
        }
        Ok(())
    }
}

/// A complete copy, which is read with the offsets of the original files.
pub(crate) struct SpooledPartition {
    pub(crate) spool: Arc<Spool>,
    pub(crate) segments: BTreeMap<u32, SpoolSegment>,
}

fn not_copied(map: u32) -> ShuffleError {
    ShuffleError::Lost { map, reason: "it was not copied".into() }
}

impl Fetch for SpooledPartition {
    fn bucket(&self, map: u32, bucket: u32) -> Result<Bucket, ShuffleError> {
        let copied = self.segments.get(&map).map(|segment| &segment.bucket);
        copied.filter(|it| it.bucket == bucket).cloned().ok_or_else(|| not_copied(map))
    }

    fn read(&self, map: u32, offset: u64, buf: &mut [u8]) -> Result<(), ShuffleError> {
        let SpoolSegment { bucket, storage } =
            self.segments.get(&map).ok_or_else(|| not_copied(map))?;
        let position: u64 = bucket
            .runs
            .iter()
            .map(|run| offset.saturating_sub(run.offset).min(run.stored_bytes))
            .sum();
        match storage {
            SpoolStorage::Memory(bytes) => {
                let range = bytes.get(position as usize..position as usize + buf.len());
                range.map(|range| buf.copy_from_slice(range)).ok_or_else(|| not_copied(map))
            }
            SpoolStorage::File { start, .. } => {
                let result = self.spool.file.read_exact_at(buf, start + position);
                result.map_err(|error| ShuffleError::Lost { map, reason: error.to_string() })
            }
        }
    }
}
