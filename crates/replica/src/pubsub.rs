//! The broadcast of plain pub/sub messages, which bypass the log.
//!
//! Delivery is at most once, and in order per sending node.
//!
//! A node assigns per-peer sequence numbers to its messages, and includes the current count in its
//! gossip. A receiver that detects a gap disconnects its subscribers, which is how a Redis client
//! learns of possible loss.
//!
//! Sequence numbers start over after a restart. The sender then reports the final count of its
//! previous boot, if known. A receiver that got all those messages has no gap.
//!
//! A [window](crate::send_window) per peer slows publishers down before a queue can overflow.

use std::collections::BTreeMap;
use std::time::Duration;

use kontiki_routing::{Message, MessageBytes};
use kontiki_types::{ClusterVersion, Instant, NodeId};

use crate::context::CoreContext;
use crate::effect::Effect;
use crate::peer::{BootId, EventMessage, Frames, Subject};
use crate::send_window::SendWindow;

/// Maximum bytes buffered for a peer whose first gossip has not arrived. On overflow the peer will
/// detect a gap.
const BACKLOG_BYTES_MAX: usize = 1 << 20;

/// Maximum age of that buffer: many gossip intervals.
const BACKLOG_AGE_MAX: Duration = Duration::from_secs(5);

/// The least change of the released bytes that is reported to the publishers.
const RELEASE_BYTES_MIN: u64 = 64 << 10;

/// Pub/sub state shared with the peers.
#[derive(Debug)]
pub(crate) struct PubSub {
    /// This node's boot id.
    boot_id: BootId,
    channels: BTreeMap<NodeId, PeerChannel>,
    /// The bytes that local clients have published, and those last reported as no longer in flight.
    published: MessageBytes,
    released: MessageBytes,
    /// Whether a window has changed, or has a timer.
    pub(crate) needs_poll: bool,
}

#[derive(Debug, Default)]
struct PeerChannel {
    /// Number of messages addressed to the peer so far.
    sent: u64,
    /// Whether the peer has been heard from in this boot.
    is_open: bool,
    is_stopping: bool,
    /// The peer's boot id, and the last sequence number of that boot that was received or found to
    /// be lost.
    boot_id: Option<BootId>,
    received: u64,
    /// The final value of `sent` in this node's previous boot, if known.
    sent_before_restart: Option<u64>,
    /// The latest messages counted in `sent`, buffered until `is_open`.
    backlog: Backlog,
    window: SendWindow,
}

#[derive(Debug, Default)]
struct Backlog {
    messages: Vec<Message>,
    bytes: usize,
    since: Instant,
}

impl Backlog {
    fn push(&mut self, message: &Message, now: Instant) {
        if self.messages.is_empty() {
            self.since = now;
        }
        self.bytes += size_of::<Message>() + message.channel.len() + message.payload.len();
        // Copied, since a slice would keep the publisher's whole input buffer alive.
        let (channel, payload) = (message.channel.to_vec().into(), message.payload.to_vec().into());
        self.messages.push(Message { topic: message.topic, channel, payload });
        if self.bytes > BACKLOG_BYTES_MAX {
            *self = Self::default();
        }
    }
}

impl PubSub {
    pub(crate) fn new(boot_id: BootId) -> Self {
        let (channels, published, released) = Default::default();
        Self { boot_id, channels, published, released, needs_poll: false }
    }

    /// Sends a local client's message, or a control message, to all peers but the `skipped` ones.
    pub(crate) fn publish(
        &mut self,
        message: &Message,
        skipped: &[NodeId],
        context: &mut CoreContext,
    ) {
        if !message.is_control() {
            self.published += MessageBytes::of(message);
        }
        self.needs_poll = true;
        for peer in context.nodes.peer_ids().filter(|peer| !skipped.contains(peer)) {
            self.send(peer, message, context.now, &mut context.frames);
        }
    }

    /// Sends the probes that are due, and releases the bytes that all peers have received.
    pub(crate) fn poll_windows(&mut self, context: &mut CoreContext) {
        let mut in_flight = MessageBytes::default();
        self.needs_poll = false;
        for (&peer, PeerChannel { window, .. }) in &mut self.channels {
            let info = context.nodes.peer(peer);
            if info.is_none_or(|info| info.cluster_version < ClusterVersion::SEVENTH) {
                window.on_echo(window.sent);
            } else if window.poll(context.now, context.nodes.silence(peer, context.now)) {
                let probe = EventMessage::Probe { boot_id: self.boot_id, sent: window.sent };
                context.frames.in_order(peer).events(&probe);
            }
            in_flight = in_flight.max_each(window.in_flight());
            self.needs_poll |= window.awaits_echo();
        }
        // It decreases when a stalled peer is back.
        let released = self.published - in_flight;
        if (released - self.released).total() + (self.released - released).total()
            >= RELEASE_BYTES_MIN
        {
            self.released = released;
            context.effects.push(Effect::MessagesReleased(released));
        }
    }

    /// Handles a peer's echo of a probe.
    pub(crate) fn on_echo(&mut self, from: NodeId, boot_id: BootId, sent: MessageBytes) {
        if let Some(channel) = self.channels.get_mut(&from).filter(|_| boot_id == self.boot_id) {
            channel.window.on_echo(sent);
            self.needs_poll = true;
        }
    }

    /// Sends a message to a peer, or buffers it until the channel is open.
    pub(crate) fn send(
        &mut self,
        to: NodeId,
        message: &Message,
        now: Instant,
        frames: &mut Frames,
    ) {
        let channel = self.channels.entry(to).or_default();
        channel.sent += 1;
        if channel.is_open {
            channel.window.sent += MessageBytes::of(message);
            let subject = (Subject::Message, message.channel.len() + message.payload.len());
            frames.send_in_order(to, subject, now, |frame| {
                frame.published(self.boot_id, channel.sent, message);
            });
        } else {
            channel.backlog.push(message, now);
        }
    }

    /// Makes a peer detect a gap, for messages that this node cannot send.
    pub(crate) fn signal_gap(&mut self, to: NodeId) {
        let channel = self.channels.entry(to).or_default();
        channel.sent += 1;
        channel.backlog = Backlog::default();
    }

    /// Records whether a peer is shutting down, and so will send its last messages.
    pub(crate) fn set_stopping(&mut self, peer: NodeId, is_stopping: bool) {
        self.channels.entry(peer).or_default().is_stopping = is_stopping;
    }

    /// Returns whether a silent peer was in contact, and has not announced a shutdown.
    pub(crate) fn may_have_crashed(&self, peer: NodeId) -> bool {
        self.channels.get(&peer).is_some_and(|it| it.boot_id.is_some() && !it.is_stopping)
    }

    /// Opens the channel to a peer that has been heard from. Returns `false` if it was
    /// open already.
    pub(crate) fn open(&mut self, peer: NodeId) -> bool {
        !std::mem::replace(&mut self.channels.entry(peer).or_default().is_open, true)
    }

    /// Sends the messages that were buffered before the channel was opened.
    pub(crate) fn send_backlog(&mut self, to: NodeId, now: Instant, frames: &mut Frames) {
        let channel = self.channels.entry(to).or_default();
        let Backlog { messages, since, .. } = std::mem::take(&mut channel.backlog);
        if now.since(since) <= BACKLOG_AGE_MAX {
            let first = channel.sent - messages.len() as u64 + 1;
            for (number, message) in (first..).zip(&messages) {
                frames.to(to).published(self.boot_id, number, message);
            }
        }
    }

    /// Returns the number of messages addressed to a peer, including the backlog.
    pub(crate) fn addressed_count(&self, to: NodeId) -> u64 {
        self.channels.get(&to).map_or(0, |channel| channel.sent)
    }

    /// Returns the number of messages addressed to a peer, excluding the backlog.
    pub(crate) fn sent_count(&self, to: NodeId) -> u64 {
        let channel = self.channels.get(&to);
        channel.map_or(0, |channel| channel.sent - channel.backlog.messages.len() as u64)
    }

    pub(crate) fn sent_before_restart(&self, to: NodeId) -> Option<u64> {
        self.channels.get(&to)?.sent_before_restart
    }

    pub(crate) fn set_sent_before_restart(&mut self, to: NodeId, sent: u64) {
        self.channels.entry(to).or_default().sent_before_restart = Some(sent);
    }

    /// Records how many messages a peer has sent to this node in its current boot and in the one
    /// before. Returns whether any of them were lost.
    pub(crate) fn detect_gap(
        &mut self,
        from: NodeId,
        boot_id: BootId,
        sent: u64,
        sent_before_restart: Option<u64>,
    ) -> bool {
        let channel = self.channels.entry(from).or_default();
        let mut has_gap = false;
        if let Some(known) = channel.boot_id.replace(boot_id).filter(|known| *known != boot_id) {
            let is_next_boot = boot_id == BootId { boot: known.boot.wrapping_add(1), ..known };
            has_gap =
                !is_next_boot || sent_before_restart.is_none_or(|sent| channel.received < sent);
            channel.received = 0;
        }
        has_gap |= channel.received < sent;
        if has_gap {
            channel.received = sent;
        }
        has_gap
    }

    /// Records a message's sequence number. Returns `false` if the message is a duplicate or late.
    pub(crate) fn accept(&mut self, from: NodeId, number: u64) -> bool {
        let channel = self.channels.entry(from).or_default();
        let is_new = channel.received < number;
        channel.received = channel.received.max(number);
        is_new
    }
}
