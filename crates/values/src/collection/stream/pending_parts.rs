//! Export of large pending entries lists (PEL) in parts.
//!
//! A stream's groups normally travel in its first part. A large PEL would make that part too large
//! for a log entry, and cannot travel with the entries either, since they may have been trimmed. So
//! it follows them, in parts that are numbered from [`PENDING_PARTS`].

use super::{Group, Stream};

/// The position of the first part that holds only pending entries. It is beyond any entry count.
pub const PENDING_PARTS: usize = 1 << 48;

/// The most pending entries that travel in the first part, as cluster version 2 expects them.
const INLINE_MAX: usize = 100_000;

/// Pending entries per part: about 1 MiB.
const PER_PART: usize = 40_000;

impl Stream {
    /// Returns whether the pending entries need parts of their own.
    pub(super) fn has_pending_parts(&self) -> bool {
        self.pending_count() > INLINE_MAX
    }

    fn pending_count(&self) -> usize {
        self.groups.iter().map(|group| group.pending().len()).sum()
    }

    /// Returns the part at position `from`, and the position of the next one.
    pub(super) fn pending_part(&self, from: usize) -> (Self, Option<usize>) {
        let (start, mut part) = (from - PENDING_PARTS, Self::default());
        let (end, mut offset) = (start.saturating_add(PER_PART), 0);
        for group in self.groups.iter() {
            let count = group.pending().len();
            let within = |position: usize| position.saturating_sub(offset).min(count);
            if within(start) < within(end) {
                let mut slice = Group::new(&group.name, group.last, group.read);
                for pending in group.pending().range(within(start)..within(end)) {
                    slice.create_consumer(&pending.consumer, 0);
                    slice.set(pending.clone());
                }
                part.set_group(slice);
            }
            offset += count;
        }
        (part, (end < offset).then(|| PENDING_PARTS + end))
    }

    /// Adds the pending entries of `part`. Adding them twice has no further effect.
    pub(super) fn add_pending_part(&mut self, part: &Self) {
        for slice in part.groups.iter() {
            let Some(mut group) = self.group(&slice.name) else { continue };
            for pending in slice.pending().iter() {
                // The first part has brought the consumers, unless the input is malformed.
                group.create_consumer(&pending.consumer, pending.delivered_at);
                group.set(pending.clone());
            }
            self.set_group(group);
        }
    }
}
