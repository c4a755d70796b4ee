//! Wire format of the memory usage that leaders gossip for `maxmemory`.

use kontiki_types::{GroupId, Index};

use super::{Frame, FrameBuilder, FrameError, PeerMessage, USAGE};

/// The memory usage of one group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GroupUsage {
    /// The group.
    pub group: GroupId,
    /// The last entry that `size` includes.
    pub applied: Index,
    /// The size of its keys, in bytes.
    pub size: u64,
    /// Whether its leader found no key that the eviction policy allows to evict.
    pub is_exhausted: bool,
}

impl FrameBuilder {
    pub(crate) fn usage(&mut self, groups: &[GroupUsage]) {
        self.message(USAGE, |out| {
            for usage in groups {
                out.extend_from_slice(&usage.group.0.to_be_bytes());
                out.extend_from_slice(&usage.applied.0.to_be_bytes());
                out.extend_from_slice(&usage.size.to_be_bytes());
                out.push(usage.is_exhausted.into());
            }
        });
    }
}

impl Frame {
    pub(super) fn usage(&mut self, end: usize) -> Result<PeerMessage, FrameError> {
        let mut groups = Vec::new();
        while self.offset < end {
            groups.push(GroupUsage {
                group: GroupId(self.u32(end)?),
                applied: Index(self.u64(end)?),
                size: self.u64(end)?,
                is_exhausted: self.u8(end)? != 0,
            });
        }
        Ok(PeerMessage::Usage(groups))
    }
}
