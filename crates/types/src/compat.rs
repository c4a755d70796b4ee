//! Aliases that keep the paths of released versions working.

#[deprecated(note = "renamed to `ClusterVersion`")]
pub use crate::ClusterVersion as Level;

#[deprecated(note = "renamed to `injection`")]
pub mod plant {
    pub use crate::injection::InjectedBug as Plant;
    pub use crate::injection::injected as planted;
    pub use crate::injection::*;
}

/// Renamed methods.
mod methods {
    use crate::injection::InjectedBug;
    use crate::{GroupId, GroupMap};

    impl InjectedBug {
        #[doc(hidden)]
        #[deprecated(note = "renamed to `affects_migration`")]
        pub const fn is_of_handoff(self) -> bool {
            self.affects_migration()
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `affects_data_types`")]
        pub const fn is_of_types(self) -> bool {
            self.affects_data_types()
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `affects_paging`")]
        pub const fn is_of_pages(self) -> bool {
            self.affects_paging()
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `affects_transactions`")]
        pub const fn is_of_joint_writes(self) -> bool {
            self.affects_transactions()
        }
    }

    impl<T> GroupMap<T> {
        #[doc(hidden)]
        #[deprecated(note = "renamed to `get_or_default`")]
        pub fn of(&mut self, group: GroupId) -> &mut T
        where
            T: Default,
        {
            self.get_or_default(group)
        }
    }
}
