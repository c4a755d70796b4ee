//! The register workload: random reads and writes of strings, recorded for a linearizability check.

use std::time::{Duration, Instant};

use bytes::Bytes;
use kontiki_sim::history::{Operation, Outcome, Request};
use kontiki_sim::random::Random;
use tokio::time::sleep;

use super::connection::{ClientContext, Connection, RECONNECT_PAUSE};
use super::load::Role;

/// A client with one connection, which sends one batch at a time.
pub(super) struct Client {
    pub(super) id: u64,
    pub(super) shared: ClientContext,
    pub(super) random: Random,
    pub(super) history: Vec<Operation>,
    connection: Option<Connection>,
    /// Counter that makes this client's values unique.
    next_value: u64,
}

impl Client {
    pub(super) fn new(id: u64, shared: ClientContext, random: Random) -> Self {
        Self { id, shared, random, history: Vec::new(), connection: None, next_value: 0 }
    }

    /// Runs until stopped, and returns the client's operations.
    pub(super) async fn run(mut self) -> Vec<Operation> {
        while self.shared.await_turn(Role::Registers(self.id)).await {
            let count = if self.random.chance(150) { self.random.between(2, 5) } else { 1 };
            let batch = (0..count).map(|_| self.random_request()).collect();
            let reply_timeout =
                self.random.time(Duration::from_millis(300), Duration::from_secs(7));
            if !self.call(batch, reply_timeout).await {
                sleep(RECONNECT_PAUSE).await;
            }
            let pause = self.random.time(Duration::ZERO, THINK_TIME_MAX);
            sleep(pause).await;
        }
        self.history
    }

    /// Reads each key once, retrying until a node replies. Returns `None` if `deadline` passes
    /// first.
    pub(super) async fn read_all(
        mut self,
        keys: Vec<Bytes>,
        deadline: Instant,
    ) -> Option<Vec<Operation>> {
        for key in keys {
            loop {
                let before = self.history.len();
                let request = Request::Command(vec![Bytes::from_static(b"GET"), key.clone()]);
                self.call(vec![request], Duration::from_secs(7)).await;
                let last = self.history[before..].first().map(|operation| &operation.outcome);
                if matches!(last, Some(Outcome::Known { .. })) {
                    break;
                }
                if Instant::now() >= deadline {
                    return None;
                }
                sleep(RECONNECT_PAUSE).await;
            }
        }
        Some(self.history)
    }

    /// Sends a batch and records its outcomes. Returns `false` if it could not connect.
    async fn call(&mut self, batch: Vec<Request>, reply_timeout: Duration) -> bool {
        if self.connection.is_none() {
            self.connection = self.connect().await;
        }
        let Some(connection) = &mut self.connection else { return false };
        let (call, deadline) = (self.shared.now(), tokio::time::Instant::now() + reply_timeout);
        let mut is_alive = tokio::time::timeout_at(deadline, connection.send(&batch))
            .await
            .is_ok_and(|written| written.is_some());
        for request in batch {
            let mut reply = None;
            if is_alive {
                reply = tokio::time::timeout_at(deadline, connection.read_response(&request))
                    .await
                    .ok();
                is_alive = reply.as_ref().is_some_and(Option::is_some);
            }
            let outcome = Outcome::of(reply.flatten(), self.shared.now());
            self.history.push(Operation { client: self.id, request, call, outcome });
        }
        // Drop a connection with an outstanding reply, which would be attributed to the next
        // request. Occasionally drop a healthy one too.
        if !is_alive || self.random.chance(20) {
            self.connection = None;
        }
        true
    }

    async fn connect(&mut self) -> Option<Connection> {
        let address = *self.random.pick(&self.shared.addresses)?;
        Connection::open(address).await.ok()
    }

    /// Generates a random request on one of a few keys. The keys rotate over time, which keeps each
    /// key's history short enough for the linearizability checker.
    fn random_request(&mut self) -> Request {
        let period = self.shared.now() / KEY_ROTATION_NANOS;
        self.next_value += 1;
        let value = format!("{}.{}", self.id, self.next_value);
        let random = &mut self.random;
        let (register, counter) = (random.below(3), random.below(2));
        let (r, c, l) = (
            format!("r{register}:{period}"),
            format!("c{counter}:{period}"),
            format!("l:{period}"),
        );
        let (t, f) = (format!("t:{period}"), format!("{{f{period}}}"));
        let (n, s) = (format!("{f}n"), format!("{f}s"));
        let token = format!("{value};");
        let ttl = random.between(1000, 3000).to_string();
        let words: Vec<&str> = match random.below(100) {
            0..16 => vec!["GET", &r],
            16..26 => vec!["SET", &r, &value],
            26..29 => vec!["SET", &r, &value, "GET"],
            29..31 => vec!["SET", &r, &value, "NX"],
            31..33 => vec!["SET", &r, &value, "XX"],
            33..34 => vec!["GETDEL", &r],
            34..35 => vec!["DEL", &r],
            35..45 => vec!["INCR", &c],
            45..55 => vec!["GET", &c],
            55..63 => vec!["APPEND", &l, &token],
            63..67 => vec!["STRLEN", &l],
            67..69 => vec!["GET", &l],
            69..73 => vec!["SET", &t, &value, "PX", &ttl],
            73..79 => vec!["GET", &t],
            79..80 => vec!["PEXPIRE", &t, &ttl],
            80..81 => vec!["PERSIST", &t],
            81..82 => vec!["EXISTS", &t],
            82..90 => {
                let commands: [&[&str]; 2] = [&["INCR", &n], &["APPEND", &s, &token]];
                return Request::Transaction(commands.iter().map(|words| bytes(words)).collect());
            }
            90..93 => {
                let commands: [&[&str]; 2] = [&["GET", &n], &["STRLEN", &s]];
                return Request::Transaction(commands.iter().map(|words| bytes(words)).collect());
            }
            93..97 => vec!["GET", &n],
            97..98 => vec!["GET", &s],
            _ => vec!["MGET", &n, &s],
        };
        Request::Command(bytes(&words))
    }
}

fn bytes(words: &[&str]) -> Vec<Bytes> {
    words.iter().map(|word| Bytes::copy_from_slice(word.as_bytes())).collect()
}

/// Maximum think time between a client's calls.
const THINK_TIME_MAX: Duration = Duration::from_millis(8);
/// Key rotation period, in nanoseconds.
const KEY_ROTATION_NANOS: u64 = 6_000_000_000;
