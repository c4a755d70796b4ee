//! The leader's wait queue of the clients blocked on a group's keys.
//!
//! A client is woken when its key has data, and its gateway then executes an ordinary command.
//! Until the leader sees that command's outcome, the client reserves one element, so no more
//! clients are woken than there are elements. A client that does not respond in time loses its
//! reservation and is woken again: its gateway may be down, or the wake-up may have been lost.
//!
//! Invariant: every key with blocked clients is being [queried](WaitQueue::begin_query), or was
//! queried after its last change and had nothing for them, or has as many woken clients as
//! elements.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use kontiki_commands::command::{Parsed, Read};
use kontiki_types::injection::{InjectedBug, injected};
use kontiki_types::{ClientId, CollectBTree, Instant, LogTime, NodeId};

use crate::peer::ForwardedId;

/// How long a woken client keeps its reservation, and the interval between repeated wake-ups.
const WAKEUP_TIMEOUT: Duration = Duration::from_millis(100);

/// Number of wake-ups after which an unresponsive client is dropped.
const WAKEUPS_MAX: u32 = 10;

/// The minimum time for which a remote client stays queued without a refresh. Gateways refresh far
/// more often, and a late refresh restores the client's position.
const LEASE: Duration = Duration::from_secs(60);

/// The recipient of a wake-up: a local request by number, or a request on another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum WakeTarget {
    Local(u64),
    Remote(NodeId, ForwardedId),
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
    pub(crate) target: WakeTarget,
    pub(crate) attempt: usize,
}

/// The consequences of a query of one key.
#[derive(Debug, Default)]
pub(crate) struct QueryOutcome {
    pub(crate) wakeups: Vec<Wakeup>,
    /// The new clients whose keys have now all been queried, and have nothing for them.
    pub(crate) blocked: Vec<WakeTarget>,
    /// Whether the key must be queried again.
    pub(crate) is_changed: bool,
}

/// A query of one key that has not been answered yet.
#[derive(Debug, Default)]
struct PendingQuery {
    attempts: Vec<Parsed>,
    /// The clients for which it is the first query of the key.
    newcomers: BTreeSet<QueuePosition>,
}

#[derive(Debug)]
struct WokenClient {
    key: Bytes,
    attempt: usize,
    /// Whether the client reserves an element.
    has_reservation: bool,
    wakeups: u32,
    resend_at: Instant,
}

/// The clients blocked on one key.
#[derive(Debug, Default)]
struct KeyWaiters {
    /// The distinct attempts, each with the clients that are waiting to make it and have not been
    /// woken.
    waiters_by_attempt: Vec<(Parsed, BTreeSet<QueuePosition>)>,
    /// The clients that arrived after the last query began.
    newcomers: BTreeSet<QueuePosition>,
    /// Number of woken clients that reserve an element.
    reservations: i64,
    /// The woken clients that were blocked before their element arrived, even if they are overdue.
    claimants: BTreeSet<WakeTarget>,
    pending_query: Option<PendingQuery>,
    /// Whether the key has changed since the pending query was issued.
    is_changed: bool,
}

#[derive(Debug, Default)]
pub(crate) struct WaitQueue {
    waiters: BTreeMap<QueuePosition, (Waiter, Option<WokenClient>)>,
    positions: BTreeMap<WakeTarget, QueuePosition>,
    keys: BTreeMap<Bytes, KeyWaiters>,
    /// The woken clients.
    woken: BTreeSet<(ClientId, QueuePosition)>,
    /// The remote clients that are dropped at `sweep_at` unless their gateway refreshes them.
    unrefreshed: BTreeSet<WakeTarget>,
    sweep_at: Instant,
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

    /// Returns the keys that have blocked clients.
    pub(crate) fn keys(&self) -> impl Iterator<Item = &Bytes> {
        self.keys.keys()
    }

    /// Returns whether a client waits to take an element from a key, rather than only to read it.
    pub(crate) fn has_consumers(&self, name: &[u8]) -> bool {
        let mut attempts = self.keys.get(name).into_iter().flat_map(|key| &key.waiters_by_attempt);
        attempts.any(|(attempt, _)| matches!(attempt, Parsed::Write(_)))
    }

    /// Returns the woken clients that had to wait for an element of a key, and have yet to pop.
    pub(crate) fn claimants(&self, name: &[u8]) -> impl Iterator<Item = WakeTarget> {
        self.keys.get(name).into_iter().flat_map(|key| key.claimants.iter().copied())
    }

    pub(crate) fn is_querying(&self, name: &[u8]) -> bool {
        self.keys.get(name).is_some_and(|key| key.pending_query.is_some())
    }

    pub(crate) fn is_woken(&self, client: ClientId) -> bool {
        self.wakeups_of(client).next().is_some()
    }

    fn wakeups_of(&self, client: ClientId) -> impl Iterator<Item = WakeTarget> {
        let lowest = (LogTime(0), ClientId::default(), WakeTarget::Local(0));
        let woken = self.woken.range((client, lowest)..);
        woken.map_while(move |(other, (_, _, target))| (*other == client).then_some(*target))
    }

    /// Renews a client's lease, and drops the clients whose lease has expired, because their gateway
    /// crashed or their cancellation was lost. Returns the keys to query.
    pub(crate) fn renew_lease(&mut self, target: WakeTarget, now: Instant) -> Vec<Bytes> {
        self.unrefreshed.remove(&target);
        if now < self.sweep_at {
            return Vec::new();
        }
        let expired = std::mem::take(&mut self.unrefreshed);
        let keys = expired.into_iter().filter_map(|target| self.remove(target)).collect();
        let is_remote = |target: &WakeTarget| matches!(target, WakeTarget::Remote(..));
        self.unrefreshed = self.positions.keys().copied().filter(is_remote).collect_btree();
        self.sweep_at = now + LEASE;
        keys
    }

    /// Enqueues a client, unless it is already queued. Returns the keys to query.
    pub(crate) fn add(&mut self, target: WakeTarget, waiter: Waiter) -> Vec<Bytes> {
        if self.positions.contains_key(&target) {
            return Vec::new();
        }
        let position = (waiter.since, waiter.client, target);
        let keys: Vec<Bytes> = waiter.attempts.iter().filter_map(first_key).collect();
        self.positions.insert(target, position);
        self.link(position, &waiter);
        self.waiters.insert(position, (waiter, None));
        keys
    }

    /// Adds a client to the queues of its keys.
    fn link(&mut self, position: QueuePosition, waiter: &Waiter) {
        for (name, attempt) in by_key(&waiter.attempts) {
            let key = self.keys.entry(name).or_default();
            match key.waiters_by_attempt.iter_mut().find(|(known, _)| known == attempt) {
                Some((_, positions)) => drop(positions.insert(position)),
                None => key.waiters_by_attempt.push((attempt.clone(), BTreeSet::from([position]))),
            }
            key.newcomers.insert(position);
        }
    }

    /// Returns whether a client is queued, and all its keys have been queried since it arrived.
    pub(crate) fn is_checked(&self, target: WakeTarget) -> bool {
        let Some(position) = self.positions.get(&target) else { return false };
        let Some((waiter, None)) = self.waiters.get(position) else { return false };
        by_key(&waiter.attempts).filter_map(|(name, _)| self.keys.get(&name)).all(|key| {
            let is_in = |query: &PendingQuery| query.newcomers.contains(position);
            !key.newcomers.contains(position) && !key.pending_query.as_ref().is_some_and(is_in)
        })
    }

    /// Removes a client from the queues of its keys.
    fn unlink(&mut self, position: QueuePosition, attempts: &[Parsed]) {
        for (name, _) in by_key(attempts) {
            let Some(key) = self.keys.get_mut(&name) else { continue };
            key.newcomers.remove(&position);
            for (_, positions) in &mut key.waiters_by_attempt {
                positions.remove(&position);
            }
            key.waiters_by_attempt.retain(|(_, positions)| !positions.is_empty());
            self.remove_key_if_unused(&name);
        }
    }

    fn remove_key_if_unused(&mut self, name: &Bytes) {
        let is_unused = |key: &KeyWaiters| {
            key.waiters_by_attempt.is_empty()
                && key.reservations == 0
                && key.claimants.is_empty()
                && key.pending_query.is_none()
        };
        if self.keys.get(name).is_some_and(is_unused) {
            self.keys.remove(name);
        }
    }

    /// Dequeues a client. If it had been woken, returns the key to query, which may have an element
    /// for the next client.
    pub(crate) fn remove(&mut self, target: WakeTarget) -> Option<Bytes> {
        let position = self.positions.remove(&target)?;
        let (waiter, woken) = self.waiters.remove(&position)?;
        match woken {
            Some(woken) => {
                self.woken.remove(&(waiter.client, position));
                self.release_reservation(target, &woken);
                Some(woken.key)
            }
            None => {
                self.unlink(position, &waiter.attempts);
                None
            }
        }
    }

    fn release_reservation(&mut self, target: WakeTarget, woken: &WokenClient) {
        if let Some(key) = self.keys.get_mut(&woken.key) {
            key.reservations -= i64::from(woken.has_reservation);
            key.claimants.remove(&target);
            self.remove_key_if_unused(&woken.key);
        }
    }

    /// Returns whether any wake-up is outstanding.
    pub(crate) fn has_wakeups(&self) -> bool {
        !self.woken.is_empty()
    }

    /// Completes a client's wake-ups once one of its commands has been applied. Returns the keys to
    /// query.
    pub(crate) fn complete_wakeups(&mut self, client: ClientId) -> Vec<Bytes> {
        let target: Vec<WakeTarget> = self.wakeups_of(client).collect();
        target.into_iter().filter_map(|target| self.remove(target)).collect()
    }

    /// Starts a query of a key. Returns the attempts to evaluate: the query counts how many clients
    /// could make each one now. Returns `None` if no client is blocked on the key, or a query is
    /// already outstanding.
    pub(crate) fn begin_query(&mut self, name: &Bytes) -> Option<Vec<Parsed>> {
        let key = self.keys.get_mut(name)?;
        let is_querying = key.pending_query.is_some();
        key.is_changed = is_querying && !injected(InjectedBug::ChangeMissed);
        if is_querying || key.waiters_by_attempt.is_empty() {
            return None;
        }
        let attempts: Vec<Parsed> =
            key.waiters_by_attempt.iter().map(|(attempt, _)| attempt.clone()).collect();
        let newcomers = std::mem::take(&mut key.newcomers);
        key.pending_query = Some(PendingQuery { attempts: attempts.clone(), newcomers });
        Some(attempts)
    }

    /// Handles the result of a query from [`WaitQueue::begin_query`].
    pub(crate) fn finish_query(
        &mut self,
        name: &Bytes,
        counts: &[i64],
        now: Instant,
    ) -> QueryOutcome {
        let Some(key) = self.keys.get_mut(name) else { return QueryOutcome::default() };
        let PendingQuery { attempts: queried, newcomers } =
            key.pending_query.take().unwrap_or_default();
        let is_new = |position: &QueuePosition| {
            self.waiters.get(position).is_some_and(|(waiter, _)| waiter.is_new)
        };
        let woken_on_error: BTreeSet<_> = newcomers.iter().copied().filter(is_new).collect_btree();
        let mut wakeups = Vec::new();
        // Wake the longest-waiting client that can be served, until there is none. A count of -1
        // means that the attempt would fail, and `i64::MAX` that it consumes no element.
        while let Some(key) = self.keys.get(name) {
            let next = |(attempt, positions): &(Parsed, BTreeSet<QueuePosition>)| {
                let count = counts.get(queried.iter().position(|known| known == attempt)?)?;
                match count {
                    -1 => positions.intersection(&woken_on_error).next().copied(),
                    count
                        if *count > key.reservations && injected(InjectedBug::LastServedFirst) =>
                    {
                        positions.last().copied()
                    }
                    count if *count > key.reservations => positions.first().copied(),
                    _ => None,
                }
                .map(|position| (position, *count != i64::MAX))
            };
            let Some((position, reserves)) = key.waiters_by_attempt.iter().filter_map(next).min()
            else {
                break;
            };
            let has_waited = !newcomers.contains(&position) && !key.newcomers.contains(&position);
            wakeups.extend(self.wake(name, position, reserves, now));
            if let Some(key) = self.keys.get_mut(name).filter(|_| reserves && has_waited) {
                key.claimants.insert(position.2);
            }
        }
        let is_changed = self.keys.get(name).is_some_and(|key| key.is_changed);
        self.remove_key_if_unused(name);
        let targets = newcomers.into_iter().map(|(_, _, target)| target);
        let blocked = targets.filter(|&target| self.is_checked(target)).collect();
        QueryOutcome { wakeups, blocked, is_changed }
    }

    fn wake(
        &mut self,
        name: &Bytes,
        position: QueuePosition,
        reserves: bool,
        now: Instant,
    ) -> Option<Wakeup> {
        let (waiter, woken) = self.waiters.get_mut(&position)?;
        let attempt =
            waiter.attempts.iter().position(|attempt| first_key(attempt).as_ref() == Some(name))?;
        let again_at = now + WAKEUP_TIMEOUT;
        *woken = Some(WokenClient {
            key: name.clone(),
            attempt,
            has_reservation: reserves,
            wakeups: 1,
            resend_at: again_at,
        });
        waiter.is_new = false;
        let (client, attempts) = (waiter.client, waiter.attempts.clone());
        self.woken.insert((client, position));
        if let Some(key) = self.keys.get_mut(name) {
            key.reservations += i64::from(reserves);
        }
        self.unlink(position, &attempts);
        Some(Wakeup { target: position.2, attempt })
    }

    /// Returns when [`WaitQueue::resend_overdue`] next has work to do.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        let woken =
            self.woken.iter().filter_map(|(_, position)| self.waiters.get(position)?.1.as_ref());
        woken.map(|woken| woken.resend_at).min()
    }

    /// Resends the wake-ups that have timed out, and releases their reservations so that other
    /// clients can be woken. Returns the wake-ups and the keys to query.
    pub(crate) fn resend_overdue(&mut self, now: Instant) -> (Vec<Wakeup>, Vec<Bytes>) {
        let (mut wakeups, mut keys) = (Vec::new(), Vec::new());
        let never_expires = injected(InjectedBug::CalledForEver);
        let positions: Vec<QueuePosition> =
            self.woken.iter().map(|(_, position)| *position).collect();
        for position in positions {
            let Some((_, Some(woken))) = self.waiters.get_mut(&position) else { continue };
            if woken.resend_at > now {
                continue;
            }
            if woken.wakeups >= WAKEUPS_MAX && !never_expires {
                keys.extend(self.remove(position.2));
                continue;
            }
            woken.wakeups += 1;
            woken.resend_at = now + WAKEUP_TIMEOUT;
            wakeups.push(Wakeup { target: position.2, attempt: woken.attempt });
            if !never_expires && std::mem::take(&mut woken.has_reservation) {
                let name = woken.key.clone();
                if let Some(key) = self.keys.get_mut(&name) {
                    key.reservations -= 1;
                }
                keys.push(name);
            }
        }
        (wakeups, keys)
    }

    /// Dequeues and returns all clients blocked on a key that this group no longer serves.
    pub(crate) fn dismiss(&mut self, name: &Bytes) -> Vec<WakeTarget> {
        let Some(key) = self.keys.get_mut(name) else { return Vec::new() };
        key.pending_query = None;
        let positions = key
            .waiters_by_attempt
            .iter()
            .flat_map(|(_, positions)| positions.iter().map(|position| position.2));
        let target: Vec<WakeTarget> = positions.collect();
        target.iter().for_each(|target| drop(self.remove(*target)));
        self.remove_key_if_unused(name);
        target
    }
}

#[cfg(test)]
mod tests;
