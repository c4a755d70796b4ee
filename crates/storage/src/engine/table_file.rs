//! Checksum verification of a table file.
//!
//! The file is verified against its whole-file checksum in the manifest. On a mismatch, the
//! per-block checksums locate the corruption.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use xxhash_rust::xxh3::{Xxh3, xxh3_128};

/// The read buffer size.
const READ_BYTES: usize = 1 << 20;
/// The size of a block header: magic (4), type (1), XXH3-128 of the data (16), data length (4),
/// uncompressed length (4), and the low 32 bits of the XXH3-128 of the preceding fields (4).
const BLOCK_HEADER_BYTES: usize = 33;
const BLOCK_MAGIC: [u8; 4] = *b"LSM\x03";

/// A table file and its expected checksum.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TableFile {
    /// The file's path.
    pub path: PathBuf,
    /// The XXH3-128 of the whole file.
    pub checksum: u128,
}

impl TableFile {
    /// Verifies the file, and returns the offset of the first corruption, if any. Calls `on_read`
    /// with the size of each read, for rate limiting.
    ///
    /// # Errors
    /// Returns I/O errors, including [`io::ErrorKind::NotFound`] if the table has since been
    /// removed.
    pub fn first_damage(&self, mut on_read: impl FnMut(usize)) -> io::Result<Option<u64>> {
        let file = File::open(&self.path)?;
        let (mut hash, mut offset, mut buffer) = (Xxh3::new(), 0, vec![0; READ_BYTES]);
        loop {
            match file.read_at(&mut buffer, offset)? {
                0 => break,
                read => {
                    hash.update(buffer.get(..read).unwrap_or_default());
                    offset += read as u64;
                    on_read(read);
                }
            }
        }
        if hash.digest128() == self.checksum {
            return Ok(None);
        }
        first_bad_block(&file).map(Some)
    }
}

/// Returns the offset of the first block with a bad checksum, or the end of the blocks if there is
/// none.
fn first_bad_block(file: &File) -> io::Result<u64> {
    let mut offset = 0;
    loop {
        let mut header = [0; BLOCK_HEADER_BYTES];
        let read = file.read_at(&mut header, offset)?;
        if read < BLOCK_HEADER_BYTES || header[..4] != BLOCK_MAGIC {
            return Ok(offset);
        }
        let (front, back) = header.split_at(BLOCK_HEADER_BYTES - 4);
        let checksum = xxh3_128(front) as u32;
        let decode_le =
            |bytes: &[u8]| bytes.iter().rev().fold(0, |value, byte| value << 8 | u128::from(*byte));
        let length = decode_le(&front[21..25]) as usize;
        if decode_le(back) != u128::from(checksum) || length as u64 > file.metadata()?.len() {
            return Ok(offset);
        }
        let mut data = vec![0; length];
        let read = file.read_at(&mut data, offset + BLOCK_HEADER_BYTES as u64)?;
        if read < length || xxh3_128(&data) != decode_le(&front[5..21]) {
            return Ok(offset);
        }
        offset += (BLOCK_HEADER_BYTES + length) as u64;
    }
}
