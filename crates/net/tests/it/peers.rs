use std::time::{Duration, Instant};

use bytes::Bytes;
use kontiki_net::{ClusterId, Dropped, PeerConfig, PeerEvent, PeerStats};
use kontiki_types::{Incarnation, NodeId};
use tokio::net::{TcpListener, TcpStream};

use crate::cluster::{Node, Setup, TIMEOUT};

/// Starts two connected nodes.
async fn pair() -> (Node, Node) {
    let (mut first, mut second) = (Node::start(1), Node::start(2));
    first.transport.set_peer(NodeId(2), Incarnation(2), &second.address);
    second.transport.set_peer(NodeId(1), Incarnation(1), &first.address);
    first.connected_to(2).await;
    second.connected_to(1).await;
    (first, second)
}

fn stats(node: &Node, peer: u64) -> PeerStats {
    let stats = node.transport.stats();
    stats.into_iter().find(|(node, _)| node.0 == peer).expect("a peer").1
}

#[tokio::test]
async fn delivers_frames_in_order() {
    let (mut first, mut second) = pair().await;
    for number in 0..1000u32 {
        let frame = Bytes::copy_from_slice(&number.to_le_bytes());
        first.transport.send(NodeId(2), frame.clone()).expect("queue has space");
        second.transport.send(NodeId(1), frame).expect("queue has space");
    }
    for number in 0..1000u32 {
        let expected = Bytes::copy_from_slice(&number.to_le_bytes());
        assert_eq!(second.frame().await, (NodeId(1), expected.clone()));
        assert_eq!(first.frame().await, (NodeId(2), expected));
    }
    assert_eq!(stats(&first, 2).sent_frames, 1000);
    assert_eq!(stats(&first, 2).dropped_frames, 0);
}

#[tokio::test]
async fn delivers_empty_and_maximum_size_frames() {
    let (first, mut second) = pair().await;
    let largest = Bytes::from(vec![3; first.transport.config().frame_bytes_max]);
    for frame in [Bytes::new(), largest.clone(), Bytes::new()] {
        first.transport.send(NodeId(2), frame).expect("queue has space");
    }
    assert_eq!(second.frame().await.1.len(), 0);
    assert!(second.frame().await.1 == largest);
    assert_eq!(second.frame().await.1.len(), 0);
    let larger = Bytes::from(vec![3; largest.len() + 1]);
    assert_eq!(first.transport.send(NodeId(2), larger), Err(Dropped::TooLarge));
}

#[tokio::test]
async fn full_queue_drops_and_counts_frames() {
    let config = PeerConfig { queue_frames_max: 2, queue_bytes_max: 100, ..PeerConfig::default() };
    let node = Node::with(1, Setup { config, ..Setup::default() });
    assert_eq!(node.transport.send(NodeId(2), Bytes::new()), Err(Dropped::UnknownPeer));
    // A listener that accepts nothing, so that the queue stays full.
    let unresponsive = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = unresponsive.local_addr().expect("bound").to_string();
    node.transport.set_peer(NodeId(2), Incarnation(2), &address);
    let send = |bytes| node.transport.send(NodeId(2), Bytes::from(vec![0; bytes]));
    assert_eq!(send(90), Ok(()));
    assert_eq!(send(11), Err(Dropped::Full), "too many bytes");
    assert_eq!(send(10), Ok(()));
    assert_eq!(send(0), Err(Dropped::Full), "too many frames");
    let stats = stats(&node, 2);
    assert_eq!((stats.queued_frames, stats.queued_bytes, stats.dropped_frames), (2, 100, 2));
}

#[tokio::test]
async fn queue_admits_one_oversized_frame() {
    let config = PeerConfig { queue_bytes_max: 100, ..PeerConfig::default() };
    let node = Node::with(1, Setup { config, ..Setup::default() });
    let unresponsive = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = unresponsive.local_addr().expect("bound").to_string();
    node.transport.set_peer(NodeId(2), Incarnation(2), &address);
    let send = |bytes| node.transport.send(NodeId(2), Bytes::from(vec![0; bytes]));
    assert_eq!([90, 101, 101].map(send), [Ok(()), Ok(()), Err(Dropped::Full)]);
}

#[tokio::test]
async fn reconnects_to_restarted_peer() {
    let (mut first, second) = pair().await;
    let address = second.address.clone();
    second.stop().await;
    first.event(|event| matches!(event, PeerEvent::Disconnected(..)).then_some(())).await;
    tokio::time::sleep(Duration::from_millis(300)).await;
    let start = Instant::now();
    let mut second = Node::with(2, Setup { address, ..Setup::default() });
    first.connected_to(2).await;
    // The backoff is at most 50 ms; the rest is slack for a busy machine.
    assert!(start.elapsed() < TIMEOUT / 2, "{:?}", start.elapsed());
    first.transport.send(NodeId(2), Bytes::from_static(b"again")).expect("queue has space");
    assert_eq!(second.frame().await, (NodeId(1), Bytes::from_static(b"again")));
}

#[tokio::test]
async fn shutdown_does_not_wait_for_peers() {
    let (first, second) = pair().await;
    let start = Instant::now();
    // `second` keeps its connection to `first` open.
    first.stop().await;
    assert!(start.elapsed() < TIMEOUT / 2);
    second.stop().await;
}

#[tokio::test]
async fn rejects_other_cluster() {
    let other = Setup { cluster: ClusterId(0xbad), ..Setup::default() };
    let (mut first, mut second) = (Node::start(1), Node::with(2, other));
    first.transport.set_peer(NodeId(2), Incarnation(2), &second.address);
    let expected = "node 1 belongs to cluster 0000000000c0ffee, node 2 to cluster 0000000000000bad";
    assert_eq!(refused_by(&mut first).await, expected);
    assert_eq!(refused(&mut second).await, expected);
}

#[tokio::test]
async fn rejects_other_incarnation() {
    let reformatted = Setup { incarnation: 0x22, ..Setup::default() };
    let (mut first, mut second) = (Node::start(1), Node::with(2, reformatted));
    first.transport.set_peer(NodeId(2), Incarnation(2), &second.address);
    assert_eq!(
        refused_by(&mut first).await,
        "node 1 expects incarnation 2 of node 2, but this is 22: data directory mismatch"
    );
    // The reverse connection is rejected too.
    second.transport.set_peer(NodeId(1), Incarnation(1), &first.address);
    assert_eq!(
        refused_by(&mut second).await,
        "node 2 is known as incarnation 2, but connected as 22: data directory mismatch"
    );
    // Correcting the peer's incarnation takes effect immediately.
    first.transport.set_peer(NodeId(2), Incarnation(0x22), &second.address);
    first.connected_to(2).await;
    second.connected_to(1).await;
}

#[tokio::test]
async fn removed_node_learns_of_its_removal() {
    let (mut first, second) = (Node::start(1), Node::start(2));
    second.transport.refuse([(NodeId(1), Incarnation(1))]);
    first.transport.set_peer(NodeId(2), Incarnation(2), &second.address);
    first.event(|event| matches!(event, PeerEvent::RemovedBy(..)).then_some(())).await;
}

/// Returns the address of a proxy to `node` that closes framed connections without a word, as 0.6.0
/// does when it rejects them.
async fn grpc_only_proxy(node: &Node) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let (address, target) = (listener.local_addr().expect("bound"), node.address.clone());
    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            let mut first = [0];
            if client.peek(&mut first).await.is_ok() && first == *b"P" {
                let mut server = TcpStream::connect(&target).await.expect("reachable");
                tokio::spawn(async move {
                    tokio::io::copy_bidirectional(&mut client, &mut server).await
                });
            }
        }
    });
    address.to_string()
}

#[tokio::test]
async fn grpc_carries_the_rejections_of_0_6_but_no_frames() {
    let (mut first, second) = (Node::start(1), Node::start(2));
    let address = grpc_only_proxy(&second).await;
    first.transport.set_peer(NodeId(2), Incarnation(2), &address);
    let event = first.event(|event| Some(event.clone())).await;
    assert!(matches!(event, PeerEvent::Disconnected(..)), "{event:?}");
    first.transport.set_peer(NodeId(2), Incarnation(3), &address);
    assert!(refused_by(&mut first).await.ends_with("data directory mismatch"));
    second.transport.refuse([(NodeId(1), Incarnation(1))]);
    first.event(|event| matches!(event, PeerEvent::RemovedBy(..)).then_some(())).await;
}

async fn refused_by(node: &mut Node) -> String {
    node.event(|event| match event {
        PeerEvent::RefusedBy(_, reason) => Some(reason.clone()),
        _ => None,
    })
    .await
}

async fn refused(node: &mut Node) -> String {
    node.event(|event| match event {
        PeerEvent::Refused(_, reason) => Some(reason.clone()),
        _ => None,
    })
    .await
}
