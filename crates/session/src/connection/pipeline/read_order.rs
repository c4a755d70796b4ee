//! The order of a connection's pipelined reads of one slot.
//!
//! A replica usually executes reads in the order sent, and its state only moves forward. But a read
//! may wait for a lock or an expiry, or be retried, while later ones go ahead. A reply that arrives
//! before that of an earlier read of the same slot is therefore discarded, and its read is sent again
//! once the earlier ones are answered.
//!
//! The order of arrival says nothing about reads that take several rounds or go to another replica.
//! Such an *exclusive* read waits for earlier reads of its slots, and later ones wait for it. So does
//! `WATCH`, or `EXEC` could abort because of a write that the client had already seen.

use kontiki_kv::command::{Parsed, Read};
use kontiki_types::{SlidingMap, Slot};

use crate::types::{Ask, Request, Target};

fn hash(key: &[u8]) -> u64 {
    Slot::of(key).get().into()
}

/// The hash slots of a read's keys.
#[derive(Clone, Debug)]
pub(crate) enum KeyHashes {
    One(u64),
    Many(Vec<u64>),
}

impl KeyHashes {
    pub(crate) fn of<'a>(commands: impl IntoIterator<Item = &'a Parsed>) -> Self {
        let (mut first, mut others) = (None, Vec::new());
        for command in commands {
            command.each_key(&mut |key| others.extend(first.replace(hash(key))));
        }
        if let (Some(only), true) = (first, others.is_empty()) {
            return Self::One(only);
        }
        others.extend(first);
        others.sort_unstable();
        Self::Many(others)
    }

    fn as_slice(&self) -> &[u64] {
        match self {
            Self::One(hash) => std::slice::from_ref(hash),
            Self::Many(hashes) => hashes,
        }
    }

    fn overlaps(&self, other: &Self) -> bool {
        let (ours, theirs) = (self.as_slice(), other.as_slice());
        let (fewer, more) =
            if ours.len() <= theirs.len() { (ours, theirs) } else { (theirs, ours) };
        fewer.iter().any(|hash| more.binary_search(hash).is_ok())
    }
}

#[derive(Debug)]
struct UnansweredRead {
    keys: KeyHashes,
    /// The request, or `None` if the read is exclusive.
    request: Option<(Read, Target)>,
    /// Whether its reply was discarded, and it has not been sent again yet.
    is_discarded: bool,
}

/// A connection's unanswered reads.
#[derive(Debug, Default)]
pub(crate) struct ReadOrder {
    by_ticket: SlidingMap<UnansweredRead>,
    exclusive: usize,
    discarded: usize,
}

impl ReadOrder {
    /// Returns whether a read may be sent now.
    pub(crate) fn may_begin(&self, keys: impl FnOnce() -> KeyHashes, is_exclusive: bool) -> bool {
        if self.exclusive == 0 && (!is_exclusive || self.by_ticket.is_empty()) {
            return true;
        }
        let keys = keys();
        let mut rivals =
            self.by_ticket.iter().filter(|(_, read)| is_exclusive || read.request.is_none());
        !rivals.any(|(_, read)| read.keys.overlaps(&keys))
    }

    /// Records a read. Without its `request`, it is exclusive.
    pub(crate) fn begin(&mut self, ticket: u64, keys: KeyHashes, request: Option<(Read, Target)>) {
        self.exclusive += usize::from(request.is_none());
        self.by_ticket.insert(ticket, UnansweredRead { keys, request, is_discarded: false });
    }

    /// Returns whether the reply to a read must be discarded, because it has overtaken another.
    pub(crate) fn discards(&mut self, ticket: u64) -> bool {
        let Some(read) = self.by_ticket.get(ticket) else { return false };
        let earlier = || self.by_ticket.iter().take_while(|(other, _)| *other < ticket);
        let has_overtaken =
            read.is_discarded || earlier().any(|(_, other)| other.keys.overlaps(&read.keys));
        if let Some(read) = self.by_ticket.get_mut(ticket).filter(|_| has_overtaken) {
            self.discarded += usize::from(!std::mem::replace(&mut read.is_discarded, true));
        }
        has_overtaken
    }

    /// Ends a read, and sends again those that were waiting for it.
    pub(crate) fn end(&mut self, ticket: u64, requests: &mut Vec<Request>) {
        let Some(read) = self.by_ticket.get(ticket) else { return };
        self.exclusive -= usize::from(read.request.is_none());
        self.by_ticket.remove(ticket);
        if self.discarded == 0 {
            return;
        }
        // Only a read that is still in flight can be overtaken again.
        let mut in_flight: Vec<KeyHashes> = Vec::new();
        for (ticket, read) in self.by_ticket.iter_mut() {
            if !read.is_discarded || in_flight.iter().any(|keys| keys.overlaps(&read.keys)) {
                in_flight.push(read.keys.clone());
            } else if let Some((request, to)) = read.request.clone() {
                read.is_discarded = false;
                self.discarded -= 1;
                requests.push(Request { ticket, to, ask: Ask::Read(request) });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn begin(order: &mut ReadOrder, ticket: u64, key: u64) {
        let request = (Read::Versions { keys: Vec::new() }, Target::Slot(Slot::default()));
        order.begin(ticket, KeyHashes::One(key), Some(request));
    }

    #[test]
    fn read_that_overtakes_is_sent_again() {
        let (mut order, mut requests) = (ReadOrder::default(), Vec::new());
        for (ticket, key) in [(0, 7), (1, 7), (2, 8), (3, 7)] {
            begin(&mut order, ticket, key);
        }
        assert_eq!([1, 2, 3].map(|ticket| order.discards(ticket)), [true, false, true]);
        order.end(2, &mut requests);
        assert!(requests.is_empty() && !order.discards(0));
        order.end(0, &mut requests);
        assert_eq!(requests.iter().map(|request| request.ticket).collect::<Vec<_>>(), [1, 3]);
    }

    #[test]
    fn reads_of_different_keys_in_a_slot_are_ordered() {
        let [first, second] = ["{t}a", "{t}b"]
            .map(|key| KeyHashes::of([&Parsed::Read(Read::GetWithVersion { key: key.into() })]));
        assert!(first.overlaps(&second));
    }

    #[test]
    fn exclusive_read_waits_only_for_its_keys() {
        let mut order = ReadOrder::default();
        begin(&mut order, 0, 7);
        assert!(!order.may_begin(|| KeyHashes::Many(vec![7, 9]), true));
        order.begin(1, KeyHashes::Many(vec![8, 9]), None);
        assert!(!order.may_begin(|| KeyHashes::One(9), false));
        assert!(order.may_begin(|| KeyHashes::One(7), false));
    }
}
