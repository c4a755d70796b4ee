//! A state machine on the real engine, whose costs can be counted.

use bytes::Bytes;
use kontiki_commands::command::{self, Cost, Parsed, Write};
use kontiki_commands::{Proposal, WriteRequest};
use kontiki_kv::{Machine, QueryAnswer, ReadResult, SlotOwnership, SlotRows, SlotState, Verdict};
use kontiki_storage::engine::{Engine, GroupStore, LsmConfig, LsmEngine, LsmStore, Persist};
use kontiki_types::{
    ClientId, ClusterVersion, GroupId, Incarnation, Index, LogId, LogTime, Seq, Slot, Term,
};
use kontiki_values::{BadBytes, Reply};
use tempfile::TempDir;

pub struct Replica {
    pub machine: Machine<LsmStore>,
    /// Whether a node would have run the last command on its event loop.
    pub was_inline: bool,
    engine: LsmEngine,
    _directory: TempDir,
}

#[derive(Clone, Copy, Debug)]
pub struct Costs {
    /// The rows and tombstones visited in tables.
    pub rows: u64,
    pub allocated_bytes: u64,
    pub peak_bytes: u64,
}

impl Replica {
    pub fn new(version: ClusterVersion, config: LsmConfig) -> Self {
        let directory = TempDir::new().unwrap();
        let mut engine = LsmEngine::open(directory.path(), config).unwrap();
        let machine = open(engine.open_group(GroupId(1)).unwrap());
        let mut replica = Self { machine, was_inline: true, engine, _directory: directory };
        replica.apply(&Proposal::upgrade(LogTime(1000), version));
        replica
    }

    /// Drops the caches and all uncommitted changes.
    pub fn restart(self) -> Self {
        Self { machine: open(self.machine.into_store()), ..self }
    }

    pub fn flush(&mut self) {
        self.machine.commit().unwrap();
        self.machine.store().persister().persist().unwrap();
    }

    pub fn measure(&mut self, work: impl FnOnce(&mut Self)) -> Costs {
        let before = self.engine.meter().rows_read();
        let heap = allocation_counter::measure(|| work(self));
        let rows = self.engine.meter().rows_read() - before;
        Costs { rows, allocated_bytes: heap.bytes_total, peak_bytes: heap.bytes_max }
    }

    pub fn apply(&mut self, proposal: &Proposal) -> Option<Verdict> {
        let id = LogId::new(Term(1), self.machine.applied().index.next());
        let payload: Bytes = Proposal::for_log(&proposal.to_bytes()).into();
        self.was_inline =
            !self.machine.takes_long(&payload) && !self.machine.expires_many(&payload);
        let mut outcomes = self.machine.apply(&[(id, Some(payload))]).unwrap().outcomes;
        outcomes.pop().map(|outcome| outcome.verdict)
    }

    pub fn tick(&mut self, elapsed_ms: u64) {
        self.apply(&Proposal::tick(LogTime(self.machine.log_time().0 + elapsed_ms)));
    }

    /// Applies ticks until no expired or flushed key remains.
    pub fn reclaim(&mut self) {
        while self.machine.next_due().is_some_and(|due| due <= self.machine.log_time()) {
            self.tick(1);
        }
    }

    /// Finishes all background work.
    pub fn settle(&mut self) {
        self.reclaim();
        while self.machine.run_gc_step().unwrap() {}
    }

    pub fn write(&mut self, write: &Write) -> Reply {
        let client = ClientId { incarnation: Incarnation(1), boot: 1, connection: 1 };
        let (seq, now) = (Seq(self.machine.applied().index.0), self.machine.log_time());
        let mut command = Vec::new();
        write.encode(&mut command);
        let (deadline, slot, command) = (LogTime(now.0 + 1000), Slot::default(), command.into());
        let request =
            WriteRequest { client, seq, low: seq, deadline, precondition: None, slot, command };
        match self.apply(&Proposal::write(now, request)) {
            Some(Verdict::Done(reply)) => reply,
            other => panic!("{other:?}"),
        }
    }

    pub fn execute(&mut self, command: &Parsed) -> Reply {
        let read = match command {
            Parsed::Write(write) => return self.write(write),
            Parsed::Read(read) => read,
        };
        let asked = self.machine.query_or_offload(read, self.machine.log_time()).unwrap();
        self.machine.report_usage();
        self.machine.commit_if_needed().unwrap();
        self.was_inline = read.cost() < Cost::Long && matches!(asked, ReadResult::Inline(_));
        match asked {
            ReadResult::Offloaded(offloaded) => offloaded.answer().unwrap(),
            ReadResult::Inline(QueryAnswer::Reply(reply)) => reply,
            other => panic!("{other:?}"),
        }
    }

    /// Runs a command that must succeed.
    pub fn run(&mut self, database: u8, line: &str) -> Reply {
        let reply = self.execute(&parse(database, line));
        assert!(!matches!(reply, Reply::Error(_)), "{line:.200}: {reply:?}");
        reply
    }

    /// Runs `count` writes, in transactions.
    pub fn load(&mut self, database: u8, count: usize, line: impl Fn(usize) -> String) {
        for first in (0..count).step_by(100) {
            let commands =
                (first..count.min(first + 100)).map(|n| parse(database, &line(n))).collect();
            let reply = self.write(&Write::Exec { watched: Vec::new(), commands });
            assert!(
                matches!(&reply, Reply::Array(all) if !matches!(all[0], Reply::Error(_))),
                "{reply:?}"
            );
        }
    }

    /// Migrates the slot of the hash tag `{moved}` away, and back.
    pub fn migrate(&mut self) {
        let slots = [Slot::of(b"moved")];
        let rows = self.machine.export_rows(&slots, &Bytes::new(), 8 << 20).unwrap();
        let closing = self.machine.export_closing(&slots, &Bytes::new(), 1 << 20).unwrap();
        assert_eq!((rows.next, closing.next), (None, None));
        self.write(&Write::Ownership {
            call: [&rows.payload, &closing.payload[1..]].concat().into(),
        });
    }
}

/// Parses a command, each character of which is a byte.
pub fn parse(database: u8, line: &str) -> Parsed {
    let word = |word: &str| match word.is_ascii() {
        true => Bytes::copy_from_slice(word.as_bytes()),
        false => word.chars().map(|it| it as u8).collect(),
    };
    let words: Vec<Bytes> = line.split(' ').map(word).collect();
    command::parse_in(database, &words, 7).unwrap_or_else(|error| panic!("{line:.200}: {error:?}"))
}

fn open(store: LsmStore) -> Machine<LsmStore> {
    let mut machine =
        Machine::open(store).unwrap().with_ownership(|_| Ok(Box::new(Loopback))).unwrap();
    machine.enable_write_back();
    machine.defer_gc(true);
    machine
}

/// An owner of all slots, whose only call imports its own export of one.
#[derive(Debug)]
struct Loopback;

impl SlotOwnership for Loopback {
    fn call(
        &mut self,
        index: Index,
        time: LogTime,
        chunk: &Bytes,
        rows: &mut dyn SlotRows,
    ) -> Result<Bytes, BadBytes> {
        let (slots, incarnation) = ([Slot::of(b"moved")], index.0 as u32);
        rows.untrack(&slots);
        rows.open(&slots, incarnation);
        rows.stage(&slots, incarnation, chunk)?;
        rows.activate(&slots, incarnation, time);
        Ok(Bytes::new())
    }

    fn query(&self, _: &Bytes, _: LogTime) -> Bytes {
        Bytes::new()
    }

    fn slot_state(&self, _: Slot) -> SlotState {
        SlotState::Open
    }

    fn frozen(&self) -> Option<Slot> {
        None
    }

    fn is_tracked(&self, slot: Slot) -> bool {
        slot == Slot::of(b"moved")
    }

    fn to_bytes(&self) -> Bytes {
        Bytes::new()
    }
}
