//! Flow control for the plain messages to one peer.
//!
//! The sender puts a *probe* with its byte count behind the messages, and the peer echoes it. The
//! bytes in between are in flight, and count against the window for which publishers wait. A peer that
//! stops answering is *stalled*: it holds up no publisher until its next echo, and detects a gap if its
//! queue overflows meanwhile.

use std::time::Duration;

use kontiki_routing::MessageBytes;
use kontiki_types::Instant;

use crate::silence;

/// The bytes between probes. Fewer than these may stay unacknowledged.
const PROBE_BYTES: u64 = 256 << 10;

/// The time after which a probe is repeated, since it or its echo may be lost.
const PROBE_INTERVAL: Duration = Duration::from_millis(250);

/// The time without an echo after which even a peer that sends frames is stalled.
const ECHO_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(crate) struct SendWindow {
    pub(crate) sent: MessageBytes,
    echoed: MessageBytes,
    /// The total of `sent` at the last probe, and its time.
    probed: (u64, Instant),
    /// The time since which an echo is awaited.
    awaited_since: Option<Instant>,
    is_stalled: bool,
}

impl SendWindow {
    /// Returns the bytes that hold up publishers.
    pub(crate) fn in_flight(&self) -> MessageBytes {
        if self.is_stalled { MessageBytes::default() } else { self.sent - self.echoed }
    }

    /// Returns whether [`Self::poll`] has a timer to watch.
    pub(crate) fn awaits_echo(&self) -> bool {
        self.in_flight().total() >= PROBE_BYTES
    }

    pub(crate) fn on_echo(&mut self, sent: MessageBytes) {
        self.echoed = self.echoed.max_each(sent);
        (self.awaited_since, self.is_stalled) = (None, false);
    }

    /// Fires the timers. Returns whether to send a probe. `silence` is the time since the peer's last
    /// frame.
    pub(crate) fn poll(&mut self, now: Instant, silence: Duration) -> bool {
        if self.awaits_echo() {
            // A large message takes long, but the peer acknowledges each of its fragments.
            let waited = now.since(*self.awaited_since.get_or_insert(now));
            self.is_stalled = waited.min(silence) >= silence::LINK_BROKEN || waited >= ECHO_TIMEOUT;
        }
        let is_due = self.sent.total() - self.probed.0 >= PROBE_BYTES
            || self.awaits_echo() && now.since(self.probed.1) >= PROBE_INTERVAL;
        if is_due {
            self.probed = (self.sent.total(), now);
        }
        is_due
    }
}
