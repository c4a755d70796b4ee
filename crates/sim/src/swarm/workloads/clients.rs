//! The clients of the string workload.
//!
//! RESP clients send commands, pipelines and transactions over a connection. Native clients keep
//! their own session, and retry a write with the same request id until they learn its outcome.
//!
//! Keys are grouped into families by hash tag (`{r0}x`). No command spans two families, so each
//! family can be checked separately.

use std::time::Duration;

use bytes::Bytes;
use kontiki_commands::command::{Parsed, parse};
use kontiki_commands::{Proposal, WriteRequest};
use kontiki_resp::Reply;
use kontiki_routing::{Failure, RETENTION_MILLIS, RequestBody, Response, SessionWrite};
use kontiki_types::{ClientId as Session, Incarnation, Instant, LogTime, NodeId, Seq};
use kontiki_values::Reply as StoreReply;

use super::strings::StringWorkload;
use crate::history::{Operation, Outcome, Request};
use crate::invariants::{Checked, Violation};
use crate::random::Random;
use crate::store_cluster::{Call, ClientId, CompletedCall, CompletedRequest};
use crate::swarm::{Alarm, Swarm};

/// A RESP or native client.
pub(crate) struct Client {
    random: Random,
    kind: Kind,
    node: NodeId,
    /// Incremented for each timer, to invalidate earlier ones.
    generation: u64,
    in_flight: Option<PendingCall>,
    /// The number of calls left before the next pause.
    burst: u64,
    /// Whether the client is read-heavy, and so keeps going while writers are blocked.
    is_read_heavy: bool,
}

enum Kind {
    Connection(ClientId),
    Session(SessionState),
}

struct SessionState {
    id: Session,
    next: u64,
    /// The deadline of the request in flight.
    deadline: Instant,
    request: Option<NativeRequest>,
    ticket: u64,
}

/// A native client's request, kept for retries.
#[derive(Clone)]
enum NativeRequest {
    Read(Vec<Bytes>),
    Write(SessionWrite),
}

struct PendingCall {
    requests: Vec<Request>,
    /// The number of replies (to `MULTI` and the queued commands) that precede the result of a
    /// final transaction.
    extra: usize,
    sent_at: Instant,
}

/// The range of think times within a burst.
const THINK: (Duration, Duration) = (Duration::from_micros(200), Duration::from_millis(25));
/// The range of pauses between bursts.
const PAUSE: (Duration, Duration) = (Duration::from_millis(300), Duration::from_millis(5600));
/// The range of reply timeouts, after which a RESP client reconnects to a random node.
const TIMEOUT: (Duration, Duration) = (Duration::from_millis(400), Duration::from_millis(4000));
/// The total time for which a native client retries a request.
const SESSION_TIMEOUT: Duration = Duration::from_secs(7);
/// A native client's timeout for one attempt at one node.
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(900);
const BURST_MAX: u64 = 9;

/// Draws a think time from `range`. Unless `is_steady`, some calls end a burst, and a pause follows.
/// Requests between faults cost as much as those during one, but rarely find a bug.
pub(super) fn think_time(
    random: &mut Random,
    range: (Duration, Duration),
    is_steady: bool,
) -> Duration {
    let (low, high) = if !is_steady && random.chance(350) { PAUSE } else { range };
    random.time(low, high)
}

impl Swarm {
    pub(crate) fn make_clients(&mut self) {
        let (connections, sessions) = self.plan.clients;
        let nodes = self.cluster.node_ids();
        let mut random = Random::new(self.plan.seed);
        for index in 0..connections + sessions {
            let mut random = random.fork();
            let node = nodes[index % nodes.len()];
            let reads = random.chance(self.plan.read_mix.0);
            let kind = if index < connections {
                Kind::Connection(self.cluster.client(node))
            } else {
                let id = Session {
                    incarnation: Incarnation(random.number()),
                    boot: 0,
                    connection: index as u64,
                };
                let give_up = Instant(0);
                Kind::Session(SessionState {
                    id,
                    next: 1,
                    deadline: give_up,
                    request: None,
                    ticket: 0,
                })
            };
            self.clients.push(Client {
                random,
                kind,
                node,
                generation: 0,
                in_flight: None,
                burst: 1,
                is_read_heavy: reads,
            });
            self.schedule_next_call(index);
        }
    }

    /// Returns whether no workload has a call in flight.
    pub(crate) fn all_clients_idle(&self) -> bool {
        self.clients.iter().all(|client| client.in_flight.is_none())
            && self.queue_clients_idle()
            && self.bank_clients_idle()
            && self.collection_clients_idle()
    }

    /// Starts a burst on most idle clients, so that requests coincide with a fault.
    pub(crate) fn wake_clients(&mut self) {
        for index in 0..self.clients.len() {
            let client = &mut self.clients[index];
            if client.in_flight.is_none() && client.random.chance(600) {
                let max = if client.is_read_heavy { BURST_MAX * 4 } else { BURST_MAX };
                client.burst = client.random.between(2, max);
                self.schedule_next_call(index);
            }
        }
        if !self.plan.is_steady {
            self.wake_queue_clients();
            self.wake_collection_clients();
        }
    }

    /// Schedules a client's next call.
    fn schedule_next_call(&mut self, index: usize) {
        let client = &mut self.clients[index];
        client.burst = client.burst.saturating_sub(1);
        let (low, high) = if client.burst == 0 {
            client.burst = client.random.between(2, BURST_MAX);
            PAUSE
        } else {
            THINK
        };
        let wait = client.random.time(low, high);
        client.generation += 1;
        let generation = client.generation;
        self.set_alarm(self.cluster.now() + wait, Alarm::Client(index, generation));
    }

    /// Handles a client's timer: sends its next call, or times out the current one.
    pub(crate) fn client_alarm(&mut self, index: usize, generation: u64) -> Checked {
        let client = &mut self.clients[index];
        if client.generation != generation {
            return Ok(());
        }
        if client.in_flight.is_none() {
            if !self.is_serving {
                return Ok(());
            }
            self.call(index);
            return Ok(());
        }
        match &client.kind {
            Kind::Connection(id) => {
                let id = *id;
                let node = self.switch_node(index);
                self.cluster.reconnect(id, node);
                Ok(())
            }
            Kind::Session(_) => self.retry_session_request(index),
        }
    }

    fn call(&mut self, index: usize) {
        let now = self.cluster.now();
        let client = &mut self.clients[index];
        let is_read = client.is_read_heavy && client.random.chance(self.plan.read_mix.1);
        match &mut client.kind {
            Kind::Connection(id) => {
                let id = *id;
                let (requests, extra) = if is_read {
                    (vec![Request::Command(StringWorkload::read(&mut client.random))], 0)
                } else {
                    self.strings.next_call(&mut client.random)
                };
                let call = to_call(&requests);
                if self.cluster.call(id, &call) {
                    client.in_flight = Some(PendingCall { requests, extra, sent_at: now });
                    let wait = client.random.time(TIMEOUT.0, TIMEOUT.1);
                    client.generation += 1;
                    let alarm = Alarm::Client(index, client.generation);
                    self.set_alarm(now + wait, alarm);
                } else {
                    // The node is down, so try another.
                    let node = self.switch_node(index);
                    self.cluster.reconnect(id, node);
                    self.clients[index].burst += 1;
                    self.schedule_next_call(index);
                }
            }
            Kind::Session(session) => {
                let command = if is_read {
                    StringWorkload::read(&mut client.random)
                } else {
                    self.strings.next_command(&mut client.random)
                };
                let log_time = self.cluster.log_time_of(client.node).unwrap_or(LogTime(0));
                session.deadline = now + SESSION_TIMEOUT;
                let body = match parse(&command, 0) {
                    Ok(Parsed::Read(_)) | Err(_) => NativeRequest::Read(command.clone()),
                    Ok(Parsed::Write(write)) => {
                        let seq = Seq(session.next);
                        session.next += 1;
                        let mut bytes = Vec::new();
                        write.encode(&mut bytes);
                        let request = WriteRequest {
                            client: session.id,
                            seq,
                            low: seq,
                            deadline: LogTime(log_time.0 + RETENTION_MILLIS),
                            precondition: None,
                            slot: write.slot().unwrap_or_default(),
                            command: bytes.into(),
                        };
                        let proposal = Proposal::write(LogTime(0), request).to_bytes();
                        NativeRequest::Write(SessionWrite { client: session.id, seq, proposal })
                    }
                };
                session.request = Some(body);
                let requests = vec![Request::Command(command)];
                client.in_flight = Some(PendingCall { requests, extra: 0, sent_at: now });
                self.send_session_request(index);
            }
        }
    }

    /// Sends a native client's request to its current node.
    fn send_session_request(&mut self, index: usize) {
        let client = &mut self.clients[index];
        let Kind::Session(session) = &mut client.kind else { return };
        let body = match &session.request {
            Some(NativeRequest::Write(write)) => Some(RequestBody::Write(write.clone())),
            Some(NativeRequest::Read(command)) => match parse(command, 0) {
                Ok(Parsed::Read(read)) => Some(RequestBody::Read(read)),
                _ => None,
            },
            None => None,
        };
        let Some(body) = body else { return };
        let ticket = self.cluster.request_to(self.cluster.target_of(&body), client.node, body);
        session.ticket = ticket.unwrap_or(0);
        client.generation += 1;
        let alarm = Alarm::Client(index, client.generation);
        let wait = if ticket.is_some() { ATTEMPT_TIMEOUT } else { ATTEMPT_TIMEOUT / 16 };
        if ticket.is_none() {
            self.switch_node(index);
        }
        self.set_alarm(self.cluster.now() + wait, alarm);
    }

    /// Retries a native client's request at a random node, or gives up at its deadline.
    fn retry_session_request(&mut self, index: usize) -> Checked {
        let node = self.switch_node(index);
        let now = self.cluster.now();
        let client = &mut self.clients[index];
        let Kind::Session(session) = &mut client.kind else { return Ok(()) };
        self.cluster.abandon(session.ticket);
        if now >= session.deadline {
            return self.finish_session_request(index, None);
        }
        client.node = node;
        self.send_session_request(index);
        Ok(())
    }

    fn finish_session_request(&mut self, index: usize, reply: Option<Reply>) -> Checked {
        let now = self.cluster.now();
        let client = &mut self.clients[index];
        let Kind::Session(session) = &mut client.kind else { return Ok(()) };
        session.request = None;
        let Some(PendingCall { requests, sent_at: call, .. }) = client.in_flight.take() else {
            return Ok(());
        };
        for request in requests {
            self.record(index, request, call, reply.clone(), now)?;
        }
        self.schedule_next_call(index);
        Ok(())
    }

    /// Handles the response to a native client's request.
    pub(crate) fn on_session_reply(&mut self, response: CompletedRequest) -> Checked {
        let matches = |client: &Client| match &client.kind {
            Kind::Session(session) => {
                client.in_flight.is_some() && session.ticket == response.ticket
            }
            Kind::Connection(_) => false,
        };
        let Some(index) = self.clients.iter().position(matches) else { return Ok(()) };
        match response.answer {
            Some(Response::Reply(reply)) => {
                self.finish_session_request(index, Some(to_resp(reply)))
            }
            Some(Response::Failed(failure @ (Failure::NumberReused | Failure::TooLarge))) => {
                let message = format!("client {index} receives {failure:?}");
                Err(Violation::new("Exactly once", message))
            }
            // A retry with the same request id will reveal the outcome.
            Some(Response::Failed(_)) | None => {
                let client = &mut self.clients[index];
                client.generation += 1;
                let alarm = Alarm::Client(index, client.generation);
                let wait = client.random.time(THINK.0, THINK.1 * 2);
                self.set_alarm(self.cluster.now() + wait, alarm);
                Ok(())
            }
        }
    }

    /// Handles a RESP client's completed call, and records each of its requests.
    pub(crate) fn on_connection_reply(&mut self, completed: CompletedCall) -> Checked {
        let matches =
            |client: &Client| matches!(client.kind, Kind::Connection(id) if id == completed.client);
        let Some(index) = self.clients.iter().position(matches) else { return Ok(()) };
        let client = &mut self.clients[index];
        let Some(PendingCall { requests, extra, sent_at: call }) = client.in_flight.take() else {
            return Ok(());
        };
        self.strings.check_pipeline_order(&requests, &completed.replies)?;
        let last = requests.len() - 1;
        let (mut is_watched, mut read) = (false, None);
        for (position, request) in requests.into_iter().enumerate() {
            let position = if position == last { position + extra } else { position };
            let reply = completed.replies.get(position).cloned();
            if is_watch(&request) {
                is_watched = matches!(&reply, Some(Reply::Simple(ok)) if *ok == "OK");
                continue;
            }
            let (request, reply) = match read.take() {
                Some(read) => prepend_watched_read(request, reply, read),
                None => (request, reply),
            };
            if std::mem::take(&mut is_watched) {
                read = reply.clone().map(|value| (request.clone(), value));
            }
            let time = completed.times.get(position).copied().unwrap_or(completed.at);
            let call = completed.sent.get(position).map_or(call, |sent| call.max(*sent));
            self.record(index, request, call, reply, time)?;
        }
        if !completed.whole {
            let node = self.switch_node(index);
            if let Kind::Connection(id) = self.clients[index].kind {
                self.cluster.reconnect(id, node);
            }
        }
        self.schedule_next_call(index);
        Ok(())
    }

    /// Records an operation in the history and in the expected state.
    pub(crate) fn record(
        &mut self,
        client: usize,
        request: Request,
        call: Instant,
        reply: Option<Reply>,
        at: Instant,
    ) -> Checked {
        let outcome = Outcome::of(reply, at.0 * 1000);
        match outcome {
            Outcome::Known { .. } => self.completed += 1,
            Outcome::Refused { .. } => self.refused += 1,
            Outcome::Unknown => self.unknown += 1,
        }
        self.strings.record(&request, &outcome)?;
        let call = call.0 * 1000;
        self.history.push(Operation { client: client as u64, request, call, outcome });
        Ok(())
    }

    /// Points a client at a random node, which may be down.
    fn switch_node(&mut self, index: usize) -> NodeId {
        let nodes = self.cluster.node_ids();
        let client = &mut self.clients[index];
        let node = client.random.pick(&nodes).copied().unwrap_or(client.node);
        client.node = node;
        node
    }
}

fn is_watch(request: &Request) -> bool {
    request.commands()[0][0] == "WATCH"
}

/// Models a successful `WATCH`. The watched key still had the value that was read after `WATCH`, so
/// that read is prepended to the transaction.
fn prepend_watched_read(
    request: Request,
    reply: Option<Reply>,
    (read, value): (Request, Reply),
) -> (Request, Option<Reply>) {
    match (request, reply, read, value) {
        (
            Request::Transaction(mut commands),
            Some(Reply::Array(mut replies)),
            Request::Command(read),
            value @ (Reply::Bulk(_) | Reply::Null),
        ) => {
            commands.insert(0, read);
            replies.insert(0, value);
            (Request::Transaction(commands), Some(Reply::Array(replies)))
        }
        (request, reply, ..) => (request, reply),
    }
}

/// Converts requests to wire commands, wrapping transactions in `MULTI` and `EXEC`.
fn to_call(requests: &[Request]) -> Call {
    let mut commands = Vec::new();
    for request in requests {
        match request {
            Request::Command(command) => commands.push(command.clone()),
            Request::Transaction(inner) => {
                commands.push(vec![Bytes::from_static(b"MULTI")]);
                commands.extend(inner.iter().cloned());
                commands.push(vec![Bytes::from_static(b"EXEC")]);
            }
        }
    }
    Call::of(commands)
}

/// Converts a native reply to its RESP form.
fn to_resp(reply: StoreReply) -> Reply {
    match reply {
        StoreReply::Ok => Reply::Simple(Bytes::from_static(b"OK")),
        StoreReply::Simple(text) => Reply::Simple(Bytes::from_static(text.as_bytes())),
        StoreReply::Status(text) => Reply::Simple(text),
        StoreReply::Nil | StoreReply::NilArray => Reply::Null,
        StoreReply::Integer(number) => Reply::Integer(number),
        StoreReply::Bulk(bytes) | StoreReply::Verbatim(bytes) => Reply::Bulk(bytes),
        StoreReply::Array(parts) | StoreReply::Set(parts) => {
            Reply::Array(parts.into_iter().map(to_resp).collect())
        }
        StoreReply::Double(number) => Reply::Double(number),
        StoreReply::Boolean(value) => Reply::Integer(i64::from(value)),
        StoreReply::BigNumber(digits) | StoreReply::Decimal(digits) => Reply::Bulk(digits),
        StoreReply::Map(pairs) | StoreReply::Pairs(pairs) | StoreReply::Keyed(pairs) => {
            let parts = pairs.into_iter().flat_map(|(key, value)| [to_resp(key), to_resp(value)]);
            Reply::Array(parts.collect())
        }
        StoreReply::Error(line) => Reply::Error(line),
    }
}
