//! Heavy loads beside a bystander, which must get no error and must not queue behind them.
//!
//! All clients use the last node. On five nodes, it has no replica of the loaded group.
//!
//! The loads are slow uploads, writes to a group without a majority, and large requests and
//! replies, alone and all at once. The tests count the load's requests that finish during one of
//! the bystander's rounds, which would be all of them in a shared queue.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::thread::{self, Scope};
use std::time::Duration;

use kontiki_routing::RETENTION_MILLIS;
use kontiki_testkit::procfs::peak_rss_bytes;
use kontiki_testkit::resp;
use kontiki_testkit::shape::Shape;
use kontiki_testkit::skip::lacks_loopback_aliases;
use socket2::SockRef;

use crate::support::{
    Client, Cluster, Nodes, await_balanced_leaders, figure, kontiki, temp_dir, until,
};

const MIB: usize = 1 << 20;
const THREE: Shape = Shape { nodes: 3, groups: 3, replicas: 3 };

/// The size of the bystander's values, which is subject to admission and flow control.
const BYSTANDER_BYTES: usize = 20_000;

/// The bystander's rounds beside each load.
const ROUNDS: usize = 15;

/// The time limit for a loading client, which may queue behind thousands of others.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(600);

/// The kernel's send buffer of a loading client. Unlike real clients, thousands share the nodes' kernel.
/// If their waiting requests exhausted its TCP memory, it would drop packets, and the retransmission
/// backoff would look like a stalled upload.
const SEND_BUFFER_BYTES: usize = 64 << 10;

/// The groups that the load uses, and that survives the first two nodes.
const LOADED: u32 = 1;
const SURVIVOR: u32 = 3;

struct Store {
    cluster: Cluster,
    shape: Shape,
    _root: tempfile::TempDir,
}

impl Store {
    fn start(shape: Shape) -> Self {
        kontiki_platform::process::raise_file_limit(16_384).expect("a higher limit");
        let (_root, dir) = temp_dir();
        let cluster = Cluster::with_shape(Command::new(kontiki()), shape, &dir.join("data"), &dir);
        await_balanced_leaders(&cluster.nodes, shape);
        Self { cluster, shape, _root }
    }

    fn client(&self) -> Client {
        self.cluster.client(self.shape.nodes - 1)
    }

    fn socket(&self) -> TcpStream {
        connect(self.cluster.nodes[self.shape.nodes - 1].resp_address())
    }

    /// Returns a key of a group. Groups start with equal ranges of slots.
    fn key(&self, group: u32, name: &str) -> String {
        let mut client = self.client();
        let mut keys = (0..).map(|tag| format!("{{{tag}}}{name}"));
        let is_owned = |key: &String| {
            let slot: u32 = client.text(&["CLUSTER", "KEYSLOT", key]).parse().expect("a slot");
            slot * self.shape.groups / 16_384 + 1 == group
        };
        keys.find(is_owned).expect("an endless range")
    }

    fn bystander(&self, groups: &[u32]) -> Bystander {
        let keys = groups.iter().map(|group| self.key(*group, "bystander")).collect();
        Bystander { client: self.client(), keys, rounds: 0 }
    }

    /// Returns each node's peak resident size in MiB, if the platform can tell.
    fn peaks(&self) -> Vec<u64> {
        self.cluster.nodes.iter().filter_map(|node| Some(peak_rss_bytes(node.pid)? >> 20)).collect()
    }

    /// Runs the loads at once until the bystander is done, and each of their clients at least once.
    /// Returns the median number of their requests that were answered during a bystander's round.
    fn run(&self, loads: &[Load]) -> usize {
        let mut bystander = self.bystander(&[LOADED, SURVIVOR]);
        let (answered, finished) = (AtomicUsize::new(0), AtomicUsize::new(0));
        let is_done = AtomicBool::new(false);
        let clients = loads.iter().flat_map(|load| (0..load.clients).map(move |nth| (load, nth)));
        let clients: Vec<_> = clients.map(|(load, nth)| (load, nth, self.socket())).collect();
        // A node learns the cost of a short write from the connection's previous one.
        for (load, nth, socket) in clients.iter().filter(|it| it.0.command == Operation::GetEx) {
            load.send(*nth, socket).expect("the request is sent");
            skip_reply(&mut BufReader::new(socket)).expect("a reply");
        }
        let (mut overtaking, count) = (Vec::new(), clients.len());
        thread::scope(|scope| {
            let _stop = OnDrop(|| is_done.store(true, Relaxed));
            for (load, nth, socket) in clients {
                let (answered, finished, is_done) = (&answered, &finished, &is_done);
                spawn(scope, move || {
                    let _finish = OnDrop(|| _ = finished.fetch_add(1, Relaxed));
                    let mut replies = BufReader::new(&socket);
                    loop {
                        load.send(nth, &socket).expect("the request is sent");
                        skip_reply(&mut replies).unwrap_or_else(|it| panic!("{}: {it}", load.name));
                        answered.fetch_add(1, Relaxed);
                        if is_done.load(Relaxed) {
                            return;
                        }
                    }
                });
            }
            until("the first reply", || (answered.load(Relaxed) > 0).then_some(()));
            while finished.load(Relaxed) < count {
                let before = answered.load(Relaxed);
                bystander.round();
                if overtaking.len() < ROUNDS {
                    overtaking.push(answered.load(Relaxed) - before);
                } else {
                    is_done.store(true, Relaxed);
                }
            }
        });
        overtaking.sort_unstable();
        overtaking[overtaking.len() / 2]
    }
}

fn connect(address: impl ToSocketAddrs) -> TcpStream {
    let socket = TcpStream::connect(address).expect("a connection");
    socket.set_read_timeout(Some(QUEUE_TIMEOUT)).expect("a timeout");
    socket.set_write_timeout(Some(QUEUE_TIMEOUT)).expect("a timeout");
    SockRef::from(&socket).set_send_buffer_size(SEND_BUFFER_BYTES).expect("a buffer size");
    socket
}

/// Runs a function even if its thread panics, so that the others end.
struct OnDrop<F: FnMut()>(F);

impl<F: FnMut()> Drop for OnDrop<F> {
    fn drop(&mut self) {
        self.0();
    }
}

fn spawn<'scope>(scope: &'scope Scope<'scope, '_>, run: impl FnOnce() + Send + 'scope) {
    thread::Builder::new().stack_size(256 << 10).spawn_scoped(scope, run).expect("a thread");
}

/// Reads a reply without keeping it. An error reply is an error.
fn skip_reply(input: &mut impl BufRead) -> io::Result<()> {
    let mut line = String::new();
    input.read_line(&mut line)?;
    let length = line.get(1..).and_then(|rest| rest.trim_end().parse::<u64>().ok());
    match (line.bytes().next(), length) {
        (Some(b'+' | b':'), _) => Ok(()),
        (Some(b'*'), Some(count)) => (0..count).try_for_each(|_| skip_reply(input)),
        (Some(b'$'), Some(bytes)) => {
            let skipped = io::copy(&mut input.by_ref().take(bytes + 2), &mut io::sink())?;
            if skipped == bytes + 2 { Ok(()) } else { Err(io::ErrorKind::UnexpectedEof.into()) }
        }
        _ => Err(io::Error::other(line)),
    }
}

fn encode(arguments: &[&str]) -> Vec<u8> {
    let mut request = Vec::new();
    resp::encode(arguments, &mut request);
    request
}

struct Bystander {
    client: Client,
    keys: Vec<String>,
    rounds: usize,
}

impl Bystander {
    /// Writes a value, extends it and reads it back.
    fn round(&mut self) {
        self.rounds += 1;
        let key = &self.keys[self.rounds % self.keys.len()];
        let value = format!("{:010}", self.rounds).repeat(BYSTANDER_BYTES / 10);
        assert_eq!(self.client.text(&["SET", key, &value]), "OK");
        assert_eq!(self.client.text(&["APPEND", key, "!"]), (value.len() + 1).to_string());
        assert!(self.client.text(&["GET", key]) == value + "!");
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Operation {
    Get,
    /// Each client gets another reply, so that they share no buffer.
    GetRange,
    /// A read that runs on another thread.
    HGetAll,
    Set,
    /// A write with a large argument and a large reply.
    GetSet,
    /// A short write with a large reply.
    GetEx,
}

/// Clients that each repeat a request with a large argument or reply.
struct Load {
    name: String,
    command: Operation,
    clients: usize,
    /// One request for all clients, or one for each.
    requests: Vec<Vec<u8>>,
}

impl Load {
    /// Stores the data that the load needs.
    fn prepare(store: &Store, command: Operation, bytes: usize, clients: usize) -> Self {
        const FIELD_BYTES: usize = 10_000;
        let name = format!("{command:?}-{bytes}");
        let (key, value, mut client) =
            (store.key(LOADED, &name), "x".repeat(bytes), store.client());
        let requests = match command {
            Operation::Get => vec![encode(&["GET", &key])],
            Operation::GetRange => (0..clients)
                .map(|nth| encode(&["GETRANGE", &key, &nth.to_string(), "-1"]))
                .collect(),
            Operation::HGetAll => vec![encode(&["HGETALL", &key])],
            Operation::Set => vec![encode(&["SET", &key, &value])],
            Operation::GetSet => vec![encode(&["GETSET", &key, &value])],
            Operation::GetEx => vec![encode(&["GETEX", &key, "EX", "10000"])],
        };
        match command {
            Operation::HGetAll => {
                let fields: Vec<_> = (0..bytes / FIELD_BYTES).map(|it| it.to_string()).collect();
                let pairs = fields.iter().flat_map(|field| [field, &value[..FIELD_BYTES]]);
                client.text(&["HSET", &key].into_iter().chain(pairs).collect::<Vec<_>>());
            }
            Operation::Set => {}
            _ => assert_eq!(client.text(&["SET", &key, &value]), "OK"),
        }
        Self { name, command, clients, requests }
    }

    fn send(&self, nth: usize, mut socket: &TcpStream) -> io::Result<()> {
        socket.write_all(&self.requests[nth % self.requests.len()])
    }
}

/// Clients pause after a few bytes of 20 KB, and again near the end. None is disconnected.
fn check_slow_uploads(shape: Shape, clients: usize) {
    let store = Store::start(shape);
    let mut bystander = store.bystander(&[LOADED, SURVIVOR]);
    let request = encode(&["SET", &store.key(LOADED, "upload"), &"x".repeat(20_000)]);
    let sockets: Vec<_> = (0..clients).map(|_| store.socket()).collect();
    for part in [&request[..100], &request[100..19_000], &request[19_000..]] {
        sockets.iter().for_each(|mut socket| socket.write_all(part).expect("still connected"));
        (0..ROUNDS).for_each(|_| bystander.round());
    }
    sockets.iter().for_each(|socket| skip_reply(&mut BufReader::new(socket)).expect("a reply"));
}

/// The bystander finishes its rounds while the writes to a group without a majority are pending. They
/// then all fail, and not one timeout after another.
fn check_dead_group(shape: Shape, scale: usize) {
    let store = Store::start(shape);
    let mut bystander = store.bystander(&[SURVIVOR]);
    let key = store.key(LOADED, "lost");
    bystander.round();
    let majority = 0..shape.replicas / 2 + 1;
    majority.clone().for_each(|node| store.cluster.freeze(node));
    let _thaw = OnDrop(|| majority.clone().for_each(|node| store.cluster.thaw(node)));
    for (bytes, clients) in [(10 * MIB, 1), (MIB, 10 * scale), (BYSTANDER_BYTES, 100 * scale)] {
        let request = encode(&["SET", &key, &"x".repeat(bytes)]);
        let sockets: Vec<_> = (0..clients).map(|_| store.socket()).collect();
        sockets.iter().for_each(|mut socket| socket.write_all(&request).expect("sent"));
        (0..ROUNDS).for_each(|_| bystander.round());

        sockets[0].set_nonblocking(true).expect("a socket");
        assert!(sockets[0].peek(&mut [0]).is_err(), "the bystander waited for {bytes} bytes");
        sockets[0].set_nonblocking(false).expect("a socket");
        let mut sent = 0;
        for socket in &sockets {
            let error = skip_reply(&mut BufReader::new(socket)).expect_err("an error").to_string();
            assert!(error.starts_with("-UNKNOWN") || error.starts_with("-CLUSTERDOWN"), "{error}");
            sent += usize::from(error.starts_with("-UNKNOWN"));
        }
        assert!(bytes != MIB || sent < clients, "no waiting write has expired");
    }
}

/// All clients get the value through a node without a replica, and no replica holds many copies.
fn check_large_reads(clients: usize) {
    let store = Store::start(Shape::WIDE);
    let load = Load::prepare(&store, Operation::Get, 20 * MIB, clients);
    let before = store.peaks();
    let overtaking = store.run(&[load]);
    assert!(overtaking < clients / 2, "the bystander waited for {overtaking} replies");
    for (before, after) in before.iter().zip(store.peaks()).take(store.shape.replicas) {
        figure("replica_growth_mib", after.saturating_sub(*before));
        assert!(after < before + 128, "a replica grew from {before} to {after} MiB");
    }
}

/// Runs each command at each size with `total_bytes` in flight, and then all of them at once.
fn check_generated_loads(shape: Shape, total_bytes: usize) {
    use Operation::{Get, GetEx, GetRange, GetSet, HGetAll, Set};
    let store = Store::start(shape);
    let mut loads = Vec::new();
    for bytes in [700_000, 7 * MIB] {
        for command in [Get, GetRange, HGetAll, Set, GetSet, GetEx] {
            let load = [Load::prepare(&store, command, bytes, total_bytes / bytes)];
            let overtaking = store.run(&load);
            let [Load { name, clients, .. }] = &load;
            figure(&format!("{name}_overtaking_of_{clients}"), overtaking);
            // In a shared queue, each of a round's three requests would wait for all clients.
            assert!(overtaking < *clients, "{name}: the bystander waited for {overtaking} replies");
            loads.extend(load);
        }
    }
    let share = loads.len() / 2;
    loads.iter_mut().for_each(|load| load.clients /= share);
    store.run(&loads);
    let peak = store.peaks().into_iter().max().unwrap_or(0);
    figure("peak_mib", peak);
    assert!(peak < 1024, "a node took {peak} MiB, more than twice its `memory`");
}

/// Three nodes need single replicas for one group to die alone.
const DEAD_GROUP_SHAPES: [Shape; 2] = [Shape { replicas: 1, ..THREE }, Shape::WIDE];

#[test]
#[ignore = "slow"]
fn slow_uploads_delay_nobody() {
    check_slow_uploads(THREE, 600);
}

#[test]
#[ignore = "slow"]
fn writes_to_a_dead_group_delay_no_other_group() {
    check_dead_group(Shape::WIDE, 1);
}

/// Most replies are deferred, and then come from their completion records.
#[test]
#[ignore = "slow"]
fn large_pops_without_a_replica_get_each_element_once() {
    let store = Store::start(Shape::WIDE);
    let (key, mut producer) = (store.key(LOADED, "queue"), store.client());
    let elements: Vec<_> = (0..100).map(|nth| format!("{nth:04}").repeat(50_000)).collect();
    for element in &elements {
        producer.text(&["RPUSH", &key, element]);
    }
    producer.text(&["RPUSH", &key, "last"]);
    let mut consumers: Vec<_> = elements.iter().map(|_| store.client()).collect();
    consumers.iter_mut().for_each(|it| it.send(&encode(&["LPOP", &key])).expect("sent"));
    let mut popped: Vec<_> = consumers.iter_mut().map(Client::receive).collect();
    popped.sort_unstable();
    assert!(popped == elements);
    assert_eq!(producer.text(&["LRANGE", &key, "0", "-1"]), "last");
}

/// Slow disks admit one of these writes at a time, so the last waits for longer than a write may be
/// retried. Only a gateway with a replica could tell from the log that it is safe to send again.
#[test]
#[ignore = "nightly"]
fn nightly_writes_outlast_their_retry_window_in_the_queue() {
    const SLOW_SYNC_MILLIS: u64 = 300;
    if lacks_loopback_aliases() {
        return;
    }
    let mut nodes = Nodes::new();
    let disks = [1, 2, 3, 4].map(|id| nodes.start_with_disk_faults(id, 4, &["--replicas", "3"]));
    nodes.await_ready();
    nodes.await_voters(4, |groups| groups.last().is_some_and(|voters| voters == &[1, 2, 3]));
    disks.iter().for_each(|mut disk| writeln!(disk, "slow").expect("a pipe"));
    let request = encode(&["SET", "k", &"x".repeat(300_000)]);
    thread::scope(|scope| {
        for _ in 0..RETENTION_MILLIS / SLOW_SYNC_MILLIS + 10 {
            let (socket, request) = (connect(nodes.resp(4)), &request);
            spawn(scope, move || {
                (&socket).write_all(request).expect("the request is sent");
                skip_reply(&mut BufReader::new(&socket)).expect("a reply");
            });
        }
    });
}

#[test]
#[ignore = "slow"]
fn generated_loads_on_five_nodes() {
    check_generated_loads(Shape::WIDE, 210 * MIB);
}

#[test]
#[ignore = "nightly"]
fn nightly_slow_uploads() {
    [THREE, Shape::WIDE].into_iter().for_each(|shape| check_slow_uploads(shape, 6000));
}

#[test]
#[ignore = "nightly"]
fn nightly_dead_group() {
    DEAD_GROUP_SHAPES.into_iter().for_each(|shape| check_dead_group(shape, 10));
}

#[test]
#[ignore = "nightly"]
fn nightly_large_reads() {
    check_large_reads(3000);
}

#[test]
#[ignore = "nightly"]
fn nightly_generated_loads_on_three_nodes() {
    check_generated_loads(THREE, 2100 * MIB);
}

#[test]
#[ignore = "nightly"]
fn nightly_generated_loads_on_five_nodes() {
    check_generated_loads(Shape::WIDE, 2100 * MIB);
}
