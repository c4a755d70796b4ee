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
    /// The node that an initial member expects to restore the backup.
    pub(crate) restorer: Option<u64>,
    /// The node's copy of the cluster's lineage. `None` from a release that records none.
    pub(crate) lineage: Option<Vec<(u64, u64)>>,
    /// The start of the node's last scheduled backup since startup, in Unix milliseconds.
    pub(crate) attempted_at: u64,
    /// Whether that backup failed.
    pub(crate) has_failed: bool,
    /// Whether it failed for lack of a snapshot barrier.
    pub(crate) lacks_barrier: bool,
    /// Whether the retention policy could not be applied after it.
    pub(crate) is_retention_blocked: bool,
    /// The destination's warnings after that backup.
    pub(crate) warnings: Vec<String>,
}
