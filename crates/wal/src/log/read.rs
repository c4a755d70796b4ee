//! Reads of stored entries, for followers that need entries evicted from the core's cache.
//!
//! An entry is located by its frame, so every read is verified by the frame's CRC. Consecutive
//! entries lie in nearby frames, so the file is read in large chunks.

use std::path::{Path, PathBuf};

use bytes::Bytes;
use kontiki_raft::Entry;
use kontiki_types::{GroupId, Index};

use super::error::LogError;
use super::frame::{self, Frame};
use super::groups::RecordLocation;
use super::record::{Body, Decoder};
use super::recycle::corrupt;
use super::{Log, segment};
use crate::disk::{Disk, File};

/// The read-ahead size. A larger frame is read on its own.
const READ_AHEAD: u64 = 256 << 10;

impl<D: Disk> Log<D> {
    /// Reads consecutive entries of `group`, starting at `from`, up to about `bytes_max` of on-disk
    /// size. Returns at least one entry, or none if the log does not contain `from`.
    ///
    /// # Errors
    /// Returns [`LogError::Corrupt`] with the location of a corrupt frame, or an I/O error. The log
    /// remains writable.
    pub fn read(
        &self,
        group: GroupId,
        from: Index,
        bytes_max: usize,
    ) -> Result<Vec<Entry<Bytes>>, LogError> {
        let mut entries: Vec<Entry<Bytes>> = Vec::new();
        let mut cached_reader: Option<SegmentReader<D::File>> = None;
        let mut bytes = 0;
        let mut next = from;
        while bytes < bytes_max
            && let Some(location) = self.groups.location(group, next)
        {
            let mut reader = match cached_reader.take() {
                Some(reader) if reader.segment == location.segment => reader,
                _ => self.open_segment(location.segment)?,
            };
            let before = next;
            for record in Decoder::new(reader.body_at(u64::from(location.offset))?) {
                let record = record.map_err(|_| reader.corrupt_record(location))?;
                let Body::Entry(entry) = record.body else { continue };
                let is_wanted = (record.group, entry.id.index) == (group, next)
                    && self.groups.contains_at(group, entry.id, location)
                    && (bytes < bytes_max || entries.is_empty());
                if is_wanted {
                    bytes += record.bytes;
                    next = next.next();
                    entries.push(entry);
                }
            }
            if next == before {
                return Err(reader.corrupt_record(location));
            }
            cached_reader = Some(reader);
        }
        Ok(entries)
    }

    fn open_segment(&self, number: u64) -> Result<SegmentReader<D::File>, LogError> {
        let old = self.closed.iter().find(|segment| segment.number == number);
        let (generation, end) = old
            .map_or((self.current.generation, self.current.end), |old| (old.generation, old.end));
        SegmentReader::open(&self.disk, &self.directory, number, (generation, end))
    }
}

/// A buffered reader of a segment's frames.
pub(super) struct SegmentReader<F> {
    file: F,
    path: PathBuf,
    segment: u64,
    generation: u64,
    /// The end offset of the last frame.
    end: u64,
    /// The file offset of `bytes`.
    start: u64,
    bytes: Bytes,
    /// The total number of bytes read.
    pub(super) bytes_read: u64,
}

impl<F: File> SegmentReader<F> {
    /// Opens a segment, given its generation and the end offset of its last frame.
    pub(super) fn open<D: Disk<File = F>>(
        disk: &D,
        directory: &Path,
        number: u64,
        (generation, end): (u64, u64),
    ) -> Result<Self, LogError> {
        let path = directory.join(segment::name(number));
        let file = disk.open(&path).map_err(|source| read_error(&path, source))?;
        let (start, bytes, bytes_read) = (0, Bytes::new(), 0);
        Ok(Self { file, path, segment: number, generation, end, start, bytes, bytes_read })
    }

    /// Returns the verified body of the frame at `offset`.
    pub(super) fn body_at(&mut self, offset: u64) -> Result<Bytes, LogError> {
        if self.available(offset) < frame::HEADER as u64 {
            self.load(offset, READ_AHEAD)?;
        }
        let header = Frame::header(self.buffered_from(offset), self.generation);
        let header = header.ok_or_else(|| self.corrupt_frame(offset))?;
        if self.available(offset) < header.size() {
            self.load(offset, header.size().max(READ_AHEAD))?;
        }
        let parsed = Frame::parse(self.buffered_from(offset), self.generation);
        let (_, body) = parsed.ok_or_else(|| self.corrupt_frame(offset))?;
        Ok(self.bytes.slice_ref(body))
    }

    fn available(&self, offset: u64) -> u64 {
        self.buffered_from(offset).len() as u64
    }

    fn buffered_from(&self, offset: u64) -> &[u8] {
        let at = offset.checked_sub(self.start).and_then(|at| usize::try_from(at).ok());
        at.and_then(|at| self.bytes.get(at..)).unwrap_or(&[])
    }

    /// Buffers up to `length` bytes at `offset`, but not past the last frame.
    fn load(&mut self, offset: u64, length: u64) -> Result<(), LogError> {
        let length = length.min(self.end.saturating_sub(offset));
        let mut bytes = vec![0; usize::try_from(length).unwrap_or(0)];
        let read = self.file.read_exact_at(&mut bytes, offset);
        read.map_err(|source| read_error(&self.path, source))?;
        self.bytes_read += length;
        (self.start, self.bytes) = (offset, bytes.into());
        Ok(())
    }

    fn corrupt_record(&self, location: RecordLocation) -> LogError {
        self.corrupt_frame(u64::from(location.offset))
    }

    fn corrupt_frame(&self, offset: u64) -> LogError {
        corrupt(&self.path, offset, "a log frame is corrupt")
    }
}

fn read_error(path: &Path, source: std::io::Error) -> LogError {
    LogError::Io { action: "read", path: path.to_path_buf(), source }
}
