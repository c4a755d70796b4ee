//! A RESP3 connection that matches replies to requests, and gives up on a silent node.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use kontiki_resp::Reply;
use kontiki_types::{Instant, NodeId};

use crate::random::Random;
use crate::store_cluster::{ClientId, StoreCluster, StreamEvent};

/// The clients' access to the cluster during one tick.
pub(super) struct Turn<'a> {
    pub(super) cluster: &'a mut StoreCluster,
    pub(super) random: &'a mut Random,
    /// Whether the clients may start writes.
    pub(super) is_active: bool,
    events: BTreeMap<ClientId, Vec<(Instant, StreamEvent)>>,
}

impl<'a> Turn<'a> {
    pub(super) fn new(
        cluster: &'a mut StoreCluster,
        random: &'a mut Random,
        is_active: bool,
    ) -> Self {
        let mut events: BTreeMap<ClientId, Vec<_>> = BTreeMap::new();
        for (client, at, event) in cluster.take_stream_events() {
            events.entry(client).or_default().push((at, event));
        }
        Self { cluster, random, is_active, events }
    }

    /// Returns whether to start a write, which happens in `permille` of the ticks.
    pub(super) fn is_due(&mut self, permille: u64) -> bool {
        self.is_active && self.random.chance(permille)
    }

    pub(super) fn any_node(&mut self) -> Option<NodeId> {
        self.random.pick(&self.cluster.running()).copied()
    }
}

pub(super) enum LinkEvent<T> {
    /// The reply to the last command of a request.
    Reply(T, Reply),
    /// A push, with the time of its arrival.
    Push(Vec<Reply>, Instant),
    /// The end of the connection, with the requests that have no reply.
    Closed(Vec<T>),
}

/// A connection, if one is open. `T` describes a request.
pub(super) struct Link<T> {
    stream: Option<(ClientId, NodeId)>,
    /// The commands without a reply, each with its deadline. Only a request's last has its description.
    pending: VecDeque<(Option<T>, Instant)>,
    timeout: Duration,
}

impl<T> Default for Link<T> {
    fn default() -> Self {
        Self::with_timeout(Duration::from_secs(3))
    }
}

impl<T> Link<T> {
    pub(super) fn with_timeout(timeout: Duration) -> Self {
        Self { stream: None, pending: VecDeque::new(), timeout }
    }

    pub(super) fn node(&self) -> Option<NodeId> {
        self.stream.map(|(_, node)| node)
    }

    /// Returns whether no request is in flight.
    pub(super) fn is_idle(&self) -> bool {
        self.pending.is_empty()
    }

    /// Connects to `node`, and returns whether it has accepted.
    pub(super) fn connect(&mut self, turn: &mut Turn<'_>, node: Option<NodeId>) -> bool {
        self.stream = node.and_then(|node| Some((turn.cluster.open_stream(node)?, node)));
        self.write(turn, &[&["HELLO", "3"]]);
        self.stream.is_some()
    }

    /// Connects to a random node unless a connection is open, and returns whether one is.
    pub(super) fn ensure_connected(&mut self, turn: &mut Turn<'_>) -> bool {
        self.stream.is_some() || {
            let node = turn.any_node();
            self.connect(turn, node)
        }
    }

    pub(super) fn send(&mut self, turn: &mut Turn<'_>, request: T, commands: &[&[&str]]) {
        self.write(turn, commands);
        if let Some((last, _)) = self.pending.back_mut() {
            *last = Some(request);
        }
    }

    fn write(&mut self, turn: &mut Turn<'_>, commands: &[&[&str]]) {
        let Some((client, _)) = self.stream else { return };
        let deadline = turn.cluster.now() + self.timeout;
        self.pending.extend(commands.iter().map(|_| (None, deadline)));
        turn.cluster.send_commands(client, commands);
    }

    /// Sends a command whose reply is a push.
    pub(super) fn subscribe(&self, turn: &mut Turn<'_>, command: &[&str]) {
        self.stream
            .into_iter()
            .for_each(|(client, _)| turn.cluster.send_commands(client, &[command]));
    }

    /// Closes the connection, and returns the requests that have no reply.
    pub(super) fn close(&mut self, turn: &mut Turn<'_>) -> Vec<T> {
        if let Some((client, _)) = self.stream.take() {
            turn.cluster.close_stream(client);
        }
        self.pending.drain(..).filter_map(|(request, _)| request).collect()
    }

    /// Returns the events since the last tick.
    pub(super) fn receive(&mut self, turn: &mut Turn<'_>) -> Vec<LinkEvent<T>> {
        let Some((client, _)) = self.stream else { return Vec::new() };
        let mut received = Vec::new();
        for (at, event) in turn.events.remove(&client).unwrap_or_default() {
            received.extend(match event {
                StreamEvent::Reply(Reply::Push(parts)) => Some(LinkEvent::Push(parts, at)),
                StreamEvent::Reply(reply) => {
                    let request = self.pending.pop_front().and_then(|(request, _)| request);
                    request.map(|request| LinkEvent::Reply(request, reply))
                }
                StreamEvent::Closed => Some(LinkEvent::Closed(self.close(turn))),
            });
        }
        if self.pending.front().is_some_and(|(_, deadline)| *deadline <= turn.cluster.now()) {
            received.push(LinkEvent::Closed(self.close(turn)));
        }
        received
    }
}

/// Parses the number at the end of a key, a channel or a payload.
pub(super) fn number_in(reply: &Reply) -> Option<usize> {
    let Reply::Bulk(bytes) = reply else { return None };
    str::from_utf8(bytes).ok()?.rsplit(':').next()?.parse().ok()
}
