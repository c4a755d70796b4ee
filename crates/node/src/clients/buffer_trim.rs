//! The release of connection buffers that a burst has enlarged.
//!
//! A `BytesMut` keeps its allocation when it is drained, and its capacity does not reveal the
//! consumed part. So each buffer's peak length stands in for its size. A large buffer is replaced as
//! soon as it drains, since a pool of connections can enlarge all of theirs within a second. A
//! medium one is reused for a while, which spares a busy connection the allocations.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::BytesMut;
use tokio::time::{Sleep, sleep};

/// The peak up to which a buffer is kept for good.
const SMALL_BYTES: usize = 1 << 10;

/// The peak up to which a buffer is kept until the next trim.
const MEDIUM_BYTES: usize = 64 << 10;

const TRIM_DELAY: Duration = Duration::from_secs(2);

/// The greatest length of a buffer since it was last replaced.
#[derive(Default)]
pub(crate) struct BufferPeak(usize);

impl BufferPeak {
    /// Records the length of a buffer that is about to be consumed.
    pub(crate) fn record(&mut self, buffer: &BytesMut) {
        self.0 = self.0.max(buffer.len());
    }

    pub(crate) fn is_enlarged(&self) -> bool {
        self.0 > SMALL_BYTES
    }

    /// Trims a large buffer.
    pub(crate) fn trim_large(&mut self, buffer: &mut BytesMut) {
        if self.0 > MEDIUM_BYTES {
            self.trim(buffer);
        }
    }

    /// Replaces a buffer if at least half of it was consumed, which amortizes the copy of the rest.
    pub(crate) fn trim(&mut self, buffer: &mut BytesMut) {
        if buffer.len() <= self.0 / 2 {
            let old = std::mem::take(buffer);
            buffer.extend_from_slice(&old);
            self.0 = buffer.len();
        }
    }
}

/// The timer of a connection's next trim. It runs only while there is something to free.
#[derive(Default)]
pub(crate) struct TrimTimer(Option<Pin<Box<Sleep>>>);

impl TrimTimer {
    /// Starts the timer, unless it is running.
    pub(crate) fn start(&mut self) {
        self.0.get_or_insert_with(|| Box::pin(sleep(TRIM_DELAY)));
    }

    /// Polls whether a trim is due.
    #[inline]
    pub(crate) fn poll_fired(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let Some(timer) = &mut self.0 else { return Poll::Pending };
        ready!(timer.as_mut().poll(cx));
        self.0 = None;
        Poll::Ready(())
    }
}

#[cfg(test)]
mod tests {
    use bytes::Buf;

    use super::*;

    #[test]
    fn frees_large_buffers_at_once_and_medium_ones_later() {
        for (bytes, is_reused) in [(MEDIUM_BYTES, true), (MEDIUM_BYTES + 1, false)] {
            let (mut peak, mut buffer) = (BufferPeak::default(), BytesMut::zeroed(bytes));
            peak.record(&buffer);
            buffer.advance(bytes - 3);
            peak.trim_large(&mut buffer);
            assert_eq!(
                (buffer.try_reclaim(SMALL_BYTES), peak.is_enlarged()),
                (is_reused, is_reused)
            );
            peak.trim(&mut buffer);
            assert!(!buffer.try_reclaim(SMALL_BYTES) && !peak.is_enlarged());
            assert_eq!(buffer[..], [0; 3]);
        }
    }
}
