//! Output directory locking and crash cleanup.
//!
//! A run locks the file `_running` in its output directory, and removes the file when it ends. An
//! unlocked file therefore belongs to a killed run. The directory was empty when that run started,
//! so the next run deletes the partial output and proceeds. A run marks the file as complete before
//! removing it, so a crash in between cannot make a finished result look like leftovers.

use std::fs::{self, File, TryLockError};
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use kontiki_mapreduce::output::names::Names;

/// The lock file. Jobs ignore input files whose names start with an underscore.
const NAME: &str = "_running";

/// The completion marker for Hadoop-style outputs.
pub(super) const SUCCESS: &str = "_SUCCESS";

/// The suffix of the lock file once the result is complete.
const COMPLETE: &str = "complete\n";

/// An exclusive lock on an output directory, released on drop.
pub(super) struct Claim {
    path: PathBuf,
    file: File,
}

impl Claim {
    /// Locks an existing directory. Returns `None` if the file system does not support locks.
    pub(super) fn take(folder: &Path) -> Result<Option<Self>> {
        let path = folder.join(NAME);
        let failed = || format!("cannot write {}", path.display());
        let mut options = File::options();
        let file = options.read(true).write(true).create(true).truncate(false).open(&path);
        let file = file.with_context(failed)?;
        match file.try_lock() {
            Ok(()) => Ok(Some(Self { path, file })),
            Err(TryLockError::WouldBlock) => {
                bail!("another run writes to the output {}", folder.display())
            }
            Err(TryLockError::Error(_)) => {
                fs::remove_file(&path).with_context(failed)?;
                Ok(None)
            }
        }
    }

    /// Takes over the lock of a run that was killed before completing, if there is one. Its partial
    /// output is not removed.
    pub(super) fn inherit(folder: &Path) -> Result<Option<Self>> {
        if !folder.join(NAME).exists() {
            return Ok(None);
        }
        // Read the file under the lock, since the other run may be about to complete.
        let claim = Self::take(folder)?;
        Ok(claim.filter(|claim| !claim.text().ends_with(COMPLETE)))
    }

    fn text(&self) -> String {
        fs::read_to_string(&self.path).unwrap_or_default()
    }

    /// Returns the recorded coordinator URL and job id.
    pub(super) fn job(&self) -> Option<(String, u64)> {
        let text = self.text();
        let (job, url) = text.trim_end().split_once(' ')?;
        Some((url.to_owned(), job.parse().ok()?))
    }

    /// Records the remote job that writes to the directory, which keeps running if this process is
    /// killed.
    pub(super) fn note(&self, url: &str, job: u64) -> std::io::Result<()> {
        (&self.file).write_all(format!("{job} {url}\n").as_bytes())
    }

    /// Durably marks the result as complete, so that no later run deletes it.
    pub(super) fn complete(&self) -> std::io::Result<()> {
        (&self.file).write_all(COMPLETE.as_bytes())?;
        self.file.sync_all()
    }

    /// Returns whether the lock file is the directory's only entry.
    pub(super) fn is_alone(&self) -> std::io::Result<bool> {
        let folder = self.path.parent().unwrap_or(Path::new("."));
        Ok(fs::read_dir(folder)?.count() <= 1)
    }

    /// Removes the previous run's partial output.
    pub(super) fn clear(&self) -> Result<()> {
        let folder = self.path.parent().unwrap_or(Path::new("."));
        clear(folder).with_context(|| format!("cannot empty {}", folder.display()))?;
        self.file.set_len(0).context("cannot write to the output directory")
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        // Best effort: the next run detects a stale lock file.
        let _ = fs::remove_file(&self.path);
    }
}

/// Returns whether the directory belongs to a run that has not completed.
pub(super) fn is_incomplete(folder: &Path) -> bool {
    fs::read_to_string(folder.join(NAME)).is_ok_and(|text| !text.ends_with(COMPLETE))
}

/// Removes this process's lock file, immediately before it exits.
pub(super) fn release(folder: &Path) {
    // Best effort: the next run detects a stale lock file.
    let _ = fs::remove_file(folder.join(NAME));
}

/// Removes everything that a run writes to its output directory, except the lock file.
pub(super) fn clear(folder: &Path) -> std::io::Result<()> {
    // Remove the work directory first, since orphaned attempts may still commit outputs from it.
    retire(&folder.join("_work"))?;
    for entry in fs::read_dir(folder)? {
        let name = entry?.file_name();
        let text = name.to_string_lossy();
        if text.starts_with("_work.") {
            fs::remove_dir_all(folder.join(name))?;
            continue;
        }
        let ours = text.starts_with("skipped-") || text == "_sequential" || text == SUCCESS;
        if ours || Names::number(&text).is_some() {
            fs::remove_file(folder.join(name))?;
        }
    }
    Ok(())
}

/// Removes a directory that other processes may still be writing to. It is renamed first, so that
/// their paths stop resolving.
pub(super) fn retire(work: &Path) -> std::io::Result<()> {
    let mut gone = work.to_path_buf();
    gone.set_extension(std::process::id().to_string());
    match fs::rename(work, &gone) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        renamed => renamed?,
    }
    loop {
        match fs::remove_dir_all(&gone) {
            // A file was created concurrently. Retry.
            Err(error) if error.kind() == ErrorKind::DirectoryNotEmpty => {}
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
            done => return done,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_dead_run_left_is_removed_and_nothing_else() {
        let folder = tempfile::tempdir().expect("a folder");
        let folder = folder.path();
        assert!(Claim::inherit(folder).expect("looked").is_none());
        let claim = Claim::take(folder).expect("taken").expect("locks work here");
        assert!(Claim::take(folder).is_err(), "it is taken");
        claim.note("http://host:1,http://host:2", 7).expect("noted");
        for work in ["_work/worker", "_work.7"] {
            fs::create_dir_all(folder.join(work)).expect("made");
        }
        for name in [
            "_work/worker/x",
            "_work.7/x",
            "mr-out-3",
            "skipped-1",
            "_sequential",
            "mr-out-x",
            "mine",
        ] {
            fs::write(folder.join(name), "").expect("written");
        }
        // Simulate a kill: the lock is released, but the file remains.
        let text = fs::read(folder.join(NAME)).expect("there");
        drop(claim);
        fs::write(folder.join(NAME), text).expect("written");
        let claim = Claim::inherit(folder).expect("looked").expect("it is there");
        assert_eq!(claim.job(), Some(("http://host:1,http://host:2".into(), 7)));
        claim.clear().expect("cleared");
        assert_eq!(claim.job(), None);
        claim.complete().expect("noted");
        let text = fs::read(folder.join(NAME)).expect("there");
        drop(claim);
        fs::write(folder.join(NAME), text).expect("written");
        assert!(Claim::inherit(folder).expect("looked").is_none(), "it is a result");
        assert!(!folder.join(NAME).exists(), "and free");
        let mut left: Vec<_> = fs::read_dir(folder).expect("listed").flatten().collect();
        left.sort_by_key(fs::DirEntry::file_name);
        let left: Vec<_> = left.iter().map(fs::DirEntry::file_name).collect();
        assert_eq!(left, ["mine", "mr-out-x"]);
    }
}
