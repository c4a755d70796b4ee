//! The pool of spare segment files, either preallocated or recycled.
//!
//! A file's rename to `spare-` is durable before any byte of it is overwritten, so a crash never
//! restores a `segment-` name with other content.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use super::segment;
use crate::disk::{Disk, File, is_full};

/// A log's spare segments. Clones share the pool, and [`SparePool::fill`] may run on any thread.
pub struct SparePool<D: Disk> {
    disk: D,
    directory: PathBuf,
    segment_bytes: u64,
    target_count: usize,
    /// The free space that must remain after allocating a spare.
    free_min: u64,
    state: Arc<Mutex<PoolState>>,
    filling: Arc<Mutex<()>>,
    taken: Arc<Condvar>,
}

#[derive(Default)]
struct PoolState {
    ready: Vec<String>,
    next: u64,
}

impl<D: Disk> Clone for SparePool<D> {
    fn clone(&self) -> Self {
        Self {
            disk: self.disk.clone(),
            directory: self.directory.clone(),
            segment_bytes: self.segment_bytes,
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
        segment_bytes: u64,
        wanted: usize,
        free_min: u64,
    ) -> io::Result<Self> {
        let mut state = PoolState::default();
        for name in disk.list(directory)?.into_iter().filter(|name| segment::is_spare(name)) {
            let path = directory.join(&name);
            let is_complete = disk.open(&path)?.len()? == segment_bytes;
            let number = name.strip_prefix("spare-").and_then(|rest| rest.strip_suffix(".log"));
            let number = number.and_then(|digits| u64::from_str_radix(digits, 16).ok());
            match number {
                Some(number) if is_complete && state.ready.len() < wanted => {
                    state.next = state.next.max(number + 1);
                    state.ready.push(name);
                }
                _ => disk.remove(&path)?,
            }
        }
        Ok(Self {
            disk: disk.clone(),
            directory: directory.to_path_buf(),
            segment_bytes,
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
        let _guard = self.filling.lock().unwrap_or_else(PoisonError::into_inner);
        if !self.needs_fill() {
            return Ok(());
        }
        let name = self.allocate(self.segment_bytes, self.free_min)?;
        self.state().ready.push(name);
        Ok(())
    }

    /// Takes or allocates a file of at least `bytes`. Returns its path, its handle, and whether it
    /// came from the pool.
    pub(super) fn take(&self, bytes: u64) -> io::Result<(PathBuf, D::File, bool)> {
        let ready = if bytes == self.segment_bytes { self.state().ready.pop() } else { None };
        self.taken.notify_all();
        let recycled = ready.is_some();
        let name = match ready {
            Some(name) => name,
            None => self.allocate(bytes, 0)?,
        };
        let path = self.directory.join(name);
        let file = self.disk.open(&path)?;
        Ok((path, file, recycled))
    }

    /// Durably recycles or deletes a released segment. On a full disk, at most one spare is kept.
    pub(super) fn release_segment(
        &self,
        path: &Path,
        bytes: u64,
        disk_is_full: bool,
    ) -> io::Result<()> {
        let wanted = if disk_is_full { 1 } else { self.target_count };
        if bytes != self.segment_bytes || self.ready() >= wanted {
            self.disk.remove(path)?;
            return self.disk.sync_dir(&self.directory);
        }
        let name = self.next_name();
        match self.disk.rename(path, &self.directory.join(&name)) {
            // Unlike a rename, an unlink needs no space.
            Err(error) if is_full(&error) => {
                self.disk.remove(path)?;
                return self.disk.sync_dir(&self.directory);
            }
            renamed => renamed?,
        }
        self.disk.sync_dir(&self.directory)?;
        self.state().ready.push(name);
        Ok(())
    }

    fn allocate(&self, bytes: u64, free_min: u64) -> io::Result<String> {
        // Check first, since filling the disk before failing would also break its other users.
        if self.disk.free_space(&self.directory)? < bytes.saturating_add(free_min) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let name = self.next_name();
        let path = self.directory.join(&name);
        let file = self.disk.create(&path)?;
        match file.preallocate(bytes) {
            Ok(()) => Ok(name),
            Err(error) => {
                self.disk.remove(&path)?;
                Err(error)
            }
        }
    }

    fn next_name(&self) -> String {
        let mut state = self.state();
        state.next += 1;
        segment::spare_name(state.next - 1)
    }

    fn state(&self) -> MutexGuard<'_, PoolState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
