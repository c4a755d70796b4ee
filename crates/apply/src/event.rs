//! Completion events from the log and the apply stage to the event loop.

use std::sync::Arc;

use bytes::Bytes;
use kontiki_commands::command::record::ClusterRecord;
use kontiki_commands::{Checked, KeyEvent};
use kontiki_kv::{Outcome, SlotState};
use kontiki_raft::{Entries, Receipt, RestartError, SnapshotMeta, StorageSpace};
use kontiki_replica::{Core, RecoveredReplica};
use kontiki_routing::{Caller, PendingRead, Response};
use kontiki_shard::Configuration;
use kontiki_storage::engine::Presence;
use kontiki_types::{ClusterVersion, GroupId, Index, LogId, LogTime, Member, Slot};

use crate::reply_budget::ReplyCharge;

/// A completion event from the log or the apply stage, to be delivered to the core.
pub enum Event {
    /// Log batches are durable.
    Persisted(Vec<(GroupId, Receipt)>),
    /// Log entries were read for a follower.
    EntriesRead {
        /// The group.
        group: GroupId,
        /// The follower.
        to: Member,
        /// The first requested index.
        from: Index,
        /// The entries; empty if the read failed.
        entries: Entries<Bytes>,
    },
    /// The free space on the log's disk has changed.
    StorageSpace(StorageSpace),
    /// Entries were applied.
    Applied {
        /// The group.
        group: GroupId,
        /// The last applied entry.
        applied: LogId,
        /// The log time as of that entry.
        log_time: LogTime,
        /// The earliest key expiry.
        next_due: Option<LogTime>,
        /// The outcome of each write.
        outcomes: Vec<Outcome>,
        /// Keyspace events, if enabled.
        events: Vec<KeyEvent>,
    },
    /// A group has a newer copy of the cluster record. Precedes the results of that state.
    Record(Arc<ClusterRecord>),
    /// Script entries have taken effect. Precedes the [`Event::Applied`] that covers them.
    ScriptsTookEffect {
        /// The group.
        group: GroupId,
        /// The indexes of the entries.
        entries: Vec<Index>,
    },
    /// The size of a group's keys, while `maxmemory` is set. Follows the [`Event::Applied`] of the
    /// same state.
    Sized {
        /// The group.
        group: GroupId,
        /// The size in bytes.
        size: u64,
    },
    /// Eviction victims were chosen.
    Victims {
        /// The group.
        group: GroupId,
        /// The keys with their versions.
        victims: Vec<(Bytes, u64)>,
        /// Whether the state exceeds its quota, but no key can be evicted.
        is_exhausted: bool,
    },
    /// Keys that clients are blocked on have changed.
    Changed {
        /// The group.
        group: GroupId,
        /// The keys.
        keys: Vec<Bytes>,
    },
    /// The locks or commit records of cross-group transactions have changed.
    Joints {
        /// The group.
        group: GroupId,
    },
    /// An entry or a snapshot has raised the group's cluster version.
    Raised {
        /// The group.
        group: GroupId,
        /// The new cluster version.
        cluster_version: ClusterVersion,
    },
    /// The data directory's version was durably raised.
    DirectoryRaised(ClusterVersion),
    /// A consistency check entry was applied.
    Checked {
        /// The group.
        group: GroupId,
        /// The result of the check.
        checked: Checked,
    },
    /// Reads found a key that has expired by the clock, and must wait for log time to advance.
    Due {
        /// The group.
        group: GroupId,
        /// The reads.
        reads: Vec<PendingRead>,
    },
    /// Reads hit a slot that is frozen or not owned.
    Barred {
        /// The group.
        group: GroupId,
        /// The reads, each with the slot and its gate.
        reads: Vec<(PendingRead, Slot, SlotState)>,
    },
    /// These reads have found keys locked by a prepared transaction.
    Locked {
        /// The group.
        group: GroupId,
        /// The reads.
        reads: Vec<PendingRead>,
    },
    /// Answers to the core's internal reads and to reads forwarded by other nodes.
    Answered(Vec<(Caller, Response)>),
    /// Reads that other nodes have forwarded have large replies. Follows their [`Event::Answered`].
    LargeReplies {
        /// The reads whose replies have found no room, each with about that reply's size.
        deferred: Vec<(Caller, usize)>,
        /// The charges for the other replies.
        charges: Vec<ReplyCharge>,
    },
    /// The group's slot ownership state has changed.
    OwnershipChanged {
        /// The group.
        group: GroupId,
        /// The resulting slot configuration, if the group is the controller.
        configuration: Option<Arc<Configuration>>,
    },
    /// The state engine has flushed a group's state.
    EnginePersisted {
        /// The group.
        group: GroupId,
        /// The last entry covered by the durable state.
        applied: LogId,
        /// A handle to check that the flushed state is still the group's current state.
        of: Presence,
    },
    /// A snapshot build has finished.
    SnapshotBuilt {
        /// The group.
        group: GroupId,
        /// The snapshot, or `None` if the build failed.
        built: Option<SnapshotMeta>,
    },
    /// A snapshot chunk was read for a follower.
    ChunkRead {
        /// The group.
        group: GroupId,
        /// The follower.
        to: Member,
        /// The snapshot.
        meta: Box<SnapshotMeta>,
        /// The chunk's byte offset.
        offset: u64,
        /// The chunk; empty if the read failed.
        data: Vec<u8>,
    },
    /// An incoming snapshot chunk was staged.
    ChunkWritten {
        /// The group.
        group: GroupId,
        /// The snapshot.
        meta: Box<SnapshotMeta>,
        /// The end offset of the staged data.
        end: u64,
    },
    /// A snapshot installation has finished.
    SnapshotInstalled {
        /// The group.
        group: GroupId,
        /// The snapshot.
        meta: Box<SnapshotMeta>,
        /// The installed state's log time and earliest expiry, or `None` if the installation
        /// failed.
        state: Option<(LogTime, Option<LogTime>)>,
    },
    /// A new local replica was opened.
    Opened(Box<RecoveredReplica>),
    /// A replica was removed: its tombstone is durable, and its state and log are deleted.
    Closed {
        /// The group.
        group: GroupId,
        /// The replica.
        member: Member,
    },
}

impl Event {
    /// Delivers the event to the core.
    ///
    /// # Errors
    /// Fails if a new replica cannot be opened.
    pub fn deliver(self, core: &mut Core) -> Result<(), RestartError> {
        match self {
            Self::Persisted(receipts) => {
                for (group, receipt) in receipts {
                    core.persisted(group, receipt);
                }
            }
            Self::EntriesRead { group, to, from, entries } => {
                core.entries_read(group, to, from, entries);
            }
            Self::StorageSpace(space) => core.set_storage_space(space),
            Self::Applied { group, applied, log_time, next_due, outcomes, events } => {
                core.publish_key_events(group, events);
                core.applied(group, applied, log_time, next_due, outcomes);
            }
            Self::Record(record) => core.adopt_record(record),
            Self::ScriptsTookEffect { group, entries } => core.scripts_took_effect(group, &entries),
            Self::Sized { group, size } => core.record_size(group, size),
            Self::Victims { group, victims, is_exhausted } => {
                core.victims(group, victims, is_exhausted)
            }
            Self::Changed { group, keys } => core.blocked_keys_changed(group, keys),
            Self::Joints { group } => core.txns_changed(group),
            Self::Raised { group, cluster_version: version } => core.group_upgraded(group, version),
            Self::DirectoryRaised(version) => core.directory_upgraded(version),
            Self::Checked { group, checked } => core.checked(group, checked),
            Self::Due { group, reads } => core.retry_expiring_reads(group, reads),
            Self::Barred { group, reads } => core.reroute_reads(group, reads),
            Self::Locked { group, reads } => core.wait_for_unlock(group, reads),
            Self::Answered(answers) => core.answered(answers),
            Self::LargeReplies { deferred, .. } => core.replies_deferred(deferred),
            Self::OwnershipChanged { group, configuration } => {
                core.ownership_changed(group);
                if let Some(configuration) = configuration {
                    core.set_configuration(configuration);
                }
            }
            // The flush belongs to a removed replica. Attributing it to the successor would
            // truncate log entries that the successor still needs.
            Self::EnginePersisted { of: presence, .. } if presence.is_gone() => {}
            Self::EnginePersisted { group, applied, .. } => core.engine_persisted(group, applied),
            Self::SnapshotBuilt { group, built } => core.snapshot_built(group, built),
            Self::ChunkRead { group, to, meta, offset, data } => {
                core.chunk_read(group, to, &meta, offset, data);
            }
            Self::ChunkWritten { group, meta, end } => core.chunk_written(group, &meta, end),
            Self::SnapshotInstalled { group, meta, state } => {
                core.snapshot_installed(group, &meta, state);
            }
            Self::Opened(opened) => return core.open(*opened),
            Self::Closed { group, member } => core.close(group, member.replica),
        }
        Ok(())
    }
}
