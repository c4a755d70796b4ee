//! The read-only recovery scan: follows the chain of frames, computes the durability watermark, and
//! distinguishes corruption from a torn tail (rule "torn tail").
//!
//! If the groups have persisted states, a closed segment may be replayed from its
//! [index](super::index). Only the entries that the states lack are then read from it.

use std::collections::{BTreeMap, VecDeque};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use kontiki_types::injection::{InjectedBug, injected};
use kontiki_types::{GroupId, Index};

use super::error::{Corruption, LostEntries, OpenError};
use super::frame::{self, Frame};
use super::groups::Groups;
use super::index::{self, Builder, SegmentIndex};
use super::record::{Body, Decoder};
use super::segment::{self, BadHeader, Header, SyncMark};
use crate::disk::{Disk, File, read_file};

/// Maximum segment file size. Guards against a corrupt file length, and is far above any configured
/// size.
const SEGMENT_MAX: u64 = 4 << 30;

/// Maximum index file size.
const INDEX_MAX: u64 = 256 << 20;

/// The result of a scan.
pub(super) struct Scan {
    /// Each group's state as of the last durable frame.
    pub groups: Groups,
    /// All segments, oldest first.
    pub segments: Vec<Segment>,
    /// The watermark: all frames up to this sequence number were durable.
    pub durable: u64,
    /// The CRC of the frame at the watermark.
    pub durable_crc: u32,
    /// The intact frames above the watermark, in order. They may have been acknowledged too.
    pub tail: VecDeque<TailFrame>,
    /// The number of bytes read.
    pub bytes_read: u64,
}

/// A scanned segment.
pub(super) struct Segment {
    pub header: Header,
    /// The end offset of the last valid frame.
    pub end: u64,
    /// A rebuilt index to be written, if the segment had to be scanned.
    pub index: Option<Vec<u8>>,
    /// Whether it has its successor mark.
    pub has_successor: bool,
}

/// A frame that is not yet known to be durable.
pub(super) struct TailFrame {
    pub frame: Frame,
    pub segment: u64,
    pub offset: u64,
    pub body: Bytes,
}

/// The first corrupt or missing frame in the chain.
struct ChainBreak {
    segment: u64,
    offset: u64,
    sequence: u64,
}

struct Scanner<'a> {
    directory: &'a Path,
    groups: Groups,
    /// The sequence number and CRC of the chain's last frame.
    last: (u64, u32),
    /// The highest watermark in any frame so far.
    durable: u64,
    durable_crc: u32,
    /// The highest watermark in any segment header or sync mark.
    highest: u64,
    oldest: u64,
    tail: VecDeque<TailFrame>,
    /// Index builders for the scanned segments, fed with durable frames only.
    builders: BTreeMap<u64, Builder>,
    bytes_read: u64,
    chain_break: Option<ChainBreak>,
    /// Each group's first entry after the break, for reporting lost entries.
    index_after: BTreeMap<GroupId, Index>,
}

/// Whether a scan may use segment indexes instead of reading the segments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Indexes {
    Used,
    Ignored,
}

/// Scans all segments in `directory`.
pub(super) fn scan<D: Disk>(
    disk: &D,
    directory: &Path,
    incarnation: u64,
    indexes: Indexes,
) -> Result<Scan, OpenError> {
    let (headers, successors): (Vec<Header>, Vec<bool>) =
        read_headers(disk, directory, incarnation)?.into_iter().unzip();
    let first = headers.first().map_or((0, 0), |first| (first.follows, first.follows_crc));
    let marks = headers.iter().map(|header| header.durable.max(header.follows));
    let mut scanner = Scanner {
        directory,
        groups: Groups::recovering(),
        last: first,
        durable: first.0,
        durable_crc: first.1,
        highest: marks.max().unwrap_or(0),
        oldest: headers.iter().map(|header| header.oldest).max().unwrap_or(0),
        tail: VecDeque::new(),
        builders: BTreeMap::new(),
        bytes_read: 0,
        chain_break: None,
        index_after: BTreeMap::new(),
    };
    // Compute each segment's last valid sequence number. A segment created by recovery invalidates
    // the frames in older segments after its `follows`.
    let mut limits: Vec<u64> = Vec::with_capacity(headers.len());
    let mut limit = u64::MAX;
    for header in headers.iter().rev() {
        limits.push(limit);
        limit = limit.min(header.follows);
    }
    limits.reverse();
    let mut segments = Vec::with_capacity(headers.len());
    let next = headers.iter().skip(1).map(|next| Some((next.follows, next.follows_crc)));
    let ends: Vec<_> = next.chain([None]).collect();
    let headers = headers.into_iter().zip(successors);
    for (((header, has_successor), limit), ends_with) in headers.zip(limits).zip(ends) {
        let path = directory.join(segment::name(header.number));
        let file = disk.open(&path).map_err(io("open", &path))?;
        if indexes == Indexes::Used
            && file.len().map_err(io("read", &path))? == header.capacity
            && let Some(index) = read_index(disk, directory, header.number)
            && Some(index.covered.last) == ends_with
            && index.covered.last.0 <= limit
            && scanner.replay_index(&header, &index)?
        {
            segments.push(Segment { header, end: index.covered.end, index: None, has_successor });
            continue;
        }
        let bytes = read_file(&file, SEGMENT_MAX).map_err(io("read", &path))?;
        scanner.bytes_read += bytes.len() as u64;
        let end = scanner.scan_segment(&header, &bytes, limit)?;
        segments.push(Segment { header, end, index: None, has_successor });
    }
    scanner.finish(segments)
}

/// Reads a segment's index. Returns `None` if it is missing or corrupt.
fn read_index<D: Disk>(disk: &D, directory: &Path, number: u64) -> Option<SegmentIndex> {
    let file = disk.open(&directory.join(index::name(number))).ok()?;
    SegmentIndex::decode(read_file(&file, INDEX_MAX).ok()?.into())
}

impl Scanner<'_> {
    fn scan_segment(
        &mut self,
        header: &Header,
        bytes: &[u8],
        limit: u64,
    ) -> Result<u64, OpenError> {
        let mut at = segment::START;
        if bytes.len() as u64 != header.capacity {
            let detail = format!("the file should have {} bytes", header.capacity);
            return Err(self.corrupt(header.number, bytes.len() as u64, detail));
        }
        if limit <= header.follows {
            return Ok(at as u64);
        }
        let mark = SyncMark::highest(&bytes[..segment::PAGE], header.generation);
        self.highest = self.highest.max(mark.unwrap_or(0));
        if self.chain_break.is_none() && self.last != (header.follows, header.follows_crc) {
            let sequence = header.follows.min(self.last.0 + 1);
            self.chain_break = Some(ChainBreak { segment: header.number, offset: 0, sequence });
        }
        while self.chain_break.is_none() && self.last.0 < limit {
            let parsed = bytes.get(at..).and_then(|rest| Frame::parse(rest, header.generation));
            match parsed {
                Some((frame, body)) if self.continues(&frame) => {
                    self.accept(header.number, at as u64, &frame, body)?;
                    at += frame.size() as usize;
                }
                _ => {
                    let (segment, sequence) = (header.number, self.last.0 + 1);
                    self.chain_break = Some(ChainBreak { segment, offset: at as u64, sequence });
                }
            }
        }
        if self.chain_break.is_some() {
            self.scan_past_break(header, bytes, at);
        }
        Ok(at as u64)
    }

    /// Replays a segment from its index, which the caller has matched to the next segment's header.
    /// Returns `false` if the index does not belong to this segment and generation. All indexed
    /// frames were durable when the next segment was created.
    fn replay_index(&mut self, header: &Header, index: &SegmentIndex) -> Result<bool, OpenError> {
        let covered = &index.covered;
        let matches_segment = (covered.number, covered.generation)
            == (header.number, header.generation)
            && (segment::START as u64..=header.capacity).contains(&covered.end)
            && self.last == (header.follows, header.follows_crc)
            && self.chain_break.is_none()
            && covered.last.0 > header.follows;
        if !matches_segment {
            return Ok(false);
        }
        let number = header.number;
        self.raise_watermark(header.follows).map_err(|detail| self.corrupt(number, 0, detail))?;
        self.bytes_read += index.bytes();
        index.replay(&mut self.groups).map_err(|detail| self.corrupt(number, 0, detail))?;
        self.last = covered.last;
        (self.durable, self.durable_crc) = covered.last;
        self.oldest = self.oldest.max(covered.oldest);
        Ok(true)
    }

    fn continues(&self, frame: &Frame) -> bool {
        (frame.sequence, frame.previous) == (self.last.0 + 1, self.last.1)
    }

    fn accept(
        &mut self,
        segment: u64,
        offset: u64,
        frame: &Frame,
        body: &[u8],
    ) -> Result<(), OpenError> {
        self.last = (frame.sequence, frame.crc);
        self.oldest = self.oldest.max(frame.oldest);
        let body = Bytes::copy_from_slice(body);
        self.tail.push_back(TailFrame { frame: *frame, segment, offset, body });
        self.raise_watermark(frame.durable).map_err(|detail| self.corrupt(segment, offset, detail))
    }

    /// Raises the watermark to `durable`, and replays the frames up to it.
    fn raise_watermark(&mut self, durable: u64) -> Result<(), String> {
        self.durable = self.durable.max(durable);
        while let Some(first) = self.tail.front()
            && first.frame.sequence <= self.durable
        {
            self.durable_crc = first.frame.crc;
            let builder = self.builders.entry(first.segment).or_default();
            builder.add_frame(first.offset, &first.frame, &first.body);
            self.groups.replay(first.segment, first.offset, first.body.clone())?;
            self.tail.pop_front();
        }
        Ok(())
    }

    /// Probes every aligned offset after a break for intact frames, which may raise the watermark
    /// and reveal the lost entries.
    fn scan_past_break(&mut self, header: &Header, bytes: &[u8], from: usize) {
        let mut at = frame::next_magic(bytes, from);
        while at + frame::HEADER <= bytes.len() {
            match Frame::parse(&bytes[at..], header.generation) {
                Some((frame, body)) => {
                    self.durable = self.durable.max(frame.durable);
                    self.oldest = self.oldest.max(frame.oldest);
                    for record in Decoder::new(Bytes::copy_from_slice(body)).flatten() {
                        if let Body::Entry(entry) = record.body {
                            self.index_after.entry(record.group).or_insert(entry.id.index);
                        }
                    }
                    at += frame.size() as usize;
                }
                None => at += frame::ALIGN,
            }
            at = frame::next_magic(bytes, at);
        }
    }

    fn finish(mut self, segments: Vec<Segment>) -> Result<Scan, OpenError> {
        let mut watermark = self.durable.max(self.highest);
        if injected(InjectedBug::TailForgotten) {
            (watermark, self.durable) = (watermark.min(self.last.0), self.durable.min(self.last.0));
        }
        // A break at or below the watermark is corruption. Above it, it is a torn tail.
        if let Some(broken) = self.chain_break.take()
            && broken.sequence <= watermark
        {
            let detail = format!(
                "frame {} of the log is damaged or missing, though everything up to frame \
                 {watermark} was durable",
                broken.sequence
            );
            return Err(self.corrupt(broken.segment, broken.offset, detail));
        }
        let first = segments.first().map_or(0, |segment| segment.header.number);
        if first > self.oldest {
            let detail = format!("segment {} is missing, but the log still needs it", self.oldest);
            return Err(self.corrupt(self.oldest, 0, detail));
        }
        let last = segments.last().map_or(0, |segment| segment.header.number);
        self.raise_watermark(watermark).map_err(|detail| self.corrupt(last, 0, detail))?;
        let mut segments = segments;
        for Segment { header, index, .. } in &mut segments {
            let builder = self.builders.remove(&header.number);
            *index = builder.and_then(|builder| builder.finish(header.number, header.generation));
        }
        Ok(Scan {
            groups: self.groups,
            segments,
            durable: self.durable,
            durable_crc: self.durable_crc,
            tail: self.tail,
            bytes_read: self.bytes_read,
        })
    }

    fn corrupt(&self, segment: u64, offset: u64, detail: String) -> OpenError {
        let mut before = self.groups.last_indexes();
        for frame in &self.tail {
            for record in Decoder::new(frame.body.clone()).flatten() {
                if let Body::Entry(entry) = record.body {
                    before.insert(record.group, entry.id.index);
                }
            }
        }
        let lost = self.index_after.iter().filter_map(|(&group, &after)| {
            let from = before.get(&group)?.next();
            (from < after).then(|| LostEntries { group, from, to: after.prev() })
        });
        OpenError::Corrupt(Box::new(Corruption {
            file: self.directory.join(segment::name(segment)),
            offset,
            detail,
            lost: lost.collect(),
        }))
    }
}

/// Reads all segment headers in order, each with whether it has a successor mark. Checks that they
/// are intact, complete and from this data directory.
fn read_headers<D: Disk>(
    disk: &D,
    directory: &Path,
    incarnation: u64,
) -> Result<Vec<(Header, bool)>, OpenError> {
    let names = disk.list(directory).map_err(io("list", directory))?;
    let missing_after = |previous: &Header| {
        corrupt_header(
            &directory.join(segment::name(previous.number + 1)),
            "the segment is missing",
        )
    };
    let mut headers: Vec<(Header, bool)> = Vec::new();
    for number in names.iter().filter_map(|name| segment::number(name)) {
        let path = directory.join(segment::name(number));
        if let Some((previous, _)) = headers.last()
            && number != previous.number + 1
        {
            return Err(missing_after(previous));
        }
        let (header, has_successor) = read_header(disk, &path)?;
        if header.incarnation != incarnation {
            let found = header.incarnation;
            return Err(OpenError::Foreign { path, found, expected: incarnation });
        }
        if header.number != number {
            return Err(corrupt_header(&path, "the segment number does not match the file name"));
        }
        headers.push((header, has_successor));
    }
    match headers.last() {
        Some((newest, true)) => Err(missing_after(newest)),
        _ => Ok(headers),
    }
}

fn read_header<D: Disk>(disk: &D, path: &Path) -> Result<(Header, bool), OpenError> {
    let file = disk.open(path).map_err(io("open", path))?;
    let mut pages = vec![0; segment::START];
    // A file gets this name only after its header is durable, so a short file is not a torn write.
    match file.read_exact_at(&mut pages, 0) {
        Err(error) if error.kind() == std::io::ErrorKind::UnexpectedEof => {
            return Err(corrupt_header(path, "the segment header is truncated"));
        }
        result => result.map_err(io("read", path))?,
    }
    let header = Header::decode(&pages[segment::HEADER..]).map_err(|bad| match bad {
        BadHeader::Damaged => corrupt_header(path, "the header of the segment is damaged"),
        BadHeader::Version(found) => {
            OpenError::Version { path: path.to_path_buf(), found, supported: segment::LOG_VERSION }
        }
    })?;
    Ok((header, segment::has_successor(&pages, header.generation)))
}

fn corrupt_header(file: &Path, detail: &str) -> OpenError {
    let (file, detail) = (file.to_path_buf(), detail.to_owned());
    let offset = segment::HEADER as u64;
    OpenError::Corrupt(Box::new(Corruption { file, offset, detail, lost: Vec::new() }))
}

/// Wraps an I/O error with the failed operation and file.
pub(super) fn io(action: &'static str, path: &Path) -> impl FnOnce(std::io::Error) -> OpenError {
    let path: PathBuf = path.to_path_buf();
    move |source| OpenError::Io { action, path, source }
}
