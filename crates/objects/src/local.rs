//! The `file:///PATH` backend, which treats a directory as an object store. Any file name is a
//! valid key.

use std::fs::{self, File};
use std::io;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};

use kontiki_platform::directories::{create_dir_synced, sync_directory};

/// The name prefix of unfinished uploads, which are not listed as objects.
const UPLOAD_PREFIX: &[u8] = b".mr-upload-";

/// Returns the path of a `file:` URL, or `None` for any other URL.
pub(super) fn parse_file_url(url: &[u8]) -> Option<io::Result<PathBuf>> {
    let rest = url.strip_prefix(b"file://")?;
    let path = rest.strip_prefix(b"localhost").unwrap_or(rest);
    let mut parts = path.split(|byte| *byte == b'/');
    let message = if !path.starts_with(b"/") {
        "the path after file:// must start with a slash"
    } else if parts.any(|part| part == b"." || part == b"..") {
        "a key must not contain `.` or `..` segments"
    } else {
        return Some(Ok(PathBuf::from(std::ffi::OsString::from_vec(path.to_vec()))));
    };
    Some(Err(io::Error::new(io::ErrorKind::InvalidInput, message)))
}

pub(super) fn length(path: &Path) -> io::Result<Option<u64>> {
    match fs::metadata(path) {
        Ok(metadata) => Ok(metadata.is_file().then_some(metadata.len())),
        Err(error) if is_absent(&error) => Ok(None),
        Err(error) => Err(error),
    }
}

fn is_absent(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory)
}

/// Recursively lists the files under a directory, with their lengths.
pub(super) fn list(dir: &Path, objects: &mut Vec<(Vec<u8>, u64)>) -> io::Result<()> {
    let entries = match fs::read_dir(dir) {
        Err(error) if is_absent(&error) => return Ok(()),
        entries => entries?,
    };
    for entry in entries {
        let path = entry?.path();
        if is_upload(&path) {
            continue;
        }
        match fs::metadata(&path) {
            Ok(metadata) if metadata.is_dir() => list(&path, objects)?,
            Ok(metadata) if metadata.is_file() => {
                objects.push(([b"file://", path.as_os_str().as_bytes()].concat(), metadata.len()));
            }
            // Skip special files, such as sockets, and dangling symlinks.
            Ok(_) => {}
            Err(error) if is_absent(&error) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

fn is_upload(path: &Path) -> bool {
    path.file_name().is_some_and(|name| name.as_bytes().starts_with(UPLOAD_PREFIX))
}

/// A temporary file that is waiting to be renamed into place.
pub(crate) struct LocalUpload {
    temporary: PathBuf,
    path: PathBuf,
}

impl LocalUpload {
    /// Copies `file` to a hidden temporary file next to `path`, and syncs it.
    pub(super) fn new(file: &Path, path: &Path) -> io::Result<Self> {
        let dir = path.parent().unwrap_or(Path::new("/"));
        create_dir_synced(dir)?;
        let number = kontiki_platform::random_u64()?;
        let name = [UPLOAD_PREFIX, format!("{number:016x}").as_bytes()].concat();
        let temporary = dir.join(std::ffi::OsStr::from_bytes(&name));
        // From here on, `Drop` removes the temporary file on any error.
        let upload = Self { temporary, path: path.to_path_buf() };
        fs::copy(file, &upload.temporary)?;
        File::open(&upload.temporary)?.sync_all()?;
        Ok(upload)
    }

    /// Renames the file into place and syncs the directory.
    pub(super) fn finish(&self) -> io::Result<()> {
        fs::rename(&self.temporary, &self.path)?;
        sync_directory(self.path.parent().unwrap_or(Path::new("/")))
    }
}

impl Drop for LocalUpload {
    fn drop(&mut self) {
        // The file has either been renamed or is no longer needed.
        let _ = fs::remove_file(&self.temporary);
    }
}

/// Removes the uploads left by killed processes. No upload to the directory may be in progress.
pub(super) fn remove_stale_uploads(dir: &Path) {
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        if is_upload(&entry.path()) {
            // Best effort: a leftover upload is never listed as an object.
            let _ = fs::remove_file(entry.path());
        }
    }
}
