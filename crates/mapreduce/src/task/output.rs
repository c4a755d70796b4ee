//! Output files, which are written under a temporary name, synced and then renamed.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use kontiki_platform::directories::sync_directory;

use crate::error::TaskError;
use crate::output::names::Names;

/// Returns the default name of the output file of reduce task `reduce`.
pub fn output_name(reduce: u32) -> String {
    Names::Plain.file_name(reduce)
}

/// An uncommitted output file, which is removed on drop unless it was finished.
pub(super) struct OutputFile {
    path: PathBuf,
    file: File,
    pub(super) bytes: u64,
    finished: bool,
}

impl OutputFile {
    pub(super) fn create(path: PathBuf) -> Result<OutputFile, TaskError> {
        let file =
            File::create(&path).map_err(|source| TaskError::files("write", &path, source))?;
        Ok(OutputFile { path, file, bytes: 0, finished: false })
    }

    pub(super) fn write(&mut self, bytes: &[u8]) -> Result<(), TaskError> {
        self.bytes += bytes.len() as u64;
        let written = self.file.write_all(bytes);
        written.map_err(|source| TaskError::files("write", &self.path, source))
    }

    /// Syncs the file and keeps it.
    pub(super) fn finish(mut self) -> Result<PathBuf, TaskError> {
        self.file.sync_data().map_err(|source| TaskError::files("sync", &self.path, source))?;
        self.finished = true;
        Ok(self.path.clone())
    }
}

impl Drop for OutputFile {
    fn drop(&mut self) {
        if !self.finished {
            // Best effort: its temporary name keeps a leftover from being mistaken for output.
            let _ = fs::remove_file(&self.path);
        }
    }
}

/// Durably renames `temporary` to the output of reduce task `reduce` in `dir`, which must be on
/// the same file system. If two attempts commit, the later one wins.
///
/// # Errors
/// Fails if the rename or the directory sync fails.
pub fn commit(temporary: &Path, dir: &Path, reduce: u32) -> io::Result<PathBuf> {
    let path = dir.join(output_name(reduce));
    std::fs::rename(temporary, &path)?;
    sync_directory(dir)?;
    Ok(path)
}
