//! Gateway-side registration of blocked clients.
//!
//! Each [`Read::Wait`] is registered with the leader of the group that owns its keys
//! ([`super::wakeup`]), and again whenever the leader or the slot's owner changes. It is answered
//! twice: with [`Reply::Nil`] once the leader has found nothing for it, and with the index of an
//! attempt when that attempt should be made. Registrations are not logged and never time out; the
//! connection enforces the client's timeout.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use kontiki_commands::command::Read;
use kontiki_routing::{Caller, Target};
use kontiki_types::{GroupId, Instant, NodeId};
use kontiki_values::Reply;

use crate::peer::ForwardedAnswer;

/// How many woken clients are remembered, and for how long. The leader drops the others by itself.
const WOKEN_MAX: usize = 1 << 16;
const WOKEN_LIFETIME: Duration = Duration::from_secs(1);

/// Interval at which registrations are refreshed, in case the leader dropped one or a message was
/// lost.
const REFRESH_INTERVAL: Duration = Duration::from_secs(5);

/// The microseconds to which the time of a refresh is rounded up, so that refreshes share frames.
const REFRESH_RESOLUTION_MICROS: u64 = 100_000;

#[derive(Debug)]
struct BlockedClient {
    caller: Caller,
    target: Target,
    read: Read,
    /// The group and the leader that the client is registered with.
    registered_at: Option<(GroupId, NodeId)>,
    /// Nodes tried since the last accepted registration. The known leader may be stale.
    tries: usize,
    retry_at: Instant,
    /// Whether the leader rejected the registration.
    is_rejected: bool,
    /// Whether the caller has been notified that it is queued.
    is_acknowledged: bool,
}

/// The blocked clients connected to this node, by request number.
#[derive(Debug, Default)]
pub(crate) struct BlockedClients {
    clients: BTreeMap<u64, BlockedClient>,
    numbers: BTreeMap<Caller, u64>,
    /// The registrations of recently woken clients. A client whose attempt goes to another group's
    /// log cancels its registration afterwards, to release the element that it has reserved.
    woken: BTreeMap<Caller, (u64, GroupId, NodeId)>,
    /// The callers in `woken`, and some that have left it, with the times at which they expire.
    woken_until: VecDeque<(Instant, Caller)>,
    /// The clients by their `retry_at`.
    retries: BTreeSet<(Instant, u64)>,
}

impl BlockedClients {
    pub(crate) fn len(&self) -> usize {
        self.clients.len()
    }

    pub(crate) fn contains(&self, number: u64) -> bool {
        self.clients.contains_key(&number)
    }

    /// Returns when the next registration is [due](BlockedClients::due).
    pub(crate) fn deadline(&self) -> Instant {
        self.retries.first().map_or(Instant::MAX, |(at, _)| *at)
    }

    /// Adds a client that is not registered with any leader yet.
    pub(crate) fn insert(
        &mut self,
        number: u64,
        caller: Caller,
        target: Target,
        read: Read,
        now: Instant,
    ) {
        let client = BlockedClient {
            caller,
            target,
            read,
            registered_at: None,
            tries: 0,
            retry_at: now,
            is_rejected: false,
            is_acknowledged: false,
        };
        self.clients.insert(number, client);
        self.numbers.insert(caller, number);
        self.retries.insert((now, number));
    }

    /// Removes a client. If it was registered, returns its request number, group and leader.
    pub(crate) fn cancel(&mut self, caller: Caller) -> Option<(u64, GroupId, NodeId)> {
        match self.numbers.get(&caller) {
            Some(&number) => self.remove(number),
            None => self.woken.remove(&caller),
        }
    }

    fn remove(&mut self, number: u64) -> Option<(u64, GroupId, NodeId)> {
        let client = self.clients.remove(&number)?;
        self.numbers.remove(&client.caller);
        self.retries.remove(&(client.retry_at, number));
        let (group, leader) = client.registered_at?;
        Some((number, group, leader))
    }

    /// Returns a client's target, and the number of nodes tried for it.
    pub(crate) fn target(&self, number: u64) -> Option<(Target, usize)> {
        self.clients.get(&number).map(|client| (client.target, client.tries))
    }

    /// Records an attempt to register a client, to be repeated at `retry_at` unless the leader
    /// acknowledges it. Returns the read to send.
    pub(crate) fn record_attempt(
        &mut self,
        number: u64,
        leader: Option<(GroupId, NodeId)>,
        retry_at: Instant,
    ) -> Option<&Read> {
        self.schedule(number, retry_at);
        let client = self.clients.get_mut(&number)?;
        client.registered_at = leader;
        client.tries += 1;
        client.is_rejected = false;
        Some(&client.read)
    }

    /// Makes a client's next attempt start with the known leader again.
    pub(crate) fn reset_tries(&mut self, number: u64) {
        if let Some(client) = self.clients.get_mut(&number) {
            client.tries = 0;
        }
    }

    /// Handles the leader's acknowledgement, wake-up or rejection. Returns the reply for the
    /// client, if it gets one.
    pub(crate) fn on_answer(
        &mut self,
        number: u64,
        answer: &ForwardedAnswer,
        now: Instant,
        retry_interval: Duration,
    ) -> Option<(Caller, Reply)> {
        let client = self.clients.get_mut(&number)?;
        let caller = client.caller;
        match answer {
            ForwardedAnswer::Reply(Reply::Nil) => {
                let is_first = !std::mem::replace(&mut client.is_acknowledged, true);
                // A later rejection may have overtaken this acknowledgement.
                if !client.is_rejected {
                    client.tries = 0;
                    let at = (now + REFRESH_INTERVAL).0.next_multiple_of(REFRESH_RESOLUTION_MICROS);
                    self.schedule(number, Instant(at));
                }
                is_first.then_some((caller, Reply::Nil))
            }
            ForwardedAnswer::Reply(Reply::Integer(attempt)) => {
                if let Some(registration) = self.remove(number) {
                    self.remember_woken(caller, registration, now);
                }
                Some((caller, Reply::Integer(*attempt)))
            }
            // The node is not the leader, or its wait queue is full.
            _ => {
                client.is_rejected = true;
                self.schedule(number, now + retry_interval);
                None
            }
        }
    }

    fn remember_woken(&mut self, caller: Caller, at: (u64, GroupId, NodeId), now: Instant) {
        while let Some(&(until, oldest)) = self.woken_until.front()
            && (until <= now || self.woken_until.len() >= WOKEN_MAX)
        {
            self.woken_until.pop_front();
            self.woken.remove(&oldest);
        }
        self.woken.insert(caller, at);
        self.woken_until.push_back((now + WOKEN_LIFETIME, caller));
    }

    /// Returns the clients whose registration must be repeated.
    pub(crate) fn due(&self, now: Instant) -> Vec<u64> {
        self.retries.iter().map_while(|&(at, number)| (at <= now).then_some(number)).collect()
    }

    /// Returns the clients that are registered with one of `groups`, or with no group.
    pub(crate) fn affected_by(&self, groups: &BTreeSet<GroupId>) -> Vec<u64> {
        self.select(|client| client.registered_at.is_none_or(|(group, _)| groups.contains(&group)))
    }

    /// Returns the clients that are not registered with the `owner` of their keys.
    pub(crate) fn misrouted(&self, owner: impl Fn(Target) -> Option<GroupId>) -> Vec<u64> {
        self.select(|client| client.registered_at.map(|(group, _)| group) != owner(client.target))
    }

    fn select(&self, predicate: impl Fn(&BlockedClient) -> bool) -> Vec<u64> {
        let selected = self.clients.iter().filter(|(_, client)| predicate(client));
        selected.map(|(&number, _)| number).collect()
    }

    /// Sets the time of a client's next registration.
    fn schedule(&mut self, number: u64, at: Instant) {
        if let Some(client) = self.clients.get_mut(&number) {
            self.retries.remove(&(std::mem::replace(&mut client.retry_at, at), number));
            self.retries.insert((at, number));
        }
    }
}

#[cfg(test)]
mod tests {
    use kontiki_routing::FIRST_GROUP;

    use super::*;

    const CLIENTS: u64 = 5000;

    fn caller(number: u64) -> Caller {
        Caller { connection: number, ticket: 1 }
    }

    /// Registers one client per interval, and gives each the leader's `answer`.
    fn answered(answer: Reply, interval_micros: u64) -> BlockedClients {
        let (mut clients, answer) = (BlockedClients::default(), ForwardedAnswer::Reply(answer));
        for number in 1..=CLIENTS {
            let (now, read) = (Instant(number * interval_micros), Read::Answer(Reply::Nil));
            clients.insert(number, caller(number), Target::Group(FIRST_GROUP), read, now);
            clients.record_attempt(number, Some((FIRST_GROUP, NodeId(1))), now);
            clients.on_answer(number, &answer, now, Duration::ZERO);
        }
        clients
    }

    #[test]
    fn refreshes_are_batched() {
        let clients = answered(Reply::Nil, 1000);
        assert_eq!(clients.deadline(), Instant(5_100_000));
        assert_eq!(clients.due(clients.deadline()), Vec::from_iter(1..=100));
    }

    /// Otherwise the leader would repeat their wake-ups.
    #[test]
    fn all_clients_that_are_woken_together_can_cancel() {
        let mut clients = answered(Reply::Integer(0), 1);
        assert_eq!(clients.deadline(), Instant::MAX);
        assert!((1..=CLIENTS).all(|number| clients.cancel(caller(number)).is_some()));
        assert_eq!(answered(Reply::Integer(0), 1000).woken.len(), 1000);
    }
}
