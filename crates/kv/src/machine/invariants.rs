//! The invariants that hold between two entries.
//!
//! They are checked only with debug assertions, as in the simulator. In production, an entry that
//! stopped one replica would stop all of them, again at every restart. No check depends on what a
//! client sends, and none takes time proportional to the number of keys or slots.

use kontiki_types::{ClusterVersion, LogId, LogTime};
use kontiki_values::Store;

use super::Machine;

/// The parts of the state that no entry may decrease.
#[derive(Clone, Copy, Debug)]
pub(super) struct Monotonic {
    log_time: LogTime,
    cluster_version: ClusterVersion,
    import_epoch: u64,
    expiry_generation: u64,
    is_sharded: bool,
}

impl<S: Store> Machine<S> {
    pub(super) fn monotonic(&self) -> Monotonic {
        let tables = &self.state.tables;
        Monotonic {
            log_time: tables.log_time,
            cluster_version: self.state.cluster_version,
            import_epoch: tables.import.get(),
            expiry_generation: tables.generation,
            is_sharded: self.state.ownership.is_some(),
        }
    }

    /// Checks the state that the entry `id` has left, against the state `before` it.
    pub(super) fn check_invariants(&self, id: LogId, before: Monotonic) {
        let after = self.monotonic();
        for (holds, what) in [
            (before.log_time <= after.log_time, "lowered log time"),
            (before.cluster_version <= after.cluster_version, "lowered the cluster version"),
            (before.import_epoch <= after.import_epoch, "lowered the import epoch"),
            (before.expiry_generation <= after.expiry_generation, "revived an old expiry index"),
            (after.is_sharded || !before.is_sharded, "lost the slot ownership state"),
        ] {
            debug_assert!(holds, "entry {id:?} has {what}: {before:?} became {after:?}");
        }
        debug_assert!(
            !self.state.tables.slots.has_savepoint(),
            "entry {id:?} has left a savepoint, whose rollback would undo an applied write"
        );
        let watched = &self.outbox.watched_keys;
        debug_assert!(
            watched.writer.is_none() && watched.txn.is_none(),
            "the next entry's changes would be attributed to the writer of entry {id:?}"
        );
        self.state.locks.check_invariants(after.log_time);
    }
}
