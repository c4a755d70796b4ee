//! Persistence of the time of the last backup, and of the replication factor as 0.6.0 keeps it, as a
//! directory note.

use std::sync::{Arc, Mutex, PoisonError};

use kontiki_driver::metadata::successor;
use kontiki_net::proto::Register;
use kontiki_types::ClusterVersion;
use kontiki_wal::directory::Directory;
use kontiki_wal::disk::RealDisk;
use tracing::warn;

use crate::shared::ControlPlane;

/// The note's name. It holds the configured `replicas`, then version and value of both registers.
const NOTE: &str = "registers";

/// Returns the registers `replicas` and `backup` with which a node starts. Only before cluster version 7
/// does a changed configuration override the first.
pub(crate) fn initial(directory: &Directory<RealDisk>, configured: u64) -> [Option<Register>; 2] {
    let words = directory.note(NOTE).unwrap_or_default().split(' ');
    let numbers: Vec<u64> = words.map_while(|word| word.parse().ok()).collect();
    let [before, version, value, backups, backup_time] = numbers[..] else { return [None, None] };
    let [stored, backup] = [(version, value), (backups, backup_time)]
        .map(|(version, value)| Some(Register { version, value }));
    let is_changed = before != configured && directory.cluster_version() < ClusterVersion::SEVENTH;
    [if is_changed { successor(stored, configured) } else { stored }, backup]
}

fn note(configured: u64, registers: [Option<Register>; 2]) -> String {
    let [replicas, backup] = registers.map(Option::unwrap_or_default);
    let numbers = [configured, replicas.version, replicas.value, backup.version, backup.value];
    numbers.map(|number| number.to_string()).join(" ")
}

/// Stores every change of the registers. `configured` is this node's `replicas`, or 0.
pub(crate) async fn run(
    node: Arc<ControlPlane>,
    directory: Arc<Mutex<Directory<RealDisk>>>,
    configured: u64,
) {
    let mut changes = node.metadata.changes();
    // A cluster that uses neither register gets no note.
    let mut stored = note(configured, [None, None]);
    loop {
        let own = changes.borrow_and_update().own.clone();
        let text = note(configured, [own.replicas, own.backup]);
        if text != stored {
            stored.clone_from(&text);
            let directory = Arc::clone(&directory);
            let store = move || {
                directory.lock().unwrap_or_else(PoisonError::into_inner).set_note(NOTE, &text)
            };
            if let Ok(Err(error)) = tokio::task::spawn_blocking(store).await {
                warn!(%error, "cannot store the replication factor and the time of the last backup");
            }
        }
        if changes.changed().await.is_err() {
            return;
        }
    }
}
