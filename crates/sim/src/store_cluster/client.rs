//! Simulated clients. A RESP client has one connection, and waits for all replies to a call before
//! it sends the next. Native clients send requests with their own sessions.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use kontiki_commands::{Body, Proposal};
use kontiki_driver::Input;
use kontiki_resp::Reply;
use kontiki_routing::{Caller, Failure, RequestBody, Response, Target};
use kontiki_types::{GroupId, Instant, LogTime, NodeId};

use super::{Delivery, Event, GROUP, StoreCluster, StreamEvent, describe};
use crate::invariants::Violation;

/// A simulated client's id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClientId(pub u64);

/// A pipeline of one or more commands.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Call {
    commands: Vec<Vec<Bytes>>,
}

impl Call {
    /// Creates a call from one command's name and arguments.
    pub fn new(words: &[&str]) -> Self {
        Self { commands: Vec::new() }.then(words)
    }

    /// Creates a call from raw commands.
    pub fn of(commands: Vec<Vec<Bytes>>) -> Self {
        Self { commands }
    }

    /// Appends a command.
    #[must_use]
    pub fn then(mut self, words: &[&str]) -> Self {
        let args = words.iter().map(|word| Bytes::copy_from_slice(word.as_bytes()));
        self.commands.push(args.collect());
        self
    }
}

/// A completed call.
#[derive(Clone, Debug, PartialEq)]
pub struct CompletedCall {
    /// The client that made the call.
    pub client: ClientId,
    /// The node that the call was sent to.
    pub node: NodeId,
    /// The time when the call was sent.
    pub asked: Instant,
    /// The send time of each command. A pipeline may be split into several segments.
    pub sent: Vec<Instant>,
    /// The time when the last reply arrived or the connection was lost.
    pub at: Instant,
    /// The replies. Some may be missing if the connection was lost.
    pub replies: Vec<Reply>,
    /// The arrival time of each reply.
    pub times: Vec<Instant>,
    /// Whether every command got a reply.
    pub whole: bool,
}

impl CompletedCall {
    /// Returns the last reply, if all replies arrived.
    pub fn reply(&self) -> Option<&Reply> {
        self.replies.last().filter(|_| self.whole)
    }

    /// Returns whether the last command's outcome is unknown, because the connection was lost or
    /// the reply is an `UNKNOWN` error.
    pub fn is_unknown(&self) -> bool {
        match self.reply() {
            None => true,
            Some(Reply::Error(line)) => line.starts_with(b"UNKNOWN"),
            Some(_) => false,
        }
    }

    /// Returns the last reply's message, if it is an error.
    pub fn error(&self) -> Option<String> {
        match self.reply()? {
            Reply::Error(line) => Some(String::from_utf8_lossy(line).into_owned()),
            _ => None,
        }
    }
}

pub(super) struct Client {
    pub(super) node: NodeId,
    pub(super) connection: Option<u64>,
    /// Incremented for each connection, to invalidate the events of earlier ones.
    pub(super) generation: u64,
    pub(super) in_flight: Option<PendingCall>,
    /// Whether the client gets its replies as [stream events](StreamEvent), instead of as calls.
    pub(super) is_stream: bool,
    /// The segments in transit. Each delivery takes the first, so that they stay in order even if
    /// a pause reorders the delivery events.
    pub(super) segments: VecDeque<Vec<Vec<Bytes>>>,
    /// The earliest delivery time in each direction, which keeps the connection FIFO.
    commands_at: Instant,
    replies_at: Instant,
}

pub(super) struct PendingCall {
    started_at: Instant,
    sent: Vec<Instant>,
    expected_replies: usize,
    replies: Vec<Reply>,
    times: Vec<Instant>,
}

/// An outstanding request of a native client, which manages its own session.
pub(super) struct Session {
    node: NodeId,
}

/// A completed native request.
#[derive(Debug)]
pub struct CompletedRequest {
    /// The ticket returned by [`StoreCluster::request`].
    pub ticket: u64,
    /// The response, or `None` if the connection was lost.
    pub answer: Option<Response>,
    /// The completion time.
    pub at: Instant,
}

impl StoreCluster {
    /// Creates a client of `node`.
    pub fn client(&mut self, node: NodeId) -> ClientId {
        let id = ClientId(self.clients.len() as u64 + 1);
        let (commands_at, replies_at) = (Instant(0), Instant(0));
        let (connection, in_flight) = (None, None);
        let client = Client {
            node,
            connection,
            generation: 0,
            in_flight,
            is_stream: false,
            segments: VecDeque::new(),
            commands_at,
            replies_at,
        };
        self.clients.insert(id, client);
        id
    }

    /// Reconnects the client to `node`. Its outstanding call ends without further replies.
    pub fn reconnect(&mut self, client: ClientId, node: NodeId) {
        if let Some(state) = self.clients.get_mut(&client) {
            let (old, connection) =
                (std::mem::replace(&mut state.node, node), state.connection.take());
            if let Some(connection) = connection {
                self.connections.remove(&(old, connection));
                self.with_node(old, |node| node.disconnect(connection));
            }
        }
        self.connection_lost(client);
    }

    /// Returns whether the client has no call in flight.
    pub fn is_idle(&self, client: ClientId) -> bool {
        self.clients.get(&client).is_some_and(|client| client.in_flight.is_none())
    }

    /// Sends a call, connecting first if necessary. Returns `false` if the client has a call in
    /// flight or its node is down.
    pub fn call(&mut self, client: ClientId, call: &Call) -> bool {
        let Some(state) = self.clients.get(&client) else { return false };
        if state.in_flight.is_some() || !self.is_running(state.node) {
            return false;
        }
        let node = state.node;
        if state.connection.or_else(|| self.connect(client, node)).is_none() {
            return false;
        }
        let now = self.now;
        let Some(state) = self.clients.get_mut(&client) else { return false };
        let expected_replies = call.commands.len();
        state.in_flight = Some(PendingCall {
            started_at: now,
            sent: vec![now; expected_replies],
            expected_replies,
            replies: Vec::new(),
            times: Vec::new(),
        });
        let commands = call.commands.clone();
        let mut arrives_at = self.arrival_at(node);
        if commands.len() == 1 || self.random.chance(500) {
            self.send_segment(client, commands, arrives_at);
            return true;
        }
        // Send each command in its own segment.
        let mut sent = Vec::new();
        let first_at = arrives_at;
        for command in commands {
            self.send_segment(client, vec![command], arrives_at);
            sent.push(now + arrives_at.since(first_at));
            arrives_at = arrives_at + self.random.time(Duration::from_micros(1), SEGMENT_MAX);
        }
        if let Some(PendingCall { sent: times, .. }) =
            self.clients.get_mut(&client).and_then(|state| state.in_flight.as_mut())
        {
            *times = sent;
        }
        true
    }

    /// Drains the completed calls.
    pub fn take_completed(&mut self) -> Vec<CompletedCall> {
        std::mem::take(&mut self.completed_calls)
    }

    /// Draws the time at which a client's message arrives at a node.
    pub(super) fn arrival_at(&mut self, node: NodeId) -> Instant {
        self.client_reachable_at(node) + self.random.time(CLIENT_MIN, CLIENT_MAX)
    }

    pub(super) fn send_segment(
        &mut self,
        client: ClientId,
        commands: Vec<Vec<Bytes>>,
        at: Instant,
    ) {
        let Some(state) = self.clients.get_mut(&client) else { return };
        let Some(connection) = state.connection else { return };
        state.segments.push_back(commands);
        let delivery = Delivery::Commands { node: state.node, connection };
        self.schedule.add(at, Event::Client { client, generation: state.generation, delivery });
    }

    pub(super) fn connect(&mut self, client: ClientId, node: NodeId) -> Option<u64> {
        let mut connection = None;
        self.with_node(node, |node| connection = node.connect());
        let connection = connection?;
        self.connections.insert((node, connection), client);
        let state = self.clients.get_mut(&client)?;
        state.connection = Some(connection);
        state.generation += 1;
        (state.commands_at, state.replies_at) = (Instant(0), Instant(0));
        Some(connection)
    }

    /// Returns the time until which a client's commands are delayed, because `node` is paused or
    /// earlier commands are queued.
    pub(super) fn delayed_until(
        &mut self,
        client: ClientId,
        generation: u64,
        node: NodeId,
    ) -> Option<Instant> {
        let pause_end = self.pause_end(node);
        let state = self.clients.get_mut(&client).filter(|state| state.generation == generation)?;
        state.commands_at = state.commands_at.max(pause_end.unwrap_or(self.now));
        (state.commands_at > self.now).then_some(state.commands_at)
    }

    pub(super) fn on_client_event(&mut self, client: ClientId, generation: u64, arrives: Delivery) {
        let Some(state) =
            self.clients.get_mut(&client).filter(|state| state.generation == generation)
        else {
            return;
        };
        match arrives {
            Delivery::Commands { node, connection } => {
                if state.connection != Some(connection) {
                    return;
                }
                let Some(commands) = state.segments.pop_front() else { return };
                for args in &commands {
                    self.log_trace(|| {
                        format!("c{}->n{node} {}", client.0, describe::command(args))
                    });
                }
                let order = (self.pipeline_order, self.probes_eagerly);
                self.with_node(node, |node| node.commands(connection, commands, order));
            }
            Delivery::Closed => self.connection_lost(client),
            Delivery::Reply(reply) if state.is_stream => {
                self.stream_events.push((client, self.now, StreamEvent::Reply(reply)));
            }
            Delivery::Reply(reply) => {
                let Some(in_flight) = &mut state.in_flight else { return };
                in_flight.replies.push(reply);
                in_flight.times.push(self.now);
                if in_flight.replies.len() == in_flight.expected_replies {
                    self.complete_call(client, true);
                }
            }
        }
    }

    pub(super) fn send_reply(&mut self, node: NodeId, client: ClientId, reply: Reply) {
        self.log_trace(|| format!("n{node}->c{} {}", client.0, describe::reply(&reply)));
        // Only a native client can send one write twice at a time.
        if matches!(&reply, Reply::Error(line) if *line == Failure::Superseded.line()) {
            let message = format!("node {node} replies {reply:?}");
            self.check(Err(Violation::new("A connection's write is not superseded", message)));
        }
        self.deliver(node, client, Delivery::Reply(reply));
    }

    /// Handles a connection that a node has closed. Its earlier replies still arrive.
    pub(super) fn on_closed(&mut self, node: NodeId, connection: u64) {
        if let Some(client) = self.connections.remove(&(node, connection)) {
            self.log_trace(|| format!("n{node} disconnected c{}", client.0));
            self.deliver(node, client, Delivery::Closed);
        }
    }

    fn deliver(&mut self, node: NodeId, client: ClientId, arrives: Delivery) {
        let reachable_at = self.client_reachable_at(node);
        let Some(state) = self.clients.get_mut(&client) else { return };
        let generation = state.generation;
        // A constant delay keeps the replies in order.
        let arrives_at = state.replies_at.max(reachable_at + CLIENT_MIN);
        state.replies_at = arrives_at;
        self.schedule.add(arrives_at, Event::Client { client, generation, delivery: arrives });
    }

    /// Returns the earliest time at which a node and its clients can communicate.
    fn client_reachable_at(&self, node: NodeId) -> Instant {
        let until = self.nodes.get(&node).map_or(Instant(0), |node| node.clients_cut_until);
        until.max(self.now)
    }

    /// Sends a native request, whose session the caller manages. Returns a ticket, or `None` if the
    /// node is down.
    pub fn request(&mut self, node: NodeId, body: RequestBody) -> Option<u64> {
        self.request_to(Target::Group(GROUP), node, body)
    }

    /// Sends a native request to the given target; see [`StoreCluster::request`].
    pub fn request_to(&mut self, to: Target, node: NodeId, body: RequestBody) -> Option<u64> {
        if !self.is_running(node) {
            return None;
        }
        let ticket = self.next_ticket;
        self.next_ticket += 1;
        self.sessions.insert(ticket, Session { node });
        let arrives_at = self.arrival_at(node);
        self.schedule.add(arrives_at, Event::Request { node, ticket, to, body: Box::new(body) });
        Some(ticket)
    }

    /// Abandons a native request.
    pub fn abandon(&mut self, ticket: u64) {
        self.sessions.remove(&ticket);
    }

    /// Drains the completed native requests.
    pub fn take_responses(&mut self) -> Vec<CompletedRequest> {
        std::mem::take(&mut self.completed_requests)
    }

    /// Returns the log time that a running node reports to clients.
    pub fn log_time_of(&self, node: NodeId) -> Option<LogTime> {
        let log_time = self.nodes.get(&node)?.running.as_ref()?.core().latest_log_time();
        // Like a real node, fall back to the wall clock until there is a log time.
        Some(if log_time == LogTime(0) { self.clocks(node).1 } else { log_time })
    }

    /// Routes a request as a native client would: by slot, or to the only group.
    pub fn target_of(&self, body: &RequestBody) -> Target {
        if self.config.shards == 0 && self.ownership.configuration().is_none() {
            return Target::Group(GROUP);
        }
        let slot = match body {
            RequestBody::Read(read) => read.slot(),
            RequestBody::Write(write) => {
                match Proposal::decode(&write.proposal).map(|proposal| proposal.body) {
                    Ok(Body::Write(request)) => Some(request.slot),
                    _ => None,
                }
            }
        };
        Target::Slot(slot.unwrap_or_default())
    }

    /// Returns the log time of `group` at a node; see [`StoreCluster::log_time_of`].
    pub fn log_time_in(&self, group: GroupId, node: NodeId) -> Option<LogTime> {
        let log_time = self.nodes.get(&node)?.running.as_ref()?.core().log_time(group);
        // Like a real node, fall back to the wall clock until there is a log time.
        Some(if log_time == LogTime(0) { self.clocks(node).1 } else { log_time })
    }

    pub(super) fn on_request(&mut self, node: NodeId, ticket: u64, to: Target, body: RequestBody) {
        if !self.sessions.contains_key(&ticket) {
            return;
        }
        if let Some(at) = self.pause_end(node) {
            let body = Box::new(body);
            return self.schedule.add(at, Event::Request { node, ticket, to, body });
        }
        let caller = Caller { connection: 0, ticket };
        self.input(node, Input::Ask { to, caller, body });
    }

    pub(super) fn send_response(&mut self, node: NodeId, ticket: u64, answer: Response) {
        let arrives_at = self.client_reachable_at(node) + CLIENT_MIN;
        self.schedule.add(arrives_at, Event::Response { ticket, answer: Some(answer) });
    }

    pub(super) fn on_response(&mut self, ticket: u64, answer: Option<Response>) {
        if self.sessions.remove(&ticket).is_some() {
            self.completed_requests.push(CompletedRequest { ticket, answer, at: self.now });
        }
    }

    /// Fails the outstanding native requests of a node that went down.
    pub(super) fn fail_sessions(&mut self, node: NodeId) {
        self.calls.retain(|_, (at, result)| *at != node || result.is_some());
        let lost = self.sessions.iter().filter(|(_, session)| session.node == node);
        for ticket in lost.map(|(&ticket, _)| ticket).collect::<Vec<_>>() {
            self.schedule.add(self.now + CLIENT_MIN, Event::Response { ticket, answer: None });
        }
    }

    pub(super) fn connection_lost(&mut self, client: ClientId) {
        if let Some(state) = self.clients.get_mut(&client) {
            if state.connection.take().is_some() && state.is_stream {
                self.stream_events.push((client, self.now, StreamEvent::Closed));
            }
            state.segments.clear();
            // Discard the replies still in flight.
            state.generation += 1;
        }
        self.complete_call(client, false);
    }

    fn complete_call(&mut self, client: ClientId, whole: bool) {
        let Some(state) = self.clients.get_mut(&client) else { return };
        let Some(PendingCall { started_at: asked, sent, replies, times, .. }) =
            state.in_flight.take()
        else {
            return;
        };
        let node = state.node;
        self.completed_calls.push(CompletedCall {
            client,
            node,
            asked,
            sent,
            at: self.now,
            replies,
            times,
            whole,
        });
    }
}

/// The maximum gap between the segments of a pipeline.
const SEGMENT_MAX: Duration = Duration::from_millis(3);
const CLIENT_MIN: Duration = Duration::from_micros(20);
const CLIENT_MAX: Duration = Duration::from_micros(200);
