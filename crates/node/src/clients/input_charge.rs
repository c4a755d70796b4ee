//! The charge for a connection's large requests, from their first bytes until they are answered.

use std::collections::VecDeque;
use std::sync::Arc;

use super::memory::{Charge, ClientMemory, Purpose, SMALL_BYTES};
use super::read_ahead::FREE_BYTES;

pub(crate) struct InputCharge {
    charge: Charge,
    state: Incomplete,
    /// The sizes of the large requests that may be unanswered, oldest first.
    pending: VecDeque<usize>,
    pending_bytes: usize,
}

/// The state of the request that is being received.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Incomplete {
    Small,
    Waiting,
    /// Charged up to the size at which [`large_requests`](super::large_requests) takes over.
    Admitted,
}

impl InputCharge {
    pub(crate) fn new(memory: &Arc<ClientMemory>) -> Self {
        Self {
            charge: memory.charge(Purpose::Input),
            state: Incomplete::Small,
            pending: VecDeque::new(),
            pending_bytes: 0,
        }
    }

    /// Returns whether more input may be read, of which `expected` bytes are buffered or announced.
    pub(crate) fn admit(&mut self, expected: usize) -> bool {
        self.state = match self.state {
            _ if expected < SMALL_BYTES => Incomplete::Small,
            Incomplete::Small | Incomplete::Waiting if !self.charge.memory.admits_request() => {
                Incomplete::Waiting
            }
            _ => Incomplete::Admitted,
        };
        self.update();
        !self.is_waiting()
    }

    /// Accounts for a complete request.
    #[inline]
    pub(crate) fn add_request(&mut self, bytes: usize) {
        if bytes >= SMALL_BYTES {
            self.pending.push_back(bytes);
            (self.state, self.pending_bytes) = (Incomplete::Small, self.pending_bytes + bytes);
            self.update();
        }
    }

    /// Releases the requests that must have been answered, if only `unanswered` commands are not.
    pub(crate) fn release(&mut self, unanswered: usize) {
        self.pending_bytes -=
            self.pending.drain(..self.pending.len().saturating_sub(unanswered)).sum::<usize>();
        self.update();
    }

    fn update(&mut self) {
        self.charge.set(self.pending_bytes + if self.is_receiving() { FREE_BYTES } else { 0 });
    }

    pub(crate) fn is_waiting(&self) -> bool {
        self.state == Incomplete::Waiting
    }

    pub(crate) fn is_receiving(&self) -> bool {
        self.state == Incomplete::Admitted
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.charge.bytes() == 0
    }
}
