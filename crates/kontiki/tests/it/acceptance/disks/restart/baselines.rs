//! Baselines for the restart benchmark: three etcd nodes, and one Redis with `appendfsync always`.

use anyhow::{Context as _, Result, ensure};
use kontiki_testkit::http::Connection;
use kontiki_testkit::ports::free_address;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use super::{Reader, Servers, await_read, read_redis};
use crate::acceptance::Context;
use crate::acceptance::dataset::{Dataset, fill_with, key, value};
use kontiki_testkit::process::Process;
use kontiki_testkit::program::Program;

/// Keys per etcd transaction.
const TXN_KEYS: u64 = 64;
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);

/// Drops the processes, which sends SIGKILL and waits for them to exit.
fn kill_all(processes: &mut Vec<Process>) {
    processes.clear();
}

pub(super) struct Redis {
    directory: PathBuf,
    address: SocketAddr,
    running: Vec<Process>,
}

impl Redis {
    pub(super) fn new(context: &Context) -> Result<Redis> {
        let directory = context.scratch.join("redis");
        std::fs::create_dir_all(&directory)?;
        Ok(Redis { directory, address: free_address()?, running: Vec::new() })
    }
}

impl Servers for Redis {
    fn start(&mut self) -> Result<()> {
        let server = Program::new("redis-server")
            .args(["--port", &self.address.port().to_string(), "--bind", "127.0.0.1"])
            .args(["--appendonly", "yes", "--appendfsync", "always", "--save", "", "--dir"])
            .args([&self.directory])
            .spawn_logged(&self.directory.join("server"))?;
        self.running.push(server);
        Ok(())
    }

    fn kill(&mut self) -> Result<()> {
        kill_all(&mut self.running);
        Ok(())
    }

    fn addresses(&self) -> Vec<SocketAddr> {
        vec![self.address]
    }

    fn reader(&self) -> Reader {
        read_redis
    }
}

pub(super) struct Etcd {
    directory: PathBuf,
    clients: [SocketAddr; 3],
    peers: [SocketAddr; 3],
    running: Vec<Process>,
}

impl Etcd {
    pub(super) fn new(context: &Context) -> Result<Etcd> {
        let directory = context.scratch.join("etcd");
        std::fs::create_dir_all(&directory)?;
        let clients = [free_address()?, free_address()?, free_address()?];
        let peers = [free_address()?, free_address()?, free_address()?];
        Ok(Etcd { directory, clients, peers, running: Vec::new() })
    }

    /// Writes all keys in batched transactions through the JSON gateway.
    pub(super) fn fill(&mut self, data: Dataset) -> Result<()> {
        await_read(self, "nothing-yet", None)?;
        fill_with(&self.clients, data, write)
    }
}

impl Servers for Etcd {
    fn start(&mut self) -> Result<()> {
        let name = |node: usize, peer: &SocketAddr| format!("n{node}=http://{peer}");
        let cluster: Vec<String> =
            self.peers.iter().enumerate().map(|(node, peer)| name(node, peer)).collect();
        for (node, (client, peer)) in self.clients.iter().zip(&self.peers).enumerate() {
            let (client, peer) = (format!("http://{client}"), format!("http://{peer}"));
            let directory = self.directory.join(format!("n{node}"));
            let server = Program::new("etcd")
                .args(["--name", &format!("n{node}"), "--data-dir"])
                .args([&directory])
                .args(["--listen-client-urls", &client, "--advertise-client-urls", &client])
                .args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer])
                .args(["--initial-cluster", &cluster.join(","), "--initial-cluster-state", "new"])
                .args(["--quota-backend-bytes", "8589934592"])
                .spawn_logged(&directory)?;
            self.running.push(server);
        }
        Ok(())
    }

    fn kill(&mut self) -> Result<()> {
        kill_all(&mut self.running);
        Ok(())
    }

    fn addresses(&self) -> Vec<SocketAddr> {
        self.clients.to_vec()
    }

    fn reader(&self) -> Reader {
        read_etcd
    }
}

fn write(address: SocketAddr, data: Dataset, numbers: &[u64]) -> Result<()> {
    let mut connection =
        Connection::open(address, RESPONSE_TIMEOUT).context("cannot connect to etcd")?;
    for batch in numbers.chunks(TXN_KEYS as usize) {
        let puts = batch.iter().map(|&number| {
            let (key, value) = (key(number), value(number, data.value_bytes));
            serde_json::json!({
                "request_put": { "key": base64(key.as_bytes()), "value": base64(&value) }
            })
        });
        let body = serde_json::json!({ "success": puts.collect::<Vec<_>>() }).to_string();
        let response = post(&mut connection, "/v3/kv/txn", &body)?;
        ensure!(response["succeeded"] == true, "etcd returned {response}");
    }
    Ok(())
}

/// Reads a key. etcd reads are linearizable by default.
fn read_etcd(address: SocketAddr, key: &str) -> Option<Vec<u8>> {
    let body = serde_json::json!({ "key": base64(key.as_bytes()) }).to_string();
    let response =
        post(&mut Connection::open(address, RESPONSE_TIMEOUT).ok()?, "/v3/kv/range", &body).ok()?;
    response["header"]["revision"].as_str()?;
    let value = response["kvs"][0]["value"].as_str().unwrap_or_default();
    from_base64(value)
}

/// Sends a `POST` and returns the JSON body of a successful response.
fn post(connection: &mut Connection, path: &str, body: &str) -> Result<serde_json::Value> {
    let response = connection.post(path, body)?;
    ensure!(response.status == 200, "etcd returned {response:?}");
    Ok(serde_json::from_str(&response.body)?)
}

const DIGITS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";

fn base64(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len().div_ceil(3) * 4);
    for chunk in bytes.chunks(3) {
        let byte = |at: usize| u32::from(chunk.get(at).copied().unwrap_or(0));
        let group = byte(0) << 16 | byte(1) << 8 | byte(2);
        for digit in 0..4 {
            let has_digit = digit <= chunk.len();
            let at = (group >> (18 - 6 * digit) & 63) as usize;
            text.push(if has_digit { DIGITS[at] as char } else { '=' });
        }
    }
    text
}

fn from_base64(text: &str) -> Option<Vec<u8>> {
    let (mut bytes, mut bits, mut count) = (Vec::new(), 0u32, 0);
    for digit in text.trim_end_matches('=').bytes() {
        let at = DIGITS.iter().position(|known| *known == digit)?;
        bits = bits << 6 | at as u32;
        count += 6;
        if count >= 8 {
            count -= 8;
            bytes.push((bits >> count) as u8);
        }
    }
    Some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn base64_matches_rfc_4648() {
        let known =
            [("", ""), ("f", "Zg=="), ("fo", "Zm8="), ("foo", "Zm9v"), ("foobar", "Zm9vYmFy")];
        for (bytes, text) in known {
            assert_eq!(base64(bytes.as_bytes()), text);
            assert_eq!(from_base64(text), Some(bytes.as_bytes().to_vec()));
        }
        assert_eq!(from_base64("Zm9*"), None);
    }
}
