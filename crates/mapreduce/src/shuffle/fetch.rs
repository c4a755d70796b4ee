//! Access to map output for reducers, from local files or from a remote worker.

use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, PoisonError};

use super::{Bucket, ShuffleError, ShuffleFile};

/// A source of map output. Implementations need not verify blocks, because the reader does.
pub trait Fetch: Send + Sync {
    /// Returns the runs of `bucket` in the output of map task `map`.
    ///
    /// # Errors
    /// Fails if the output is lost or its index is corrupt.
    fn bucket(&self, map: u32, bucket: u32) -> Result<Bucket, ShuffleError>;

    /// Fills `buf` with the bytes at `offset` in the output of map task `map`.
    ///
    /// # Errors
    /// Fails if the whole range cannot be read.
    fn read(&self, map: u32, offset: u64, buf: &mut [u8]) -> Result<(), ShuffleError>;
}

/// The number of files that all [`LocalFetch`]es together keep open, well below the usual
/// per-process limit of 1024. Each may keep one file beyond it.
const OPEN_FILES_MAX: usize = 256;

static OPEN_FILES: AtomicUsize = AtomicUsize::new(0);

/// Map output in local files, indexed by map task number.
pub struct LocalFetch {
    paths: Vec<PathBuf>,
    open: Mutex<VecDeque<(u32, Arc<ShuffleFile>)>>,
}

impl LocalFetch {
    /// Creates a source in which `paths[X]` is the output of map task X.
    pub fn new(paths: Vec<PathBuf>) -> LocalFetch {
        LocalFetch { paths, open: Mutex::new(VecDeque::new()) }
    }

    fn file(&self, map: u32) -> Result<Arc<ShuffleFile>, ShuffleError> {
        let mut open = self.open.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, file)) = open.iter().find(|(number, _)| *number == map) {
            return Ok(Arc::clone(file));
        }
        let path = self.paths.get(map as usize);
        let lost = || ShuffleError::Lost { map, reason: "no known location".into() };
        let file = Arc::new(ShuffleFile::open(path.ok_or_else(lost)?, map)?);
        if OPEN_FILES.fetch_add(1, Relaxed) >= OPEN_FILES_MAX && open.pop_front().is_some() {
            OPEN_FILES.fetch_sub(1, Relaxed);
        }
        open.push_back((map, Arc::clone(&file)));
        Ok(file)
    }
}

impl Drop for LocalFetch {
    fn drop(&mut self) {
        let open = self.open.get_mut().unwrap_or_else(PoisonError::into_inner);
        OPEN_FILES.fetch_sub(open.len(), Relaxed);
    }
}

impl Fetch for LocalFetch {
    fn bucket(&self, map: u32, bucket: u32) -> Result<Bucket, ShuffleError> {
        self.file(map)?.bucket(bucket)
    }

    fn read(&self, map: u32, offset: u64, buf: &mut [u8]) -> Result<(), ShuffleError> {
        self.file(map)?.read(offset, buf)
    }
}
