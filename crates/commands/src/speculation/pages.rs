//! On-demand loading of a large collection's pages during a speculative execution.
//!
//! Entries are applied concurrently and may replace pages, so every fetch names the version that
//! the trunk was read at. If the key has changed, the command is cancelled by unwinding, as salsa
//! cancels a query. Page loads happen deep inside infallible collection methods, and a command that
//! continued without its page would compute on a tree that violates its invariants.

use std::collections::BTreeMap;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use kontiki_types::GroupId;
use kontiki_values::BadBytes;
use kontiki_values::collection::pages::PageLoader;

use super::Groups;
use crate::command::txn::fetch::{Fetch, Fetched};

/// The number of fetches that load a single page. A command on a few elements needs no more.
const SINGLE_FETCHES: u32 = 16;

/// The base-2 logarithm of the most pages per fetch.
const READAHEAD_BITS_MAX: u32 = 9;

/// The loader of one collection's pages.
pub(super) struct FetchedPages {
    pub(super) groups: Arc<dyn Groups>,
    pub(super) group: GroupId,
    pub(super) key: Bytes,
    pub(super) version: u64,
    pub(super) readahead: Mutex<Readahead>,
}

/// The pages that were fetched before they were needed.
#[derive(Default)]
pub(super) struct Readahead {
    pages: BTreeMap<u64, Bytes>,
    fetches: u32,
}

impl PageLoader for FetchedPages {
    fn page(&self, number: u64) -> Option<Bytes> {
        let mut readahead = self.readahead.lock().unwrap_or_else(PoisonError::into_inner);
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
                readahead.pages.extend(pages);
                if is_changed || readahead.pages.contains_key(&number) {
                    break;
                }
            }
        }
        let page = readahead.pages.remove(&number);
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
