//! The Redis connections of a simulated node.

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};
use kontiki_driver::{ClientAction, Input};
use kontiki_resp::{ReplyParse, ReplyParser};
use kontiki_routing::{Request, Response};
use kontiki_session::host::PipelineOrder;
use kontiki_session::{Connection, ConnectionLimits};
use kontiki_types::{ClientId, Instant};

use super::{NodeOutput, Running, Step};

/// A client connection, and the commands that it has not accepted yet.
pub(super) struct ClientConnection {
    connection: Connection,
    queued_commands: VecDeque<Vec<Bytes>>,
    /// The deadline of a blocked command.
    pub(super) blocked_until: Option<Instant>,
    parser: ReplyParser,
    output: BytesMut,
}

impl Running {
    /// Accepts a client connection and returns its id, unless the node is draining.
    pub(in crate::store_cluster) fn connect(&mut self) -> Option<u64> {
        let client = (!self.is_draining()).then_some(self.new_client())?;
        let id = client.connection;
        let connection = ClientConnection {
            connection: Connection::new(id, client, true, ConnectionLimits::default()),
            queued_commands: VecDeque::new(),
            blocked_until: None,
            parser: ReplyParser::default(),
            output: BytesMut::new(),
        };
        self.connections.insert(id, connection);
        Some(id)
    }

    pub(super) fn new_client(&mut self) -> ClientId {
        self.last_connection += 1;
        let me = self.core().me();
        ClientId { incarnation: me.incarnation, boot: me.boot, connection: self.last_connection }
    }

    /// Closes a client connection. Its outstanding requests continue.
    pub(in crate::store_cluster) fn disconnect(&mut self, id: u64) {
        let Some(mut closed) = self.connections.remove(&id) else { return };
        let mut requests = Vec::new();
        closed.connection.cancel_blocking(&mut requests);
        self.submit_requests(id, requests);
        self.host.clients.remove_connection(id, &mut |action| self.host.act(action));
        self.outputs.push(NodeOutput::Closed(id));
        if self.is_draining() && self.connections.is_empty() {
            self.input(Input::Drained);
        }
        self.run_client_actions();
    }

    /// Receives the commands of one TCP segment.
    pub(in crate::store_cluster) fn commands(
        &mut self,
        id: u64,
        commands: Vec<Vec<Bytes>>,
        (order, probes_eagerly): (PipelineOrder, bool),
    ) {
        if let Some(open) = self.connections.get_mut(&id) {
            open.connection.set_eager_probes(probes_eagerly);
            open.queued_commands.extend(commands);
        }
        self.host.published.pipeline_order = order;
        self.serve(id, None);
    }

    /// Applies `action` to the id of each open connection.
    pub(super) fn for_each_connection(&mut self, action: fn(&mut Self, u64)) {
        let ids: Vec<u64> = self.connections.keys().copied().collect();
        ids.into_iter().for_each(|id| action(self, id));
    }

    /// Drives a connection: delivers `answer`, if any, then feeds it the client's queued commands
    /// and sends the replies.
    pub(super) fn serve(&mut self, id: u64, answer: Option<(u64, Response)>) {
        let Some(open) = self.connections.get_mut(&id) else { return };
        let (connection, host, mut requests) = (&mut open.connection, &self.host, Vec::new());
        if let Some((ticket, answer)) = answer {
            connection.answer(ticket, answer, host, &mut requests);
        }
        connection.tick(host, &mut requests);
        while connection.accepts()
            && let Some(args) = open.queued_commands.pop_front()
        {
            if !open.queued_commands.is_empty() {
                connection.cork();
            }
            connection.command(&args, host, &mut requests);
            if open.queued_commands.is_empty() || !connection.accepts() {
                connection.uncork(host, &mut requests);
            }
        }
        if connection.release_output(host) {
            open.output.extend_from_slice(&connection.output().split());
        }
        while let ReplyParse::Reply(reply) = open.parser.parse(&mut open.output) {
            self.outputs.push(NodeOutput::Reply { connection: id, reply });
        }
        let until = connection.deadline();
        if std::mem::replace(&mut open.blocked_until, until) != until
            && let Some(at) = until
        {
            self.outputs.push(NodeOutput::Timer(at, Step::Waited(id, at)));
        }
        let is_idle = connection.is_idle() && !connection.is_in_transaction();
        self.submit_requests(id, requests);
        self.run_client_actions();
        if is_idle && self.is_draining() {
            self.disconnect(id);
        }
    }

    fn submit_requests(&mut self, connection: u64, requests: Vec<Request>) {
        if !requests.is_empty() {
            self.input(Input::Requests { connection, requests });
        }
    }

    /// Executes the queued actions, and passes changed metadata to the driver.
    pub(super) fn run_client_actions(&mut self) {
        if self.host.published.has_new_metadata.take() {
            let view = self.host.published.metadata.borrow().clone();
            self.input(Input::Metadata(Box::new(view)));
        }
        // Queue all pushes first, as a real node does, so that none overtakes another.
        let mut woken = Vec::new();
        for action in self.host.published.actions.take() {
            match action {
                ClientAction::Push(pushes) => {
                    for (id, push) in pushes {
                        if let Some(open) = self.connections.get_mut(&id) {
                            open.connection.write_push(&push);
                            woken.push(id);
                        }
                    }
                }
                ClientAction::Close(ids) => ids.into_iter().for_each(|id| self.disconnect(id)),
                ClientAction::Wake(ids) => woken.extend(ids),
                ClientAction::PollView => self.input(Input::PollView),
                ClientAction::Broadcast(message, skipped) => {
                    (self.published_messages, self.message_counts) =
                        (self.published_messages + 1, None);
                    self.input(Input::Publish(message, skipped));
                }
                _ => {}
            }
        }
        woken.dedup();
        woken.into_iter().for_each(|id| self.serve(id, None));
    }
}
