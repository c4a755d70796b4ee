//! Outputs of the core, executed by the driver.

use alloc::boxed::Box;
use alloc::vec::Vec;

use kontiki_types::{Index, Member, Term};

use crate::{Entries, Message, SnapshotMeta, WriteBatch};

/// An action for the driver. Start outputs in the order they are returned. No output needs to wait
/// for an earlier one to complete, because the core holds back dependent outputs itself.
#[derive(Debug)]
#[must_use = "ignoring an output stalls the replica"]
pub enum Output<P> {
    /// Send this message immediately. It may be dropped, duplicated or reordered.
    Send(Message<P>),
    /// Persist this batch after all earlier ones, and return its receipt.
    Write(WriteBatch<P>),
    /// Apply these entries, then call [`Raft::applied`](crate::Raft::applied). Entries are
    /// committed and locally durable, and each is emitted once, in order.
    Apply(Entries<P>),
    /// Serve this read from a state that has applied `index`.
    ReadReady {
        /// The token passed to [`Raft::read`](crate::Raft::read).
        token: u64,
        /// The read index.
        index: Index,
    },
    /// The read could not be confirmed, because the leader changed or did not respond. Retry it.
    ReadFailed {
        /// The token passed to [`Raft::read`](crate::Raft::read).
        token: u64,
    },
    /// The role, term or known leader changed.
    Role {
        /// The new role.
        role: Role,
        /// The current term.
        term: Term,
        /// The leader of the term, if known.
        leader: Option<Member>,
    },
    /// A follower needs entries that were evicted from memory
    /// ([`Config::log_cache_bytes`](crate::Config::log_cache_bytes)). Read them from stable storage
    /// and call [`Raft::entries_read`](crate::Raft::entries_read).
    ReadEntries {
        /// The follower that needs the entries.
        to: Member,
        /// The first index to read.
        from: Index,
        /// The approximate byte limit. Read at least one entry.
        max: usize,
    },
    /// A follower needs compacted entries, and no existing snapshot reaches the start of the log.
    /// Build a snapshot of the applied state and call
    /// [`Raft::snapshot_built`](crate::Raft::snapshot_built).
    BuildSnapshot,
    /// Read a snapshot chunk and call [`Raft::chunk_read`](crate::Raft::chunk_read).
    ReadChunk {
        /// The follower that receives the chunk.
        to: Member,
        /// The snapshot to read.
        meta: Box<SnapshotMeta>,
        /// The chunk's byte offset.
        offset: u64,
        /// The chunk size. Only the last chunk may be shorter.
        max: usize,
    },
    /// Stage a chunk of an incoming snapshot and call
    /// [`Raft::chunk_written`](crate::Raft::chunk_written).
    ///
    /// A chunk of a different snapshot invalidates all staged data. Offset 0 starts a transfer, or
    /// restarts it after a process restart. If the driver still has a verified prefix of the same
    /// snapshot, it may report that prefix as written, and the transfer resumes after it.
    WriteChunk {
        /// The snapshot being received.
        meta: Box<SnapshotMeta>,
        /// The chunk's byte offset.
        offset: u64,
        /// The chunk's data.
        data: Vec<u8>,
    },
    /// The snapshot is fully staged. Verify its hash, durably install it in the state machine, and
    /// call [`Raft::snapshot_installed`](crate::Raft::snapshot_installed).
    ///
    /// No entries are emitted for apply in the meantime. Entries that were emitted earlier and are
    /// not yet applied may be either applied first or dropped.
    InstallSnapshot(Box<SnapshotMeta>),
    /// This replica was removed from its group, by a committed configuration or by
    /// [`Raft::leave`](crate::Raft::leave), and has stopped. Write a durable tombstone before
    /// applying further entries. A new replica of the group may start on this node once the old log
    /// is durably deleted. A follower reports a committed removal once that entry is durable.
    Removed,
    /// A write failed and the replica has stopped. Exit the process.
    Faulted,
    /// A message addressed to another member was dropped. The sender has a stale identity for this
    /// node: its data directory was replaced, or its replica was removed and added again.
    Mismatch {
        /// The sender.
        from: Member,
        /// The intended recipient.
        to: Member,
    },
}

/// The role of a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// A follower or learner, with or without a known leader.
    Follower,
    /// A replica that is collecting pre-votes (thesis §9.6).
    PreCandidate,
    /// A replica that is collecting votes.
    Candidate,
    /// The leader of the current term.
    Leader,
    /// A replica that was removed from the group.
    Removed,
    /// A replica that stopped after a failed write.
    Faulted,
}
