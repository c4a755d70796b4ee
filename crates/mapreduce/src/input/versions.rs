//! The versions of the objects that a planner has read, to which it then holds itself and the tasks.
//!
//! A plan depends on an object's content: its format, its columns and its row boundaries. The planner
//! opens it once for each, through functions that take only its name. So the record is process-wide.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, PoisonError, Weak};

use kontiki_objects::replaced;

/// The checksum of each object's ETag, by URL.
type PinnedVersions = Mutex<BTreeMap<Vec<u8>, u32>>;

static RECORDS: Mutex<Vec<Weak<PinnedVersions>>> = Mutex::new(Vec::new());

/// A guard. While it exists, an input object that has changed since its first read cannot be opened.
#[derive(Debug)]
pub struct PinnedObjects {
    _record: Arc<PinnedVersions>,
}

impl PinnedObjects {
    /// Starts to record the objects that this process opens.
    pub fn begin() -> Self {
        let record = Arc::default();
        let mut records = RECORDS.lock().unwrap_or_else(PoisonError::into_inner);
        records.retain(|record| record.strong_count() > 0);
        records.push(Arc::downgrade(&record));
        Self { _record: record }
    }
}

fn records() -> Vec<Arc<PinnedVersions>> {
    RECORDS
        .lock()
        .unwrap_or_else(PoisonError::into_inner)
        .iter()
        .filter_map(Weak::upgrade)
        .collect()
}

/// Records the version of an object that is being opened. Fails if it had another.
pub(super) fn pin(name: &[u8], version: u32) -> io::Result<()> {
    for record in records() {
        let mut versions = record.lock().unwrap_or_else(PoisonError::into_inner);
        if *versions.entry(name.to_vec()).or_insert(version) != version {
            return Err(replaced());
        }
    }
    Ok(())
}

/// Returns the version of an object that has been opened.
pub(super) fn pinned(name: &[u8]) -> Option<u32> {
    let find = |record: &Arc<PinnedVersions>| {
        record.lock().unwrap_or_else(PoisonError::into_inner).get(name).copied()
    };
    records().iter().find_map(find)
}
