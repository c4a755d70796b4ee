//! The framed peer protocol on the wire.

use std::time::Duration;

use bytes::{BufMut, Bytes};
use kontiki_net::proto::PeerHello;
use kontiki_net::{Limits, PROTOCOL_VERSION, PeerEvent, Secret, Security};
use kontiki_types::{Incarnation, NodeId};
use prost::Message;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

use crate::cluster::{CLUSTER, Node, Setup, TIMEOUT};

const MAGIC: &[u8] = b"kontiki peer frames 1\r\n\n";

fn framed(frames: &[&[u8]]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for frame in frames {
        bytes.put_u32(frame.len() as u32);
        bytes.put_slice(frame);
    }
    bytes
}

/// Returns the hello of node 2 to node 1.
fn hello() -> PeerHello {
    PeerHello {
        protocol_version: PROTOCOL_VERSION,
        cluster_id: CLUSTER.0,
        node: 2,
        incarnation: 2,
        to_node: 1,
        to_incarnation: 1,
    }
}

fn handshake_of(hello: PeerHello, token: &str) -> Vec<u8> {
    [MAGIC, &framed(&[&hello.encode_to_vec(), token.as_bytes(), b""])].concat()
}

pub fn handshake(token: &str) -> Vec<u8> {
    handshake_of(hello(), token)
}

fn rejection(kind: &[u8], reason: &str) -> Vec<u8> {
    [kind, &framed(&[reason.as_bytes()])].concat()
}

fn with_secret() -> Setup {
    let security = Security {
        secret: Some(Secret::new("inner")),
        password: Some(Secret::new("outer")),
        tls: None,
    };
    Setup { security, ..Setup::default() }
}

/// Sends `bytes`, and returns what the node answers before it closes the connection.
async fn response_to(node: &Node, bytes: &[u8]) -> Vec<u8> {
    let mut stream = TcpStream::connect(&node.address).await.expect("reachable");
    stream.write_all(bytes).await.expect("open");
    let mut response = Vec::new();
    assert!(timeout(TIMEOUT, stream.read_to_end(&mut response)).await.is_ok(), "not closed");
    response
}

#[tokio::test]
async fn reassembles_frames_from_single_bytes() {
    let mut node = Node::with(1, with_secret());
    let mut stream = TcpStream::connect(&node.address).await.expect("reachable");
    stream.set_nodelay(true).expect("open");
    for byte in [handshake("inner"), framed(&[b"one", b"", b"three"])].concat() {
        stream.write_u8(byte).await.expect("open");
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    assert_eq!(stream.read_u8().await.expect("accepted"), b'+');
    for expected in ["one", "", "three"] {
        assert_eq!(node.frame().await, (NodeId(2), Bytes::from(expected)));
    }
}

#[tokio::test]
async fn delivers_nothing_without_the_secret() {
    let mut node = Node::with(1, with_secret());
    for (token, problem) in [("", "no"), ("outer", "wrong"), ("inner ", "wrong")] {
        let response = response_to(&node, &[handshake(token), framed(&[b"x"])].concat()).await;
        let reason = format!("{problem} credentials: this call needs the cluster secret");
        assert_eq!(response, rejection(b"-", &reason));
    }
    assert!(node.frames.try_recv().is_err());
}

#[tokio::test]
async fn closes_connection_at_oversized_frame() {
    let mut node = Node::start(1);
    for start in [MAGIC.to_vec(), handshake("")] {
        response_to(&node, &[&start[..], &u32::MAX.to_be_bytes()].concat()).await;
    }
    assert!(node.frames.try_recv().is_err());
}

#[tokio::test]
async fn dialer_offers_framing_and_detects_silence() {
    let mut node = Node::with(2, with_secret());
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = listener.local_addr().expect("bound").to_string();
    node.transport.set_peer(NodeId(1), Incarnation(1), &address);
    let (mut stream, _) =
        timeout(TIMEOUT, listener.accept()).await.expect("in time").expect("open");
    stream.write_u8(b'+').await.expect("open");
    node.connected_to(1).await;
    node.transport.send(NodeId(1), Bytes::from_static(b"x")).expect("queue has space");
    node.event(|event| matches!(event, PeerEvent::Disconnected(..)).then_some(())).await;
    let mut sent = Vec::new();
    timeout(TIMEOUT, stream.read_to_end(&mut sent)).await.expect("in time").expect("closed");
    assert_eq!(sent, [handshake("inner"), framed(&[b"x"])].concat());
}

/// A stopping node needs its peers to answer the requests that it has accepted.
#[tokio::test]
async fn draining_node_still_receives_frames() {
    let limits = Limits { drain_timeout: 2 * TIMEOUT, ..Limits::default() };
    let (mut first, mut second) =
        (Node::start(1), Node::with(2, Setup { limits, ..Setup::default() }));
    first.transport.set_peer(NodeId(2), Incarnation(2), &second.address);
    first.connected_to(2).await;
    second.begin_shutdown();
    tokio::time::sleep(Duration::from_millis(100)).await;
    first.transport.send(NodeId(2), Bytes::from_static(b"late")).expect("queue has space");
    assert_eq!(second.frame().await, (NodeId(1), Bytes::from_static(b"late")));
}

#[tokio::test]
async fn rejection_carries_its_reason() {
    let node = Node::start(1);
    let newer = PeerHello { protocol_version: PROTOCOL_VERSION + 1, ..hello() };
    let reason = "node 2 uses peer protocol version 2, but node 1 uses version 1";
    assert_eq!(response_to(&node, &handshake_of(newer, "")).await, rejection(b"-", reason));
    node.transport.refuse([(NodeId(2), Incarnation(2))]);
    let reason = "node 2 was removed from the cluster";
    assert_eq!(response_to(&node, &handshake("")).await, rejection(b"x", reason));
}

#[tokio::test]
async fn requires_handshake_before_frames() {
    let mut node = Node::start(1);
    assert_eq!(response_to(&node, &[MAGIC, &framed(&[b"x", b"", b""])].concat()).await, b"");
    assert!(node.frames.try_recv().is_err());
}

#[tokio::test]
async fn newer_connection_supersedes_older() {
    let mut node = Node::start(1);
    let open = async || {
        let mut stream = TcpStream::connect(&node.address).await.expect("reachable");
        stream.write_all(&handshake("")).await.expect("open");
        assert_eq!(stream.read_u8().await.expect("accepted"), b'+');
        stream
    };
    let (mut old, mut new) = (open().await, open().await);
    old.write_all(&framed(&[b"old"])).await.expect("open");
    assert!(timeout(TIMEOUT, old.read_to_end(&mut Vec::new())).await.is_ok(), "not closed");
    new.write_all(&framed(&[b"young"])).await.expect("open");
    assert_eq!(node.frame().await, (NodeId(2), Bytes::from_static(b"young")));
}
