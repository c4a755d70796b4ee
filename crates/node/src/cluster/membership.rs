//! The I/O around the core's [membership](kontiki_replica::membership) logic.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use kontiki_replica::membership::AutomationSettings;
use kontiki_wal::directory::{Directory, DirectoryError};
use kontiki_wal::disk::RealDisk;
use tokio::sync::watch;
use tracing::warn;

use crate::input::Input;
use crate::shared::ControlPlane;

/// The directory note of a store that has had `groups = "auto"` since its bootstrap.
const AUTO_NOTE: &str = "auto-groups";

/// The interval between measurements of the free disk space.
const DISK_INTERVAL: Duration = Duration::from_millis(500);

/// Marks the directory of a store that is bootstrapped with `auto`, and returns whether it was.
/// Must be called before the log is created.
pub(crate) fn was_always_auto(
    directory: &mut Directory<RealDisk>,
    settings: AutomationSettings,
) -> Result<bool, DirectoryError> {
    let is_new = directory.initials().next().is_some()
        && matches!(directory.log_path().try_exists(), Ok(false));
    if is_new && settings.has_auto_groups() {
        directory.set_note(AUTO_NOTE, "bootstrap")?;
    } else if !settings.has_auto_groups() && directory.note(AUTO_NOTE).is_some() {
        directory.remove_note(AUTO_NOTE)?;
    }
    Ok(directory.note(AUTO_NOTE).is_some())
}

/// Passes the free disk space and reloaded settings to the planner, and publishes the former.
pub(crate) async fn feed_capacity(
    node: Arc<ControlPlane>,
    mut settings: watch::Receiver<AutomationSettings>,
) {
    loop {
        let dir = node.local.settings.dir.clone();
        if let Ok(Ok(space)) = tokio::task::spawn_blocking(move || RealDisk.space(&dir)).await {
            node.local.published.set_disk_space(space);
            node.local.events.send(Input::FreeDiskBytes(space.map_or(u64::MAX, |it| it.free)));
        }
        tokio::select! {
            Ok(()) = settings.changed() => {
                node.local.events.send(Input::Automation(*settings.borrow_and_update()));
            }
            () = tokio::time::sleep(DISK_INTERVAL) => {}
        }
    }
}

/// Writes the latest state to the data directory, until the event loop ends.
pub(crate) async fn persist(mut states: watch::Receiver<Vec<u8>>, dir: PathBuf) {
    let mut is_failing = false;
    while states.changed().await.is_ok() {
        let (bytes, dir) = (states.borrow_and_update().clone(), dir.clone());
        let save = move || kontiki_apply::membership::save(&RealDisk, &dir, &bytes);
        let error = tokio::task::spawn_blocking(save).await.ok().and_then(Result::err);
        if let Some(error) = error.as_ref().filter(|_| !is_failing) {
            warn!(%error, "cannot store the roster and the evidence about the peers");
        }
        is_failing = error.is_some();
    }
}
