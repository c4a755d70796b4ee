//! Segment sizes. Segments start small and double as the log grows, so that a small store takes
//! little disk space and starts quickly, and a busy one rarely changes segments.

use super::PAGE;

/// The smallest size is the largest one halved this many times.
const HALVINGS_MAX: u32 = 4;

/// A size is not halved below this.
const HALVED_BYTES_MIN: u64 = 256 << 10;

/// The sizes that a log's regular segments can have.
#[derive(Clone, Copy, Debug)]
pub(super) struct SegmentSizes {
    largest: u64,
}

impl SegmentSizes {
    pub(super) fn new(segment_bytes: u64) -> Self {
        Self { largest: segment_bytes.max(3 * PAGE).next_multiple_of(PAGE) }
    }

    pub(super) fn largest(self) -> u64 {
        self.largest
    }

    pub(super) fn smallest(self) -> u64 {
        self.round_down(0)
    }

    /// Returns the largest size that is at most `bytes`, or the smallest size if there is none.
    pub(super) fn round_down(self, bytes: u64) -> u64 {
        let halved = (1..=HALVINGS_MAX)
            .map(|halvings| (self.largest >> halvings).next_multiple_of(PAGE))
            .take_while(|half| *half >= HALVED_BYTES_MIN);
        halved.fold(self.largest, |size, half| if size > bytes { half } else { size })
    }

    pub(super) fn contains(self, bytes: u64) -> bool {
        self.round_down(bytes) == bytes
    }
}
