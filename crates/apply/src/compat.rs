//! Aliases that keep the paths of released versions working.

#[deprecated(note = "renamed to `BackgroundJob`")]
pub use crate::BackgroundJob as Errand;
#[deprecated(note = "renamed to `Offloaded`")]
pub use crate::Offloaded as Lent;
#[deprecated(note = "renamed to `bootstrap_groups`")]
pub use crate::bootstrap_groups as found_groups;

#[deprecated(note = "renamed to `FetchedSnapshot`")]
pub use crate::FetchedSnapshot as Adopted;
#[deprecated(note = "renamed to `ImportResult`")]
pub use crate::ImportResult as Filled;
#[deprecated(note = "renamed to `LogRequest`")]
pub use crate::LogRequest as LogWork;
#[deprecated(note = "renamed to `LostReplica`")]
pub use crate::LostReplica as Lost;
#[deprecated(note = "renamed to `OpenOutcome`")]
pub use crate::OpenOutcome as Found;
#[deprecated(note = "renamed to `OpenedReplica`")]
pub use crate::OpenedReplica as Whole;
#[deprecated(note = "renamed to `Outputs`")]
pub use crate::Outputs as Done;
#[deprecated(note = "renamed to `SnapshotBuild`")]
pub use crate::SnapshotBuild as Building;
#[deprecated(note = "renamed to `SnapshotImport`")]
pub use crate::SnapshotImport as Filling;
#[deprecated(note = "renamed to `StageError`")]
pub use crate::StageError as Trouble;
#[deprecated(note = "renamed to `StageErrorKind`")]
pub use crate::StageErrorKind as TroubleKind;
#[deprecated(note = "renamed to `execute_log_requests`")]
pub use crate::execute_log_requests as carry_out;

/// Renamed items of public modules. Each module re-exports its own.
pub(crate) mod renamed {
    pub mod notes {
        #[deprecated(note = "renamed to `INITIAL_REPLICA`")]
        pub use crate::notes::INITIAL_REPLICA as FOUNDING_REPLICA;
        #[deprecated(note = "renamed to `bootstrap_version`")]
        pub use crate::notes::bootstrap_version as founders_level;
        #[deprecated(note = "renamed to `clear_damage`")]
        pub use crate::notes::clear_damage as forget_damage;
        #[deprecated(note = "renamed to `divergence`")]
        pub use crate::notes::divergence as difference;
        #[deprecated(note = "renamed to `has_created_log`")]
        pub use crate::notes::has_created_log as has_begun_log;
        #[deprecated(note = "renamed to `initial_configuration`")]
        pub use crate::notes::initial_configuration as founding_configuration;
        #[deprecated(note = "renamed to `initial_state`")]
        pub use crate::notes::initial_state as beginning;
        #[deprecated(note = "renamed to `set_bootstrap_version`")]
        pub use crate::notes::set_bootstrap_version as set_founders_level;
        #[deprecated(note = "renamed to `set_divergence`")]
        pub use crate::notes::set_divergence as set_difference;
        #[deprecated(note = "renamed to `set_initial_state`")]
        pub use crate::notes::set_initial_state as set_beginning;
        #[deprecated(note = "renamed to `set_log_created`")]
        pub use crate::notes::set_log_created as set_log_begun;
    }
}

/// Renamed methods.
mod methods {
    use bytes::Bytes;
    use kontiki_kv::MachineError;
    use kontiki_raft::{RestartError, SnapshotMeta};
    use kontiki_replica::{Core, PendingRead};
    use kontiki_storage::disk::Disk;
    use kontiki_storage::engine::Engine;
    use kontiki_storage::snapshot::SnapshotError;
    use kontiki_types::{GroupId, LogId};

    use crate::{
        Event, ImportResult, LongRead, LostReplica, Offloaded, Outputs, Stage, StageError, Task,
    };

    impl Event {
        #[doc(hidden)]
        #[deprecated(note = "renamed to `deliver`")]
        pub fn tell(self, core: &mut Core) -> Result<(), RestartError> {
            self.deliver(core)
        }
    }

    impl LongRead {
        #[doc(hidden)]
        #[deprecated(note = "renamed to `unless_deferred`")]
        pub fn unless(
            self,
            defer: impl FnOnce(PendingRead) -> Option<PendingRead>,
        ) -> Option<Self> {
            self.unless_deferred(defer)
        }
    }

    impl LostReplica {
        #[doc(hidden)]
        #[deprecated(note = "renamed to `accepts`")]
        pub fn takes(&self, meta: &SnapshotMeta) -> bool {
            self.accepts(meta)
        }
    }

    impl StageError {
        #[doc(hidden)]
        #[deprecated(note = "renamed to `from_machine_error`")]
        pub fn of(group: GroupId, error: &MachineError) -> Self {
            Self::from_machine_error(group, error)
        }
    }

    impl Task {
        #[doc(hidden)]
        #[deprecated(note = "renamed to `is_async`")]
        pub fn is_begun_only(&self) -> bool {
            self.is_async()
        }
    }

    impl<E: Engine, D: Disk> Stage<E, D> {
        #[doc(hidden)]
        #[deprecated(note = "renamed to `is_slow_entry`")]
        pub fn takes_long(&self, group: GroupId, id: LogId, payload: &Bytes) -> bool {
            self.is_slow_entry(group, id, payload)
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `offload`")]
        pub fn lend(
            &mut self,
            group: GroupId,
            entry: (LogId, Option<Bytes>),
        ) -> Option<Offloaded<E::Store>> {
            self.offload(group, entry)
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `finish_offload`")]
        pub fn take_back(
            &mut self,
            offloaded: Offloaded<E::Store>,
            outputs: &mut Outputs<E, D>,
        ) -> Result<(), StageError> {
            self.finish_offload(offloaded, outputs)
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `remove_stale_snapshots`")]
        pub fn forget_outgrown(&self) -> Result<(), SnapshotError> {
            self.remove_stale_snapshots()
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `execute`")]
        pub fn carry_out(
            &mut self,
            task: Task,
            outputs: &mut Outputs<E, D>,
        ) -> Result<(), StageError> {
            self.execute(task, outputs)
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `finish_install`")]
        pub fn installed(
            &mut self,
            import: ImportResult<E::Store>,
            outputs: &mut Outputs<E, D>,
        ) -> Result<(), StageError> {
            self.finish_install(import, outputs)
        }
    }
}
