//! Durable directory operations.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

/// Syncs a directory, which makes its entries durable.
pub(crate) fn sync_directory(folder: &Path) -> io::Result<()> {
    File::open(folder)?.sync_all()
}

/// Creates a directory and any missing parents, and syncs their directory entries.
///
/// # Errors
/// Fails if a directory cannot be created or synced.
pub fn make_folder(folder: &Path) -> io::Result<()> {
    let is_missing = |folder: &&Path| !folder.as_os_str().is_empty() && !folder.is_dir();
    let missing: Vec<&Path> = folder.ancestors().take_while(is_missing).collect();
    fs::create_dir_all(folder)?;
    for made in missing {
        let parent = made.parent().filter(|parent| !parent.as_os_str().is_empty());
        sync_directory(parent.unwrap_or(Path::new(".")))?;
    }
    Ok(())
}

/// Renames an output file to `name` in `folder`. The caller must sync the directory.
pub(crate) fn put_in_place(temporary: &Path, folder: &Path, name: &str) -> io::Result<PathBuf> {
    let path = folder.join(name);
    fs::rename(temporary, &path)?;
    Ok(path)
}
