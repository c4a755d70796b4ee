//! The backlogs, which order a connection's data commands (rule "connection order").
//!
//! Connection order has one backlog. Order per slot has one for each group, until a command spans
//! groups or the slot map changes; see docs/internals/pipelines.md.
//!
//! Invariants
//! - The unanswered commands on one slot are all in the same backlog.
//! - A backlog has at most one run or command in flight.
//! - Each command in a backlog has a [`Waiting`](super::queue::item::CommandState::Waiting) item in the reply queue.
//! - A command of a run is sent again only after an answer which proves that it had no effect.

mod answers;
mod commands;
mod probes;
mod rights;
mod start;

use std::sync::Arc;

use kontiki_commands::RightsStamp;
use kontiki_commands::command::txn::publish::Publish;
use kontiki_routing::{Request, RequestBody, Target};
use kontiki_shard::Configuration;
use kontiki_types::{Epoch, GroupId, Seq, Slot};

use super::data_command::DataCommand;
use super::operation::probe::ProbedWrite;
use super::operation::reads::Reads;
use super::operation::waiters::WaiterCheck;
use super::plan::run::ReadPath;
use commands::BacklogCommands;

/// First ticket of the range reserved for runs.
pub(super) const FIRST_RUN_TICKET: u64 = 1 << 62;

/// The most commands from a write to a message that is logged with it. Others are cheaper unlogged.
const MESSAGE_DISTANCE_MAX: usize = 32;

/// A group, with the epoch of the slot map that has chosen it. `None` stands for the whole connection.
type Scope = Option<(Epoch, GroupId)>;

/// A connection's backlogs.
#[derive(Debug, Default)]
pub(crate) struct Backlogs {
    /// Whether the driver has more commands, for which the next runs should wait.
    pub(crate) is_corked: bool,
    /// The slot map that divides new commands among backlogs, if they are ordered per slot.
    pub(crate) slot_map: Option<Arc<Configuration>>,
    /// The epoch in the scopes of all busy backlogs.
    epoch: Option<Epoch>,
    all: Vec<Backlog>,
    /// A command of another epoch. It stalls the connection until the backlogs have drained.
    next: Option<(DataCommand, Scope)>,
    /// Whether any backlog has used up its memory.
    is_full: bool,
    /// The number of commands in the runs in flight.
    sent: usize,
    tickets_used: u64,
}

/// Commands that take effect in the order sent.
#[derive(Debug, Default)]
struct Backlog {
    scope: Scope,
    commands: BacklogCommands,
    run: Option<Run>,
    /// Whether a command is in flight alone, outside a run.
    has_operation: bool,
    /// A slot of that command, unless it may span groups.
    slot: Option<Slot>,
    /// The write in flight, if it is alone and of a kind that may be probed.
    probed: Option<ProbedWrite>,
    /// The stamp of the rights that have allowed the requests in flight.
    stamp: Option<RightsStamp>,
    /// A copy of the command in flight alone, if it has a permit, and so may have to be repeated.
    alone: Option<Box<DataCommand>>,
    read_path: ReadPath,
    conflicts: u32,
    /// The expected size of the reply to a read in a validated run.
    reply_bytes: usize,
}

/// A run in flight.
#[derive(Debug)]
struct Run {
    /// The number of commands, which stay in the backlog meanwhile.
    length: usize,
    /// The first ticket of the current round, and whether each of its requests is unanswered.
    first_ticket: u64,
    unanswered: Vec<bool>,
    kind: RunKind,
}

#[derive(Debug)]
enum RunKind {
    Reads(Reads),
    /// The round before a logged run whose completion record is in this slot.
    WaiterCheck(WaiterCheck, Slot),
    Logged(Seq, Slot),
}

impl Backlog {
    fn has_requests(&self) -> bool {
        self.run.is_some() || self.has_operation
    }

    fn is_idle(&self) -> bool {
        self.commands.is_empty() && !self.has_requests()
    }

    fn sent(&self) -> usize {
        self.run.as_ref().map_or(0, |run| run.length)
    }

    /// Sizes the backlog by the requests that it has just started.
    fn adapt_bytes(&mut self, requests: &[Request]) {
        let bytes = |request: &Request| match &request.body {
            RequestBody::Write(write) => write.proposal.len(),
            RequestBody::Read(_) => 0,
        };
        self.commands.adapt_bytes(self.sent(), requests.iter().map(bytes).sum());
    }
}

impl Backlogs {
    pub(crate) fn can_accept(&self) -> bool {
        self.next.is_none() && !self.is_full
    }

    pub(crate) fn is_full(&self) -> bool {
        self.is_full
    }

    /// Returns the number of commands in the runs in flight.
    pub(crate) fn sent(&self) -> usize {
        self.sent
    }

    /// Returns whether the unanswered commands are divided by group.
    pub(crate) fn are_per_group(&self) -> bool {
        self.epoch.is_some()
    }

    pub(crate) fn shrink_to_fit(&mut self) {
        if self.all.iter().all(Backlog::is_idle) {
            (self.all, self.slot_map) = (Vec::new(), None);
        }
    }

    /// Adds a command. `follows_all` puts it behind all earlier ones, even under order per slot.
    #[inline(always)]
    pub(crate) fn push(&mut self, command: DataCommand, follows_all: bool) {
        let slot_map = self.slot_map.as_ref().filter(|_| command.may_join_run && !follows_all);
        let scope = slot_map
            .and_then(|map| Some((map.epoch(), command.owner_by(|slot| map.owner(slot))?.group)));
        self.push_to(command, scope);
    }

    #[inline(always)]
    fn push_to(&mut self, command: DataCommand, scope: Scope) {
        let epoch = scope.map(|(epoch, _)| epoch);
        if epoch != self.epoch && !self.all.iter().all(Backlog::is_idle) {
            self.next = Some((command, scope));
            return;
        }
        self.epoch = epoch;
        let index =
            self.all.iter().position(|it| it.scope == scope).unwrap_or_else(|| self.open(scope));
        let commands = &mut self.all[index].commands;
        commands.push(command);
        self.is_full |= commands.is_full();
    }

    /// Gives a scope an idle or a new backlog, and returns its index.
    #[inline(never)]
    fn open(&mut self, scope: Scope) -> usize {
        let index = self.all.iter().position(Backlog::is_idle).unwrap_or_else(|| {
            self.all.reserve_exact(1);
            self.all.push(Backlog::default());
            self.all.len() - 1
        });
        self.all[index].scope = scope;
        index
    }

    /// Returns the slot of a recent write, whose run a `PUBLISH` may join. The message would have to
    /// wait for that write anyway.
    pub(crate) fn slot_for_message(&self) -> Option<Slot> {
        let commands = self.all.iter().find(|it| it.scope.is_none())?.commands.iter().rev();
        let mut recent = commands.take(MESSAGE_DISTANCE_MAX).take_while(|it| it.may_join_run);
        let write = recent.find(|it| !it.is_read() && it.command.data::<Publish>().is_none())?;
        let mut slot = None;
        write.each_slot(|last| slot = Some(last));
        slot
    }

    /// Starts a round of a backlog's run.
    fn send(
        &mut self,
        index: usize,
        length: usize,
        kind: RunKind,
        bodies: impl IntoIterator<Item = (Target, RequestBody)>,
        requests: &mut Vec<Request>,
    ) {
        let (first_ticket, before) = (FIRST_RUN_TICKET + self.tickets_used, requests.len());
        requests.extend((first_ticket..).zip(bodies).map(|(ticket, (to, body))| Request {
            ticket,
            to,
            body,
        }));
        let unanswered = vec![true; requests.len() - before];
        self.tickets_used += unanswered.len() as u64;
        self.all[index].run = Some(Run { length, first_ticket, unanswered, kind });
        self.all[index].adapt_bytes(&requests[before..]);
    }

    fn send_reads(
        &mut self,
        index: usize,
        mut reads: Reads,
        is_sharded: bool,
        requests: &mut Vec<Request>,
    ) {
        let bodies = reads.requests(is_sharded).into_iter();
        let bodies = bodies.map(|(to, read)| (to, RequestBody::Read(read)));
        self.send(index, reads.len(), RunKind::Reads(reads), bodies, requests);
    }
}
