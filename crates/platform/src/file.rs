//! Control of the page cache and of disk space allocation.

use std::fs::File;
use std::io;

use crate::os;

/// The buffer alignment that satisfies direct I/O: the page size of Apple silicon, and a multiple
/// of every disk's block size.
pub const DIRECT_IO_ALIGNMENT: usize = 16 << 10;

/// Starts reading a range into the page cache. This is a hint, so the later read reports any error.
pub fn readahead(file: &File, offset: u64, length: u64) {
    os::readahead(file, offset, length);
}

/// Returns whether reading the byte at `offset` would wait for the disk, without waiting. Returns
/// `false` if the system cannot tell, as on macOS.
pub fn would_block(file: &File, offset: u64) -> bool {
    os::would_block(file, offset)
}

/// Starts the writeback of a range, so that a later sync has less to do. This is a hint, which
/// macOS ignores.
pub fn start_writeback(file: &File, offset: u64, length: u64) {
    os::start_writeback(file, offset, length);
}

/// Makes reads and writes bypass the page cache, or use it again.
///
/// # Errors
/// Fails with [`io::ErrorKind::InvalidInput`] if the file system has no direct I/O. On Linux, so
/// does a later write that is not aligned to the disk's blocks.
pub fn set_direct_io(file: &File, is_direct: bool) -> io::Result<()> {
    os::set_direct_io(file, is_direct)
}

/// Tries to allocate the first `length` bytes of a file without writing them. Some file systems
/// allocate nothing, so the caller must check the file's block count.
///
/// # Errors
/// Fails on I/O errors and on a full disk, but not for lack of support.
pub fn try_allocate(file: &File, length: u64) -> io::Result<()> {
    os::try_allocate(file, length)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt;

    use super::*;

    #[test]
    fn hints_and_allocation_keep_content() {
        let file = tempfile::tempfile().unwrap();
        file.write_all_at(b"content", 0).unwrap();
        start_writeback(&file, 0, 7);
        readahead(&file, 0, 1 << 20);
        try_allocate(&file, 3).unwrap();
        let mut content = [0; 7];
        file.read_exact_at(&mut content, 0).unwrap();
        assert_eq!(&content, b"content");
    }

    #[test]
    fn cached_byte_does_not_block() {
        let file = tempfile::tempfile().unwrap();
        file.write_all_at(b"content", 0).unwrap();
        assert!(!would_block(&file, 3));
    }

    #[test]
    fn unaligned_writes_work_after_direct_io() {
        let file = tempfile::tempfile().unwrap();
        match set_direct_io(&file, true) {
            Ok(()) => set_direct_io(&file, false).unwrap(),
            Err(error) => assert_eq!(error.kind(), io::ErrorKind::InvalidInput),
        }
        file.write_all_at(b"odd", 1).unwrap();
    }
}
