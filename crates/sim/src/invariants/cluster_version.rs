//! Cluster version invariant: a replica is at the version set by its applied log prefix, across
//! restarts and snapshots.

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
