//! Cluster versions, for rolling upgrades.

use core::fmt;

/// The feature version of a group, which determines what its log, state and snapshots may contain.
/// Stored and protobuf fields call it a *level*.
///
/// Each release replays the entries of all versions up to its newest. A log entry raises a group's
/// version once all nodes support the new one, so nodes of two consecutive releases can replicate
/// the same group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClusterVersion(u8);

impl ClusterVersion {
    /// Version 1: strings and their commands.
    pub const FIRST: Self = Self(1);

    /// Version 2: collections, scripts, ACL users and multiple databases.
    pub const SECOND: Self = Self(2);

    /// Version 3: memory and work budgets for writes, and transactions that a leader coordinates.
    pub const THIRD: Self = Self(3);

    /// Version 4: a replicated roster of the nodes, and the detection of stale data directories.
    pub const FOURTH: Self = Self(4);

    /// Version 5: renewable snapshot barriers.
    pub const FIFTH: Self = Self(5);

    /// Version 6: staged loading of large keys, and the name index of slots with several databases.
    pub const SIXTH: Self = Self(6);

    /// Version 7: script calls that carry their random seed.
    pub const SEVENTH: Self = Self(7);

    /// The newest version that this release supports.
    pub const NEWEST: Self = Self::SEVENTH;

    /// The version of the previous release, and the oldest at which a node talks to peers and a group
    /// admits requests. Older versions are only replayed.
    pub const OLDEST_SERVED: Self = Self::SIXTH;

    /// Returns the version with this number, if this release supports it.
    pub const fn known(number: u8) -> Option<Self> {
        if number >= Self::FIRST.0 && number <= Self::NEWEST.0 { Some(Self(number)) } else { None }
    }

    /// Clamps `number` to the versions that this release supports.
    pub const fn at_most(number: u8) -> Self {
        match Self::known(number) {
            Some(version) => version,
            None if number == 0 => Self::FIRST,
            None => Self::NEWEST,
        }
    }

    /// Returns the version number.
    pub const fn get(self) -> u8 {
        self.0
    }
}

/// Defaults to the first version, which every release supports.
impl Default for ClusterVersion {
    fn default() -> Self {
        Self::FIRST
    }
}

impl fmt::Display for ClusterVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
