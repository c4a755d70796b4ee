//! The creation of segments: when the current one is full, and after recovery.

use std::collections::VecDeque;
use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;

use super::PAGE;
use super::counters::Counters;
use super::error::OpenError;
use super::frame::{self, Frame};
use super::index::Builder;
use super::pool::{Spare, SparePool};
use super::scan::{TailFrame, io as open_error};
use super::segment::{self, SyncMark};
use crate::disk::{Disk, File, is_full};

/// The room for further frames in a short segment, which is used when the disk cannot fit a regular
/// one.
const SHORT_SEGMENT: u64 = 1 << 20;

/// The segment that is appended to.
pub(super) struct CurrentSegment<F> {
    pub(super) file: F,
    pub(super) path: PathBuf,
    pub(super) number: u64,
    pub(super) generation: u64,
    pub(super) capacity: u64,
    /// The offset of the next frame.
    pub(super) end: u64,
    /// The segment's index so far.
    pub(super) index: Builder,
}

/// A factory for new segments.
pub(super) struct SegmentFactory<'a, D: Disk> {
    pub(super) disk: &'a D,
    pub(super) directory: &'a Path,
    pub(super) pool: &'a SparePool<D>,
}

/// The segment created by recovery, with the sequence number and CRC of its last frame.
pub(super) struct RecoverySegment<F> {
    pub(super) current: CurrentSegment<F>,
    pub(super) sequence: u64,
    pub(super) crc: u32,
}

impl<D: Disk> SegmentFactory<'_, D> {
    /// Atomically and durably creates a segment that starts with `frames`. It has room for at least
    /// `needed` bytes of frames, and has a regular size if the disk allows.
    ///
    /// # Errors
    /// If the disk is full, nothing has changed.
    pub(super) fn create(
        &self,
        header: segment::Header,
        needed: u64,
        frames: &[u8],
        counters: &Counters,
    ) -> Result<CurrentSegment<D::File>, OpenError> {
        let (Spare { path: spare, bytes: capacity }, recycled) =
            self.take_file(needed).map_err(open_error("allocate", self.directory))?;
        let file = self.disk.open(&spare).map_err(open_error("allocate", self.directory))?;
        let current = self.initialize(segment::Header { capacity, ..header }, frames, &spare, file);
        if matches!(&current, Err(OpenError::Io { source, .. }) if is_full(source)) {
            // The file has left the pool, so remove it rather than leak it.
            self.disk.remove(&spare).map_err(open_error("remove", &spare))?;
        }
        let current = current?;
        // After the rename, the segment may survive a crash even if this sync fails. So never
        // report the error as a retryable full disk.
        self.disk.sync_dir(self.directory).map_err(|error| {
            let is_full = is_full(&error);
            let error = if is_full { io::Error::other(error.to_string()) } else { error };
            open_error("sync", self.directory)(error)
        })?;
        counters.record_new_segment(recycled);
        Ok(current)
    }

    /// Returns the size of the smallest acceptable segment for `frames` bytes of frames.
    pub(super) fn capacity_min(&self, frames: u64) -> u64 {
        capacity_for(frames + SHORT_SEGMENT).min(self.capacity(frames))
    }

    /// Returns the size of a newly allocated segment for `frames` bytes of frames.
    fn capacity(&self, frames: u64) -> u64 {
        capacity_for(frames).max(self.pool.affordable_bytes())
    }

    /// Takes or allocates a file for `frames` bytes of frames. Also returns whether it came from
    /// the pool.
    fn take_file(&self, frames: u64) -> io::Result<(Spare, bool)> {
        if let Some(spare) = self.pool.take(capacity_for(frames))? {
            return Ok((spare, true));
        }
        let (regular, short) = (self.capacity(frames), self.capacity_min(frames));
        match self.pool.allocate(regular) {
            Err(error) if is_full(&error) && short < regular => self.pool.allocate(short),
            allocated => allocated,
        }
        .map(|spare| (spare, false))
    }

    /// Writes and syncs the start of the segment, then renames the spare file into place.
    fn initialize(
        &self,
        header: segment::Header,
        frames: &[u8],
        spare: &Path,
        file: D::File,
    ) -> Result<CurrentSegment<D::File>, OpenError> {
        let mark = SyncMark { generation: header.generation, durable: header.durable };
        let mut start = vec![0; segment::PAGE];
        let mark = mark.encode();
        start[..mark.len()].copy_from_slice(&mark);
        start.extend_from_slice(&header.encode());
        start.extend_from_slice(frames);
        let end = start.len() as u64;
        start.resize((end.next_multiple_of(PAGE)) as usize, 0);
        file.write_at(&start, 0).map_err(open_error("write", spare))?;
        file.sync_data().map_err(open_error("sync", spare))?;
        let path = self.directory.join(segment::name(header.number));
        self.disk.rename(spare, &path).map_err(open_error("rename", spare))?;
        let (number, generation, capacity) = (header.number, header.generation, header.capacity);
        let index = Builder::default();
        Ok(CurrentSegment { file, path, number, generation, capacity, end, index })
    }

    /// Creates the first segment after recovery. It holds a copy of the frames that were not known
    /// to be durable, followed by a seal.
    pub(super) fn create_with_tail(
        &self,
        header: segment::Header,
        tail: &VecDeque<TailFrame>,
        counters: &Counters,
    ) -> Result<RecoverySegment<D::File>, OpenError> {
        let mut frames = Vec::new();
        let mut index = Builder::default();
        let (mut sequence, mut crc) = (header.follows, header.follows_crc);
        let seal = (0, Bytes::new());
        let bodies = tail.iter().map(|old| (old.frame.records, old.body.clone()));
        for (records, body) in bodies.chain([seal]) {
            let mut buffer = vec![0; frame::HEADER];
            buffer.extend_from_slice(&body);
            sequence += 1;
            let frame = Frame {
                generation: header.generation,
                sequence,
                // The segment appears only once all of it is durable, so the seal can already
                // attest to the frames before it.
                durable: if body.is_empty() { sequence - 1 } else { header.follows },
                oldest: header.oldest,
                previous: crc,
                records,
                crc: 0,
                length: 0,
            };
            crc = frame.seal(&mut buffer);
            let frame = Frame { crc, length: body.len() as u32, ..frame };
            index.add_frame((segment::START + frames.len()) as u64, &frame, &body);
            buffer.resize(frame::padded(buffer.len()), 0);
            frames.extend_from_slice(&buffer);
        }
        let current = self.create(header, frames.len() as u64, &frames, counters)?;
        Ok(RecoverySegment { current: CurrentSegment { index, ..current }, sequence, crc })
    }
}

/// Returns the size of a segment that just fits `frames` bytes of frames.
fn capacity_for(frames: u64) -> u64 {
    (segment::START as u64 + frames).next_multiple_of(PAGE)
}
