//! Keyspace hit and miss counters.

use std::cell::Cell;

use kontiki_commands::Record;

/// Key lookups since the machine was opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LookupCounts {
    /// Lookups that found the key.
    pub hits: u64,
    /// Lookups that did not find the key.
    pub misses: u64,
}

/// Lookup counters that can be updated through a shared reference, and thus by reads.
#[derive(Debug, Default)]
pub(crate) struct Lookups(Cell<LookupCounts>);

impl Lookups {
    /// Counts a lookup as a hit or a miss, and passes its result through.
    pub(crate) fn count(&self, record: Option<Record>) -> Option<Record> {
        self.add(record.is_some().into(), record.is_none().into());
        record
    }

    pub(crate) fn add(&self, hits: u64, misses: u64) {
        let counts = self.0.get();
        self.0.set(LookupCounts { hits: counts.hits + hits, misses: counts.misses + misses });
    }

    pub(crate) fn counts(&self) -> LookupCounts {
        self.0.get()
    }

    /// Restores earlier counts, for a read that will be retried.
    pub(crate) fn undo(&self, before: LookupCounts) {
        self.0.set(before);
    }
}
