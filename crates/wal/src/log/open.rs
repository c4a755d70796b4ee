//! Log recovery: scans the segments, loads the needed entries, and starts a fresh segment.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use kontiki_raft::Recovered;
use kontiki_types::injection::{InjectedBug, injected};
use kontiki_types::{CollectBTree, GroupId, LogId};

use super::counters::Counters;
use super::error::{Corruption, LogError, OpenError};
use super::groups::{Applied, RecordLocation};
use super::pool::SparePool;
use super::read::SegmentReader;
use super::record::{Body, Decoder};
use super::scan::{self, Indexes, Scan, TailFrame, io as open_error};
use super::{ClosedSegment, Log, LogConfig, SegmentFactory, index, segment};
use crate::disk::{Disk, File};

/// The result of opening a log.
pub struct Opened<D: Disk> {
    /// The open log.
    pub log: Log<D>,
    /// Each group's recovered state.
    pub groups: BTreeMap<GroupId, Recovered<Bytes>>,
    /// The number of bytes read during recovery.
    pub bytes_read: u64,
    /// The time spent reading.
    pub reading: Duration,
    /// The time spent creating the fresh segment.
    pub writing: Duration,
}

impl<D: Disk> Log<D> {
    /// Opens or creates the log in `directory`, and returns each group's recovered state.
    /// Equivalent to [`Log::open_after`] without any applied positions.
    ///
    /// # Errors
    /// See [`OpenError`]. The log's content is unchanged on error.
    pub fn open(
        disk: D,
        directory: &Path,
        config: LogConfig,
    ) -> Result<(Self, BTreeMap<GroupId, Recovered<Bytes>>), OpenError> {
        let opened = Self::open_after(disk, directory, config, &BTreeMap::new())?;
        Ok((opened.log, opened.groups))
    }

    /// Opens or creates the log in `directory`. All returned data is durable.
    ///
    /// `applied` has the persisted position of each group's state. Entries up to it are returned
    /// only as metadata ([`Recovered::stored`]), and are not read at all if their segment has an
    /// index. [`Recovered::applied`] is set to the base, since the real value comes from the state
    /// engine.
    ///
    /// # Errors
    /// See [`OpenError`]. The log's content is unchanged on error.
    pub fn open_after(
        disk: D,
        directory: &Path,
        config: LogConfig,
        applied: &BTreeMap<GroupId, LogId>,
    ) -> Result<Opened<D>, OpenError> {
        let start = Instant::now();
        disk.create_dir(directory).map_err(open_error("create", directory))?;
        let lock_path = directory.join("lock");
        let lock = disk.lock(&lock_path).map_err(open_error("lock", &lock_path))?;
        let lock = lock.ok_or_else(|| OpenError::Locked(directory.to_path_buf()))?;
        let incarnation = config.incarnation.get();
        let read = |indexes| {
            let scan = scan::scan(&disk, directory, incarnation, indexes)?;
            finish_scan(&disk, directory, scan, applied)
        };
        let indexes = if applied.is_empty() { Indexes::Ignored } else { Indexes::Used };
        let scan = match read(indexes) {
            // Rescan without indexes, to locate the corruption precisely.
            Err(OpenError::Corrupt(_)) if indexes == Indexes::Used => read(Indexes::Ignored)?,
            read => read?,
        };
        let Scan { mut groups, segments, mut durable, mut durable_crc, mut tail, bytes_read } =
            scan;
        let recovered = groups.finish_recovery(applied);
        let number = next_number(&segments);
        if let Some(last) = tail.back()
            && injected(InjectedBug::TailTrusted)
        {
            (durable, durable_crc) = (last.frame.sequence, last.frame.crc);
            tail.clear();
        }
        let reading = start.elapsed();

        let spares = config.spares.max(1);
        let pool = SparePool::open(&disk, directory, config.sizes(), spares, config.free_bytes_min)
            .map_err(open_error("list", directory))?;
        pool.size_for(segments.iter().map(|segment| segment.end).sum());
        let oldest = segments.first().map_or(number, |segment| segment.header.number);
        let header = segment::Header {
            incarnation,
            number,
            generation: (config.random)(),
            follows: durable,
            follows_crc: durable_crc,
            durable,
            oldest,
            capacity: 0,
        };
        let counters = Arc::<Counters>::default();
        let factory = SegmentFactory { disk: &disk, directory, pool: &pool };
        // Rewrite and sync the tail, which may exist only in the page cache.
        let recovery_segment = factory.create_with_tail(header, &tail, &counters)?;
        let mut missing = Vec::new();
        let mut closed = std::collections::VecDeque::new();
        for segment in segments {
            let scan::Segment { header, end, index, has_successor } = segment;
            // Besides the last segment, a crash or an earlier release may have left others unmarked.
            if !has_successor {
                let path = directory.join(segment::name(header.number));
                disk.open(&path)
                    .and_then(|file| segment::mark_successor(&file, header.generation))
                    .map_err(open_error("write", &path))?;
            }
            missing.extend(index.map(|index| (header.number, index)));
            let (number, generation, capacity) =
                (header.number, header.generation, header.capacity);
            closed.push_back(ClosedSegment { number, generation, capacity, end });
        }
        let free = disk.free_space(directory).unwrap_or(u64::MAX);
        let log = Self {
            current: recovery_segment.current,
            sequence: recovery_segment.sequence,
            crc: recovery_segment.crc,
            synced: recovery_segment.sequence,
            durable_watermark: recovery_segment.sequence,
            last_records: recovery_segment.sequence,
            directory: directory.to_path_buf(),
            groups,
            closed,
            pool,
            disk,
            config,
            buffer: Vec::new(),
            sizes: Vec::new(),
            counters,
            copy_pass: None,
            full: false,
            free,
            unchecked_bytes: 0,
            is_reserve_depleted: false,
            failed: false,
            _lock: lock,
        };
        log.remove_stray_indexes();
        for (number, index) in missing {
            log.write_index(number, &index);
        }
        let writing = start.elapsed().saturating_sub(reading);
        Ok(Opened { log, groups: recovered, bytes_read, reading, writing })
    }

    /// Returns `recovered` with its stored runs loaded, so that all entries of `group` are in
    /// memory.
    ///
    /// # Errors
    /// See [`Log::read`].
    pub fn reload(
        &self,
        group: GroupId,
        recovered: Recovered<Bytes>,
    ) -> Result<Recovered<Bytes>, LogError> {
        let Some(first) = recovered.stored.runs.first() else { return Ok(recovered) };
        let mut entries = self.read(group, first.first, usize::MAX)?;
        let first_loaded = recovered.entries.first().map(|entry| entry.id.index);
        entries
            .retain(|entry| first_loaded.is_none_or(|first_loaded| entry.id.index < first_loaded));
        entries.extend(recovered.entries);
        Ok(Recovered { stored: kontiki_raft::Stored::default(), entries, ..recovered })
    }

    /// Writes a segment's index. Errors are ignored, since a missing index only slows down startup.
    pub(super) fn write_index(&self, number: u64, bytes: &[u8]) {
        let path = self.directory.join(index::name(number));
        // Segment numbers are never reused, but an unusable index may already exist.
        let _ = self.disk.remove(&path);
        let written = self.disk.create(&path).and_then(|file| file.write_at(bytes, 0));
        if written.is_err() {
            let _ = self.disk.remove(&path);
        }
    }

    /// Removes the indexes that belong to no closed segment, including any whose number is about to
    /// be used.
    fn remove_stray_indexes(&self) {
        let Ok(names) = self.disk.list(&self.directory) else { return };
        for name in names {
            let is_stray = index::number(&name)
                .is_some_and(|number| !self.closed.iter().any(|closed| closed.number == number));
            if is_stray {
                let _ = self.disk.remove(&self.directory.join(name));
            }
        }
    }
}

fn next_number(segments: &[scan::Segment]) -> u64 {
    segments.last().map_or(1, |segment| segment.header.number + 1)
}

/// Completes a scan: replays the unconfirmed tail, checks the invariants, and loads the entries
/// after `applied` that the indexes skipped.
fn finish_scan<D: Disk>(
    disk: &D,
    directory: &Path,
    mut scan: Scan,
    applied: &Applied,
) -> Result<Scan, OpenError> {
    let corrupt = |detail| {
        let (file, offset, lost) = (directory.to_path_buf(), 0, Vec::new());
        OpenError::Corrupt(Box::new(Corruption { file, offset, detail, lost }))
    };
    // The tail will be rewritten at the start of the next segment, so index it there.
    let number = next_number(&scan.segments);
    let mut offset = segment::START as u64;
    for TailFrame { frame, body, .. } in &scan.tail {
        scan.groups.replay(number, offset, body.clone()).map_err(corrupt)?;
        offset += frame.size();
    }
    scan.groups.check().map_err(corrupt)?;
    let segments = scan.segments.iter().map(|segment| {
        let header = &segment.header;
        (header.number, (header.generation, segment.end))
    });
    let segments: BTreeMap<_, _> = segments.collect_btree();
    let unreadable = |error| match error {
        LogError::Io { action, path, source } => OpenError::Io { action, path, source },
        LogError::Corrupt(corruption) => OpenError::Corrupt(corruption),
        other => corrupt(other.to_string()),
    };
    for (number, frames) in scan.groups.unloaded_frames(applied) {
        let Some(&segment) = segments.get(&number) else { continue };
        let mut reader =
            SegmentReader::open(disk, directory, number, segment).map_err(unreadable)?;
        for offset in frames {
            let location = RecordLocation::new(number, u64::from(offset), 0);
            let body = reader.body_at(u64::from(offset)).map_err(unreadable)?;
            for record in Decoder::new(body) {
                let record = record.map_err(|_| corrupt("malformed log record".to_owned()))?;
                if let Body::Entry(entry) = record.body {
                    scan.groups.load_entry(record.group, entry, location);
                }
            }
        }
        scan.bytes_read += reader.bytes_read;
    }
    if !scan.groups.unloaded_frames(applied).is_empty() {
        return Err(corrupt("indexed entries are missing from their frames".to_owned()));
    }
    Ok(scan)
}
