//! Backpressure for large replies in a pipeline.
//!
//! The size of a reply is unknown until its request has been executed, perhaps on another node, and
//! a pipeline on a large value yields gigabytes. So a large reply that does not fit is discarded,
//! and its request is retried once the client has caught up. To the connection, that is only a late
//! answer:
//!
//! - A read is executed again. The connection's later writes still wait for it.
//! - A write is retried under the same sequence number, and its completion record supplies the
//!   reply. The connection's low-water mark stays below the write, which keeps the record until the
//!   write's deadline.

use std::collections::{BTreeMap, BTreeSet};

use kontiki_commands::command::Read;
use kontiki_routing::{Request, RequestBody};
use kontiki_types::SlidingMap;

use super::memory_pool::SMALL_BYTES;

/// Bytes of replies that are fetched at a time.
const FETCH_BYTES: usize = 8 << 20;

/// The requests of one connection that may need a retry.
#[derive(Default)]
pub(crate) struct DeferredReplies {
    /// All unanswered requests, by ticket.
    requests: SlidingMap<Request>,
    /// The size of each discarded reply, by ticket.
    waiting: BTreeMap<u64, usize>,
    /// The retries in flight.
    fetching: BTreeSet<u64>,
}

impl DeferredReplies {
    /// Returns whether no reply is deferred.
    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.fetching.is_empty()
    }

    /// Keeps a copy of requests that are being submitted.
    pub(crate) fn track(&mut self, requests: &[Request]) {
        // The registration of a blocked client may never be answered, and its replies are small.
        let is_answered =
            |request: &&Request| !matches!(request.body, RequestBody::Read(Read::Wait { .. }));
        for request in requests.iter().filter(is_answered) {
            self.requests.insert(request.ticket, request.clone());
        }
    }

    /// Returns whether a reply of `bytes` may go to the connection, which has `free_bytes` bytes
    /// left.
    pub(crate) fn admits(&self, ticket: u64, bytes: usize, free_bytes: usize) -> bool {
        // Replies leave in order, so one behind a deferred reply would only wait in memory.
        let is_behind = |first: Option<&u64>| first.is_some_and(|&first| first < ticket);
        bytes < SMALL_BYTES
            || bytes <= free_bytes
                && !is_behind(self.waiting.keys().next())
                && !is_behind(self.fetching.first())
    }

    /// Schedules a retry for a discarded reply of `bytes`. Returns `false` if the request is
    /// unknown.
    pub(crate) fn defer(&mut self, ticket: u64, bytes: usize) -> bool {
        let is_known = self.requests.get(ticket).is_some();
        if is_known {
            self.fetching.remove(&ticket);
            self.waiting.insert(ticket, bytes);
        }
        is_known
    }

    /// Forgets a request whose answer goes to the connection.
    pub(crate) fn complete(&mut self, ticket: u64) {
        self.requests.remove(ticket);
        self.fetching.remove(&ticket);
    }

    /// Returns whether an unanswered request is a write.
    pub(crate) fn is_write(&self, ticket: u64) -> bool {
        self.requests
            .get(ticket)
            .is_some_and(|request| matches!(request.body, RequestBody::Write(_)))
    }

    /// Returns whether retries are in flight.
    pub(crate) fn is_fetching(&self) -> bool {
        !self.fetching.is_empty()
    }

    /// Returns the size of the next reply to fetch, unless others are in flight.
    pub(crate) fn next_bytes(&self) -> Option<usize> {
        self.waiting.values().next().copied().filter(|_| !self.is_fetching())
    }

    /// Returns the size of the replies that are not being fetched.
    pub(crate) fn waiting_bytes(&self) -> usize {
        self.waiting.values().sum()
    }

    /// Returns the next requests to retry, whose replies fit into `free_bytes` bytes.
    pub(crate) fn fetch(&mut self, free_bytes: usize) -> Vec<Request> {
        let (mut retries, mut total) = (Vec::new(), 0);
        if !self.fetching.is_empty() {
            return retries;
        }
        while let Some(first) = self.waiting.first_entry() {
            total += first.get();
            if total > free_bytes || total > FETCH_BYTES && !retries.is_empty() {
                break;
            }
            let (ticket, _) = first.remove_entry();
            if let Some(request) = self.requests.get(ticket) {
                self.fetching.insert(ticket);
                retries.push(request.clone());
            }
        }
        retries
    }
}

#[cfg(test)]
mod tests {

    use kontiki_routing::{FIRST_GROUP, Target};

    use super::*;

    const MIB: usize = 1 << 20;

    fn tracking(count: u64) -> DeferredReplies {
        let request = |ticket| Request {
            ticket,
            to: Target::Group(FIRST_GROUP),
            body: RequestBody::Read(Read::Versions { keys: Vec::new() }),
        };
        let mut deferred = DeferredReplies::default();
        deferred.track(&(1..=count).map(request).collect::<Vec<_>>());
        deferred
    }

    fn tickets(retries: &[Request]) -> Vec<u64> {
        retries.iter().map(|retry| retry.ticket).collect()
    }

    #[test]
    fn deferral_preserves_reply_order() {
        let mut deferred = tracking(3);
        assert!(deferred.admits(1, MIB, MIB) && !deferred.admits(2, MIB, MIB - 1));
        assert!(deferred.defer(2, MIB) && !deferred.defer(9, MIB));
        assert!(!deferred.admits(3, MIB, 8 * MIB));
        assert!(deferred.admits(1, MIB, 8 * MIB) && deferred.admits(4, 100, 0));
    }

    #[test]
    fn fetches_in_order_within_free_space() {
        let mut deferred = tracking(3);
        for (ticket, mib) in [(3, 20), (1, 4), (2, 4)] {
            deferred.defer(ticket, mib * MIB);
        }
        assert!(deferred.fetch(3 * MIB).is_empty());
        assert_eq!(tickets(&deferred.fetch(40 * MIB)), [1, 2]);
        deferred.complete(1);
        assert!(deferred.fetch(40 * MIB).is_empty());
        deferred.complete(2);
        assert_eq!(tickets(&deferred.fetch(40 * MIB)), [3]);
        deferred.complete(3);
        assert!(deferred.is_empty());
    }
}
