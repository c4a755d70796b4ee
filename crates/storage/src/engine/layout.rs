//! The layout of the LSM engine's files and directories.

use std::path::{Path, PathBuf};

use kontiki_types::GroupId;
use lsm_tree::TableId;

/// The subdirectory of a tree that holds its tables.
pub(super) const TABLES_DIR: &str = "tables";
/// The subdirectory of a tree in which a purge assembles the next version. It holds no data.
pub(super) const SCRATCH_DIR: &str = "scratch";
/// The data block size. At half a page, most blocks lie within a single page.
pub(super) const BLOCK_BYTES: u32 = 2 << 10;
/// The file that points to the current manifest: version (8), the manifest's XXH3-128 (16),
/// checksum kind (1).
pub(super) const CURRENT: &str = "current";
pub(super) const CURRENT_BYTES: usize = 25;
/// The directory suffix of a tree that is being removed.
pub(super) const REMOVED_SUFFIX: &str = ".gone";
/// The directory suffix of a quarantined tree, which is kept until its group has a state again.
pub(super) const QUARANTINE_SUFFIX: &str = ".damaged";

/// Returns the directory name of a group's tree.
pub(super) fn tree_name(group: GroupId, number: u64) -> String {
    format!("g{}.{number}", group.get())
}

/// Parses a [`tree_name`] into the group and the tree number.
pub(super) fn parse_tree_name(name: &str) -> Option<(GroupId, u64)> {
    let (group, number) = name.strip_prefix('g')?.split_once('.')?;
    Some((GroupId(group.parse().ok()?), number.parse().ok()?))
}

/// Returns the path of a table in the tree at `path`.
pub(super) fn table_path(path: &Path, id: TableId) -> PathBuf {
    path.join(TABLES_DIR).join(id.to_string())
}

/// Returns the file name of a manifest.
pub(super) fn manifest_name(version: u64) -> String {
    format!("v{version}")
}

/// Returns the path of a manifest of the tree at `tree`.
pub(super) fn manifest_path(tree: &Path, version: u64) -> PathBuf {
    tree.join(manifest_name(version))
}
