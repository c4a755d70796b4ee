//! The limit on a tree's level 0 runs.
//!
//! Every flush adds a run, and a manifest holds at most [`RUNS_MAX`]. Regular compactions keep the
//! number far below that, but need more room than a full disk has. So a flush that finds
//! [`MERGE_FROM_RUNS`] first merges the adjacent runs that are smallest together, which on a full
//! disk are tiny. If even that fails, the flush at the limit is refused.
//!
//! The same merge repairs a tree that an earlier release has taken past the limit.

use std::fs;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use kontiki_wal::disk::{Disk, RealDisk};
use lsm_tree::merge::Merger;
use lsm_tree::{AbstractTree, Cache, Checksum, InternalValue, Table, TableId};

use super::purge::PURGE_BYTES;
use super::table_writer;
use super::tables::{Tables, Tree};
use super::version_edit::Replacements;
use crate::engine::Compacted;
use crate::engine::layout::{TABLES_DIR, table_path};
use crate::engine::manifest::{Manifest, RUNS_MAX, Run, TableEntry};

/// The number of runs from which a flush merges some. Write stalls prevent it unless compactions
/// lack space.
pub(crate) const MERGE_FROM_RUNS: usize = 48;
/// The most runs in one merge, which opens all their tables.
const MERGED_RUNS_MAX: usize = 32;

impl Tree {
    /// Merges some adjacent runs of level 0 into one table. No other compaction may run
    /// concurrently.
    ///
    /// # Errors
    /// Returns [`io::ErrorKind::StorageFull`] if no two adjacent runs fit on the disk.
    pub(crate) fn merge_small_runs(&self, tables: &Tables) -> lsm_tree::Result<Compacted> {
        let (tree, room) = (&tables.tree, table_writer::room(self.free_bytes()));
        let version = tree.current_version();
        let runs: Vec<&[Table]> = version.l0().iter().map(|run| &run[..]).collect();
        if runs.len() < MERGE_FROM_RUNS {
            return Ok(Compacted::Nothing);
        }
        let size = |run: &&[Table]| run.iter().map(|table| table.metadata.file_size).sum();
        let inputs = runs[choose_runs(&runs.iter().map(size).collect::<Vec<_>>(), room)?].concat();
        let id = tree.get_next_table_id();
        let checksum = self.merge_tables(&inputs, id, room)?;
        let mut replacements: Replacements = inputs.iter().map(|it| (it.id(), None)).collect();
        replacements.insert(inputs[0].id(), Some(self.open_table(tree, id, checksum)?));
        self.replace_tables(tree, &replacements)?;
        Ok(Compacted::Merged)
    }

    /// Opens an existing tree, given its current manifest. If that has more runs than `lsm-tree` can
    /// read, some are merged first. Each merge is atomic and frees its inputs, so the repair needs
    /// little space, and resumes after a crash.
    ///
    /// # Errors
    /// Returns I/O errors.
    pub(crate) fn repair_and_open(&self, mut manifest: Manifest) -> lsm_tree::Result<()> {
        if manifest.level_0.len() > RUNS_MAX {
            self.repair(&mut manifest)?;
        }
        self.open()
    }

    fn repair(&self, manifest: &mut Manifest) -> lsm_tree::Result<()> {
        let path = |table: &TableEntry| table_path(&self.path, table.id);
        let size = |run: &Run| -> io::Result<u64> {
            run.iter().map(|table| Ok(fs::metadata(path(table))?.len())).sum()
        };
        let mut sizes = manifest.level_0.iter().map(size).collect::<io::Result<Vec<_>>>()?;
        // An interrupted flush or repair may have left tables that the manifest lacks.
        let names = RealDisk.list(&self.path.join(TABLES_DIR))?;
        let mut id = names.iter().filter_map(|name| name.parse().ok()).max().unwrap_or(0);
        let cache = Arc::new(Cache::with_capacity_bytes(0));
        let open = |table: &TableEntry| {
            let (checksum, cache) = (Checksum::from_raw(table.checksum), Arc::clone(&cache));
            Table::recover(path(table), checksum, table.seqno, 0, cache, None, false, false)
        };
        while manifest.level_0.len() > RUNS_MAX {
            let room = table_writer::room(self.free_bytes());
            let chosen = choose_runs(&sizes, room)?;
            let entries = manifest.level_0[chosen.clone()].concat();
            let inputs = entries.iter().map(open).collect::<lsm_tree::Result<Vec<_>>>()?;
            id += 1;
            let checksum = self.merge_tables(&inputs, id, room)?.into_u128();
            let merged = vec![TableEntry { id, checksum, seqno: 0 }];
            sizes.splice(chosen.clone(), [size(&merged)?]);
            manifest.level_0.splice(chosen, [merged]);
            manifest.write_next(&self.path)?;
            entries.iter().try_for_each(|table| fs::remove_file(path(table)))?;
        }
        Ok(())
    }

    /// Writes the newest entry of each key in `inputs` to the table `id`. Tombstones stay, since
    /// older tables may have their rows. Open views read their own tables.
    fn merge_tables(&self, inputs: &[Table], id: TableId, room: u64) -> lsm_tree::Result<Checksum> {
        let scans = inputs.iter().map(Table::scan).collect::<lsm_tree::Result<Vec<_>>>()?;
        let mut last_key = None;
        let is_newest = |entry: &lsm_tree::Result<InternalValue>| {
            let Ok(InternalValue { key, .. }) = entry else { return true };
            last_key.replace(key.user_key.clone()).as_ref() != Some(&key.user_key)
        };
        let entries = Merger::new(scans).filter(is_newest);
        // No table is empty.
        self.write_table(id, &inputs[0], entries, room)?.ok_or(lsm_tree::Error::Unrecoverable)
    }
}

/// Chooses as many adjacent runs as fit into `room` and into a table that can still be purged, or
/// else the smallest pair.
fn choose_runs(sizes: &[u64], room: u64) -> io::Result<Range<usize>> {
    let mut count = MERGED_RUNS_MAX;
    loop {
        let totals = sizes.windows(count).map(|runs| runs.iter().sum::<u64>());
        let (bytes, first) = totals.zip(0..).min().unwrap_or((u64::MAX, 0));
        if bytes <= room && (bytes <= PURGE_BYTES || count == 2) {
            return Ok(first..first + count);
        }
        if count == 2 {
            let text = format!(
                "no space left to merge {} sorted runs: {bytes} bytes must be copied first",
                sizes.len()
            );
            return Err(io::Error::new(io::ErrorKind::StorageFull, text));
        }
        count /= 2;
    }
}
