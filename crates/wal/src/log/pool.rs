//! The pool of spare segment files, either preallocated or recycled.
//!
//! A file's rename to `spare-` is durable before any byte of it is overwritten, so a crash never
//! restores a `segment-` name with other content.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use super::segment;
use super::sizes::SegmentSizes;
use crate::disk::{Disk, File, is_full};

/// A log's spare segments. Clones share the pool, and [`SparePool::fill`] may run on any thread.
pub struct SparePool<D: Disk> {
    disk: D,
    directory: PathBuf,
    sizes: SegmentSizes,
    target_count: usize,
    /// The free space that must remain after allocating a spare.
    free_min: u64,
    state: Arc<Mutex<PoolState>>,
    filling: Arc<Mutex<()>>,
    taken: Arc<Condvar>,
}

#[derive(Default)]
struct PoolState {
    ready: Vec<Spare>,
    next: u64,
    /// The size of new spares.
    spare_bytes: u64,
}

/// A function that gives an empty file its length and its blocks.
type Allocator<D> = fn(&<D as Disk>::File, u64) -> io::Result<()>;

/// A spare segment file.
pub(super) struct Spare {
    pub(super) path: PathBuf,
    pub(super) bytes: u64,
}

impl<D: Disk> Clone for SparePool<D> {
    fn clone(&self) -> Self {
        Self {
            disk: self.disk.clone(),
            directory: self.directory.clone(),
            sizes: self.sizes,
            target_count: self.target_count,
            free_min: self.free_min,
            state: Arc::clone(&self.state),
            filling: Arc::clone(&self.filling),
            taken: Arc::clone(&self.taken),
        }
    }
}

impl<D: Disk> SparePool<D> {
    /// Adopts the spares left by a previous process, and removes incomplete or surplus ones.
    pub(super) fn open(
        disk: &D,
        directory: &Path,
        sizes: SegmentSizes,
        wanted: usize,
        free_min: u64,
    ) -> io::Result<Self> {
        let mut state = PoolState { spare_bytes: sizes.smallest(), ..PoolState::default() };
        for name in disk.list(directory)?.into_iter().filter(|name| segment::is_spare(name)) {
            let path = directory.join(&name);
            let bytes = disk.open(&path)?.len()?;
            let number = name.strip_prefix("spare-").and_then(|rest| rest.strip_suffix(".log"));
            let number = number.and_then(|digits| u64::from_str_radix(digits, 16).ok());
            match number {
                Some(number) if sizes.contains(bytes) && state.ready.len() < wanted => {
                    state.next = state.next.max(number + 1);
                    state.ready.push(Spare { path, bytes });
                }
                _ => disk.remove(&path)?,
            }
        }
        Ok(Self {
            disk: disk.clone(),
            directory: directory.to_path_buf(),
            sizes,
            target_count: wanted,
            free_min,
            state: Arc::new(Mutex::new(state)),
            filling: Arc::default(),
            taken: Arc::default(),
        })
    }

    /// Returns the number of ready spares.
    pub fn ready(&self) -> usize {
        self.state().ready.len()
    }

    /// Returns the total size of the ready spares.
    pub(super) fn ready_bytes(&self) -> u64 {
        self.state().ready.iter().map(|spare| spare.bytes).sum()
    }

    /// Sizes the next spares for a log of `log_bytes`, so that each at most doubles it.
    pub(super) fn size_for(&self, log_bytes: u64) {
        self.state().spare_bytes = self.sizes.round_down(log_bytes);
    }

    /// Returns the size of new spares.
    pub fn spare_bytes(&self) -> u64 {
        self.state().spare_bytes
    }

    /// Returns the size of new spares, or a smaller one if that would make the disk count as full.
    pub(super) fn affordable_bytes(&self) -> u64 {
        let free = self.disk.free_space(&self.directory).unwrap_or(u64::MAX);
        self.spare_bytes().min(self.sizes.round_down(free.saturating_sub(self.free_min)))
    }

    /// Gives back all space but that of one spare of the smallest size.
    pub(super) fn shrink(&self) -> io::Result<()> {
        let smallest = self.sizes.smallest();
        let mut state = self.state();
        state.spare_bytes = smallest;
        while state.ready.len() > 1 {
            state.ready.pop().map_or(Ok(()), |spare| self.disk.remove(&spare.path))?;
        }
        // Truncating keeps the blocks, which a new file could not get.
        if let Some(mut spare) = state.ready.pop_if(|spare| spare.bytes > smallest) {
            self.disk.open(&spare.path)?.set_len(smallest)?;
            spare.bytes = smallest;
            state.ready.push(spare);
        }
        Ok(())
    }

    /// Returns whether the pool is empty, so that [`SparePool::fill`] is due.
    pub fn needs_fill(&self) -> bool {
        self.ready() == 0
    }

    /// Blocks until [`SparePool::fill`] is due, or `timeout` elapses.
    pub fn wait_until_empty(&self, timeout: Duration) {
        let state = self.state();
        let waited = self.taken.wait_timeout_while(state, timeout, |state| !state.ready.is_empty());
        drop(waited.unwrap_or_else(PoisonError::into_inner));
    }

    /// Allocates a spare if the pool is empty and enough free space would remain. This writes a
    /// whole segment, so call it from a background thread, which keeps allocation off the log
    /// thread.
    ///
    /// # Errors
    /// Returns [`io::ErrorKind::StorageFull`] or another I/O error, leaving no file behind.
    pub fn fill(&self) -> io::Result<()> {
        self.fill_with(D::File::preallocate)
    }

    /// Like [`SparePool::fill`], but only reserves the blocks. That takes no disk bandwidth, but
    /// until the file is recycled, each sync also has to commit file system metadata.
    ///
    /// # Errors
    /// See [`SparePool::fill`].
    pub fn fill_without_zeroing(&self) -> io::Result<()> {
        self.fill_with(D::File::hold)
    }

    fn fill_with(&self, allocator: Allocator<D>) -> io::Result<()> {
        let _guard = self.filling.lock().unwrap_or_else(PoisonError::into_inner);
        if !self.needs_fill() {
            return Ok(());
        }
        let spare = self.allocate_with(allocator, self.affordable_bytes(), self.free_min)?;
        self.state().ready.push(spare);
        Ok(())
    }

    /// Takes a ready spare of at least `bytes`. Deletes those that the log has outgrown, so that
    /// larger ones replace them.
    pub(super) fn take(&self, bytes: u64) -> io::Result<Option<Spare>> {
        if bytes > self.sizes.largest() {
            return Ok(None);
        }
        loop {
            let spare = self.state().ready.pop();
            self.taken.notify_all();
            match spare {
                Some(spare) if spare.bytes < bytes => self.disk.remove(&spare.path)?,
                spare => return Ok(spare),
            }
        }
    }

    /// Durably recycles or deletes a released segment. On a full disk, at most one spare is kept.
    pub(super) fn release_segment(
        &self,
        path: &Path,
        bytes: u64,
        disk_is_full: bool,
    ) -> io::Result<()> {
        let wanted = if disk_is_full { 1 } else { self.target_count };
        let is_reusable = self.sizes.contains(bytes) && bytes >= self.spare_bytes();
        if !is_reusable || self.ready() >= wanted {
            self.disk.remove(path)?;
            return self.disk.sync_dir(&self.directory);
        }
        let spare = Spare { path: self.next_path(), bytes };
        match self.disk.rename(path, &spare.path) {
            // Unlike a rename, an unlink needs no space.
            Err(error) if is_full(&error) => {
                self.disk.remove(path)?;
                return self.disk.sync_dir(&self.directory);
            }
            renamed => renamed?,
        }
        self.disk.sync_dir(&self.directory)?;
        self.state().ready.push(spare);
        Ok(())
    }

    /// Creates a zero-filled file, for use at once.
    pub(super) fn allocate(&self, bytes: u64) -> io::Result<Spare> {
        self.allocate_with(D::File::preallocate, bytes, 0)
    }

    /// Creates a file, if `free_min` bytes would remain free.
    fn allocate_with(
        &self,
        allocator: Allocator<D>,
        bytes: u64,
        free_min: u64,
    ) -> io::Result<Spare> {
        // Check first, since filling the disk before failing would also break its other users.
        if self.disk.free_space(&self.directory)? < bytes.saturating_add(free_min) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let path = self.next_path();
        let file = self.disk.create(&path)?;
        match allocator(&file, bytes) {
            Ok(()) => Ok(Spare { path, bytes }),
            Err(error) => {
                self.disk.remove(&path)?;
                Err(error)
            }
        }
    }

    fn next_path(&self) -> PathBuf {
        let mut state = self.state();
        state.next += 1;
        self.directory.join(segment::spare_name(state.next - 1))
    }

    fn state(&self) -> MutexGuard<'_, PoolState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
