//! Paced writeback and deletion of large files.
//!
//! A large I/O burst delays the log syncs of every node that shares the disk.
//!
//! - A table is written through the page cache and synced when complete. To avoid a single burst, a
//!   helper thread starts writeback while the table grows. With 64 MiB tables, a concurrent sync of
//!   another file took up to 80 ms without this, and 5 ms with it.
//! - A file system mounted with `discard` trims all blocks of a deleted file at once, which took 25
//!   ms in the same measurement. So a deleted table is truncated in steps, through a descriptor
//!   that is still open. The tables of a dropped state may still have readers, so a background
//!   thread unlinks them one at a time instead.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use kontiki_types::CollectBTree;
use kontiki_wal::disk::write_out;
use lsm_tree::{AbstractTree, AnyTree, Table};

use crate::engine::io_pause::IoPause;
use crate::engine::layout::{TABLES_DIR, table_path};

/// Files smaller than this are written and deleted without pacing.
const PACED_BYTES_MIN: u64 = 4 << 20;
/// The helper's polling interval. Compactions write at most a few hundred MiB per second.
const POLL_INTERVAL: Duration = Duration::from_millis(4);
/// The minimum number of bytes per writeback request.
const WRITEBACK_BYTES_MIN: u64 = 1 << 20;
/// The number of bytes truncated per step. Each step is followed by a pause.
const TRUNCATE_STEP_BYTES: u64 = 4 << 20;
const TRUNCATE_PAUSE: Duration = Duration::from_millis(4);

/// Runs `work`, which writes about `bytes` of tables to `tree`, with incremental writeback if that
/// is large.
pub(crate) fn with_writeback<T>(
    tree: &AnyTree,
    path: &Path,
    bytes: u64,
    work: impl FnOnce() -> T,
) -> T {
    if bytes < PACED_BYTES_MIN {
        return work();
    }
    let (is_done, first) = (AtomicBool::new(false), tree.next_table_id());
    thread::scope(|scope| {
        let helper = thread::Builder::new().name("write-out".into());
        let helper = helper.spawn_scoped(scope, || {
            let (mut number, mut offset) = (first, 0);
            while !is_done.load(Ordering::Acquire) {
                thread::park_timeout(POLL_INTERVAL);
                let latest = tree.next_table_id().saturating_sub(1);
                if latest > number {
                    (number, offset) = (latest, 0);
                }
                offset = start_writeback(&table_path(path, number), offset).unwrap_or(offset);
            }
        });
        // If the spawn failed, the work just runs unpaced.
        let _guard = StopGuard(&is_done, helper.as_ref().ok().map(|helper| helper.thread()));
        work()
    })
}

/// A guard that stops the helper, even if the work panics. The scope would otherwise wait forever.
struct StopGuard<'a>(&'a AtomicBool, Option<&'a thread::Thread>);

impl Drop for StopGuard<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Release);
        if let Some(helper) = self.1 {
            helper.unpark();
        }
    }
}

/// Starts writeback of the file from offset `offset`, if enough has accumulated. Returns the new
/// offset.
fn start_writeback(path: &Path, offset: u64) -> io::Result<u64> {
    let file = fs::File::open(path)?;
    let length = file.metadata()?.len();
    if length < offset + WRITEBACK_BYTES_MIN {
        return Ok(offset);
    }
    write_out(&file, offset, length - offset);
    Ok(length)
}

/// Open handles to large tables that a tree no longer references. Must be created before the files
/// are unlinked.
pub(crate) struct ObsoleteFiles(Vec<fs::File>);

impl ObsoleteFiles {
    pub(crate) fn open(tables: &[Table], tree: &AnyTree, path: &Path) -> Self {
        let live: BTreeSet<_> = tree.current_version().iter_tables().map(Table::id).collect_btree();
        let is_obsolete = |table: &&Table| {
            table.metadata.file_size >= PACED_BYTES_MIN && !live.contains(&table.id())
        };
        let open = |table: &Table| {
            fs::OpenOptions::new().write(true).open(table_path(path, table.id())).ok()
        };
        Self(tables.iter().filter(is_obsolete).filter_map(open).collect())
    }

    /// Truncates the files in steps. A file that is still linked has readers, and is skipped.
    pub(crate) fn truncate(self, pause: &IoPause) {
        for file in self.0 {
            let Ok(metadata) = file.metadata() else { continue };
            let mut length = if metadata.nlink() == 0 { metadata.len() } else { 0 };
            while length > TRUNCATE_STEP_BYTES {
                length -= TRUNCATE_STEP_BYTES;
                pause.wait(|| false);
                if file.set_len(length).is_err() {
                    break;
                }
                thread::sleep(TRUNCATE_PAUSE);
            }
        }
    }
}

/// Removes a tree's directory, which startup must no longer recognize as a state. Large tables are
/// removed in the background, or by the next startup.
pub(crate) fn remove_tree(path: PathBuf, pause: Arc<IoPause>) -> io::Result<()> {
    let tables = fs::read_dir(path.join(TABLES_DIR)).into_iter().flatten().flatten();
    let is_large = |table: &fs::DirEntry| {
        table.metadata().is_ok_and(|metadata| metadata.len() >= PACED_BYTES_MIN)
    };
    let large: Vec<PathBuf> = tables.filter(is_large).map(|table| table.path()).collect();
    if large.is_empty() {
        return fs::remove_dir_all(path);
    }
    let fallback_path = path.clone();
    let remove = move || {
        for file in large {
            pause.wait(|| false);
            let _ = fs::remove_file(file);
            thread::sleep(TRUNCATE_PAUSE);
        }
        let _ = fs::remove_dir_all(path);
    };
    match thread::Builder::new().name("remove".into()).spawn(remove) {
        Ok(_) => Ok(()),
        Err(_) => fs::remove_dir_all(fallback_path),
    }
}
