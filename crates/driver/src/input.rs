//! The inputs of the driver.

use std::collections::BTreeMap;

use bytes::Bytes;
use kontiki_apply::{Event, LostReplica, StageError};
use kontiki_commands::command::settings::SettingValues;
use kontiki_commands::{Execution, TxnId};
use kontiki_kv::{Applied, ChangedKeys, KeyCounts};
use kontiki_net::PeerEvent;
use kontiki_net::proto::{NodeProfile, Resting};
use kontiki_raft::SnapshotMeta;
use kontiki_replica::membership::{AutomationSettings, RosterChange};
use kontiki_replica::ownership::InitialOwnership;
use kontiki_replica::{InspectionResult, ScriptTrace};
use kontiki_routing::{
    Caller, ChangeKind, Message, NodeInfo, PendingRead, Request, RequestBody, Target,
};
use kontiki_types::{ClientId, GroupId, Index, Member, NodeId, Seq, Slot, Term};

use crate::metadata::MetadataView;
use crate::views::PendingView;

/// An event from a client, a peer, the node's storage or its operator.
#[non_exhaustive]
pub enum Input {
    // Clients.
    /// Requests from a connection.
    Requests {
        connection: u64,
        requests: Vec<Request>,
    },
    /// Retries of executed requests whose replies were discarded.
    Retries {
        connection: u64,
        retries: Vec<Request>,
    },
    /// Deferred reads, resubmitted now that there is space for their replies.
    DeferredReads(Vec<PendingRead>),
    /// A request from a native call.
    Ask {
        to: Target,
        caller: Caller,
        body: RequestBody,
    },
    /// A call, whose completion carries the same ticket.
    Call(u64, Call),
    /// A message for the subscribers on all nodes but these.
    Publish(Message, Vec<NodeId>),
    /// A notice that a connection has left work in the cluster view.
    PollView,

    // Peers.
    Frame {
        from: NodeId,
        frame: Bytes,
    },
    Peer(PeerEvent),
    /// A `Hello` from a joining node, which may reuse a known id with a new incarnation.
    PeerHello(NodeInfo),
    /// The node's metadata, at startup and after each change.
    Metadata(Box<MetadataView>),
    /// The result of an exchange of profiles: the peer's, or `None` if it is unreachable.
    Exchanged {
        ticket: u64,
        profile: Option<Box<NodeProfile>>,
    },
    /// A request to build a snapshot for a peer that has lost its state.
    BuildSnapshot {
        group: GroupId,
    },
    /// The result of fetching a peer's snapshot to replace a lost state.
    StateFetched(Box<LostReplica>, Result<Box<SnapshotMeta>, String>),

    // Storage.
    /// A completion event from the log or the apply stage.
    Event(Event),
    /// The keys that a range of applied entries has changed, for the peers' client-side caches.
    KeysChanged {
        group: GroupId,
        range: (Index, Index),
        txn: Option<TxnId>,
        keys: ChangedKeys,
    },
    /// The writes of a batch that have changed nothing. Precedes the batch's events.
    NoEffect(GroupId, Vec<(ClientId, Seq)>),
    /// The result of a speculative script execution.
    Executed {
        group: GroupId,
        id: (Term, u64),
        execution: Box<Execution>,
        trace: ScriptTrace,
    },
    /// The result of the migrator's read of a group's state.
    Inspected {
        ticket: u64,
        result: Option<Box<InspectionResult>>,
    },
    /// A view of a group's state, or `None` if it has none.
    ViewTaken {
        ticket: u64,
        view: Option<Box<PendingView>>,
    },
    /// The result of storing the claim to bootstrap a generation of a group.
    Claimed {
        group: GroupId,
        generation: u64,
        is_durable: bool,
    },
    /// The end of a removed replica's work in the apply stage.
    ReplicaDrained {
        group: GroupId,
        member: Member,
    },
    /// The estimated bytes of a group's slots, if they have changed.
    SlotSizes(GroupId, Option<Vec<(Slot, u64)>>),
    /// The live keys of each local replica.
    KeyCounts(BTreeMap<GroupId, KeyCounts>),
    FreeDiskBytes(u64),
    /// The apply stage still has snapshots, which it may remove later.
    SnapshotsRemain,
    /// A request to slow the writes of a group whose compaction is behind.
    LimitWriteRate {
        group: GroupId,
        bytes_per_second: u64,
        /// The bytes by which the last batch's changes have exceeded its entries.
        excess_bytes: u64,
    },
    /// A fatal error on a storage thread.
    PersistFailed(String),
    /// A fatal error in a group, from the apply stage or a background reader of its state.
    StageFailed(StageError),

    // The operator.
    /// A reload of `groups` or `replace-after`.
    Automation(AutomationSettings),
    /// A reload of the cluster-wide settings in the node's configuration.
    SettingFiles(SettingValues),
    /// A `CONFIG SET` at cluster version 6.
    SetGossipedSettings(SettingValues),
    ChangeRoster(NodeId, RosterChange),
    /// A request to bootstrap a controller. It resumes after a restart.
    EnableSharding,
    /// A request to bootstrap a group, for a host that does not enable membership.
    Bootstrap {
        group: GroupId,
        member: Member,
        initial_state: InitialOwnership,
    },
    /// A request to remove the replica of a departed group, for the same kind of host.
    Remove {
        group: GroupId,
        member: Member,
    },
    /// The end of a migration's failpoint.
    ResumeMigrations,
    /// The start of a graceful shutdown.
    Shutdown,
    /// A notice that all connections have closed and all native calls have ended.
    Drained,
    /// A request to exit the event loop.
    Stop,
}

impl Input {
    /// Returns whether a result of the apply stage can wait for the next iteration, unless a local
    /// client's write is pending.
    #[inline]
    pub fn can_wait(&self) -> bool {
        matches!(self, Self::Event(Event::Applied { events, .. }) if events.is_empty())
            || matches!(self, Self::NoEffect(..))
    }

    /// Returns the report on the writes without effect that a batch has applied, if any.
    pub fn no_effect(group: GroupId, applied: &mut Applied) -> Option<Self> {
        let writes = std::mem::take(&mut applied.without_effect);
        (!writes.is_empty()).then(|| Self::NoEffect(group, writes))
    }
}

/// An operation that the driver runs for a native client or an operator.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Call {
    /// A membership change or leadership transfer.
    Change(GroupId, ChangeKind),
    /// Establishes a snapshot barrier in all groups.
    AcquireBarrier,
    /// Releases a barrier that any node has established.
    ReleaseBarrier(Resting),
    /// Takes a view of the local replica that includes every write acknowledged before the call.
    /// Fails unless the store then has the given groups.
    TakeView(GroupId, Vec<u32>),
}
