//! Execution of items on threads of this process.
//!
//! Threads cannot fail independently, so they need neither leases nor waves. Each takes the next
//! item from the list when it is free.

use std::fs;
use std::io;
use std::path::Path;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Mutex, OnceLock, PoisonError};
use std::thread;

use kontiki_platform::directories::sync_directory;

use super::manifest::Item;
use super::wave::{EachJob, FAILED_COUNTER, Wave, output_name};
use crate::error::TaskError;
use crate::input::MapTask;
use crate::local::Progress;
use crate::streaming::COUNTER_GROUP;
use crate::task::{Attempt, MEMORY_BYTES_MIN, Monitor};

struct CancelFlag<'a>(&'a AtomicBool);

impl Monitor for CancelFlag<'_> {
    fn advanced(&self, _: u64) {}

    fn is_cancelled(&self) -> bool {
        self.0.load(Relaxed)
    }
}

impl EachJob {
    /// Runs `items` on `threads` threads, and counts them in `progress.maps_done`. Starts no more
    /// once `failures_max` of them have failed, which is not an error. Temporary files go to the
    /// directory of the lease file, which must be on the file system of `output`.
    ///
    /// # Errors
    /// Fails on an I/O error or if `progress` is cancelled, after the running items have ended.
    pub fn run_on_threads(
        &self,
        items: &mut (dyn Iterator<Item = io::Result<Item>> + Send),
        output: &Path,
        threads: u32,
        failures_max: u64,
        progress: &Progress,
    ) -> io::Result<()> {
        let wave = Wave::local(self)?;
        let (items, failures, first_error) =
            (Mutex::new(items), AtomicU64::new(0), OnceLock::new());
        let run_item = |item: Item| {
            let attempt = Attempt {
                job: 0,
                attempt: item.number,
                reduces: 0,
                memory_bytes: MEMORY_BYTES_MIN,
                work_dir: self.lease_file.with_file_name(""),
                skip: Vec::new(),
            };
            let task = MapTask { number: 0, parts: Vec::new() };
            let result = wave.run_item(&item, &task, &attempt, &CancelFlag(&progress.cancelled))?;
            let path = output.join(output_name(item.number, &result));
            fs::rename(&result.file, &path)
                .map_err(|source| TaskError::files("commit", &path, source))?;
            failures.fetch_add(
                result.counters.get(COUNTER_GROUP, FAILED_COUNTER).unsigned_abs(),
                Relaxed,
            );
            progress.maps_done.fetch_add(1, Relaxed);
            Ok::<(), TaskError>(())
        };
        let next_item = || items.lock().unwrap_or_else(PoisonError::into_inner).next();
        let work = || {
            while first_error.get().is_none()
                && failures.load(Relaxed) < failures_max
                && let Some(item) = next_item()
            {
                if let Err(error) = item.and_then(|item| run_item(item).map_err(io::Error::other)) {
                    first_error.get_or_init(|| error);
                }
            }
        };
        thread::scope(|scope| {
            for _ in 0..threads {
                scope.spawn(work);
            }
        });
        // One directory sync covers all outputs, each of which was synced before its rename.
        let synced = sync_directory(output);
        first_error.into_inner().map_or(synced, Err)
    }
}
