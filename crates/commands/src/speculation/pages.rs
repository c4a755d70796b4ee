//! On-demand loading of a large collection's pages during a speculative execution.
//!
//! Entries are applied concurrently and may replace pages, so every fetch names the version that
//! the root row was read at. If the key has changed, the command is cancelled by unwinding, as salsa
//! cancels a query. Page loads happen deep inside infallible collection methods, and a command that
//! continued without its page would compute on a tree that violates its invariants. A page
//! that exceeds the execution's memory limit cancels its command in the same way.

use std::collections::BTreeMap;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use kontiki_types::GroupId;
use kontiki_values::collection::pages::PageLoader;
use kontiki_values::{BadBytes, Value};

use super::Groups;
use super::working_set::{PageCharge, WorkingSet};
use crate::command::txn::fetch::{Fetch, Fetched};

/// The number of fetches that load a single page. A command on a few elements needs no more,
/// although interior pages have no keys, so that each step of a search descends to a leaf.
const SINGLE_FETCHES: u32 = 64;

/// The base-2 logarithm of the most pages per fetch.
const READAHEAD_BITS_MAX: u32 = 9;

/// The approximate memory of an open collection and its loader, without root row and pages.
const COLLECTION_BYTES: u64 = 512;

/// The loader of one collection's pages.
pub(super) struct FetchedPages {
    pub(super) groups: Arc<dyn Groups>,
    pub(super) group: GroupId,
    pub(super) key: Bytes,
    pub(super) version: u64,
    pub(super) readahead: Mutex<Readahead>,
}

/// The pages that were fetched before they were needed, and the charge for all fetched pages.
pub(super) struct Readahead {
    pages: BTreeMap<u64, Bytes>,
    fetches: u32,
    charge: PageCharge,
    /// The memory that decoding a page adds, in percent of its length.
    overhead_percent: u64,
}

impl Readahead {
    pub(super) fn new(working_set: &Arc<WorkingSet>) -> Self {
        let charge = PageCharge::new(working_set);
        Self { pages: BTreeMap::new(), fetches: 0, charge, overhead_percent: 0 }
    }

    fn insert(&mut self, pages: Vec<(u64, Bytes)>) {
        for (number, page) in pages {
            let bytes = page.len() as u64;
            if self.pages.insert(number, page).is_none() {
                self.charge.add(bytes);
            }
        }
    }

    /// Takes a page to decode it. Returns `None` if it is missing, or if memory is short.
    fn take(&mut self, number: u64) -> Option<Bytes> {
        let page = self.pages.remove(&number)?;
        self.charge.add(page.len() as u64 * self.overhead_percent / 100);
        self.charge.fits().then_some(page)
    }
}

impl FetchedPages {
    fn readahead(&self) -> MutexGuard<'_, Readahead> {
        self.readahead.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Charges the collection that was opened with this loader, and estimates its decoded pages.
    pub(super) fn charge_root_row(&self, root_row: &[u8], value: &Value) {
        let Value::Collection(collection) = value else { return };
        let (bytes, weight) = (collection.bytes() as u64, collection.weight() as u64);
        let mut readahead = self.readahead();
        readahead.charge.add(COLLECTION_BYTES + root_row.len() as u64);
        // The weight allows for half-empty nodes, but those decoded from pages have no spare room.
        readahead.overhead_percent = 50 * weight.saturating_sub(bytes) / bytes.max(1);
    }
}

impl PageLoader for FetchedPages {
    fn page(&self, number: u64) -> Option<Bytes> {
        let mut readahead = self.readahead();
        if !readahead.pages.contains_key(&number) {
            // A command that keeps missing scans the collection, so amortise the round trips.
            readahead.fetches += u32::from(self.groups.is_remote(self.group));
            let bits = readahead.fetches.saturating_sub(SINGLE_FETCHES).min(READAHEAD_BITS_MAX);
            for (first, count) in [(number >> bits << bits, 1 << bits), (number, 1 << bits)] {
                // An aligned range may be cut short before it reaches the page.
                let fetch =
                    Fetch::Pages { key: self.key.clone(), version: self.version, first, count };
                let Some(Fetched::Pages(pages)) = self.groups.fetch(self.group, &fetch) else {
                    break;
                };
                let is_changed = pages.is_empty();
                readahead.insert(pages);
                if is_changed || readahead.pages.contains_key(&number) {
                    break;
                }
            }
        }
        let page = readahead.take(number);
        drop(readahead);
        Some(page.unwrap_or_else(|| cancel()))
    }

    fn report_corruption(&self, _: BadBytes) {
        cancel()
    }
}

/// The payload of a cancellation.
struct Cancelled;

/// Unwinds to the enclosing [`cancellable`], without invoking the panic hook.
fn cancel() -> ! {
    resume_unwind(Box::new(Cancelled))
}

/// Runs `work`. Returns `None` if it has needed a page that could not be loaded.
pub(super) fn cancellable<T>(work: impl FnOnce() -> T) -> Option<T> {
    match catch_unwind(AssertUnwindSafe(work)) {
        Ok(result) => Some(result),
        Err(payload) if payload.is::<Cancelled>() => None,
        Err(payload) => resume_unwind(payload),
    }
}

impl fmt::Debug for FetchedPages {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("FetchedPages").field("key", &self.key).finish_non_exhaustive()
    }
}
