//! Register workload: clients read and write a few keys, and the history is checked for
//! linearizability.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::history::{History, Operation, Outcome, Request};
use crate::invariants::{Checked, Violation};
use crate::linearizability::{Budget, Verdict, check};
use crate::store_cluster::{Call, ClientId, CompletedCall, StoreCluster};

const KEYS: u64 = 3;

/// The workload's clients and their history.
pub struct Registers {
    clients: Vec<ClientId>,
    pending: BTreeMap<ClientId, Vec<String>>,
    history: History,
    next_value: u64,
}

impl Registers {
    /// Creates `count` clients, spread over the running nodes.
    pub fn new(cluster: &mut StoreCluster, count: usize) -> Self {
        let nodes = cluster.running();
        let clients = (0..count).map(|index| cluster.client(nodes[index % nodes.len()])).collect();
        Self { clients, pending: BTreeMap::new(), history: History::default(), next_value: 1 }
    }

    /// Returns the number of recorded operations.
    pub fn operations(&self) -> usize {
        self.history.operations.len()
    }

    /// Runs the workload for `time`. Clients pause between calls.
    ///
    /// # Errors
    /// The cluster violated a property.
    pub fn run(&mut self, cluster: &mut StoreCluster, time: Duration) -> Checked {
        let end = cluster.now() + time;
        while cluster.now() < end {
            for index in 0..self.clients.len() {
                let client = self.clients[index];
                if !self.pending.contains_key(&client) && cluster.random().chance(100) {
                    self.send(cluster, client);
                }
            }
            cluster.run(SLICE)?;
            self.collect_replies(cluster);
        }
        Ok(())
    }

    fn send(&mut self, cluster: &mut StoreCluster, client: ClientId) {
        let key = format!("key:{}", cluster.random().below(KEYS));
        let words = if cluster.random().chance(500) {
            let value = self.next_value;
            self.next_value += 1;
            vec!["SET".to_owned(), key, value.to_string()]
        } else {
            vec!["GET".to_owned(), key]
        };
        let call = Call::new(&words.iter().map(String::as_str).collect::<Vec<_>>());
        if cluster.call(client, &call) {
            self.pending.insert(client, words);
        } else {
            let running = cluster.running();
            if let Some(&node) = cluster.random().pick(&running) {
                cluster.reconnect(client, node);
            }
        }
    }

    fn collect_replies(&mut self, cluster: &mut StoreCluster) {
        for completed in cluster.take_completed() {
            let Some(words) = self.pending.remove(&completed.client) else { continue };
            self.history.push(operation(&words, &completed));
        }
    }

    /// Waits up to `time` for outstanding calls, then checks the history.
    ///
    /// # Errors
    /// A call did not complete, the history is not linearizable, or the checker reached no verdict.
    pub fn verify(&mut self, cluster: &mut StoreCluster, time: Duration) -> Checked {
        let end = cluster.now() + time;
        while !self.pending.is_empty() && cluster.now() < end {
            cluster.run(SLICE)?;
            self.collect_replies(cluster);
        }
        if !self.pending.is_empty() {
            let message = format!("{} calls did not complete", self.pending.len());
            return Err(Violation::new("Calls complete", message));
        }
        match check(&self.history, &Budget::default()) {
            Verdict::Linearizable(_) => Ok(()),
            Verdict::Violation(violation) => {
                Err(Violation::new("Linearizability", violation.to_string()))
            }
            Verdict::NoVerdict(no_verdict) => {
                Err(Violation::new("A verdict on linearizability", no_verdict.to_string()))
            }
        }
    }
}

fn operation(words: &[String], completed: &CompletedCall) -> Operation {
    let words: Vec<_> = words.iter().map(String::as_str).collect();
    Operation {
        client: completed.client.0,
        request: Request::command(&words),
        call: completed.asked.0 * NANOS,
        outcome: Outcome::of(completed.reply().cloned(), completed.at.0 * NANOS),
    }
}

const SLICE: Duration = Duration::from_millis(1);
/// Nanoseconds per unit of virtual time.
const NANOS: u64 = 1000;
