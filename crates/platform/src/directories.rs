//! Durable directory operations.

use std::fs::{self, File};
use std::io;
use std::path::Path;

/// Syncs a directory, which makes its entries durable.
///
/// # Errors
/// Fails if the directory cannot be opened or synced.
pub fn sync_directory(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

/// Creates a directory and any missing parents, and syncs their directory entries.
///
/// # Errors
/// Fails if a directory cannot be created or synced.
pub fn create_dir_synced(dir: &Path) -> io::Result<()> {
    let is_missing = |dir: &&Path| !dir.as_os_str().is_empty() && !dir.is_dir();
    let missing: Vec<&Path> = dir.ancestors().take_while(is_missing).collect();
    fs::create_dir_all(dir)?;
    for created in missing {
        let parent = created.parent().filter(|parent| !parent.as_os_str().is_empty());
        sync_directory(parent.unwrap_or(Path::new(".")))?;
    }
    Ok(())
}
