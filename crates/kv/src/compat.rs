//! Aliases that keep the paths of released versions working.

#[deprecated(note = "renamed to `ChangedKeys`")]
pub use crate::ChangedKeys as Touched;
#[deprecated(note = "renamed to `Emitted`")]
pub use crate::Emitted as Said;
#[deprecated(note = "renamed to `OffloadedRead`")]
pub use crate::OffloadedRead as Aside;
#[deprecated(note = "renamed to `OwnershipFactory`")]
pub use crate::OwnershipFactory as Stewards;
#[deprecated(note = "renamed to `RequestId`")]
pub use crate::RequestId as Stamp;
#[deprecated(note = "renamed to `ScriptEffects`")]
pub use crate::ScriptEffects as Rehearsed;
#[deprecated(note = "renamed to `SizeEstimate`")]
pub use crate::SizeEstimate as Weighed;
#[deprecated(note = "renamed to `SizeEstimator`")]
pub use crate::SizeEstimator as Weighing;
#[deprecated(note = "renamed to `SlotOwnership`")]
pub use crate::SlotOwnership as Steward;
#[deprecated(note = "renamed to `Speculation`")]
pub use crate::Speculation as Rehearsal;
#[deprecated(note = "renamed to `SpeculationFailure`")]
pub use crate::SpeculationFailure as Spoiled;
#[deprecated(note = "renamed to `TransferredValue`")]
pub use crate::TransferredValue as Carried;
#[deprecated(note = "renamed to `TxnCounts`")]
pub use crate::TxnCounts as JointCounts;
#[deprecated(note = "renamed to `TxnId`")]
pub use crate::TxnId as JointId;
#[deprecated(note = "renamed to `TxnStep`")]
pub use crate::TxnStep as JointStep;
#[deprecated(note = "renamed to `Unresolved`")]
pub use crate::Unresolved as Unsettled;
#[deprecated(note = "renamed to `barrier_key`")]
pub use crate::barrier_key as rest_key;
pub use crate::legacy_v2::{
    Change, Decided, Decision, Held as HeldKeys, RequestId, TxnStep, Unresolved, group_lock_key,
    is_missing_slots_error,
};
#[deprecated(note = "renamed to `speculate`")]
pub use crate::speculate as rehearse;

#[deprecated(note = "renamed to `group_lock_key`")]
pub use crate::group_lock_key as still_key;
#[deprecated(note = "renamed to `is_missing_slots_error`")]
pub use crate::is_missing_slots_error as lacked_slots;

/// Renamed methods.
mod methods {
    use bytes::Bytes;
    use kontiki_commands::Access;
    use kontiki_commands::command::Read;
    use kontiki_types::{ClusterVersion, Index, LogId, LogTime, Slot};
    use kontiki_values::{BadBytes, Store};

    use crate::{
        Asked, ChangedKeys, Machine, MachineError, OwnershipFactory, SizeEstimate, SizeEstimator,
        SlotOwnership, SlotSums, TxnCounts,
    };

    impl<S: Store> Machine<S> {
        #[doc(hidden)]
        #[deprecated(note = "renamed to `cluster_version`")]
        pub fn level(&self) -> ClusterVersion {
            self.cluster_version()
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `ownership_index`")]
        pub fn stewarded(&self) -> Index {
            self.ownership_index()
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `with_ownership`")]
        pub fn with_steward(
            self,
            restore: impl FnOnce(Option<Bytes>) -> Result<Box<dyn SlotOwnership>, BadBytes>,
        ) -> Result<Self, MachineError> {
            self.with_ownership(restore)
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `with_ownership_factory`")]
        pub fn with_stewards(
            self,
            factory: Box<dyn OwnershipFactory>,
        ) -> Result<Self, MachineError> {
            self.with_ownership_factory(factory)
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `bootstrap`")]
        pub fn found(
            store: S,
            begins_after: LogId,
            ownership: &dyn SlotOwnership,
        ) -> Result<S, MachineError> {
            Self::bootstrap(store, begins_after, ownership)
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `ownership`")]
        pub fn steward(&self) -> Option<&dyn SlotOwnership> {
            self.ownership()
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `defer_gc`")]
        pub fn leave_litter(&mut self, defers: bool) {
            self.defer_gc(defers)
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `run_gc_step`")]
        pub fn tidy(&mut self) -> Result<bool, MachineError> {
            self.run_gc_step()
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `gc_stats`")]
        pub fn litter(&self) -> (usize, u64) {
            self.gc_stats()
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `inspect`")]
        pub fn look(&self, look: &mut dyn FnMut(&dyn Access, Index)) -> Result<(), MachineError> {
            self.inspect(look)
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `track_changed_keys`")]
        pub fn note_touched(&mut self, enabled: bool) {
            self.track_changed_keys(enabled)
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `take_changed_keys`")]
        pub fn take_touched(&mut self) -> ChangedKeys {
            self.take_changed_keys()
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `query_or_offload`")]
        pub fn ask(&self, read: &Read, clock: LogTime) -> Result<Asked, MachineError> {
            self.query_or_offload(read, clock)
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `txn_changes`")]
        pub fn joint_changes(&self) -> u64 {
            self.txn_changes()
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `txn_counts`")]
        pub fn joint_counts(&self) -> TxnCounts {
            self.txn_counts()
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `estimate_size`")]
        pub fn weigh(
            &self,
            slots: &[Slot],
            estimator: &mut SizeEstimator,
            bytes_max: u64,
            step_bytes: usize,
        ) -> Result<SizeEstimate, MachineError> {
            self.estimate_size(slots, estimator, bytes_max, step_bytes)
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `live_checksums`")]
        pub fn live_sums(&self, slots: &[Slot]) -> Result<SlotSums, MachineError> {
            self.live_checksums(slots)
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `advance_checksums`")]
        pub fn tally(&mut self, slots: &[Slot], bytes_max: usize) -> Result<bool, MachineError> {
            self.advance_checksums(slots, bytes_max)
        }
    }
}
