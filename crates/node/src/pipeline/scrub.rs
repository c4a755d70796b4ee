//! The background scrubber, which finds latent corruption while healthy replicas can still repair
//! it.
//!
//! It verifies SSTables against their stored checksums, snapshots block by block, and closed log
//! segments frame by frame. A corrupt state is discarded and rebuilt, for which the process
//! restarts itself. A corrupt snapshot is deleted, and rebuilt on demand. A corrupt segment is only
//! logged as an error: peers cannot replace individual entries, and a startup that must read the
//! segment will fail.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use kontiki_apply::StageError;
use kontiki_storage::engine::TableFile;
use kontiki_types::GroupId;
use kontiki_wal::disk::{Disk as _, RealDisk};
use kontiki_wal::log::SegmentFile;
use kontiki_wal::snapshot::{SnapshotError, Snapshots};
use tracing::{error, info, warn};

use crate::input::{Input, LoopInput, LoopSender};
use crate::metrics::Metrics;
use crate::pipeline::log_writer::LogJob;
use crate::runtime::mailbox::Sender;
use crate::runtime::spawn::spawn_thread;

/// The read rate limit.
const BYTES_PER_SECOND: u64 = 16 << 20;
/// The timeout for another thread to list its files.
const LIST_TIMEOUT: Duration = Duration::from_secs(60);

/// The scrubber's configuration and channels.
pub(crate) struct Scrubber {
    pub(crate) dir: PathBuf,
    /// The pause between passes. Zero disables scrubbing.
    pub(crate) interval: Duration,
    pub(crate) events: LoopSender,
    pub(crate) log: Sender<LogJob>,
    pub(crate) metrics: std::sync::Arc<Metrics>,
}

impl Scrubber {
    /// Starts the thread, unless scrubbing is disabled.
    pub(crate) fn start(self) -> io::Result<()> {
        if self.interval.is_zero() {
            return Ok(());
        }
        let run = move || {
            loop {
                thread::sleep(self.interval);
                let bytes = self.scrub_states() + self.scrub_snapshots() + self.scrub_segments();
                self.metrics.scrubs.inc();
                info!(bytes, "scrub pass completed");
            }
        };
        spawn_thread("scrub", run)
    }

    fn scrub_states(&self) -> u64 {
        let (sender, files) = mpsc::channel::<Vec<(GroupId, TableFile)>>();
        self.events.send(LoopInput::TableFiles(sender));
        let mut bytes = 0;
        for (group, file) in files.recv_timeout(LIST_TIMEOUT).unwrap_or_default() {
            match file.first_damage(|read| bytes += throttle(read)) {
                Ok(Some(offset)) => {
                    let reason = format!("{}: offset {offset}: corrupt table", file.path.display());
                    self.report_corruption(&reason);
                    self.events.send(Input::StageFailed(StageError::damage(group, reason)));
                    return bytes;
                }
                Ok(None) => {}
                // The table was compacted away in the meantime.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => log_unreadable(&file.path, &error),
            }
        }
        bytes
    }

    fn scrub_snapshots(&self) -> u64 {
        let snapshots = Snapshots::existing(RealDisk, &self.dir.join("snapshots"));
        let mut bytes = 0;
        let files = snapshots.all().unwrap_or_else(|error| {
            log_unreadable(&self.dir, &error);
            Vec::new()
        });
        for (group, id, path) in files {
            let read = snapshots.read(group, id).and_then(|mut snapshot| {
                let size = snapshot.meta().bytes;
                bytes += throttle(usize::try_from(size).unwrap_or(usize::MAX));
                snapshot.verify()
            });
            match read {
                Ok(()) => {}
                Err(error @ SnapshotError::Damaged { .. }) => {
                    self.report_corruption(&error.to_string());
                    if let Err(error) = RealDisk.remove(&path) {
                        error!(%error, path = %path.display(), "cannot remove a corrupt snapshot");
                    }
                }
                // A newer snapshot has replaced it.
                Err(SnapshotError::Io { source, .. })
                    if source.kind() == io::ErrorKind::NotFound => {}
                Err(error) => log_unreadable(&path, &error),
            }
        }
        bytes
    }

    fn scrub_segments(&self) -> u64 {
        let (sender, files) = mpsc::channel::<Vec<SegmentFile>>();
        self.log.send(LogJob::Segments(sender));
        let mut bytes = 0;
        for file in files.recv_timeout(LIST_TIMEOUT).unwrap_or_default() {
            match file.first_damage(&RealDisk, |read| bytes += throttle(read)) {
                Ok(Some(offset)) => self.report_corruption(&format!(
                    "{}: offset {offset}: corrupt log frame; a startup that needs it will fail. \
                     While the other nodes are healthy, empty this node's directory, start it \
                     with --join HOST:PORT, and run `kontiki cluster readmit --node N`",
                    file.path.display()
                )),
                Ok(None) => {}
                // The segment was freed in the meantime.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => log_unreadable(&file.path, &error),
            }
        }
        bytes
    }

    fn report_corruption(&self, detail: &str) {
        self.metrics.damaged_files.inc();
        error!(detail, "scrub found corruption");
    }
}

/// Logs a read error. It does not prove corruption, so the file is kept and the next pass retries
/// it.
fn log_unreadable(path: &Path, error: &dyn std::fmt::Display) {
    warn!(%error, path = %path.display(), "scrub cannot read a file; leaving it in place");
}

/// Sleeps for the time that `bytes` take at the rate limit, and returns their number.
fn throttle(bytes: usize) -> u64 {
    let bytes = bytes as u64;
    thread::sleep(Duration::from_micros(bytes.saturating_mul(1_000_000) / BYTES_PER_SECOND));
    bytes
}
