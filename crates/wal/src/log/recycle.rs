//! Segment recycling (rule "recycled segments").
//!
//! The oldest segment is released once it has no live records. If space amplification grows too
//! high, its live records are first copied forward, so that an idle group cannot pin a segment.
//!
//! On a full disk, the log changes to segments of the smallest size, and its slack shrinks with them.
//! Otherwise its own garbage could keep an emptied store full.

use std::path::PathBuf;

use bytes::Bytes;

use super::error::{Corruption, LogError};
use super::frame::{self, Frame};
use super::record::{Body, Decoder, Encoder, Record};
use super::segment::{self, Header};
use super::{ClosedSegment, Log, index};
use crate::disk::{Disk, File};

/// The number of bytes copied forward per step, which bounds the delay for writes.
const STEP: usize = 1 << 20;
/// The number of segments that the log may occupy beyond twice its live size.
const SLACK_SEGMENTS: u64 = 3;
/// The hard limit on that excess. Above it, writes stall and recycle segments themselves.
const SLACK_SEGMENTS_HARD: u64 = 6;

/// A copy-forward pass over the oldest segment.
pub(super) struct CopyForward<F> {
    file: F,
    path: PathBuf,
    number: u64,
    generation: u64,
    /// The offset of the next frame.
    at: u64,
    end: u64,
}

impl<D: Disk> Log<D> {
    /// Runs one recycling step, if one is due: releases the oldest segment, or copies about 1 MiB
    /// of it forward. Returns whether it ran a step, in which case another may be due. Call it
    /// after each batch, once the receipts are delivered.
    ///
    /// # Errors
    /// See [`write_and_sync`](kontiki_raft::StableStorage::write_and_sync). Also returns
    /// [`LogError::Corrupt`] if a frame to be copied is corrupt.
    pub fn maintain(&mut self) -> Result<bool, LogError> {
        let oldest_live = self.closed.front().map(|oldest| self.groups.live(oldest.number));
        let sizes = self.config.sizes();
        let segment_bytes = if self.full { sizes.smallest() } else { sizes.largest() };
        // On a full disk, start only what can be finished, and leave room for deletions.
        let fits =
            |bytes: u64| !self.full || 2 * bytes <= self.available().saturating_add(self.free);
        let has_next_segment = !self.pool.needs_fill() || 2 * segment_bytes <= self.free;
        match oldest_live {
            Some(0) => self.free_oldest()?,
            _ if self.excess() <= SLACK_SEGMENTS * segment_bytes => return Ok(false),
            // Only a closed segment can be released.
            _ if self.full && self.current.capacity > segment_bytes && has_next_segment => {
                // A large spare would only take the place of the large segment.
                let _ = self.pool.shrink();
                self.next_segment(0)?;
            }
            Some(live) if fits(live) => self.copy_forward()?,
            _ => return Ok(false),
        }
        Ok(true)
    }

    /// Returns whether [`Log::maintain`] must run before the next write.
    pub(super) fn is_bloated(&self) -> bool {
        self.excess() > SLACK_SEGMENTS_HARD * self.config.sizes().largest()
    }

    fn excess(&self) -> u64 {
        let space = self.space();
        space.segments.saturating_sub(2 * space.live)
    }

    fn free_oldest(&mut self) -> Result<(), LogError> {
        let Some(oldest) = self.closed.pop_front() else { return Ok(()) };
        // The seal records that the segment is no longer needed, and attests that the records
        // replacing it are durable. If they were in the last frame, recovery could mistake them for
        // a torn write and need the old segment.
        if let Err(error) = self.write_seal() {
            self.closed.push_front(oldest);
            return Err(error);
        }
        self.copy_pass = None;
        self.groups.drop_segment(oldest.number);
        let path = self.directory.join(segment::name(oldest.number));
        let _ = self.disk.remove(&self.directory.join(index::name(oldest.number)));
        self.pool.release_segment(&path, oldest.capacity, self.full).map_err(|source| {
            self.failed = true;
            LogError::Io { action: "free", path, source }
        })?;
        self.counters.record_freed_segment();
        Ok(())
    }

    fn copy_forward(&mut self) -> Result<(), LogError> {
        let Some(mut pass) =
            self.copy_pass.take().map_or_else(|| self.start_copy_pass(), |c| Ok(Some(c)))?
        else {
            return Ok(());
        };
        let mut records: Vec<Record> = Vec::new();
        let mut bytes = 0;
        while bytes < STEP && pass.at < pass.end {
            for record in pass.next_frame()? {
                if self.groups.is_live(&record, pass.number) {
                    bytes += record.bytes;
                    records.push(record);
                }
            }
        }
        let is_done = pass.at >= pass.end;
        if !records.is_empty() {
            self.write_copies(&records)?;
            self.counters.record_rewrite(bytes as u64);
        }
        assert!(
            !is_done || self.groups.live(pass.number) == 0,
            "{} live bytes remain in segment {} after copying it forward",
            self.groups.live(pass.number),
            pass.number
        );
        self.copy_pass = (!is_done).then_some(pass);
        Ok(())
    }

    fn write_copies(&mut self, records: &[Record]) -> Result<(), LogError> {
        self.begin_frame();
        let mut encoder = Encoder::new(&mut self.buffer).rewriting();
        for record in records {
            match &record.body {
                Body::HardState(state) => encoder.hard_state(record.group, state),
                Body::Base(base) => encoder.base(record.group, base),
                Body::Entry(entry) => encoder.entry(record.group, entry),
                Body::Truncate(_) | Body::Forget => continue,
            };
        }
        let count = encoder.records;
        let body = Bytes::copy_from_slice(&self.buffer[frame::HEADER..]);
        let offset = self.write_frame(count)?;
        self.last_records = self.sequence;
        self.sync()?;
        let replayed = self.groups.replay(self.current.number, offset, body);
        assert!(replayed.is_ok(), "a record that was just encoded cannot be read: {replayed:?}");
        Ok(())
    }

    fn start_copy_pass(&self) -> Result<Option<CopyForward<D::File>>, LogError> {
        let Some(&ClosedSegment { number, end, .. }) = self.closed.front() else { return Ok(None) };
        let path = self.directory.join(segment::name(number));
        let io = |source| LogError::Io { action: "read", path: path.clone(), source };
        let file = self.disk.open(&path).map_err(io)?;
        let mut page = vec![0; segment::PAGE];
        file.read_exact_at(&mut page, segment::HEADER as u64).map_err(io)?;
        let header = Header::decode(&page)
            .map_err(|_| corrupt(&path, 0, "the header of the segment is damaged"))?;
        let (generation, at) = (header.generation, segment::START as u64);
        Ok(Some(CopyForward { file, path, number, generation, at, end }))
    }
}

impl<F: File> CopyForward<F> {
    fn next_frame(&mut self) -> Result<Vec<Record>, LogError> {
        let path = &self.path;
        let io = |source| LogError::Io { action: "read", path: path.clone(), source };
        let damaged = || corrupt(path, self.at, "a log frame is corrupt");
        let mut bytes = vec![0; frame::HEADER];
        self.file.read_exact_at(&mut bytes, self.at).map_err(io)?;
        let header = Frame::header(&bytes, self.generation).ok_or_else(damaged)?;
        if self.at + header.size() > self.end {
            return Err(damaged());
        }
        bytes.resize(header.size() as usize, 0);
        self.file.read_exact_at(&mut bytes, self.at).map_err(io)?;
        let (frame, body) = Frame::parse(&bytes, self.generation).ok_or_else(damaged)?;
        let records: Result<Vec<_>, _> = Decoder::new(Bytes::copy_from_slice(body)).collect();
        let records = records.map_err(|_| damaged())?;
        self.at += frame.size();
        Ok(records)
    }
}

pub(super) fn corrupt(path: &std::path::Path, offset: u64, detail: &str) -> LogError {
    let (file, detail) = (path.to_path_buf(), detail.to_owned());
    LogError::Corrupt(Box::new(Corruption { file, offset, detail, lost: Vec::new() }))
}
