//! The reply path, from the outbox to the socket.

use kontiki_routing::Response;
use kontiki_session::reply_too_large;
use tracing::warn;

use super::Session;
use crate::clients::copy_pacer::ROUND_BYTES;
use crate::clients::memory_pool::Need;
use crate::clients::outbox::{Delivery, answer_bytes};
use crate::input::Input;
use crate::redis::output::CHUNK_BYTES;
use crate::runtime::clock;

impl Session {
    /// Passes the contents of the outbox to the connection. Returns `false` if it must close.
    pub(super) fn drain_outbox(&mut self) -> bool {
        let drained = self.outbox.take(&mut self.answers, &mut self.messages);
        if !drained.is_open {
            return false;
        }
        let has_pushes = !self.messages.is_empty() || !drained.monitor_output.is_empty();
        if has_pushes && self.output.is_stalled(true) {
            let (id, unread) = (self.connection.id(), self.unread());
            warn!(id, unread, "subscriber disconnected: too much unread output on the node");
            return false;
        }
        self.answered_at = drained.oldest_at.filter(|_| self.reply_sampler.is_due());
        self.connection.set_clock(drained.oldest_at.unwrap_or_default());
        self.has_deferred_reads = drained.has_deferred;
        let was_fetching = self.deferred.is_fetching();
        let is_last = |(ticket, _): &mut (u64, _)| self.connection.follows_pushes(*ticket);
        let after_pushes =
            has_pushes.then(|| self.answers.extract_if(.., is_last).next()).flatten();
        self.answers.reverse();
        while let Some((ticket, delivery)) = self.answers.pop() {
            self.deliver(ticket, delivery);
        }
        if drained.large_bytes > 0 {
            self.outbox.release(drained.large_bytes);
        }
        if was_fetching && !self.deferred.is_fetching() {
            self.outbox.reserve(0);
        }
        if has_pushes {
            self.has_messages = true;
            self.connection.output().extend_from_slice(&drained.monitor_output);
            self.messages.reverse();
            while let Some(message) = self.messages.pop() {
                self.encode(message.bytes(), |session| session.connection.write_push(&message));
            }
        }
        after_pushes.into_iter().for_each(|(ticket, delivery)| self.deliver(ticket, delivery));
        if let Some(with_error) = drained.unblocked {
            self.connection.client_unblock(with_error, &*self.node, &mut self.requests);
        }
        self.reset_drain_timer();
        true
    }

    /// Writes output to the socket without waiting.
    pub(super) fn write_output(&mut self) {
        let is_released = self.connection.release_output(&*self.node);
        let unread = self.unread();
        self.outbox.gauges.record_output_peak(unread, self.connection.clock());
        self.output_peak.record(self.connection.output());
        if unread == 0 || !is_released {
            return;
        }
        // A client that reads quickly would otherwise keep the thread for its whole reply. Messages
        // are exempt, because a subscriber that falls behind is disconnected.
        let quota = if self.has_messages { usize::MAX } else { ROUND_BYTES };
        self.output.write(&mut self.socket, self.connection.output(), quota);
        let written = unread - self.unread();
        if written > 0 {
            self.node.local.metrics.statistics.count_output(written);
            self.active_at = clock::now();
        }
    }

    /// Passes an answer to the connection, or defers it if it does not fit now.
    fn deliver(&mut self, ticket: u64, delivery: Delivery) {
        let bytes_max = self.node.local.settings.output_bytes_max;
        let (answer, bytes) = match delivery {
            Delivery::Answer(answer) => {
                let bytes = answer_bytes(&answer);
                (Some(answer), bytes)
            }
            Delivery::Discarded(bytes) => (None, bytes),
        };
        // A write's reply may be the only copy of popped elements. Its budget bounds it, so an
        // oversized one just waits for an empty buffer.
        let bytes =
            if bytes > bytes_max && self.deferred.is_write(ticket) { bytes_max } else { bytes };
        let free_bytes = self.free_reply_bytes();
        self.writes.complete(ticket, bytes, &self.node.connections.flow, clock::now);
        let fits = answer.is_some() && self.deferred.admits(ticket, bytes, free_bytes);
        if !fits && bytes <= bytes_max && self.deferred.defer(ticket, bytes) {
            return;
        }
        self.deferred.complete(ticket);
        let answer = answer.unwrap_or_else(|| Response::Reply(reply_too_large(bytes, bytes_max)));
        self.encode(bytes, |it| it.connection.answer(ticket, answer, &*it.node, &mut it.requests));
    }

    /// Runs `write`, which adds about `bytes` of output. A large reply gets a chunk of its own.
    #[inline]
    fn encode(&mut self, bytes: usize, write: impl FnOnce(&mut Self)) {
        const FRAMING_BYTES: usize = 64;
        if bytes < CHUNK_BYTES {
            return write(self);
        }
        self.output.end_chunk(self.connection.output());
        self.connection.output().reserve(bytes + FRAMING_BYTES);
        write(self);
        self.output.end_chunk(self.connection.output());
        // The reply may still be waiting for an earlier one.
        std::mem::take(self.connection.output());
    }

    fn free_reply_bytes(&mut self) -> usize {
        self.node.local.settings.output_bytes_max.saturating_sub(self.unread())
    }

    /// Retries the requests whose replies were deferred, once the client has read enough.
    pub(super) fn fetch_deferred(&mut self) {
        if self.deferred.is_empty() {
            return;
        }
        let (free_bytes, has_room) =
            (self.free_reply_bytes(), self.unread() < self.output.allowance());
        let next = self.deferred.next_bytes().filter(|bytes| has_room && *bytes <= free_bytes);
        // A connection that no longer asks must not hold up the queue.
        let (need, account) = (next.map(Need::Reply), &self.outbox.account);
        if let Some(old) =
            std::mem::replace(&mut self.reply_need, need).filter(|it| Some(*it) != need)
        {
            account.withdraw(old);
        }
        if !need.is_some_and(|need| account.acquire(need, None)) {
            return;
        }
        let waiting = self.deferred.waiting_bytes();
        let retries = self.deferred.fetch(free_bytes);
        if !retries.is_empty() {
            self.outbox.reserve(waiting - self.deferred.waiting_bytes());
            self.node
                .local
                .events
                .send(Input::Retries { connection: self.connection.id(), retries });
        }
    }

    /// Reports the unread bytes, and resubmits deferred reads if there is space.
    pub(super) fn report_unread(&mut self) {
        let unread = self.unread();
        if !self.output.report(unread) && !self.has_deferred_reads && !self.has_messages {
            return;
        }
        (self.has_deferred_reads, self.has_messages) = (false, false);
        let reads = self.outbox.report_unread(unread, self.output.allowance());
        if !reads.is_empty() {
            self.node.local.events.send(Input::DeferredReads(reads));
        }
    }
}
