//! Single-table compaction, which reclaims space when the disk has no room for a merge.
//!
//! A merge keeps all its inputs until all its output is written, and copies deleted rows level by
//! level until they meet their tombstones. A *purge* instead rewrites one table in place, without
//! its [obsolete](Reader::is_obsolete) entries. It needs room only for the rest of that table,
//! whatever the size of the tree, and each step leaves more room for the next. Tombstones become
//! obsolete once the rows that they cover are purged.
//!
//! Samples choose the tables, and exact lookups choose the entries. The tables with the least live
//! data go first. The queue is not persisted: after a restart, new samples find the remaining work.

use std::fs;
use std::io;
use std::sync::PoisonError;

use kontiki_wal::disk::is_full;
use lsm_tree::{AbstractTree, AnyTree, Error, InternalValue, Table};

use super::reader::Reader;
use super::space_sample::TableSample;
use super::table_writer;
use super::tables::{Tables, Tree};
use super::version_edit::Replacements;
use crate::engine::Compacted;
use crate::engine::io_pause::ROWS_PER_CHECK;
use crate::engine::layout::table_path;

/// The room in which any table can be purged: the size at which flushes start a new one.
pub(crate) const PURGE_BYTES: u64 = 64 << 20;
/// A table is purged if one in this many of its bytes is obsolete.
pub(super) const OBSOLETE_DIVISOR: u64 = 16;
/// The minimum reclaimable bytes that justify a compaction.
pub(super) const RECLAIM_BYTES_MIN: u64 = 1 << 20;
/// A step takes no further table once it has this much input.
const STEP_BYTES: u64 = 32 << 20;

impl Tables {
    /// Returns whether tables are queued for purging.
    pub(super) fn is_purging(&self) -> bool {
        !self.purge_queue.lock().unwrap_or_else(PoisonError::into_inner).is_empty()
    }

    /// Empties the queue.
    pub(super) fn cancel_purge(&self) {
        self.purge_queue.lock().unwrap_or_else(PoisonError::into_inner).clear();
    }
}

impl Tree {
    /// Runs one purge step. No other compaction may run concurrently.
    ///
    /// # Errors
    /// Returns [`io::ErrorKind::StorageFull`] if no table that is worth purging fits.
    pub(super) fn purge(&self, tables: &Tables) -> lsm_tree::Result<Compacted> {
        let reader = tables.published.reader();
        let free = self.free_bytes();
        let mut queue = tables.purge_queue.lock().unwrap_or_else(PoisonError::into_inner);
        loop {
            let is_fresh = queue.is_empty();
            if is_fresh {
                *queue = choose_tables(&reader, free)?;
            }
            if queue.is_empty() {
                return Ok(Compacted::Nothing);
            }
            if self.oldest_view() < self.visible() {
                // The view would keep the old tables on disk, beside the new ones.
                return Ok(Compacted::Pinned);
            }
            let room = table_writer::room(free);
            let replacements = self.rewrite_queued(&tables.tree, &reader, &mut queue, room)?;
            if !replacements.is_empty() {
                self.replace_tables(&tables.tree, &replacements)?;
                return Ok(Compacted::Reclaimed);
            }
            // Deletions since an old queue was filled may have left a table that fits.
            let too_large = queue.pop();
            queue.clear();
            if is_fresh {
                return too_large.map_or(Ok(Compacted::Nothing), |it| Err(no_room(it, free)));
            }
        }
    }

    /// Takes tables from the end of the queue and rewrites them, until one does not fit in `room`.
    fn rewrite_queued(
        &self,
        tree: &AnyTree,
        reader: &Reader,
        queue: &mut Vec<TableSample>,
        room: u64,
    ) -> lsm_tree::Result<Replacements> {
        let (mut replacements, mut input_bytes, mut output_bytes) = (Replacements::new(), 0, 0);
        while let Some(&sample) = queue.last().filter(|_| input_bytes < STEP_BYTES) {
            // A merge may have consumed the table.
            let Some((run, table)) = reader.tables().find(|(_, it)| it.id() == sample.id) else {
                queue.pop();
                continue;
            };
            // Further tables only save manifest writes, so they leave room for a concurrent flush.
            let room = if replacements.is_empty() {
                room
            } else {
                (room / 2).saturating_sub(output_bytes)
            };
            // The estimate may be too high, so it only rules out hopeless attempts.
            if sample.live_bytes() > room.saturating_add(sample.bytes / 4) {
                break;
            }
            if sample.obsolete_bytes > 0 || self.has_obsolete_entries(reader, run, table)? {
                let id = tree.get_next_table_id();
                let entries = self.live_entries(reader, run, table)?.filter_map(Result::transpose);
                let checksum = match self.write_table(id, table, entries, room) {
                    Err(Error::Io(error)) if is_full(&error) => break,
                    checksum => checksum?,
                };
                let successor = checksum.map(|it| self.open_table(tree, id, it)).transpose()?;
                if successor.is_some() {
                    output_bytes += fs::metadata(table_path(&self.path, id))?.len();
                }
                replacements.insert(sample.id, successor);
                input_bytes += sample.bytes;
            }
            queue.pop();
        }
        Ok(replacements)
    }

    fn has_obsolete_entries(
        &self,
        reader: &Reader,
        run: usize,
        table: &Table,
    ) -> lsm_tree::Result<bool> {
        let mut entries = self.live_entries(reader, run, table)?;
        let first = entries.find(|entry| !matches!(entry, Ok(Some(_))));
        Ok(first.transpose()?.is_some())
    }

    /// Scans a table of the run `run`, and yields `None` for each obsolete entry.
    fn live_entries(
        &self,
        reader: &Reader,
        run: usize,
        table: &Table,
    ) -> lsm_tree::Result<impl Iterator<Item = lsm_tree::Result<Option<InternalValue>>>> {
        let mut last_key = None;
        Ok(table.scan()?.enumerate().map(move |(count, entry)| {
            if count % ROWS_PER_CHECK == 0 {
                self.trees.pause.wait(|| false);
            }
            let entry = entry?;
            let key = &entry.key.user_key;
            // A merge keeps older versions for open views. Those read their own tables.
            let is_older_version = last_key.replace(key.clone()).as_ref() == Some(key);
            let is_obsolete =
                is_older_version || reader.is_obsolete(run, key, entry.is_tombstone())?;
            Ok((!is_obsolete).then_some(entry))
        }))
    }
}

/// Returns the tables to purge, the one with the least live data last.
fn choose_tables(reader: &Reader, free: u64) -> lsm_tree::Result<Vec<TableSample>> {
    let samples = reader.table_samples()?;
    let is_worthwhile = |it: &&TableSample| it.obsolete_bytes * OBSOLETE_DIVISOR >= it.bytes;
    let mut chosen: Vec<TableSample> = samples.iter().filter(is_worthwhile).copied().collect();
    if chosen.iter().map(|it| it.obsolete_bytes).sum::<u64>() < RECLAIM_BYTES_MIN {
        // Deletions that are spread thinly over a large tree make no table worthwhile. Before their
        // tombstones take the room that a purge needs, purge every table regardless of the cost.
        let tombstones: u64 = reader.tables().map(|(_, table)| tombstone_bytes(table)).sum();
        let is_urgent = tombstones >= (free / 4).max(RECLAIM_BYTES_MIN);
        chosen = if is_urgent { samples.to_vec() } else { Vec::new() };
    }
    chosen.sort_unstable_by_key(|it| std::cmp::Reverse(it.live_bytes()));
    Ok(chosen)
}

/// Estimates the size of a table's tombstones, which are no larger than its average entry.
fn tombstone_bytes(table: &Table) -> u64 {
    let metadata = &table.metadata;
    metadata.file_size.div_ceil(metadata.item_count.max(1)) * metadata.tombstone_count
}

fn no_room(table: TableSample, free: u64) -> Error {
    let live = table.live_bytes();
    let text = format!(
        "no space left to reclaim deleted rows: about {live} bytes must be copied first, and \
         {free} are free"
    );
    io::Error::new(io::ErrorKind::StorageFull, text).into()
}
