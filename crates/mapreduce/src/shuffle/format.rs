//! The header, index and footer of a shuffle file. All integers are little-endian.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use crc32c::{crc32c, crc32c_append};

use super::ShuffleError;

const MAGIC: [u8; 8] = *b"KTKISHF\n";
const VERSION: u32 = 1;

pub(super) const HEADER_BYTES: u64 = 40;
pub(super) const FOOTER_BYTES: u64 = 32;
pub(super) const ROW_BYTES: usize = 24;
pub(super) const ENTRY_BYTES: usize = 40;
pub(super) const BLOCK_HEADER_BYTES: usize = 20;

/// The identity of a shuffle file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FileIdentity {
    /// The job.
    pub job: u64,
    /// The map task, X in `mr-X-Y`.
    pub map: u32,
    /// The attempt, unique within the job.
    pub attempt: u64,
    /// The number of buckets, which equals the number of reduce tasks.
    pub buckets: u32,
}

impl FileIdentity {
    /// Returns the CRC seed for the run at offset `run`, so that a misplaced block fails
    /// verification.
    pub(super) fn block_seed(&self, bucket: u32, run: u64) -> u32 {
        let mut bytes = [0; 32];
        let fields: [&[u8]; 5] = [
            &self.job.to_le_bytes(),
            &self.attempt.to_le_bytes(),
            &self.map.to_le_bytes(),
            &bucket.to_le_bytes(),
            &run.to_le_bytes(),
        ];
        put_fields(&mut bytes, &fields);
        crc32c(&bytes)
    }

    pub(super) fn encode_header(&self) -> [u8; HEADER_BYTES as usize] {
        let mut bytes = [0; HEADER_BYTES as usize];
        let fields: [&[u8]; 7] = [
            &MAGIC,
            &VERSION.to_le_bytes(),
            &[0; 4],
            &self.job.to_le_bytes(),
            &self.attempt.to_le_bytes(),
            &self.map.to_le_bytes(),
            &self.buckets.to_le_bytes(),
        ];
        put_fields(&mut bytes, &fields);
        let crc = crc32c(&bytes);
        put_fields(bytes.get_mut(12..16).unwrap_or_default(), &[&crc.to_le_bytes()]);
        bytes
    }
}

/// Concatenates `fields` at the start of `bytes`.
fn put_fields(bytes: &mut [u8], fields: &[&[u8]]) {
    let mut rest = bytes;
    for field in fields {
        let Some((target, after)) = rest.split_at_mut_checked(field.len()) else { return };
        target.copy_from_slice(field);
        rest = after;
    }
}

/// A sorted run of one bucket, stored in a contiguous range of the file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Run {
    /// The file offset of the first block.
    pub offset: u64,
    /// The size of the blocks, including their headers.
    pub stored_bytes: u64,
    /// The uncompressed size of the records.
    pub decoded_bytes: u64,
    /// The number of records.
    pub records: u64,
    /// The uncompressed size of the records in the largest block.
    pub largest_block: u32,
    /// The number of blocks.
    pub blocks: u32,
}

impl Run {
    pub(super) fn encode(&self) -> [u8; ENTRY_BYTES] {
        let mut bytes = [0; ENTRY_BYTES];
        let fields: [&[u8]; 6] = [
            &self.offset.to_le_bytes(),
            &self.stored_bytes.to_le_bytes(),
            &self.decoded_bytes.to_le_bytes(),
            &self.records.to_le_bytes(),
            &self.largest_block.to_le_bytes(),
            &self.blocks.to_le_bytes(),
        ];
        put_fields(&mut bytes, &fields);
        bytes
    }

    fn decode(bytes: &[u8]) -> Option<Run> {
        Some(Run {
            offset: u64_at(bytes, 0)?,
            stored_bytes: u64_at(bytes, 8)?,
            decoded_bytes: u64_at(bytes, 16)?,
            records: u64_at(bytes, 24)?,
            largest_block: u32_at(bytes, 32)?,
            blocks: u32_at(bytes, 36)?,
        })
    }
}

/// The index of one bucket, which a reducer needs in order to read it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Bucket {
    /// The file that contains the bucket.
    pub file: FileIdentity,
    /// The reduce task, Y in `mr-X-Y`.
    pub bucket: u32,
    /// The bucket's runs, oldest first.
    pub runs: Vec<Run>,
}

impl Bucket {
    /// Returns the total number of records.
    pub fn records(&self) -> u64 {
        self.runs.iter().map(|run| run.records).sum()
    }

    /// Returns the total stored size of the runs.
    pub fn stored_bytes(&self) -> u64 {
        self.runs.iter().map(|run| run.stored_bytes).sum()
    }
}

pub(super) fn u32_at(bytes: &[u8], offset: usize) -> Option<u32> {
    Some(u32::from_le_bytes(*bytes.get(offset..)?.first_chunk()?))
}

pub(super) fn u64_at(bytes: &[u8], offset: usize) -> Option<u64> {
    Some(u64::from_le_bytes(*bytes.get(offset..)?.first_chunk()?))
}

/// Encodes the bucket index row for `bucket`: the offset, count and CRC of its run entries.
pub(super) fn encode_row(
    identity: &FileIdentity,
    bucket: u32,
    offset: u64,
    entries: &[u8],
) -> [u8; ROW_BYTES] {
    let mut bytes = [0; ROW_BYTES];
    let count = (entries.len() / ENTRY_BYTES) as u32;
    let seed = identity.block_seed(bucket, u64::MAX);
    let fields: [&[u8]; 3] =
        [&offset.to_le_bytes(), &count.to_le_bytes(), &crc32c_append(seed, entries).to_le_bytes()];
    put_fields(&mut bytes, &fields);
    let crc = crc32c_append(seed, bytes.get(..16).unwrap_or_default());
    // The last four bytes stay zero, which the reader verifies.
    put_fields(bytes.get_mut(16..20).unwrap_or_default(), &[&crc.to_le_bytes()]);
    bytes
}

/// Encodes the footer of a file of `total` bytes whose bucket index starts at `rows_offset`.
pub(super) fn encode_footer(identity: &FileIdentity, rows_offset: u64, total: u64) -> [u8; 32] {
    let mut bytes = [0; FOOTER_BYTES as usize];
    let fields: [&[u8]; 3] = [&rows_offset.to_le_bytes(), &total.to_le_bytes(), &MAGIC];
    put_fields(&mut bytes, &fields);
    let seed = identity.block_seed(u32::MAX, u64::MAX);
    let crc = crc32c_append(seed, bytes.get(..28).unwrap_or_default());
    put_fields(bytes.get_mut(28..32).unwrap_or_default(), &[&crc.to_le_bytes()]);
    bytes
}

/// A finished shuffle file, open for reading. Reads are positional, so threads can share it.
#[derive(Debug)]
pub struct ShuffleFile {
    file: File,
    identity: FileIdentity,
    rows_offset: u64,
}

impl ShuffleFile {
    /// Opens the output of map task `map`, and verifies its header and footer.
    ///
    /// # Errors
    /// Returns [`ShuffleError::Lost`] if the file is missing, and [`ShuffleError::Damaged`] if it
    /// is incomplete or corrupt.
    pub fn open(path: &Path, map: u32) -> Result<ShuffleFile, ShuffleError> {
        let lost = |error: io::Error| ShuffleError::Lost {
            map,
            reason: format!("{}: {error}", path.display()),
        };
        let file = File::open(path).map_err(lost)?;
        let length = file.metadata().map_err(lost)?.len();
        let corrupt =
            |offset, reason: &str| ShuffleError::Damaged { map, offset, what: reason.into() };
        if length < HEADER_BYTES + FOOTER_BYTES {
            return Err(corrupt(length, "the file is too short"));
        }
        let mut header = [0; HEADER_BYTES as usize];
        file.read_exact_at(&mut header, 0).map_err(lost)?;
        let identity = decode_header(&header).map_err(|reason| ShuffleError::Damaged {
            map,
            offset: 0,
            what: reason,
        })?;
        if identity.map != map {
            return Err(corrupt(0, "the file belongs to another map task"));
        }
        let footer_offset = length - FOOTER_BYTES;
        let mut stored_footer = [0; FOOTER_BYTES as usize];
        file.read_exact_at(&mut stored_footer, footer_offset).map_err(lost)?;
        let rows_offset = u64_at(&stored_footer, 0).unwrap_or_default();
        if stored_footer != encode_footer(&identity, rows_offset, length) {
            return Err(corrupt(footer_offset, "invalid footer"));
        }
        let rows_bytes = u64::from(identity.buckets) * ROW_BYTES as u64;
        if rows_offset < HEADER_BYTES || rows_offset.checked_add(rows_bytes) != Some(footer_offset)
        {
            return Err(corrupt(footer_offset, "invalid index offset"));
        }
        Ok(ShuffleFile { file, identity, rows_offset })
    }

    /// Returns the file's identity.
    pub fn identity(&self) -> &FileIdentity {
        &self.identity
    }

    /// Reads and verifies the index of `bucket`.
    ///
    /// # Errors
    /// Returns a [`ShuffleError`] if the index is unreadable or corrupt. An out-of-range bucket
    /// number counts as corruption.
    pub fn bucket(&self, bucket: u32) -> Result<Bucket, ShuffleError> {
        let row_offset = self.rows_offset + u64::from(bucket) * ROW_BYTES as u64;
        if bucket >= self.identity.buckets {
            return Err(self.corruption(row_offset, format!("there is no bucket {bucket}")));
        }
        let mut stored_row = [0; ROW_BYTES];
        self.read(row_offset, &mut stored_row)?;
        let offset = u64_at(&stored_row, 0).unwrap_or_default();
        let count = u32_at(&stored_row, 8).unwrap_or_default();
        let length = u64::from(count) * ENTRY_BYTES as u64;
        // The row is not verified yet, so bound it by the file's size before allocating.
        if offset.checked_add(length).is_none_or(|end| end > self.rows_offset) {
            return Err(self.corruption(row_offset, "invalid index row".into()));
        }
        let mut entries = vec![0; length as usize];
        self.read(offset, &mut entries)?;
        if stored_row != encode_row(&self.identity, bucket, offset, &entries) {
            return Err(self.corruption(row_offset, "invalid index row".into()));
        }
        let runs = entries
            .as_chunks::<ENTRY_BYTES>()
            .0
            .iter()
            .filter_map(|entry| Run::decode(entry))
            .collect();
        Ok(Bucket { file: self.identity, bucket, runs })
    }

    /// Fills `buf` with the bytes at `offset`.
    ///
    /// # Errors
    /// Fails if the file is too short or cannot be read.
    pub fn read(&self, offset: u64, buf: &mut [u8]) -> Result<(), ShuffleError> {
        let map = self.identity.map;
        self.file.read_exact_at(buf, offset).map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => {
                self.corruption(offset, "unexpected end of file".into())
            }
            _ => ShuffleError::Lost { map, reason: error.to_string() },
        })
    }

    fn corruption(&self, offset: u64, reason: String) -> ShuffleError {
        ShuffleError::Damaged { map: self.identity.map, offset, what: reason }
    }
}

fn decode_header(bytes: &[u8]) -> Result<FileIdentity, String> {
    let truncated = || "truncated header".to_owned();
    if !bytes.starts_with(&MAGIC) {
        return Err("not a shuffle file".into());
    }
    let version = u32_at(bytes, 8).ok_or_else(truncated)?;
    let identity = FileIdentity {
        job: u64_at(bytes, 16).ok_or_else(truncated)?,
        attempt: u64_at(bytes, 24).ok_or_else(truncated)?,
        map: u32_at(bytes, 32).ok_or_else(truncated)?,
        buckets: u32_at(bytes, 36).ok_or_else(truncated)?,
    };
    let crc = u32_at(bytes, 12).ok_or_else(truncated)?;
    let mut cleared = bytes.to_vec();
    put_fields(cleared.get_mut(12..16).unwrap_or_default(), &[&[0; 4]]);
    // The magic number, version and CRC have fixed offsets in all versions, so an unknown version
    // can be distinguished from corruption.
    if crc != crc32c(&cleared) {
        return Err("header CRC mismatch".into());
    }
    if version != VERSION {
        return Err(format!("unsupported format version {version}, expected {VERSION}"));
    }
    Ok(identity)
}
