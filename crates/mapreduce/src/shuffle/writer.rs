//! The shuffle file writer, which writes runs in bucket order and then the index.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use crc32c::crc32c_append;

use super::format::{
    BLOCK_HEADER_BYTES, FileIdentity, HEADER_BYTES, Run, encode_footer, encode_row,
};
use super::index::Index;

/// The target size of a block, which is the unit of compression.
pub const BLOCK_BYTES: usize = 64 * 1024;

/// The size from which a record gets its own uncompressed block, which avoids copying it.
const LARGE_BYTES: usize = 256 * 1024;

/// The number of blocks stored without trying compression after a block fails to shrink to 7/8.
const COMPRESSION_BACKOFF_BLOCKS: u32 = 15;

/// The size of the write buffer.
const BUFFER_BYTES: usize = 512 * 1024;

pub(super) const STORED: u32 = 0;
pub(super) const LZ4: u32 = 1;

/// Appends an unsigned LEB128 varint of at most five bytes.
pub(crate) fn put_varint(bytes: &mut Vec<u8>, mut number: u32) {
    while number >= 0x80 {
        bytes.push(number as u8 | 0x80);
        number >>= 7;
    }
    bytes.push(number as u8);
}

/// A writer for one shuffle file.
pub struct ShuffleWriter {
    path: PathBuf,
    temporary: PathBuf,
    file: File,
    buffer: Vec<u8>,
    position: u64,
    identity: FileIdentity,
    index: Index,
    run: u32,
    current: Option<(u32, Run)>,
    seed: u32,
    block: Vec<u8>,
    block_records: u32,
    compressed: Vec<u8>,
    compression_backoff: u32,
    finished: bool,
}

/// The totals of a finished shuffle file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ShuffleTotals {
    /// The number of records.
    pub records: u64,
    /// The uncompressed size of the records.
    pub decoded_bytes: u64,
    /// The size of the file.
    pub stored_bytes: u64,
}

impl ShuffleWriter {
    /// Creates a file under a temporary name, which [`ShuffleWriter::finish`] renames to `path`.
    ///
    /// # Errors
    /// Fails if the file cannot be created.
    pub fn create(path: &Path, identity: FileIdentity) -> io::Result<ShuffleWriter> {
        let mut name = path.as_os_str().to_owned();
        name.push(".part");
        let temporary = PathBuf::from(name);
        let file = File::create(&temporary)?;
        let mut writer = ShuffleWriter {
            path: path.to_owned(),
            temporary,
            file,
            buffer: Vec::with_capacity(BUFFER_BYTES),
            position: 0,
            identity,
            index: Index::default(),
            run: 0,
            current: None,
            seed: 0,
            block: Vec::with_capacity(BLOCK_BYTES + 4096),
            block_records: 0,
            compressed: Vec::new(),
            compression_backoff: 0,
            finished: false,
        };
        writer.write(&identity.encode_header())?;
        Ok(writer)
    }

    /// Appends a record to the current run. Within a run, records must be sorted by bucket and key.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    #[inline]
    pub fn push(&mut self, bucket: u32, key: &[u8], value: &[u8]) -> io::Result<()> {
        self.enter_bucket(bucket)?;
        let length = key.len() + value.len();
        if length >= LARGE_BYTES {
            return self.push_large(key, value);
        }
        put_varint(&mut self.block, key.len() as u32);
        put_varint(&mut self.block, value.len() as u32);
        self.block.extend_from_slice(key);
        self.block.extend_from_slice(value);
        self.end_record()
    }

    /// Appends a record that is already encoded as varint lengths, key and value.
    #[inline]
    pub(crate) fn push_encoded(&mut self, bucket: u32, record: &[u8]) -> io::Result<()> {
        self.enter_bucket(bucket)?;
        self.block.extend_from_slice(record);
        self.end_record()
    }

    /// Returns whether a record of this size must be written with [`ShuffleWriter::push`].
    pub(crate) fn is_large(bytes: usize) -> bool {
        bytes >= LARGE_BYTES
    }

    #[inline]
    fn end_record(&mut self) -> io::Result<()> {
        self.block_records += 1;
        if self.block.len() >= BLOCK_BYTES { self.end_block() } else { Ok(()) }
    }

    #[inline]
    fn enter_bucket(&mut self, bucket: u32) -> io::Result<()> {
        match &self.current {
            Some((current, _)) if *current == bucket => Ok(()),
            _ => self.begin_bucket(bucket),
        }
    }

    fn begin_bucket(&mut self, bucket: u32) -> io::Result<()> {
        self.end_bucket()?;
        self.current = Some((bucket, Run { offset: self.position, ..Run::default() }));
        self.seed = self.identity.block_seed(bucket, self.position);
        Ok(())
    }

    fn end_bucket(&mut self) -> io::Result<()> {
        self.end_block()?;
        if let Some((bucket, mut run)) = self.current.take() {
            run.stored_bytes = self.position - run.offset;
            self.index.add(bucket, &run);
        }
        Ok(())
    }

    /// Ends the current run. The next record may start again at the first bucket.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    pub fn end_run(&mut self) -> io::Result<()> {
        self.end_bucket()?;
        self.run += 1;
        Ok(())
    }

    /// Returns the number of completed runs.
    pub fn runs(&self) -> u32 {
        self.run
    }

    fn end_block(&mut self) -> io::Result<()> {
        if self.block_records == 0 {
            return Ok(());
        }
        let block = std::mem::take(&mut self.block);
        let mut compressed = std::mem::take(&mut self.compressed);
        let mut method = STORED;
        let mut stored: &[u8] = &block;
        if self.compression_backoff > 0 {
            self.compression_backoff -= 1;
        } else {
            compressed.resize(lz4_flex::block::get_maximum_output_size(block.len()), 0);
            let length = lz4_flex::block::compress_into(&block, &mut compressed);
            let length = length.map_err(io::Error::other)?;
            if length <= block.len() - block.len() / 8 {
                method = LZ4;
                stored = compressed.get(..length).unwrap_or_default();
            } else {
                self.compression_backoff = COMPRESSION_BACKOFF_BLOCKS;
            }
        }
        let result = self.write_block(method, block.len(), self.block_records, &[stored]);
        (self.block, self.compressed) = (block, compressed);
        self.block.clear();
        self.block_records = 0;
        result
    }

    fn push_large(&mut self, key: &[u8], value: &[u8]) -> io::Result<()> {
        self.end_block()?;
        let mut lengths = Vec::with_capacity(10);
        put_varint(&mut lengths, key.len() as u32);
        put_varint(&mut lengths, value.len() as u32);
        let length = lengths.len() + key.len() + value.len();
        self.write_block(STORED, length, 1, &[&lengths, key, value])
    }

    fn write_block(
        &mut self,
        method: u32,
        decoded: usize,
        records: u32,
        pieces: &[&[u8]],
    ) -> io::Result<()> {
        let Some((_, run)) = &mut self.current else { return Ok(()) };
        let stored: usize = pieces.iter().map(|piece| piece.len()).sum();
        let (Ok(decoded), Ok(stored)) = (u32::try_from(decoded), u32::try_from(stored)) else {
            return Err(io::Error::other("record exceeds the 4 GiB limit"));
        };
        let ordinal = run.blocks;
        run.blocks += 1;
        run.decoded_bytes += u64::from(decoded);
        run.records += u64::from(records);
        run.largest_block = run.largest_block.max(decoded);
        let mut header = [0; BLOCK_HEADER_BYTES];
        let fields = [0, stored, decoded, records, method];
        for (target, field) in header.as_chunks_mut::<4>().0.iter_mut().zip(fields) {
            *target = field.to_le_bytes();
        }
        let mut crc = crc32c_append(self.seed, &ordinal.to_le_bytes());
        crc = crc32c_append(crc, header.get(4..).unwrap_or_default());
        for piece in pieces {
            crc = crc32c_append(crc, piece);
        }
        if let Some(target) = header.get_mut(..4) {
            target.copy_from_slice(&crc.to_le_bytes());
        }
        self.write(&header)?;
        for piece in pieces {
            self.write(piece)?;
        }
        Ok(())
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.position += bytes.len() as u64;
        if self.buffer.len() + bytes.len() > BUFFER_BYTES {
            self.file.write_all(&self.buffer)?;
            self.buffer.clear();
            if bytes.len() > BUFFER_BYTES {
                return self.file.write_all(bytes);
            }
        }
        self.buffer.extend_from_slice(bytes);
        Ok(())
    }

    /// Writes the index and renames the file into place. The file is not synced: if a machine crash
    /// loses it, the map task is re-executed.
    ///
    /// # Errors
    /// Fails if the file cannot be written or renamed.
    pub fn finish(self) -> io::Result<ShuffleTotals> {
        let path = self.path.clone();
        self.finish_as(&path)
    }

    /// Like [`ShuffleWriter::finish`], but renames the file to `path`.
    pub(crate) fn finish_as(mut self, path: &Path) -> io::Result<ShuffleTotals> {
        self.end_bucket()?;
        let mut totals = ShuffleTotals::default();
        let index = std::mem::take(&mut self.index);
        // Write each bucket's run entries, then the bucket rows that point to them, then the
        // footer.
        let mut rows = Vec::new();
        let mut entries = Vec::new();
        let mut cursors = index.cursors();
        for bucket in 0..self.identity.buckets {
            entries.clear();
            for cursor in &mut cursors {
                while let Some(run) = cursor.next_in_bucket(bucket) {
                    entries.extend_from_slice(&run.encode());
                    totals.records += run.records;
                    totals.decoded_bytes += run.decoded_bytes;
                }
            }
            rows.extend_from_slice(&encode_row(&self.identity, bucket, self.position, &entries));
            self.write(&entries)?;
        }
        let rows_offset = self.position;
        self.write(&rows)?;
        let total = self.position + super::format::FOOTER_BYTES;
        self.write(&encode_footer(&self.identity, rows_offset, total))?;
        totals.stored_bytes = total;
        self.file.write_all(&self.buffer)?;
        fs::rename(&self.temporary, path)?;
        self.finished = true;
        Ok(totals)
    }

    /// Returns the file's final path.
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the number of bytes written so far, excluding the header.
    pub fn stored_bytes(&self) -> u64 {
        self.position.saturating_sub(HEADER_BYTES)
    }
}

impl Drop for ShuffleWriter {
    fn drop(&mut self) {
        if !self.finished {
            // Best effort: a leftover file is recognizable by its `.part` suffix.
            let _ = fs::remove_file(&self.temporary);
        }
    }
}
