//! Aliases that keep the names of released versions working.

/// Former items of `directory`, which re-exports them.
pub(crate) mod directory {
    /// The newest version of the directory format.
    #[deprecated(note = "use `ClusterVersion::NEWEST`")]
    pub const DIRECTORY_VERSION: u32 = kontiki_types::ClusterVersion::NEWEST.get() as u32;
}

/// Renamed methods.
mod methods {
    use std::path::Path;
    use std::time::Duration;

    use kontiki_types::{ClusterVersion, GroupId, LogId, Member};

    use crate::directory::{Directory, DirectoryError};
    use crate::disk::{Disk, ReadOnlyDisk, SimDisk};
    use crate::log::SparePool;
    use crate::reserve::Reserve;
    use crate::snapshot::{SnapshotError, Snapshots};

    impl Directory<ReadOnlyDisk> {
        #[doc(hidden)]
        #[deprecated(note = "renamed to `open_read_only`")]
        pub fn look(path: &Path) -> Result<Self, DirectoryError> {
            Self::open_read_only(path)
        }
    }

    impl SimDisk {
        #[doc(hidden)]
        #[deprecated(note = "renamed to `clear_faults`")]
        pub fn mend(&self) {
            self.clear_faults()
        }
    }

    impl<D: Disk> Directory<D> {
        #[doc(hidden)]
        #[deprecated(note = "renamed to `cluster_version`")]
        pub fn level(&self) -> ClusterVersion {
            self.cluster_version()
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `raise_cluster_version`")]
        pub fn raise_level(
            &mut self,
            cluster_version: ClusterVersion,
        ) -> Result<(), DirectoryError> {
            self.raise_cluster_version(cluster_version)
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `read_initials`")]
        pub fn founded(
            disk: &D,
            path: &Path,
        ) -> Result<Vec<(GroupId, Vec<Member>)>, DirectoryError> {
            Self::read_initials(disk, path)
        }
    }

    impl<D: Disk> Reserve<D> {
        #[doc(hidden)]
        #[deprecated(note = "renamed to `is_depleted`")]
        pub fn is_lacking(&self) -> bool {
            self.is_depleted()
        }
    }

    impl<D: Disk> Snapshots<D> {
        #[doc(hidden)]
        #[deprecated(note = "renamed to `retain_partial`")]
        pub fn retain_arriving(
            &self,
            is_wanted: impl Fn(GroupId, LogId) -> bool,
        ) -> Result<(), SnapshotError> {
            self.retain_partial(is_wanted)
        }
    }

    impl<D: Disk> SparePool<D> {
        #[doc(hidden)]
        #[deprecated(note = "renamed to `needs_fill`")]
        pub fn is_wanting(&self) -> bool {
            self.needs_fill()
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `wait_until_empty`")]
        pub fn wait_until_wanting(&self, timeout: Duration) {
            self.wait_until_empty(timeout)
        }
    }
}
