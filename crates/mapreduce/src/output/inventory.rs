//! The inventory of an output: the files that its job may create, recorded before the first task runs.
//! Nothing else is ever deleted from an output.

use serde::{Deserialize, Serialize};

use super::names::{Names, skipped_task};

/// The files of one job in its output, except the descriptor and the lock.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Inventory {
    /// The number of parts.
    pub(crate) parts: u32,
    pub(crate) names: Names,
    /// The number of map tasks, each of which may have a file of skipped records.
    pub(crate) maps: u32,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) others: Vec<String>,
    /// The random token of the job that has claimed a prefix in an object store.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) claim: Option<u64>,
}

impl Inventory {
    pub(crate) fn contains(&self, name: &str) -> bool {
        Names::number(name)
            .is_some_and(|part| part < self.parts && self.names.file_name(part) == name)
            || skipped_task(name).is_some_and(|task| task < self.maps)
            || self.others.iter().any(|other| other == name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn similar_names_are_foreign() {
        let inventory = Inventory { parts: 3, maps: 2, ..Inventory::default() };
        for name in ["mr-out-2", "skipped-1", "skipped-0-00000000000000af"] {
            assert!(inventory.contains(name), "{name}");
        }
        for name in [
            "mr-out-3",
            "mr-out-02",
            "part-00001",
            "skipped-2",
            "skipped-1-old",
            "skipped-01",
            "_SUCCESS",
        ] {
            assert!(!inventory.contains(name), "{name}");
        }
    }
}
