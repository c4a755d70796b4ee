//! Notices between the replicas of a group. Any of them may be lost.

use bytes::Bytes;
use kontiki_types::codec::{self, tagged};
use kontiki_types::{GroupId, Index};

use super::{FrameBuilder, NOTICE};

pub(super) const FORMAT: u8 = 1;

#[derive(Debug)]
pub(crate) enum Notice {
    /// The entries up to `pushed` add elements to a key with blocked clients, which have been served
    /// from the entries up to `served`.
    Handoff { key: Bytes, pushed: Index, served: Index },
    /// The sender has delivered the messages of the entries up to this one, which has messages.
    Delivered { index: Index },
    /// The write that the receiver has forwarded under this number has had no effect.
    NoEffect { number: u64 },
}

tagged!(Notice, "notice", {
    1 => Handoff { key, pushed, served }
    2 => Delivered { index }
    3 => NoEffect { number }
});

impl FrameBuilder {
    pub(crate) fn notice(&mut self, group: GroupId, notice: &Notice) {
        self.message(NOTICE, |out| {
            out.extend_from_slice(&group.0.to_be_bytes());
            out.extend(codec::to_bytes(FORMAT, notice));
        });
    }
}
