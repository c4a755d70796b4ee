//! A node's view of the other nodes' clients, which makes the cluster look like one Redis.
//!
//! Each node has an ordered stream to each peer, outside the logs, so none of this needs a quorum.
//!
//! - **Subscriber counts are replicated.** A stream starts with all counts of its sender, and
//!   continues with the changes. `PUBLISH` and `PUBSUB` therefore read only local memory.
//! - **`CLIENT` commands are broadcast** as a *call*, which ends once every reachable peer has
//!   responded. A call without commands is a *barrier*: afterwards, the node and its reachable
//!   peers have each other's earlier counts.
//!   A node responds to a pause only once the commands that it has accepted are answered.
//! - **Messages skip nodes without subscribers**, under a lease on their subscriptions.
//! - **Publishers wait** while too many bytes are on their way to the peers.
//! - **Invalidations are relayed** to `REDIRECT` targets on other nodes.
//!
//! Nothing is retransmitted. After a loss, the stream starts over, and the `REDIRECT` targets that
//! depended on it are disconnected, which makes their clients drop their caches.

mod command;
mod counts;
mod lease;
mod publish_window;
mod stream;
#[cfg(test)]
mod tests;
mod wire;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use kontiki_routing::{Message, MessageBytes, Topic};
use kontiki_types::injection::{InjectedBug, injected};
use kontiki_types::{Instant, NodeId};
use kontiki_values::codec::decode_exact;

use crate::clients::ClientRegistry;
use crate::subscriptions::{Push, Subscriptions};
use crate::tracking::Invalidations;
pub(crate) use command::{ClientCommand, CommandOutcome};
use counts::{NameCount, SubscriberCounts};
use lease::{GrantedLease, HeldLease};
use publish_window::PublishWindow;
use stream::{StreamReceiver, StreamSender};
use wire::{Packet, StreamItem};

/// The time without an acknowledgement after which a peer is unreachable.
const PEER_TIMEOUT: Duration = Duration::from_secs(2);

/// The longest wait for a barrier.
const BARRIER_TIMEOUT: Duration = Duration::from_secs(1);

/// The longest wait for other calls. It exceeds [`PEER_TIMEOUT`], so only a reachable peer can make
/// them time out.
const CALL_TIMEOUT: Duration = Duration::from_secs(4);

/// The gap between polls that counts as a stall of this node. It is less than [`BARRIER_TIMEOUT`],
/// after which peers confirm subscriptions without this node.
const STALL: Duration = Duration::from_millis(500);

/// A call's connection, and its number on this node.
pub(crate) type CallId = (u64, u64);

/// The connection id of the view's own barriers.
const INTERNAL: u64 = 0;

/// The replicated subscriber counts of a node's peers, and its calls to them.
#[derive(Debug)]
pub struct ClusterView {
    boot_nonce: u64,
    queue_bytes_max: usize,
    peers: BTreeMap<NodeId, PeerView>,
    /// At most two for each connection.
    calls: BTreeMap<CallId, PeerCall>,
    last_call: u64,
    /// The barrier that follows this node's start or stall.
    catch_up: Option<CallId>,
    polled_at: Option<Instant>,
    /// The clock for timeouts. It skips this node's stalls, which are not the peers' fault.
    time: Instant,
    /// The connections that wait to subscribe until no peer has a lease.
    subscribing: BTreeSet<u64>,
    /// The earliest time of the next grant.
    quiet_until: Instant,
    /// See [`ClusterView::set_feeds_ready`].
    are_feeds_ready: bool,
    window: PublishWindow,
    needs_poll: bool,
    output: ViewOutput,
}

/// The actions that [`ClusterView::poll`] leaves to the driver.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct ViewOutput {
    /// The packets for [`ClusterView::receive`] on other nodes.
    pub packets: Vec<(NodeId, Bytes)>,
    /// The local connections whose calls have ended.
    pub woken: Vec<u64>,
    /// The invalidations for local `REDIRECT` targets.
    pub invalidations: Invalidations,
    /// The local `REDIRECT` targets to close, because they may have missed invalidations.
    pub killed: Vec<u64>,
    /// The remote `REDIRECT` targets that have closed or become unreachable.
    pub lost_targets: Vec<u64>,
    /// Whether a connection is about to start tracking. The driver must subscribe to the changes of
    /// remote groups before it sends the packets, whose call then waits for the feeds to start.
    pub needs_change_feeds: bool,
    /// Whether a subscription is being confirmed although the event feeds are not ready.
    pub confirms_early: bool,
}

#[derive(Debug)]
struct PeerView {
    boot_nonce: Option<u64>,
    /// The time at which the peer becomes unreachable, or `None` if it is.
    reachable_until: Option<Instant>,
    sender: StreamSender,
    receiver: Option<StreamReceiver>,
    counts: SubscriberCounts,
    held: HeldLease,
    granted: GrantedLease,
    /// The peer's connections that local connections redirect to.
    remote_targets: BTreeSet<u64>,
    /// The local connections that the peer's connections redirect to.
    local_targets: BTreeSet<u64>,
    /// The responses that wait for a pause to be in effect.
    pausing: Vec<StreamItem>,
}

#[derive(Debug)]
struct PeerCall {
    commands: Vec<ClientCommand>,
    /// The merged responses so far, one for each command.
    outcomes: Vec<CommandOutcome>,
    /// The peers that have not responded.
    awaited: BTreeSet<NodeId>,
    /// The deadline, once the request is sent.
    deadline: Option<Instant>,
    /// Whether the call waits for a pause to be in effect on this node.
    is_pausing: bool,
    /// Whether the call holds the confirmation of a subscription, which waits for the event feeds.
    awaits_feeds: bool,
    has_ended: bool,
}

/// The state of a call.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum CallStatus {
    Pending,
    /// The commands, each with its merged outcome on the reachable peers.
    Done(Vec<(ClientCommand, CommandOutcome)>),
    /// This peer is reachable, but the request or its response was lost.
    TimedOut(NodeId),
    /// Commands from before a pause are still unanswered on this node.
    NotPaused,
}

// The driver's interface.
impl ClusterView {
    /// Creates a view without peers. `boot_nonce` must differ between a node's boots. A stream
    /// starts over if more than `queue_bytes_max` bytes wait to be sent.
    pub fn new(boot_nonce: u64, queue_bytes_max: usize) -> Self {
        Self {
            boot_nonce,
            queue_bytes_max,
            peers: BTreeMap::new(),
            calls: BTreeMap::new(),
            // A peer may still respond to the calls of an earlier boot.
            last_call: boot_nonce,
            catch_up: None,
            polled_at: None,
            time: Instant(0),
            subscribing: BTreeSet::new(),
            quiet_until: Instant(0),
            are_feeds_ready: false,
            window: PublishWindow::default(),
            needs_poll: false,
            output: ViewOutput::default(),
        }
    }

    /// Sets the peers that support this protocol. A new one is presumed reachable.
    pub fn set_peers(&mut self, nodes: &[NodeId]) {
        self.peers.retain(|node, peer| {
            let is_kept = nodes.contains(node);
            if !is_kept {
                peer.break_redirects(&mut self.output);
            }
            is_kept
        });
        for &node in nodes {
            self.peers.entry(node).or_insert_with(|| PeerView {
                boot_nonce: None,
                reachable_until: Some(self.time + PEER_TIMEOUT),
                sender: StreamSender::new(
                    self.boot_nonce.wrapping_add(self.time.0),
                    self.queue_bytes_max,
                ),
                receiver: None,
                counts: SubscriberCounts::default(),
                held: HeldLease::default(),
                granted: GrantedLease::inherited(self.time),
                remote_targets: BTreeSet::new(),
                local_targets: BTreeSet::new(),
                pausing: Vec::new(),
            });
        }
    }

    /// Sets whether the node delivers the logged messages and keyspace notifications of all groups.
    /// Until it does, a subscription is confirmed only after a timeout.
    pub fn set_feeds_ready(&mut self, are_ready: bool) {
        self.are_feeds_ready = are_ready;
    }

    /// Sets the total of the published bytes that are no longer in flight. Returns the connections to
    /// wake.
    pub fn release_messages(&mut self, released: MessageBytes) -> Vec<u64> {
        let mut woken = Vec::new();
        self.window.set_released(released);
        self.window.wake(&mut woken);
        woken
    }

    /// Handles the transport's report that the connection to a peer is established, or broken.
    pub fn set_connected(&mut self, node: NodeId, is_connected: bool) {
        match self.peers.get_mut(&node) {
            Some(peer) if is_connected => peer.sender.probe_now(),
            Some(peer) => peer.mark_unreachable(&mut self.output),
            None => {}
        }
    }

    /// Handles a peer's packet, and executes its calls on `registry`. Ignores a malformed packet.
    pub fn receive(
        &mut self,
        from: NodeId,
        packet: &Bytes,
        registry: &dyn ClientRegistry,
        now: Instant,
    ) {
        let Some(peer) = self.peers.get_mut(&from) else { return };
        let Ok((nonce, packet)) = decode_exact::<(u64, Packet)>(packet, "packet") else { return };
        if peer.boot_nonce != Some(nonce) {
            if peer.boot_nonce.replace(nonce).is_some() {
                // The peer has restarted, so its clients are gone.
                (peer.receiver, peer.counts, peer.held, peer.granted.requested) =
                    Default::default();
                peer.restart_stream(&mut self.output);
                for call in self.calls.values_mut() {
                    call.awaited.remove(&from);
                }
            }
            peer.reachable_until = Some(self.time + PEER_TIMEOUT);
        }
        let mut items = Vec::new();
        if let Some(reply) = peer.on_packet(packet, self.time, &mut items, &mut self.output) {
            self.output.packets.push((from, reply.encode(self.boot_nonce)));
        }
        for item in items {
            match item {
                StreamItem::AllCounts(counts) => {
                    peer.counts = SubscriberCounts::default();
                    peer.counts.update(counts);
                }
                StreamItem::Counts(counts) => peer.counts.update(counts),
                StreamItem::Request { call, commands } => {
                    peer.respond(call, &commands, registry, now);
                }
                StreamItem::Response { call, outcomes } => {
                    if let Some(call) = self.calls.get_mut(&call)
                        && call.awaited.remove(&from)
                    {
                        peer.remote_targets.extend(found_targets(&call.commands, &outcomes));
                        for (total, outcome) in call.outcomes.iter_mut().zip(outcomes) {
                            total.merge(outcome);
                        }
                    }
                }
                StreamItem::Invalidation { target, keys } => {
                    let push = Push::Invalidate { keys, is_redirected: true };
                    self.output.invalidations.push((target, push));
                }
                StreamItem::LeaseRequest(id) => peer.granted.requested = Some(id),
                StreamItem::LeaseGrant(id) => peer.held.on_grant(id),
                StreamItem::LeaseRevocation(id) => {
                    peer.held = HeldLease::default();
                    peer.sender.push(&StreamItem::LeaseRelease(id));
                }
                StreamItem::LeaseRelease(id) => peer.granted.on_release(Some(id)),
                StreamItem::TargetClosed(target) => {
                    self.output.lost_targets.extend(peer.remote_targets.take(&target));
                }
            }
        }
    }

    /// Replicates the changes of `table`, which must be [journaled](Subscriptions::journaled), and
    /// fires the timers. Call it after the driver's other calls, and about every 100 ms.
    pub fn poll(&mut self, table: &mut Subscriptions, now: Instant) -> ViewOutput {
        if self.is_stalled(now) {
            if let Some(previous) = self.catch_up {
                self.calls.remove(&previous);
            }
            self.catch_up = self.start_call(INTERNAL, Vec::new());
        }
        let elapsed = self.polled_at.replace(now).map(|polled_at| now.since(polled_at));
        self.time = self.time + elapsed.unwrap_or_default().min(STALL);
        self.needs_poll = false;

        // Counts precede the requests, so that a barrier covers every change before its start.
        let changed = table.take_journal().into_iter();
        let changes: Vec<_> =
            changed.map(|(topic, name)| NameCount::new(table, topic, name)).collect();
        let changes = (!changes.is_empty()).then_some(StreamItem::Counts(changes));
        for peer in self.peers.values_mut() {
            if peer.reachable_until.is_some_and(|until| until <= self.time) {
                peer.mark_unreachable(&mut self.output);
            } else if peer.sender.has_overflowed() {
                peer.restart_stream(&mut self.output);
            } else if peer.sender.is_accepted() {
                peer.sender.start(&StreamItem::AllCounts(NameCount::all(table)));
            } else if let Some(changes) = changes.as_ref().filter(|_| peer.sender.is_started()) {
                peer.sender.push(changes);
            }
        }
        self.advance_leases();
        self.advance_calls();
        self.window.wake(&mut self.output.woken);
        for (&node, peer) in &mut self.peers {
            while let Some(packet) = peer.sender.next_packet(self.time) {
                self.output.packets.push((node, packet.encode(self.boot_nonce)));
            }
        }
        std::mem::take(&mut self.output)
    }

    /// Completes the pauses if they are in effect. Call it before [`ClusterView::poll`].
    pub fn finish_pauses(&mut self, registry: &dyn ClientRegistry) {
        let is_pausing = self.peers.values().any(|peer| !peer.pausing.is_empty())
            || self.calls.values().any(|call| call.is_pausing);
        if is_pausing && registry.is_pause_in_effect() {
            self.calls
                .values_mut()
                .filter(|call| !call.has_ended)
                .for_each(|call| call.is_pausing = false);
            for peer in self.peers.values_mut() {
                peer.pausing.drain(..).for_each(|response| peer.sender.push(&response));
            }
        }
    }

    /// Returns whether the confirmation of a subscription waits for the event feeds.
    pub fn awaits_feeds(&self) -> bool {
        self.calls.values().any(|call| call.awaits_feeds && !call.has_ended)
    }

    /// Returns whether a connection has left work for [`ClusterView::poll`].
    pub fn needs_poll(&self) -> bool {
        self.needs_poll
    }

    /// Returns the number of subscriptions on reachable peers that match a message.
    pub fn receivers(&self, message: &Message) -> usize {
        self.reachable_counts().map(|counts| counts.receivers(message)).sum()
    }

    /// Counts a message as in flight, until [`ClusterView::release_messages`] covers it.
    pub fn charge_message(&mut self, message: &Message) {
        self.window.charge(message);
    }

    /// Returns the peers that are certain to have no subscriber for a message.
    pub fn peers_to_skip(&mut self, message: &Message, now: Instant) -> Vec<NodeId> {
        let mut skipped = Vec::with_capacity(self.peers.len());
        for (&node, peer) in &mut self.peers {
            if peer.is_reachable() && peer.counts.receivers(message) == 0 {
                if let Some(id) = peer.held.renew(message.payload.len(), now) {
                    peer.sender.push(&StreamItem::LeaseRequest(id));
                    self.needs_poll = true;
                }
                let is_leased = peer.held.is_valid(now) || injected(InjectedBug::SubscriberSkipped);
                skipped.extend(is_leased.then_some(node));
            }
        }
        skipped
    }

    /// Removes the invalidations for remote `REDIRECT` targets, and sends them to their nodes.
    pub fn relay(&mut self, invalidations: &mut Invalidations) {
        invalidations.retain_mut(|(target, push)| {
            let peer = self.peers.values_mut().find(|peer| peer.remote_targets.contains(target));
            let (Some(peer), Push::Invalidate { keys, .. }) = (peer, push) else { return true };
            peer.sender.push(&StreamItem::Invalidation { target: *target, keys: keys.take() });
            self.needs_poll = true;
            false
        });
    }

    /// Forgets a closed local connection, which has been removed from `table` and the registry.
    pub fn remove_connection(&mut self, connection: u64, table: &Subscriptions) {
        while let Some((&id, _)) = self.calls.range((connection, 0)..=(connection, u64::MAX)).next()
        {
            self.calls.remove(&id);
        }
        self.window.remove(connection);
        self.needs_poll |= table.has_journal_entries();
        for peer in self.peers.values_mut() {
            if peer.local_targets.remove(&connection) {
                peer.sender.push(&StreamItem::TargetClosed(connection));
                self.needs_poll = true;
            }
        }
    }

    /// Revokes the peers' leases while connections wait to subscribe, and otherwise grants them.
    fn advance_leases(&mut self) {
        if !self.subscribing.is_empty() {
            self.quiet_until = self.time + lease::QUIET_FOR;
        }
        for peer in self.peers.values_mut() {
            let item = match self.time < self.quiet_until {
                true => peer.granted.revoke(self.time).map(StreamItem::LeaseRevocation),
                false => peer.granted.grant(self.time).map(StreamItem::LeaseGrant),
            };
            item.iter().for_each(|item| peer.sender.push(item));
        }
        if !self.is_leased() {
            self.output.woken.extend(std::mem::take(&mut self.subscribing));
        }
    }

    /// Returns whether a peer may be skipping this node.
    fn is_leased(&self) -> bool {
        self.polled_at.is_none() || self.peers.values().any(|peer| peer.granted.is_valid(self.time))
    }

    /// Sends the new calls, and ends those that are answered or overdue.
    fn advance_calls(&mut self) {
        for (&id, call) in self.calls.iter_mut().filter(|(_, call)| !call.has_ended) {
            let deadline = *call.deadline.get_or_insert_with(|| {
                let request = StreamItem::Request { call: id, commands: call.commands.clone() };
                for (&node, peer) in self.peers.iter_mut().filter(|(_, peer)| peer.is_reachable()) {
                    peer.sender.push(&request);
                    call.awaited.insert(node);
                }
                self.time
                    + if call.commands.is_empty() && !call.is_pausing {
                        BARRIER_TIMEOUT
                    } else {
                        CALL_TIMEOUT
                    }
            });
            call.awaited.retain(|node| self.peers.get(node).is_some_and(PeerView::is_reachable));
            let lacks_feeds = call.awaits_feeds && !self.are_feeds_ready;
            let is_complete = call.awaited.is_empty() && !call.is_pausing && !lacks_feeds;
            call.has_ended = is_complete || deadline <= self.time;
            self.output.confirms_early |= call.has_ended && lacks_feeds;
            if call.has_ended && id.0 != INTERNAL {
                self.output.woken.push(id.0);
            }
        }
        self.catch_up = self.catch_up.filter(|&id| self.take_call(id) == CallStatus::Pending);
    }

    fn is_stalled(&self, now: Instant) -> bool {
        self.polled_at.is_none_or(|polled_at| now.since(polled_at) >= STALL)
    }
}

// The connections' interface.
impl ClusterView {
    /// Starts a call, unless no peer is reachable.
    pub(crate) fn start_call(
        &mut self,
        connection: u64,
        commands: Vec<ClientCommand>,
    ) -> Option<CallId> {
        // The peers are unknown until the first poll.
        if self.polled_at.is_some() && !self.peers.values().any(PeerView::is_reachable) {
            return None;
        }
        Some(self.add_call(connection, commands, false))
    }

    /// Starts the barrier behind a connection's subscription changes, unless none is needed.
    pub(crate) fn start_subscription_barrier(
        &mut self,
        connection: u64,
        has_subscribers: bool,
    ) -> Option<CallId> {
        if self.are_feeds_ready || !has_subscribers {
            return self.start_call(connection, Vec::new());
        }
        let id = self.add_call(connection, Vec::new(), false);
        self.calls.entry(id).and_modify(|call| call.awaits_feeds = true);
        Some(id)
    }

    /// Returns whether a connection may publish these bytes now. If not, it is woken in its turn.
    pub(crate) fn admit_messages(&mut self, connection: u64, bytes: MessageBytes) -> bool {
        self.window.admit(connection, bytes)
    }

    /// Starts a call that also waits until the pause that this node has just begun is in effect.
    pub(crate) fn start_pause(&mut self, connection: u64, commands: Vec<ClientCommand>) -> CallId {
        self.add_call(connection, commands, true)
    }

    fn add_call(
        &mut self,
        connection: u64,
        commands: Vec<ClientCommand>,
        is_pausing: bool,
    ) -> CallId {
        self.last_call = self.last_call.wrapping_add(1);
        let id = (connection, self.last_call);
        let outcomes = vec![CommandOutcome::default(); commands.len()];
        let awaited = BTreeSet::new();
        let call = PeerCall {
            commands,
            outcomes,
            awaited,
            deadline: None,
            is_pausing,
            awaits_feeds: false,
            has_ended: false,
        };
        self.calls.insert(id, call);
        self.needs_poll = true;
        id
    }

    /// Returns whether a connection may add subscriptions before the next poll. If not, it is woken
    /// once the peers' leases have ended.
    pub(crate) fn admit_subscription(&mut self, connection: u64) -> bool {
        self.quiet_until = self.time + lease::QUIET_FOR;
        let is_leased = self.is_leased();
        self.needs_poll |= is_leased && self.subscribing.insert(connection);
        !is_leased
    }

    /// Makes the driver subscribe to remote groups' changes, ahead of the next call.
    pub(crate) fn request_change_feeds(&mut self) {
        self.output.needs_change_feeds = true;
    }

    /// Returns a call's state, and removes the call if it has ended. A barrier never fails.
    pub(crate) fn take_call(&mut self, id: CallId) -> CallStatus {
        if self.calls.get(&id).is_some_and(|call| !call.has_ended) {
            return CallStatus::Pending;
        }
        let call =
            self.calls.remove(&id).filter(|call| !call.commands.is_empty() || call.is_pausing);
        let Some(call) = call else { return CallStatus::Done(Vec::new()) };
        match call.awaited.first() {
            Some(&node) => CallStatus::TimedOut(node),
            None if call.is_pausing => CallStatus::NotPaused,
            None => CallStatus::Done(call.commands.into_iter().zip(call.outcomes).collect()),
        }
    }

    /// Returns whether the counts may be stale, because this node has just started or stalled.
    pub(crate) fn is_catching_up(&self, now: Instant) -> bool {
        self.catch_up.is_some() || self.is_stalled(now)
    }

    /// Returns whether invalidations for `id` are relayed to another node.
    pub(crate) fn is_remote_target(&self, id: u64) -> bool {
        self.peers.values().any(|peer| peer.remote_targets.contains(&id))
    }

    /// Returns the number of subscribers to a name on reachable peers.
    pub(crate) fn count(&self, topic: Topic, name: &[u8]) -> usize {
        self.reachable_counts().map(|counts| counts.count(topic, name)).sum()
    }

    /// Returns the subscribed names of each reachable peer, so with duplicates.
    pub(crate) fn names(&self, topic: Topic) -> impl Iterator<Item = &Bytes> {
        self.reachable_counts().flat_map(move |counts| counts.names(topic))
    }

    /// Returns the memory of the peers' subscription names.
    pub fn peer_name_bytes(&self) -> usize {
        self.peers.values().map(|peer| peer.counts.bytes).sum()
    }

    fn reachable_counts(&self) -> impl Iterator<Item = &SubscriberCounts> {
        self.peers.values().filter(|peer| peer.is_reachable()).map(|peer| &peer.counts)
    }
}

impl PeerView {
    fn is_reachable(&self) -> bool {
        self.reachable_until.is_some()
    }

    /// Handles a packet, and appends the items that it completes. Returns the reply, if any.
    fn on_packet(
        &mut self,
        packet: Packet,
        time: Instant,
        items: &mut Vec<StreamItem>,
        output: &mut ViewOutput,
    ) -> Option<Packet> {
        match packet {
            Packet::Open { stream } => {
                if self.receiver.as_ref().is_none_or(|receiver| receiver.id() != stream) {
                    self.receiver = Some(StreamReceiver::new(stream));
                    self.break_redirects(output);
                    self.sender.probe_now();
                }
                return Some(Packet::Ack { stream, offset: 0 });
            }
            Packet::Data { stream, offset, bytes } => {
                let receiver = self.receiver.as_mut().filter(|receiver| receiver.id() == stream);
                let end = receiver.and_then(|receiver| receiver.append(offset, &bytes, items));
                let ack = end.map(|offset| Packet::Ack { stream, offset });
                return Some(ack.unwrap_or(Packet::Reset { stream }));
            }
            Packet::Ack { stream, offset } if stream == self.sender.id() => {
                self.sender.on_ack(offset);
                // The peer has noticed this boot, and dropped any lease from the previous one.
                self.granted.on_release(None);
                self.reachable_until = Some(time + PEER_TIMEOUT);
            }
            Packet::Reset { stream } if stream == self.sender.id() => self.restart_stream(output),
            Packet::Ack { .. } | Packet::Reset { .. } => {}
        }
        None
    }

    /// Executes the peer's call. Lets it time out if the response would overflow the stream.
    fn respond(
        &mut self,
        call: CallId,
        commands: &[ClientCommand],
        registry: &dyn ClientRegistry,
        now: Instant,
    ) {
        let (mut outcomes, mut bytes) = (Vec::new(), 0);
        for command in commands {
            let outcome = command.execute(registry, now);
            bytes += outcome.lists.iter().map(Bytes::len).sum::<usize>();
            if !self.sender.has_room_for(bytes) {
                return;
            }
            outcomes.push(outcome);
        }
        self.local_targets.extend(found_targets(commands, &outcomes));
        let response = StreamItem::Response { call, outcomes };
        match commands.iter().any(ClientCommand::is_pause) {
            true => self.pausing.push(response),
            false => self.sender.push(&response),
        }
    }

    fn mark_unreachable(&mut self, output: &mut ViewOutput) {
        self.reachable_until = None;
        self.restart_stream(output);
    }

    fn restart_stream(&mut self, output: &mut ViewOutput) {
        self.sender.restart();
        self.break_redirects(output);
    }

    /// Ends the redirects in both directions, after either stream may have lost items.
    fn break_redirects(&mut self, output: &mut ViewOutput) {
        output.lost_targets.extend(std::mem::take(&mut self.remote_targets));
        for target in std::mem::take(&mut self.local_targets) {
            // The response that named this target may still be on its way.
            self.sender.push(&StreamItem::TargetClosed(target));
            output.killed.push(target);
        }
    }
}

/// Returns the `REDIRECT` targets that exist on the node with these outcomes.
fn found_targets(
    commands: &[ClientCommand],
    outcomes: &[CommandOutcome],
) -> impl Iterator<Item = u64> {
    commands.iter().zip(outcomes).filter_map(|(command, outcome)| match command {
        ClientCommand::Redirect(target) if outcome.count > 0 => Some(*target),
        _ => None,
    })
}
