//! Write workload that detects lost, duplicated and rejected writes.
//!
//! Sixteen closed-loop clients are spread over the nodes. Each cycles through incrementing a
//! private counter, incrementing a shared counter, and appending a sequence number to a private
//! log. Every reply is recorded with its time, and [`History::verify`] checks the store against
//! that history.

mod verify;

use anyhow::Result;
use kontiki_testkit::resp::{Client, Reply};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use super::wait;

pub const CLIENTS: usize = 16;

/// Appends per log key. `APPEND` rewrites the value, so logs roll over to a new key.
const NUMBERS_PER_KEY: u64 = 500;

/// Delay between connection attempts.
const RECONNECT_BACKOFF: Duration = Duration::from_millis(20);

/// A client request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Operation {
    IncrPrivate,
    IncrShared,
    /// Appends this number to the client's log.
    Append(u64),
}

/// The outcome of an operation.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// Success, with the server's integer reply.
    Acknowledged(i64),
    /// An error or a broken connection. The write may or may not have been applied.
    Unknown(String),
}

/// An operation with its invocation time, response time and outcome.
#[derive(Clone, Debug)]
pub struct Event {
    pub operation: Operation,
    pub invoked_at: Instant,
    pub completed_at: Instant,
    pub outcome: Outcome,
}

/// The operations of one client.
pub struct ClientHistory {
    pub client: usize,
    /// The index of the client's node.
    pub node: usize,
    pub events: Vec<Event>,
}

/// The operations of all clients.
pub struct History {
    pub clients: Vec<ClientHistory>,
}

/// A running workload.
pub struct Load {
    stop: Arc<AtomicBool>,
    clients: Vec<JoinHandle<ClientHistory>>,
}

impl Load {
    /// Starts the clients, assigned to `nodes` round-robin.
    pub fn start(nodes: &[SocketAddr]) -> Load {
        let stop = Arc::new(AtomicBool::new(false));
        let clients = (0..CLIENTS).map(|client| {
            let node = client % nodes.len();
            let (address, stop) = (nodes[node], Arc::clone(&stop));
            std::thread::spawn(move || {
                let mut worker =
                    Worker { client, address, connection: None, executed: 0, appended: 0 };
                let mut events = Vec::new();
                while !stop.load(Ordering::Relaxed) {
                    events.extend(worker.step());
                }
                ClientHistory { client, node, events }
            })
        });
        let clients = clients.collect();
        Load { stop, clients }
    }

    /// Stops the clients after their in-flight requests, and returns the history.
    pub fn stop(mut self) -> Result<History> {
        self.stop.store(true, Ordering::Relaxed);
        let join = |client: JoinHandle<ClientHistory>| {
            client.join().map_err(|_| anyhow::anyhow!("a workload client panicked"))
        };
        Ok(History { clients: self.clients.drain(..).map(join).collect::<Result<_>>()? })
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
    }
}

struct Worker {
    client: usize,
    address: SocketAddr,
    connection: Option<Client>,
    executed: u64,
    appended: u64,
}

impl Worker {
    /// Executes one operation. Returns `None` while disconnected.
    fn step(&mut self) -> Option<Event> {
        let Some(connection) = &mut self.connection else {
            // No request is in flight, so a failure here has no unknown outcome.
            match Client::connect(self.address) {
                Ok(connection) => self.connection = Some(connection),
                Err(_) => wait::sleep(RECONNECT_BACKOFF),
            }
            return None;
        };
        let operation = match self.executed % 3 {
            0 => Operation::IncrPrivate,
            1 => Operation::IncrShared,
            _ => Operation::Append(self.appended),
        };
        let invoked_at = Instant::now();
        let reply = match operation {
            Operation::IncrPrivate => connection.call(&["INCR", &private_counter(self.client)]),
            Operation::IncrShared => connection.call(&["INCR", SHARED_COUNTER]),
            Operation::Append(number) => {
                let (key, text) = (log_key(self.client, number), format!("{number} "));
                connection.call(&["APPEND", &key, &text])
            }
        };
        let outcome = match reply {
            Ok(Reply::Integer(number)) => Outcome::Acknowledged(number),
            Ok(other) => Outcome::Unknown(format!("{other:?}")),
            Err(error) => {
                self.connection = None;
                Outcome::Unknown(error.to_string())
            }
        };
        self.executed += 1;
        self.appended += u64::from(matches!(operation, Operation::Append(_)));
        Some(Event { operation, invoked_at, completed_at: Instant::now(), outcome })
    }
}

/// Returns the workload's initial keys.
pub fn keys() -> Vec<String> {
    let own = (0..CLIENTS).flat_map(|client| [private_counter(client), log_key(client, 0)]);
    own.chain([SHARED_COUNTER.to_string()]).collect()
}

const SHARED_COUNTER: &str = "count:all";

fn private_counter(client: usize) -> String {
    format!("count:{client}")
}

fn log_key(client: usize, number: u64) -> String {
    format!("log:{client}:{}", number / NUMBERS_PER_KEY)
}

/// An interval during which a node was killed or stopped, and its clients may see errors.
#[derive(Clone, Copy, Debug)]
pub struct Outage {
    pub node: usize,
    pub from: Instant,
    pub to: Instant,
}

impl Outage {
    fn covers(&self, node: usize, event: &Event) -> bool {
        self.node == node && event.invoked_at <= self.to && event.completed_at >= self.from
    }
}

impl History {
    /// Returns the errors seen by clients of undisturbed nodes.
    pub fn errors_at_live_nodes(&self, outages: &[Outage]) -> Vec<String> {
        let mut found = Vec::new();
        for history in &self.clients {
            for event in &history.events {
                let Outcome::Unknown(text) = &event.outcome else { continue };
                if !outages.iter().any(|time| time.covers(history.node, event)) {
                    found.push(format!(
                        "client {} at node {}: {text}",
                        history.client,
                        history.node + 1
                    ));
                }
            }
        }
        found
    }

    /// Returns the longest gap between successes around a fault, for clients of the other nodes:
    /// across all of them, and for the worst single client.
    pub fn gap(&self, outage: &Outage) -> (Duration, Duration) {
        let live = self.clients.iter().filter(|history| history.node != outage.node);
        let successes: Vec<Vec<Instant>> = live.map(|history| successes(&history.events)).collect();
        let longest = successes.iter().map(|times| longest_gap(times, outage)).max();
        let mut merged: Vec<Instant> = successes.concat();
        merged.sort();
        (longest_gap(&merged, outage), longest.unwrap_or_default())
    }

    pub fn acknowledged(&self) -> usize {
        self.clients.iter().map(|history| successes(&history.events).len()).sum()
    }

    pub fn unknown(&self) -> usize {
        let all: usize = self.clients.iter().map(|history| history.events.len()).sum();
        all - self.acknowledged()
    }

    /// Checks the store against the history: no lost acknowledged writes, no duplicates, and no
    /// writes that were never issued.
    pub fn verify(&self, store: &mut Client) -> Result<()> {
        verify::verify(self, &mut |key| Ok(store.call(&["GET", key])?))
    }
}

fn successes(events: &[Event]) -> Vec<Instant> {
    let acknowledged = |event: &&Event| matches!(event.outcome, Outcome::Acknowledged(_));
    events.iter().filter(acknowledged).map(|event| event.completed_at).collect()
}

/// Returns the longest interval between consecutive `times` that overlaps the fault. If nothing
/// succeeded afterwards, the interval extends to the fault's end.
fn longest_gap(times: &[Instant], outage: &Outage) -> Duration {
    let neighbours = times.windows(2).map(|pair| (pair[0], pair[1]));
    let last = times.last().map(|last| (*last, outage.to.max(*last)));
    let overlapping = neighbours
        .chain(last)
        .filter(|(earlier, later)| *later >= outage.from && *earlier <= outage.to);
    overlapping.map(|(earlier, later)| later - earlier).max().unwrap_or(outage.to - outage.from)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(start: Instant, milliseconds: u64) -> Instant {
        start + Duration::from_millis(milliseconds)
    }

    fn history(start: Instant, node: usize, completed_at: &[(u64, bool)]) -> ClientHistory {
        let event = |(time, success): &(u64, bool)| Event {
            operation: Operation::IncrShared,
            invoked_at: at(start, *time),
            completed_at: at(start, *time),
            outcome: if *success {
                Outcome::Acknowledged(1)
            } else {
                Outcome::Unknown("no".into())
            },
        };
        ClientHistory { client: node, node, events: completed_at.iter().map(event).collect() }
    }

    #[test]
    fn gap_excludes_clients_of_failed_node() {
        let start = Instant::now();
        let clients = vec![
            history(start, 0, &[(0, true), (100, true), (500, true), (510, true)]),
            history(start, 1, &[(0, true), (120, true), (400, true), (2000, true)]),
            history(start, 2, &[(0, true), (5000, true)]),
        ];
        let outage = Outage { node: 2, from: at(start, 110), to: at(start, 450) };
        let (merged, worst) = History { clients }.gap(&outage);
        assert_eq!(merged, Duration::from_millis(280));
        assert_eq!(worst, Duration::from_millis(1600));
    }

    #[test]
    fn gap_without_recovery_lasts_until_outage_ends() {
        let start = Instant::now();
        let clients = vec![history(start, 0, &[(0, true), (10, true)])];
        let outage = Outage { node: 2, from: at(start, 5), to: at(start, 900) };
        assert_eq!(History { clients }.gap(&outage).0, Duration::from_millis(890));
    }

    #[test]
    fn ignores_errors_during_own_outage() {
        let start = Instant::now();
        let clients = vec![
            history(start, 0, &[(100, false)]),
            history(start, 1, &[(100, false), (900, false)]),
        ];
        let outage = Outage { node: 1, from: at(start, 50), to: at(start, 200) };
        let history = History { clients };
        assert_eq!(history.errors_at_live_nodes(&[outage]).len(), 2);
        assert_eq!((history.acknowledged(), history.unknown()), (0, 3));
    }
}
