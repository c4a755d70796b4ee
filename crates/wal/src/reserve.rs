//! The disk space reserve.
//!
//! Freeing space needs space first: for the deletion's log entry, for the flush, and for the
//! compaction that reclaims the deleted rows. A ballast file holds that space, so that other
//! programs cannot take it. The file is deleted when an essential write runs out of space, and
//! recreated once there is room. Startup has its own file, since a compaction may spend all of the
//! other.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::disk::{Disk, File, is_full};

/// The names of the ballast files in the data directory.
const NAME: &str = "spare-space";
const STARTUP_NAME: &str = "startup-space";
/// Room for a short log segment, with a copy of the last frames.
const STARTUP_BYTES: u64 = 4 << 20;
/// The reserve takes at most `1 / DISK_SHARE_DIVISOR` of the file system, so that small ones remain
/// usable.
const DISK_SHARE_DIVISOR: u64 = 16;

/// A data directory's space reserve. Clones share it.
#[derive(Clone)]
pub struct Reserve<D: Disk> {
    disk: D,
    directory: PathBuf,
    name: &'static str,
    bytes_max: u64,
    state: Arc<Mutex<ReserveState>>,
    /// Held while the file is allocated. That may be slow, so it is separate from the lock that
    /// writers need.
    filling: Arc<Mutex<()>>,
}

/// The status of the ballast file.
#[derive(Debug, Default)]
struct ReserveState {
    /// The size that the file should have.
    bytes: u64,
    /// The size that it has, or 0 if it is missing or incomplete.
    allocated: u64,
    /// Whether the reserve was released and has not been recreated.
    is_depleted: bool,
    /// The number of releases. A release invalidates any allocation in progress.
    releases: u64,
}

impl<D: Disk> Reserve<D> {
    /// Opens the reserve of `directory`, adopting an existing file. Its size is `bytes`, capped at
    /// a sixteenth of the file system.
    pub fn open(disk: D, directory: &Path, bytes: u64) -> Self {
        Self::open_file(disk, directory, NAME, bytes)
    }

    /// Opens the reserve of `directory` that only startup may release.
    pub fn open_for_startup(disk: D, directory: &Path) -> Self {
        Self::open_file(disk, directory, STARTUP_NAME, STARTUP_BYTES)
    }

    fn open_file(disk: D, directory: &Path, name: &'static str, bytes: u64) -> Self {
        let bytes_max = disk.total_space(directory).unwrap_or(u64::MAX) / DISK_SHARE_DIVISOR;
        let bytes = bytes.min(bytes_max);
        let length = disk.open(&directory.join(name)).and_then(|file| file.len());
        let allocated = length.ok().filter(|length| *length >= bytes).unwrap_or(0);
        let state = ReserveState { bytes, allocated, ..ReserveState::default() };
        let (directory, state) = (directory.to_path_buf(), Arc::new(Mutex::new(state)));
        Self { disk, directory, name, bytes_max, state, filling: Arc::default() }
    }

    /// Returns the size of the reserve.
    pub fn bytes(&self) -> u64 {
        self.state().bytes
    }

    /// Changes the size of the reserve, within the same cap. The next [`Reserve::fill`] extends the
    /// file, but never shrinks it.
    pub fn resize(&self, bytes: u64) {
        self.state().bytes = bytes.min(self.bytes_max);
    }

    /// Returns the directory that holds the reserve.
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// Returns whether the reserve was released and has not been recreated, in which case the disk
    /// counts as full. A reserve that never fit does not count, so that a small disk remains
    /// usable.
    pub fn is_depleted(&self) -> bool {
        self.state().is_depleted
    }

    /// Releases the reserved space for an essential write. Returns whether there was any.
    ///
    /// # Errors
    /// Returns I/O errors.
    pub fn release(&self) -> io::Result<bool> {
        let mut state = self.state();
        *state = ReserveState {
            allocated: 0,
            is_depleted: true,
            releases: state.releases + 1,
            ..*state
        };
        release(&self.disk, &self.directory, self.name)
    }

    /// Creates or extends the reserve, if `free_min` bytes would remain free. Returns whether it has
    /// its full size.
    ///
    /// # Errors
    /// Returns I/O errors other than a full disk.
    pub fn fill(&self, free_min: u64) -> io::Result<bool> {
        let _guard = self.filling.lock().unwrap_or_else(PoisonError::into_inner);
        let path = self.directory.join(self.name);
        let exists = self.disk.exists(&path)?;
        let ReserveState { bytes, allocated, releases, .. } = *self.state();
        let allocated = if exists { allocated } else { 0 };
        if allocated >= bytes {
            return Ok(true);
        }
        if exists && allocated == 0 {
            // The file is incomplete.
            self.disk.remove(&path)?;
        }
        if self.disk.free_space(&self.directory)? < (bytes - allocated).saturating_add(free_min) {
            return Ok(false);
        }
        let file = if allocated == 0 { self.disk.create(&path) } else { self.disk.open(&path) };
        let filled = file.and_then(|file| file.hold(bytes));
        let mut state = self.state();
        let is_released = state.releases != releases;
        let is_filled = filled.is_ok() && !is_released;
        if is_filled {
            (state.allocated, state.is_depleted) = (bytes, false);
        } else if (allocated == 0 || is_released) && self.disk.exists(&path)? {
            self.disk.remove(&path)?;
        }
        match filled {
            Err(error) if !is_full(&error) && !is_released => Err(error),
            _ => Ok(is_filled),
        }
    }

    fn state(&self) -> MutexGuard<'_, ReserveState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Deletes a directory's ballast file. Returns whether it existed.
fn release<D: Disk>(disk: &D, directory: &Path, name: &str) -> io::Result<bool> {
    let path = directory.join(name);
    if !disk.exists(&path)? {
        return Ok(false);
    }
    disk.remove(&path)?;
    // Some file systems free the space only after a sync.
    disk.sync_dir(directory)?;
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::SimDisk;

    const BYTES: u64 = 1 << 16;

    #[test]
    fn reserve_is_released_and_refilled() {
        let (disk, directory) = (SimDisk::new(), Path::new("/node"));
        disk.create_dir(directory).unwrap();
        let reserve = Reserve::open(disk.clone(), directory, BYTES);
        assert!(!reserve.is_depleted());
        assert!(reserve.fill(0).unwrap());
        // Another program fills the disk.
        disk.set_capacity(BYTES);
        assert_eq!(disk.free_space(directory).unwrap(), 0);
        let reserve = Reserve::open(disk.clone(), directory, BYTES);
        assert!(reserve.release().unwrap());
        assert_eq!(disk.free_space(directory).unwrap(), BYTES);
        assert!(reserve.is_depleted() && !reserve.release().unwrap());
        assert!(!reserve.fill(1).unwrap());
        assert!(reserve.is_depleted());
        disk.set_capacity(2 * BYTES);
        assert!(reserve.fill(1).unwrap());
        assert!(!reserve.is_depleted());
    }

    #[test]
    fn reserve_grows_and_survives_failed_growth() {
        let (disk, directory) = (SimDisk::new(), Path::new("/node"));
        disk.create_dir(directory).unwrap();
        let length = || disk.open(&directory.join(NAME)).unwrap().len().unwrap();
        let reserve = Reserve::open(disk.clone(), directory, BYTES);
        assert!(reserve.fill(0).unwrap());
        disk.set_capacity(3 * BYTES);
        reserve.resize(2 * BYTES);
        assert!(reserve.fill(BYTES).unwrap());
        assert_eq!(length(), 2 * BYTES);
        reserve.resize(3 * BYTES);
        assert!(!reserve.fill(BYTES).unwrap() && !reserve.is_depleted());
        assert_eq!(length(), 2 * BYTES);
        // A restart adopts the larger file.
        assert!(Reserve::open(disk.clone(), directory, BYTES).fill(0).unwrap());
        assert_eq!(length(), 2 * BYTES);
    }
}
