//! The snapshot barrier of backups, with more nodes than replicas and over slow links.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use kontiki_client::{Client, Options};
use kontiki_net::proto::RestRequest;
use kontiki_net::proto::kv_client::KvClient;

use crate::support::{Cluster, Nodes, TIMEOUT, kontiki, temp_dir};

/// Keys of several groups, which every transaction increments.
const COUNTERS: [&str; 6] = ["a", "b", "c", "d", "e", "f"];

fn block_on<T>(future: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.expect("a runtime").block_on(future)
}

fn increment_all(client: &mut crate::support::Client) {
    let script = "for _, key in ipairs(KEYS) do redis.call('INCR', key) end return 1";
    assert_eq!(client.text(&[&["EVAL", script, "6"][..], &COUNTERS].concat()), "1");
}

/// Opens views of all groups through one node, and asserts that they split no transaction.
async fn assert_whole_views(address: &str) {
    let client = Client::connect([address], Options::default()).await.expect("a client");
    let views = client.open_views().await.expect("views");
    assert!(views.are_whole, "no barrier through {address}");
    let mut values = Vec::new();
    for view in &views.groups {
        let (any, all) = (Bytes::new(), (0, u64::MAX));
        let page = view.node.read_view(view.opened.view, &any, all, None, 1 << 20).await;
        values.extend(page.expect("a page").rows.into_iter().map(|row| row.value));
        view.node.close_view(view.opened.view).await.expect("closed");
    }
    assert_eq!(values.len(), COUNTERS.len());
    assert_eq!(BTreeSet::from_iter(&values).len(), 1, "{values:?}");
}

/// Runs `action` while a client of each address increments the counters.
fn beside_transactions(addresses: &[String], action: impl FnOnce()) {
    struct StopOnDrop<'a>(&'a AtomicBool);
    impl Drop for StopOnDrop<'_> {
        fn drop(&mut self) {
            self.0.store(true, Ordering::Relaxed);
        }
    }
    let is_done = AtomicBool::new(false);
    thread::scope(|scope| {
        let _stop = StopOnDrop(&is_done);
        for address in addresses {
            let (mut client, is_done) = (crate::support::Client::new(address), &is_done);
            increment_all(&mut client);
            scope.spawn(move || {
                while !is_done.load(Ordering::Relaxed) {
                    increment_all(&mut client);
                }
            });
        }
        action();
    });
}

#[test]
#[ignore = "slow"]
fn backup_through_each_of_five_nodes_is_whole() {
    let (_root, dir) = temp_dir();
    let cluster = Cluster::with_nodes(5, &dir.join("data"), &dir, 5);
    let addresses: Vec<String> = cluster.nodes.iter().map(|node| node.resp.clone()).collect();
    beside_transactions(&addresses[..3], || {
        for node in &cluster.nodes {
            block_on(assert_whole_views(&node.grpc));
            let mut backup = Command::new(kontiki());
            backup.args(["backup", "--force", "--addr", &node.grpc]).arg(dir.join("file"));
            let output = backup.output().expect("run the command");
            assert!(output.status.success() && output.stderr.is_empty(), "{output:?}");
        }
    });
}

#[test]
#[ignore = "slow"]
fn barrier_stops_plain_writes_until_its_client_is_silent() {
    let (_root, dir) = temp_dir();
    let cluster = Cluster::with_settings(3, &dir, 3, &[("KONTIKI_REQUEST_TIMEOUT", "4s")]);
    let mut redis = cluster.client(0);
    increment_all(&mut redis);
    block_on(async {
        let connect = async |node: usize| {
            let channel = kontiki_net::connect(&cluster.nodes[node].grpc, None, None, TIMEOUT);
            KvClient::new(channel.await.expect("a channel"))
        };
        let (mut owner, mut other) = (connect(0).await, connect(1).await);
        let barrier = owner.rest(RestRequest {}).await.expect("a barrier").into_inner();
        assert!(other.end_rest(barrier).await.expect("a reply").into_inner().lasted);

        // Nobody ends this one. The write waits for its end, but does not time out.
        let barrier = owner.rest(RestRequest {}).await.expect("a barrier").into_inner();
        assert_eq!(redis.text(&["SET", "plain", "v"]), "OK");
        assert!(!other.end_rest(barrier).await.expect("a reply").into_inner().lasted);
    });
}

/// Starts a TCP relay that delays each direction by `delay_ms`, and returns its address.
fn delaying_relay(destination: String, delay_ms: &Arc<AtomicU64>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("an address").to_string();
    let delay_ms = Arc::downgrade(delay_ms);
    thread::spawn(move || {
        while let (Ok((client, _)), Some(delay_ms)) = (listener.accept(), delay_ms.upgrade()) {
            let Ok(server) = TcpStream::connect(&destination) else { continue };
            for (from, to) in [(&client, &server), (&server, &client)] {
                let [from, to] = [from, to].map(|it| it.try_clone().expect("a socket"));
                copy_with_delay(from, to, Arc::clone(&delay_ms));
            }
        }
    });
    address
}

fn copy_with_delay(mut from: TcpStream, mut to: TcpStream, delay_ms: Arc<AtomicU64>) {
    let (sender, chunks) = mpsc::channel();
    thread::spawn(move || {
        let mut buffer = vec![0; 1 << 16];
        while let Ok(length @ 1..) = from.read(&mut buffer) {
            let due = Instant::now() + Duration::from_millis(delay_ms.load(Ordering::Relaxed));
            let _ = sender.send((due, buffer[..length].to_vec()));
        }
    });
    thread::spawn(move || {
        let _ = to.set_nodelay(true);
        let _ = chunks.iter().try_for_each(|(due, chunk)| {
            thread::sleep(due.saturating_duration_since(Instant::now()));
            to.write_all(&chunk)
        });
        let _ = to.shutdown(Shutdown::Both);
    });
}

#[test]
#[ignore = "slow"]
fn barrier_holds_at_80_ms_between_nodes() {
    let (mut nodes, delay_ms) = (Nodes::new(), Arc::default());
    for id in 1..=3 {
        let relay = delaying_relay(nodes.grpc(id), &delay_ms);
        let timing = ["--election-timeout", "1s", "--heartbeat", "200ms"];
        nodes.start(id, 3, &[&["--groups", "8", "--advertise-grpc", &relay][..], &timing].concat());
    }
    nodes.await_ready();
    beside_transactions(&[nodes.resp(2)], || {
        delay_ms.store(40, Ordering::Relaxed);
        let start = Instant::now();
        increment_all(&mut nodes.client(1));
        assert!(start.elapsed() >= Duration::from_millis(80), "the peers bypass the relays");
        block_on(assert_whole_views(&nodes.grpc(1)));
    });
}
