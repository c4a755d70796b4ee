//! Inputs to the event loop from a node's threads and tasks.

use std::sync::mpsc;

use bytes::Bytes;
use kontiki_apply::{Event, FetchedSnapshot, StageError};
use kontiki_health::StatusReport;
use kontiki_kv::{ChangedKeys, EventFlags, Execution, Limit, TxnId};
use kontiki_net::PeerEvent;
use kontiki_raft::SnapshotMeta;
use kontiki_replica::membership::{AutomationSettings, ClusterSettings, RosterChange};
use kontiki_replica::ownership::InitialOwnership;
use kontiki_replica::{
    Ask, Caller, ChangeFailure, ChangeKind, FIRST_GROUP, Inspection, InspectionResult, Message,
    NodeInfo, PendingRead, Request, ScriptTrace, Target,
};
use kontiki_shard::SlotSet;
use kontiki_shard::balance::Loads;
use kontiki_storage::engine::TableFile;
use kontiki_types::{GroupId, Index, Member, NodeId, Slot, Term};
use tokio::sync::oneshot;
use tracing::error;

use crate::runtime::mailbox::InboxSender;
use crate::views::PendingView;

/// The only group of an unsharded store.
pub(crate) const DATA_GROUP: GroupId = FIRST_GROUP;

/// An input to the event loop.
pub(crate) enum Input {
    /// Requests from a client connection.
    Requests {
        connection: u64,
        requests: Vec<Request>,
        /// The time of submission, if the batch is sampled for the `queue` stage metric.
        at: Option<kontiki_types::Instant>,
    },
    /// A pub/sub message from a client, for the subscribers on all nodes but these.
    Publish(Message, Vec<NodeId>),
    /// A reload of `groups` or `replace-after`.
    Automation(AutomationSettings),
    FreeDiskBytes(u64),
    /// The estimated bytes of a group's slots, if they have changed.
    SlotSizes(GroupId, Option<Vec<(Slot, u64)>>),
    /// The keys that a range of applied entries has changed, for the peers' client-side caches.
    KeysChanged {
        group: GroupId,
        range: (Index, Index),
        txn: Option<TxnId>,
        keys: ChangedKeys,
    },
    /// A notice that a connection has left work in the cluster view.
    PollView,
    /// A change of the keyspace notification flags.
    SetEventFlags(EventFlags),
    /// A change of the `maxmemory` limit.
    SetLimit(Limit),
    /// A request from a native call.
    Ask {
        to: Target,
        caller: Caller,
        ask: Ask,
    },
    /// A membership change or leadership transfer.
    Change {
        group: GroupId,
        kind: ChangeKind,
        done: oneshot::Sender<Result<(), ChangeFailure>>,
    },
    /// An operator's change of the roster.
    ChangeRoster(NodeId, RosterChange),
    /// The settings that placement depends on.
    ClusterSettings(ClusterSettings),
    /// A frame from a peer.
    Frame {
        from: NodeId,
        frame: Bytes,
    },
    /// A completion event from the log thread or the apply stage.
    Event(Event),
    /// A fatal error on a storage thread.
    PersistFailed(String),
    /// The result of a speculative script execution.
    Executed {
        group: GroupId,
        id: (Term, u64),
        execution: Box<Execution>,
        trace: ScriptTrace,
    },
    /// Deferred reads, resubmitted now that there is space for their replies.
    DeferredReads(Vec<PendingRead>),
    /// Retries of executed requests whose replies were discarded.
    Retries {
        connection: u64,
        retries: Vec<Request>,
    },
    /// A snapshot chunk read that the rate limiter has released.
    ReadChunk {
        group: GroupId,
        to: Member,
        meta: Box<SnapshotMeta>,
        offset: u64,
        max: usize,
    },
    /// A fatal error in a group, from the apply stage or a background reader of its state.
    StageFailed(StageError),
    /// A snapshot fetched to replace a lost state.
    RestoreState(Box<FetchedSnapshot>),
    /// The scrubber's request for the list of SSTables.
    TableFiles(mpsc::Sender<Vec<(GroupId, TableFile)>>),
    /// A `Hello` from a joining node, which may reuse a known id with a new incarnation.
    PeerHello(NodeInfo),
    /// A request to build a snapshot for a peer that has lost its state.
    BuildSnapshot {
        group: GroupId,
    },
    /// A native call's request for a view of the applied state.
    TakeView {
        group: GroupId,
        reply: oneshot::Sender<PendingView>,
    },
    /// The migration driver's request to read a group's state.
    ReadState {
        group: GroupId,
        look: Box<Inspection>,
        reply: oneshot::Sender<Option<InspectionResult>>,
    },
    /// The migration driver's request to pause background I/O for a cutover.
    PauseIo,
    /// A peer connection event.
    Peer(PeerEvent),
    /// The migration driver's request to throttle writes to slots whose writers outpace the copy.
    ThrottleSlots {
        group: GroupId,
        slots: SlotSet,
    },
    /// The apply stage's request to slow the writes of a group whose compaction is behind.
    LimitWriteRate {
        group: GroupId,
        bytes_per_second: u64,
    },
    /// A request to bootstrap a group with this replica.
    Bootstrap {
        group: GroupId,
        member: Member,
        initial_state: InitialOwnership,
    },
    /// A request to remove the replica of a departed group.
    Remove {
        group: GroupId,
        member: Member,
    },
    /// A request for the per-slot load, for rebalancing.
    Loads(oneshot::Sender<Loads>),
    /// The console's request for the state of a replica, which is `None` if there is none.
    DescribeReplica {
        group: GroupId,
        reply: oneshot::Sender<Option<serde_json::Value>>,
    },
    /// A status request.
    Status(oneshot::Sender<StatusReport>),
    /// A request to transfer all leaderships before shutdown. Answered once no transferable group
    /// is left.
    TransferLeaderships(oneshot::Sender<()>),
    /// Stops the event loop.
    Stop,
}

/// A guard that fails the event loop if its thread panics.
pub(crate) struct FailOnPanic(pub(crate) InboxSender<Input>, pub(crate) &'static str);

impl Drop for FailOnPanic {
    fn drop(&mut self) {
        if std::thread::panicking() {
            error!(thread = self.1, "thread panicked");
            self.0.send(Input::PersistFailed(format!("the {} thread panicked", self.1)));
        }
    }
}
