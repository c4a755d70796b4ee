//! Mixed workload that detects writes lost or duplicated by a migration: `INCR`, `APPEND`, `SET`
//! with a TTL, and transactions. Half of the clients are standalone clients on any node, and half
//! are cluster-aware.

use anyhow::{Context as _, Result, ensure};
use kontiki_testkit::resp::{Client, Reply};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;

use super::cluster_client::ClusterClient;
use super::shards::slots_of;

/// Number of clients. Together with the common workload, there are 32.
pub const CLIENTS: usize = 16;

/// Iterations per text key. `APPEND` rewrites the value, so the text rolls over to a new key.
const TURNS_PER_KEY: u64 = 200;

/// A running workload. Each client has its own hash tag.
pub struct Mixed {
    stop: Arc<AtomicBool>,
    clients: Vec<JoinHandle<Result<ClientStats>>>,
}

/// A client's final statistics.
pub struct ClientStats {
    tag: String,
    turns: u64,
    /// Counts of `MOVED` and `TRYAGAIN` replies.
    pub moved: u64,
    pub try_again: u64,
}

/// A standalone or cluster-aware connection.
enum Connection {
    Standalone(Client),
    ClusterAware(ClusterClient),
}

impl Connection {
    fn call(&mut self, args: &[&str]) -> Result<Reply> {
        match self {
            Connection::Standalone(client) => Ok(client.call(args)?),
            Connection::ClusterAware(client) => client.call(args),
        }
    }

    fn transaction(&mut self, commands: &[&[&str]]) -> Result<Reply> {
        match self {
            Connection::Standalone(client) => {
                ensure!(client.call(&["MULTI"])?.is_ok(), "MULTI");
                for command in commands {
                    let reply = client.call(command)?;
                    ensure!(reply == Reply::Status("QUEUED".into()), "queued: {reply:?}");
                }
                Ok(client.call(&["EXEC"])?)
            }
            Connection::ClusterAware(client) => client.transaction(commands),
        }
    }
}

impl Mixed {
    /// Starts the clients, each with one of `tags`.
    pub fn start(nodes: &[SocketAddr], tags: &[String]) -> Mixed {
        let stop = Arc::new(AtomicBool::new(false));
        let clients = (0..CLIENTS).map(|client| {
            let (address, tag) = (nodes[client % nodes.len()], tags[client].clone());
            let stop = Arc::clone(&stop);
            std::thread::spawn(move || {
                let is_plain = client < CLIENTS / 2;
                let mut plain = Client::connect(address)?;
                let slots = slots_of(&mut plain, std::slice::from_ref(&tag))?;
                let slot = *slots.first().context("a slot")?;
                let mut connection = match is_plain {
                    true => Connection::Standalone(plain),
                    false => Connection::ClusterAware(ClusterClient::connect(address, slot)?),
                };
                let mut turns = 0;
                while !stop.load(Ordering::Relaxed) {
                    turn(&mut connection, &tag, turns + 1).with_context(|| {
                        let kind = if is_plain { "plain" } else { "cluster" };
                        format!("{kind} client {client}, turn {}", turns + 1)
                    })?;
                    turns += 1;
                }
                let (moved, try_again) = match connection {
                    Connection::Standalone(_) => (0, 0),
                    Connection::ClusterAware(client) => (client.moved, client.try_again),
                };
                Ok(ClientStats { tag, turns, moved, try_again })
            })
        });
        let clients = clients.collect();
        Mixed { stop, clients }
    }

    /// Stops all clients and returns their statistics.
    ///
    /// # Errors
    /// Returns the first client error.
    pub fn stop(self) -> Result<Vec<ClientStats>> {
        self.stop.store(true, Ordering::Relaxed);
        let join = |client: JoinHandle<Result<ClientStats>>| {
            client.join().map_err(|_| anyhow::anyhow!("a client panicked"))?
        };
        self.clients.into_iter().map(join).collect()
    }
}

fn text_key(tag: &str, turn: u64) -> String {
    format!("t:{tag}:{}", turn / TURNS_PER_KEY)
}

/// Runs one iteration: `INCR`, `APPEND`, a transaction of `INCR` and `SETBIT`, and `SET` with a
/// TTL.
fn turn(client: &mut Connection, tag: &str, turn: u64) -> Result<()> {
    let (counter, text) = (format!("i:{tag}"), text_key(tag, turn));
    let (count, bits, expiring) = (format!("n:{tag}"), format!("s:{tag}"), format!("b:{tag}"));
    let number = turn.to_string();
    let reply = client.call(&["INCR", &counter])?;
    ensure!(reply == Reply::Integer(turn as i64), "INCR returned {reply:?}");
    let reply = client.call(&["APPEND", &text, &format!("{number} ")])?;
    ensure!(matches!(reply, Reply::Integer(1..)), "APPEND returned {reply:?}");
    let commands: &[&[&str]] = &[&["INCR", &count], &["SETBIT", &bits, &number, "1"]];
    let replies = client.transaction(commands)?;
    let expected = Reply::Array(vec![Reply::Integer(turn as i64), Reply::Integer(0)]);
    ensure!(replies == expected, "EXEC returned {replies:?}");
    let reply = client.call(&["SET", &expiring, &number, "PX", "600000"])?;
    ensure!(reply.is_ok(), "SET PX returned {reply:?}");
    let reply = client.call(&["GET", &expiring])?;
    ensure!(reply == Reply::Bulk(number.into_bytes()), "GET returned {reply:?}");
    Ok(())
}

/// Checks the store against the clients' statistics, and returns the total iteration count.
pub fn verify(client: &mut Client, mixed: &[ClientStats]) -> Result<u64> {
    for ClientStats { tag, turns, .. } in mixed {
        for counter in ["i", "n"] {
            let count = client.call(&["GET", &format!("{counter}:{tag}")])?;
            let expected = Reply::Bulk(turns.to_string().into_bytes());
            ensure!(count == expected, "{counter}:{tag} is {count:?} after {turns} turns");
        }
        for first in (0..=*turns).step_by(TURNS_PER_KEY as usize) {
            let numbers = first.max(1)..(first + TURNS_PER_KEY).min(turns + 1);
            let expected: String = numbers.map(|number| format!("{number} ")).collect();
            let text = client.call(&["GET", &text_key(tag, first)])?;
            let matches_expected = match &text {
                Reply::Bulk(bytes) => *bytes == expected.as_bytes(),
                Reply::Nil => expected.is_empty(),
                _ => false,
            };
            ensure!(matches_expected, "{}: {text:?} instead of {expected}", text_key(tag, first));
        }
        let bits = client.call(&["BITCOUNT", &format!("s:{tag}")])?;
        ensure!(bits == Reply::Integer(*turns as i64), "{tag}: {bits:?} bits of {turns}");
        let ttl = client.call(&["PTTL", &format!("b:{tag}")])?;
        ensure!(matches!(ttl, Reply::Integer(1..=600_000)), "{tag}: {ttl:?} ms to live");
    }
    Ok(mixed.iter().map(|stats| stats.turns).sum())
}
