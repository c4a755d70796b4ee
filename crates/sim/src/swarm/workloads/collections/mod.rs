//! Collections workload: hashes, lists, sets, sorted sets and streams, with transactions, scripts
//! and blocking commands. Histories are checked against the reference model ([`crate::reference`]).
//!
//! Keys are grouped into *key sets*, each in one slot. Clients periodically switch to a new key
//! set, which keeps each history short. The old key sets must still be intact at the end.

mod requests;

use std::time::Duration;

use kontiki_resp::Reply;
use kontiki_types::{Instant, NodeId};

use crate::history::{Operation, Outcome, Request};
use crate::invariants::{Checked, Violation};
use crate::random::Random;
use crate::reference::order::{self, Found};
use crate::store_cluster::{Call, ClientId, Ended};
use crate::swarm::{Alarm, Swarm};
use requests::{Keys, WAITS_MAX};

/// The number of slots that hold key sets. Other workloads share these slots.
const SLOTS: usize = 2;
/// The limits on a key set's operations, and on those with an unknown outcome, before clients
/// switch to the next.
const OPERATIONS: usize = 60;
const UNKNOWN: usize = 5;
/// The checker's step budget per key set.
const STEPS_MAX: u64 = 50_000;
/// The range of think times between calls.
const THINK: (Duration, Duration) = (Duration::from_micros(200), Duration::from_millis(120));
/// The client's reply timeout.
const TIMEOUT: Duration = Duration::from_millis(WAITS_MAX + 1500);

/// The collections workload's clients and histories.
#[derive(Debug, Default)]
pub(crate) struct Collections {
    clients: Vec<Client>,
    key_sets: Vec<KeySet>,
    requests: u64,
}

#[derive(Debug, Default)]
struct KeySet {
    called: usize,
    unknown: usize,
    operations: Vec<Operation>,
}

#[derive(Debug)]
struct Client {
    id: ClientId,
    random: Random,
    generation: u64,
    /// The key set and the request in flight.
    in_flight: Option<(usize, Request)>,
}

impl Collections {
    /// Returns a slot's current key set, starting a new one if it is full.
    fn key_set(&mut self, slot: usize) -> usize {
        let last = (0..self.key_sets.len()).rev().find(|at| at % SLOTS == slot);
        let is_open = |at: &usize| {
            let key_set = &self.key_sets[*at];
            key_set.called < OPERATIONS && key_set.unknown < UNKNOWN
        };
        last.filter(is_open).unwrap_or_else(|| {
            let at = last.map_or(slot, |at| at + SLOTS);
            self.key_sets.resize_with(self.key_sets.len().max(at + 1), KeySet::default);
            at
        })
    }

    fn note(&mut self, key_set: usize, operation: Operation) {
        let key_set = &mut self.key_sets[key_set];
        key_set.unknown += usize::from(operation.outcome == Outcome::Unknown);
        key_set.operations.push(operation);
    }
}

fn keys(key_set: usize) -> Keys {
    Keys {
        front: format!("{{r{}}}{key_set}", key_set % SLOTS),
        are_large: key_set / SLOTS % 3 == 1,
    }
}

fn call_of(request: &Request) -> Call {
    match request {
        Request::Command(words) => Call::of(vec![words.clone()]),
        Request::Transaction(inner) => {
            let word = |word: &'static str| vec![vec![word.into()]];
            Call::of([word("MULTI"), inner.clone(), word("EXEC")].concat())
        }
    }
}

impl Swarm {
    pub(crate) fn make_clients_of_collections(&mut self) {
        let nodes = self.cluster.node_ids();
        let mut random = Random::new(self.plan.seed ^ 0xc011);
        for at in 0..self.plan.of_collections {
            let id = self.cluster.client(nodes[at % nodes.len()]);
            let random = random.fork();
            self.collections.clients.push(Client { id, random, generation: 0, in_flight: None });
            self.collection_soon(at);
        }
    }

    pub(crate) fn collection_clients_idle(&self) -> bool {
        self.collections.clients.iter().all(|client| client.in_flight.is_none())
    }

    fn collection_soon(&mut self, at: usize) {
        let wait = self.collections.clients[at].random.time(THINK.0, THINK.1);
        self.collection_alarm_in(at, wait);
    }

    fn collection_alarm_in(&mut self, at: usize, wait: Duration) {
        let client = &mut self.collections.clients[at];
        client.generation += 1;
        let alarm = Alarm::Collection(at, client.generation);
        self.set(self.cluster.now() + wait, alarm);
    }

    /// Handles a client's timer: sends its next call, or times out the current one.
    pub(crate) fn collection_alarm(&mut self, at: usize, generation: u64) {
        let client = &self.collections.clients[at];
        if client.generation != generation {
            return;
        }
        if client.in_flight.is_some() {
            return self.collection_elsewhere(at);
        }
        if !self.is_serving {
            return;
        }
        let slot = self.collections.clients[at].random.below(SLOTS as u64) as usize;
        let key_set = self.collections.key_set(slot);
        self.collections.requests += 1;
        let new = self.collections.requests;
        let client = &mut self.collections.clients[at];
        let request = keys(key_set).request(&mut client.random, new);
        if !self.cluster.call(client.id, &call_of(&request)) {
            self.collection_elsewhere(at);
            return self.collection_soon(at);
        }
        client.in_flight = Some((key_set, request));
        self.collections.key_sets[key_set].called += 1;
        self.collection_alarm_in(at, TIMEOUT);
    }

    fn collection_elsewhere(&mut self, at: usize) {
        let nodes = self.cluster.node_ids();
        let client = &mut self.collections.clients[at];
        let node = client.random.pick(&nodes).copied().unwrap_or(nodes[0]);
        self.cluster.turn_to(client.id, node);
    }

    /// Handles a completed call. Returns the call if it belongs to another workload.
    pub(crate) fn on_collection_reply(&mut self, ended: Ended) -> Option<Ended> {
        let clients = &mut self.collections.clients;
        let Some(at) = clients.iter().position(|client| client.id == ended.client) else {
            return Some(ended);
        };
        if let Some((key_set, request)) = clients[at].in_flight.take() {
            let outcome = Outcome::of(ended.reply().cloned(), ended.at.0 * 1000);
            let call = ended.asked.0 * 1000;
            self.collections.note(key_set, Operation { client: at as u64, request, call, outcome });
        }
        if !ended.whole {
            self.collection_elsewhere(at);
        }
        self.collection_soon(at);
        None
    }

    /// Reads each key set a final time, and checks its history for linearizability.
    pub(crate) fn verify_collections(&mut self, nodes: &[NodeId]) -> Checked {
        for at in 0..self.collections.key_sets.len() {
            let request = keys(at).all();
            let asked = self.cluster.now();
            let reply = self.ask_finally(nodes[at % nodes.len()], &call_of(&request))?;
            self.note_last(at, request, asked, reply);
            let operations = &self.collections.key_sets[at].operations;
            match order::search(operations, STEPS_MAX) {
                Found::Order => self.linearizable += 1,
                Found::Open => self.no_verdict += 1,
                Found::None => {
                    let seen = order::explain(operations, STEPS_MAX);
                    return Err(Violation::new("Linearizability", format!("no order for{seen}")));
                }
            }
        }
        Ok(())
    }

    fn note_last(&mut self, key_set: usize, request: Request, asked: Instant, reply: Reply) {
        let outcome = Outcome::of(Some(reply), self.cluster.now().0 * 1000);
        let (client, call) = (self.collections.clients.len() as u64, asked.0 * 1000);
        self.collections.note(key_set, Operation { client, request, call, outcome });
    }
}
