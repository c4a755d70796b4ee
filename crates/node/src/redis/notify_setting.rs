//! Persistence of `notify-keyspace-events`, a cluster-wide setting.
//!
//! The last writer wins, whether it is a `CONFIG SET` or a node that restarts with a different
//! configured value. To distinguish the latter from an ordinary restart, the data directory also
//! stores the configured value.

use std::sync::{Arc, Mutex, PoisonError};

use kontiki_commands::EventFlags;
use kontiki_replica::EventSetting;
use kontiki_wal::directory::Directory;
use kontiki_wal::disk::RealDisk;
use tokio::sync::watch;
use tracing::warn;

/// The name of the directory note, which holds the version, the effective flags and the configured
/// flags.
const NOTE: &str = "notify-keyspace-events";

/// Returns the setting with which a node starts.
pub(crate) fn initial(directory: &Directory<RealDisk>, configured: EventFlags) -> EventSetting {
    resolve(directory.note(NOTE), configured)
}

fn resolve(note: Option<&str>, configured: EventFlags) -> EventSetting {
    let parse = |note: &str| {
        let mut words = note.split(' ');
        let version = words.next()?.parse().ok()?;
        let mut flags = || words.next()?.parse().ok().map(EventFlags::from_bits);
        Some((EventSetting { version, flags: flags()? }, flags()?))
    };
    match note.and_then(parse) {
        Some((stored, previously_configured)) if previously_configured == configured => stored,
        Some((stored, _)) => EventSetting { version: stored.version + 1, flags: configured },
        None => EventSetting { version: 0, flags: configured },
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn latest_change_wins() {
        let [file, changed, set] =
            ["Ex", "", "KEA"].map(|text| EventFlags::parse(text).expect("flags"));
        assert_eq!(resolve(None, file), EventSetting { version: 0, flags: file });
        let stored = EventSetting { version: 3, flags: set };
        let note = note(stored, file);
        assert_eq!(resolve(Some(&note), file), stored);
        assert_eq!(resolve(Some(&note), changed), EventSetting { version: 4, flags: changed });
    }
}
