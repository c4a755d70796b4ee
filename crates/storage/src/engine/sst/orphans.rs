//! Cleanup of orphaned tables, which no manifest references.
//!
//! `lsm-tree` leaves the output of a failed flush or compaction on disk until the next startup. On
//! a full disk, those files would consume any space that is freed. They are therefore removed as
//! soon as no writer is active on the tree. Until then, an orphan cannot be distinguished from a
//! table that is being written.
//!
//! An operation can also fail after switching to its new manifest, if the switch cannot be synced.
//! The tree then continues with the previous manifest, and would overwrite the current one with its
//! next. So `CURRENT` is first reset to the manifest that the tree is using.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::Path;
use std::sync::{Mutex, MutexGuard, PoisonError};

use kontiki_types::CollectBTree;
use lsm_tree::{AbstractTree, AnyTree, TableId};

use crate::engine::layout::{CURRENT, SCRATCH_DIR, TABLES_DIR, manifest_path, table_path};
use crate::engine::manifest::set_current;

/// The flushes and compactions in progress on a tree.
#[derive(Default)]
pub(crate) struct TableWriters(Mutex<WriterState>);

#[derive(Default)]
struct WriterState {
    in_progress: usize,
    /// Whether an operation has failed since the last cleanup.
    has_failed: bool,
    /// The first table id allocated since the tree was last idle.
    first_id: TableId,
    /// The tables since `first_id` that were published to readers.
    published: BTreeSet<TableId>,
}

impl TableWriters {
    fn state(&self) -> MutexGuard<'_, WriterState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Registers the start of a flush or compaction.
    ///
    /// # Errors
    /// Fails if the manifest pointer still cannot be repaired after an earlier failure. No tables
    /// may be written in that case.
    pub(crate) fn begin(&self, tree: &AnyTree, path: &Path) -> io::Result<()> {
        let mut state = self.state();
        if state.in_progress == 0 {
            if state.has_failed {
                reset_current(tree, path)?;
            } else {
                state.first_id = tree.next_table_id();
                state.published.clear();
            }
        }
        state.in_progress += 1;
        Ok(())
    }

    /// Records tables that were published to readers, and must be kept.
    pub(crate) fn mark_published(&self, tables: impl Iterator<Item = TableId>) {
        let mut state = self.state();
        let first = state.first_id;
        state.published.extend(tables.filter(|table| *table >= first));
    }

    /// Registers the end of an operation. Removes orphans if it was the last active one.
    pub(crate) fn end(&self, tree: &AnyTree, path: &Path, has_failed: bool) {
        let mut state = self.state();
        state.in_progress -= 1;
        state.has_failed |= has_failed;
        if state.in_progress == 0 && state.has_failed {
            // A failed cleanup is retried by the next operation, and at startup.
            let result = reset_current(tree, path).and_then(|()| state.remove_orphans(tree, path));
            state.has_failed = result.is_err();
        }
    }
}

impl WriterState {
    fn remove_orphans(&self, tree: &AnyTree, path: &Path) -> io::Result<()> {
        let version = tree.current_version();
        let live: BTreeSet<TableId> = version.iter_tables().map(|table| table.id()).collect_btree();
        for entry in fs::read_dir(path.join(TABLES_DIR))? {
            let name = entry?.file_name();
            let Some(id) = name.to_str().and_then(|name| name.parse().ok()) else { continue };
            if id >= self.first_id && !self.published.contains(&id) && !live.contains(&id) {
                fs::remove_file(table_path(path, id))?;
            }
        }
        Ok(())
    }
}

/// Points `CURRENT` at the manifest that the tree is using. No manifest may be written
/// concurrently.
fn reset_current(tree: &AnyTree, path: &Path) -> io::Result<()> {
    let version = tree.current_version().id();
    let pointer = match fs::read(path.join(CURRENT)) {
        Ok(pointer) => pointer,
        // The state was removed concurrently.
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(error),
    };
    if pointer.starts_with(&version.to_le_bytes()) {
        return Ok(());
    }
    set_current(path, version, &fs::read(manifest_path(path, version))?)
}

/// Removes leftover temporary files. The tree must not be open.
pub(crate) fn remove_temporary(tree: &Path) -> io::Result<()> {
    for entry in fs::read_dir(tree)? {
        let name = entry?.file_name();
        let is_temporary =
            name.to_str().is_some_and(|name| name.starts_with(".tmp") || name.ends_with(".new"));
        if is_temporary {
            fs::remove_file(tree.join(name))?;
        }
    }
    remove_scratch(tree)
}

/// Removes a tree's scratch directory, if it has one.
pub(super) fn remove_scratch(tree: &Path) -> io::Result<()> {
    match fs::remove_dir_all(tree.join(SCRATCH_DIR)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}
