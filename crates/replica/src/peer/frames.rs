//! Outgoing frames, batched per peer.

use std::collections::BTreeMap;

use bytes::Bytes;
use kontiki_commands::Proposal;
use kontiki_commands::command::txn::staged_write::large_bytes;
use kontiki_types::{ClientId, Instant, LogTime, NodeId, Seq};

use super::fragments::{FRAGMENT_BYTES, Fragment, Output, Subject, Transfers};
use super::{EventBatch, EventMessage, FrameBuilder};

/// Size at which a frame is closed and another started. Even with the largest message (one
/// maximum-size entry) on top, it stays within the transport's limit.
const FRAME_BYTES: usize = 256 << 10;

/// The frames being built, by recipient.
#[derive(Debug)]
pub(crate) struct Frames {
    builders: BTreeMap<NodeId, FrameBuilder>,
    full: Vec<(NodeId, FrameBuilder)>,
    transfers: Transfers,
    /// The size above which any message is sent in fragments.
    large_bytes: usize,
}

impl Default for Frames {
    fn default() -> Self {
        let (builders, full, transfers) = Default::default();
        Self { builders, full, transfers, large_bytes: large_bytes(FRAGMENT_BYTES) }
    }
}

impl Frames {
    /// Returns the size above which a message is sent in fragments.
    pub(crate) fn large_bytes(&self) -> usize {
        self.large_bytes
    }

    /// Returns the builder for the next message to `node`.
    pub(crate) fn to(&mut self, node: NodeId) -> &mut FrameBuilder {
        let builder = self.builders.entry(node).or_default();
        if builder.len() >= FRAME_BYTES {
            self.full.push((node, std::mem::take(builder)));
        }
        builder
    }

    /// Like [`Frames::to`], for a message that must follow those of [`Frames::send_in_order`].
    #[inline]
    pub(crate) fn in_order(&mut self, node: NodeId) -> &mut FrameBuilder {
        if self.transfers.followers(node).is_none() {
            return self.to(node);
        }
        let followers = self.transfers.followers(node).expect("it was just found");
        if followers.last().is_none_or(|last| last.len() >= FRAME_BYTES) {
            followers.push(FrameBuilder::default());
        }
        followers.last_mut().expect("one was just added")
    }

    /// Sends the message of about `bytes` that `build` adds, behind earlier ones of this kind.
    #[inline]
    pub(crate) fn send_in_order(
        &mut self,
        to: NodeId,
        (subject, bytes): (Subject, usize),
        now: Instant,
        build: impl FnOnce(&mut FrameBuilder),
    ) {
        if bytes <= self.large_bytes {
            return build(self.in_order(to));
        }
        self.transfers.send(to, subject, now, build);
        self.send_fragments();
    }

    /// Sends the message that `build` adds, which forwards the write `id`.
    #[inline]
    pub(crate) fn forward_write(
        &mut self,
        to: NodeId,
        (id, proposal): ((ClientId, Seq), &[u8]),
        now: Instant,
        build: impl FnOnce(&mut FrameBuilder),
    ) {
        if !Proposal::has_command_above(proposal, self.large_bytes) {
            return build(self.to(to));
        }
        self.transfers.send(to, Subject::Write(id), now, build);
        self.send_fragments();
    }

    /// Sends a batch of an event feed. It may overtake other messages, and be overtaken.
    pub(crate) fn send_events(&mut self, to: NodeId, batch: EventBatch, now: Instant) {
        // Only a single entry can make a batch large.
        let bytes = batch.events.iter().map(|(_, it)| it.channel.len() + it.payload.len());
        let is_large = bytes.sum::<usize>() > self.large_bytes.max(FRAME_BYTES);
        let (subject, message) = (Subject::Events(batch.group.id), EventMessage::Batch { batch });
        if !is_large {
            return self.to(to).events(&message);
        }
        self.transfers.send(to, subject, now, |frame| frame.events(&message));
        self.send_fragments();
    }

    /// Handles a fragment or its acknowledgement. Returns the frame that it completes, if any.
    pub(crate) fn on_fragment(
        &mut self,
        from: NodeId,
        fragment: Fragment,
        now: Instant,
    ) -> Option<Bytes> {
        let frame = self.transfers.receive(from, fragment, now);
        self.send_fragments();
        frame
    }

    /// Retransmits fragments, and drops stalled transfers.
    pub(crate) fn tick(&mut self, fragment_bytes: usize, now: Instant) {
        self.large_bytes = large_bytes(fragment_bytes);
        self.transfers.tick(fragment_bytes, now);
        self.send_fragments();
    }

    /// Resumes the transfers to a peer that has restarted, since its gossip waits behind them.
    pub(crate) fn on_peer_restart(&mut self, peer: NodeId) {
        self.transfers.on_peer_restart(peer);
        self.send_fragments();
    }

    fn send_fragments(&mut self) {
        for (to, output) in std::mem::take(&mut self.transfers.output) {
            match output {
                Output::Fragment(fragment) => self.to(to).fragment(&fragment),
                // They need frames of their own, since a reassembled frame is handled after the
                // one with its last fragment.
                Output::Followers(followers) => {
                    let frames = [std::mem::take(self.to(to))].into_iter().chain(followers);
                    self.full.extend(frames.map(|frame| (to, frame)));
                }
            }
        }
    }

    pub(crate) fn take(&mut self, wall: LogTime) -> impl Iterator<Item = (NodeId, Bytes)> {
        let full = self.full.drain(..).map(move |(to, mut builder)| (to, builder.take(wall)));
        let open = self.builders.iter_mut().map(move |(&to, builder)| (to, builder.take(wall)));
        full.chain(open).filter_map(|(to, frame)| Some((to, frame?)))
    }
}
