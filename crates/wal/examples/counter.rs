//! A durable, replicated counter: `kontiki-raft` over TCP, with `kontiki-wal` as its storage.
//!
//! Each process is one member. [`Node::recover`] loads the latest snapshot and the log,
//! [`Node::run`] feeds events to Raft, and [`Node::execute`] executes its outputs. The crate's
//! README shows how to start three members, kill one, and replace it.
//!
//! Left out for brevity:
//! - Client sessions. An `add` that is retried after an unknown outcome may be applied twice.
//! - A disk thread. The event loop blocks during a sync, so a slow disk delays heartbeats.
//! - Authentication and a connection limit. Listen only on a trusted network.

use std::collections::BTreeMap;
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::process::ExitCode;
use std::sync::mpsc::{self, Receiver, Sender, SyncSender};
use std::time::Duration;
use std::{fs, thread};

use bytes::Bytes;
use kontiki_raft::{
    Config, Entry, EntryData, GroupId, Incarnation, Index, Instant, LogId, Member, Membership,
    Message, NodeId, Output, Raft, Recovered, ReplicaId, SnapshotMeta, Term, persist, wire,
};
use kontiki_wal::disk::{Disk as _, RealDisk};
use kontiki_wal::log::{Log, LogConfig};
use kontiki_wal::recovery::finish_install;
use kontiki_wal::snapshot::{SnapshotHead, SnapshotReceiver, Snapshots};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

const USAGE: &str = "usage:
  counter init DIR ID                  create a member; 1, 2 and 3 are the initial voters
  counter run DIR ID ADDRESS...        run it; the nth address is that of member n
  counter call ADDRESS get             read the counter, at any member
  counter call ADDRESS add N           add to it, at the leader
  counter call ADDRESS learner ID      add a learner, at the leader
  counter call ADDRESS replace OLD ID  promote a learner in place of a voter, at the leader";

const GROUP: GroupId = GroupId(1);
/// The number of entries between snapshots. Tiny, so that a few commands trigger one.
const SNAPSHOT_INTERVAL: u64 = 8;
/// The capacity of each queue. A full inbox blocks its senders; a full outbox drops messages.
const QUEUE_MAX: usize = 1024;
/// Well above Raft's default size limits for an append and a snapshot chunk.
const MESSAGE_BYTES_MAX: u32 = 16 << 20;
const REQUEST_BYTES_MAX: u64 = 256;
const TIMEOUT: Duration = Duration::from_secs(5);
/// The first line of a peer's connection. Any other line is a client's request.
const PEER_HANDSHAKE: &str = "raft\n";

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let result = run(&arguments.iter().map(String::as_str).collect::<Vec<_>>());
    result
        .inspect_err(|error| eprintln!("{error}"))
        .map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
}

/// Executes a command line.
pub fn run(arguments: &[&str]) -> Result<()> {
    match arguments {
        ["init", directory, id] => init(Path::new(directory), member(id.parse()?)),
        ["run", directory, id, addresses @ ..] => {
            let me = member(id.parse()?);
            let addresses = (1..).zip(addresses).map(|(id, text)| Ok((member(id), text.parse()?)));
            let addresses = addresses.collect::<Result<BTreeMap<_, SocketAddr>>>()?;
            let node = Node::recover(Path::new(directory), me, &addresses)?;
            node.run(&listen(*addresses.get(&me).ok_or("this member has no address")?)?)
        }
        ["call", address, request @ ..] => {
            call(address.parse()?, &request.join(" ")).map(|value| println!("{value}"))
        }
        _ => Err(USAGE.into()),
    }
}

/// Returns the member with this id. The id doubles as the incarnation, which the log verifies, so a
/// member cannot start on another's directory.
fn member(id: u64) -> Member {
    Member::new(NodeId(id), Incarnation(id), ReplicaId(1))
}

fn log_config(me: Member) -> LogConfig {
    LogConfig { segment_bytes: 1 << 20, ..LogConfig::new(me.incarnation) }
}

/// Creates a member's directory. Run it once per id: a member that lost its disk has forgotten its
/// vote and its entries, and must be replaced under a new id.
fn init(directory: &Path, me: Member) -> Result<()> {
    if fs::exists(directory)? {
        return Err(format!("{} already exists", directory.display()).into());
    }
    RealDisk.create_dir(directory)?;
    let (mut log, _) = Log::open(RealDisk, &directory.join("log"), log_config(me))?;
    // Later members start without a configuration, and receive it from the leader.
    let initial = Recovered::<Bytes>::initial(Membership::new([1, 2, 3].map(member), []));
    let base = initial.base.filter(|base| base.membership.contains(me));
    Ok(log.create_group(GROUP, base.unwrap_or_default())?)
}

enum Event {
    Message(Message<Bytes>),
    Request(String, Client),
}

/// The channel for a request's reply. Dropping it reports an unknown outcome.
type Client = Sender<String>;

/// The state machine.
#[derive(Default)]
struct Counter {
    value: u64,
    applied: LogId,
}

impl Counter {
    fn load(snapshots: &Snapshots<RealDisk>, applied: LogId) -> Result<Self> {
        let bytes = snapshots.read(GROUP, applied)?.read_chunk(0, size_of::<u64>())?;
        Ok(Self { value: u64::from_le_bytes(bytes[..].try_into()?), applied })
    }
}

struct Node {
    raft: Raft<Bytes>,
    counter: Counter,
    log: Log<RealDisk>,
    snapshots: Snapshots<RealDisk>,
    incoming_snapshot: Option<SnapshotReceiver<RealDisk>>,
    peers: BTreeMap<Member, SyncSender<Message<Bytes>>>,
    /// The proposals that wait for their index to be applied.
    proposals: BTreeMap<Index, (Term, Client)>,
    /// The pending reads by token, each with its read index once a quorum has confirmed it.
    reads: BTreeMap<u64, (Option<Index>, Client)>,
    last_read_token: u64,
}

impl Node {
    /// Recovers the counter from the latest snapshot, and the term, vote, membership and entries
    /// from the log. Raft applies the entries after the snapshot again, once it knows them committed.
    fn recover(
        directory: &Path,
        me: Member,
        addresses: &BTreeMap<Member, SocketAddr>,
    ) -> Result<Self> {
        if !fs::exists(directory)? {
            return Err(format!("{} does not exist", directory.display()).into());
        }
        let (mut log, mut groups) = Log::open(RealDisk, &directory.join("log"), log_config(me))?;
        let recovered = groups.remove(&GROUP).ok_or("this member was removed or has no log")?;
        let snapshots = Snapshots::open(RealDisk, &directory.join("snapshots"))?;
        let counter = match snapshots.list(GROUP)?.last() {
            Some(latest) => Counter::load(&snapshots, latest.id)?,
            None => Counter::default(),
        };
        // A crash may have come between installing a snapshot and recording that in the log.
        let mut recovered =
            finish_install(&mut log, &snapshots, GROUP, counter.applied, recovered)?;
        recovered.applied = counter.applied.index;
        Ok(Self {
            raft: Raft::new(Config::new(me), recovered, kontiki_wal::random_u64()?, Instant(0))?,
            counter,
            log,
            snapshots,
            incoming_snapshot: None,
            peers: addresses.iter().map(|(&peer, &address)| (peer, connect(address))).collect(),
            proposals: BTreeMap::new(),
            reads: BTreeMap::new(),
            last_read_token: 0,
        })
    }

    /// Runs the event loop. A storage error ends it, because the durable state is then unknown.
    fn run(mut self, inbox: &Receiver<Event>) -> Result<()> {
        let started = std::time::Instant::now();
        let now = || Instant(started.elapsed().as_micros() as u64);
        loop {
            let first = inbox.recv_timeout(self.raft.next_deadline().since(now())).ok();
            if first.is_none() {
                // Lets recovery distinguish corruption of the last write from a torn write.
                self.log.seal()?;
            }
            // All queued events share one sync. They precede the timers, since they may include the
            // heartbeat that prevents an election.
            for event in first.into_iter().chain(inbox.try_iter().take(QUEUE_MAX)) {
                match event {
                    Event::Message(message) => self.raft.receive(now(), message),
                    Event::Request(request, client) => {
                        if let Err(error) = self.submit(now(), &request, client.clone()) {
                            let _ = client.send(format!("refused: {error}"));
                        }
                    }
                }
            }
            self.raft.tick(now());
            while let Some(output) = self.raft.poll(now()) {
                self.execute(now, output)?;
            }
            // A follower may receive a read index before it has applied that entry.
            self.reads.retain(|_, (index, client)| {
                let is_ready = index.is_some_and(|index| index <= self.counter.applied.index);
                if is_ready {
                    let _ = client.send(self.counter.value.to_string());
                }
                !is_ready
            });
            self.log.maintain()?; // recycles compacted segments
        }
    }

    /// Submits a client's request to Raft. An error means that the request had no effect.
    fn submit(&mut self, now: Instant, request: &str, client: Client) -> Result<()> {
        let status = self.raft.status();
        let mut voters = status.membership.voters.clone();
        let id = match request.split_whitespace().collect::<Vec<_>>()[..] {
            ["get"] => {
                self.last_read_token += 1;
                self.raft.read(now, self.last_read_token)?;
                self.reads.insert(self.last_read_token, (None, client));
                return Ok(());
            }
            ["add", amount] => {
                let command = amount.parse::<u64>()?.to_le_bytes();
                self.raft.propose(now, Bytes::copy_from_slice(&command))?
            }
            ["learner", id] => {
                let learners = vec![member(id.parse()?)];
                self.raft.change_membership(now, voters, learners, status.membership_id)?
            }
            ["replace", old, new] => {
                let (old, new) = (member(old.parse()?), member(new.parse()?));
                if !status.membership.learners.contains(&new) {
                    return Err("the new member is not a learner".into());
                }
                *voters.iter_mut().find(|voter| **voter == old).ok_or("no such voter")? = new;
                // This appends a joint configuration, which Raft leaves by itself once committed.
                self.raft.change_membership(now, voters, Vec::new(), status.membership_id)?
            }
            _ => return Err(USAGE.into()),
        };
        self.proposals.insert(id.index, (id.term, client));
        Ok(())
    }

    fn execute(&mut self, now: impl Fn() -> Instant, output: Output<Bytes>) -> Result<()> {
        match output {
            Output::Send(message) => {
                if let Some(peer) = self.peers.get(&message.to) {
                    let _ = peer.try_send(message); // Raft tolerates message loss
                }
            }
            Output::Write(batch) => {
                let mut receipts = Vec::new();
                persist(&mut self.log, &mut vec![(GROUP, batch)], &mut receipts)?;
                receipts.into_iter().for_each(|(_, receipt)| self.raft.persisted(now(), receipt));
            }
            Output::Apply(entries) => {
                for entry in &entries {
                    self.apply(now(), entry)?;
                }
            }
            Output::ReadReady { token, index } => {
                self.reads.entry(token).and_modify(|read| read.0 = Some(index));
            }
            Output::ReadFailed { token } => drop(self.reads.remove(&token)),
            Output::BuildSnapshot => {
                let meta = self.save_snapshot()?;
                self.raft.snapshot_built(now(), Some(meta));
            }
            Output::ReadChunk { to, meta, offset, max } => {
                // If the file has been superseded, an empty chunk makes Raft request a new snapshot.
                let file = self.snapshots.read(GROUP, meta.id);
                let chunk = file.and_then(|mut file| file.read_chunk(offset, max));
                self.raft.chunk_read(now(), to, &meta, offset, chunk.unwrap_or_default());
            }
            Output::WriteChunk { meta, offset, data } => {
                if offset == 0 {
                    self.incoming_snapshot = Some(self.snapshots.receive(GROUP, (*meta).clone())?);
                }
                let file = self.incoming_snapshot.as_mut().ok_or("no incoming snapshot")?;
                file.write_chunk(offset, &data)?;
                self.raft.chunk_written(now(), &meta, file.offset());
            }
            Output::InstallSnapshot(meta) => {
                // `finish` verifies the hash, and syncs the file.
                self.incoming_snapshot.take().ok_or("no incoming snapshot")?.finish()?;
                self.counter = Counter::load(&self.snapshots, meta.id)?;
                self.proposals.retain(|index, _| *index > meta.id.index);
                self.raft.snapshot_installed(now(), &meta, true);
                println!("installed snapshot {}", meta.id);
            }
            Output::Role { term, leader: Some(leader), .. } => {
                println!("{leader} leads term {term}")
            }
            Output::Removed => {
                // A directory without the group is the tombstone: `init` and `recover` refuse it.
                self.log.forget_group(GROUP)?;
                return Err("this member was removed".into());
            }
            Output::Mismatch { from, to } => println!("{from} has the wrong address for {to}"),
            Output::Role { .. } => {}
            Output::ReadEntries { .. } => unreachable!("`log_cache_bytes` is not set"),
            Output::Faulted => unreachable!("a failed write ends the event loop"),
        }
        Ok(())
    }

    fn apply(&mut self, now: Instant, entry: &Entry<Bytes>) -> Result<()> {
        match &entry.data {
            EntryData::Command(command) => {
                let amount = u64::from_le_bytes(command[..].try_into()?);
                self.counter.value = self.counter.value.wrapping_add(amount);
            }
            EntryData::Membership(membership) if !membership.is_joint() => {
                let voters: Vec<_> = membership.voters.iter().map(|voter| voter.node.0).collect();
                println!("voters: {voters:?}");
            }
            _ => {}
        }
        self.counter.applied = entry.id;
        self.raft.applied(now, entry.id.index);
        if let Some((term, client)) = self.proposals.remove(&entry.id.index) {
            let _ = client.send(match term == entry.id.term {
                true => self.counter.value.to_string(),
                false => "refused: another leader overwrote the entry".to_owned(),
            });
        }
        if entry.id.index.0.is_multiple_of(SNAPSHOT_INTERVAL) {
            // The snapshot must be durable before the entries that it covers are dropped.
            self.save_snapshot()?;
            self.raft.compact(entry.id.index);
        }
        Ok(())
    }

    /// Writes a durable snapshot of the counter and the membership, and deletes the older ones.
    fn save_snapshot(&self) -> Result<SnapshotMeta> {
        let id = self.counter.applied;
        let (membership_id, membership) =
            self.raft.membership_at(id.index).ok_or("the applied entry is not in the log")?;
        let head = SnapshotHead { id, membership: membership.clone(), membership_id };
        let mut file = self.snapshots.build(GROUP, head)?;
        file.write(&self.counter.value.to_le_bytes())?;
        let meta = file.finish()?;
        self.snapshots.clean(GROUP, id)?;
        Ok(meta)
    }
}

/// Accepts peers and clients, with a thread per connection, and returns the queue of their events.
fn listen(address: SocketAddr) -> io::Result<Receiver<Event>> {
    let listener = TcpListener::bind(address)?;
    let (inbox, events) = mpsc::sync_channel(QUEUE_MAX);
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let inbox = inbox.clone();
            thread::spawn(move || drop(serve(&stream, &inbox)));
        }
    });
    Ok(events)
}

/// Serves a client's single request, or a peer's stream of length-prefixed messages.
fn serve(mut stream: &TcpStream, inbox: &SyncSender<Event>) -> Result<()> {
    let (mut reader, mut line) = (BufReader::new(stream), String::new());
    reader.by_ref().take(REQUEST_BYTES_MAX).read_line(&mut line)?;
    if !line.ends_with('\n') {
        return Err("incomplete request".into());
    }
    if line != PEER_HANDSHAKE {
        let (client, reply) = mpsc::channel();
        inbox.send(Event::Request(line, client))?;
        return Ok(writeln!(stream, "{}", reply.recv_timeout(TIMEOUT)?)?);
    }
    loop {
        let mut length = [0; 4];
        reader.read_exact(&mut length)?;
        let length = u32::from_be_bytes(length);
        if length > MESSAGE_BYTES_MAX {
            return Err("message too large".into());
        }
        let mut frame = vec![0; length as usize];
        reader.read_exact(&mut frame)?;
        let frame = Bytes::from(frame);
        inbox.send(Event::Message(wire::decode_message(&frame, |range| frame.slice(range))?))?;
    }
}

/// Spawns a thread that sends messages to one peer, and reconnects after an error.
fn connect(address: SocketAddr) -> SyncSender<Message<Bytes>> {
    let (outbox, messages) = mpsc::sync_channel(QUEUE_MAX);
    thread::spawn(move || {
        let mut stream = None;
        for message in messages {
            let mut body = Vec::new();
            wire::encode_message(&message, &mut body);
            let frame = [&(body.len() as u32).to_be_bytes()[..], &body].concat();
            stream = stream.or_else(|| dial(address, PEER_HANDSHAKE).ok());
            stream.take_if(|stream| stream.write_all(&frame).is_err());
        }
    });
    outbox
}

fn dial(address: SocketAddr, first_line: &str) -> io::Result<TcpStream> {
    let mut stream = TcpStream::connect_timeout(&address, TIMEOUT)?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.set_write_timeout(Some(TIMEOUT))?;
    stream.write_all(first_line.as_bytes())?;
    Ok(stream)
}

/// Sends a request, and returns the counter's value after it. A "refused" request is safe to retry.
pub fn call(address: SocketAddr, request: &str) -> Result<u64> {
    let stream =
        dial(address, &format!("{request}\n")).map_err(|error| format!("refused: {error}"))?;
    let reply = io::read_to_string(stream).unwrap_or_default();
    let reply = reply.strip_suffix('\n').ok_or("no reply: the outcome is unknown")?;
    reply.parse().map_err(|_| reply.into())
}
