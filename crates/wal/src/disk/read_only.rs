//! A read-only disk, for checks that must not modify anything.

use std::fs;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use super::{Disk, File, RealDisk};

/// Read-only access to the local file system. Every modifying operation fails with
/// [`io::ErrorKind::ReadOnlyFilesystem`], even on a writable disk.
#[derive(Clone, Copy, Debug, Default)]
pub struct ReadOnlyDisk;

/// A file on a [`ReadOnlyDisk`].
#[derive(Debug)]
pub struct ReadOnlyFile(fs::File);

fn read_only_error<T>() -> io::Result<T> {
    Err(io::ErrorKind::ReadOnlyFilesystem.into())
}

impl Disk for ReadOnlyDisk {
    type File = ReadOnlyFile;
    type Lock = ();

    fn create(&self, _: &Path) -> io::Result<ReadOnlyFile> {
        read_only_error()
    }

    fn open(&self, path: &Path) -> io::Result<ReadOnlyFile> {
        fs::File::open(path).map(ReadOnlyFile)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        RealDisk.exists(path)
    }

    fn rename(&self, _: &Path, _: &Path) -> io::Result<()> {
        read_only_error()
    }

    fn remove(&self, _: &Path) -> io::Result<()> {
        read_only_error()
    }

    fn remove_dir(&self, _: &Path) -> io::Result<()> {
        read_only_error()
    }

    fn create_dir(&self, _: &Path) -> io::Result<()> {
        read_only_error()
    }

    fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        RealDisk.list(path)
    }

    fn sync_dir(&self, _: &Path) -> io::Result<()> {
        read_only_error()
    }

    fn free_space(&self, path: &Path) -> io::Result<u64> {
        RealDisk.free_space(path)
    }

    fn lock(&self, _: &Path) -> io::Result<Option<()>> {
        read_only_error()
    }
}

impl File for ReadOnlyFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        FileExt::read_at(&self.0, buffer, offset)
    }

    fn write_at(&self, _: &[u8], _: u64) -> io::Result<()> {
        read_only_error()
    }

    fn preallocate(&self, _: u64) -> io::Result<()> {
        read_only_error()
    }

    fn set_len(&self, _: u64) -> io::Result<()> {
        read_only_error()
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.len())
    }

    fn sync_data(&self) -> io::Result<()> {
        read_only_error()
    }
}
