//! Cluster version invariant: a replica is at the version set by its applied log prefix, across
//! restarts and snapshots. A leader starts no script at a version that a replica has left behind.

use std::collections::BTreeMap;

use kontiki_types::{ClusterVersion, Index, NodeId};

use super::{Checked, Violation};

/// The cluster version checker for one group.
#[derive(Debug, Default)]
pub struct GroupVersion {
    /// The entries that raised the group's version.
    raises_by_index: BTreeMap<Index, ClusterVersion>,
}

impl GroupVersion {
    /// Records that the applied entry at `index` raises the group's version to `version`.
    pub fn raises(&mut self, index: Index, version: ClusterVersion) {
        self.raises_by_index.insert(index, version);
    }

    /// Checks the version at which the current leader starts to execute scripts.
    pub(crate) fn starts_scripts(&self, node: NodeId, version: ClusterVersion) -> Checked {
        match self.raises_by_index.values().max().filter(|newest| **newest > version) {
            None => Ok(()),
            Some(newest) => Err(Violation::new(
                "Scripts run at the current cluster version",
                format!("{node} starts one at version {version}, but a replica is at {newest}"),
            )),
        }
    }

    /// Checks the version `version` of a replica that has applied its log up to `applied`.
    ///
    /// # Errors
    /// The log prefix implies a different version.
    pub fn has(&self, node: NodeId, applied: Index, version: ClusterVersion) -> Checked {
        let expected = self.raises_by_index.range(..=applied).map(|(_, version)| *version).max();
        match expected.unwrap_or_default() {
            expected if expected == version => Ok(()),
            expected => Err(Violation::new(
                "The cluster version matches the log",
                format!(
                    "{node} has version {version} at {applied}, but the log implies {expected}"
                ),
            )),
        }
    }
}
