//! A background task that spools the stream, sends heartbeats and reconnects.
//!
//! It reads independently of the consumer, because the source disconnects a replica whose output
//! buffer overflows. After a disconnect it continues from the last byte received, so the source's
//! backlog has to cover only the outage, and not the consumer's lag.

use std::convert::Infallible;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::Result;
use kontiki_terminal::progress::notice;
use tokio::sync::{Mutex, watch};
use tokio::task::JoinSet;

use super::handshake::ReplicationLink;
use super::position::Position;
use super::shutdown;
use super::spool::Spool;
use crate::redis::connection::{Connection, LinkDown, words};
use crate::redis::source::Source;

/// The interval of repeated acknowledgements, which serve as heartbeats.
const HEARTBEAT: Duration = Duration::from_millis(250);
/// The most that one read returns, and thus the usual limit of a batch.
const CHUNK_BYTES: u64 = 256 << 10;

/// The consumer's handle. Dropping it closes the link.
pub(crate) struct Receiver {
    spool: Arc<Mutex<Spool>>,
    received: watch::Receiver<Position>,
    is_connected: Arc<AtomicBool>,
    task: JoinSet<Result<ReplicationLink>>,
    /// The link with which the task has ended, until the consumer gets it.
    resync: Option<Box<ReplicationLink>>,
}

pub(crate) enum Received {
    /// The next bytes of the stream, or none if it is idle.
    Bytes(Vec<u8>),
    /// The stream cannot be continued. This link starts with a snapshot.
    Resync(Box<ReplicationLink>),
}

impl Receiver {
    /// Starts to receive from a link whose snapshot, if any, has been downloaded.
    pub(crate) fn spawn(link: ReplicationLink, spool_dir: &Path) -> Self {
        let spool = Arc::new(Mutex::new(Spool::new(spool_dir)));
        let (received_sender, received) = watch::channel(link.start);
        let is_connected = Arc::new(AtomicBool::new(true));
        let pump = Pump {
            spool: spool.clone(),
            received: received_sender,
            is_connected: is_connected.clone(),
        };
        let mut task = JoinSet::new();
        task.spawn(pump.run(link.server, link.connection));
        Self { spool, received, is_connected, task, resync: None }
    }

    /// Returns whether the link is up. If not, the source may be far ahead of [`Self::position`].
    pub(crate) fn is_connected(&self) -> bool {
        self.is_connected.load(Ordering::Relaxed)
    }

    /// Returns the end of the received bytes. Its id is valid for all earlier offsets too.
    pub(crate) fn position(&self) -> Position {
        self.received.borrow().clone()
    }

    /// Returns the next bytes, waiting at most [`HEARTBEAT`] for them. Must not be called again
    /// after an error or a resync.
    pub(crate) async fn next(&mut self) -> Result<Received> {
        if let Some(result) = self.task.try_join_next() {
            self.resync = Some(Box::new(result??));
        }
        self.received.mark_unchanged();
        let bytes = self.spool.lock().await.pop(CHUNK_BYTES)?;
        // A snapshot of the same history supersedes the spool. After a restart of the source, the
        // spool may have the only copy of its last writes.
        let is_due = |link: &mut Box<ReplicationLink>| {
            bytes.is_empty() || link.start.id == self.received.borrow().id
        };
        if let Some(link) = self.resync.take_if(is_due) {
            return Ok(Received::Resync(link));
        }
        if !bytes.is_empty() {
            return Ok(Received::Bytes(bytes));
        }
        // However the wait ends, the spool has whatever arrived.
        let _ = tokio::time::timeout(HEARTBEAT, self.received.changed()).await;
        self.spool.lock().await.pop(CHUNK_BYTES).map(Received::Bytes)
    }
}

/// The task's side of a [`Receiver`].
struct Pump {
    spool: Arc<Mutex<Spool>>,
    received: watch::Sender<Position>,
    is_connected: Arc<AtomicBool>,
}

impl Pump {
    /// Receives until the source demands a full resynchronization.
    async fn run(
        mut self,
        mut source: Source,
        mut connection: Connection,
    ) -> Result<ReplicationLink> {
        loop {
            let shutdown = shutdown::await_start(&source, self.received.subscribe());
            let failure = tokio::select! {
                Err(error) = self.receive(connection) => Some(error),
                () = shutdown => None,
            };
            self.is_connected.store(false, Ordering::Relaxed);
            let error = match failure {
                Some(error) => error,
                None => {
                    shutdown::await_end(&source).await;
                    LinkDown(format!("{source} began to shut down")).into()
                }
            };
            let position = self.received.borrow().clone();
            let link = ReplicationLink::reopen(&source, Some(&position), error).await?;
            if link.has_snapshot {
                return Ok(link);
            }
            self.is_connected.store(true, Ordering::Relaxed);
            notice(format_args!("reconnected at offset {}", position.offset));
            self.received.send_replace(link.start);
            (source, connection) = (link.server, link.connection);
        }
    }

    async fn receive(&mut self, mut connection: Connection) -> Result<Infallible> {
        let mut heartbeat = tokio::time::interval(HEARTBEAT);
        loop {
            let mut spool = self.spool.lock().await;
            if !connection.input.is_empty() {
                spool.push(&connection.input)?;
                self.received.send_modify(|end| end.offset += connection.input.len() as u64);
                connection.input.clear();
            }
            let has_room = !spool.is_full();
            drop(spool);
            tokio::select! {
                result = connection.receive(), if has_room => {
                    result?;
                    continue;
                }
                _ = heartbeat.tick() => {}
            }
            let offset = acknowledged_offset(self.received.borrow().offset);
            connection.send(&[words(&["REPLCONF", "ACK", offset])]).await?;
        }
    }
}

/// Returns the offset to acknowledge, which covers no write and never equals the source's own.
///
/// No failover can promote the importer. So `WAIT` must not count it, and `FAILOVER`, which picks
/// the first replica whose offset equals the primary's, must not choose it.
fn acknowledged_offset(received: u64) -> &'static str {
    // No write ends at offset 1.
    if received == 0 { "1" } else { "0" }
}
