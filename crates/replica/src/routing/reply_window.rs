//! Receiver-driven flow control for the large replies to forwarded requests.
//!
//! A reply's size is unknown until its request has been executed. A replica therefore sends large
//! replies unasked only within a *window* of unacknowledged bytes. It discards any other, and answers
//! [`Deferred`](crate::ForwardedAnswer::Deferred) with its size. The gateway queues that request, and
//! repeats it with a *grant* once its earlier grants leave room in a window of its own. A read is then
//! executed again, and a write is answered from its completion record.
//!
//! So the replica keeps nothing for a waiting request, and a reply crosses the network once. Each peer
//! and [size class](size_class) has its own windows, so large replies never delay smaller ones.

use std::collections::BTreeMap;
use std::time::Duration;

use kontiki_types::{Instant, NodeId};

use crate::group::{GroupConfig, transfer_time};
use crate::peer::LARGE_REPLY_BYTES;

/// The size of a window, in fragments. The windows of all classes fit in a peer's send queue.
const WINDOW_FRAGMENTS: usize = 4;

/// The sizes that follow from that of a fragment, which the simulator makes tiny.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReplyLimits {
    /// The size up to which a reply is exempt from flow control.
    pub(crate) free_bytes: usize,
    pub(crate) window_bytes: usize,
}

impl ReplyLimits {
    /// Returns the limits for a node that fragments messages above `large_bytes`.
    pub(crate) fn new(large_bytes: usize) -> Self {
        let window_bytes = large_bytes.saturating_mul(WINDOW_FRAGMENTS);
        Self { free_bytes: large_bytes.min(LARGE_REPLY_BYTES), window_bytes }
    }

    /// Returns whether a window with `used` bytes has room for a reply. An empty one fits any.
    pub(crate) fn fits(self, used: usize, bytes: usize) -> bool {
        used == 0 || used.saturating_add(bytes) <= self.window_bytes
    }
}

/// Returns a reply's size class. Classes begin at 16 KiB, 128 KiB, 1 MiB and so on.
pub(crate) fn size_class(bytes: usize) -> u32 {
    (bytes.max(1).ilog2() + 1) / 3
}

/// Returns whether a grant covers a reply, which may have grown since it was deferred.
pub(crate) fn is_covered(bytes: usize, granted: usize) -> bool {
    bytes <= granted.saturating_mul(2)
}

/// Returns the time after which replies of `bytes` in all count as lost.
pub(crate) fn delivery_timeout(bytes: usize, config: &GroupConfig) -> Duration {
    config.retry_after + transfer_time(bytes)
}

/// The replica's windows.
#[derive(Debug, Default)]
pub(crate) struct ReplyWindows {
    /// The size and the expiry of each unacknowledged reply, by gateway and request number.
    sent: BTreeMap<(NodeId, u64), (usize, Instant)>,
}

impl ReplyWindows {
    /// Records a reply of `bytes` as sent, if it is granted or has room. Returns the gateway's
    /// unacknowledged bytes in all classes then.
    pub(crate) fn admit(
        &mut self,
        (gateway, number): (NodeId, u64),
        (bytes, granted): (usize, usize),
        limits: ReplyLimits,
        config: &GroupConfig,
        now: Instant,
    ) -> Option<usize> {
        // A repeated reply takes the place of its earlier copy.
        self.sent.retain(|id, (_, expires_at)| *expires_at > now && *id != (gateway, number));
        let sent = self.sent.range((gateway, 0)..=(gateway, u64::MAX)).map(|(_, (sent, _))| *sent);
        let used = sent.clone().filter(|sent| size_class(*sent) == size_class(bytes)).sum();
        if !is_covered(bytes, granted) && !limits.fits(used, bytes) {
            return None;
        }
        let total = sent.sum::<usize>() + bytes;
        self.sent.insert((gateway, number), (bytes, now + delivery_timeout(total, config)));
        Some(total)
    }

    pub(crate) fn acknowledge(&mut self, gateway: NodeId, number: u64) {
        self.sent.remove(&(gateway, number));
    }
}
