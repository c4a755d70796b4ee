//! Log requests and their execution order.

use bytes::Bytes;
use kontiki_raft::{Base, Entry, Receipt, Recovered, WriteBatch};
use kontiki_replica::RecoveredReplica;
use kontiki_types::{GroupId, Index, Member};
use kontiki_wal::disk::Disk;
use kontiki_wal::log::{Log, LogError};
use kontiki_wal::recovery::finish_install;
use kontiki_wal::snapshot::Snapshots;
use tracing::error;

use crate::event::Event;

/// A request to the log. Requests are executed in order.
pub enum LogRequest {
    /// Makes the batch durable.
    Write(GroupId, WriteBatch<Bytes>),
    /// Reads entries for a follower.
    Read {
        /// The group.
        group: GroupId,
        /// The follower.
        to: Member,
        /// The first index to read.
        from: Index,
        /// The approximate size limit, in bytes.
        max: usize,
    },
    /// Creates a group's log, then reports the replica as opened.
    Begin(GroupId, Base, Box<RecoveredReplica>),
    /// Moves the start of a replica's log to the end of a state fetched from a peer, then reports
    /// the replica as opened.
    Adopt(Box<RecoveredReplica>),
    /// Drops all log records of a tombstoned replica, then reports it as closed. Otherwise, startup
    /// would attribute the leftover records to the replica's successor.
    Forget(GroupId, Member),
}

/// Batches that share one write and one sync (group commit).
pub type Batches = Vec<(GroupId, WriteBatch<Bytes>)>;

/// A log together with its driver: a node's log thread or the simulator.
pub trait LogDriver {
    /// The disk type.
    type Disk: Disk;

    /// Returns the log.
    fn log(&mut self) -> &mut Log<Self::Disk>;

    /// Returns the node's snapshot files.
    fn snapshots(&self) -> &Snapshots<Self::Disk>;

    /// Makes the batches durable with [`kontiki_raft::persist`], and clears the list.
    ///
    /// # Errors
    /// Fails if the log has failed.
    fn write(&mut self, batches: &mut Batches, receipts: &mut Receipts) -> Result<(), LogError>;

    /// Applies `change` to the log. A driver may retry while the disk is full.
    ///
    /// # Errors
    /// Fails if the log has failed.
    fn change(
        &mut self,
        mut change: impl FnMut(&mut Log<Self::Disk>) -> Result<(), LogError>,
    ) -> Result<(), LogError> {
        change(self.log())
    }

    /// Sends an event to the event loop.
    fn tell(&mut self, event: Event);
}

/// Durability receipts for written batches.
pub type Receipts = Vec<(GroupId, Receipt)>;

/// Executes all queued requests with one write and one sync, unless a group is created or dropped
/// in between. The caller must deliver the receipts.
///
/// # Errors
/// Fails if the log has failed. The state of its tail is then unknown.
pub fn execute_log_requests<L: LogDriver>(
    driver: &mut L,
    requests: impl Iterator<Item = LogRequest>,
    receipts: &mut Receipts,
) -> Result<(), LogError> {
    let mut batches = Batches::new();
    for request in requests {
        match request {
            LogRequest::Write(group, batch) => batches.push((group, batch)),
            LogRequest::Begin(group, base, opened) => {
                driver.write(&mut batches, receipts)?;
                driver.change(|log| log.create_group(group, base.clone()))?;
                driver.tell(Event::Opened(opened));
            }
            LogRequest::Adopt(opened) => {
                driver.write(&mut batches, receipts)?;
                let adopted = adopt(driver, *opened)?;
                driver.tell(Event::Opened(Box::new(adopted)));
            }
            LogRequest::Forget(group, member) => {
                driver.write(&mut batches, receipts)?;
                driver.change(|log| log.forget_group(group))?;
                driver.tell(Event::Closed { group, member });
            }
            // The requested entries were written long ago, so the read need not be ordered with the
            // writes.
            LogRequest::Read { group, to, from, max } => {
                let entries = read_entries(driver.log(), group, from, max).into();
                driver.tell(Event::EntriesRead { group, to, from, entries });
            }
        }
    }
    driver.write(&mut batches, receipts)
}

/// Reads entries, or returns none if the log is corrupt. The follower then gets a snapshot, and the
/// next startup reports what is lost.
fn read_entries<D: Disk>(
    log: &Log<D>,
    group: GroupId,
    from: Index,
    max: usize,
) -> Vec<Entry<Bytes>> {
    log.read(group, from, max).unwrap_or_else(|error| {
        error!(%group, %from, %error, "cannot read log entries");
        Vec::new()
    })
}

fn adopt<L: LogDriver>(
    driver: &mut L,
    mut opened: RecoveredReplica,
) -> Result<RecoveredReplica, LogError> {
    let (group, applied) = (opened.group, opened.applied);
    let recovered = std::mem::take(&mut opened.recovered);
    let snapshots = driver.snapshots().clone();
    let recovered = finish_install(driver.log(), &snapshots, group, applied, recovered)?;
    Ok(RecoveredReplica { recovered: Recovered { applied: applied.index, ..recovered }, ..opened })
}
