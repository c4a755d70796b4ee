//! The write-ahead log: a chain of frames in segment files, shared by all groups on a node.
//!
//! A frame is a group commit of all groups' pending writes, and costs one write and one
//! `fdatasync`. Each group's part of it is a sequence of *records*: hard state, base, truncation
//! and entries.
//!
//! # Recovery (rule "torn tail")
//! Each frame is chained to its predecessor by sequence number and CRC, and records the highest
//! sequence number that was durable when it was written. The watermark `W` is the highest such
//! value in any header, sync mark or intact frame of the segments' current generations, including
//! frames after a corrupt one.
//!
//! If the first corrupt or missing frame is at or below `W`, acknowledged data is lost, and
//! [`Log::open`] fails with the file, offset, groups and entries. Otherwise that frame and all
//! later ones were never acknowledged, and are discarded as a torn write. Intact frames above `W`
//! may have been acknowledged, or may exist only in the page cache. They are rewritten to a fresh
//! segment and synced before any of their data is returned.
//!
//! # Invariants
//! - Only the process that created a segment appends to it.
//! - A file is renamed to `segment-` only after its header is durable, so a bad header always means
//!   corruption and never a torn write.
//! - No frame of a segment is acknowledged before its predecessor records that it exists.
//! - Active segments have consecutive numbers. The oldest is released first, and only once it has
//!   no live records and their replacements are below the on-disk watermark.
//! - A record that is copied forward to free its segment is flagged as such. At replay it only
//!   fills gaps, and never truncates the log or overrides another record.
//!
//! # Known limitation
//! The sync mark that attests to a frame is written before the frame is acknowledged, but is durable
//! only after the next sync. If the power fails in between *and* that frame is corrupted, it is
//! indistinguishable from a torn write. A seal ([`Log::seal`]), written when the log is idle,
//! closes that window.

mod counters;
mod error;
mod factory;
mod frame;
mod groups;
mod index;
mod open;
mod pool;
mod read;
mod record;
mod recycle;
mod scan;
mod segment;
mod segments;
mod sizes;
#[cfg(test)]
mod tests;
mod verify;

use std::collections::VecDeque;
use std::fmt;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use kontiki_raft::{Base, Entry, HardState, StableStorage, StorageSpace, WriteBatch};
use kontiki_types::injection::{InjectedBug, injected};
use kontiki_types::{GroupId, Incarnation, Index};

use crate::disk::{Disk, File, is_full};
pub use counters::{Counters, Counts};
pub use error::{Corruption, LogError, LostEntries, OpenError};
use factory::{CurrentSegment, SegmentFactory};
use frame::Frame;
use groups::{Groups, RecordLocation};
pub use index::is_index;
pub use open::Opened;
pub use pool::SparePool;
use record::Encoder;
use recycle::CopyForward;
use segment::SyncMark;
pub use segment::{LOG_VERSION, is_segment};
pub use segments::SegmentFile;
use sizes::SegmentSizes;
pub use verify::{LogReport, inspect_log, verify_log};

/// Writes are zero-padded to a page boundary, which avoids a read-modify-write of a recycled
/// segment's pages.
const PAGE: u64 = 4096;
/// The frame buffer is freed if a large frame has grown it beyond this size.
const BUFFER_MAX: usize = 4 << 20;
/// The last `1 / CRITICAL_RESERVE_DIVISOR` of the reserve is only for votes, no-ops and
/// configurations.
const CRITICAL_RESERVE_DIVISOR: u64 = 4;
/// The free space is checked again once the log has written `1 / HEADROOM_DIVISOR` of what was left
/// above its minimum. The divisor is large because flushes and compactions use the same disk.
const HEADROOM_DIVISOR: u64 = 64;
/// Maximum number of groups created per frame.
const GROUPS_PER_FRAME_MAX: usize = 256;

/// Write-ahead log configuration.
#[derive(Clone)]
pub struct LogConfig {
    /// The size to which segment files grow, from a sixteenth of it in an empty log. A frame that
    /// does not fit gets a larger file. Default 64 MiB.
    pub segment_bytes: u64,
    /// The number of spare segments to keep. Default 2.
    pub spares: usize,
    /// The log counts as full when its allocated segments have less room than this and no new one
    /// can be allocated. The remainder is for votes, no-ops, configurations and already accepted
    /// proposals. At most half a segment. Default 32 MiB.
    pub reserve_bytes: u64,
    /// The log also counts as full when the file system has less free space than this. Default 64
    /// MiB.
    pub free_bytes_min: u64,
    /// The incarnation of the data directory that owns the log.
    pub incarnation: Incarnation,
    /// The source of segment generations. Defaults to the operating system's random numbers.
    pub random: Arc<dyn Fn() -> u64 + Send + Sync>,
}

impl LogConfig {
    /// Returns the default configuration for the data directory with this incarnation.
    pub fn new(incarnation: Incarnation) -> Self {
        Self {
            segment_bytes: 64 << 20,
            spares: 2,
            reserve_bytes: 32 << 20,
            free_bytes_min: 64 << 20,
            incarnation,
            random: Arc::new(|| {
                kontiki_platform::random_u64().unwrap_or_else(|_| std::process::abort())
            }),
        }
    }

    fn sizes(&self) -> SegmentSizes {
        SegmentSizes::new(self.segment_bytes)
    }
}

impl fmt::Debug for LogConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LogConfig")
            .field("segment_bytes", &self.segment_bytes)
            .field("spares", &self.spares)
            .field("reserve_bytes", &self.reserve_bytes)
            .field("free_bytes_min", &self.free_bytes_min)
            .field("incarnation", &self.incarnation)
            .finish_non_exhaustive()
    }
}

/// The log's disk usage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Space {
    /// The total size of the active segments.
    pub segments: u64,
    /// The total size of their live records.
    pub live: u64,
    /// The bytes that can be written without allocating more disk space.
    pub available: u64,
    /// Whether new proposals should be refused; see [`LogConfig::reserve_bytes`].
    pub full: bool,
}

/// A write that does not come from the Raft core, such as a group's initial state or one that an
/// operator restores.
#[derive(Clone, Debug, Default)]
pub struct Update {
    /// The new hard state.
    pub hard_state: Option<HardState>,
    /// The new log base.
    pub base: Option<Base>,
    /// The index from which to truncate the log.
    pub truncate_from: Option<Index>,
    /// The entries to append.
    pub entries: Vec<Entry<Bytes>>,
    /// Whether to discard all of the group's records before applying the other fields.
    pub forget: bool,
}

/// The write-ahead log. It is owned by one thread, which blocks in
/// [`StableStorage::write_and_sync`].
pub struct Log<D: Disk> {
    disk: D,
    directory: PathBuf,
    config: LogConfig,
    groups: Groups,
    /// The closed active segments, oldest first.
    closed: VecDeque<ClosedSegment>,
    current: CurrentSegment<D::File>,
    pool: SparePool<D>,
    /// The sequence number of the last frame written, followed by its CRC.
    sequence: u64,
    crc: u32,
    /// The highest synced sequence number.
    synced: u64,
    /// The highest watermark that is itself durable.
    durable_watermark: u64,
    /// The sequence number of the last frame with records.
    last_records: u64,
    buffer: Vec<u8>,
    sizes: Vec<u32>,
    counters: Arc<Counters>,
    copy_pass: Option<CopyForward<D::File>>,
    full: bool,
    /// The file system's free space at the last check.
    free: u64,
    /// The bytes appended since that check.
    unchecked_bytes: u64,
    /// See [`Log::set_reserve_depleted`].
    is_reserve_depleted: bool,
    failed: bool,
    _lock: D::Lock,
}

/// A segment that is no longer appended to.
struct ClosedSegment {
    number: u64,
    generation: u64,
    capacity: u64,
    end: u64,
}

/// One group's part of a frame.
trait Part {
    fn forget(&self) -> bool;
    fn hard_state(&self) -> Option<HardState>;
    fn base(&self) -> Option<&Base>;
    fn truncate_from(&self) -> Option<Index>;
    fn entries(&self) -> impl Iterator<Item = &Entry<Bytes>>;
}

impl Part for WriteBatch<Bytes> {
    fn forget(&self) -> bool {
        false
    }
    fn hard_state(&self) -> Option<HardState> {
        self.hard_state()
    }
    fn base(&self) -> Option<&Base> {
        self.base()
    }
    fn truncate_from(&self) -> Option<Index> {
        self.truncate_from()
    }
    fn entries(&self) -> impl Iterator<Item = &Entry<Bytes>> {
        self.entries()
    }
}

impl Part for Update {
    fn forget(&self) -> bool {
        self.forget
    }
    fn hard_state(&self) -> Option<HardState> {
        self.hard_state
    }
    fn base(&self) -> Option<&Base> {
        self.base.as_ref()
    }
    fn truncate_from(&self) -> Option<Index> {
        self.truncate_from
    }
    fn entries(&self) -> impl Iterator<Item = &Entry<Bytes>> {
        self.entries.iter()
    }
}

impl<D: Disk> Log<D> {
    /// Atomically and durably writes updates that do not come from a Raft core.
    ///
    /// # Errors
    /// See [`StableStorage::write_and_sync`].
    pub fn update(&mut self, updates: &[(GroupId, Update)]) -> Result<(), LogError> {
        self.write(updates)?;
        self.sync()
    }

    /// Durably creates a group whose log starts after `base`.
    ///
    /// # Errors
    /// See [`StableStorage::write_and_sync`].
    pub fn create_group(&mut self, group: GroupId, base: Base) -> Result<(), LogError> {
        self.update(&[(group, Update { base: Some(base), ..Update::default() })])
    }

    /// Like [`Log::create_group`] for several groups, with one sync.
    ///
    /// # Errors
    /// See [`StableStorage::write_and_sync`].
    pub fn create_groups(&mut self, groups: &[(GroupId, Base)]) -> Result<(), LogError> {
        for chunk in groups.chunks(GROUPS_PER_FRAME_MAX) {
            let update = |base: &Base| Update { base: Some(base.clone()), ..Update::default() };
            let updates: Vec<_> = chunk.iter().map(|(id, base)| (*id, update(base))).collect();
            self.write(&updates)?;
        }
        self.sync()
    }

    /// Durably discards all records of a group. The replica's tombstone must outlive them, and is
    /// kept by the [directory](crate::directory).
    ///
    /// # Errors
    /// See [`StableStorage::write_and_sync`].
    pub fn forget_group(&mut self, group: GroupId) -> Result<(), LogError> {
        self.update(&[(group, Update { forget: true, ..Update::default() })])
    }

    /// Returns whether the last batch is durable but no later frame attests to it yet. The node
    /// then writes a seal once the log has been idle for 20 ms.
    pub fn is_unsealed(&self) -> bool {
        self.last_records > self.durable_watermark
    }

    /// Writes a seal, an empty frame which attests that all earlier frames are durable, unless the
    /// log is already sealed. Returns whether it wrote one.
    ///
    /// # Errors
    /// See [`StableStorage::write_and_sync`].
    pub fn seal(&mut self) -> Result<bool, LogError> {
        let due = self.is_unsealed();
        if due {
            self.write_seal()?;
        }
        Ok(due)
    }

    /// Writes and syncs an empty frame, so that the [counters](Log::counters) of an idle log show its latency.
    ///
    /// # Errors
    /// As [`Log::seal`].
    pub fn probe(&mut self) -> Result<(), LogError> {
        self.write_seal()
    }

    /// Returns the size of the entries of `group`, which `--log-keep` is compared against.
    pub fn group_bytes(&self, group: GroupId) -> u64 {
        self.groups.log_bytes(group)
    }

    /// Returns the groups that have records in the log.
    pub fn groups(&self) -> Vec<GroupId> {
        self.groups.ids().collect()
    }

    /// Returns the log's counters since it was opened.
    pub fn counters(&self) -> Arc<Counters> {
        Arc::clone(&self.counters)
    }

    /// Returns the spare segment pool, to be filled from a background thread.
    pub fn spares(&self) -> SparePool<D> {
        self.pool.clone()
    }

    /// Returns the closed segments, for background verification.
    pub fn closed_segments(&self) -> Vec<SegmentFile> {
        let file = |closed: &ClosedSegment| SegmentFile {
            path: self.directory.join(segment::name(closed.number)),
            generation: closed.generation,
            end: closed.end,
        };
        self.closed.iter().map(file).collect()
    }

    /// Returns the log's disk usage, without any I/O.
    pub fn space(&self) -> Space {
        let old: u64 = self.closed.iter().map(|segment| segment.capacity).sum();
        Space {
            segments: old + self.current.capacity,
            live: self.groups.live_total(),
            available: self.available(),
            full: self.full,
        }
    }

    /// Returns whether new proposals should be refused, as of the last [`Log::refresh_space`].
    pub fn is_full(&self) -> bool {
        self.full
    }

    /// Checks the free disk space, and returns whether new proposals should be refused. Call it
    /// about once a second, when [it is due](Log::is_space_check_due), and after
    /// [`LogError::NoSpace`]. It allocates a spare segment only if the reserve needs one, because
    /// that blocks writes. While the disk is full, the log gives back the space that it does not
    /// need, here and in [`Log::maintain`].
    pub fn refresh_space(&mut self) -> bool {
        if self.full {
            // A spare that cannot be shrunk has left the pool, and the next startup finds it.
            let _ = self.pool.shrink();
        }
        if self.is_short_of_room() {
            let _ = self.pool.fill();
        }
        self.free = self.disk.free_space(&self.directory).unwrap_or(u64::MAX);
        self.unchecked_bytes = 0;
        self.full = self.is_short_of_room()
            || self.free < self.config.free_bytes_min
            || self.is_reserve_depleted;
        self.full
    }

    /// Returns whether the writes since the last [`Log::refresh_space`] call for another. Within one
    /// second, fast writes could fill the disk and spend the room that deletions need.
    pub fn is_space_check_due(&self) -> bool {
        let headroom = self.free.saturating_sub(self.config.free_bytes_min);
        !self.full && self.unchecked_bytes > headroom / HEADROOM_DIVISOR
    }

    /// Makes the disk count as full from the next [`Log::refresh_space`] on, for as long as the
    /// [space reserve](crate::reserve) has to be refilled.
    pub fn set_reserve_depleted(&mut self, is_depleted: bool) {
        self.is_reserve_depleted = is_depleted;
    }

    /// Returns the kinds of proposal that there is room for, based on the last
    /// [`Log::refresh_space`] and the writes since.
    pub fn storage_space(&self) -> StorageSpace {
        let remaining = self.available().saturating_add(self.free);
        if !self.full {
            StorageSpace::Enough
        } else if remaining >= self.reserve() / CRITICAL_RESERVE_DIVISOR {
            StorageSpace::Reserved
        } else {
            StorageSpace::Spent
        }
    }

    fn reserve(&self) -> u64 {
        self.config.reserve_bytes.min(self.config.sizes().round_down(self.current.capacity) / 2)
    }

    fn is_short_of_room(&self) -> bool {
        self.available() < self.reserve() && self.pool.needs_fill()
    }

    fn available(&self) -> u64 {
        self.current.capacity - self.current.end + self.pool.ready_bytes()
    }

    fn oldest(&self) -> u64 {
        self.closed.front().map_or(self.current.number, |segment| segment.number)
    }

    /// Writes one frame without syncing it.
    fn write<P: Part>(&mut self, parts: &[(GroupId, P)]) -> Result<(), LogError> {
        // Backpressure: if recycling has fallen far behind, catch up before writing.
        while self.is_bloated() && self.maintain()? {}
        self.begin_frame();
        let records = self.encode(parts);
        let offset = self.write_frame(records)?;
        if records > 0 {
            self.last_records = self.sequence;
        }
        self.apply_written(parts, offset);
        Ok(())
    }

    fn write_seal(&mut self) -> Result<(), LogError> {
        self.sync()?;
        self.begin_frame();
        self.write_frame(0)?;
        self.sync()
    }

    fn begin_frame(&mut self) {
        if self.buffer.capacity() > BUFFER_MAX {
            self.buffer = Vec::new();
        }
        self.buffer.clear();
        self.buffer.resize(frame::HEADER, 0);
        self.sizes.clear();
    }

    fn encode<P: Part>(&mut self, parts: &[(GroupId, P)]) -> u32 {
        let mut encoder = Encoder::new(&mut self.buffer);
        for (group, part) in parts {
            let group = *group;
            let mut size = |bytes: usize| self.sizes.push(bytes as u32);
            if part.forget() {
                size(encoder.forget(group));
            }
            if let Some(state) = part.hard_state() {
                size(encoder.hard_state(group, &state));
            }
            if let Some(base) = part.base() {
                size(encoder.base(group, base));
            }
            if let Some(from) = part.truncate_from() {
                size(encoder.truncate(group, from));
            }
            for entry in part.entries() {
                size(encoder.entry(group, entry));
            }
        }
        encoder.records
    }

    /// Applies a written frame to the in-memory index, with the same steps as replay.
    fn apply_written<P: Part>(&mut self, parts: &[(GroupId, P)], offset: u64) {
        let segment = self.current.number;
        let mut sizes = self.sizes.iter().copied();
        let mut location = || RecordLocation::new(segment, offset, sizes.next().unwrap_or(0));
        for (group, part) in parts {
            let group = *group;
            if part.forget() {
                location();
                self.groups.forget(group);
            }
            if let Some(state) = part.hard_state() {
                self.groups.set_hard_state(group, state, location());
            }
            if let Some(base) = part.base() {
                self.groups.set_base(group, base.clone(), location());
            }
            if let Some(from) = part.truncate_from() {
                location();
                self.groups.truncate(group, from);
            }
            for entry in part.entries() {
                let appended = self.groups.append(group, entry, location());
                assert!(appended.is_ok(), "the log of {group} jumps to entry {}", entry.id);
            }
        }
    }

    /// Writes the buffer as the next frame, and returns its offset in the current segment.
    fn write_frame(&mut self, records: u32) -> Result<u64, LogError> {
        if self.failed {
            return Err(LogError::Failed);
        }
        let length = self.buffer.len();
        let size = frame::padded(length) as u64;
        if self.current.end + size > self.current.capacity {
            self.next_segment(size)?;
        }
        let frame = Frame {
            generation: self.current.generation,
            sequence: self.sequence + 1,
            durable: self.synced,
            oldest: self.oldest(),
            previous: self.crc,
            records,
            crc: 0,
            length: 0,
        };
        let crc = frame.seal(&mut self.buffer);
        let end = (self.current.end + size).next_multiple_of(PAGE);
        self.buffer.resize((end - self.current.end) as usize, 0);
        match self.current.file.write_at(&self.buffer, self.current.end) {
            // On a copy-on-write file system, even a preallocated block can run out of space. The
            // partial frame is overwritten by the next one, or discarded as a torn write.
            Err(error) if is_full(&error) => return Err(self.no_space(size)),
            written => self.check(written, "write")?,
        }
        self.counters.record_write(self.buffer.len() as u64);
        self.buffer.truncate(length);
        let offset = self.current.end;
        let frame = Frame { crc, length: (length - frame::HEADER) as u32, ..frame };
        self.current.index.add_frame(offset, &frame, &self.buffer[frame::HEADER..]);
        self.current.end += size;
        self.unchecked_bytes += size;
        self.sequence += 1;
        self.crc = crc;
        Ok(offset)
    }

    /// Makes all written frames durable.
    fn sync(&mut self) -> Result<(), LogError> {
        if self.failed {
            return Err(LogError::Failed);
        }
        if self.synced < self.sequence {
            let start = Instant::now();
            let mut synced = self.current.file.sync_data();
            if injected(InjectedBug::SyncErrorIgnored) {
                synced = Ok(());
            }
            self.check(synced, "sync")?;
            self.counters.record_sync(start.elapsed());
            // This sync made the previous watermark durable.
            self.durable_watermark = self.synced;
            self.synced = self.sequence;
            self.write_sync_mark()?;
        }
        Ok(())
    }

    /// Records the watermark before anything is acknowledged. The mark outlives the process in the
    /// page cache, and the next sync makes it durable.
    fn write_sync_mark(&mut self) -> Result<(), LogError> {
        let mark = SyncMark { generation: self.current.generation, durable: self.synced };
        match self.current.file.write_at(&mark.encode(), SyncMark::offset(self.synced) as u64) {
            // The frames are durable, so this must not be reported as a write without effect.
            Err(error) if is_full(&error) => Ok(()),
            marked => self.check(marked, "write"),
        }
    }

    fn next_segment(&mut self, frame: u64) -> Result<(), LogError> {
        self.sync()?;
        let header = segment::Header {
            incarnation: self.config.incarnation.get(),
            number: self.current.number + 1,
            generation: (self.config.random)(),
            follows: self.sequence,
            follows_crc: self.crc,
            durable: self.synced,
            oldest: self.oldest(),
            capacity: 0,
        };
        let closed_bytes: u64 = self.closed.iter().map(|segment| segment.end).sum();
        if !self.full {
            self.pool.size_for(closed_bytes + self.current.capacity + frame);
        }
        let factory =
            SegmentFactory { disk: &self.disk, directory: &self.directory, pool: &self.pool };
        let next = match factory.create(header, frame, &[], &self.counters) {
            Ok(next) => next,
            Err(OpenError::Io { source, .. }) if is_full(&source) => {
                return Err(self.no_space(factory.capacity_min(frame)));
            }
            Err(OpenError::Io { action, path, source }) => {
                self.failed = true;
                return Err(LogError::Io { action, path, source });
            }
            Err(_) => {
                self.failed = true;
                return Err(LogError::Failed);
            }
        };
        let last = std::mem::replace(&mut self.current, next);
        self.durable_watermark = self.synced;
        let CurrentSegment { file, path, number, generation, capacity, end, index } = last;
        if let Some(index) = index.finish(number, generation) {
            self.write_index(number, &index);
        }
        self.closed.push_back(ClosedSegment { number, generation, capacity, end });
        segment::mark_successor(&file, generation).map_err(|source| {
            self.failed = true;
            LogError::Io { action: "write", path, source }
        })
    }

    fn no_space(&mut self, needed: u64) -> LogError {
        self.full = true;
        LogError::NoSpace { needed, directory: self.directory.clone() }
    }

    fn check(&mut self, result: io::Result<()>, action: &'static str) -> Result<(), LogError> {
        result.map_err(|source| {
            self.failed = true;
            LogError::Io { action, path: self.current.path.clone(), source }
        })
    }
}

impl<D: Disk> StableStorage<Bytes> for Log<D> {
    type Error = LogError;

    /// Persists the batches with one write and one `fdatasync`, for any number of groups.
    ///
    /// # Errors
    /// After [`LogError::NoSpace`], the log is unchanged. After any other error, the durable state
    /// is unknown and the log rejects all further writes.
    fn write_and_sync(&mut self, batches: &[(GroupId, WriteBatch<Bytes>)]) -> Result<(), LogError> {
        if batches.is_empty() {
            return Ok(());
        }
        self.write(batches)?;
        self.sync()
    }
}
