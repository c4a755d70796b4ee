//! Atomic replacement of single tables in a tree.
//!
//! `lsm-tree` takes no compaction strategies from other crates, and none of its own rewrites a
//! chosen table. So the new version is assembled run by run in a scratch tree, which shares the
//! table handles and owns no table file. The real tree then adopts that version with one manifest
//! write. A crash leaves either the old tables or the new ones.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use lsm_tree::compaction::MoveDown;
use lsm_tree::{AbstractTree, AnyTree, Config, SeqNo, SequenceNumberCounter, Table, TableId};

use super::orphans::remove_scratch;
use super::tables::Tree;
use crate::engine::layout::{SCRATCH_DIR, manifest_path};

/// The successor of each replaced table, if it has one. Below level 0, it lies within that table's
/// key range.
pub(super) type Replacements = BTreeMap<TableId, Option<Table>>;

impl Tree {
    /// Durably replaces tables, keeping their positions. No compaction may run concurrently.
    pub(super) fn replace_tables(
        &self,
        tree: &AnyTree,
        replacements: &Replacements,
    ) -> lsm_tree::Result<()> {
        let scratch = self.create_scratch(tree);
        let result = scratch.and_then(|scratch| self.switch_version(tree, &scratch, replacements));
        // The next replacement and the next startup retry this.
        let _ = remove_scratch(&self.path);
        result
    }

    fn create_scratch(&self, tree: &AnyTree) -> lsm_tree::Result<AnyTree> {
        // Creating it must not recreate the directory of a removed tree.
        let is_gone = self.presence.lock();
        if *is_gone {
            return Err(io::Error::from(io::ErrorKind::NotFound).into());
        }
        remove_scratch(&self.path)?;
        let counter = SequenceNumberCounter::default;
        Config::new(self.path.join(SCRATCH_DIR), counter(), counter())
            .use_cache(Arc::clone(&tree.tree_config().cache))
            .open()
    }

    fn switch_version(
        &self,
        tree: &AnyTree,
        scratch: &AnyTree,
        replacements: &Replacements,
    ) -> lsm_tree::Result<()> {
        // A flush that finished in the meantime would be missing from the new version.
        let _guard = tree.get_flush_lock();
        let (old, previous) =
            (tree.current_version(), tree.get_version_history_lock().latest_version());
        // Continue from the tree's version number, which names its manifest.
        scratch.get_version_history_lock().append_version(previous.clone());
        scratch.clear()?;
        let successor = |table: &Table| {
            replacements.get(&table.id()).cloned().unwrap_or_else(|| Some(table.clone()))
        };
        let successors = |run: &[Table]| run.iter().filter_map(successor).collect::<Vec<_>>();
        for number in (1..tree.tree_config().level_count).rev() {
            for run in old.level(number.into()).into_iter().flat_map(|level| level.iter().rev()) {
                add_tables(scratch, &successors(run))?;
                // This also deletes the earlier manifests of the scratch tree.
                scratch.compact(Arc::new(MoveDown(0, number)), SeqNo::MAX)?;
            }
        }
        // Level 0 may have hundreds of runs, and each call syncs a manifest. If the level is not
        // empty, `lsm-tree` itself sorts tables that are listed newest first into runs.
        let level_0: Vec<Table> = old.l0().iter().flat_map(|run| successors(run)).collect();
        if let Some((oldest, newer)) = level_0.split_last() {
            add_tables(scratch, std::slice::from_ref(oldest))?;
            add_tables(scratch, newer)?;
        }

        // Adopt the version, and persist it with an empty edit.
        let staged = scratch.get_version_history_lock().latest_version();
        tree.get_version_history_lock().replace_latest_version(staged);
        if let Err(error) = add_tables(tree, &[]) {
            tree.get_version_history_lock().replace_latest_version(previous);
            return Err(error);
        }
        // The files are deleted when their last readers are done.
        for table in old.iter_tables().filter(|table| replacements.contains_key(&table.id())) {
            table.is_deleted.store(true, Ordering::Release);
        }
        // The old version has left the history, so only a startup would delete its manifest.
        let _ = fs::remove_file(manifest_path(&self.path, old.id()));
        Ok(())
    }
}

/// Adds tables at the top of level 0, and writes a manifest.
fn add_tables(tree: &AnyTree, tables: &[Table]) -> lsm_tree::Result<()> {
    tree.register_tables(tables, None, None, &[], 0)
}
