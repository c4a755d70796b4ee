//! Opening of the node's state engine.

use kontiki_storage::engine::{Damage, LsmConfig, LsmEngine};
use kontiki_wal::disk::RealDisk;
use tracing::{error, warn};

use crate::config::settings::Settings;
use crate::error::StartError;

pub(crate) fn open_engine(
    settings: &Settings,
    config: LsmConfig,
    open_files: usize,
) -> Result<LsmEngine, StartError> {
    // The data directory itself belongs to the operator, and keeps its mode.
    for path in ["log", "state", "snapshots"].map(|name| settings.dir.join(name)) {
        if let Err(error) = RealDisk.revoke_world_access(&path) {
            warn!(%error, path = %path.display(), "cannot remove world permissions");
        }
    }
    let path = settings.dir.join("state");
    let engine = LsmEngine::open_with_files(&path, config, open_files)?;
    for (group, Damage { path, detail }) in engine.damaged() {
        // Whether the log can rebuild the state is checked when the group is opened.
        error!(%group, detail, path = %path.display(), "corrupt state quarantined");
    }
    Ok(engine)
}
