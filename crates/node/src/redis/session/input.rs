//! The admission of large requests, which are charged from their first bytes until they are answered.

use std::collections::VecDeque;

use kontiki_types::Instant;
use tracing::warn;

use super::Session;
use crate::clients::memory::Account;
use crate::clients::memory_pool::{AwaitedProgress, Need, Purpose, SMALL_BYTES, STEP_BYTES};
use crate::runtime::clock;

/// A connection's large requests.
#[derive(Default)]
pub(super) struct InputCharge {
    /// The bytes admitted for the input buffer.
    admitted: usize,
    /// The sizes of the requests that may be unanswered, oldest first.
    unanswered: VecDeque<usize>,
    unanswered_bytes: usize,
    /// The time since which the node has awaited the client's input.
    awaited_since: Option<Instant>,
    /// The time at which the input buffer last grew by a step, and its length then.
    step: (Instant, usize),
}

impl InputCharge {
    /// Accounts for a complete request.
    #[inline]
    pub(super) fn add_request(&mut self, bytes: usize, account: &Account) {
        if bytes >= SMALL_BYTES {
            self.unanswered.push_back(bytes);
            (self.admitted, self.awaited_since) = (0, None);
            self.unanswered_bytes += bytes;
            account.set(Purpose::Input, self.unanswered_bytes);
        }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.admitted | self.unanswered_bytes == 0
    }

    pub(super) fn is_awaited(&self) -> bool {
        self.awaited_since.is_some()
    }
}

impl Session {
    /// Returns whether the connection may read input, or `None` if it must close.
    pub(super) fn admit_input(&mut self) -> Option<bool> {
        let buffered = self.input.len();
        let is_large = buffered + self.parser.bytes_missing(&self.input) >= SMALL_BYTES;
        // A buffer grows by doubling, so it may take twice its length.
        let needed = if is_large { buffered + buffered.max(STEP_BYTES) } else { 0 };
        let is_blocked = self.connection.is_blocked();
        let wants_input = (is_blocked || self.can_accept() && !self.connection.is_backlog_full())
            && !self.is_at_eof;

        let (charge, account) = (&mut self.input_charge, &self.outbox.account);
        let answered = charge.unanswered.len().saturating_sub(self.connection.unanswered());
        charge.unanswered_bytes -= charge.unanswered.drain(..answered).sum::<usize>();
        charge.admitted = charge.admitted.min(needed);
        account.set(Purpose::Input, charge.unanswered_bytes + charge.admitted);
        if is_large
            && !self.connection.is_authenticated()
            && !account.memory.pool().admits_anonymous()
        {
            return None;
        }

        let grows = wants_input && charge.admitted < needed;
        if !grows || is_blocked {
            account.withdraw(Need::Input(0));
        }
        let total = charge.unanswered_bytes + needed;
        let is_admitted = grows
            && match is_blocked {
                // Such input is not freed by finishing it, so it gets no priority.
                true => {
                    buffered < self.node.local.settings.output_bytes_max / 2
                        && account.try_acquire(Need::Input(0), Purpose::Input, total)
                }
                false => {
                    account.acquire(Need::Input(charge.admitted), Some((Purpose::Input, total)))
                }
            };
        if is_admitted {
            charge.admitted = needed;
        }
        // A disconnect is visible only after all earlier input. A blocked connection that stopped
        // reading could therefore pop an element for a client that is gone.
        let reads = wants_input && (!grows || is_admitted || is_blocked && buffered <= STEP_BYTES);
        let is_stalled = self.is_input_stalled(reads);
        if is_blocked && buffered > STEP_BYTES && (is_stalled || wants_input && !reads) {
            self.unblock_for_input();
            return Some(false);
        }
        // Anybody can open connections, and must not be able to flood the log.
        if is_stalled && self.connection.is_authenticated() {
            warn!(
                id = self.connection.id(),
                "client disconnected: stalled while `memory` is short"
            );
        }
        (!is_stalled).then_some(reads)
    }

    /// Returns whether the client must be disconnected for not sending. `reads` means that the node
    /// is ready for its input.
    fn is_input_stalled(&mut self, reads: bool) -> bool {
        let (charge, buffered) = (&mut self.input_charge, self.input.len());
        let holds_memory = match self.connection.is_blocked() {
            true => !self.connection.is_paused() && !charge.is_idle(),
            false => charge.admitted > 0,
        };
        if !reads || !holds_memory {
            charge.awaited_since = None;
            return false;
        }
        let now = clock::now();
        if charge.awaited_since.is_none() || buffered >= charge.step.1 + STEP_BYTES {
            charge.step = (now, buffered);
        }
        let silent_since = self.active_at.max(*charge.awaited_since.get_or_insert(now));
        let pool = self.outbox.account.memory.pool();
        pool.is_stalled(AwaitedProgress::Input, now.since(silent_since))
            || buffered > STEP_BYTES
                && pool.is_stalled(AwaitedProgress::InputStep, now.since(charge.step.0))
    }

    fn unblock_for_input(&mut self) {
        let before = self.requests.len();
        self.connection.unblock_for_input(&*self.node, &mut self.requests);
        self.writes.add(&self.requests[before..]);
        self.submit();
    }
}
