//! Segment headers, sync marks and file names. See `docs/internals/formats.md` for the layout.
//!
//! The first page holds two *sync marks*, which are written alternately and record the watermark
//! after each sync, and the *successor mark*, which records that a later segment exists. The second
//! page holds the header, and the frames follow. With this order, a single corrupt range either
//! hits the header, which is always detected, or leaves the marks or the frames intact.

use std::io;

use super::frame::{u32_at, u64_at};
use crate::disk::{File, is_full};

/// The size of the sync mark page and of the header page.
pub(super) const PAGE: usize = 4096;
/// The offset of the header.
pub(super) const HEADER: usize = PAGE;
/// The offset of the first frame.
pub(super) const START: usize = 2 * PAGE;
/// The log format version that this release reads and writes.
pub const LOG_VERSION: u32 = 1;
const MAGIC: [u8; 8] = *b"KTKILOG\n";
const USED: usize = 88;

/// A segment header. It is durable before the file gets its segment name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Header {
    /// The incarnation of the data directory.
    pub incarnation: u64,
    /// The segment number.
    pub number: u64,
    /// A random number, regenerated each time the file is reused.
    pub generation: u64,
    /// The sequence number of the frame before this segment's first. Later frames in older segments
    /// are invalid.
    pub follows: u64,
    /// The CRC of that frame.
    pub follows_crc: u32,
    /// The highest durable sequence number when the header was written.
    pub durable: u64,
    /// The number of the oldest segment needed at that time.
    pub oldest: u64,
    /// The file's length.
    pub capacity: u64,
}

/// A header decoding error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BadHeader {
    Damaged,
    Version(u32),
}

impl Header {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut page = vec![0; PAGE];
        page[..8].copy_from_slice(&MAGIC);
        page[8..12].copy_from_slice(&LOG_VERSION.to_le_bytes());
        let numbers = [
            (16, self.incarnation),
            (24, self.number),
            (32, self.generation),
            (40, self.follows),
            (48, self.durable),
            (56, self.oldest),
            (64, self.capacity),
            (72, u64::from(self.follows_crc)),
        ];
        for (at, number) in numbers {
            page[at..at + 8].copy_from_slice(&number.to_le_bytes());
        }
        let crc = Self::crc(&page);
        page[12..16].copy_from_slice(&crc.to_le_bytes());
        page
    }

    pub(super) fn decode(page: &[u8]) -> Result<Self, BadHeader> {
        if page.len() < PAGE || page[..8] != MAGIC || u32_at(page, 12) != Self::crc(page) {
            return Err(BadHeader::Damaged);
        }
        let version = u32_at(page, 8);
        if version != LOG_VERSION {
            return Err(BadHeader::Version(version));
        }
        Ok(Self {
            incarnation: u64_at(page, 16),
            number: u64_at(page, 24),
            generation: u64_at(page, 32),
            follows: u64_at(page, 40),
            durable: u64_at(page, 48),
            oldest: u64_at(page, 56),
            capacity: u64_at(page, 64),
            follows_crc: u32_at(page, 72),
        })
    }

    // The magic number, version and CRC keep their offsets in all future versions, so that an
    // unknown version can be distinguished from corruption.
    fn crc(page: &[u8]) -> u32 {
        crc32c::crc32c_append(crc32c::crc32c(&page[..12]), &page[16..USED])
    }
}

/// A sync mark, which records that all frames up to `durable` were durable when it was written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SyncMark {
    pub generation: u64,
    pub durable: u64,
}

impl SyncMark {
    const BYTES: usize = 24;
    const MAGIC: [u8; 4] = *b"KMRK";

    pub(super) fn encode(&self) -> [u8; Self::BYTES] {
        let mut bytes = [0; Self::BYTES];
        bytes[4..8].copy_from_slice(&Self::MAGIC);
        bytes[8..16].copy_from_slice(&self.generation.to_le_bytes());
        bytes[16..].copy_from_slice(&self.durable.to_le_bytes());
        let crc = crc32c::crc32c(&bytes[4..]);
        bytes[..4].copy_from_slice(&crc.to_le_bytes());
        bytes
    }

    /// Returns the offset of the mark for this frame's sync. The two offsets alternate, so a torn
    /// write leaves the previous mark intact.
    pub(super) fn offset(sequence: u64) -> usize {
        if sequence.is_multiple_of(2) { 0 } else { PAGE / 2 }
    }

    /// Returns the highest valid mark of `generation` in a segment's first page.
    pub(super) fn highest(page: &[u8], generation: u64) -> Option<u64> {
        let marks = [0, 1].into_iter().filter_map(|parity| {
            let at = Self::offset(parity);
            let bytes = page.get(at..at + Self::BYTES)?;
            let mark = Self { generation, durable: u64_at(bytes, 16) };
            (bytes == mark.encode()).then_some(mark.durable)
        });
        marks.max()
    }
}

/// The offset of the successor mark, in a sector of its own.
const SUCCESSOR_MARK: usize = PAGE / 4;

fn successor_mark(generation: u64) -> [u8; 16] {
    let mut bytes = [0; 16];
    bytes[4..8].copy_from_slice(b"KNXT");
    bytes[8..].copy_from_slice(&generation.to_le_bytes());
    let crc = crc32c::crc32c(&bytes[4..]);
    bytes[..4].copy_from_slice(&crc.to_le_bytes());
    bytes
}

/// Durably records in a segment that its successor exists. Nothing else would show that the newest
/// segments are lost, since the older ones form a complete log.
pub(super) fn mark_successor(file: &impl File, generation: u64) -> io::Result<()> {
    match file.write_at(&successor_mark(generation), SUCCESSOR_MARK as u64) {
        // A full copy-on-write file system must not stop the log. The next startup adds the mark.
        Err(error) if is_full(&error) => Ok(()),
        written => written.and_then(|()| file.sync_data()),
    }
}

/// Returns whether a segment's first page has the successor mark of `generation`.
pub(super) fn has_successor(page: &[u8], generation: u64) -> bool {
    page[SUCCESSOR_MARK..].starts_with(&successor_mark(generation))
}

/// Returns a segment's file name.
pub(super) fn name(number: u64) -> String {
    format!("segment-{number:016x}.log")
}

/// Parses the segment number from a file name.
pub(super) fn number(name: &str) -> Option<u64> {
    let digits = name.strip_prefix("segment-")?.strip_suffix(".log")?;
    if digits.len() == 16 { u64::from_str_radix(digits, 16).ok() } else { None }
}

/// Returns whether a file in the log directory is an active segment. An initialized log has at
/// least one.
pub fn is_segment(name: &str) -> bool {
    number(name).is_some()
}

/// Returns a spare segment's file name.
pub(super) fn spare_name(number: u64) -> String {
    format!("spare-{number:016x}.log")
}

/// Returns whether a file is a spare segment.
pub(super) fn is_spare(name: &str) -> bool {
    name.starts_with("spare-") && name.ends_with(".log")
}
