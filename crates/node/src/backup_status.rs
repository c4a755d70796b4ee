//! A node's status of scheduled backups and of the restore at bootstrap.

use serde::{Deserialize, Serialize};

/// The status. Peers fetch it as JSON, so a field may be added but not changed.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct BackupStatus {
    /// The reason why the node serves no clients yet, while the cluster may be restoring a backup.
    pub(crate) loading: Option<String>,
    /// Whether the cluster was bootstrapped from a backup.
    pub(crate) is_restored: bool,
    /// The start of the node's last scheduled backup since startup, in Unix milliseconds.
    pub(crate) attempted_at: u64,
    /// Whether that backup failed.
    pub(crate) has_failed: bool,
    /// The destination's warnings after that backup.
    pub(crate) warnings: Vec<String>,
}
