//! Messages between coordinators and the leaders of their participants.

use std::time::Duration;

use bytes::Bytes;
use kontiki_commands::TxnId;
use kontiki_commands::command::txn::locks::LockSet;
use kontiki_commands::command::txn::protocol::Txn;
use kontiki_routing::{Caller, Failure, RequestBody, Response};
use kontiki_types::{GroupId, LogTime, NodeId, Term};
use kontiki_values::Reply;

/// The connection numbers in the client ids of transactions, and of their steps.
pub(crate) const TXN_CONNECTION: u64 = u64::MAX - 2;
pub(crate) const STEP_CONNECTION: u64 = u64::MAX - 3;

/// A message about the locks of a transaction in one group. Any of them may be lost.
#[derive(Clone, Debug, PartialEq)]
pub struct LockMessage {
    /// The coordinator's group.
    pub coordinator: GroupId,
    /// The group whose keys are locked.
    pub group: GroupId,
    /// The transaction.
    pub id: TxnId,
    /// The request or the reply.
    pub kind: LockMessageKind,
}

/// The content of a [`LockMessage`].
#[derive(Clone, Debug, PartialEq)]
pub enum LockMessageKind {
    /// Requests these locks, or renews their lease.
    Acquire(LockSet),
    /// Requests those of these locks that are free, or renews their lease. Requires cluster
    /// version 7.
    TryAcquire {
        /// The keys, as hashes.
        locks: LockSet,
        /// Whether the grant must wait until all earlier writes are applied.
        drains: bool,
    },
    /// Releases the locks, or withdraws the request.
    Release,
    /// Replies that the request is queued.
    Waiting,
    /// Replies that the locks are held.
    Granted(Grant),
}

/// A leader's grant of locks.
#[derive(Clone, Debug, PartialEq)]
pub struct Grant {
    /// The leader's log time.
    pub time: LogTime,
    /// The locks that a try-lock did not get.
    pub refused: LockSet,
}

/// Work that a group's leader leaves for the core.
#[derive(Debug)]
pub(crate) enum TxnOutput {
    /// Submits a request to the group `ticket.to`.
    Request { from: GroupId, ticket: StepTicket, body: RequestBody, timeout: Duration },
    /// Sends a request to the leader of the message's group.
    ToLeader(LockMessage),
    /// Sends a reply to a coordinator's node.
    ToNode(NodeId, LockMessage),
    /// Tells the node that forwarded this caller's write that the leader has queued it.
    Queued(Caller),
    /// Answers a committed write once the local replicas of these participants have applied it.
    Answer { groups: Vec<GroupId>, caller: Caller, answer: Response },
    /// Queries whether a key of this group can serve its blocked clients.
    QueryKey(GroupId, Bytes),
}

/// Identifies a coordinator's request when its result arrives.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StepTicket {
    pub(crate) term: Term,
    pub(crate) to: GroupId,
    /// The sequence number, if the request is a write.
    pub(crate) seq: Option<u64>,
    pub(crate) purpose: Purpose,
}

/// The reason for a coordinator's request.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Purpose {
    /// The current phase of the batch with this number.
    Batch(u64),
    /// A commit decision for a participant.
    Deliver(TxnId),
    /// The deletion of a commit record.
    Forget(TxnId),
    /// A scan for the own group's unfinished transactions.
    Scan,
    /// A scan for the own group's snapshot barriers.
    BarrierScan,
    /// A query to the coordinator of a transaction that is in doubt here.
    Query(Txn),
    /// A check whether a suspected group is available again.
    Probe,
    /// A decision whose loss only delays recovery.
    BestEffort,
}

/// The result of a coordinator's request.
#[derive(Debug)]
pub(crate) enum StepResult {
    Reply(Reply),
    /// The request had no effect, because a slot is not served or the replica has gone.
    Returned,
    Failed(Failure),
}
