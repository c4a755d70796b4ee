//! Aliases that keep the paths of released versions working.

#[deprecated(note = "renamed to `OwnedSlots`")]
pub use crate::OwnedSlots as Holdings;

#[deprecated(note = "renamed to `Garbage`")]
pub use crate::Garbage as Dead;
#[deprecated(note = "renamed to `REMOVED_NODES_MAX`")]
pub use crate::REMOVED_NODES_MAX as GONE_MAX;
#[deprecated(note = "renamed to `initial_slots`")]
pub use crate::initial_slots as founding_slots;

/// Renamed items of public modules. Each module re-exports its own.
pub(crate) mod renamed {
    pub mod balance {
        #[deprecated(note = "renamed to `BatchLimits`")]
        pub use crate::balance::BatchLimits as Cut;
        #[deprecated(note = "renamed to `Placements`")]
        pub use crate::balance::Placements as Wishes;
        #[deprecated(note = "renamed to `balance_leaders_by_load`")]
        pub use crate::balance::balance_leaders_by_load as lead_by_work;
        #[deprecated(note = "renamed to `runnable_moves`")]
        pub use crate::balance::runnable_moves as may_go_on;
        #[deprecated(note = "renamed to `split_into_batches`")]
        pub use crate::balance::split_into_batches as cut;
    }
}

/// Renamed methods.
mod methods {
    use kontiki_types::{GroupId, Incarnation, NodeId};

    use crate::{Configuration, Controller, GroupRef, MoveAnswer, MoveId, OwnedSlots, SlotSet};

    impl Configuration {
        #[doc(hidden)]
        #[deprecated(note = "renamed to `is_removed`")]
        pub fn is_gone(&self, node: NodeId, incarnation: Incarnation) -> bool {
            self.is_removed(node, incarnation)
        }
    }

    impl Controller {
        #[doc(hidden)]
        #[deprecated(note = "renamed to `bootstrap`")]
        pub fn founding(groups: &[(GroupId, Vec<NodeId>)]) -> Self {
            Self::bootstrap(groups)
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `move_status`")]
        pub fn answer(&self, id: MoveId) -> MoveAnswer {
            self.move_status(id)
        }
    }

    impl OwnedSlots {
        #[doc(hidden)]
        #[deprecated(note = "renamed to `with_all_slots`")]
        pub fn of_everything(group: GroupRef) -> Self {
            Self::with_all_slots(group)
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `bootstrap`")]
        pub fn founding(group: GroupRef, slots: &SlotSet) -> Self {
            Self::bootstrap(group, slots)
        }
    }
}
