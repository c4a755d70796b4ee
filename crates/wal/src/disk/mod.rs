//! The file system abstraction, with real and simulated implementations.
//!
//! Both follow the same durability model. Written bytes are durable once [`File::sync_data`]
//! returns. A directory change (create, rename, remove) is durable once [`Disk::sync_dir`] returns.
//! A crash before then may keep any subset of the written bytes, in any mix of old and new, and any
//! prefix of the directory changes. After a failed sync nothing is guaranteed, even if a retry
//! succeeds.

mod injection;
mod read_only;
mod real;
mod sim;

use std::io;
use std::path::Path;

pub use injection::DiskState;
pub use read_only::{ReadOnlyDisk, ReadOnlyFile};
pub use real::write_out;
pub use real::{DiskSpace, RealDisk, RealFile, RealLock};
pub use sim::{Crash, Fault, SimDisk, SimFile, SimLock};

/// Returns whether an error means that the disk is full, or that a user or project quota is
/// exceeded.
pub fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// The advice for a node that has lost its log or its identity.
pub const LOST_NODE_HINT: &str = "if other nodes have its data, empty its directory, start it with \
    --join HOST:PORT, and run `kontiki cluster readmit --node N`. Otherwise keep the directory, and \
    restore a backup";

/// Returns an operator hint to append to an I/O error message, or an empty string.
pub fn hint(error: &io::Error) -> &'static str {
    const EIO: i32 = 5;
    const ENFILE: i32 = 23;
    const EMFILE: i32 = 24;
    match error.kind() {
        _ if matches!(error.raw_os_error(), Some(EMFILE | ENFILE)) => {
            "\nhint: too many open files and connections: raise the limit (`ulimit -n`, or the \
             service's LimitNOFILE=) and restart the node; nothing is lost"
        }
        io::ErrorKind::PermissionDenied => {
            "\nhint: give the user that runs the node ownership of the file, with read and write \
             permission, and restart the node; nothing is lost"
        }
        io::ErrorKind::OutOfMemory => {
            "\nhint: the system is out of memory: free some, or lower the node's `memory` setting, \
             and restart the node; nothing is lost"
        }
        _ if is_full(error) => {
            "\nhint: the disk is full, or a quota is exceeded: free some space and restart the node"
        }
        io::ErrorKind::ReadOnlyFilesystem => {
            "\nhint: the file system is read-only. Under systemd, add the directory to the \
             service's ReadWritePaths=; in a container, mount a volume there. After a disk error, \
             check the system log, repair or replace the disk, and restart the node"
        }
        _ if error.raw_os_error() == Some(EIO) => {
            "\nhint: the disk is failing: check the system log, and restart the node on a healthy \
             disk. If its files are lost, use --join HOST:PORT and `kontiki cluster \
             readmit --node N`"
        }
        _ => "",
    }
}

/// A file system. Clones are handles to the same disk.
pub trait Disk: Clone + Send + Sync + 'static {
    /// An open file.
    type File: File;
    /// An exclusive lock on a directory, released on drop.
    type Lock: Send + Sync + 'static;

    /// Creates a file for reading and writing. Fails if it exists.
    fn create(&self, path: &Path) -> io::Result<Self::File>;
    /// Opens an existing file for reading and writing.
    fn open(&self, path: &Path) -> io::Result<Self::File>;
    /// Returns whether a file or directory exists at `path`.
    fn exists(&self, path: &Path) -> io::Result<bool>;
    /// Atomically renames a file, replacing any existing target.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Removes a file.
    fn remove(&self, path: &Path) -> io::Result<()>;
    /// Removes a directory recursively. Succeeds if it does not exist.
    fn remove_dir(&self, path: &Path) -> io::Result<()>;
    /// Creates a directory and its parents. Succeeds if it exists.
    fn create_dir(&self, path: &Path) -> io::Result<()>;
    /// Returns the sorted names of the entries in `path`.
    fn list(&self, path: &Path) -> io::Result<Vec<String>>;
    /// Makes the directory entries of `path` durable.
    fn sync_dir(&self, path: &Path) -> io::Result<()>;
    /// Returns the bytes available to an unprivileged process on the file system of `path`, or
    /// `u64::MAX` if unknown.
    fn free_space(&self, path: &Path) -> io::Result<u64>;
    /// Returns the total size of the file system of `path`, or `u64::MAX` if unknown.
    fn total_space(&self, _path: &Path) -> io::Result<u64> {
        Ok(u64::MAX)
    }
    /// Locks the file `path` against other processes, creating it if needed. Returns `None` if it
    /// is already locked.
    fn lock(&self, path: &Path) -> io::Result<Option<Self::Lock>>;
}

/// An open file, with positioned reads and writes only.
pub trait File: Send + Sync + 'static {
    /// Reads up to `buffer.len()` bytes at `offset`. Returns 0 at the end of the file.
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize>;
    /// Writes all of `data` at `offset`, extending the file as needed.
    fn write_at(&self, data: &[u8], offset: u64) -> io::Result<()>;
    /// Fills the file with `length` allocated zero bytes, so that later overwrites neither run out
    /// of space nor change metadata.
    fn preallocate(&self, length: u64) -> io::Result<()>;
    /// Allocates `length` bytes of disk space with arbitrary content, so that removing the file
    /// frees that much.
    fn hold(&self, length: u64) -> io::Result<()> {
        self.preallocate(length)
    }
    /// Truncates or extends the file.
    fn set_len(&self, length: u64) -> io::Result<()>;
    /// Returns the file's length in bytes.
    fn len(&self) -> io::Result<u64>;
    /// Returns whether the file is empty.
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }
    /// Makes the file's data and length durable.
    fn sync_data(&self) -> io::Result<()>;
    /// Starts asynchronous writeback of a range. This is only a hint, which avoids one large sync
    /// that would delay all other writers.
    fn write_out(&self, _offset: u64, _length: u64) {}

    /// Reads exactly `buffer.len()` bytes.
    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let mut filled = 0;
        while filled < buffer.len() {
            match self.read_at(&mut buffer[filled..], offset + filled as u64)? {
                0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                read => filled += read,
            }
        }
        Ok(())
    }
}

/// Reads a whole file of at most `limit` bytes.
///
/// # Errors
/// Returns I/O errors, and [`io::ErrorKind::InvalidData`] if the file is longer than `limit`.
pub fn read_file<F: File>(file: &F, limit: u64) -> io::Result<Vec<u8>> {
    let length = file.len()?;
    if length > limit {
        return Err(io::Error::new(
            io::ErrorKind::InvalidData,
            format!("file size {length} exceeds the limit of {limit} bytes"),
        ));
    }
    let mut bytes = vec![0; usize::try_from(length).unwrap_or(usize::MAX)];
    file.read_exact_at(&mut bytes, 0)?;
    Ok(bytes)
}

/// Atomically and durably replaces the file `name` in `directory` with `bytes`.
///
/// # Errors
/// Returns I/O errors. The file then has either its old or its new content.
pub fn replace_file<D: Disk>(
    disk: &D,
    directory: &Path,
    name: &str,
    bytes: &[u8],
) -> io::Result<()> {
    let temporary = directory.join(format!("{name}.new"));
    if disk.exists(&temporary)? {
        disk.remove(&temporary)?;
    }
    let written = disk.create(&temporary).and_then(|file| {
        file.write_at(bytes, 0)?;
        file.sync_data()
    });
    if let Err(error) = written {
        // Do not leave a partial file to take up space on a full disk.
        let _ = disk.remove(&temporary);
        return Err(error);
    }
    disk.rename(&temporary, &directory.join(name))?;
    disk.sync_dir(directory)
}
