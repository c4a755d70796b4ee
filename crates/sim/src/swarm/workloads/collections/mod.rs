//! Collections workload: hashes, lists, sets, sorted sets and streams, with transactions, scripts
//! and blocking commands. Histories are checked against the reference model ([`crate::reference`]).
//!
//! Keys are grouped into *key sets*, each in one slot. Clients periodically switch to a new key
//! set, which keeps each history short. The old key sets must still be intact at the end.

mod requests;

use std::time::Duration;

use kontiki_resp::Reply;
use kontiki_types::{Instant, NodeId};

use super::clients::think_time;
use crate::history::{Operation, Outcome, Request};
use crate::invariants::{Checked, Violation};
use crate::random::Random;
use crate::reference::order::{self, SearchResult};
use crate::store_cluster::{Call, ClientId, CompletedCall};
use crate::swarm::{Alarm, Swarm};
use requests::{BLOCK_MS_MAX, Keys};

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
const TIMEOUT: Duration = Duration::from_millis(BLOCK_MS_MAX + 1500);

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
        let last = (0..self.key_sets.len()).rev().find(|index| index % SLOTS == slot);
        let is_open = |index: &usize| {
            let key_set = &self.key_sets[*index];
            key_set.called < OPERATIONS && key_set.unknown < UNKNOWN
        };
        last.filter(is_open).unwrap_or_else(|| {
            let index = last.map_or(slot, |index| index + SLOTS);
            self.key_sets.resize_with(self.key_sets.len().max(index + 1), KeySet::default);
            index
        })
    }

    fn record(&mut self, key_set: usize, operation: Operation) {
        let key_set = &mut self.key_sets[key_set];
        key_set.unknown += usize::from(operation.outcome == Outcome::Unknown);
        key_set.operations.push(operation);
    }
}

fn keys(key_set: usize) -> Keys {
    Keys {
        prefix: format!("{{r{}}}{key_set}", key_set % SLOTS),
        are_large: key_set / SLOTS % 3 == 1,
    }
}

fn to_call(request: &Request) -> Call {
    match request {
        Request::Command(words) => Call::of(vec![words.clone()]),
        Request::Transaction(inner) => {
            let word = |word: &'static str| vec![vec![word.into()]];
            Call::of([word("MULTI"), inner.clone(), word("EXEC")].concat())
        }
    }
}

impl Swarm {
    pub(crate) fn make_collection_clients(&mut self) {
        let nodes = self.cluster.node_ids();
        let mut random = Random::new(self.plan.seed ^ 0xc011);
        for index in 0..self.plan.collection_clients {
            let id = self.cluster.client(nodes[index % nodes.len()]);
            let random = random.fork();
            self.collections.clients.push(Client { id, random, generation: 0, in_flight: None });
            self.schedule_collection_call(index);
        }
    }

    pub(crate) fn collection_clients_idle(&self) -> bool {
        self.collections.clients.iter().all(|client| client.in_flight.is_none())
    }

    /// Cuts short the pauses of the idle clients.
    pub(super) fn wake_collection_clients(&mut self) {
        for index in 0..self.collections.clients.len() {
            if self.collections.clients[index].in_flight.is_none() {
                self.schedule_collection_call(index);
            }
        }
    }

    fn schedule_collection_call(&mut self, index: usize) {
        let wait =
            think_time(&mut self.collections.clients[index].random, THINK, self.plan.is_steady);
        self.collection_alarm_in(index, wait);
    }

    fn collection_alarm_in(&mut self, index: usize, wait: Duration) {
        let client = &mut self.collections.clients[index];
        client.generation += 1;
        let alarm = Alarm::Collection(index, client.generation);
        self.set_alarm(self.cluster.now() + wait, alarm);
    }

    /// Handles a client's timer: sends its next call, or times out the current one.
    pub(crate) fn collection_alarm(&mut self, index: usize, generation: u64) {
        let client = &self.collections.clients[index];
        if client.generation != generation {
            return;
        }
        if client.in_flight.is_some() {
            return self.reconnect_collection_client(index);
        }
        if !self.is_serving {
            return;
        }
        let slot = self.collections.clients[index].random.below(SLOTS as u64) as usize;
        let key_set = self.collections.key_set(slot);
        self.collections.requests += 1;
        let unique = self.collections.requests;
        let client = &mut self.collections.clients[index];
        let request = keys(key_set).request(&mut client.random, unique);
        if !self.cluster.call(client.id, &to_call(&request)) {
            self.reconnect_collection_client(index);
            return self.schedule_collection_call(index);
        }
        client.in_flight = Some((key_set, request));
        self.collections.key_sets[key_set].called += 1;
        self.collection_alarm_in(index, TIMEOUT);
    }

    fn reconnect_collection_client(&mut self, index: usize) {
        let nodes = self.cluster.node_ids();
        let client = &mut self.collections.clients[index];
        let node = client.random.pick(&nodes).copied().unwrap_or(nodes[0]);
        self.cluster.reconnect(client.id, node);
    }

    /// Handles a completed call. Returns the call if it belongs to another workload.
    pub(crate) fn on_collection_reply(
        &mut self,
        completed: CompletedCall,
    ) -> Option<CompletedCall> {
        let clients = &mut self.collections.clients;
        let Some(index) = clients.iter().position(|client| client.id == completed.client) else {
            return Some(completed);
        };
        if let Some((key_set, request)) = clients[index].in_flight.take() {
            let outcome = Outcome::of(completed.reply().cloned(), completed.at.0 * 1000);
            let call = completed.asked.0 * 1000;
            self.collections
                .record(key_set, Operation { client: index as u64, request, call, outcome });
        }
        if !completed.whole {
            self.reconnect_collection_client(index);
        }
        self.schedule_collection_call(index);
        None
    }

    /// Reads each key set a final time, and checks its history for linearizability.
    pub(crate) fn verify_collections(&mut self, nodes: &[NodeId]) -> Checked {
        for index in 0..self.collections.key_sets.len() {
            let request = keys(index).read_all();
            let sent_at = self.cluster.now();
            let reply = self.final_call(nodes[index % nodes.len()], &to_call(&request))?;
            self.record_final_read(index, request, sent_at, reply);
            let operations = &self.collections.key_sets[index].operations;
            match order::search(operations, STEPS_MAX) {
                SearchResult::Order => self.linearizable += 1,
                SearchResult::Open => self.no_verdict += 1,
                SearchResult::None => {
                    let explanation = order::explain(operations, STEPS_MAX);
                    return Err(Violation::new(
                        "Linearizability",
                        format!("no order for{explanation}"),
                    ));
                }
            }
        }
        Ok(())
    }

    fn record_final_read(
        &mut self,
        key_set: usize,
        request: Request,
        sent_at: Instant,
        reply: Reply,
    ) {
        let outcome = Outcome::of(Some(reply), self.cluster.now().0 * 1000);
        let (client, call) = (self.collections.clients.len() as u64, sent_at.0 * 1000);
        self.collections.record(key_set, Operation { client, request, call, outcome });
    }
}
