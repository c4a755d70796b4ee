//! The lock on an output directory, which tells a running driver from a killed one.
//!
//! A run locks the file `_running`, and removes the file when it ends. An unlocked file therefore belongs
//! to a driver that is gone, and names the job that may have outlived it.

use std::fs::{self, File, TryLockError};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use kontiki_platform::names::FileName;

use super::descriptor::{LOCK_COMPLETE, LOCK_FILE};

/// The suffix of the lock file after `--detach`.
const DETACHED: &str = "detached\n";

/// The time for which a run waits for the lock, which [`writer`] holds for a moment.
const PROBE_TIME: Duration = Duration::from_millis(50);

/// An exclusive lock on an output directory. Dropping it removes its file.
#[derive(Debug)]
pub struct OutputLock {
    path: PathBuf,
    file: File,
    keeps_file: bool,
}

impl OutputLock {
    /// Locks an existing directory. Returns `None` if the file system does not support locks.
    ///
    /// # Errors
    /// Fails if another process has the lock, or its file cannot be written.
    pub fn acquire(dir: &Path) -> io::Result<Option<Self>> {
        Self::lock(dir, File::options().create(true).truncate(false))
    }

    /// Like [`OutputLock::acquire`], but also fails if a driver that is gone has left its file.
    pub(crate) fn create(dir: &Path) -> io::Result<Option<Self>> {
        match Self::lock(dir, File::options().create_new(true)) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => Err(is_locked(dir)),
            result => result,
        }
    }

    /// Takes over the lock of a driver that is gone, if there is one.
    pub(crate) fn acquire_stale(dir: &Path) -> io::Result<Option<Self>> {
        match Self::lock(dir, &mut File::options()) {
            Err(_) if !dir.join(LOCK_FILE).exists() => Ok(None),
            result => result,
        }
    }

    fn lock(dir: &Path, options: &mut fs::OpenOptions) -> io::Result<Option<Self>> {
        let path = dir.join(LOCK_FILE);
        let failed = |error: io::Error| {
            io::Error::new(error.kind(), format!("cannot write {}: {error}", path.escaped()))
        };
        let file = options.read(true).write(true).open(&path).map_err(failed)?;
        let retry = |_| {
            thread::sleep(PROBE_TIME);
            file.try_lock()
        };
        match file.try_lock().or_else(retry) {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => return Err(is_locked(dir)),
            Err(TryLockError::Error(_)) => {
                return fs::remove_file(&path).map(|()| None).map_err(failed);
            }
        }
        let lock = Self { path, file, keeps_file: false };
        // Its previous holder may have removed the file after it was opened here.
        if lock.is_in_place() { Ok(Some(lock)) } else { Err(is_locked(dir)) }
    }

    /// Returns whether the path still names the locked file, and not that of a later run.
    fn is_in_place(&self) -> bool {
        let id = |metadata: fs::Metadata| (metadata.dev(), metadata.ino());
        let own = self.file.metadata().map(id);
        own.is_ok_and(|own| fs::metadata(&self.path).is_ok_and(|named| id(named) == own))
    }

    fn contents(&self) -> String {
        let mut bytes = vec![0; self.file.metadata().map_or(0, |it| it.len() as usize)];
        let read = self.file.read_exact_at(&mut bytes, 0);
        read.map(|()| String::from_utf8_lossy(&bytes).into_owned()).unwrap_or_default()
    }

    /// Returns the recorded coordinator URL and job id.
    pub fn job(&self) -> Option<(String, u64)> {
        parse_job(&self.contents())
    }

    /// Records the remote job that writes to the directory, which keeps running if this process is
    /// killed.
    pub(crate) fn record_job(&self, url: &str, job: u64, is_detached: bool) -> io::Result<()> {
        if self.is_complete() {
            return Ok(());
        }
        let suffix = if is_detached { DETACHED } else { "" };
        self.file.write_all_at(format!("{job} {url}\n{suffix}").as_bytes(), 0)
    }

    /// Returns whether the recorded job was left running on purpose.
    pub(crate) fn is_detached(&self) -> bool {
        self.contents().ends_with(DETACHED)
    }

    /// Returns whether the lock's own job has completed the output, even if the file is gone.
    pub(crate) fn is_complete(&self) -> bool {
        self.contents().ends_with(LOCK_COMPLETE)
    }

    /// Chooses whether the file outlives the lock, as it would a killed process.
    pub(crate) fn keep_file(&mut self, keeps_file: bool) {
        self.keeps_file = keeps_file;
    }
}

impl Drop for OutputLock {
    fn drop(&mut self) {
        if !self.keeps_file && self.is_in_place() {
            // Best effort: the next run detects a stale lock file.
            let _ = fs::remove_file(&self.path);
        }
    }
}

fn parse_job(text: &str) -> Option<(String, u64)> {
    let (job, url) = text.lines().next()?.split_once(' ')?;
    Some((url.to_owned(), job.parse().ok()?))
}

/// The writer of an unfinished output directory.
#[derive(Debug)]
pub enum LockHolder {
    /// A driver is running.
    Running,
    /// The driver is gone, and its job with it.
    Gone,
    /// The driver is gone, and only the coordinator at this URL knows the state of this job.
    Remote(String, u64),
}

/// Returns the writer of `dir`, if its lock file shows one.
pub fn writer(dir: &Path) -> Option<LockHolder> {
    let text =
        fs::read_to_string(dir.join(LOCK_FILE)).ok().filter(|it| !it.ends_with(LOCK_COMPLETE))?;
    match File::open(dir.join(LOCK_FILE)).ok()?.try_lock_shared() {
        Ok(()) => Some(
            parse_job(&text).map_or(LockHolder::Gone, |(url, job)| LockHolder::Remote(url, job)),
        ),
        Err(TryLockError::WouldBlock) => Some(LockHolder::Running),
        Err(TryLockError::Error(_)) => None,
    }
}

fn is_locked(dir: &Path) -> io::Error {
    io::Error::other(format!("another run writes to the output {}", dir.escaped()))
}

/// Removes the lock file of a complete output, with which readers would take it for unfinished. The
/// caller must sync the directory.
pub(crate) fn release(dir: &Path) -> io::Result<()> {
    let path = dir.join(LOCK_FILE);
    // The driver has the file open, and learns the result even if the coordinator cannot report it.
    // The file may belong to another user.
    let file = File::options().append(true).open(&path);
    let _ = file.and_then(|mut file| file.write_all(LOCK_COMPLETE.as_bytes()));
    match fs::remove_file(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

/// Returns whether the directory belongs to a run that has not completed.
pub fn is_incomplete(dir: &Path) -> bool {
    fs::read_to_string(dir.join(LOCK_FILE)).is_ok_and(|text| !text.ends_with(LOCK_COMPLETE))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outlives_its_driver_and_spares_a_later_lock() {
        let dir = tempfile::tempdir().expect("temp dir");
        let dir = dir.path();
        assert!(OutputLock::acquire_stale(dir).expect("inspected").is_none());
        let mut lock = OutputLock::create(dir).expect("locked").expect("locks are supported");
        assert!(OutputLock::acquire(dir).is_err() && OutputLock::acquire_stale(dir).is_err());
        lock.record_job("http://host:1,http://host:2", 7, true).expect("written");
        lock.keep_file(true);
        drop(lock);
        assert!(is_incomplete(dir) && OutputLock::create(dir).is_err());

        let stale = OutputLock::acquire_stale(dir).expect("inspected").expect("a stale lock");
        assert_eq!(stale.job(), Some(("http://host:1,http://host:2".into(), 7)));
        assert!(stale.is_detached() && !stale.is_complete());
        release(dir).expect("released");
        let later = OutputLock::create(dir).expect("locked").expect("locks are supported");
        assert!(stale.is_complete() && !later.is_complete());
        drop(stale);
        assert!(is_incomplete(dir));
    }
}
