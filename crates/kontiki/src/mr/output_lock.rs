//! Output directory locking and crash cleanup.
//!
//! A run locks the file `_running` in its output directory, and removes the file when it ends. An
//! unlocked file therefore belongs to a killed run. The directory was empty when that run started,
//! so the next run deletes the partial output and proceeds. A run marks the file as complete before
//! removing it, so a crash in between cannot make a finished result look like leftovers.

use std::fs::{self, File, TryLockError};
use std::io::{Seek, Write};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use kontiki_mapreduce::job::completion::remove_work_dir;
pub(super) use kontiki_mapreduce::output::descriptor::INCOMPLETE_FILE as INCOMPLETE;
use kontiki_mapreduce::output::descriptor::{LOCK_COMPLETE as COMPLETE, LOCK_FILE};
pub(super) use kontiki_mapreduce::output::names::SUCCESS_FILE as SUCCESS;
use kontiki_mapreduce::output::names::{DESCRIPTOR_FILE, Names, STAGED_FILE};
use kontiki_mapreduce::table::{BAD_ROWS_FILE, SCHEMA_FILE};

/// The suffix of the lock file after `--detach`.
const DETACHED: &str = "detached\n";

/// An exclusive lock on an output directory, released on drop.
pub(super) struct OutputLock {
    path: PathBuf,
    file: File,
}

impl OutputLock {
    /// Locks an existing directory. Returns `None` if the file system does not support locks.
    pub(super) fn acquire(dir: &Path) -> Result<Option<Self>> {
        let path = dir.join(LOCK_FILE);
        let context = || format!("cannot write {}", path.display());
        let mut options = File::options();
        let file = options.read(true).write(true).create(true).truncate(false).open(&path);
        let file = file.with_context(context)?;
        match file.try_lock() {
            Ok(()) => Ok(Some(Self { path, file })),
            Err(TryLockError::WouldBlock) => {
                bail!("another run writes to the output {}", dir.display())
            }
            Err(TryLockError::Error(_)) => {
                fs::remove_file(&path).with_context(context)?;
                Ok(None)
            }
        }
    }

    /// Takes over the lock of a run that was killed before completing, if there is one. Its partial
    /// output is not removed.
    pub(super) fn acquire_stale(dir: &Path) -> Result<Option<Self>> {
        if !dir.join(LOCK_FILE).exists() {
            return Ok(None);
        }
        // Read the file under the lock, since the other run may be about to complete.
        let lock = Self::acquire(dir)?;
        Ok(lock.filter(|lock| !lock.contents().ends_with(COMPLETE)))
    }

    fn contents(&self) -> String {
        fs::read_to_string(&self.path).unwrap_or_default()
    }

    /// Returns the recorded coordinator URL and job id.
    pub(super) fn job(&self) -> Option<(String, u64)> {
        let text = self.contents();
        let (job, url) = text.lines().next()?.split_once(' ')?;
        Some((url.to_owned(), job.parse().ok()?))
    }

    /// Records the remote job that writes to the directory, which keeps running if this process is
    /// killed.
    pub(super) fn record_job(&self, url: &str, job: u64, is_detached: bool) -> std::io::Result<()> {
        self.file.set_len(0)?;
        (&self.file).rewind()?;
        let suffix = if is_detached { DETACHED } else { "" };
        (&self.file).write_all(format!("{job} {url}\n{suffix}").as_bytes())
    }

    /// Returns whether the recorded job was left running on purpose.
    pub(super) fn is_detached(&self) -> bool {
        self.contents().ends_with(DETACHED)
    }

    /// Durably marks the result as complete, so that no later run deletes it.
    pub(super) fn mark_complete(&self) -> std::io::Result<()> {
        if !self.path.exists() {
            // A worker has removed it with the job commit.
            return Ok(());
        }
        (&self.file).write_all(COMPLETE.as_bytes())?;
        self.file.sync_all()
    }

    /// Leaves the file to a job that outlives this process. It stays locked until the process exits.
    pub(super) fn detach(self) {
        std::mem::forget(self);
    }

    /// Returns whether the lock file is the directory's only entry.
    pub(super) fn is_only_entry(&self) -> std::io::Result<bool> {
        let dir = self.path.parent().unwrap_or(Path::new("."));
        Ok(fs::read_dir(dir)?.count() <= 1)
    }

    /// Removes the previous run's partial output.
    pub(super) fn clear(&self) -> Result<()> {
        let dir = self.path.parent().unwrap_or(Path::new("."));
        clear(dir).with_context(|| format!("cannot empty {}", dir.display()))?;
        self.file.set_len(0).context("cannot write to the output directory")
    }
}

impl Drop for OutputLock {
    fn drop(&mut self) {
        // Best effort: the next run detects a stale lock file.
        let _ = fs::remove_file(&self.path);
    }
}

/// Returns whether the directory belongs to a run that has not completed.
pub(super) fn is_incomplete(dir: &Path) -> bool {
    fs::read_to_string(dir.join(LOCK_FILE)).is_ok_and(|text| !text.ends_with(COMPLETE))
}

/// Removes this process's lock file, immediately before it exits.
pub(super) fn release(dir: &Path) {
    // Best effort: the next run detects a stale lock file.
    let _ = fs::remove_file(dir.join(LOCK_FILE));
}

/// Removes everything that a run writes to its output directory, except the lock file.
pub(super) fn clear(dir: &Path) -> std::io::Result<()> {
    // Remove the work directory first, since orphaned attempts may still commit outputs from it.
    remove_work_dir(&dir.join("_work"))?;
    for entry in fs::read_dir(dir)? {
        let name = entry?.file_name();
        let text = name.to_string_lossy();
        if text.starts_with("_work.") {
            fs::remove_dir_all(dir.join(name))?;
            continue;
        }
        let is_ours = text.starts_with("skipped-")
            || ["_sequential", SUCCESS, DESCRIPTOR_FILE, STAGED_FILE, SCHEMA_FILE, BAD_ROWS_FILE]
                .contains(&&*text);
        if is_ours || Names::number(&text).is_some() {
            fs::remove_file(dir.join(name))?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clears_only_leftovers_of_killed_run() {
        let dir = tempfile::tempdir().expect("create temp dir");
        let dir = dir.path();
        assert!(OutputLock::acquire_stale(dir).expect("inspect lock").is_none());
        let lock =
            OutputLock::acquire(dir).expect("acquire lock").expect("file system supports locks");
        assert!(OutputLock::acquire(dir).is_err(), "already locked");
        lock.record_job("http://host:1,http://host:2", 7, true).expect("write lock file");
        for work in ["_work/worker", "_work.7"] {
            fs::create_dir_all(dir.join(work)).expect("create dir");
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
            fs::write(dir.join(name), "").expect("written");
        }
        // Simulate a kill: the lock is released, but the file remains.
        let text = fs::read(dir.join(LOCK_FILE)).expect("exists");
        drop(lock);
        fs::write(dir.join(LOCK_FILE), text).expect("written");
        let lock =
            OutputLock::acquire_stale(dir).expect("inspect lock").expect("stale lock exists");
        assert_eq!(lock.job(), Some(("http://host:1,http://host:2".into(), 7)));
        lock.clear().expect("cleared");
        assert_eq!(lock.job(), None);
        lock.mark_complete().expect("write lock file");
        let text = fs::read(dir.join(LOCK_FILE)).expect("exists");
        drop(lock);
        fs::write(dir.join(LOCK_FILE), text).expect("written");
        assert!(
            OutputLock::acquire_stale(dir).expect("inspect lock").is_none(),
            "the output is complete"
        );
        assert!(!dir.join(LOCK_FILE).exists(), "the lock file is removed");
        let mut remaining: Vec<_> = fs::read_dir(dir).expect("listed").flatten().collect();
        remaining.sort_by_key(fs::DirEntry::file_name);
        let remaining: Vec<_> = remaining.iter().map(fs::DirEntry::file_name).collect();
        assert_eq!(remaining, ["mine", "mr-out-x"]);
    }
}
