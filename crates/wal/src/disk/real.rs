//! The operating system's file system.

use std::fs;
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::Path;

use kontiki_platform::file::{DIRECT_IO_ALIGNMENT, set_direct_io, start_writeback, try_allocate};
use rustix::fs::{FlockOperation, flock, statvfs};

use super::injection::{delay_sync, limit_free_space};
use super::{Disk, File};

/// The local file system. It creates files and directories with owner-only access, because they
/// hold user data and password hashes.
#[derive(Clone, Copy, Debug, Default)]
pub struct RealDisk;

/// A file on a [`RealDisk`].
#[derive(Debug)]
pub struct RealFile(fs::File);

/// An exclusive `flock`, held until dropped or the process ends.
#[derive(Debug)]
pub struct RealLock(#[expect(dead_code, reason = "held for its lock")] fs::File);

/// The size of a file system, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskSpace {
    /// The space available to an unprivileged process.
    pub free: u64,
    /// The total size.
    pub total: u64,
}

/// The chunk size for writing zeros: large enough for throughput, small enough for memory.
const ZERO_CHUNK_BYTES: usize = 1 << 20;
/// The unit of `st_blocks`.
const BLOCK: u64 = 512;
/// The pause between preallocation chunks, which lets other I/O through.
const PREALLOCATION_PAUSE: std::time::Duration = std::time::Duration::from_millis(2);

impl RealDisk {
    /// Returns the size of the file system of `path`, or `None` if it reports no blocks, as ramfs
    /// and many FUSE file systems do. The call may block for as long as the disk does.
    ///
    /// # Errors
    /// Returns I/O errors.
    pub fn space(self, path: &Path) -> io::Result<Option<DiskSpace>> {
        let status = statvfs(path)?;
        let bytes = |blocks: u64| blocks.saturating_mul(status.f_frsize);
        let (free, total) = (bytes(status.f_bavail), bytes(status.f_blocks));
        Ok((total > 0).then_some(DiskSpace { free, total }))
    }

    /// Revokes world access to a directory that an earlier release created with the default mode.
    /// Group access is kept, since an operator may rely on it.
    ///
    /// # Errors
    /// Fails if the mode cannot be read or changed. A missing directory is not an error.
    pub fn revoke_world_access(self, directory: &Path) -> io::Result<()> {
        let mode = match fs::metadata(directory) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            metadata => metadata?.mode(),
        };
        if mode & 0o007 == 0 {
            return Ok(());
        }
        fs::set_permissions(directory, fs::Permissions::from_mode(mode & 0o7770))
    }
}

impl Disk for RealDisk {
    type File = RealFile;
    type Lock = RealLock;

    fn create(&self, path: &Path) -> io::Result<RealFile> {
        let mut options = fs::OpenOptions::new();
        options.read(true).write(true).create_new(true).mode(0o600).open(path).map(RealFile)
    }

    fn open(&self, path: &Path) -> io::Result<RealFile> {
        fs::OpenOptions::new().read(true).write(true).open(path).map(RealFile)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        path.try_exists()
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn remove_dir(&self, path: &Path) -> io::Result<()> {
        match fs::remove_dir_all(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            result => result,
        }
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        // Missing parents may be shared with other programs, so they get the default mode.
        path.parent().map_or(Ok(()), fs::create_dir_all)?;
        fs::DirBuilder::new().recursive(true).mode(0o700).create(path)
    }

    fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(path)? {
            names.push(entry?.file_name().to_string_lossy().into_owned());
        }
        names.sort_unstable();
        Ok(names)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        fs::File::open(path)?.sync_all()
    }

    fn free_space(&self, path: &Path) -> io::Result<u64> {
        Ok(limit_free_space(self.space(path)?.map_or(u64::MAX, |space| space.free)))
    }

    fn total_space(&self, path: &Path) -> io::Result<u64> {
        Ok(self.space(path)?.map_or(u64::MAX, |space| space.total))
    }

    fn lock(&self, path: &Path) -> io::Result<Option<RealLock>> {
        let file = fs::OpenOptions::new().write(true).create(true).truncate(false).open(path)?;
        match flock(&file, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => Ok(Some(RealLock(file))),
            Err(rustix::io::Errno::WOULDBLOCK) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }
}

impl File for RealFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        FileExt::read_at(&self.0, buffer, offset)
    }

    fn write_at(&self, data: &[u8], offset: u64) -> io::Result<()> {
        FileExt::write_all_at(&self.0, data, offset)
    }

    // Write zeros instead of calling `fallocate`. The first write to an unwritten extent converts
    // it, and every `fdatasync` would then pay for that metadata change.
    fn preallocate(&self, length: u64) -> io::Result<()> {
        self.0.set_len(0)?;
        match self.write_zeros_uncached(length) {
            // The file system does not support direct I/O.
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => {
                self.write_zeros(length)?
            }
            result => result?,
        }
        self.0.sync_all()
    }

    // `fallocate` is cheap. If it is unsupported or reserves nothing (ZFS), write incompressible
    // data instead.
    fn hold(&self, length: u64) -> io::Result<()> {
        try_allocate(&self.0, length)?;
        if self.0.metadata()?.blocks().saturating_mul(BLOCK) < length {
            let noise = noise(ZERO_CHUNK_BYTES);
            self.write_chunks(&noise, length, || self.0.sync_data())?;
        }
        self.0.sync_all()
    }

    fn set_len(&self, length: u64) -> io::Result<()> {
        self.0.set_len(length)
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.len())
    }

    fn sync_data(&self) -> io::Result<()> {
        delay_sync();
        self.0.sync_data()
    }

    fn write_out(&self, offset: u64, length: u64) {
        write_out(&self.0, offset, length);
    }
}

/// Returns incompressible pseudo-random bytes.
fn noise(length: usize) -> Vec<u8> {
    let mut state = 0x9e37_79b9_7f4a_7c15_u64;
    let mut next = || {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state.to_le_bytes()
    };
    (0..length.div_ceil(8)).flat_map(|_| next()).take(length).collect()
}

/// Implements [`File::write_out`] for a standard library file.
pub fn write_out(file: &fs::File, offset: u64, length: u64) {
    start_writeback(file, offset, length);
}

impl RealFile {
    /// Writes zeros with direct I/O. Going through the page cache would cost several times as much
    /// CPU, and evict pages that are in use.
    fn write_zeros_uncached(&self, length: u64) -> io::Result<()> {
        set_direct_io(&self.0, true)?;
        let zeros = vec![0; ZERO_CHUNK_BYTES + DIRECT_IO_ALIGNMENT];
        let start = zeros.as_ptr().align_offset(DIRECT_IO_ALIGNMENT).min(DIRECT_IO_ALIGNMENT);
        let written = self.write_chunks(&zeros[start..start + ZERO_CHUNK_BYTES], length, || Ok(()));
        set_direct_io(&self.0, false)?;
        written
    }

    fn write_zeros(&self, length: u64) -> io::Result<()> {
        // Sync each chunk, since one large sync would stall the log's syncs.
        self.write_chunks(&vec![0; ZERO_CHUNK_BYTES], length, || self.0.sync_data())
    }

    fn write_chunks(
        &self,
        chunk: &[u8],
        length: u64,
        after_each: impl Fn() -> io::Result<()>,
    ) -> io::Result<()> {
        let mut offset = 0;
        while offset < length {
            let end = chunk.len().min(usize::try_from(length - offset).unwrap_or(chunk.len()));
            FileExt::write_all_at(&self.0, &chunk[..end], offset)?;
            offset += end as u64;
            after_each()?;
            std::thread::sleep(PREALLOCATION_PAUSE);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hold_allocates_disk_space() {
        let directory = tempfile::tempdir().unwrap();
        let file = RealDisk.create(&directory.path().join("held")).unwrap();
        file.hold(3 << 20).unwrap();
        assert!(file.0.metadata().unwrap().blocks() * BLOCK >= 3 << 20);
        assert!(RealDisk.total_space(directory.path()).unwrap() > 3 << 20);
        assert_eq!(noise(1001).len(), 1001);
    }

    #[test]
    fn preallocate_writes_zeros() {
        let directory = tempfile::tempdir().unwrap();
        for length in [0, 1000, 4096, 3 << 20, (5 << 20) + 8192, (1 << 20) + 7] {
            let file = RealDisk.create(&directory.path().join(format!("{length}"))).unwrap();
            file.preallocate(length).unwrap();
            assert_eq!(file.len().unwrap(), length);
            let mut bytes = vec![1; length as usize];
            file.read_exact_at(&mut bytes, 0).unwrap();
            assert!(bytes.iter().all(|byte| *byte == 0), "{length}");
            file.write_at(b"odd", 1).unwrap();
            file.sync_data().unwrap();
        }
    }
}
