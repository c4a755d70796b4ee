//! Persistence of `notify-keyspace-events` as 0.6.0 keeps it, until the cluster record has taken over.

use std::sync::{Arc, Mutex, PoisonError};

use kontiki_commands::EventFlags;
use kontiki_replica::EventSetting;
use kontiki_types::ClusterVersion;
use kontiki_wal::directory::Directory;
use kontiki_wal::disk::RealDisk;
use tokio::sync::watch;
use tracing::warn;

/// The name of the directory note, which holds the version, the effective flags and the configured
/// flags.
const NOTE: &str = "notify-keyspace-events";

/// Returns the stored setting. Only before cluster version 7 does a changed configuration override it.
pub(crate) fn initial(directory: &Directory<RealDisk>, configured: EventFlags) -> EventSetting {
    let parse = |note: &str| {
        let mut words = note.split(' ');
        let version = words.next()?.parse().ok()?;
        let mut flags = || words.next()?.parse().ok().map(EventFlags::from_bits);
        Some((EventSetting { version, flags: flags()? }, flags()?))
    };
    let Some((stored, before)) = directory.note(NOTE).and_then(parse) else {
        return EventSetting::default();
    };
    match before != configured && directory.cluster_version() < ClusterVersion::SEVENTH {
        true => EventSetting { version: stored.version + 1, flags: configured },
        false => stored,
    }
}

fn note(setting: EventSetting, configured: EventFlags) -> String {
    format!("{} {} {}", setting.version, setting.flags.bits(), configured.bits())
}

/// Stores every change of the setting, until the node stops.
pub(crate) async fn persist(
    mut changes: watch::Receiver<EventSetting>,
    configured: EventFlags,
    directory: Arc<Mutex<Directory<RealDisk>>>,
) {
    while changes.changed().await.is_ok() {
        let (text, directory) =
            (note(*changes.borrow_and_update(), configured), Arc::clone(&directory));
        let store =
            move || directory.lock().unwrap_or_else(PoisonError::into_inner).set_note(NOTE, &text);
        if let Ok(Err(error)) = tokio::task::spawn_blocking(store).await {
            warn!(%error, "cannot store notify-keyspace-events");
        }
    }
}
