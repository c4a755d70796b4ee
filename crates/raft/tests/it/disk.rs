//! In-memory stable storage and a test state machine, both with crash semantics.

use std::collections::VecDeque;

use kontiki_raft::{Base, Entry, EntryData, HardState, Recovered, StableStorage, WriteBatch};
use kontiki_types::{GroupId, Index, LogId, Term};

/// The durable log and hard state.
#[derive(Clone, Debug, Default)]
pub struct Disk {
    pub hard_state: HardState,
    pub base: Option<Base>,
    pub entries: VecDeque<Entry<Vec<u8>>>,
    pub broken: bool,
}

#[derive(Debug)]
pub struct Broken;

impl Disk {
    pub fn base_id(&self) -> LogId {
        self.base.as_ref().map_or(LogId::ZERO, |base| base.id)
    }

    pub fn last(&self) -> LogId {
        self.entries.back().map_or(self.base_id(), |entry| entry.id)
    }

    pub fn term_at(&self, index: Index) -> Option<Term> {
        let base = self.base_id();
        if index == base.index {
            return Some(base.term);
        }
        let offset = index.0.checked_sub(base.index.0 + 1)?;
        self.entries.get(offset as usize).map(|entry| entry.id.term)
    }

    fn write(&mut self, batch: &WriteBatch<Vec<u8>>) {
        if let Some(hard_state) = batch.hard_state() {
            assert!(hard_state.term >= self.hard_state.term, "the term decreased");
            if hard_state.term == self.hard_state.term && self.hard_state.vote.is_some() {
                assert_eq!(hard_state.vote, self.hard_state.vote, "two votes in one term");
            }
            self.hard_state = hard_state;
        }
        if let Some(base) = batch.base() {
            while self.entries.front().is_some_and(|entry| entry.id.index <= base.id.index) {
                self.entries.pop_front();
            }
            self.base = Some(base.clone());
        }
        if let Some(from) = batch.truncate_from() {
            while self.entries.back().is_some_and(|entry| entry.id.index >= from) {
                self.entries.pop_back();
            }
        }
        for entry in batch.entries() {
            assert_eq!(entry.id.index, self.last().index.next(), "gap in the stored log");
            self.entries.push_back(entry.clone());
        }
    }
}

impl Disk {
    /// Reads entries starting at `from`, one per 100 bytes of `max`.
    pub fn read(&self, from: Index, max: usize) -> Vec<Entry<Vec<u8>>> {
        let entries = self.entries.iter().filter(|entry| entry.id.index >= from);
        entries.take(max.div_ceil(100)).cloned().collect()
    }
}

impl StableStorage<Vec<u8>> for Disk {
    type Error = Broken;

    fn write_and_sync(&mut self, batches: &[(GroupId, WriteBatch<Vec<u8>>)]) -> Result<(), Broken> {
        if self.broken {
            return Err(Broken);
        }
        for (_, batch) in batches {
            self.write(batch);
        }
        Ok(())
    }
}

/// The state machine's state: its applied index, and an order-sensitive hash of all commands.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct State {
    pub index: u64,
    pub commands: u64,
    pub hash: u64,
}

impl State {
    pub const BYTES: usize = 24;

    pub fn apply(&mut self, entry: &Entry<Vec<u8>>) {
        assert_eq!(entry.id.index.0, self.index + 1, "applied out of order");
        self.index += 1;
        if let EntryData::Command(command) = &entry.data {
            self.commands += 1;
            for byte in command.iter().chain(&[0xff]) {
                self.hash = (self.hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3);
            }
        }
    }

    pub fn to_bytes(self) -> Vec<u8> {
        [self.index, self.commands, self.hash].iter().flat_map(|n| n.to_le_bytes()).collect()
    }

    pub fn from_bytes(bytes: &[u8]) -> Self {
        let number =
            |index: usize| u64::from_le_bytes(bytes[index * 8..index * 8 + 8].try_into().unwrap());
        Self { index: number(0), commands: number(1), hash: number(2) }
    }
}

/// An in-memory state machine with a persisted copy.
#[derive(Clone, Debug, Default)]
pub struct Machine {
    pub state: State,
    /// The persisted state, which survives a crash.
    pub flushed: State,
    /// A state installed from a snapshot. Survives a crash once the new log base is durable.
    pub installed: Option<State>,
}

impl Machine {
    /// Persists the installed state if a log write moved the base past `flushed`.
    pub fn log_written(&mut self, disk: &Disk) {
        let base = disk.base_id().index.0;
        if base > self.flushed.index {
            let installed = self.installed.expect("the base is past the flushed state");
            assert!(installed.index >= base, "the base is past the installed state");
            self.flushed = installed;
        }
    }

    pub fn recovered(&mut self, disk: &Disk) -> Recovered<Vec<u8>> {
        self.state = self.flushed;
        self.installed = None;
        Recovered {
            hard_state: disk.hard_state,
            base: disk.base.clone(),
            entries: disk.entries.iter().cloned().collect(),
            applied: Index(self.flushed.index),
            ..Recovered::default()
        }
    }
}
