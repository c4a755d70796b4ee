//! Raft in an async program: real time, TCP on localhost, and a dedicated disk thread.
//!
//! Three nodes bootstrap a group from a list of addresses. A client gets its reply once its command
//! is applied. The leader is then stopped, and the other two nodes fail over.
//!
//! `cargo run -p kontiki-raft --example async_nodes`

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Write as _};
use std::net::SocketAddr;
use std::time::Duration;

use kontiki_raft::{
    Config, EntryData, GroupId, Incarnation, Index, Instant, Member, Membership, Message, NodeId,
    Output, Raft, Receipt, ReplicaId, StableStorage, Term, WriteBatch, persist, wire,
};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, oneshot};

type Command = Vec<u8>;

const GROUP: GroupId = GroupId(1);

/// Returns the member at this position in the address list. Initial members may all use
/// incarnation 1. A node that restarts with an empty disk needs a new incarnation, and replaces its
/// old member through a membership change.
fn member(index: usize) -> Member {
    Member::new(NodeId(index as u64 + 1), Incarnation(1), ReplicaId(1))
}

/// A client's command, and the channel for its reply.
struct Request {
    command: Command,
    answer: oneshot::Sender<Answer>,
}

enum Answer {
    /// The command was applied, and this is the resulting sum.
    Sum(u64),
    /// The command was rejected. Retry at the leader, if one is known.
    NotLeader(Option<Member>),
    /// The command will never be applied: another entry was committed at its index.
    Lost,
}

/// Runs one node's event loop until its task is aborted.
async fn run(
    index: usize,
    addresses: Vec<SocketAddr>,
    listener: TcpListener,
    mut requests: mpsc::Receiver<Request>,
) -> io::Result<()> {
    let started = std::time::Instant::now();
    let now = || Instant(started.elapsed().as_micros() as u64);

    let members: Vec<Member> = (0..addresses.len()).map(member).collect();
    let seed = std::process::id() as u64 ^ (index as u64) << 32; // must differ on every start
    let config = Config::new(member(index));
    let mut raft = Raft::bootstrap(config, Membership::new(members, []), seed, now())
        .expect("the initial configuration is valid");

    let (inbox, mut messages) = mpsc::channel(1024);
    tokio::spawn(accept(listener, inbox));
    let peers: BTreeMap<NodeId, mpsc::Sender<Vec<u8>>> =
        addresses.iter().enumerate().map(|(peer, &to)| (member(peer).node, connect(to))).collect();
    let (disk, mut receipts) = writer(tempfile::tempfile()?);

    let mut sum = 0;
    let mut waiting: BTreeMap<Index, (Term, oneshot::Sender<Answer>)> = BTreeMap::new();
    loop {
        // Any call may move the deadline earlier, so query it in every iteration.
        let timeout = raft.next_deadline().since(now()).min(Duration::from_secs(3600));
        tokio::select! {
            Some(message) = messages.recv() => raft.receive(now(), message),
            Some(receipt) = receipts.recv() => match receipt {
                Ok(receipt) => raft.persisted(now(), receipt),
                Err(error) => {
                    raft.persist_failed(now());
                    return Err(error);
                }
            },
            Some(Request { command, answer }) = requests.recv() => {
                match raft.propose(now(), command) {
                    Ok(id) => drop(waiting.insert(id.index, (id.term, answer))),
                    Err(_) => drop(answer.send(Answer::NotLeader(raft.leader()))),
                }
            }
            () = tokio::time::sleep(timeout) => {
                // Process queued messages before the timers: after a process pause, they may
                // include the heartbeats that prevent an election.
                while let Ok(message) = messages.try_recv() {
                    raft.receive(now(), message);
                }
                raft.tick(now());
            }
        }
        while let Some(output) = raft.poll(now()) {
            match output {
                Output::Send(message) => {
                    let mut bytes = Vec::new();
                    wire::encode_message(&message, &mut bytes);
                    // Drop the message if the queue is full. Raft retransmits as needed.
                    let _ = peers[&message.to.node].try_send(bytes);
                }
                Output::Write(batch) => drop(disk.send(batch)),
                Output::Apply(entries) => {
                    for entry in &entries {
                        if let EntryData::Command(command) = &entry.data {
                            sum += u64::from(command[0]);
                        }
                        if let Some((term, answer)) = waiting.remove(&entry.id.index) {
                            let is_same_entry = term == entry.id.term;
                            let _ = answer.send(if is_same_entry {
                                Answer::Sum(sum)
                            } else {
                                Answer::Lost
                            });
                        }
                        raft.applied(now(), entry.id.index);
                    }
                }
                _ => {} // see the `snapshots` example for the other outputs
            }
        }
    }
}

/// An append-only log file. See the `snapshots` example for recovery from storage.
struct Disk(File);

impl StableStorage<Command> for Disk {
    type Error = io::Error;

    fn write_and_sync(&mut self, batches: &[(GroupId, WriteBatch<Command>)]) -> io::Result<()> {
        let mut bytes = Vec::new();
        for (_, batch) in batches {
            if let Some(state) = batch.hard_state() {
                wire::encode_hard_state(&state, &mut bytes);
            }
            batch.entries().for_each(|entry| wire::encode_entry(entry, &mut bytes));
        }
        self.0.write_all(&bytes)?;
        self.0.sync_data()
    }
}

/// Spawns the disk thread, which receives write batches and returns receipts. [`persist`] blocks,
/// so it must not run in an async task. All queued batches share one sync (group commit).
fn writer(
    file: File,
) -> (std::sync::mpsc::Sender<WriteBatch<Command>>, mpsc::UnboundedReceiver<io::Result<Receipt>>) {
    let (batches, queued) = std::sync::mpsc::channel();
    let (done, receipts) = mpsc::unbounded_channel();
    std::thread::spawn(move || {
        let mut disk = Disk(file);
        while let Ok(first) = queued.recv() {
            let mut batches = vec![(GROUP, first)];
            batches.extend(queued.try_iter().map(|batch| (GROUP, batch)));
            let mut receipts = Vec::new();
            match persist(&mut disk, &mut batches, &mut receipts) {
                Ok(()) => {
                    receipts.into_iter().for_each(|(_, receipt)| drop(done.send(Ok(receipt))))
                }
                Err(error) => return drop(done.send(Err(error))),
            }
        }
    });
    (batches, receipts)
}

/// Accepts peer connections and decodes their length-prefixed messages.
async fn accept(listener: TcpListener, inbox: mpsc::Sender<Message<Command>>) {
    while let Ok((mut stream, _)) = listener.accept().await {
        let inbox = inbox.clone();
        tokio::spawn(async move {
            while let Ok(length) = stream.read_u32().await {
                let mut bytes = vec![0; (length as usize).min(16 << 20)];
                if stream.read_exact(&mut bytes).await.is_err() {
                    return;
                }
                let decoded = wire::decode_message(&bytes, |range| bytes[range].to_vec());
                let Ok(message) = decoded else { return };
                if inbox.send(message).await.is_err() {
                    return;
                }
            }
        });
    }
}

/// Spawns a task that sends messages to one peer, reconnecting as needed.
fn connect(to: SocketAddr) -> mpsc::Sender<Vec<u8>> {
    let (sender, mut messages) = mpsc::channel::<Vec<u8>>(1024);
    tokio::spawn(async move {
        let mut stream = None;
        while let Some(message) = messages.recv().await {
            if stream.is_none() {
                stream = TcpStream::connect(to).await.ok();
            }
            let Some(connected) = &mut stream else { continue };
            let mut frame = (message.len() as u32).to_be_bytes().to_vec();
            frame.extend(message);
            if connected.write_all(&frame).await.is_err() {
                stream = None;
            }
        }
    });
    sender
}

/// Retries a command across the nodes until it is applied. Returns the sum and the leader.
async fn add(nodes: &[mpsc::Sender<Request>], number: u8) -> (u64, usize) {
    let mut index = 0;
    loop {
        let (answer, reply) = oneshot::channel();
        let request = Request { command: vec![number], answer };
        let sent = nodes[index].send(request).await.is_ok();
        match reply.await {
            Ok(Answer::Sum(sum)) if sent => return (sum, index),
            Ok(Answer::NotLeader(Some(leader))) => index = leader.node.0 as usize - 1,
            // There is no leader, or the node is down. A lost reply would leave the outcome
            // unknown, but this example only stops a node while no command is in flight.
            _ => {
                index = (index + 1) % nodes.len();
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        }
    }
}

/// Starts three nodes, applies ten commands, stops the leader, and applies one more.
#[tokio::main]
pub async fn main() {
    let mut listeners = Vec::new();
    for _ in 0..3 {
        listeners.push(TcpListener::bind("127.0.0.1:0").await.expect("a port"));
    }
    let addresses: Vec<SocketAddr> =
        listeners.iter().map(|listener| listener.local_addr().expect("bound")).collect();
    let (mut nodes, mut tasks) = (Vec::new(), Vec::new());
    for (index, listener) in listeners.into_iter().enumerate() {
        let (sender, requests) = mpsc::channel(64);
        nodes.push(sender);
        tasks.push(tokio::spawn(run(index, addresses.clone(), listener, requests)));
    }

    for number in 1..=9 {
        add(&nodes, number).await;
    }
    let (sum, leader) = add(&nodes, 10).await;
    println!("sum: {sum}");
    assert_eq!(sum, 55);

    println!("the leader is stopped");
    tasks[leader].abort();
    // Wait for the task to exit. Otherwise it might replicate the next command without replying.
    let _ = (&mut tasks[leader]).await;
    let (sum, next) = add(&nodes, 100).await;
    println!("sum: {sum}");
    assert_eq!(sum, 155);
    assert_ne!(next, leader);
}
