//! The state machine of a client connection: commands to requests, and answers to reply bytes.
//!
//! The driver feeds it the commands parsed from the socket and the answers from the node, and
//! writes [`Connection::output`] to the socket. Replies are written in command order, whatever the
//! order of the answers.
//!
//! Invariants
//! - At most one command is held back, and no other is accepted meanwhile. Commands are therefore
//!   submitted in the order sent.
//! - `queue` has one item per accepted command whose reply has not been written. Tickets ascend
//!   without gaps: an item has one ticket, or one for each part of its command.

pub(crate) mod accounting;
mod blocking;
pub(crate) mod cluster;
pub(crate) mod multi;
pub(crate) mod pause;
pub(crate) mod pipeline;
pub(crate) mod pubsub;
pub(crate) mod redis;
pub(crate) mod route;
pub(crate) mod txn;

use std::collections::{BTreeSet, VecDeque};

use bytes::{Bytes, BytesMut};
use kontiki_kv::command::{
    self as commands, Parsed, Read, parse_in, scripts, unknown, wrong_arity,
};
use kontiki_kv::table::{self, Entry, Flag};
use kontiki_kv::{FormLimits, Reply};
use kontiki_resp::Protocol;
use kontiki_types::{ClientId, GroupId, Instant, Seq};

use crate::host::{AsHost, Description, Host};
use crate::subscriptions::Message;
use crate::types::{Answer, Ask, Request, Target};
use accounting::{Accounting, CommandRecord};
use blocking::Blocked;
use cluster::slot_map::Map;
use multi::queue_budget::Reservation;
use multi::{Transaction, Watched};
use pause::Paused;
use pipeline::logged_reads::LoggedReads;
use pipeline::order::{InFlight, OrderScope, Sequence};
use pipeline::reply_mode::ReplyMode;
use pubsub::subscriber::{DeferredAction, Subscribed};
use pubsub::tracking::Caching;
use redis::acl::{AwaitingUsers, Login, UsersCommand};
use redis::monitor::MonitorLine;
use route::ClusterState;
use txn::scatter_gather::Parts;
use txn::script_retry::Script;
use txn::snapshot_read::SnapshotRead;
use txn::two_phase_commit::{CrossGroupTxn, TICKETS};

pub use cluster::slot_map::Port;
pub use multi::queue_budget::QueueBudget;
pub use pipeline::reply_size::{reply_bytes, reply_too_large};
pub use redis::local::COMPATIBLE_WITH;
pub use redis::monitor::quoted;
pub use txn::native::{StampedWrite, native_command};

/// Budget for the estimated replies of a connection's unanswered commands. It keeps few requests in
/// flight for a client that fetches large values without reading them.
const REPLY_BUDGET_BYTES: usize = 32 << 20;

/// Initial estimate of the reply size, which allows 64 commands in flight.
const REPLY_BYTES_FIRST: usize = REPLY_BUDGET_BYTES / 64;

/// Per-connection limits.
#[derive(Clone, Copy, Debug)]
pub struct ConnectionLimits {
    /// Maximum number of unanswered commands. At the limit, the socket is not read.
    pub pipeline: usize,
    /// Maximum encoded size of a write. A larger command is rejected.
    pub entry_bytes: usize,
}

impl Default for ConnectionLimits {
    fn default() -> Self {
        Self { pipeline: 1024, entry_bytes: 8 << 20 }
    }
}

/// The state of an accepted command.
#[derive(Debug)]
pub(crate) enum CommandState {
    /// The reply is known.
    Ready(Reply),
    /// A read in flight, with its sequence number if it was first tried as a logged read.
    Reading(OrderScope, Option<Seq>),
    /// A write in flight.
    Writing(OrderScope, Seq),
    /// A read in flight through the log, with the read and its target in case the log rejects it.
    Logged(OrderScope, Seq, Read, Target),
    /// A script in flight in a sharded store.
    Script(Box<Script>),
    /// A `WATCH` of these keys in flight.
    Watching(Vec<Bytes>),
    /// A request for the ACL users in flight, with its sequence number if it modifies them.
    Users(AwaitingUsers, OrderScope, Option<Seq>),
    /// A scatter-gather command with parts in flight.
    Gathering(Box<Parts>),
    /// A cross-group transaction.
    Joint(Box<CrossGroupTxn>),
    /// A snapshot read across groups.
    Moment(Box<SnapshotRead>),
    /// A blocking command that is waiting for data.
    Blocked(Box<Blocked>),
    /// The reply is known and already encoded.
    Encoded(Bytes),
    /// An action that waits until all earlier commands are answered.
    Turn(DeferredAction),
}

#[derive(Debug)]
pub(crate) struct Item {
    /// The item's first ticket.
    ticket: u64,
    /// The item's share of the pipeline limit.
    weight: u64,
    state: CommandState,
    protocol: Protocol,
    /// Whether `CLIENT REPLY OFF` or `SKIP` suppresses the reply.
    silent: bool,
    noted: CommandRecord,
    /// The messages that an `EXEC` publishes, each with its command's position in the transaction.
    messages: Vec<(usize, Message)>,
    /// The `MONITOR` lines of an `EXEC`, emitted once it is answered.
    seen: Vec<MonitorLine>,
    /// The keys that the command reads, if the client may cache the reply.
    read: Vec<Bytes>,
}

/// A command held back until the ordering rules allow it to be submitted.
#[derive(Debug)]
pub(crate) enum HeldCommand {
    Data(Parsed, Target),
    Watch(Vec<Bytes>, Target),
    /// A command that reads or modifies the ACL users.
    Users(UsersCommand),
    Exec(Vec<Parsed>, Target),
    /// A scatter-gather command.
    Parts(Box<Parts>),
    /// An atomic command on several slots.
    Joint(Box<CrossGroupTxn>),
    /// A snapshot read of several slots.
    Moment(Box<SnapshotRead>),
    /// A blocking command.
    Blocking(Box<Blocked>),
    /// `WAIT`, which replies with this number once all earlier commands are answered.
    Wait(i64),
}

/// A client connection.
#[derive(Debug)]
pub struct Connection {
    id: u64,
    client: ClientId,
    limits: ConnectionLimits,
    sequence: Sequence,
    traffic: InFlight,
    logged_reads: LoggedReads,
    queue: VecDeque<Item>,
    /// Total weight of the queued items.
    weight: u64,
    /// The next command's first ticket.
    next_ticket: u64,
    /// The held-back command, and whether its reply is suppressed.
    held: Option<(HeldCommand, bool)>,
    /// The command that is waiting for a pause to end.
    paused: Option<Paused>,
    /// Deadline for commands waiting for the node to learn the topology.
    topology_deadline: Option<Instant>,
    protocol: Protocol,
    /// The selected database.
    database: u8,
    /// The database to restore if an unanswered `EXEC` that contains a `SELECT` has no effect.
    database_before: Option<u8>,
    reply_state: ReplyMode,
    /// The kind of port that slot maps and redirects name for this client.
    port: Port,
    is_on_cluster_port: bool,
    authenticated: bool,
    login: Option<Login>,
    closing: bool,
    transaction: Option<Transaction>,
    /// The messages of an `EXEC` that has not been queued yet.
    messages: Vec<(usize, Message)>,
    /// The `MONITOR` lines of that `EXEC`.
    seen: Vec<MonitorLine>,
    watched: Watched,
    /// The node-wide memory reserved for `transaction` and `watched`.
    share: Reservation,
    cluster_state: ClusterState,
    subscribed: Subscribed,
    caching: Caching,
    /// The groups that this connection has written to, in a sharded store.
    written: BTreeSet<GroupId>,
    // Invariant: in `written`.
    last_written: Option<GroupId>,
    description: Description,
    account: Accounting,
    output: BytesMut,
    /// Estimated reply size: a decaying maximum of recent replies. Never 0.
    reply_bytes: usize,
    /// Size above which a reply is replaced by an error.
    reply_bytes_max: usize,
}

impl Connection {
    /// Creates a newly accepted connection. `client` is its session id, which must never have been
    /// used before. `authenticated` is whether it may run commands without `AUTH`.
    pub fn new(id: u64, client: ClientId, authenticated: bool, limits: ConnectionLimits) -> Self {
        Self {
            id,
            client,
            limits,
            sequence: Sequence::default(),
            traffic: InFlight::default(),
            logged_reads: LoggedReads::default(),
            queue: VecDeque::new(),
            weight: 0,
            next_ticket: 0,
            held: None,
            paused: None,
            topology_deadline: None,
            protocol: Protocol::Resp2,
            database: 0,
            database_before: None,
            reply_state: ReplyMode::default(),
            port: Port::default(),
            is_on_cluster_port: false,
            authenticated,
            login: None,
            closing: false,
            transaction: None,
            messages: Vec::new(),
            seen: Vec::new(),
            watched: Watched::default(),
            share: Reservation::new(QueueBudget::new(usize::MAX)),
            cluster_state: ClusterState::default(),
            subscribed: Subscribed::default(),
            caching: Caching::default(),
            written: BTreeSet::new(),
            last_written: None,
            description: Description { protocol: 2, queued: -1, ..Description::default() },
            account: Accounting::default(),
            output: BytesMut::new(),
            reply_bytes: REPLY_BYTES_FIRST,
            reply_bytes_max: usize::MAX,
        }
    }

    /// Charges queued transactions and watched keys to `budget`, which is shared with other
    /// connections.
    #[must_use]
    pub fn with_budget(self, budget: QueueBudget) -> Self {
        Self { share: Reservation::new(budget), ..self }
    }

    /// Sets the kind of port on which the connection was accepted.
    #[must_use]
    pub fn at(self, port: Port) -> Self {
        Self { port, ..self }
    }

    /// Limits the replies that the connection assembles from parts to `bytes_max`; a larger one
    /// becomes an error. The driver enforces the limit for all other replies.
    #[must_use]
    pub fn with_reply_max(self, bytes_max: usize) -> Self {
        Self { reply_bytes_max: bytes_max, ..self }
    }

    /// Returns the connection's id on its node, as reported by `CLIENT ID`.
    pub fn id(&self) -> u64 {
        self.id
    }

    /// Returns the client id under which the connection writes.
    pub fn client(&self) -> ClientId {
        self.client
    }

    /// Returns whether [`Connection::command`] may be called. If not, stop reading the socket to
    /// apply backpressure.
    ///
    /// It returns `false` while a command is held back or blocked, the pipeline is full, the
    /// connection is closing, or an unanswered command affects later ones: a `WATCH`, a request for
    /// the ACL users, or an `EXEC` that contains `CLIENT REPLY` or `SELECT`.
    pub fn accepts(&self) -> bool {
        let watching = match self.queue.back().map(|item| &item.state) {
            Some(CommandState::Watching(_) | CommandState::Users(..)) => true,
            Some(CommandState::Gathering(parts)) => parts.watched().is_some(),
            _ => false,
        };
        let has_room = self.weight < self.limits.pipeline as u64
            && self.queue.len() < (REPLY_BUDGET_BYTES / self.reply_bytes).max(1);
        let watching = watching || self.is_blocked();
        let is_undecided = self.reply_state.is_open() || self.database_before.is_some();
        !self.closing && self.held.is_none() && !watching && !is_undecided && has_room
    }

    /// Returns whether the client is authenticated, and so exempt from the limits for
    /// unauthenticated clients.
    pub fn is_authenticated(&self) -> bool {
        self.authenticated
    }

    /// Returns whether the socket should be closed once [`Connection::output`] has been written.
    pub fn is_finished(&self) -> bool {
        self.closing && self.queue.is_empty()
    }

    /// Returns whether every accepted command is either answered or blocked with no attempt in
    /// flight.
    pub fn is_idle(&self) -> bool {
        let only_waits = |item: &Item| matches!(&item.state, CommandState::Blocked(blocked) if blocked.only_waits());
        self.queue.iter().all(only_waits) && self.held.is_none()
    }

    /// Returns whether the client has an open `MULTI` or `WATCH`, which it would have to redo on
    /// another connection.
    pub fn is_in_transaction(&self) -> bool {
        self.transaction.is_some() || !self.watched.is_empty()
    }

    /// Returns the bytes to write to the socket. The caller removes what it has written.
    pub fn output(&mut self) -> &mut BytesMut {
        &mut self.output
    }

    /// Accepts a command, and appends the resulting requests to `requests`.
    ///
    /// # Panics
    /// Panics unless [`Connection::accepts`] returns `true`.
    pub fn command(
        &mut self,
        args: &[Bytes],
        host: &(impl AsHost + ?Sized),
        requests: &mut Vec<Request>,
    ) {
        let host = host.as_host();
        assert!(self.accepts(), "a command was given to a connection that accepts none");
        if args.is_empty() {
            return;
        }
        match self.pause_for(args, host) {
            Some(paused) => self.pause(paused, host, requests),
            None => self.take(args, host, requests),
        }
    }

    /// Executes a command, or queues it behind earlier ones.
    fn take(&mut self, args: &[Bytes], host: &dyn Host, requests: &mut Vec<Request>) {
        self.account.begin(args);
        let step = self.interpret(args, host);
        if host.is_monitored() {
            self.show(args, &step, host);
        }
        self.follow(&step, args);
        self.end_exception(args);
        if !matches!(step, Step::Hold(_)) {
            self.account.answered_here(host);
        }
        let silent = self.reply_state.ends();
        match step {
            Step::Silent => self.count_silent(host),
            Step::Reply(reply) => self.push(CommandState::Ready(reply), silent),
            Step::Turn(turn) => self.push(CommandState::Turn(turn), silent),
            Step::Map(map) => {
                let me = (host.node_id(), self.port);
                let bytes =
                    cluster::slot_map::encoded(map, &host.routing_table(), me, self.protocol);
                self.push(CommandState::Encoded(bytes), silent);
            }
            Step::Hold(held) => {
                self.held = Some((held, silent));
                self.submit_held(host, requests);
            }
        }
        self.write_out(Some(host));
    }

    /// Replies with a protocol error, and closes the connection after that reply.
    pub fn protocol_error(&mut self, line: &str) {
        let silent = self.reply_state.ends();
        self.push(CommandState::Ready(error(line)), silent);
        self.closing = true;
        self.write_out(None);
    }

    /// Handles the answer to the request with this ticket. Answers for tickets that are not
    /// outstanding are ignored.
    pub fn answer(
        &mut self,
        ticket: u64,
        answer: Answer,
        host: &(impl AsHost + ?Sized),
        requests: &mut Vec<Request>,
    ) {
        let host = host.as_host();
        if pause::is_question(ticket) {
            return self.on_pause_answer(ticket, &answer, host, requests);
        }
        // Find the item whose ticket range contains the ticket.
        let position = self.queue.partition_point(|item| item.ticket <= ticket);
        let Some(item) = position.checked_sub(1).and_then(|at| self.queue.get_mut(at)) else {
            return;
        };
        let first = item.ticket;
        // A ready item keeps its reply, so a late duplicate answer changes nothing.
        let state = std::mem::replace(&mut item.state, CommandState::Ready(Reply::Nil));
        if let CommandState::Blocked(_) = state {
            item.noted.has_waited();
        }
        let state = match state {
            state @ (CommandState::Ready(_) | CommandState::Encoded(_) | CommandState::Turn(_)) => {
                state
            }
            CommandState::Reading(reach, seq) => {
                self.traffic.read_ends(reach);
                seq.into_iter().for_each(|seq| self.sequence.answered(seq));
                self.logged_reads.learn(&answer);
                CommandState::Ready(reply_of(answer))
            }
            CommandState::Logged(reach, seq, read, to) => {
                self.traffic.write_ends(reach);
                match self.logged_reads.ends(answer) {
                    Some(answer) => {
                        self.sequence.answered(seq);
                        self.logged_reads.learn(&answer);
                        CommandState::Ready(reply_of(answer))
                    }
                    None => {
                        self.traffic.read_begins(reach);
                        requests.push(Request { ticket, to, ask: Ask::Read(read) });
                        // The sequence number stays unanswered until the read completes, so that no
                        // later write overtakes it.
                        CommandState::Reading(reach, Some(seq))
                    }
                }
            }
            CommandState::Writing(reach, seq) => {
                self.traffic.write_ends(reach);
                self.sequence.answered(seq);
                CommandState::Ready(txn::script_retry::without_retry(reply_of(answer)))
            }
            CommandState::Script(script) => {
                self.traffic.write_ends(script.reach);
                self.sequence.answered(script.seq);
                let is_last = position == self.queue.len();
                self.script_answered(*script, is_last, ticket, reply_of(answer), host, requests)
            }
            CommandState::Watching(keys) => {
                self.traffic.read_ends(OrderScope::Wide);
                CommandState::Ready(self.watch_answered(&keys, reply_of(answer)))
            }
            CommandState::Users(waiting, reach, seq) => {
                CommandState::Ready(self.on_users_answer(&waiting, (reach, seq), answer, host))
            }
            CommandState::Joint(txn) => {
                self.on_txn_answer(txn, (first, ticket - first), answer, host, requests)
            }
            CommandState::Moment(snapshot) => {
                self.on_snapshot_answer(snapshot, (first, ticket - first), answer, host, requests)
            }
            CommandState::Blocked(blocked) => {
                self.on_blocked_answer(blocked, ticket, answer, host, requests)
            }
            CommandState::Gathering(mut parts) => {
                self.part_answered(&mut parts, (ticket - first) as usize, answer, host);
                self.submit_parts(parts, first, host, requests)
            }
        };
        if let Some(item) = self.queue.get_mut(position - 1) {
            item.state = state;
            item.noted.end(&self.account);
        }
        if self.held.is_some() {
            // The held command was accepted last, so its item is not in the queue yet.
            self.submit_held(host, requests);
        }
        self.write_out(Some(host));
    }

    /// Validates a command, and either executes it locally or decides how to submit it.
    fn interpret(&mut self, args: &[Bytes], host: &dyn Host) -> Step {
        let Some(entry) = self.account.command() else { return self.reject(unknown(args)) };
        let name = entry.command();
        // The lookup resolved to the container command, so the subcommand is unknown.
        if args.len() > 1
            && !entry.subcommands.is_empty()
            && !redis::cluster::is_foreign(name, &args[1])
        {
            self.account.is_unknown();
            return self
                .reject(redis::local::unknown_subcommand(&args[1], &name.to_ascii_uppercase()));
        }
        if !entry.accepts(args.len()) {
            if name == "exec" {
                return self.abort_exec(&wrong_arity(name));
            }
            return self.reject(wrong_arity(entry.name));
        }
        self.description.last_command = entry.name;
        if !self.authenticated && !entry.is(Flag::NoAuth) {
            return self.reject(error("NOAUTH Authentication required."));
        }
        if let Some(refusal) = self.refused_while_listening(entry) {
            return self.reject(refusal);
        }
        if self.description.is_monitor && redis::monitor::is_of_keys(entry) {
            return self.reject(error("ERR Replica can't interact with the keyspace"));
        }
        if let Err(refusal) = table::check_local_limits(entry, args) {
            return self.reject(refusal);
        }
        if let Some(refusal) = self.check_acl(entry, args, host) {
            return self.reject(refusal);
        }
        if let Some(failure) = self.topology_timeout(entry, host) {
            return Step::Reply(failure);
        }
        if self.transaction.is_some() {
            if entry.is(Flag::NoMulti) {
                return self.reject(error("ERR Command not allowed inside a transaction"));
            }
            return self.in_transaction(name, args, host);
        }
        match name {
            "multi" => {
                self.transaction = Some(Transaction::default());
                self.description.queued = 0;
                Step::Reply(Reply::Ok)
            }
            "exec" => Step::Reply(error("ERR EXEC without MULTI")),
            "discard" => Step::Reply(error("ERR DISCARD without MULTI")),
            "watch" => self.route_watch(&args[1..], host),
            "unwatch" => {
                self.watched = Watched::default();
                Step::Reply(Reply::Ok)
            }
            _ if entry.is_local() => self.local(name, args, host),
            _ => match parse_bounded(self.database, args, host) {
                Ok(command) => {
                    let command = self.as_user(command);
                    self.collect_tracked_keys(std::iter::once(&command));
                    self.route_parsed(entry, command, args, host)
                }
                Err(reply) => Step::Reply(reply),
            },
        }
    }

    fn route_parsed(
        &mut self,
        entry: &Entry,
        command: Parsed,
        args: &[Bytes],
        host: &dyn Host,
    ) -> Step {
        if !entry.is(Flag::Blocking) {
            return self.route(command, host);
        }
        match commands::blocking(&table::kept_in(self.database, entry, args), host.random()) {
            Ok(Some(blocking)) => self.route_blocking(blocking, host),
            Ok(None) => self.route(command, host),
            Err(reply) => Step::Reply(reply),
        }
    }

    /// Submits the held-back command, if the commands in flight allow it.
    fn submit_held(&mut self, host: &dyn Host, requests: &mut Vec<Request>) {
        let may = match self.held.as_ref().map(|(held, _)| held) {
            None => return,
            Some(HeldCommand::Data(command @ Parsed::Read(_), _)) => {
                self.traffic.may_read(OrderScope::of(command))
                    || self.logged_reads.takes(command, &self.traffic)
            }
            Some(HeldCommand::Data(command @ Parsed::Write(_), to)) => {
                self.traffic.may_write(self.reach_in_log(command, *to))
            }
            Some(HeldCommand::Watch(..)) => self.traffic.may_read(OrderScope::Wide),
            Some(HeldCommand::Users(_)) => self.traffic.is_idle(),
            Some(HeldCommand::Joint(_)) => self.traffic.may_write(OrderScope::Wide),
            Some(HeldCommand::Parts(parts)) if parts.is_write() => {
                self.traffic.may_write(OrderScope::Wide)
            }
            Some(HeldCommand::Parts(_) | HeldCommand::Moment(_)) => {
                self.traffic.may_read(OrderScope::Wide)
            }
            Some(HeldCommand::Exec(_, Target::Group(_))) => {
                self.traffic.may_write(OrderScope::Chain)
            }
            Some(HeldCommand::Exec(..) | HeldCommand::Blocking(_) | HeldCommand::Wait(_)) => {
                self.traffic.is_idle()
            }
        };
        if !may {
            return;
        }
        let Some((held, silent)) = self.held.take() else { return };
        self.track_reads(host);
        let (state, to, ask) = match held {
            HeldCommand::Data(command, to) => {
                let reach = match &command {
                    Parsed::Read(_) if self.traffic.may_read(OrderScope::of(&command)) => {
                        OrderScope::of(&command)
                    }
                    _ => self.reach_in_log(&command, to),
                };
                match command {
                    Parsed::Read(read) if !self.traffic.may_read(reach) => {
                        let write = pipeline::logged_reads::as_write(read.clone());
                        match self.number_in_order(&write, reach, to, host) {
                            Ok(write) => {
                                self.logged_reads.begins();
                                (
                                    CommandState::Logged(reach, write.seq, read, to),
                                    to,
                                    Ask::Write(write),
                                )
                            }
                            Err(refusal) => return self.push(CommandState::Ready(refusal), silent),
                        }
                    }
                    Parsed::Read(read) => {
                        self.traffic.read_begins(reach);
                        (CommandState::Reading(reach, None), to, Ask::Read(read))
                    }
                    Parsed::Write(write) => match self.number_in_order(&write, reach, to, host) {
                        Ok(numbered) if Script::may_need_retry(&write, to) => {
                            let script = Script { write, reach, seq: numbered.seq };
                            (CommandState::Script(Box::new(script)), to, Ask::Write(numbered))
                        }
                        Ok(write) => {
                            (CommandState::Writing(reach, write.seq), to, Ask::Write(write))
                        }
                        Err(refusal) => return self.push(CommandState::Ready(refusal), silent),
                    },
                }
            }
            HeldCommand::Watch(keys, to) => {
                self.traffic.read_begins(OrderScope::Wide);
                let read = Read::Versions { keys: keys.clone() };
                (CommandState::Watching(keys), to, Ask::Read(read))
            }
            HeldCommand::Users(about) => match self.submit_users(about, host) {
                Ok(submitted) => submitted,
                Err(refusal) => return self.push(CommandState::Ready(refusal), silent),
            },
            HeldCommand::Exec(commands, to) => {
                let write = scripts::exec(self.watched.take(), commands);
                if Script::may_need_retry(&write, to) {
                    let state =
                        self.begin_txn(Box::new(CrossGroupTxn::of_write(write)), host, requests);
                    return self.push_with(state, (TICKETS, TICKETS), silent);
                }
                let reach = match to {
                    Target::Group(_) => OrderScope::Chain,
                    _ => OrderScope::Wide,
                };
                match self.number_in_order(&write, reach, to, host) {
                    Ok(write) => (CommandState::Writing(reach, write.seq), to, Ask::Write(write)),
                    Err(refusal) => return self.push(CommandState::Ready(refusal), silent),
                }
            }
            HeldCommand::Parts(parts) => {
                if parts.is_write() {
                    // The connection has nothing else in flight, so the parts have no predecessors.
                    self.traffic.write_begins(OrderScope::Wide, Seq(0));
                } else {
                    self.traffic.read_begins(OrderScope::Wide);
                }
                let tickets = parts.len().max(1) as u64;
                let state = self.submit_parts(parts, self.next_ticket, host, requests);
                return self.push_with(state, (tickets, tickets), silent);
            }
            HeldCommand::Moment(snapshot) => {
                self.traffic.read_begins(OrderScope::Wide);
                let weight = snapshot.len() as u64;
                let state = self.start_snapshot_round(snapshot, self.next_ticket, requests);
                return self.push_with(state, (TICKETS, weight), silent);
            }
            HeldCommand::Joint(txn) => {
                let state = self.begin_txn(txn, host, requests);
                return self.push_with(state, (TICKETS, TICKETS), silent);
            }
            HeldCommand::Blocking(blocked) => {
                let (state, tickets) = self.begin_blocking(blocked, host, requests);
                return self.push_with(state, (tickets, tickets), silent);
            }
            HeldCommand::Wait(replicas) => {
                return self.push(CommandState::Ready(Reply::Integer(replicas)), silent);
            }
        };
        requests.push(Request { ticket: self.next_ticket, to, ask });
        self.push(state, silent);
    }

    fn push(&mut self, state: CommandState, silent: bool) {
        self.push_with(state, (1, 1), silent);
    }

    /// Queues a command that takes `tickets` tickets and `weight` of the pipeline limit.
    fn push_with(&mut self, state: CommandState, (tickets, weight): (u64, u64), silent: bool) {
        let ticket = self.next_ticket;
        self.next_ticket += tickets;
        self.weight += weight;
        let noted = self.account.take();
        let messages = std::mem::take(&mut self.messages);
        let (protocol, seen) = (self.protocol, std::mem::take(&mut self.seen));
        let read = std::mem::take(&mut self.caching.keys);
        let item = Item { ticket, weight, state, protocol, silent, noted, messages, seen, read };
        self.queue.push_back(item);
    }

    /// Encodes the ready replies at the front of the queue, and reports their commands to the node.
    fn write_out(&mut self, host: Option<&dyn Host>) {
        self.release_memory();
        loop {
            host.into_iter().for_each(|host| self.run_deferred(host));
            let Some(Item { state, protocol, silent, .. }) = self.queue.front() else { return };
            let before = self.output.len();
            // An `EXEC` that contains `CLIENT REPLY` or `SELECT` is always the last accepted
            // command.
            let is_last = self.held.is_none() && self.queue.len() == 1;
            if let CommandState::Ready(reply) = state
                && is_last
                && let Some(before) = self.database_before.take()
                && !matches!(reply, Reply::Array(_))
            {
                (self.database, self.description.database) = (before, before);
            }
            match state {
                CommandState::Ready(reply) if is_last && self.reply_state.is_open() => {
                    self.reply_state.exec_ends(reply, *protocol, &mut self.output);
                }
                CommandState::Ready(_) | CommandState::Encoded(_) if *silent => {}
                CommandState::Ready(reply) => {
                    pipeline::encode::reply(reply, *protocol, &mut self.output)
                }
                CommandState::Encoded(bytes) => self.output.extend_from_slice(bytes),
                _ => return,
            }
            let bytes = (self.output.len() - before).min(REPLY_BUDGET_BYTES);
            self.reply_bytes = bytes.max(self.reply_bytes / 8 * 7).max(1);
            let Some(item) = self.queue.pop_front() else { return };
            self.weight -= item.weight;
            if let Some(host) = host {
                self.invalidate_if_stale(&item, host);
                self.count(&item, host);
                self.show_exec(&item, host);
            }
        }
    }

    /// Rejects an invalid command. Inside `MULTI`, this also makes `EXEC` fail.
    fn reject(&mut self, reply: Reply) -> Step {
        self.account.reject();
        if let Some(transaction) = &mut self.transaction {
            if self.account.command().is_some_and(|entry| entry.name == "exec") {
                return self.abort_exec(&reply);
            }
            transaction.spoil();
        }
        Step::Reply(reply)
    }
}

/// The result of interpreting a command.
pub(crate) enum Step {
    Reply(Reply),
    /// No reply, as for `CLIENT REPLY OFF` and `SKIP`.
    Silent,
    /// An action to run once all earlier commands are answered.
    Turn(DeferredAction),
    /// A slot map reply, served from the cache.
    Map(Map),
    Hold(HeldCommand),
}

/// Parses a data command, and validates the lengths of its keys.
fn parse_bounded(database: u8, args: &[Bytes], host: &dyn Host) -> Result<Parsed, Reply> {
    parse_by(host.random(), database, args, host)
}

/// Like `parse_bounded`, with an explicit random number for commands such as `SPOP`.
fn parse_by(choice: u64, database: u8, args: &[Bytes], host: &dyn Host) -> Result<Parsed, Reply> {
    Ok(parse_in(database, args, choice)?.by_limits(|| form_limits(host)))
}

/// Returns the node's settings that `OBJECT ENCODING` depends on.
fn form_limits(host: &dyn Host) -> FormLimits {
    let FormLimits { hash, sorted_set, integers } = FormLimits::default();
    let number = |name: &'static str, unset: u64| {
        let found = host.config_get(&[Bytes::from_static(name.as_bytes())]);
        found.first().and_then(|(_, value)| value.parse().ok()).unwrap_or(unset)
    };
    FormLimits {
        hash: (
            number("hash-max-listpack-entries", hash.0),
            number("hash-max-listpack-value", hash.1),
        ),
        sorted_set: (
            number("zset-max-listpack-entries", sorted_set.0),
            number("zset-max-listpack-value", sorted_set.1),
        ),
        integers: number("set-max-intset-entries", integers),
    }
}

fn reply_of(answer: Answer) -> Reply {
    match answer {
        Answer::Reply(reply) => reply,
        Answer::Failed(failure) => error(failure.line()),
    }
}

fn error(line: &str) -> Reply {
    Reply::Error(Bytes::copy_from_slice(line.as_bytes()))
}

#[cfg(test)]
mod tests;
