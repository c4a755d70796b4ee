//! Outgoing frames, batched per peer.

use std::collections::BTreeMap;

use bytes::Bytes;
use kontiki_types::{LogTime, NodeId};

use super::FrameBuilder;

/// Size at which a frame is closed and another started. Even with the largest message (one
/// maximum-size entry) on top, it stays within the transport's limit.
const FRAME_BYTES: usize = 256 << 10;

/// The frames being built, by recipient.
#[derive(Debug, Default)]
pub(crate) struct Frames {
    builders: BTreeMap<NodeId, FrameBuilder>,
    full: Vec<(NodeId, FrameBuilder)>,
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

    pub(crate) fn take(&mut self, wall: LogTime) -> Vec<(NodeId, Bytes)> {
        let full = self.full.drain(..).map(|(to, mut builder)| (to, builder.take(wall)));
        let open = self.builders.iter_mut().map(|(&to, builder)| (to, builder.take(wall)));
        full.chain(open).filter_map(|(to, frame)| Some((to, frame?))).collect()
    }
}
