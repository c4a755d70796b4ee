//! Connection order: commands take effect in the order sent, in runs (docs/internals/pipelines.md).
//!
//! Invariants
//! - A request starts only when its first command is at the front of the reply queue.
//! - Each command in the backlog has a [`CommandState::Waiting`] item in that queue.
//! - A command of a run is sent again only after an answer which proves that it had no effect.

mod answers;
mod backlog;
mod plan;
mod reads;
mod start;
mod waiters;

use bytes::Bytes;
use kontiki_kv::command::txn::publish::Publish;
use kontiki_kv::command::{Parsed, scripts};
use kontiki_kv::table;
use kontiki_types::{Seq, Slot};

use super::txn::coordinated::TICKETS_PER_TXN;
use super::{CommandState, Connection};
use crate::host::{CrossSlot, Host, PipelineOrder};
use crate::routing_table::RoutingTable;
use crate::types::{Ask, Request, Target};
use backlog::{Backlog, Waiting};
use plan::{ReadPath, RunPlanner};
use reads::Reads;
use waiters::WaiterCheck;

/// First ticket of the range reserved for runs.
pub(super) const FIRST_RUN_TICKET: u64 = 1 << 62;

/// The most commands from a write to a message that is logged with it. Others are cheaper unlogged.
const MESSAGE_DISTANCE_MAX: usize = 32;

/// The state of connection order. Unused while commands are ordered per slot.
#[derive(Debug, Default)]
pub(crate) struct Runs {
    pub(crate) is_enabled: bool,
    /// Whether the driver has more commands, for which the next run should wait.
    pub(crate) is_corked: bool,
    backlog: Backlog,
    in_flight: Option<Run>,
    tickets_used: u64,
    /// A local command that waits for the earlier ones, and stalls the connection.
    barrier: Option<Vec<Bytes>>,
    read_path: ReadPath,
    conflicts: u32,
    /// The target of the last request outside a run, unless its command spans groups.
    last_target: Option<Target>,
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

impl Runs {
    pub(crate) fn can_accept(&self) -> bool {
        self.barrier.is_none() && !self.is_backlog_full()
    }

    pub(crate) fn is_backlog_full(&self) -> bool {
        self.backlog.is_full()
    }

    /// Returns the number of commands in the run in flight.
    pub(crate) fn sent(&self) -> usize {
        self.in_flight.as_ref().map_or(0, |run| run.length)
    }

    pub(crate) fn shrink_to_fit(&mut self) {
        self.backlog.shrink_to_fit();
    }

    /// Records the requests that have just started.
    pub(crate) fn started(&mut self, requests: &[Request]) {
        let bytes = |request: &Request| match &request.ask {
            Ask::Write(write) => write.proposal.len(),
            Ask::Read(_) => 0,
        };
        self.backlog.adapt_bytes(self.sent(), requests.iter().map(bytes).sum());
    }

    pub(crate) fn set_last_target(&mut self, to: Option<Target>) {
        self.last_target = to;
    }

    /// Starts a round of a run.
    fn send(
        &mut self,
        (length, kind): (usize, RunKind),
        asks: impl IntoIterator<Item = (Target, Ask)>,
        requests: &mut Vec<Request>,
    ) {
        let (first_ticket, before) = (FIRST_RUN_TICKET + self.tickets_used, requests.len());
        let asks = (first_ticket..).zip(asks);
        requests.extend(asks.map(|(ticket, (to, ask))| Request { ticket, to, ask }));
        let unanswered = vec![true; requests.len() - before];
        self.tickets_used += unanswered.len() as u64;
        self.in_flight = Some(Run { length, first_ticket, unanswered, kind });
    }

    fn send_reads(
        &mut self,
        mut reads: Reads,
        routing: &RoutingTable,
        requests: &mut Vec<Request>,
    ) {
        let asks = reads.requests(routing.is_sharded()).map(|(to, read)| (to, Ask::Read(read)));
        let asks: Vec<_> = asks.collect();
        self.send((reads.len(), RunKind::Reads(reads)), asks, requests);
    }
}

impl Connection {
    /// Chooses the order of the next commands. It changes only while none is unanswered.
    pub(crate) fn choose_order(&mut self, host: &dyn Host) {
        if self.queue.is_empty() {
            self.runs.is_enabled = host.pipeline_order() == PipelineOrder::Connection
                && self.cluster.visible_node(host).is_none();
        }
    }

    /// Holds back a local command that could observe or affect unanswered ones. Returns whether it
    /// has done so.
    pub(crate) fn hold_as_barrier(&mut self, args: &[Bytes], host: &dyn Host) -> bool {
        let is_barrier = |entry: &table::Entry| match entry.name {
            "exec" => self.multi.local_commands().iter().any(|local| {
                !is_self_contained(local.name) && !matches!(local.name, "publish" | "spublish")
            }),
            "publish" | "spublish" if self.slot_for_message(args, host).is_some() => false,
            name => !is_self_contained(name) && !self.multi.is_open(),
        };
        let must_wait = self.runs.is_enabled
            && self.accounting.command().is_some_and(|entry| entry.is_local() && is_barrier(entry))
            && !self.is_drained();
        if must_wait {
            self.runs.barrier = Some(args.to_vec());
        }
        must_wait
    }

    /// Returns the slot of a recent write in the backlog, whose run the `PUBLISH` in `args` may join.
    /// It would have to wait for that write anyway.
    pub(crate) fn slot_for_message(&self, args: &[Bytes], host: &dyn Host) -> Option<Slot> {
        let is_write = |it: &&Waiting| !it.is_read() && it.command.data::<Publish>().is_none();
        let write = self.runs.backlog.iter().rev().take(MESSAGE_DISTANCE_MAX).find(is_write)?;
        let mut slot = None;
        write.each_slot(|last| slot = Some(last));
        let fits = args.iter().map(Bytes::len).sum::<usize>() <= self.limits.entry_bytes / 128;
        slot.filter(|_| fits && self.run_planner(&host.routing_table(), host).has_runs())
    }

    fn is_drained(&self) -> bool {
        self.runs.backlog.front().is_none() && self.in_flight.is_idle()
    }

    /// Returns whether the next command has others before or behind it, which it may join in a run.
    pub(crate) fn forms_runs(&self) -> bool {
        self.runs.is_enabled && (self.runs.is_corked || !self.queue.is_empty())
    }

    /// Returns whether a command may be part of a run. `slot` is its [`Parsed::slot`].
    pub(crate) fn may_join_run(
        &self,
        (command, slot): (&Parsed, Option<Slot>),
        routing: &RoutingTable,
        host: &dyn Host,
    ) -> bool {
        self.run_planner(routing, host).admits(command, slot)
    }

    /// Adds a command whose arguments take `bytes` to the backlog.
    #[inline(always)]
    pub(crate) fn add_to_backlog(
        &mut self,
        command: Parsed,
        slot: Option<Slot>,
        (bytes, weight): (usize, usize),
        silent: bool,
        host: &dyn Host,
    ) {
        // Reserve the tickets that the command needs if it is sent alone.
        let is_script = matches!(&command, Parsed::Write(write) if scripts::needs_leader(write));
        let tickets = if is_script || slot.is_none() { TICKETS_PER_TXN } else { 1 };
        let ticket = self.queue.next_ticket();
        self.tracking.track_keys(self.client.id(), ticket, host);
        self.runs.backlog.push(Waiting { command, slot, ticket, bytes, weight });
        self.enqueue_weighted(CommandState::Waiting, (tickets, 1), silent);
    }

    fn run_planner<'a>(&self, routing: &'a RoutingTable, host: &dyn Host) -> RunPlanner<'a> {
        RunPlanner {
            routing,
            may_span: host.cross_slot() == CrossSlot::Allow,
            entry_bytes: self.limits.entry_bytes,
            reply_bytes: self.queue.reply_bytes_max(),
        }
    }
}

/// Returns whether a local command is independent of the commands before it.
fn is_self_contained(name: &str) -> bool {
    matches!(
        name,
        "ping"
            | "echo"
            | "select"
            | "multi"
            | "discard"
            | "unwatch"
            | "quit"
            | "client|reply"
            | "client|caching"
    )
}
