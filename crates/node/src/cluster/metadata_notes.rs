//! Persistence of the replication factor and the time of the last backup, as directory notes.
//!
//! The latest change of `replicas` wins, whether it is a `CONFIG SET`, a reload, or a restart with
//! another configured value. To recognize the last, the note also stores the configured value.

use std::sync::{Arc, Mutex, PoisonError};

use kontiki_driver::metadata::successor;
use kontiki_net::proto::Register;
use kontiki_wal::directory::Directory;
use kontiki_wal::disk::RealDisk;
use tokio::sync::watch;
use tracing::warn;

use crate::audit::Actor;
use crate::shared::ControlPlane;

/// The note's name. It holds the configured `replicas`, then version and value of both registers.
const NOTE: &str = "registers";

/// Returns the registers `replicas` and `backup` with which a node starts.
pub(crate) fn initial(
    directory: &Directory<RealDisk>,
    configured: Option<usize>,
) -> [Option<Register>; 2] {
    resolve(directory.note(NOTE), configured.unwrap_or(0) as u64)
}

fn resolve(note: Option<&str>, configured: u64) -> [Option<Register>; 2] {
    let numbers: Vec<u64> =
        note.unwrap_or_default().split(' ').map_while(|word| word.parse().ok()).collect();
    let register = |version, value| Some(Register { version, value });
    let [previous, version, value, backups, backup_time] = numbers[..] else {
        // Version 0, so that a new node does not override what the cluster has decided.
        return [register(0, configured), None];
    };
    let stored = register(version, value);
    let replicas = if previous == configured { stored } else { successor(stored, configured) };
    [replicas, register(backups, backup_time)]
}

fn note(configured: u64, registers: [Option<Register>; 2]) -> String {
    let [replicas, backup] = registers.map(Option::unwrap_or_default);
    let numbers = [configured, replicas.version, replicas.value, backup.version, backup.value];
    numbers.map(|number| number.to_string()).join(" ")
}

/// Stores every change of the registers, and applies reloads of the `replicas` setting.
pub(crate) async fn run(
    node: Arc<ControlPlane>,
    directory: Arc<Mutex<Directory<RealDisk>>>,
    mut setting: watch::Receiver<Option<usize>>,
) {
    let mut changes = node.metadata.changes();
    let mut configured = setting.borrow_and_update().unwrap_or(0) as u64;
    // A cluster that uses neither register gets no note.
    let mut stored = note(0, [None, None]);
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
        tokio::select! {
            _ = changes.changed() => {}
            Ok(()) = setting.changed() => {
                configured = setting.borrow_and_update().unwrap_or(0) as u64;
                node.local.audit.record(Actor::Node, &["reload", "replicas", &configured.to_string()]);
                node.metadata.set_replicas(configured);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_changed_setting_overrides_the_cluster() {
        let register = |version, value| Some(Register { version, value });
        assert_eq!(resolve(None, 3), [register(0, 3), None]);
        let stored = [register(4, 5), register(9, 1000)];
        let note = note(3, stored);
        assert_eq!(resolve(Some(&note), 3), stored);
        assert_eq!(resolve(Some(&note), 7), [register(5, 7), stored[1]]);
    }
}
