//! Writing of single tables within a space limit, for the compactions that must fit on a full disk.

use std::fs;
use std::io;
use std::sync::Arc;

use lsm_tree::table::Writer;
use lsm_tree::{AbstractTree, AnyTree, Checksum, InternalValue, Table, TableId};

use super::tables::Tree;
use crate::engine::layout::{BLOCK_BYTES, table_path};

/// The bounds on the free space that a step leaves to the log and the manifests.
const MARGIN_BYTES_MIN: u64 = 64 << 10;
const MARGIN_BYTES_MAX: u64 = 4 << 20;
/// The uncompressed bytes between two checks of the output's size.
const SIZE_CHECK_BYTES: usize = 64 << 10;

/// Returns the part of the `free` disk space that new tables may take.
pub(super) fn room(free: u64) -> u64 {
    free.saturating_sub((free / 8).clamp(MARGIN_BYTES_MIN, MARGIN_BYTES_MAX))
}

impl Tree {
    /// Writes and syncs the table `id`, in the format of `original`, and returns its checksum. The
    /// entries keep their full sequence numbers, so the table needs no offset. Returns `None` if
    /// there are none.
    ///
    /// # Errors
    /// Returns [`io::ErrorKind::StorageFull`] as soon as the table outgrows `room`. No error leaves
    /// a file behind.
    pub(super) fn write_table(
        &self,
        id: TableId,
        original: &Table,
        entries: impl Iterator<Item = lsm_tree::Result<InternalValue>>,
        room: u64,
    ) -> lsm_tree::Result<Option<Checksum>> {
        let path = std::path::absolute(table_path(&self.path, id))?;
        let write = || {
            let mut writer = Writer::new(path.clone(), id, 0)?
                .use_partitioned_index()
                .use_partitioned_filter()
                .use_data_block_size(BLOCK_BYTES)
                .use_data_block_compression(original.metadata.data_block_compression);
            let mut unchecked_bytes = 0;
            for entry in entries {
                let entry = entry?;
                unchecked_bytes += entry.key.user_key.len() + entry.value.len();
                writer.write(entry)?;
                if unchecked_bytes >= SIZE_CHECK_BYTES {
                    unchecked_bytes = 0;
                    if fs::metadata(&path)?.len() > room {
                        return Err(io::Error::from(io::ErrorKind::StorageFull).into());
                    }
                }
            }
            Ok(writer.finish()?.map(|(_, checksum)| checksum))
        };
        // The file may not have been created.
        write().inspect_err(|_| drop(fs::remove_file(&path)))
    }

    /// Opens a table from [`Tree::write_table`], to be added to `tree`.
    pub(super) fn open_table(
        &self,
        tree: &AnyTree,
        id: TableId,
        checksum: Checksum,
    ) -> lsm_tree::Result<Table> {
        let (path, config) = (std::path::absolute(table_path(&self.path, id))?, tree.tree_config());
        let (cache, descriptors) = (Arc::clone(&config.cache), config.descriptor_table.clone());
        Table::recover(path, checksum, 0, tree.id(), cache, descriptors, false, false)
    }
}
