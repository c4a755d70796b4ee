//! The audit log: a JSON line for each flush, bulk transfer, and change of users, members or
//! settings.
//!
//! A thread appends the records, so that no client waits for the disk. A record that cannot be
//! written goes to the node's log instead.

use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::net::SocketAddr;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::sync::mpsc::{Receiver, SyncSender, TrySendError, sync_channel};

use kontiki_types::NodeId;
use serde_json::{Value, json};
use tracing::warn;

use crate::runtime::clock;
use crate::runtime::spawn::spawn_thread;

/// The maximum number of records that wait for the disk.
const QUEUE_MAX: usize = 4096;

/// The size at which the file is rotated. One old file is kept.
const FILE_BYTES_MAX: u64 = 16 << 20;

/// The size of the end of the file that the console shows.
const TAIL_BYTES: u64 = 32 << 10;

/// The originator of an audited action.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Actor<'a> {
    /// A Redis client, with its user.
    Redis(Option<SocketAddr>, &'a [u8]),
    /// A client of the console, with the user that it claims to be.
    Console(Option<SocketAddr>, &'a [u8]),
    /// The command line or a native client, which have no user.
    Grpc(Option<SocketAddr>),
    /// A script that this node has executed as the leader.
    Script,
    /// The node itself, following its settings.
    Node,
}

/// A node's audit log.
#[derive(Debug)]
pub(crate) struct AuditLog {
    node: NodeId,
    path: Option<PathBuf>,
    /// The writer thread's queue. The thread starts with the first record.
    queue: OnceLock<SyncSender<String>>,
}

impl AuditLog {
    pub(crate) fn new(node: NodeId, path: Option<PathBuf>) -> Self {
        Self { node, path, queue: OnceLock::new() }
    }

    /// Returns the latest records, oldest first, or `None` if they do not go to a regular file.
    /// Blocks on the disk.
    pub(crate) fn tail(&self) -> Option<Vec<Value>> {
        let path = self.path.as_ref()?;
        let Ok(metadata) = fs::metadata(path) else { return Some(Vec::new()) };
        let mut file = metadata.is_file().then(|| File::open(path).ok())??;
        file.seek(SeekFrom::Start(metadata.len().saturating_sub(TAIL_BYTES))).ok()?;
        let mut bytes = Vec::new();
        file.take(TAIL_BYTES).read_to_end(&mut bytes).ok()?;
        // The first line may be incomplete, and several nodes may share the file.
        let records = bytes.split(|byte| *byte == b'\n').flat_map(serde_json::from_slice::<Value>);
        Some(records.filter(|record| record["node"] == self.node.0).collect())
    }

    /// Records an action, given as a command and its arguments.
    pub(crate) fn record(&self, actor: Actor<'_>, action: &[impl AsRef<[u8]>]) {
        let Some(path) = &self.path else { return };
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let (via, client, user) = match actor {
            Actor::Redis(client, user) => ("redis", client, Some(text(user))),
            Actor::Console(client, user) => ("console", client, Some(text(user))),
            Actor::Grpc(client) => ("grpc", client, None),
            Actor::Script => ("script", None, None),
            Actor::Node => ("node", None, None),
        };
        let record = json!({
            "time": clock::rfc3339(clock::wall_time().0),
            "node": self.node.0,
            "via": via,
            "client": client.map(|address| address.to_string()),
            "user": user,
            "action": action.iter().map(|word| text(word.as_ref())).collect::<Vec<_>>(),
        });
        let queue = self.queue.get_or_init(|| start_writer(path.clone()));
        if let Err(TrySendError::Full(record) | TrySendError::Disconnected(record)) =
            queue.try_send(record.to_string())
        {
            warn!("cannot queue a record for the audit log: {record}");
        }
    }
}

fn start_writer(path: PathBuf) -> SyncSender<String> {
    let (sender, records) = sync_channel(QUEUE_MAX);
    // If the thread does not start, the queue is disconnected, which `record` reports.
    let _ = spawn_thread("audit", move || write(&path, &records));
    sender
}

fn write(path: &Path, records: &Receiver<String>) {
    while let Ok(first) = records.recv() {
        let batch: Vec<String> =
            [first].into_iter().chain(records.try_iter().take(QUEUE_MAX)).collect();
        if let Err(error) = append(path, &(batch.join("\n") + "\n")) {
            for record in batch {
                warn!(%error, "cannot write to the audit log {}: {record}", path.display());
            }
        }
    }
}

/// Appends lines durably. The file is opened each time, so that other tools can rotate it too.
fn append(path: &Path, lines: &str) -> io::Result<()> {
    let mut file = File::options().append(true).create(true).mode(0o600).open(path)?;
    file.write_all(lines.as_bytes())?;
    // The path may be a pipe or a device, such as `/dev/stdout`.
    let metadata = file.metadata()?;
    if metadata.is_file() {
        file.sync_data()?;
        if metadata.len() >= FILE_BYTES_MAX && !path.is_symlink() {
            let mut old = path.as_os_str().to_owned();
            old.push(".1");
            fs::rename(path, old)?;
        }
    }
    Ok(())
}
