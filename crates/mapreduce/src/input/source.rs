//! Uniform access to local input files and objects.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::sync::Arc;

use kontiki_objects::{CHUNK_BYTES, ObjectReader, ObjectUrl, is_url};

use super::{path_of, versions};

/// An open input file or object, which supports positional reads.
pub(crate) enum InputSource {
    File(File),
    Object(ObjectReader),
}

/// The metadata that changes when a file is modified or replaced.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Version {
    /// The inode number, and the modification time in seconds and nanoseconds.
    File(u64, i64, i64),
    /// The checksum of the ETag.
    Object(u32),
}

impl Version {
    /// Returns a file's modification time.
    pub(super) fn modified(&self) -> Option<(i64, i64)> {
        match *self {
            Self::File(_, seconds, nanoseconds) => Some((seconds, nanoseconds)),
            Self::Object(_) => None,
        }
    }

    /// Returns whether both versions have the same inode, although the content may differ.
    pub(super) fn is_same_file(&self, other: &Version) -> bool {
        matches!((self, other), (Self::File(a, ..), Self::File(b, ..)) if a == b)
    }
}

impl InputSource {
    /// Opens `name` for sequential reading, and returns it with its length.
    pub(crate) fn open(name: &[u8]) -> io::Result<(Self, u64)> {
        Self::open_with_chunk_size(name, CHUNK_BYTES)
    }

    /// Opens `name` for random reads of about `bytes` each, and returns it with its length.
    pub(crate) fn open_with_chunk_size(name: &[u8], bytes: u64) -> io::Result<(Self, u64)> {
        let opened = Self::open_unpinned(name, bytes)?;
        if let Self::Object(reader) = &opened.0 {
            versions::pin(name, reader.version())?;
        }
        Ok(opened)
    }

    /// Like [`InputSource::open_with_chunk_size`], for a file that is no input and may change.
    pub(super) fn open_unpinned(name: &[u8], bytes: u64) -> io::Result<(Self, u64)> {
        if !is_url(name) {
            return Self::open_file(path_of(name));
        }
        let location = ObjectUrl::parse_verbatim(name)?;
        if let Some(path) = location.file() {
            return Self::open_file(path);
        }
        let reader = ObjectReader::open(&location, bytes)?;
        let length = reader.bytes();
        Ok((Self::Object(reader), length))
    }

    fn open_file(path: &Path) -> io::Result<(Self, u64)> {
        let file = File::open(path)?;
        let length = file.metadata()?.len();
        Ok((Self::File(file), length))
    }

    pub(super) fn is_file(&self) -> bool {
        matches!(self, Self::File(_))
    }

    pub(super) fn version(&self) -> io::Result<Version> {
        Ok(match self {
            Self::File(file) => {
                let metadata = file.metadata()?;
                Version::File(metadata.ino(), metadata.mtime(), metadata.mtime_nsec())
            }
            Self::Object(reader) => Version::Object(reader.version()),
        })
    }

    /// Reads at `offset`. Returns 0 at EOF.
    pub(crate) fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        match self {
            Self::File(file) => file.read_at(buf, offset),
            Self::Object(reader) => reader.read_at(buf, offset),
        }
    }

    /// Reads at `offset`, but not past `end`.
    pub(super) fn read_before(&self, end: u64, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        let limit =
            usize::try_from(end.saturating_sub(offset)).unwrap_or(usize::MAX).min(buf.len());
        if limit == 0 {
            return Ok(0);
        }
        self.read_at(buf.get_mut(..limit).unwrap_or_default(), offset)
    }
}

/// A reader of a file's first bytes.
#[derive(Clone)]
pub(super) struct RangeReader {
    source: Arc<InputSource>,
    position: u64,
    end: u64,
}

impl RangeReader {
    /// Reads only the first `bytes` bytes, because the file may grow.
    pub(super) fn new(source: InputSource, bytes: u64) -> Self {
        Self { source: Arc::new(source), position: 0, end: bytes }
    }
}

impl Seek for RangeReader {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        let position = match to {
            SeekFrom::Start(offset) => Some(offset),
            SeekFrom::End(distance) => self.end.checked_add_signed(distance),
            SeekFrom::Current(distance) => self.position.checked_add_signed(distance),
        };
        self.position = position.ok_or(io::ErrorKind::InvalidInput)?;
        Ok(self.position)
    }
}

impl Read for RangeReader {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let read = self.source.read_before(self.end, buf, self.position)?;
        self.position += read as u64;
        Ok(read)
    }
}
