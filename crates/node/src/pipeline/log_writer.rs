//! The log thread. It group-commits all queued batches with one write and one `fdatasync`.

use std::sync::{Arc, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use kontiki_apply::{Batches, Event, LogDriver, LogRequest, Receipts, execute_log_requests};
use kontiki_raft::{StableStorage, StorageSpace, WriteBatch, persist};
use kontiki_types::GroupId;
use kontiki_wal::disk::{Disk, RealDisk};
use kontiki_wal::log::{Log, LogError, SegmentFile};
use kontiki_wal::reserve::Reserve;
use kontiki_wal::snapshot::Snapshots;
use tracing::{error, info, warn};

use crate::config::FREE_BYTES_MIN;
use crate::input::{FailOnPanic, Input, LoopSender};
use crate::metrics::{Metrics, slow_log};
use crate::pipeline::disk_full;
use crate::pipeline::log_meter::LogMeter;
use crate::runtime::mailbox::Receiver;

/// A request to the log thread. Requests are executed in order.
pub(crate) enum LogJob {
    Work(LogRequest),
    /// Syncs once, to measure the latency.
    Probe,
    /// Lists the closed segments.
    Segments(mpsc::Sender<Vec<SegmentFile>>),
}

impl From<LogRequest> for LogJob {
    fn from(work: LogRequest) -> Self {
        Self::Work(work)
    }
}

/// The idle time after which the log is sealed, so that recovery can tell corruption of its last
/// batch from a torn write (rule "torn tail").
const SEAL_AFTER: Duration = Duration::from_millis(20);

/// The retry interval for a write that ran out of space.
const DISK_FULL_BACKOFF: Duration = Duration::from_millis(200);

/// The longest interval between checks of the free space and the reserve.
const SPACE_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) struct LogWriter {
    pub(crate) log: Log<RealDisk>,
    /// The node's snapshot files.
    pub(crate) snapshots: Snapshots<RealDisk>,
    pub(crate) work: Receiver<LogJob>,
    pub(crate) events: LoopSender,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) meter: Arc<LogMeter>,
    /// The disk space status last reported to the event loop.
    pub(crate) space: StorageSpace,
    pub(crate) reserve: Reserve<RealDisk>,
}

/// A storage adapter that retries log writes while the disk is full.
struct RetryingLog<'a>(&'a mut LogWriter);

impl StableStorage<Bytes> for RetryingLog<'_> {
    type Error = LogError;

    fn write_and_sync(&mut self, batches: &[(GroupId, WriteBatch<Bytes>)]) -> Result<(), LogError> {
        self.0.retry_while_full(|log| log.write_and_sync(batches))
    }
}

impl LogDriver for LogWriter {
    type Disk = RealDisk;

    fn log(&mut self) -> &mut Log<RealDisk> {
        &mut self.log
    }

    fn snapshots(&self) -> &Snapshots<RealDisk> {
        &self.snapshots
    }

    fn write(&mut self, batches: &mut Batches, receipts: &mut Receipts) -> Result<(), LogError> {
        if batches.is_empty() {
            return Ok(());
        }
        let start = Instant::now();
        let before = self.log.counters().read();
        persist(&mut RetryingLog(self), batches, receipts)?;
        let elapsed = start.elapsed();
        self.metrics.sync_seconds.observe(elapsed.as_secs_f64());
        let counts = self.log.counters().read();
        let sync = Duration::from_nanos(counts.sync_nanos - before.sync_nanos);
        self.metrics.stages.sync.observe(sync);
        self.metrics.slow.sample(slow_log::FSYNC_EVENT, sync);
        self.metrics.stages.append.observe(elapsed.saturating_sub(sync));
        self.metrics.update_log(counts.syncs, counts.bytes_written);
        Ok(())
    }

    fn change(
        &mut self,
        change: impl FnMut(&mut Log<RealDisk>) -> Result<(), LogError>,
    ) -> Result<(), LogError> {
        self.retry_while_full(change)
    }

    fn tell(&mut self, event: Event) {
        self.events.send(Input::Event(event));
    }
}

impl LogWriter {
    /// Runs until the process exits or the log fails.
    pub(crate) fn run(mut self) {
        let _guard = FailOnPanic(self.events.clone(), "log");
        let mut work = Vec::new();
        let mut receipts = Vec::new();
        let mut space_checked_at = Instant::now();
        let mut is_recycling = false;
        loop {
            let has_work = is_recycling || self.log.is_unsealed();
            let idle = if has_work { SEAL_AFTER } else { SPACE_INTERVAL };
            self.meter.idle(|| self.work.receive(&mut work, Some(idle)));
            let result = if work.iter().all(|job| matches!(job, LogJob::Probe)) {
                let sealed =
                    if work.is_empty() { self.log.seal().map(drop) } else { self.log.probe() };
                work.clear();
                match sealed {
                    // Without space, sealing is retried later.
                    Ok(_) | Err(LogError::NoSpace { .. }) => Ok(()),
                    Err(error) => Err(error),
                }
            } else {
                self.execute(&mut work, &mut receipts)
            };
            if let Err(error) = result {
                return self.fail(&error.to_string());
            }
            if !receipts.is_empty() {
                self.tell(Event::Persisted(std::mem::take(&mut receipts)));
            }
            is_recycling = match self.log.maintain() {
                Ok(has_run) => has_run,
                // Without space, nothing was written. Maintenance resumes when a segment is freed.
                Err(LogError::NoSpace { .. }) => false,
                Err(error) => return self.fail(&error.to_string()),
            };
            if space_checked_at.elapsed() >= SPACE_INTERVAL || self.log.is_space_check_due() {
                space_checked_at = Instant::now();
                self.log.set_reserve_depleted(self.reserve.is_depleted());
                self.log.refresh_space();
                self.report_space(self.log.storage_space());
            }
        }
    }

    /// Reports a change of the disk space status to the event loop, the operator and the metrics.
    fn report_space(&mut self, space: StorageSpace) {
        if std::mem::replace(&mut self.space, space) == space {
            return;
        }
        let disk = self.reserve.directory().display();
        let free = RealDisk.free_space(self.reserve.directory()).unwrap_or_default();
        let spares = self.log.spares();
        let needed = FREE_BYTES_MIN
            + if self.reserve.is_depleted() { self.reserve.bytes() } else { 0 }
            + if spares.needs_fill() { spares.spare_bytes() } else { 0 };
        match space {
            StorageSpace::Enough => info!(%disk, free, "disk space is available again"),
            StorageSpace::Reserved => warn!(
                %disk, free, needed,
                "the disk is full or a quota is exceeded: only writes that delete data are \
                 accepted. Delete keys, or free up space until `needed` bytes are free"
            ),
            StorageSpace::Spent => error!(
                %disk, free, needed,
                "the disk is full and its reserve is exhausted: all writes are rejected, \
                 including deletions. Free up space until `needed` bytes are free"
            ),
        }
        self.metrics.disk_full.set(i64::from(space != StorageSpace::Enough));
        self.tell(Event::StorageSpace(space));
    }

    fn execute(&mut self, jobs: &mut Vec<LogJob>, receipts: &mut Receipts) -> Result<(), LogError> {
        let mut replies = Vec::new();
        let work = jobs.drain(..).filter_map(|job| match job {
            LogJob::Work(work) => Some(work),
            LogJob::Probe => None,
            LogJob::Segments(reply) => {
                replies.push(reply);
                None
            }
        });
        execute_log_requests(self, work, receipts)?;
        for reply in replies {
            // The requester may be gone.
            drop(reply.send(self.log.closed_segments()));
        }
        Ok(())
    }

    /// Writes to the log, retrying until there is space. A write that fails for lack of space has
    /// no effect. Later writes wait, so the node acknowledges nothing in the meantime.
    fn retry_while_full<T>(
        &mut self,
        mut write: impl FnMut(&mut Log<RealDisk>) -> Result<T, LogError>,
    ) -> Result<T, LogError> {
        let mut is_logged = false;
        loop {
            match write(&mut self.log) {
                Err(error @ LogError::NoSpace { .. }) => {
                    if disk_full::release(&self.reserve) {
                        continue;
                    }
                    if !std::mem::replace(&mut is_logged, true) {
                        error!(%error, "the disk is full: this node acknowledges no entries until \
                            space is available");
                        self.report_space(StorageSpace::Spent);
                    }
                    thread::sleep(DISK_FULL_BACKOFF);
                    self.log.refresh_space();
                }
                result => {
                    if is_logged {
                        warn!("disk space is available again; log writes resumed");
                    }
                    return result;
                }
            }
        }
    }

    /// Fails the node. After a failed write, the state of the log's tail is unknown, so the process
    /// exits and recovers from what is on disk.
    fn fail(&self, reason: &str) {
        error!(reason, "the log has failed");
        self.events.send(Input::PersistFailed(format!("the log has failed: {reason}")));
    }
}
