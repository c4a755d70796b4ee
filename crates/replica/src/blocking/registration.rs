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

/// The number of woken clients that are remembered. The reservations of others time out.
const WOKEN_MAX: usize = 1024;

/// Interval at which registrations are refreshed, in case the leader dropped one or a message was
/// lost.
const REFRESH_INTERVAL: Duration = Duration::from_secs(5);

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
    woken: VecDeque<(Caller, (u64, GroupId, NodeId))>,
    /// Earliest time at which a registration may be due.
    poll_at: Option<Instant>,
}

impl BlockedClients {
    pub(crate) fn len(&self) -> usize {
        self.clients.len()
    }

    pub(crate) fn contains(&self, number: u64) -> bool {
        self.clients.contains_key(&number)
    }

    /// Returns when [`BlockedClients::poll`] next has work to do.
    pub(crate) fn deadline(&self) -> Instant {
        self.poll_at.unwrap_or(Instant::MAX)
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
    }

    /// Removes a client. If it was registered, returns its request number, group and leader.
    pub(crate) fn cancel(&mut self, caller: Caller) -> Option<(u64, GroupId, NodeId)> {
        let Some(number) = self.numbers.remove(&caller) else {
            let at = self.woken.iter().rposition(|(woken, _)| *woken == caller)?;
            return self.woken.remove(at).map(|(_, registration)| registration);
        };
        let (group, leader) = self.clients.remove(&number)?.registered_at?;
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
        self.schedule(retry_at);
        let client = self.clients.get_mut(&number)?;
        client.registered_at = leader;
        client.tries += 1;
        client.is_rejected = false;
        client.retry_at = retry_at;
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
                // A later rejection may have overtaken this acknowledgement.
                if !client.is_rejected {
                    (client.tries, client.retry_at) = (0, now + REFRESH_INTERVAL);
                }
                let is_first = !std::mem::replace(&mut client.is_acknowledged, true);
                is_first.then_some((caller, Reply::Nil))
            }
            ForwardedAnswer::Reply(Reply::Integer(attempt)) => {
                if let Some((group, leader)) = client.registered_at {
                    self.woken.drain(..self.woken.len().saturating_sub(WOKEN_MAX));
                    self.woken.push_back((caller, (number, group, leader)));
                }
                self.clients.remove(&number);
                self.numbers.remove(&caller);
                Some((caller, Reply::Integer(*attempt)))
            }
            // The node is not the leader, or its wait queue is full.
            _ => {
                client.is_rejected = true;
                client.retry_at = now + retry_interval;
                self.schedule(now + retry_interval);
                None
            }
        }
    }

    /// Returns the clients whose registration must be repeated, or `None` before the deadline. Call
    /// [`BlockedClients::reschedule`] after repeating them.
    pub(crate) fn poll(&mut self, now: Instant) -> Option<Vec<u64>> {
        self.poll_at.take_if(|at| *at <= now)?;
        Some(self.select(|client| client.retry_at <= now))
    }

    /// Schedules the next poll for the earliest retry.
    pub(crate) fn reschedule(&mut self) {
        if let Some(at) = self.clients.values().map(|client| client.retry_at).min() {
            self.schedule(at);
        }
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

    fn schedule(&mut self, at: Instant) {
        self.poll_at = Some(self.deadline().min(at));
    }
}
