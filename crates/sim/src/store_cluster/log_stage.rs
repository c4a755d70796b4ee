//! A node's simulated log thread: group commit with a random sync latency.

use std::time::Duration;

use kontiki_apply::{Batches, Event, LogDriver, LogRequest, Receipts, execute_log_requests};
use kontiki_raft::{StorageSpace, persist};
use kontiki_replica::health::SyncTotals;
use kontiki_types::Instant;
use kontiki_wal::disk::SimDisk;
use kontiki_wal::log::{Log, LogError};
use kontiki_wal::snapshot::Snapshots;

use crate::random::Random;

/// The capacity of a new disk.
pub(super) const UNLIMITED_CAPACITY: u64 = u64::MAX / 2;

/// A disk's sync latency.
#[derive(Clone, Debug)]
pub struct DiskSpeed {
    /// The minimum sync latency.
    pub sync_min: Duration,
    /// The maximum sync latency, without a stall.
    pub sync_max: Duration,
    /// The stall rate, per thousand syncs.
    pub stalls: u64,
    /// The maximum stall duration.
    pub stall_max: Duration,
}

impl DiskSpeed {
    /// Returns latencies of 0.1 to 0.5 ms, with a stall of up to 30 ms in one of 200 syncs.
    pub const fn usual() -> Self {
        Self {
            sync_min: Duration::from_micros(100),
            sync_max: Duration::from_micros(500),
            stalls: 5,
            stall_max: Duration::from_millis(30),
        }
    }
}

/// The write-ahead log and its work queue.
///
/// A batch reaches the disk when it completes. A crash before then executes it up to a random disk
/// operation, which covers every partial state, synced or not.
pub(super) struct LogStage {
    log: Log<SimDisk>,
    disk: SimDisk,
    speed: DiskSpeed,
    random: Random,
    waiting: Vec<LogRequest>,
    in_flight: Vec<LogRequest>,
    /// If non-zero, the duration of the next sync.
    stall: Duration,
    /// The number of batches started, used to detect an idle log.
    writes: u64,
    space: StorageSpace,
    /// The start of the sync in progress.
    started_at: Option<Instant>,
    totals: SyncTotals,
    /// Whether to sync even without work.
    pub(super) needs_probe: bool,
    /// An injected delay of every sync.
    pub(super) delay: Duration,
    /// Whether the disk pretends to be down to its reserve.
    pub(super) is_full: bool,
    snapshots: Snapshots<SimDisk>,
    events: Vec<Event>,
}

impl LogDriver for LogStage {
    type Disk = SimDisk;

    fn log(&mut self) -> &mut Log<SimDisk> {
        &mut self.log
    }

    fn snapshots(&self) -> &Snapshots<SimDisk> {
        &self.snapshots
    }

    fn write(&mut self, batches: &mut Batches, receipts: &mut Receipts) -> Result<(), LogError> {
        if batches.is_empty() {
            return Ok(());
        }
        persist(&mut self.log, batches, receipts)
    }

    fn tell(&mut self, event: Event) {
        self.events.push(event);
    }
}

impl LogStage {
    pub(super) fn new(
        log: Log<SimDisk>,
        disk: SimDisk,
        snapshots: Snapshots<SimDisk>,
        speed: DiskSpeed,
        random: Random,
    ) -> Self {
        Self {
            log,
            disk,
            speed,
            random,
            waiting: Vec::new(),
            in_flight: Vec::new(),
            stall: Duration::ZERO,
            writes: 0,
            started_at: None,
            totals: SyncTotals::default(),
            needs_probe: false,
            delay: Duration::ZERO,
            is_full: false,
            space: StorageSpace::Enough,
            snapshots,
            events: Vec::new(),
        }
    }

    pub(super) fn add(&mut self, work: LogRequest) {
        self.waiting.push(work);
    }

    /// Starts a batch with all queued work, unless one is in flight. Returns its duration.
    pub(super) fn begin(&mut self, now: Instant) -> Option<Duration> {
        if self.waiting.is_empty() && !self.needs_probe || self.started_at.is_some() {
            return None;
        }
        (self.started_at, self.needs_probe) = (Some(now), false);
        std::mem::swap(&mut self.waiting, &mut self.in_flight);
        self.writes += 1;
        if !self.stall.is_zero() {
            return Some(std::mem::take(&mut self.stall));
        }
        let DiskSpeed { sync_min, sync_max, stalls, stall_max } = self.speed;
        if self.random.chance(stalls) {
            return Some(self.delay + self.random.time(sync_max, stall_max.max(sync_max)));
        }
        Some(self.delay + self.random.time(sync_min, sync_max))
    }

    /// Counts the sync in progress as complete.
    pub(super) fn record_sync(&mut self, now: Instant) {
        self.totals.count += 1;
        self.totals.time += now.since(self.started_at.take().unwrap_or(now));
    }

    pub(super) fn totals(&self, now: Instant) -> SyncTotals {
        SyncTotals { pending: now.since(self.started_at.unwrap_or(now)), ..self.totals }
    }

    /// Executes the in-flight batch, and returns its durability receipts.
    pub(super) fn finish(&mut self) -> Result<Receipts, String> {
        let mut receipts = Receipts::new();
        let work = std::mem::take(&mut self.in_flight);
        execute_log_requests(self, work.into_iter(), &mut receipts)
            .map_err(|error| error.to_string())?;
        match self.log.maintain() {
            // A full disk is harmless here: nothing was written, and maintenance resumes once a
            // segment is freed.
            Ok(_) | Err(LogError::NoSpace { .. }) => Ok(receipts),
            Err(error) => Err(error.to_string()),
        }
    }

    /// Drains the events for the event loop.
    pub(super) fn take_events(&mut self) -> Vec<Event> {
        std::mem::take(&mut self.events)
    }

    /// Sets the duration of the next sync.
    pub(super) fn stall(&mut self, time: Duration) {
        self.stall = time;
    }

    /// Returns the current batch count if the last batch is unsealed; see [`LogStage::seal`].
    pub(super) fn unsealed(&self) -> Option<u64> {
        self.log.is_unsealed().then_some(self.writes)
    }

    /// Seals the log if it has been idle since batch number `writes`.
    pub(super) fn seal(&mut self, writes: u64) -> Result<(), String> {
        if self.writes == writes && self.in_flight.is_empty() && self.waiting.is_empty() {
            self.log.seal().map_err(|error| error.to_string())?;
        }
        Ok(())
    }

    /// Charges the states, which are in memory, to the disk.
    pub(super) fn charge_states(&self, state_bytes: impl FnOnce() -> u64) {
        // Measuring the states is slow, and pointless on a disk that they cannot fill.
        if self.disk.usage().1 < UNLIMITED_CAPACITY {
            self.disk.set_external_bytes(state_bytes());
        }
    }

    /// Preallocates segments and refreshes the free disk space. Called periodically. Returns the
    /// space status if it changed, and the free bytes.
    pub(super) fn refresh_space(
        &mut self,
        state_bytes: impl FnOnce() -> u64,
    ) -> (Option<StorageSpace>, u64) {
        self.charge_states(state_bytes);
        let spares = self.log.spares();
        if spares.needs_fill() {
            // As on a real node, errors are ignored: the log allocates missing segments on demand.
            let _ = spares.fill();
        }
        self.log.refresh_space();
        let space = if self.is_full { StorageSpace::Reserved } else { self.log.storage_space() };
        let changed = (std::mem::replace(&mut self.space, space) != space).then_some(space);
        let (used, capacity) = self.disk.usage();
        (changed, capacity.saturating_sub(used))
    }

    /// Returns whether any work is queued or in flight.
    pub(super) fn is_busy(&self) -> bool {
        !self.waiting.is_empty() || !self.in_flight.is_empty()
    }

    /// Returns the total size of the segments in use.
    pub(super) fn segment_bytes(&self) -> u64 {
        self.log.space().segments
    }

    /// Simulates a power loss, usually partway through the in-flight batch.
    pub(super) fn lose_power(mut self, disk: &SimDisk) {
        if !self.in_flight.is_empty() && self.random.chance(700) {
            disk.cut_power_after(self.random.below(6));
            let _ = self.finish();
        }
    }
}
