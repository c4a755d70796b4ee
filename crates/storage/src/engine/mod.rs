//! State engines, which store each group's applied state.
//!
//! The Raft log is the write-ahead log of every engine. A [commit](kontiki_values::Store::commit) is
//! visible immediately and becomes durable later. After a crash, the state and its applied index
//! are those of some commit at or after the last *persisted* one. The log may be compacted only up
//! to a persisted index, and a restart replays the rest.

mod budget;
mod cache_pool;
mod corruption;
mod io_pause;
mod layout;
mod lsm;
mod manifest;
mod memory;
pub(crate) mod memtable;
mod merge;
pub(crate) mod sst;
mod table_file;
#[cfg(test)]
mod tests;
mod verify;
mod write_rate;

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use kontiki_types::{GroupId, LogId};
use kontiki_values::Store;
use kontiki_wal::disk::{hint, is_full};

pub use lsm::{
    Damage, EngineMeter, EngineUsage, LsmConfig, LsmEngine, LsmPersister, LsmStore, LsmView,
};
pub use memory::{MemoryEngine, MemoryPersister, MemoryStore, MemoryView};
pub use memtable::overlay::EngineCounts;
pub use table_file::TableFile;
pub use verify::{GroupState, link_states, verify_states};

/// A storage engine for the states of all groups on a node.
pub trait Engine: Send + 'static {
    /// A single group's state.
    type Store: GroupStore;

    /// Returns the groups that have a state.
    fn groups(&self) -> Vec<GroupId>;

    /// Opens the state of `group`, creating an empty one if there is none. Call it once per group
    /// and startup.
    ///
    /// # Errors
    /// See [`EngineError`].
    fn open_group(&mut self, group: GroupId) -> Result<Self::Store, EngineError>;

    /// Returns the current table files of all states, for checksum verification. Empty if the
    /// engine has no files.
    fn table_files(&self) -> Vec<(GroupId, TableFile)> {
        Vec::new()
    }

    /// Returns the applied position of each state.
    fn applied(&self) -> BTreeMap<GroupId, LogId>;

    /// Verifies a group's whole state, and returns a description of any corruption. The state must
    /// not be written during the call.
    ///
    /// # Errors
    /// Fails if the state cannot be read, which does not imply corruption.
    fn proof_of_damage(&self, group: GroupId) -> Result<Option<String>, EngineError>;

    /// Quarantines a group's state, leaving the group without one. Returns the quarantine path if
    /// the state had files.
    ///
    /// # Errors
    /// See [`EngineError`].
    fn put_aside(&mut self, group: GroupId) -> Result<Option<PathBuf>, EngineError>;

    /// Restores a state that an earlier startup quarantined, if the group has no other. Picks the
    /// newest one that is intact and whose applied position satisfies `fits`.
    ///
    /// # Errors
    /// See [`EngineError`].
    fn take_back(
        &mut self,
        group: GroupId,
        fits: impl Fn(LogId) -> bool,
    ) -> Result<RestoreOutcome, EngineError>;

    /// Deletes a group's quarantined states. Call it once the group has a working state.
    ///
    /// # Errors
    /// See [`EngineError`].
    fn forget_aside(&mut self, group: GroupId) -> Result<(), EngineError>;

    /// Atomically deletes the state of `group`.
    ///
    /// # Errors
    /// See [`EngineError`].
    fn drop_group(&mut self, group: GroupId) -> Result<(), EngineError>;

    /// Creates an empty staging state for installing a snapshot of `group`. A crash before
    /// [`Engine::finish_install`] returns leaves either the old state or the new one.
    ///
    /// # Errors
    /// See [`EngineError`].
    fn begin_install(&mut self, group: GroupId) -> Result<Self::Store, EngineError>;

    /// Replaces the state of `group` with the filled and committed state from
    /// [`Engine::begin_install`]. On return, the new state is durable and the old one is removed.
    /// Only then may the snapshot's log record be written.
    ///
    /// # Errors
    /// See [`EngineError`].
    fn finish_install(&mut self, group: GroupId, store: &Self::Store) -> Result<(), EngineError>;
}

/// A group's state that can be persisted.
pub trait GroupStore: Store<View: Sync + 'static> + Send + 'static {
    /// See [`GroupStore::persister`].
    type Persister: Persist;

    /// Returns a handle that persists the state from another thread, concurrently with commits.
    fn persister(&self) -> Self::Persister;

    /// Returns whether a single lookup may have to load megabytes from disk.
    fn has_huge_rows(&self) -> bool {
        false
    }
}

/// A handle for flushing and compacting a group's state.
pub trait Persist: Clone + Send + Sync + 'static {
    /// Makes all earlier commits durable, and returns the persisted position. The log may be
    /// compacted up to it.
    ///
    /// # Errors
    /// See [`EngineError`]. Previously persisted data remains durable.
    fn persist(&self) -> Result<LogId, EngineError>;

    /// Returns whether [`Persist::persist`] should run soon, to avoid write stalls.
    fn is_due(&self) -> bool;

    /// Returns the bytes per second to which writes should be slowed, if compaction is behind.
    fn write_rate(&self) -> Option<u64> {
        None
    }

    /// Returns whether the caller should schedule a call of [`Persist::check_space`], which is the
    /// case unless one is pending. Cheap enough to call after every commit.
    fn claim_space_check(&self) -> bool {
        false
    }

    /// Returns whether deletions have freed enough disk space to justify [`Persist::persist`],
    /// followed by [`Persist::compact`]. May read from disk.
    fn check_space(&self) -> bool {
        false
    }

    /// Returns the applied position up to which the state is durable.
    fn persisted(&self) -> LogId;

    /// Returns a handle that shows whether this is still its group's current state.
    fn presence(&self) -> Presence;

    /// Runs one compaction step, if one is due. It may take seconds, and is invisible to readers.
    /// Call it from a dedicated thread, at startup and after [`Persist::persist`], which may run
    /// concurrently.
    ///
    /// # Errors
    /// See [`EngineError`]; [`EngineError::Damaged`] if a table is corrupt. No data is lost.
    fn compact(&self, effort: Effort) -> Result<Compacted, EngineError>;
}

/// The kinds of compaction to run. Each variant includes the preceding ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Effort {
    /// Compactions that bound read amplification.
    Needed,
    /// Compactions that only reclaim space.
    Space,
    /// Compactions that minimize read amplification. Meant for idle groups, since writes soon undo
    /// them.
    Reads,
}

/// A liveness flag for a state, cleared when its group is dropped or a snapshot replaces it. Errors
/// from a dropped state do not apply to its successor.
#[derive(Clone, Debug, Default)]
pub struct Presence(Arc<Mutex<bool>>);

impl Presence {
    /// Returns whether the state was dropped or replaced.
    pub fn is_gone(&self) -> bool {
        *self.lock()
    }

    /// Locks the flag, which is `true` once the state is gone. The state cannot be dropped while
    /// the guard is held.
    fn lock(&self) -> MutexGuard<'_, bool> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn mark_gone(&self) {
        *self.lock() = true;
    }
}

/// The outcome of a [`Persist::compact`] step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Compacted {
    /// Tables were compacted because there were too many. Another step may be due.
    Merged,
    /// Tables were compacted to reclaim deleted rows. Another step may be due, but is not urgent.
    Reclaimed,
    /// Open views are pinning reclaimable space. There is no notification when they close, so retry
    /// later.
    Pinned,
    /// No compaction is due until the next flush.
    Nothing,
}

/// The outcome of restoring a quarantined state.
#[derive(Debug)]
pub enum RestoreOutcome {
    /// The state was restored from this path.
    Yes(PathBuf),
    /// There is no quarantined state that is intact and matches the log.
    No,
    /// The state cannot be read at the moment, and stays quarantined.
    Unreadable(EngineError),
}

/// A state engine error.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum EngineError {
    /// Another process has the engine open.
    #[error("{0} is in use by another process")]
    Locked(PathBuf),
    /// A group's files are unusable. The state must be rebuilt from the log or from a peer.
    #[error("the state in {path} cannot be opened and must be rebuilt: {detail}")]
    Unusable {
        /// The state's directory.
        path: PathBuf,
        /// The underlying error.
        detail: String,
    },
    /// A compaction found corruption. As after a corrupt read, the state must be discarded and
    /// rebuilt.
    #[error("the state of group {group} is damaged: {detail}")]
    Damaged {
        /// The affected group.
        group: GroupId,
        /// The file and the location of the corruption.
        detail: String,
    },
    /// An operation failed. Previously durable data is unaffected. Retry only if `full` is set,
    /// since the device may otherwise have failed.
    #[error("cannot {action} the state of group {group}: {detail}")]
    Failed {
        /// The failed operation.
        action: &'static str,
        /// The affected group.
        group: GroupId,
        /// The underlying error.
        detail: String,
        /// Whether the cause was a lack of disk space or file descriptors, so that a retry may
        /// succeed.
        full: bool,
    },
    /// An I/O error.
    #[error("cannot {action} {path}: {source}{hint}", hint = hint(source))]
    Io {
        /// The failed operation.
        action: &'static str,
        /// The affected file.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
}

impl EngineError {
    /// Returns whether the cause was a lack of disk space or file descriptors, so that a retry may
    /// succeed.
    pub fn is_full(&self) -> bool {
        match self {
            Self::Failed { full, .. } => *full,
            Self::Io { source, .. } => is_full(source),
            Self::Locked(_) | Self::Unusable { .. } | Self::Damaged { .. } => false,
        }
    }

    /// Returns whether the stored state is corrupt.
    pub fn is_damage(&self) -> bool {
        matches!(self, Self::Damaged { .. } | Self::Unusable { .. })
    }
}

/// Returns whether `applied` lies within a log that starts after `base` and ends at `last` (rule
/// "persisted state"). If it does not, the state must be discarded and rebuilt, and the replica
/// must not serve until then.
pub fn fits(applied: LogId, base: LogId, last: LogId) -> bool {
    base.index <= applied.index && applied.index <= last.index
}
