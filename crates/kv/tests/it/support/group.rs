//! A single-replica test group, which applies proposals and returns their verdicts.

use std::mem::take;

use bytes::Bytes;
use kontiki_commands::KeyEvent;
use kontiki_commands::command::{self, Parsed, Read};
use kontiki_commands::{Proposal, WriteRequest};
use kontiki_kv::{Applied, Machine, MachineError, Outcome, QueryAnswer, ReadResult, Verdict};
use kontiki_types::{
    ClientId, ClusterVersion, Incarnation, Index, LogId, LogTime, Seq, Slot, Term,
};
use kontiki_values::{MemStore, Reply};

/// The retry window in these tests: the distance from a write's send time to its deadline.
pub const WINDOW: u64 = 10_000;

/// A machine over an in-memory store, with the log that it has applied.
pub struct Group {
    pub machine: Machine<MemStore>,
    pub log: Vec<(LogId, Option<Bytes>)>,
    /// The results of the last batch, without those that are accumulated below.
    pub last: Applied,
    events: Vec<KeyEvent>,
    contradictions: Vec<String>,
    has_changed_keys: bool,
}

impl Group {
    pub fn new() -> Self {
        Self::with_store(MemStore::new())
    }

    /// Creates a group at the newest cluster version.
    pub fn upgraded() -> Self {
        let mut group = Self::new();
        group.apply(&[Proposal::upgrade(LogTime(0), ClusterVersion::NEWEST)]);
        group
    }

    pub fn with_store(store: MemStore) -> Self {
        Self::of(Machine::open(store).unwrap())
    }

    pub fn of(machine: Machine<MemStore>) -> Self {
        let (log, last, events, contradictions, has_changed_keys) = Default::default();
        Self { machine, log, last, events, contradictions, has_changed_keys }
    }

    /// Appends proposals to the log and applies them as one batch.
    pub fn try_apply(&mut self, proposals: &[Proposal]) -> Result<Vec<Outcome>, MachineError> {
        let first = self.machine.applied().index.0 + 1;
        let ids = (first..).map(|index| LogId::new(Term(1), Index(index)));
        let entries: Vec<_> =
            ids.zip(proposals.iter().map(|proposal| Some(proposal.to_bytes()))).collect();
        self.append(entries)
    }

    fn append(
        &mut self,
        entries: Vec<(LogId, Option<Bytes>)>,
    ) -> Result<Vec<Outcome>, MachineError> {
        self.last = self.machine.apply(&entries)?;
        self.log.extend(entries);
        self.events.append(&mut self.last.events);
        self.contradictions.append(&mut self.last.contradictions);
        self.has_changed_keys |= !self.last.changed_keys.is_empty();
        Ok(take(&mut self.last.outcomes))
    }

    pub fn take_events(&mut self) -> Vec<KeyEvent> {
        take(&mut self.events)
    }

    pub fn take_contradictions(&mut self) -> Vec<String> {
        take(&mut self.contradictions)
    }

    /// Returns whether an entry has reported a changed key since the last call.
    pub fn take_has_changed_keys(&mut self) -> bool {
        take(&mut self.has_changed_keys)
    }

    pub fn apply(&mut self, proposals: &[Proposal]) -> Vec<Verdict> {
        let outcomes = self.try_apply(proposals).unwrap();
        outcomes.into_iter().map(|outcome| outcome.verdict).collect()
    }

    /// Applies one write.
    pub fn write(&mut self, proposal: Proposal) -> Verdict {
        let mut verdicts = self.apply(&[proposal]);
        assert_eq!(verdicts.len(), 1);
        verdicts.remove(0)
    }

    /// Runs a command as a fresh client, at the current log time.
    pub fn run(&mut self, request: &str) -> Reply {
        let connection = 1_000_000 + self.machine.applied().index.0;
        let now = self.now();
        match self.write(Write::new(connection, 1, request).at(now).proposal()) {
            Verdict::Done(reply) => reply,
            other => panic!("{request}: {other:?}"),
        }
    }

    /// Runs a parsed write like [`Group::run`], with the standard budget.
    pub fn execute(&mut self, write: &command::Write) -> Reply {
        let id = LogId::new(Term(1), self.machine.applied().index.next());
        let write = Write::from_command(2_000_000 + id.index.0, 1, Slot::default(), write);
        let proposal = write.at(self.now()).proposal().to_bytes();
        let entry = (id, Some(Proposal::for_log(&proposal).into()));
        match self.append(vec![entry]).unwrap().remove(0).verdict {
            Verdict::Done(reply) => reply,
            other => panic!("{other:?}"),
        }
    }

    pub fn tick(&mut self, timestamp: u64) {
        assert_eq!(self.apply(&[Proposal::tick(LogTime(timestamp))]), []);
    }

    pub fn now(&self) -> u64 {
        self.machine.log_time().0
    }

    /// Runs a query with the given clock.
    pub fn query_at(&self, request: &str, clock: u64) -> QueryAnswer {
        self.answer(&read(request), clock)
    }

    /// Runs a query with the clock at log time.
    pub fn query(&self, request: &str) -> Reply {
        self.execute_read(&read(request))
    }

    pub fn execute_read(&self, read: &Read) -> Reply {
        match self.answer(read, self.now()) {
            QueryAnswer::Reply(reply) => reply,
            other => panic!("{read:?}: {other:?}"),
        }
    }

    fn answer(&self, read: &Read, clock: u64) -> QueryAnswer {
        match self.machine.query_or_offload(read, LogTime(clock)).unwrap() {
            ReadResult::Inline(answer) => answer,
            ReadResult::Offloaded(offloaded) => QueryAnswer::Reply(offloaded.answer().unwrap()),
        }
    }

    /// Returns the version that `WATCH` would record for `key`.
    pub fn version(&self, key: &'static str) -> u64 {
        let read = Read::Versions { keys: vec![Bytes::from_static(key.as_bytes())] };
        let answer = self.machine.query(&read, LogTime(self.now())).unwrap();
        let QueryAnswer::Reply(Reply::Array(versions)) = answer else { panic!("{answer:?}") };
        let [Reply::Integer(version)] = versions[..] else { panic!("{versions:?}") };
        version as u64
    }

    /// Returns the number of data and expiry index rows, live or dead.
    pub fn rows(&self) -> usize {
        self.machine.store().rows().filter(|(key, _)| key[0] >= 0x20).count()
    }

    pub fn hash(&self) -> u128 {
        self.machine.state_hash().unwrap()
    }

    /// Opens a machine over a copy of the store.
    pub fn reopened(&self) -> Machine<MemStore> {
        Machine::open(self.machine.store().clone()).unwrap()
    }
}

/// A builder for a write proposal.
#[derive(Clone)]
pub struct Write {
    pub request: WriteRequest,
    pub timestamp: u64,
}

impl Write {
    /// Creates a write at log time 0, from a client that has acknowledged all earlier replies.
    pub fn new(connection: u64, seq: u64, request: &str) -> Self {
        let args = args(request);
        let slot = Slot::of(args.get(1).map_or(b"".as_slice(), |key| key));
        Self::from_command(connection, seq, slot, &write(request))
    }

    pub fn from_command(connection: u64, seq: u64, slot: Slot, command: &command::Write) -> Self {
        let client = ClientId { incarnation: Incarnation(9), boot: 1, connection };
        let mut bytes = Vec::new();
        command.encode(&mut bytes);
        let (seq, deadline, command) = (Seq(seq), LogTime(WINDOW), bytes.into());
        let request =
            WriteRequest { client, seq, low: seq, deadline, precondition: None, slot, command };
        Self { request, timestamp: 0 }
    }

    /// Sets the send time, which determines the timestamp and the deadline.
    pub fn at(mut self, timestamp: u64) -> Self {
        self.timestamp = timestamp;
        self.deadline(timestamp + WINDOW)
    }

    /// Sets only the timestamp, as for a retry.
    pub fn with_timestamp(mut self, timestamp: u64) -> Self {
        self.timestamp = timestamp;
        self
    }

    pub fn deadline(mut self, deadline: u64) -> Self {
        self.request.deadline = LogTime(deadline);
        self
    }

    pub fn low(mut self, low: u64) -> Self {
        self.request.low = Seq(low);
        self
    }

    pub fn after(mut self, after: u64) -> Self {
        self.request.precondition = Some(kontiki_commands::Precondition::After(Seq(after)));
        self
    }

    pub fn proposal(self) -> Proposal {
        Proposal::write(LogTime(self.timestamp), self.request)
    }
}

pub fn args(request: &str) -> Vec<Bytes> {
    request.split(' ').map(|arg| Bytes::copy_from_slice(arg.as_bytes())).collect()
}

pub fn parsed(request: &str) -> Parsed {
    command::parse(&args(request), 0).unwrap_or_else(|error| panic!("{request}: {error:?}"))
}

pub fn write(request: &str) -> command::Write {
    match parsed(request) {
        Parsed::Write(write) => write,
        Parsed::Read(read) => panic!("{request} is a read: {read:?}"),
    }
}

pub fn read(request: &str) -> Read {
    match parsed(request) {
        Parsed::Read(read) => read,
        Parsed::Write(write) => panic!("{request} is a write: {write:?}"),
    }
}

pub fn bulk(text: &'static str) -> Reply {
    Reply::Bulk(Bytes::from_static(text.as_bytes()))
}

pub fn done(reply: Reply) -> Verdict {
    Verdict::Done(reply)
}
