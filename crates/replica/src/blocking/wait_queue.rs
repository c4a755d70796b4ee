//! The leader's wait queue of the clients blocked on a group's keys.
//!
//! A client is woken when its key has data, and its gateway then executes an ordinary command.
//! Until the leader sees that command's outcome, the client reserves one element, so no more
//! clients are woken than there are elements. A client that does not respond in time loses its
//! reservation and is woken again: its gateway may be down, or the wake-up may have been lost.
//!
//! Invariant: every key with blocked clients is being [queried](WaitQueue::look), or was queried
//! after its last change and had nothing for them, or has as many woken clients as elements.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use kontiki_kv::command::{Parsed, Read};
use kontiki_types::injection::{InjectedBug, injected};
use kontiki_types::{ClientId, Instant, LogTime, NodeId};

use crate::peer::Asker;

/// How long a woken client keeps its reservation, and the interval between repeated wake-ups.
const WAKEUP_TIMEOUT: Duration = Duration::from_millis(100);

/// Number of wake-ups after which an unresponsive client is dropped.
const WAKEUPS_MAX: u32 = 10;

/// The recipient of a wake-up: a local request by number, or a request on another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum WakeTarget {
    Here(u64),
    Node(NodeId, Asker),
}

/// A client's position in the queue. The longest-waiting client sorts first.
type QueuePosition = (LogTime, ClientId, WakeTarget);

/// A blocked client and the commands that it is waiting to execute.
#[derive(Debug)]
pub(crate) struct Waiter {
    pub(crate) client: ClientId,
    pub(crate) since: LogTime,
    /// Whether the client should also be woken for errors.
    pub(crate) is_new: bool,
    pub(crate) attempts: Vec<Parsed>,
}

impl Waiter {
    /// Converts a [`Read::Wait`] into a waiter.
    pub(crate) fn from_read(read: &Read) -> Option<Self> {
        let Read::Wait { client, since, is_new, attempts } = read else { return None };
        Some(Self { client: *client, since: *since, is_new: *is_new, attempts: attempts.clone() })
    }
}

/// A wake-up, with the index of the attempt that can now succeed.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Wakeup {
    pub(crate) whom: WakeTarget,
    pub(crate) attempt: usize,
}

#[derive(Debug)]
struct WokenClient {
    key: Bytes,
    attempt: usize,
    /// Whether the client reserves an element.
    counts: bool,
    times: u32,
    again_at: Instant,
}

/// The clients blocked on one key.
#[derive(Debug, Default)]
struct KeyWaiters {
    /// The distinct attempts, each with the clients that are waiting to make it and have not been
    /// woken.
    wants: Vec<(Parsed, BTreeSet<QueuePosition>)>,
    /// The clients that should also be woken for errors.
    new: BTreeSet<QueuePosition>,
    /// Number of woken clients that reserve an element.
    called: i64,
    /// The attempts in the outstanding query, if there is one.
    asked: Option<Vec<Parsed>>,
    /// Whether the key has changed since that query was issued.
    is_changed: bool,
}

#[derive(Debug, Default)]
pub(crate) struct WaitQueue {
    waiters: BTreeMap<QueuePosition, (Waiter, Option<WokenClient>)>,
    places: BTreeMap<WakeTarget, QueuePosition>,
    keys: BTreeMap<Bytes, KeyWaiters>,
    /// The woken clients.
    called: BTreeSet<(ClientId, QueuePosition)>,
}

fn first_key(attempt: &Parsed) -> Option<Bytes> {
    attempt.keys().first().map(|&key| key.clone())
}

/// Returns the first attempt for each key. As in Redis 7.0, a client that names a key twice waits
/// for it once.
fn by_key(attempts: &[Parsed]) -> impl Iterator<Item = (Bytes, &Parsed)> {
    let mut seen = BTreeSet::new();
    let keyed = attempts.iter().filter_map(|attempt| Some((first_key(attempt)?, attempt)));
    keyed.filter(move |(key, _)| seen.insert(key.clone()))
}

impl WaitQueue {
    pub(crate) fn len(&self) -> usize {
        self.waiters.len()
    }

    /// Enqueues a client, unless it is already queued. Returns the keys to query.
    pub(crate) fn add(&mut self, whom: WakeTarget, waiter: Waiter) -> Vec<Bytes> {
        if self.places.contains_key(&whom) {
            return Vec::new();
        }
        let place = (waiter.since, waiter.client, whom);
        let keys: Vec<Bytes> = waiter.attempts.iter().filter_map(first_key).collect();
        self.places.insert(whom, place);
        self.enter(place, &waiter);
        self.waiters.insert(place, (waiter, None));
        keys
    }

    /// Adds a client to the queues of its keys.
    fn enter(&mut self, place: QueuePosition, waiter: &Waiter) {
        for (name, attempt) in by_key(&waiter.attempts) {
            let key = self.keys.entry(name).or_default();
            match key.wants.iter_mut().find(|(known, _)| known == attempt) {
                Some((_, places)) => drop(places.insert(place)),
                None => key.wants.push((attempt.clone(), BTreeSet::from([place]))),
            }
            if waiter.is_new {
                key.new.insert(place);
            }
        }
    }

    /// Removes a client from the queues of its keys.
    fn leave(&mut self, place: QueuePosition, attempts: &[Parsed]) {
        for (name, _) in by_key(attempts) {
            let Some(key) = self.keys.get_mut(&name) else { continue };
            key.new.remove(&place);
            for (_, places) in &mut key.wants {
                places.remove(&place);
            }
            key.wants.retain(|(_, places)| !places.is_empty());
            self.forget(&name);
        }
    }

    fn forget(&mut self, name: &Bytes) {
        let is_over =
            |key: &KeyWaiters| key.wants.is_empty() && key.called == 0 && key.asked.is_none();
        if self.keys.get(name).is_some_and(is_over) {
            self.keys.remove(name);
        }
    }

    /// Dequeues a client. If it had been woken, returns the key to query, which may have an element
    /// for the next client.
    pub(crate) fn remove(&mut self, whom: WakeTarget) -> Option<Bytes> {
        let place = self.places.remove(&whom)?;
        let (waiter, called) = self.waiters.remove(&place)?;
        match called {
            Some(called) => {
                self.called.remove(&(waiter.client, place));
                self.release_reservation(&called);
                Some(called.key)
            }
            None => {
                self.leave(place, &waiter.attempts);
                None
            }
        }
    }

    fn release_reservation(&mut self, called: &WokenClient) {
        if let Some(key) = self.keys.get_mut(&called.key) {
            key.called -= i64::from(called.counts);
            self.forget(&called.key);
        }
    }

    /// Returns whether any wake-up is outstanding.
    pub(crate) fn has_wakeups(&self) -> bool {
        !self.called.is_empty()
    }

    /// Completes a client's wake-ups once one of its commands has been applied. Returns the keys to
    /// query.
    pub(crate) fn came(&mut self, client: ClientId) -> Vec<Bytes> {
        let all = (LogTime(0), ClientId::default(), WakeTarget::Here(0));
        let called = self.called.range((client, all)..).take_while(|(other, _)| *other == client);
        let whom: Vec<WakeTarget> = called.map(|(_, (_, _, whom))| *whom).collect();
        whom.into_iter().filter_map(|whom| self.remove(whom)).collect()
    }

    /// Starts a query of a key. Returns the attempts to evaluate: the query counts how many clients
    /// could make each one now. Returns `None` if no client is blocked on the key, or a query is
    /// already outstanding.
    pub(crate) fn look(&mut self, name: &Bytes) -> Option<Vec<Parsed>> {
        let key = self.keys.get_mut(name)?;
        let is_looked_at = key.asked.is_some();
        key.is_changed = is_looked_at && !injected(InjectedBug::ChangeMissed);
        if is_looked_at || key.wants.is_empty() {
            return None;
        }
        let attempts: Vec<Parsed> = key.wants.iter().map(|(attempt, _)| attempt.clone()).collect();
        key.asked = Some(attempts.clone());
        Some(attempts)
    }

    /// Handles the result of a query from [`WaitQueue::look`]. Returns the wake-ups, and whether
    /// the key must be queried again.
    pub(crate) fn found(
        &mut self,
        name: &Bytes,
        counts: &[i64],
        now: Instant,
    ) -> (Vec<Wakeup>, bool) {
        let Some(key) = self.keys.get_mut(name) else { return (Vec::new(), false) };
        let asked = key.asked.take().unwrap_or_default();
        let new = std::mem::take(&mut key.new);
        let mut calls = Vec::new();
        // Wake the longest-waiting client that can be served, until there is none. A count of -1
        // means that the attempt would fail, and `i64::MAX` that it consumes no element.
        while let Some(key) = self.keys.get(name) {
            let next = |(attempt, places): &(Parsed, BTreeSet<QueuePosition>)| {
                let count = counts.get(asked.iter().position(|known| known == attempt)?)?;
                match count {
                    -1 => places.intersection(&new).next().copied(),
                    count if *count > key.called && injected(InjectedBug::LastServedFirst) => {
                        places.last().copied()
                    }
                    count if *count > key.called => places.first().copied(),
                    _ => None,
                }
                .map(|place| (place, *count != i64::MAX))
            };
            let Some((place, counts)) = key.wants.iter().filter_map(next).min() else { break };
            calls.extend(self.call(name, place, counts, now));
        }
        let is_changed = self.keys.get(name).is_some_and(|key| key.is_changed);
        self.forget(name);
        (calls, is_changed)
    }

    fn call(
        &mut self,
        name: &Bytes,
        place: QueuePosition,
        counts: bool,
        now: Instant,
    ) -> Option<Wakeup> {
        let (waiter, called) = self.waiters.get_mut(&place)?;
        let attempt =
            waiter.attempts.iter().position(|one| first_key(one).as_ref() == Some(name))?;
        let again_at = now + WAKEUP_TIMEOUT;
        *called = Some(WokenClient { key: name.clone(), attempt, counts, times: 1, again_at });
        waiter.is_new = false;
        let (client, attempts) = (waiter.client, waiter.attempts.clone());
        self.called.insert((client, place));
        if let Some(key) = self.keys.get_mut(name) {
            key.called += i64::from(counts);
        }
        self.leave(place, &attempts);
        Some(Wakeup { whom: place.2, attempt })
    }

    /// Returns when [`WaitQueue::overdue`] next has work to do.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        let called =
            self.called.iter().filter_map(|(_, place)| self.waiters.get(place)?.1.as_ref());
        called.map(|called| called.again_at).min()
    }

    /// Resends the wake-ups that have timed out, and releases their reservations so that other
    /// clients can be woken. Returns the wake-ups and the keys to query.
    pub(crate) fn overdue(&mut self, now: Instant) -> (Vec<Wakeup>, Vec<Bytes>) {
        let (mut calls, mut keys) = (Vec::new(), Vec::new());
        let for_ever = injected(InjectedBug::CalledForEver);
        let places: Vec<QueuePosition> = self.called.iter().map(|(_, place)| *place).collect();
        for place in places {
            let Some((_, Some(called))) = self.waiters.get_mut(&place) else { continue };
            if called.again_at > now {
                continue;
            }
            if called.times >= WAKEUPS_MAX && !for_ever {
                keys.extend(self.remove(place.2));
                continue;
            }
            called.times += 1;
            called.again_at = now + WAKEUP_TIMEOUT;
            calls.push(Wakeup { whom: place.2, attempt: called.attempt });
            if !for_ever && std::mem::take(&mut called.counts) {
                let name = called.key.clone();
                if let Some(key) = self.keys.get_mut(&name) {
                    key.called -= 1;
                }
                keys.push(name);
            }
        }
        (calls, keys)
    }

    /// Dequeues and returns all clients blocked on a key that this group no longer serves.
    pub(crate) fn dismiss(&mut self, name: &Bytes) -> Vec<WakeTarget> {
        let Some(key) = self.keys.get_mut(name) else { return Vec::new() };
        key.asked = None;
        let places = key.wants.iter().flat_map(|(_, places)| places.iter().map(|place| place.2));
        let whom: Vec<WakeTarget> = places.collect();
        whom.iter().for_each(|whom| drop(self.remove(*whom)));
        self.forget(name);
        whom
    }
}

#[cfg(test)]
mod tests;
