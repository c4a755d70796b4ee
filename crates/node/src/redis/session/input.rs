//! The admission of large requests, which are charged until they are answered.
//!
//! The first [`SMALL_BYTES`] of a request are free, so a client that has sent little holds nothing.

use std::collections::VecDeque;

use kontiki_types::Instant;
use tracing::warn;

use super::Session;
use crate::clients::memory::Account;
use crate::clients::memory_pool::{
    AwaitedProgress, InputBytes, Need, Purpose, SMALL_BYTES, STEP_BYTES, SizeClass,
};
use crate::runtime::clock;

/// A connection's large requests.
#[derive(Default)]
pub(super) struct InputCharge {
    /// The bytes admitted for the input buffer.
    admitted: usize,
    /// The sizes of the requests that may be unanswered, oldest first.
    unanswered: VecDeque<usize>,
    unanswered_bytes: usize,
    /// The class of the last admission, to which all of these bytes are charged.
    class: SizeClass,
    /// The refused request for admission, which is in the pool's queue.
    queued: Option<Need>,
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
            account.set(Purpose::Input(self.class), self.unanswered_bytes);
        }
    }

    /// Releases the requests before the last `unanswered`, and what was admitted beyond `needed`.
    fn release(&mut self, unanswered: usize, needed: usize, account: &Account) {
        let answered = self.unanswered.len().saturating_sub(unanswered);
        self.unanswered_bytes -= self.unanswered.drain(..answered).sum::<usize>();
        self.admitted = self.admitted.min(needed);
        account.set(Purpose::Input(self.class), self.unanswered_bytes + self.admitted);
        if self.is_idle() {
            self.class = SizeClass::Short;
        }
    }

    /// Asks for `needed` bytes of a request of about `expected`. Returns whether they are admitted.
    /// Only a connection that `waits` joins the pool's queue.
    fn grow(&mut self, needed: usize, expected: usize, waits: bool, account: &Account) -> bool {
        let class = SizeClass::of(self.unanswered_bytes + expected);
        let wanted = InputBytes { class, bytes: self.unanswered_bytes + needed };
        let held = InputBytes { class: self.class, bytes: if waits { self.admitted } else { 0 } };
        let need = Need::Input { held, wanted };
        if !waits || self.queued.is_some_and(|queued| queued.queue() != need.queue()) {
            self.withdraw(account);
        }
        let is_admitted = match waits {
            true => account.acquire(need, Some((Purpose::Input(class), wanted.bytes))),
            false => account.try_acquire(need, Purpose::Input(class), wanted.bytes),
        };
        self.queued = (waits && !is_admitted).then_some(need);
        if is_admitted {
            if class != self.class {
                account.set(Purpose::Input(self.class), 0);
            }
            (self.admitted, self.class) = (needed, class);
        }
        is_admitted
    }

    fn withdraw(&mut self, account: &Account) {
        if let Some(need) = self.queued.take() {
            account.withdraw(need);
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
        let expected = self.parser.expected_bytes(&self.input);
        let is_blocked = self.connection.is_blocked();
        let wants_input = (is_blocked || self.can_accept() && !self.connection.is_backlog_full())
            && !self.is_at_eof;

        let (charge, account) = (&mut self.input_charge, &self.outbox.account);
        // A pipeline must not pass the pool by consisting of requests that are nearly free.
        let is_free = buffered < SMALL_BYTES && (!is_large || charge.unanswered.is_empty());
        // A buffer grows by doubling, so it may take twice its length.
        let step = buffered + buffered.max(STEP_BYTES);
        let needed = match SizeClass::of(expected) {
            _ if is_free => 0,
            SizeClass::Short | SizeClass::Medium => step.min(expected),
            SizeClass::Large => step,
        };
        charge.release(self.connection.unanswered(), needed, account);
        if is_large
            && !self.connection.is_authenticated()
            && !account.memory.pool().admits_anonymous()
        {
            return None;
        }

        let grows = wants_input && charge.admitted < needed;
        // A blocked connection's input is not freed by finishing it, so it does not queue.
        let may_grow = !is_blocked || buffered < self.node.local.settings.output_bytes_max / 2;
        let is_admitted = if grows && may_grow {
            charge.grow(needed, expected, !is_blocked, account)
        } else {
            charge.withdraw(account);
            false
        };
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
        // A blocked client need not send anything.
        let owes_step = !self.connection.is_blocked() || buffered > STEP_BYTES;
        let step = AwaitedProgress::InputStep(charge.admitted.saturating_sub(charge.step.1));
        pool.is_stalled(AwaitedProgress::Input, now.since(silent_since))
            || owes_step && pool.is_stalled(step, now.since(charge.step.0))
    }

    fn unblock_for_input(&mut self) {
        self.connection.unblock_for_input(&*self.node, &mut self.requests);
        self.submit();
    }
}
