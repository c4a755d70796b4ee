//! Failpoints that suspend slot migrations at a given stage, for tests that kill nodes there.
//!
//! `KONTIKI_MOVE_STOPS` names a directory. When a migration driven by this node reaches a stage and
//! the directory contains the file `SIDE-STAGE` (`source-frozen`, `target-committed`, ...), the
//! node creates `SIDE-STAGE.NODE` next to it and suspends all its migrations until the first file
//! is removed. The file is checked at each stage, so failpoints can change without a restart.
//! Without the variable, nothing is checked.

use std::path::PathBuf;
use std::time::Duration;

use kontiki_shard::{Side, Stage};
use kontiki_types::NodeId;
use tracing::warn;

use crate::metrics::side_name;

/// The polling interval while suspended.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// A node's migration failpoints.
#[derive(Debug)]
pub(super) struct Failpoints {
    dir: PathBuf,
    node: NodeId,
}

impl Failpoints {
    /// Returns `None` if failpoints are disabled.
    pub(super) fn new(dir: Option<PathBuf>, node: NodeId) -> Option<Self> {
        dir.map(|dir| Self { dir, node })
    }

    /// Waits while the stage's failpoint is set.
    pub(super) async fn wait_if_set(&self, side: Side, stage: Stage) {
        let name = format!("{}-{stage}", side_name(side));
        let failpoint = self.dir.join(&name);
        if !failpoint.exists() {
            return;
        }
        let marker = self.dir.join(format!("{name}.{}", self.node));
        if let Err(error) = std::fs::write(&marker, []) {
            warn!(%error, path = %marker.display(), "cannot create the migration failpoint marker");
        }
        while failpoint.exists() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn stage_blocks_while_file_exists() {
        let dir = std::env::temp_dir().join(format!("kontiki-stops-{}", std::process::id()));
        std::fs::create_dir_all(&dir).unwrap();
        let failpoints = Failpoints::new(Some(dir.clone()), NodeId(3)).unwrap();
        failpoints.wait_if_set(Side::Source, Stage::Frozen).await;
        let file = dir.join("source-frozen");
        std::fs::write(&file, []).unwrap();
        failpoints.wait_if_set(Side::Target, Stage::Committed).await;
        let release = async {
            while !dir.join("source-frozen.3").exists() {
                tokio::task::yield_now().await;
            }
            std::fs::remove_file(&file).unwrap();
        };
        tokio::join!(failpoints.wait_if_set(Side::Source, Stage::Frozen), release);
        std::fs::remove_dir_all(&dir).unwrap();
    }
}
