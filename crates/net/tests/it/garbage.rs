//! Tests with misbehaving clients.

use std::time::{Duration, Instant};

use kontiki_net::proto::GetRequest;
use kontiki_net::proto::kv_client::KvClient;
use kontiki_net::{Limits, connect};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::cluster::{Node, Setup, TIMEOUT};

async fn assert_serving(node: &Node) {
    let channel = connect(&node.address, None, None, TIMEOUT).await.expect("reachable");
    let response = KvClient::new(channel).get(GetRequest { key: "k".into() }).await;
    assert_eq!(response.expect("served").into_inner().value, "v");
}

#[tokio::test]
async fn closes_silent_connection() {
    let limits = Limits { first_bytes_timeout: Duration::from_millis(200), ..Limits::default() };
    let node = Node::with(1, Setup { limits, ..Setup::default() });
    for opening in [&b""[..], b"PRI * HTTP/2.0"] {
        let mut stream = TcpStream::connect(&node.address).await.expect("reachable");
        stream.write_all(opening).await.expect("open");
        let read = timeout(TIMEOUT, stream.read_to_end(&mut Vec::new())).await;
        assert!(read.is_ok(), "closed by the node");
    }
    assert_serving(&node).await;
}

#[tokio::test]
async fn closes_connection_that_ignores_pings() {
    let limits = Limits {
        keepalive_interval: Duration::from_millis(100),
        keepalive_timeout: Duration::from_millis(100),
        ..Limits::default()
    };
    let node = Node::with(1, Setup { limits, ..Setup::default() });
    let mut stream = TcpStream::connect(&node.address).await.expect("reachable");
    // Send the preface and an empty SETTINGS frame, then nothing, not even ping acknowledgements.
    let opening = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
    stream.write_all(opening).await.expect("open");
    let start = Instant::now();
    let read = timeout(TIMEOUT, stream.read_to_end(&mut Vec::new())).await;
    assert!(read.is_ok(), "closed by the node");
    assert!(start.elapsed() >= Duration::from_millis(100));
}

#[tokio::test]
async fn enforces_connection_limit() {
    let limits = Limits { connections_max: 2, ..Limits::default() };
    let node = Node::with(1, Setup { limits, ..Setup::default() });
    let call = async || -> Option<KvClient<_>> {
        let channel = connect(&node.address, None, None, TIMEOUT).await.ok()?;
        let mut client = KvClient::new(channel);
        client.get(GetRequest { key: "k".into() }).await.ok()?;
        Some(client)
    };
    let clients = [call().await.expect("below the limit"), call().await.expect("below the limit")];
    let mut third = TcpStream::connect(&node.address).await.expect("reachable");
    let read = timeout(TIMEOUT, third.read_to_end(&mut Vec::new())).await.expect("closed");
    assert_eq!(read.unwrap_or(0), 0);
    drop(clients);
    let start = Instant::now();
    while call().await.is_none() {
        assert!(start.elapsed() < TIMEOUT, "permits were not released");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test]
async fn silent_connections_do_not_block_clients() {
    let limits = Limits { connections_max: 3, ..Limits::default() };
    let node = Node::with(1, Setup { limits, ..Setup::default() });
    let mut silent = Vec::new();
    for _ in 0..20 {
        silent.push(TcpStream::connect(&node.address).await.expect("reachable"));
    }
    let channel = connect(&node.address, None, None, TIMEOUT).await.expect("below the limit");
    let get = KvClient::new(channel).get(GetRequest { key: "k".into() }).await;
    assert!(get.is_ok(), "{get:?}");
    let read = timeout(TIMEOUT, silent[0].read_to_end(&mut Vec::new())).await;
    assert!(read.is_ok(), "the oldest silent one is closed");
}

#[tokio::test]
async fn survives_garbage_input() {
    let node = Node::start(1);
    let mut random = 0x9e37_79b9_7f4a_7c15_u64;
    let mut next = || {
        random ^= random << 13;
        random ^= random >> 7;
        random ^= random << 17;
        random
    };
    for round in 0..300 {
        let mut bytes = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0".to_vec();
        // A third of the inputs are pure noise; the rest start with a valid preface.
        if round % 3 == 0 {
            bytes.clear();
        }
        bytes.extend((0..next() % 200).map(|_| next() as u8));
        let mut stream = TcpStream::connect(&node.address).await.expect("reachable");
        let _ = stream.write_all(&bytes).await;
        let _ = stream.shutdown().await;
    }
    assert_serving(&node).await;
}
