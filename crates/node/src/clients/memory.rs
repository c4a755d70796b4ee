//! The node-wide total of the requests and replies that Redis connections hold.
//!
//! Small ones always proceed. A large request is read, and a large reply accepted, only while there
//! is room. If anybody has to wait, the clients that hold memory without making progress are
//! disconnected.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use crate::runtime::clock;

/// The size below which a request or a reply never waits.
pub(crate) const SMALL_BYTES: usize = 16 << 10;

/// The size up to which a reply may exceed the limit by a quarter, so that it passes larger ones.
const MEDIUM_BYTES: usize = 1 << 20;

/// The interval at which a waiting connection checks for room.
pub(crate) const RETRY_INTERVAL: Duration = Duration::from_millis(25);

/// The time without progress after which a client loses its memory to those that wait.
pub(crate) const STALL_TIMEOUT: Duration = Duration::from_secs(5);

/// The use of some memory.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Purpose {
    Input,
    /// Replies that are being fetched, or are not encoded yet.
    Answers,
    /// Encoded bytes that a client has not read.
    Output,
}

#[derive(Debug)]
pub(crate) struct ClientMemory {
    limit: usize,
    /// The bytes in use, by purpose.
    used: [AtomicUsize; 3],
    /// The time until which somebody counts as waiting.
    contended_until: AtomicU64,
}

impl ClientMemory {
    pub(crate) fn new(limit: usize) -> Arc<Self> {
        Arc::new(Self { limit, used: Default::default(), contended_until: AtomicU64::new(0) })
    }

    fn total(&self) -> usize {
        self.used.iter().map(|used| used.load(Relaxed)).sum()
    }

    fn admits(&self, has_room: bool) -> bool {
        if !has_room {
            self.contended_until.store((clock::now() + Duration::from_secs(1)).0, Relaxed);
        }
        has_room
    }

    /// Returns whether a large request may be read. Unread replies cannot take all the room.
    pub(crate) fn admits_request(&self) -> bool {
        let input = self.used[Purpose::Input as usize].load(Relaxed);
        self.admits(input < self.limit / 8 || self.total() < self.limit / 4 * 3)
    }

    /// Returns whether a client that has not authenticated may send a large request.
    pub(crate) fn admits_anonymous_request(&self) -> bool {
        self.total() < self.limit / 4
    }

    /// Returns whether there is room for a reply. Requests are freed only by their replies, so they
    /// cannot take all of it.
    #[inline]
    pub(crate) fn admits_reply(&self, bytes: usize) -> bool {
        bytes < SMALL_BYTES || {
            let [input, answers, output] = self.used.each_ref().map(|used| used.load(Relaxed));
            let reserve = if bytes <= MEDIUM_BYTES { self.limit / 4 } else { 0 };
            self.admits(input.min(self.limit / 4 * 3) + answers + output < self.limit + reserve)
        }
    }

    /// Returns whether stalled clients must be disconnected.
    pub(crate) fn is_contended(&self) -> bool {
        self.is_overloaded() || clock::now().0 < self.contended_until.load(Relaxed)
    }

    /// Returns whether unread output alone exceeds the limit. Pushes cannot wait, and so cause that.
    pub(crate) fn is_overloaded(&self) -> bool {
        self.used[Purpose::Output as usize].load(Relaxed) > self.limit
    }

    /// Returns whether no backlog may stay, since small replies have piled up far beyond the limit.
    pub(crate) fn is_exhausted(&self) -> bool {
        self.used[Purpose::Output as usize].load(Relaxed) > self.limit / 2 * 3
    }

    pub(crate) fn charge(self: &Arc<Self>, purpose: Purpose) -> Charge {
        Charge { memory: Arc::clone(self), purpose, bytes: 0 }
    }
}

/// A part of the total, returned on drop.
#[derive(Debug)]
pub(crate) struct Charge {
    pub(crate) memory: Arc<ClientMemory>,
    purpose: Purpose,
    bytes: usize,
}

impl Charge {
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    #[inline]
    pub(crate) fn set(&mut self, bytes: usize) {
        if bytes != self.bytes {
            self.memory.used[self.purpose as usize]
                .fetch_add(bytes.wrapping_sub(self.bytes), Relaxed);
            self.bytes = bytes;
        }
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.set(0);
    }
}
