//! Compaction and space reclamation.
//!
//! Leveled compaction ([`Leveled`]) bounds the number of tables, but reclaims nothing once writes
//! stop: a tombstone takes up space until a compaction merges it with the deleted row. Each table's
//! metadata records its tombstone count, which survives restarts. When tombstones are numerous
//! relative to the rows they may cover, or a [sample](super::space_sample) shows that a quarter of
//! the bytes are dead, all upper levels are compacted downwards, smallest compaction first. The
//! tombstones are dropped at the bottom level. This writes about three times the space that it
//! reclaims, or less. If the disk may have no room for that, tables are [purged](super::purge) one
//! by one instead.
//!
//! A compaction's input files stay on disk while older tree versions reference them. `lsm-tree`
//! drops old versions only during the next compaction, which may never come, so this module drops
//! them as soon as no view needs them.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use kontiki_wal::disk::is_full;
use lsm_tree::compaction::{Leveled, PullDown};
use lsm_tree::{AbstractTree, AnyTree, Table};

use super::paced_io::{ObsoleteFiles, with_writeback};
use super::purge::{OBSOLETE_DIVISOR, RECLAIM_BYTES_MIN};
use super::space_sample::SpaceSample;
use super::tables::{Tables, Tree};
use crate::engine::{Compacted, Effort};

/// Reclaim space when tombstones may cover one in this many rows or bytes.
const TOMBSTONE_DIVISOR: u64 = 4;
/// The level 0 compaction threshold, in tables. A compaction rewrites all of the next level, so a
/// higher threshold lowers write amplification, but every read probes each table's filter.
const L0_THRESHOLD: u8 = 8;
/// The target table size. The first level may hold [`L0_THRESHOLD`] such tables.
const TABLE_BYTES: u64 = 32 << 20;
/// The level 0 compaction threshold for an idle group.
const L0_THRESHOLD_IDLE: usize = 3;
/// An idle compaction merges level 0 into the next level only if that is at most this many times
/// larger. Otherwise it merges the level 0 tables with each other.
const SIZE_RATIO_IDLE: u64 = 8;
/// The bottom level, where tombstones are dropped.
const BOTTOM_LEVEL: u8 = 6;
/// Maximum tree size for a whole-level compaction, the fallback when smaller steps make no
/// progress.
const FULL_COMPACTION_BYTES_MAX: u64 = 4 << 30;

/// Tombstone statistics, from table metadata.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct TombstoneStats {
    /// Tombstones in the bottom level, which cover nothing.
    bottom: u64,
    /// Tombstones in upper levels, each of which covers at most one row.
    upper: u64,
    rows: u64,
    bytes: u64,
}

impl TombstoneStats {
    fn from_tree(tree: &AnyTree) -> Self {
        let mut stats = Self::default();
        for (level, runs) in tree.current_version().iter_levels().enumerate() {
            for table in runs.iter().flat_map(|run| run.iter()) {
                let deletions = table.metadata.tombstone_count;
                let is_bottom = level == usize::from(BOTTOM_LEVEL);
                *(if is_bottom { &mut stats.bottom } else { &mut stats.upper }) += deletions;
                stats.rows += table.metadata.item_count.saturating_sub(deletions);
                stats.bytes += table.metadata.file_size;
            }
        }
        stats
    }

    /// Returns whether compacting downwards would reclaim enough space.
    fn is_worth_reclaiming(&self) -> bool {
        let deleted = self.upper.min(self.rows);
        let bytes = u128::from(self.bytes) * u128::from(deleted) / u128::from(self.rows.max(1));
        deleted * TOMBSTONE_DIVISOR >= self.rows && bytes >= u128::from(RECLAIM_BYTES_MIN)
    }

    /// Returns whether the bottom level is mostly tombstones, which were moved there without being
    /// merged.
    fn bottom_is_mostly_tombstones(&self) -> bool {
        let total = u128::from(self.rows.saturating_add(self.bottom).max(1));
        self.bottom >= self.rows
            && u128::from(self.bytes) * u128::from(self.bottom) / total
                >= u128::from(RECLAIM_BYTES_MIN)
    }
}

impl Tree {
    /// Runs one compaction step. Calls must not overlap.
    pub(crate) fn compact(
        &self,
        step: impl FnOnce(&Tables) -> Result<Compacted, lsm_tree::Error>,
    ) -> Result<Compacted, lsm_tree::Error> {
        let Some(tables) = self.tables.get() else { return Ok(Compacted::Nothing) };
        let tree = &tables.tree;
        // Dropping the last reference to a table deletes its file, which takes milliseconds. Hold
        // references here, so that this does not happen under the tree's lock and block readers.
        let before: Vec<Table> = tree.current_version().iter_tables().cloned().collect();
        let bytes = before.iter().map(|table| table.metadata.file_size).sum();
        let outcome = with_writeback(tree, &self.path, bytes, || step(tables));
        // Publish even on error, since an earlier compaction in the step may have succeeded.
        if !matches!(outcome, Ok(Compacted::Nothing)) {
            tables.publish();
        }
        // Drop the versions that no current or future view can see. Each flush leaves one behind,
        // with its manifest, also while every step fails for lack of space.
        tree.get_version_history_lock().maintenance(&self.path, self.oldest_view())?;
        let outcome = outcome?;
        tables.published.reader().build_row_indexes();
        let obsolete = ObsoleteFiles::open(&before, tree, &self.path);
        drop(before);
        obsolete.truncate(&self.trees.pause);
        let is_pinned = tree.version_free_list_len() > 0;
        Ok(if outcome == Compacted::Nothing && is_pinned { Compacted::Pinned } else { outcome })
    }

    /// Runs the purge or merge that is due, as a step of [`Tree::compact`].
    pub(crate) fn step(
        &self,
        tables: &Tables,
        effort: Effort,
    ) -> Result<Compacted, lsm_tree::Error> {
        let is_scarce = self.trees.is_disk_full.load(Ordering::Relaxed);
        if effort >= Effort::Space {
            if is_scarce || self.needs_purge(tables) {
                let outcome = self.purge(tables)?;
                if is_scarce || outcome == Compacted::Reclaimed {
                    return Ok(outcome);
                }
            } else {
                tables.cancel_purge();
            }
        }
        // On a full disk, save the temporary space for purges.
        if is_scarce {
            return Ok(Compacted::Nothing);
        }
        let outcome = self.merge(&tables.tree, effort);
        if !matches!(outcome, Ok(Compacted::Nothing | Compacted::Pinned)) {
            let has_failed = matches!(&outcome, Err(lsm_tree::Error::Io(error)) if is_full(error));
            tables.has_merge_failed.store(has_failed, Ordering::Relaxed);
        }
        outcome
    }

    /// Returns whether there is space to reclaim, and a merge might not fit on a disk that is not
    /// yet full.
    fn needs_purge(&self, tables: &Tables) -> bool {
        !self.has_room_to_merge(tables)
            && (tables.is_purging() || self.has_dead_rows(TombstoneStats::from_tree(&tables.tree)))
    }

    /// Returns whether any merge should fit on the disk.
    pub(crate) fn has_room_to_merge(&self, tables: &Tables) -> bool {
        let merge_bytes_max = tables.tree.disk_space().min(FULL_COMPACTION_BYTES_MAX);
        !tables.has_merge_failed.load(Ordering::Relaxed) && self.free_bytes() >= merge_bytes_max
    }

    fn has_dead_rows(&self, deletions: TombstoneStats) -> bool {
        deletions.is_worth_reclaiming() || self.is_worth_reclaiming(|sample| sample.dead_bytes)
    }

    fn merge(&self, tree: &AnyTree, effort: Effort) -> Result<Compacted, lsm_tree::Error> {
        let before = fingerprint(tree);
        let oldest = self.oldest_view().saturating_sub(1);
        // With only a few level 0 tables above the bottom level, a compaction would just move them,
        // at the cost of a manifest write.
        let is_due = table_count(tree, 0) >= L0_THRESHOLD.into()
            || (1..BOTTOM_LEVEL).any(|level| table_count(tree, level) > 0);
        if is_due {
            tree.compact(Arc::new(leveled()), oldest)?;
        }
        if effort == Effort::Reads
            && fingerprint(tree) == before
            && let Some(level) = idle_compaction_target(tree)
        {
            tree.compact(Arc::new(PullDown(0, level)), oldest)?;
        }
        if fingerprint(tree) != before {
            return Ok(Compacted::Merged);
        }
        match effort {
            Effort::Needed => Ok(Compacted::Nothing),
            Effort::Space | Effort::Reads => self.reclaim(tree),
        }
    }

    /// Returns whether the bytes that `gain` estimates from a sample justify a compaction.
    pub(crate) fn is_worth_reclaiming(&self, gain: impl FnOnce(&SpaceSample) -> u64) -> bool {
        let Some(reader) = self.reader() else { return false };
        let is_scarce = self.trees.is_disk_full.load(Ordering::Relaxed);
        let divisor = if is_scarce { OBSOLETE_DIVISOR } else { TOMBSTONE_DIVISOR };
        let needed = (reader.disk_bytes / divisor).max(RECLAIM_BYTES_MIN);
        reader.disk_bytes >= needed && reader.space_sample().map_or(0, gain) >= needed
    }

    fn reclaim(&self, tree: &AnyTree) -> Result<Compacted, lsm_tree::Error> {
        let (before, oldest) = (fingerprint(tree), self.oldest_view());
        let deletions = TombstoneStats::from_tree(tree);
        let has_dead_rows = self.has_dead_rows(deletions);
        if !has_dead_rows && !deletions.bottom_is_mostly_tombstones() {
            return Ok(Compacted::Nothing);
        }
        if oldest < self.visible() {
            // A compaction must keep everything that an open view can see, so it would reclaim
            // little.
            return Ok(Compacted::Pinned);
        }
        if has_dead_rows {
            // A threshold of 0 puts every level but the last over its limit.
            let downwards = leveled().with_l0_threshold(0);
            tree.compact(Arc::new(downwards), oldest.saturating_sub(1))?;
            // Leveled compaction skips tables whose key range extends beyond the tables below. Fall
            // back to pulling down a whole level.
            let lowest = (0..BOTTOM_LEVEL).rev().find(|level| table_count(tree, *level) > 0);
            if fingerprint(tree) == before
                && deletions.bytes <= FULL_COMPACTION_BYTES_MAX
                && let Some(level) = lowest
            {
                tree.compact(Arc::new(PullDown(level, BOTTOM_LEVEL)), oldest.saturating_sub(1))?;
            }
        } else {
            tree.compact(Arc::new(PullDown(BOTTOM_LEVEL, BOTTOM_LEVEL)), oldest.saturating_sub(1))?;
        }
        Ok(if fingerprint(tree) == before { Compacted::Nothing } else { Compacted::Reclaimed })
    }
}

fn leveled() -> Leveled {
    Leveled::default().with_l0_threshold(L0_THRESHOLD).with_table_target_size(TABLE_BYTES)
}

fn table_count(tree: &AnyTree, level: u8) -> usize {
    tree.level_table_count(level.into()).unwrap_or(0)
}

/// Returns the target level for compacting level 0: the first non-empty level, or the empty one
/// above it if the first is much larger than level 0. Returns `None` if a compaction is not
/// worthwhile.
fn idle_compaction_target(tree: &AnyTree) -> Option<u8> {
    let bytes = |level: u8| {
        let version = tree.current_version();
        let runs = version.level(level.into()).into_iter().flat_map(|level| level.iter());
        runs.flat_map(|run| run.iter()).map(|table| table.metadata.file_size).sum::<u64>()
    };
    let level =
        (1..=BOTTOM_LEVEL).find(|level| table_count(tree, *level) > 0).unwrap_or(BOTTOM_LEVEL);
    if table_count(tree, 0) < L0_THRESHOLD_IDLE {
        return None;
    }
    let target = if bytes(0) * SIZE_RATIO_IDLE >= bytes(level) { level } else { level - 1 };
    (target > 0).then_some(target)
}

/// Returns a fingerprint that changes whenever tables are added, removed or moved.
fn fingerprint(tree: &AnyTree) -> Vec<usize> {
    let levels = (0..=BOTTOM_LEVEL).map(|level| table_count(tree, level));
    levels.chain([tree.next_table_id() as usize]).collect()
}
