//! The state that the driver shares with its tasks.

use std::sync::Arc;

use kontiki_apply::Task;
use kontiki_apply::scheduler::Work;
use kontiki_commands::command::Write;
use kontiki_net::Failure;
use kontiki_replica::Core;
use kontiki_replica::ownership::InitialOwnership;
use kontiki_routing::{
    Caller, NodeInfo, RequestBody, Response, RoutingTable, SessionWrite, Target,
};
use kontiki_types::{ClientId, GroupId, Instant, LogTime, Member, NodeId, Seq, Slot};
use kontiki_values::Reply;

use crate::failure::answer_to_reply;
use crate::metadata::MetadataView;
use crate::output::{Notice, Output};
use crate::stage_request::StageRequest;

/// The first connection number of the driver's sessions, above those of clients and native calls.
const FIRST_SESSION: u64 = 3 << 62;

/// A task that sends requests to the core. Each numbers its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Requester {
    Migration,
    Topology,
    Lifecycle,
    Barrier,
    View,
    Leftovers,
    Record,
    KeyspaceRead,
}

impl Requester {
    const ALL: [Self; 8] = [
        Self::Migration,
        Self::Topology,
        Self::Lifecycle,
        Self::Barrier,
        Self::View,
        Self::Leftovers,
        Self::Record,
        Self::KeyspaceRead,
    ];

    /// Returns the task that an answer is for, if any.
    pub(crate) fn of(caller: Caller) -> Option<Self> {
        Self::ALL.get(usize::from(caller.driver_task()?)).copied()
    }
}

pub(crate) struct Context {
    pub(crate) core: Core,
    pub(crate) now: Instant,
    pub(crate) wall: LogTime,
    /// The routing table as of the last flush.
    pub(crate) routing: Arc<RoutingTable>,
    pub(crate) metadata: MetadataView,
    pub(crate) output: Output,
    last_number: u64,
}

impl Context {
    pub(crate) fn new(core: Core, now: Instant, wall: LogTime) -> Self {
        let (routing, metadata, output) = Default::default();
        Self { core, now, wall, routing, metadata, output, last_number: 0 }
    }

    pub(crate) fn id(&self) -> NodeId {
        self.core.me().id
    }

    /// Returns the other nodes.
    pub(crate) fn peers(&self) -> impl Iterator<Item = &NodeInfo> {
        self.routing.nodes.values().map(|(info, _)| info).filter(|info| info.id != self.id())
    }

    /// Estimates the log time. Until an entry has a timestamp, the wall clock is close to the first.
    pub(crate) fn log_time(&self) -> LogTime {
        Some(self.core.latest_log_time()).filter(|time| time.0 > 0).unwrap_or(self.wall)
    }

    /// Returns a number that is unique in this boot.
    pub(crate) fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    /// Returns a fresh client id (rule "fresh client ids").
    pub(crate) fn new_session(&mut self) -> ClientId {
        let NodeInfo { incarnation, boot, .. } = *self.core.me();
        ClientId { incarnation, boot, connection: FIRST_SESSION + self.next_number() }
    }

    /// Wraps a write as the only request of a fresh session, so that it takes effect exactly once.
    pub(crate) fn write_once(&mut self, write: &Write, slot: Slot) -> RequestBody {
        let (client, seq) = (self.new_session(), Seq(1));
        RequestBody::Write(SessionWrite::new(write, client, seq, seq, slot, self.log_time()))
    }

    /// Submits a task's request. The core answers it, if only with a timeout.
    pub(crate) fn request(
        &mut self,
        (task, ticket): (Requester, u64),
        to: Target,
        body: RequestBody,
    ) {
        self.core.request(to, Caller::driver(task as u8, ticket), body);
    }

    /// Converts an answer to the result of a native call.
    pub(crate) fn reply_of(&self, answer: Response) -> Result<Reply, Failure> {
        answer_to_reply(answer.with_logged_failure(), self.log_time())
    }

    /// Starts an exchange of profiles, and returns its ticket.
    pub(crate) fn exchange(&mut self, peer: NodeInfo, is_ping: bool) -> u64 {
        let ticket = self.next_number();
        self.notify(Notice::Exchange { ticket, peer: Box::new(peer), is_ping });
        ticket
    }

    /// Bootstraps a group with this replica, unless the node has one.
    pub(crate) fn bootstrap(&mut self, group: GroupId, member: Member, state: InitialOwnership) {
        if !self.has_replica(group) {
            self.submit(Work::Task(Task::Begin { group, member, beginning: state }));
        }
    }

    /// Returns whether the node has a replica of the group, even one without a state.
    pub(crate) fn has_replica(&self, group: GroupId) -> bool {
        self.core.replica(group).is_some() || self.core.withheld().any(|other| other == group)
    }

    /// Queues work for the apply stage.
    pub(crate) fn submit(&mut self, work: impl Into<Work<StageRequest>>) {
        self.output.work.push(work.into());
    }

    pub(crate) fn notify(&mut self, notice: Notice) {
        self.output.notices.push(notice);
    }
}
