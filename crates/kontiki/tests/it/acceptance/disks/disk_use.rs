//! Disk usage of a node's data directory.

use anyhow::{Context as _, Result};
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

/// Unit of `st_blocks`.
const BLOCK_BYTES: u64 = 512;

/// Returns the bytes allocated under `path`, ignoring files deleted during the scan.
pub fn dir_bytes(path: &Path) -> Result<u64> {
    let describe = || path.display().to_string();
    let entries = match std::fs::read_dir(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(0),
        entries => entries.with_context(describe)?,
    };
    let mut total = 0;
    for entry in entries {
        let entry = entry.with_context(describe)?;
        let metadata = match entry.metadata() {
            Err(error) if error.kind() == ErrorKind::NotFound => continue,
            metadata => metadata.with_context(|| entry.path().display().to_string())?,
        };
        total += match metadata.is_dir() {
            true => dir_bytes(&entry.path())?,
            false => metadata.blocks() * BLOCK_BYTES,
        };
    }
    Ok(total)
}

/// Returns the bytes allocated for a file, or 0 if it does not exist.
pub fn file_bytes(path: &Path) -> Result<u64> {
    match std::fs::metadata(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(0),
        metadata => {
            Ok(metadata.with_context(|| path.display().to_string())?.blocks() * BLOCK_BYTES)
        }
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn counts_nested_files() {
        let directory = std::env::temp_dir().join(format!("disk-use-{}", std::process::id()));
        std::fs::create_dir_all(directory.join("below")).expect("a temporary directory");
        std::fs::write(directory.join("below/file"), vec![7; 100_000]).expect("written");
        let used = super::dir_bytes(&directory).expect("readable");
        assert!((100_000..1_000_000).contains(&used), "{used}");
        std::fs::remove_dir_all(&directory).expect("ours");
        assert_eq!(super::dir_bytes(&directory).expect("gone"), 0);
    }
}
