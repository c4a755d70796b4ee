//! A simulated in-memory disk that loses unsynced writes in a crash.
//!
//! All its choices derive from the crash's seed, so runs are reproducible byte for byte. Each
//! handle belongs to one *boot* of the disk. A crash starts a new boot and invalidates all earlier
//! handles, so that a crashed node's threads cannot write to its successor's disk.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use kontiki_types::{CollectBTree, SplitMix64};

use super::{Disk, File};

mod content;
#[cfg(test)]
mod tests;

use content::Content;

/// A simulated disk. Clones are handles to the same disk and boot.
#[derive(Clone)]
pub struct SimDisk {
    state: Arc<Mutex<DiskState>>,
    boot: u64,
}

/// A file on a [`SimDisk`].
pub struct SimFile {
    disk: SimDisk,
    id: u64,
}

/// A lock on a [`SimDisk`], released on drop or by a crash.
pub struct SimLock {
    disk: SimDisk,
    path: PathBuf,
}

/// The effect of a crash on unsynced data and directory entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Crash {
    /// Only synced data survives.
    LoseAll,
    /// A clean shutdown: all data survives and is durable.
    KeepAll,
    /// A process crash, as by `kill -9`: all data stays readable, but unsynced data is still not
    /// durable. The seed decides which pages from failed syncs are evicted from the page cache.
    Kill(u64),
    /// A power loss driven by this seed. Any subset of the unsynced pages survives, possibly torn
    /// at any byte, along with any prefix of the directory changes. File lengths persist
    /// independently of contents.
    Seed(u64),
}

/// An injectable fault. Each fires once, on the next matching operation, in injection order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// A read fails with `EIO`.
    Read,
    /// A write fails with `EIO`, after part of it may have reached the page cache.
    Write,
    /// A sync fails with `EIO`. Its pages are marked clean, and may be lost in the next crash.
    Sync,
    /// A sync stalls for this long; see [`SimDisk::take_stall`].
    Stall(Duration),
}

struct DiskState {
    boot: u64,
    files: BTreeMap<u64, Content>,
    names: BTreeMap<PathBuf, u64>,
    durable_names: BTreeMap<PathBuf, u64>,
    changes: Vec<(PathBuf, NameChange)>,
    directories: BTreeSet<PathBuf>,
    locks: BTreeSet<PathBuf>,
    next_file: u64,
    capacity: u64,
    /// The space that is used outside the files.
    external_bytes: u64,
    copies_on_write: bool,
    faults: Vec<Fault>,
    sync_lies: bool,
    syncs: u64,
    stalled: Duration,
    operations_until_power_cut: Option<u64>,
}

#[derive(Clone)]
enum NameChange {
    Create(PathBuf, u64),
    Rename(PathBuf, PathBuf),
    Remove(PathBuf),
}

impl NameChange {
    fn apply(&self, names: &mut BTreeMap<PathBuf, u64>) {
        match self {
            Self::Create(path, id) => {
                names.insert(path.clone(), *id);
            }
            Self::Rename(from, to) => {
                if let Some(id) = names.remove(from) {
                    names.insert(to.clone(), id);
                }
            }
            Self::Remove(path) => {
                names.remove(path);
            }
        }
    }
}

impl Default for SimDisk {
    fn default() -> Self {
        Self::new()
    }
}

impl SimDisk {
    /// Creates an empty disk of unlimited capacity.
    pub fn new() -> Self {
        let state = DiskState {
            boot: 0,
            files: BTreeMap::new(),
            names: BTreeMap::new(),
            durable_names: BTreeMap::new(),
            changes: Vec::new(),
            directories: BTreeSet::new(),
            locks: BTreeSet::new(),
            next_file: 1,
            capacity: u64::MAX / 2,
            external_bytes: 0,
            copies_on_write: false,
            faults: Vec::new(),
            sync_lies: false,
            syncs: 0,
            stalled: Duration::ZERO,
            operations_until_power_cut: None,
        };
        Self { state: Arc::new(Mutex::new(state)), boot: 0 }
    }

    /// Simulates a crash: invalidates all handles, and discards unsynced data as `crash` specifies.
    /// Returns a handle for the next process.
    #[must_use]
    pub fn crash(&self, crash: Crash) -> Self {
        let mut state = self.lock_state();
        state.crash(crash);
        Self { state: Arc::clone(&self.state), boot: state.boot }
    }

    /// Returns an independent copy of the disk, including its unsynced state.
    #[must_use]
    pub fn fork(&self) -> Self {
        let state = self.lock_state();
        let copy = DiskState {
            boot: state.boot,
            files: state.files.clone(),
            names: state.names.clone(),
            durable_names: state.durable_names.clone(),
            changes: state.changes.clone(),
            directories: state.directories.clone(),
            locks: BTreeSet::new(),
            next_file: state.next_file,
            capacity: state.capacity,
            external_bytes: state.external_bytes,
            copies_on_write: state.copies_on_write,
            faults: state.faults.clone(),
            sync_lies: state.sync_lies,
            syncs: state.syncs,
            stalled: state.stalled,
            operations_until_power_cut: state.operations_until_power_cut,
        };
        let boot = copy.boot;
        Self { state: Arc::new(Mutex::new(copy)), boot }
    }

    /// Injects a fault.
    pub fn inject(&self, fault: Fault) {
        self.lock_state().faults.push(fault);
    }

    /// Cancels the injected faults that have not fired yet.
    pub fn clear_faults(&self) {
        self.lock_state().faults.clear();
    }

    /// Limits the total size of all files. Writes beyond it fail with `ENOSPC`.
    pub fn set_capacity(&self, bytes: u64) {
        self.lock_state().capacity = bytes;
    }

    /// Sets the space that a state engine in memory would use on this disk.
    pub fn set_external_bytes(&self, bytes: u64) {
        self.lock_state().external_bytes = bytes;
    }

    /// Returns the used bytes and the capacity.
    pub fn usage(&self) -> (u64, u64) {
        let state = self.lock_state();
        (state.used(), state.capacity)
    }

    /// Sets whether to emulate a copy-on-write file system, where overwrites also need free space.
    /// A write that runs out of space may be partially applied.
    pub fn set_copy_on_write(&self, copies: bool) {
        self.lock_state().copies_on_write = copies;
    }

    /// Sets whether syncs succeed without making anything durable. Tests inject this bug to show
    /// that they would detect a missing sync.
    pub fn set_sync_lies(&self, lies: bool) {
        self.lock_state().sync_lies = lies;
    }

    /// Returns the number of file syncs requested.
    pub fn syncs(&self) -> u64 {
        self.lock_state().syncs
    }

    /// Returns the total stall time since the last call. A simulator adds it to its clock.
    pub fn take_stall(&self) -> Duration {
        std::mem::take(&mut self.lock_state().stalled)
    }

    /// Simulates bit rot by durably changing stored bytes. Returns `false` if the file does not
    /// exist or ends before `offset`.
    pub fn rot(&self, path: &Path, offset: u64, change: impl FnOnce(&mut [u8])) -> bool {
        let mut state = self.lock_state();
        let Some(&id) = state.names.get(path) else { return false };
        state.files.get_mut(&id).is_some_and(|content| content.rot(offset, change))
    }

    /// Durably truncates a file, to simulate corruption. Returns `false` if it does not exist.
    pub fn cut(&self, path: &Path, length: u64) -> bool {
        let mut state = self.lock_state();
        let Some(&id) = state.names.get(path) else { return false };
        let Some(content) = state.files.get_mut(&id) else { return false };
        content.set_len(length);
        content.sync();
        true
    }

    /// Cuts the power after `operations` more modifying operations. All later ones fail, until the
    /// disk [crashes](SimDisk::crash).
    pub fn cut_power_after(&self, operations: u64) {
        self.lock_state().operations_until_power_cut = Some(operations);
    }

    /// Returns a file's readable contents, durable or not.
    pub fn contents(&self, path: &Path) -> Option<Vec<u8>> {
        let state = self.lock_state();
        Some(state.files.get(state.names.get(path)?)?.bytes().to_vec())
    }

    /// Durably replaces a file's contents, to simulate corruption. Returns `false` if it does not
    /// exist.
    pub fn overwrite(&self, path: &Path, bytes: Vec<u8>) -> bool {
        let mut state = self.lock_state();
        let Some(&id) = state.names.get(path) else { return false };
        state.files.insert(id, Content::durable(bytes));
        true
    }

    /// Returns all files with their lengths, sorted by path.
    pub fn files(&self) -> Vec<(PathBuf, u64)> {
        let state = self.lock_state();
        let length = |id| state.files.get(id).map_or(0, Content::len);
        state.names.iter().map(|(path, id)| (path.clone(), length(id))).collect()
    }

    fn lock_state(&self) -> MutexGuard<'_, DiskState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn lock_for_read(&self) -> io::Result<MutexGuard<'_, DiskState>> {
        let state = self.lock_state();
        if state.boot == self.boot {
            Ok(state)
        } else {
            Err(io::Error::other("the process that opened this disk has crashed"))
        }
    }

    /// Like `alive`, for a modifying operation, which counts towards a scheduled power cut.
    fn lock_for_write(&self) -> io::Result<MutexGuard<'_, DiskState>> {
        let mut state = self.lock_for_read()?;
        if let Some(fuse) = &mut state.operations_until_power_cut {
            if *fuse == 0 {
                return Err(io::Error::other("the power is off"));
            }
            *fuse -= 1;
        }
        Ok(state)
    }
}

impl DiskState {
    fn crash(&mut self, crash: Crash) {
        self.boot += 1;
        self.operations_until_power_cut = None;
        self.locks.clear();
        self.faults.clear();
        if let Crash::Kill(seed) = crash {
            let mut random = SplitMix64::new(seed);
            for content in self.files.values_mut() {
                content.evict(&mut random);
            }
            return;
        }
        let mut random = match crash {
            Crash::Seed(seed) => Some(SplitMix64::new(seed)),
            Crash::LoseAll | Crash::KeepAll | Crash::Kill(_) => None,
        };
        let surviving = match (&mut random, crash) {
            (Some(random), _) => random.below(self.changes.len() as u64 + 1) as usize,
            (None, Crash::KeepAll) => self.changes.len(),
            (None, _) => 0,
        };
        for (_, change) in self.changes.drain(..).take(surviving) {
            change.apply(&mut self.durable_names);
        }
        self.names = self.durable_names.clone();
        self.collect_garbage();
        for content in self.files.values_mut() {
            match (&mut random, crash) {
                (Some(random), _) => content.crash(random),
                (None, Crash::KeepAll) => content.sync_all(),
                (None, _) => content.lose_unsynced(),
            }
        }
    }

    fn used(&self) -> u64 {
        let named = self.names.values().filter_map(|id| self.files.get(id));
        named.map(Content::len).sum::<u64>() + self.external_bytes
    }

    /// Drops the files that no current, durable or pending name refers to.
    fn collect_garbage(&mut self) {
        let created = self.changes.iter().filter_map(|(_, change)| match change {
            NameChange::Create(_, id) => Some(*id),
            NameChange::Rename(..) | NameChange::Remove(_) => None,
        });
        let named = self.names.values().chain(self.durable_names.values()).copied();
        let reachable: BTreeSet<u64> = named.chain(created).collect_btree();
        self.files.retain(|id, _| reachable.contains(id));
    }

    fn check_space(&self, additional: u64) -> io::Result<()> {
        if additional == 0 || self.used().saturating_add(additional) <= self.capacity {
            Ok(())
        } else {
            Err(io::ErrorKind::StorageFull.into())
        }
    }

    fn take_fault(&mut self, matches: impl Fn(&Fault) -> bool) -> Option<Fault> {
        let position = self.faults.iter().position(matches)?;
        Some(self.faults.remove(position))
    }

    fn change(&mut self, path: &Path, change: NameChange) {
        change.apply(&mut self.names);
        let parent = path.parent().unwrap_or(Path::new("")).to_path_buf();
        self.changes.push((parent, change));
    }

    fn content(&mut self, id: u64) -> io::Result<&mut Content> {
        self.files.get_mut(&id).ok_or_else(|| io::ErrorKind::NotFound.into())
    }
}

fn injected_error(operation: &str) -> io::Error {
    io::Error::other(format!("injected {operation} error"))
}

impl Disk for SimDisk {
    type File = SimFile;
    type Lock = SimLock;

    fn create(&self, path: &Path) -> io::Result<SimFile> {
        let mut state = self.lock_for_write()?;
        if state.names.contains_key(path) {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        let id = state.next_file;
        state.next_file += 1;
        state.files.insert(id, Content::default());
        state.change(path, NameChange::Create(path.to_path_buf(), id));
        Ok(SimFile { disk: self.clone(), id })
    }

    fn open(&self, path: &Path) -> io::Result<SimFile> {
        let state = self.lock_for_read()?;
        let id = *state.names.get(path).ok_or(io::ErrorKind::NotFound)?;
        Ok(SimFile { disk: self.clone(), id })
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        let state = self.lock_for_read()?;
        Ok(state.names.contains_key(path) || state.directories.contains(path))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut state = self.lock_for_write()?;
        if !state.names.contains_key(from) {
            return Err(io::ErrorKind::NotFound.into());
        }
        state.change(to, NameChange::Rename(from.to_path_buf(), to.to_path_buf()));
        Ok(())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let mut state = self.lock_for_write()?;
        if !state.names.contains_key(path) {
            return Err(io::ErrorKind::NotFound.into());
        }
        state.change(path, NameChange::Remove(path.to_path_buf()));
        Ok(())
    }

    fn remove_dir(&self, path: &Path) -> io::Result<()> {
        let mut state = self.lock_for_write()?;
        let children: Vec<PathBuf> =
            state.names.keys().filter(|name| name.starts_with(path)).cloned().collect();
        for name in children {
            state.change(&name, NameChange::Remove(name.clone()));
        }
        state.directories.retain(|directory| !directory.starts_with(path));
        Ok(())
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        let mut state = self.lock_for_read()?;
        for ancestor in path.ancestors() {
            state.directories.insert(ancestor.to_path_buf());
        }
        Ok(())
    }

    fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        let state = self.lock_for_read()?;
        if !state.directories.contains(path) {
            return Err(io::ErrorKind::NotFound.into());
        }
        let children = state.names.keys().chain(&state.directories);
        let names: BTreeSet<String> = children
            .filter(|name| name.parent() == Some(path))
            .filter_map(|name| Some(name.file_name()?.to_string_lossy().into_owned()))
            .collect_btree();
        Ok(names.into_iter().collect())
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        let mut state = self.lock_for_write()?;
        if state.sync_lies {
            return Ok(());
        }
        let changes = std::mem::take(&mut state.changes);
        for (directory, change) in changes {
            if directory == path {
                change.apply(&mut state.durable_names);
            } else {
                state.changes.push((directory, change));
            }
        }
        state.collect_garbage();
        Ok(())
    }

    fn free_space(&self, _path: &Path) -> io::Result<u64> {
        let state = self.lock_for_read()?;
        Ok(state.capacity.saturating_sub(state.used()))
    }

    fn lock(&self, path: &Path) -> io::Result<Option<SimLock>> {
        let mut state = self.lock_for_read()?;
        let free = state.locks.insert(path.to_path_buf());
        Ok(free.then(|| SimLock { disk: self.clone(), path: path.to_path_buf() }))
    }
}

impl Drop for SimLock {
    fn drop(&mut self) {
        if let Ok(mut state) = self.disk.lock_for_read() {
            state.locks.remove(&self.path);
        }
    }
}

impl SimFile {
    fn check_growth(state: &mut DiskState, id: u64, length: u64) -> io::Result<()> {
        let current_length = state.content(id)?.len();
        state.check_space(length.saturating_sub(current_length))
    }
}

impl File for SimFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        let mut state = self.disk.lock_for_read()?;
        if state.take_fault(|fault| *fault == Fault::Read).is_some() {
            return Err(injected_error("read"));
        }
        Ok(state.content(self.id)?.read(buffer, offset))
    }

    fn write_at(&self, data: &[u8], offset: u64) -> io::Result<()> {
        let mut state = self.disk.lock_for_write()?;
        Self::check_growth(&mut state, self.id, offset + data.len() as u64)?;
        let free = state.capacity.saturating_sub(state.used());
        if state.copies_on_write && free < data.len() as u64 {
            let fits = usize::try_from(free).unwrap_or(0);
            state.content(self.id)?.write(&data[..fits], offset);
            return Err(io::ErrorKind::StorageFull.into());
        }
        if state.take_fault(|fault| *fault == Fault::Write).is_some() {
            state.content(self.id)?.write(&data[..data.len() / 2], offset);
            return Err(injected_error("write"));
        }
        state.content(self.id)?.write(data, offset);
        Ok(())
    }

    fn preallocate(&self, length: u64) -> io::Result<()> {
        let mut state = self.disk.lock_for_write()?;
        Self::check_growth(&mut state, self.id, length)?;
        let content = state.content(self.id)?;
        content.set_len(0);
        content.set_len(length);
        content.sync();
        Ok(())
    }

    fn set_len(&self, length: u64) -> io::Result<()> {
        let mut state = self.disk.lock_for_write()?;
        Self::check_growth(&mut state, self.id, length)?;
        state.content(self.id)?.set_len(length);
        Ok(())
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.disk.lock_for_read()?.content(self.id)?.len())
    }

    fn sync_data(&self) -> io::Result<()> {
        let mut state = self.disk.lock_for_write()?;
        state.syncs += 1;
        if let Some(Fault::Stall(time)) = state.take_fault(|fault| matches!(fault, Fault::Stall(_)))
        {
            state.stalled += time;
        }
        if state.take_fault(|fault| *fault == Fault::Sync).is_some() {
            state.content(self.id)?.fail_sync();
            return Err(injected_error("sync"));
        }
        if !state.sync_lies {
            state.content(self.id)?.sync();
        }
        Ok(())
    }
}
