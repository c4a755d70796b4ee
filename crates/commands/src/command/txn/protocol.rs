//! The log entries of two-phase commit.
//!
//! The coordinator's leader executes a batch of requests speculatively, which yields a read set and
//! writes for each group. Every participant logs its [`Part`] with [`Step::Prepare`]. The
//! coordinator's [`Commit`] entry decides, and [`Step::Resolve`] delivers the decision.
//! [`Control`] has the entries of recovery, cleanup and snapshot barriers.

use bytes::Bytes;
use kontiki_types::codec::{fields, tagged};
use kontiki_types::{ClientId, GroupId, LogTime, Seq, Slot};

use super::locks::LockSet;
use crate::command::Write;

/// The id of a cross-group transaction: the client and sequence number of its commit request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TxnId {
    /// The client.
    pub client: ClientId,
    /// The commit request's sequence number.
    pub seq: Seq,
}

fields!(TxnId { client, seq });

/// An attempt to commit a batch of requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Txn {
    /// The attempt's id, which is never reused.
    pub id: TxnId,
    /// A slot of the coordinator. Its owner answers queries about the decision.
    pub coordinator_slot: Slot,
    /// The coordinator's log time after which the attempt cannot commit.
    pub deadline: LogTime,
}

fields!(Txn { id, coordinator_slot, deadline });

/// Everything that a speculative execution has read from one group.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Reads {
    /// Each key with its version, or `None` if it was absent.
    pub keys: Vec<(Bytes, Option<u64>)>,
    /// The results of version queries ([`Access::version`](crate::Access::version)).
    pub versions: Vec<(Bytes, u64)>,
    /// The script cache lookups: each SHA-1, and whether it was found.
    pub scripts: Vec<(Bytes, bool)>,
    /// The [keyspace version](crate::Access::keyspace_version), if a command depends on all keys.
    pub keyspace: Option<u64>,
}

fields!(Reads { keys, versions, scripts, keyspace });

/// A participant's share of a transaction.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Part {
    /// The transaction's timestamp, at which the writes are executed.
    pub now: LogTime,
    /// The earliest expiry among the keys that the transaction saw alive, in any group. From that
    /// log time on, the transaction would go back in time, and so it cannot commit.
    pub valid_until: Option<LogTime>,
    /// The read set.
    pub reads: Reads,
    /// The writes in execution order, each with the client that caused it.
    pub writes: Vec<(ClientId, Write)>,
}

fields!(Part { now, valid_until, reads, writes });

/// An encoded share of a transaction, which may be larger than a log entry.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Payload {
    /// The number of chunks before the tail, each logged with [`Step::Stage`].
    pub staged: u64,
    /// The remaining bytes.
    pub tail: Bytes,
}

fields!(Payload { staged, tail });

/// A step that the coordinator submits to a group's log. It replies OK if it has succeeded.
#[derive(Clone, Debug, PartialEq)]
pub enum Step {
    /// Stores a chunk of a [`Payload`].
    Stage {
        /// The transaction.
        txn: Txn,
        /// The chunk's position, from 0.
        number: u64,
        /// The chunk.
        chunk: Bytes,
        /// See [`Step::Prepare`].
        frees: bool,
    },
    /// Validates the read set, takes the locks, and stores the writes. OK is a vote to commit.
    Prepare {
        /// The transaction.
        txn: Txn,
        /// The entry's timestamp. A later one could expire keys that the transaction saw alive.
        timestamp: LogTime,
        /// All keys that the part reads or writes.
        locks: LockSet,
        /// Whether the writes can only delete, so that a full disk accepts them.
        frees: bool,
        /// The encoded [`Part`].
        part: Payload,
    },
    /// Like [`Step::Prepare`], for a part that the coordinator has not executed. The replica that
    /// answers replaces OK with the part's [`Vote`](super::vote::Vote). Requires cluster version 7.
    Execute {
        /// The transaction.
        txn: Txn,
        /// The entry's timestamp.
        timestamp: LogTime,
        /// All keys that the part names.
        locks: LockSet,
        /// See [`Step::Prepare`].
        frees: bool,
        /// The encoded [`Part`], which has no read set.
        part: Payload,
    },
    /// Applies or drops the prepared writes, and releases the locks. Idempotent.
    Resolve {
        /// The transaction.
        id: TxnId,
        /// The coordinator's decision.
        is_committed: bool,
    },
}

tagged!(Step, "transaction step", {
    1 => Stage { txn, number, chunk, frees }
    2 => Prepare { txn, timestamp, locks, frees, part }
    3 => Resolve { id, is_committed }
    4 => Execute { txn, timestamp, locks, frees, part }
});

impl From<Step> for Write {
    fn from(step: Step) -> Self {
        Self::Txn { step: Box::new(step) }
    }
}

/// An entry that changes no key. It converts into a [`Write`], and [`Control::of`] converts back.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub enum Control {
    /// Asks the coordinator for its decision. Unless the transaction has committed, this logs an
    /// abort record and replies [`WITHDRAWN`]. Otherwise the reply is an array that starts with 1
    /// while the commit record exists.
    Query(Txn),
    /// Deletes a commit record, once all participants have resolved the transaction.
    Forget {
        /// The transaction.
        id: TxnId,
        /// See [`Txn::coordinator_slot`].
        coordinator_slot: Slot,
    },
    /// Acquires a [snapshot barrier](super::barrier) on this key, after any other one has ended.
    AcquireBarrier(Txn, Bytes),
    /// Releases the snapshot barrier on this key. Idempotent.
    ReleaseBarrier(TxnId, Bytes),
    /// Extends the lease of a snapshot barrier. Replies OK, or nil if the barrier has ended: it never
    /// recreates one, since a transaction may have passed in between.
    RenewBarrier(TxnId),
}

/// The reply to a [`Control::Query`] about an aborted transaction.
pub const WITHDRAWN: i64 = 0;

/// The coordinator's entry, which is the commit point. If the coordinator's own read set is still
/// valid, the entry applies its writes, and stores the requests' replies and the commit record.
#[derive(Clone, Debug, PartialEq)]
pub struct Commit {
    /// The commit record. It is not stored if there are no participants.
    pub record: CommitRecord,
    /// The [keyspace version](crate::Access::keyspace_version) that the coordinator must still have.
    pub keyspace: Option<u64>,
    /// See [`Part::valid_until`].
    pub valid_until: Option<LogTime>,
    /// Whether the writes can only delete, so that a full disk accepts them.
    pub frees: bool,
    /// The encoded [`ScriptEffects`](crate::ScriptEffects).
    pub effects: Payload,
}

fields!(Commit { record, keyspace, valid_until, frees, effects });

/// A commit decision, kept until all participants have resolved the transaction.
#[derive(Clone, Debug, PartialEq)]
pub struct CommitRecord {
    /// The transaction.
    pub txn: Txn,
    /// The groups that have prepared.
    pub participants: Vec<GroupId>,
    /// The epoch of a configuration that has all participants. A group that is missing from a later
    /// one has been removed.
    pub epoch: u64,
}

fields!(CommitRecord { txn, participants, epoch });

/// A group's unfinished transactions, which its leader recovers.
#[derive(Debug, Default, PartialEq)]
pub struct InDoubt {
    /// The transactions that hold locks, each with the log time of its prepare.
    pub prepared: Vec<(Txn, LogTime)>,
    /// The transactions that have only staged chunks.
    pub staged: Vec<Txn>,
    /// The commit records.
    pub committed: Vec<CommitRecord>,
}

fields!(InDoubt { prepared, staged, committed });
