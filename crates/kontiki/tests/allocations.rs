//! Pins the heap allocations per command, from the socket to the state engine and back.
//!
//! The count covers the whole process, so this test has a binary of its own.
#![cfg(test)]

use std::alloc::System;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::PathBuf;
use std::sync::mpsc;
use std::time::Duration;

use kontiki_bench::allocations::{Counting, count};
use kontiki_node::{Addresses, Settings};
use kontiki_types::NodeId;

#[global_allocator]
static ALLOCATOR: Counting<System> = Counting(System);

const TIMEOUT: Duration = Duration::from_secs(120);

/// The number of commands per pipeline, which amortizes the costs per batch.
const DEPTH: usize = 200;

/// Starts a single node, which runs until the process exits.
fn start_node(dir: PathBuf) -> SocketAddr {
    kontiki_node::format_cluster(&[(NodeId(1), &dir)], 1, 1).expect("an empty directory");
    let mut settings = Settings::new(NodeId(1), dir, 0);
    (settings.segment_bytes, settings.memory_bytes) = (16 << 20, 256 << 20);
    let (sender, listening) = mpsc::channel();
    std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let report = |addresses: &Addresses| sender.send(addresses.resp).expect("awaited");
        let node = kontiki_node::run(settings, report, std::future::pending());
        runtime.expect("a runtime").block_on(node).expect("the node runs");
    });
    listening.recv_timeout(TIMEOUT).expect("the node listens")
}

/// Returns the allocations per command in the cheapest of many pipelines. Timers and split batches
/// can only add to a count.
fn allocations(stream: &mut TcpStream, command: impl Fn(usize) -> String, reply: &str) -> f64 {
    let mut requests = Vec::new();
    for key in 0..DEPTH {
        let command = command(key);
        write!(requests, "*{}\r\n", command.split(' ').count()).expect("in memory");
        for arg in command.split(' ') {
            write!(requests, "${}\r\n{arg}\r\n", arg.len()).expect("in memory");
        }
    }
    let expected = reply.repeat(DEPTH).into_bytes();
    let mut replies = vec![0; expected.len()];
    let counts = (0..100).map(|_| {
        let ((), allocations) = count(|| {
            stream.write_all(&requests).expect("open");
            stream.read_exact(&mut replies).expect("replies in time");
        });
        assert_eq!(replies, expected);
        allocations.expect("the allocator counts")
    });
    counts.min().expect("some pipelines") as f64 / DEPTH as f64
}

#[test]
fn allocations_per_command_are_bounded() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut stream = TcpStream::connect(start_node(dir.path().join("node"))).expect("reachable");
    stream.set_read_timeout(Some(TIMEOUT)).expect("a valid timeout");
    // On a busy machine, every command would be copied to the slow log.
    stream.write_all(b"CONFIG SET slowlog-log-slower-than -1\r\n").expect("open");
    stream.read_exact(&mut [0; b"+OK\r\n".len()]).expect("a reply in time");
    let set = allocations(&mut stream, |key| format!("SET k{key} v"), "+OK\r\n");
    let get = allocations(&mut stream, |key| format!("GET k{key}"), "$1\r\nv\r\n");
    // Each limit is less than one allocation above the count. `GET` copies a small value.
    assert!(set < 3.5 && get < 2.5, "SET makes {set} allocations, and GET {get}");
}
