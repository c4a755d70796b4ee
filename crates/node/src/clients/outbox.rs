//! Per-connection queue of answers and pub/sub messages.
//!
//! The size of a reply is unknown until the read has been executed, so a read runs only while its
//! connection has buffer space. Otherwise it is deferred, and resubmitted once the client has
//! caught up; see [`Outbox::put_off`]. This preserves ordering, because a connection's later writes
//! wait for its earlier reads.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use kontiki_replica::{Answer, Heard, Question, reply_bytes};
use kontiki_types::Instant;
use tokio::sync::Notify;

use crate::clients::gauges::Gauges;
use crate::clients::output_limits::OutputLimit;
use crate::runtime::clock;

/// The maximum number of deferred reads resubmitted at once. It is small, because the first of them
/// may fill the buffer again.
const AGAIN_MAX: usize = 32;

/// The queue of answers and messages for one connection's task.
pub(crate) struct Outbox {
    state: Mutex<OutboxState>,
    arrived: Notify,
    /// The node-wide count of full outboxes.
    full: Arc<AtomicUsize>,
    /// The connection's `CLIENT LIST` statistics.
    pub(crate) gauges: Gauges,
}

/// An answer, unless the outbox had no room for it.
pub(crate) enum Delivery {
    Answer(Answer),
    /// A reply of this many bytes was discarded.
    Discarded(usize),
}

struct OutboxState {
    answers: Vec<(u64, Delivery)>,
    /// Pub/sub messages.
    heard: Vec<Heard>,
    /// `MONITOR` output.
    told: Vec<u8>,
    /// The total size of the messages and the `MONITOR` output.
    heard_bytes: usize,
    /// The time at which unread output first exceeded the soft limit.
    beyond_since: Option<Instant>,
    /// The total size of `answers`.
    bytes: usize,
    /// The time at which the oldest answer was queued.
    since: Option<Instant>,
    killed: bool,
    /// A pending `CLIENT UNBLOCK`; true if it replies with an error.
    unblocked: Option<bool>,
    /// The unread reply bytes, as last reported by the task. `allowance` is their limit.
    unread: usize,
    allowance: usize,
    /// Deferred reads, by ticket.
    put_off: BTreeMap<u64, Question>,
    /// Whether this outbox is included in the count of full outboxes.
    is_full: bool,
}

/// The results of [`Outbox::take`] other than answers and messages.
pub(crate) struct Drained {
    /// False if the connection must close.
    pub(crate) goes_on: bool,
    /// The time at which the oldest answer was queued.
    pub(crate) since: Option<Instant>,
    /// Whether any reads are deferred. [`Outbox::make_room`] returns those to resubmit.
    pub(crate) has_put_off: bool,
    /// A pending `CLIENT UNBLOCK`; true if it replies with an error.
    pub(crate) unblocked: Option<bool>,
    /// `MONITOR` output.
    pub(crate) told: Vec<u8>,
}

impl OutboxState {
    fn has_room(&self) -> bool {
        self.bytes.saturating_add(self.unread) < self.allowance
    }
}

impl Outbox {
    /// Creates an empty outbox. `full_count` is the node-wide count of full outboxes.
    pub(crate) fn new(full_count: Arc<AtomicUsize>) -> Self {
        let state = OutboxState {
            answers: Vec::new(),
            heard: Vec::new(),
            told: Vec::new(),
            heard_bytes: 0,
            beyond_since: None,
            bytes: 0,
            since: None,
            killed: false,
            unblocked: None,
            unread: 0,
            // A default until the task reports its allowance.
            allowance: 1 << 20,
            put_off: BTreeMap::new(),
            is_full: false,
        };
        Self {
            state: Mutex::new(state),
            arrived: Notify::new(),
            full: full_count,
            gauges: Gauges::default(),
        }
    }

    fn lock(&self) -> MutexGuard<'_, OutboxState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Updates the count of full outboxes after a change.
    fn count(&self, state: &mut OutboxState) {
        let is_full = !state.has_room() || !state.put_off.is_empty();
        if is_full != std::mem::replace(&mut state.is_full, is_full) {
            match is_full {
                true => self.full.fetch_add(1, Ordering::Relaxed),
                false => self.full.fetch_sub(1, Ordering::Relaxed),
            };
        }
    }

    /// Returns the size of the queued answers and messages.
    pub(crate) fn bytes(&self) -> usize {
        self.waiting().1
    }

    /// Returns the count and size of the queued answers and messages.
    pub(crate) fn waiting(&self) -> (usize, usize) {
        let state = self.lock();
        (state.answers.len() + state.heard.len(), state.bytes + state.heard_bytes)
    }

    /// Adds an answer, or discards it if the answers would exceed `bytes_max` together.
    pub(crate) fn put(&self, ticket: u64, answer: Answer, bytes_max: usize) {
        let bytes = weight(&answer);
        let mut state = self.lock();
        if state.killed {
            return;
        }
        let delivery = if state.bytes.saturating_add(bytes) > bytes_max {
            Delivery::Discarded(bytes)
        } else {
            state.bytes += bytes;
            Delivery::Answer(answer)
        };
        let was_empty = state.answers.is_empty();
        state.answers.push((ticket, delivery));
        if was_empty {
            state.since = Some(clock::now());
        }
        self.count(&mut state);
        drop(state);
        if was_empty {
            self.arrived.notify_one();
        }
    }

    /// Queues a pub/sub message. Returns `false` if this exceeds the output limit, which closes the
    /// connection.
    pub(crate) fn hear(&self, message: Heard, limit: &OutputLimit) -> bool {
        self.add(message.bytes(), limit, |state| state.heard.push(message))
    }

    /// Queues a `MONITOR` line. Returns the same as [`Outbox::hear`].
    pub(crate) fn tell(&self, line: &[u8], limit: &OutputLimit) -> bool {
        self.add(line.len(), limit, |state| state.told.extend_from_slice(line))
    }

    fn add(&self, bytes: usize, limit: &OutputLimit, add: impl FnOnce(&mut OutboxState)) -> bool {
        let mut state = self.lock();
        if state.killed {
            return true;
        }
        let was_empty = state.heard_bytes == 0;
        state.heard_bytes += bytes;
        add(&mut state);
        let unread = state.heard_bytes + state.unread;
        state.killed = limit.is_exceeded(unread, &mut state.beyond_since, clock::now());
        let is_open = !state.killed;
        if !is_open {
            (state.heard, state.told) = (Vec::new(), Vec::new());
        }
        drop(state);
        if was_empty || !is_open {
            self.arrived.notify_one();
        }
        is_open
    }

    /// Wakes the connection's task.
    pub(crate) fn wake(&self) {
        self.arrived.notify_one();
    }

    pub(crate) fn unblock(&self, with_error: bool) {
        self.lock().unblocked = Some(with_error);
        self.arrived.notify_one();
    }

    pub(crate) fn kill(&self) {
        self.lock().killed = true;
        self.arrived.notify_one();
    }

    /// Waits for a notification, after which the caller should take the contents. Cancel safe.
    pub(crate) async fn arrived(&self) {
        self.arrived.notified().await;
    }

    /// Drains the queued answers and messages.
    pub(crate) fn take(
        &self,
        answers: &mut Vec<(u64, Delivery)>,
        messages: &mut Vec<Heard>,
    ) -> Drained {
        let mut state = self.lock();
        answers.append(&mut state.answers);
        messages.append(&mut state.heard);
        // These messages count as unread until the connection's task reports a new number.
        state.unread += std::mem::take(&mut state.heard_bytes);
        state.bytes = 0;
        if state.is_full {
            self.count(&mut state);
        }
        Drained {
            goes_on: !state.killed,
            since: state.since.take(),
            has_put_off: !state.put_off.is_empty(),
            unblocked: state.unblocked.take(),
            told: std::mem::take(&mut state.told),
        }
    }

    /// Defers a read if there is no space for its reply, or if an earlier read is deferred.
    /// Otherwise returns the read for execution.
    pub(crate) fn put_off(&self, read: Question) -> Option<Question> {
        let mut state = self.lock();
        let ticket = read.caller.ticket;
        let is_next = state.put_off.first_key_value().is_none_or(|(first, _)| ticket < *first);
        if state.killed || is_next && state.has_room() {
            return Some(read);
        }
        state.put_off.insert(ticket, read);
        self.count(&mut state);
        None
    }

    /// Records the client's unread bytes and allowance, and returns the deferred reads to resubmit.
    pub(crate) fn make_room(&self, unread: usize, allowance: usize) -> Vec<Question> {
        let mut state = self.lock();
        (state.unread, state.allowance) = (unread, allowance);
        let mut resumed = Vec::new();
        while state.has_room()
            && resumed.len() < AGAIN_MAX
            && let Some((_, read)) = state.put_off.pop_first()
        {
            resumed.push(read);
        }
        self.count(&mut state);
        resumed
    }
}

impl Drop for Outbox {
    fn drop(&mut self) {
        if self.lock().is_full {
            self.full.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

/// Returns an answer's approximate size in memory.
pub(crate) fn weight(answer: &Answer) -> usize {
    match answer {
        Answer::Reply(reply) => reply_bytes(reply),
        Answer::Failed(_) => 0,
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use kontiki_kv::Reply;

    use super::*;

    fn bulk(bytes: usize) -> Answer {
        Answer::Reply(Reply::Bulk(Bytes::from(vec![b'x'; bytes])))
    }

    #[test]
    fn oversized_reply_is_discarded() {
        let (outbox, mut answers) = (Outbox::new(Arc::default()), Vec::new());
        outbox.put(1, bulk(600), 1000);
        outbox.put(2, bulk(2000), 1000);
        outbox.put(3, bulk(400), 1000);
        assert!(outbox.take(&mut answers, &mut Vec::new()).goes_on);
        let sizes = answers.iter().map(|(ticket, answer)| match answer {
            Delivery::Discarded(bytes) => (*ticket, Err(*bytes)),
            Delivery::Answer(answer) => (*ticket, Ok(weight(answer))),
        });
        assert_eq!(sizes.collect::<Vec<_>>(), [(1, Ok(600)), (2, Err(2000)), (3, Ok(400))]);
    }

    #[test]
    fn counts_full_outboxes() {
        let full_count = Arc::new(AtomicUsize::new(0));
        let (first, second) =
            (Outbox::new(Arc::clone(&full_count)), Outbox::new(Arc::clone(&full_count)));
        first.put(1, bulk(2 << 20), 8 << 20);
        second.put(1, bulk(2 << 20), 8 << 20);
        assert_eq!(full_count.load(Ordering::Relaxed), 2);
        first.take(&mut Vec::new(), &mut Vec::new());
        assert_eq!(full_count.load(Ordering::Relaxed), 1);
        drop(second);
        assert_eq!(full_count.load(Ordering::Relaxed), 0);
        first.make_room(10, 10);
        assert_eq!(full_count.load(Ordering::Relaxed), 1);
        first.make_room(0, 10);
        assert_eq!(full_count.load(Ordering::Relaxed), 0);
    }
}
