//! Outgoing frames, batched per peer.

use std::collections::BTreeMap;

use bytes::Bytes;
use kontiki_kv::Proposal;
use kontiki_types::{ClientId, Instant, LogTime, NodeId, Seq};

use super::FrameBuilder;
use super::fragments::{Fragment, Transfers};

/// Size at which a frame is closed and another started. Even with the largest message (one
/// maximum-size entry) on top, it stays within the transport's limit.
const FRAME_BYTES: usize = 256 << 10;

/// The size above which a write that `entry-bytes-max` does not bound is sent in fragments.
const UNFRAGMENTED_BYTES_MAX: usize = 4 << 20;

/// The frames being built, by recipient.
#[derive(Debug, Default)]
pub(crate) struct Frames {
    builders: BTreeMap<NodeId, FrameBuilder>,
    full: Vec<(NodeId, FrameBuilder)>,
    transfers: Transfers,
}

impl Frames {
    /// Returns the builder for the next message to `node`.
    pub(crate) fn to(&mut self, node: NodeId) -> &mut FrameBuilder {
        let builder = self.builders.entry(node).or_default();
        if builder.len() >= FRAME_BYTES {
            self.full.push((node, std::mem::take(builder)));
        }
        builder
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
        if proposal.len() <= UNFRAGMENTED_BYTES_MAX || !Proposal::is_large_restore(proposal) {
            return build(self.to(to));
        }
        self.transfers.send(to, id, now, build);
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

    /// Drops the fragmented frames whose transfer has stalled.
    pub(crate) fn expire_transfers(&mut self, now: Instant) {
        self.transfers.expire(now);
    }

    fn send_fragments(&mut self) {
        for (to, fragment) in std::mem::take(&mut self.transfers.output) {
            self.to(to).fragment(&fragment);
        }
    }

    pub(crate) fn take(&mut self, wall: LogTime) -> Vec<(NodeId, Bytes)> {
        let full = self.full.drain(..).map(|(to, mut builder)| (to, builder.take(wall)));
        let open = self.builders.iter_mut().map(|(&to, builder)| (to, builder.take(wall)));
        full.chain(open).filter_map(|(to, frame)| Some((to, frame?))).collect()
    }
}
