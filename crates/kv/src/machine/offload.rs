//! Offloading of long-running commands.
//!
//! Sorting a million elements takes a second, during which nothing else could be applied or read. A
//! long read therefore takes a snapshot of its values and runs on another thread. For a long write,
//! the driver gets an estimate in advance, and can move the whole machine to another thread.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use kontiki_commands::budget::{Budget, Scope, Usage};
use kontiki_commands::command::scripts::ScriptFlush;
use kontiki_types::LogTime;
use kontiki_values::layout;

use super::Machine;
use crate::query::QueryView;
use crate::state::page_loader::{StoredPages, ViewPages};
use crate::{MachineError, QueryAnswer};
use kontiki_commands::TransferredValue;
use kontiki_commands::command::{LARGE, Read, ScanPosition, Write};
use kontiki_commands::{Access, Body, Meter, Proposal, Record};
use kontiki_values::{BadBytes, Reply, Rules, Store, Value};

/// The size of the values that are loaded before their read is offloaded, and so stay cached.
const PRELOADED_BYTES_MAX: usize = 2 << 20;

/// The result of [`Machine::query_or_offload`].
#[derive(Debug)]
pub enum ReadResult {
    /// The read was executed inline.
    Inline(QueryAnswer),
    /// The read is long, and should run on a background thread.
    Offloaded(OffloadedRead),
}

/// A read with a snapshot of its values, independent of the machine.
#[derive(Debug)]
pub struct OffloadedRead {
    read: Read,
    values: ReadSnapshot,
    /// The source of the pages that the values lack.
    pages: Option<Arc<ViewPages>>,
}

impl OffloadedRead {
    /// Creates a read over values fetched from several groups.
    ///
    /// # Errors
    /// Returns an error if a value is corrupt.
    pub fn over(
        read: Read,
        values: Vec<(Bytes, Option<TransferredValue>)>,
        now: LogTime,
    ) -> Result<Self, BadBytes> {
        let record = |transferred: TransferredValue| {
            let TransferredValue { expires, version, .. } = transferred;
            Ok(Record { value: transferred.value()?, expires, version })
        };
        let records =
            values.into_iter().map(|(key, value)| Ok((key, value.map(record).transpose()?)));
        let values = ReadSnapshot::new(records.collect::<Result<_, _>>()?, now, Budget::STANDARD);
        Ok(Self { read, values, pages: None })
    }

    /// Returns the size of the read's values.
    pub fn weight(&self) -> usize {
        self.values.records.values().flatten().map(|record| record.value.weight()).sum()
    }

    /// Executes the read.
    ///
    /// # Errors
    /// Returns an error if a stored value is corrupt.
    pub fn answer(self) -> Result<Reply, MachineError> {
        let reply = self.read.execute(&self.values);
        // The replica may have been removed meanwhile, so this is no reason to stop the node.
        if let Some(Err(error)) = self.pages.map(|pages| pages.check()) {
            return Ok(Reply::Error(format!("TRYAGAIN cannot read the value: {error}").into()));
        }
        match self.values.corruption.into_inner() {
            Some(error) => Err(error.into()),
            None => Ok(reply),
        }
    }
}

impl<S: Store> Machine<S> {
    /// Returns whether an entry will be slow to apply, because it processes large values or many
    /// keys.
    pub fn takes_long(&self, payload: &Bytes) -> bool {
        if self.state.locks.may_unlock_slowly() || Proposal::is_large(payload) {
            return true;
        }
        if Proposal::is_commit(payload)
            && let Ok(Proposal { body: Body::Commit(commit), .. }) = Proposal::decode(payload)
            && commit.effects.staged == 0
            && let Ok(effects) = self.decode_effects(&commit.effects.tail)
        {
            let is_long = self.are_long(effects.runs.iter().flat_map(|run| &run.commands));
            self.decoded_effects.replace(Some((commit.effects.tail, effects)));
            return is_long;
        }
        let Some(mut writes) = Proposal::long_writes(payload) else {
            return Proposal::has_staged_effects(payload);
        };
        if let [Write::Txn { step }] = &writes[..] {
            let Some(resolved) = self.writes_of_step(step) else { return true };
            writes = resolved;
        }
        self.are_long(writes.iter())
    }

    fn are_long<'a>(&self, writes: impl Iterator<Item = &'a Write>) -> bool {
        let view = self.view(self.state.tables.log_time);
        // A flush visits every slot, or every script.
        let efforts = writes.map(|write| {
            if write.leaves_garbage() || write.data::<ScriptFlush>().is_some() {
                usize::MAX
            } else {
                write.effort_in(&view)
            }
        });
        efforts.fold(0, usize::saturating_add) >= LARGE
    }

    /// Executes a read like [`Machine::query`], but returns a long read for offloading instead of
    /// executing it.
    ///
    /// # Errors
    /// Returns a [`MachineError`] if the state cannot be read.
    pub fn query_or_offload(
        &self,
        read: &Read,
        clock: LogTime,
    ) -> Result<ReadResult, MachineError> {
        let offload_threshold = match read {
            Read::Waiting { read, .. } => read.long_from(),
            read => read.long_from(),
        };
        if offload_threshold == usize::MAX {
            return self.query(read, clock).map(ReadResult::Inline);
        }
        self.check_usable()?;
        let read = match self.admit_read(read, clock) {
            Ok(read) => read,
            Err(rejection) => return Ok(ReadResult::Inline(rejection)),
        };
        let usage = Usage::new(self.read_budget, Scope::Query);
        let view = QueryView { meter: usage.meter(), ..self.view(clock) };
        let lookups = self.query_lookups.counts();
        let (mut records, mut bytes) = (BTreeMap::new(), 0);
        read.each_key(&mut |key| {
            let record = if read.is_no_touch() { view.look_at(key) } else { view.look_up(key) };
            bytes += record.as_ref().map_or(0, |record| record.value.weight());
            let copied = match record.as_ref().map(|record| &record.value) {
                Some(Value::String(bytes) | Value::Encoded(_, bytes)) => bytes.len() as u64,
                _ => 0,
            };
            if records.insert(key.clone(), record).is_none() {
                drop(usage.meter().hold(copied));
            }
        });
        if let Some(refusal) = usage.rollback_error() {
            return Ok(ReadResult::Inline(QueryAnswer::Reply(refusal)));
        }
        let mut values = ReadSnapshot::new(records, view.now(), self.read_budget);
        values.rules = self.state.rules();
        let is_long = bytes >= offload_threshold && !read.is_short(&values);
        // The estimate is not charged to the command.
        *values.usage = Usage::new(self.read_budget, Scope::Query);
        let pages = if is_long { self.detach(&mut values)? } else { None };
        if let Some(error) = view.error.take().or_else(|| self.page_failure()) {
            return Err(error);
        }
        if view.needs_tick.get() {
            self.query_lookups.undo(lookups);
            return Ok(ReadResult::Inline(QueryAnswer::Due));
        }
        let offloaded = OffloadedRead { read: read.clone(), values, pages };
        if is_long {
            return Ok(ReadResult::Offloaded(offloaded));
        }
        let reply = offloaded.answer()?;
        self.page_failure().map_or(Ok(ReadResult::Inline(QueryAnswer::Reply(reply))), Err)
    }

    /// Makes values independent of the store, whose pages may change before the read runs.
    fn detach(&self, values: &mut ReadSnapshot) -> Result<Option<Arc<ViewPages>>, MachineError> {
        let (mut pages, mut bytes) = (None, 0);
        for (key, record) in &mut values.records {
            let Some(Record { value, .. }) = record.as_mut().filter(|it| !it.value.is_loaded())
            else {
                continue;
            };
            bytes += value.weight();
            if bytes > PRELOADED_BYTES_MAX && pages.is_none() {
                pages = ViewPages::of(&self.store.view()?);
            }
            let row_key = layout::data(
                ScanPosition::of(key),
                self.state.tables.slots.incarnation_of(key),
                key,
            );
            match pages.clone().zip(self.merged().keyed(&row_key)?.meta()?.location) {
                Some((pages, location)) => {
                    *value =
                        self.overlay.snapshot(value, StoredPages::new(pages, &row_key, location)?)
                }
                None => value.read_all(),
            }
        }
        Ok(pages)
    }
}

/// A snapshot of the keys of one read.
#[derive(Debug)]
struct ReadSnapshot {
    records: BTreeMap<Bytes, Option<Record>>,
    now: LogTime,
    rules: Rules,
    corruption: RefCell<Option<BadBytes>>,
    usage: Box<Usage>,
}

impl ReadSnapshot {
    fn new(records: BTreeMap<Bytes, Option<Record>>, now: LogTime, budget: Budget) -> Self {
        Self {
            records,
            now,
            rules: Rules::NEWEST,
            corruption: RefCell::default(),
            usage: Box::new(Usage::new(budget, Scope::Query)),
        }
    }
}

impl Access for ReadSnapshot {
    fn now(&self) -> LogTime {
        self.now
    }

    fn meter(&self) -> Meter<'_> {
        self.usage.meter()
    }

    fn get(&self, key: &[u8]) -> Option<Record> {
        self.records.get(key)?.clone().filter(|record| self.meter().read(key, &record.value))
    }

    fn peek(&self, key: &[u8]) -> Option<Value> {
        Some(self.records.get(key)?.as_ref()?.value.clone())
    }

    fn rules(&self) -> Rules {
        self.rules
    }

    fn version(&self, key: &[u8]) -> u64 {
        self.get(key).map_or(0, |record| record.version)
    }

    fn choose(&self, _: Option<u8>) -> Option<u8> {
        None
    }

    fn scan(&self, _: ScanPosition, _: usize) -> Vec<Bytes> {
        Vec::new()
    }

    fn is_damaged(&self, error: BadBytes) {
        self.corruption.borrow_mut().get_or_insert(error);
    }

    fn len(&self) -> u64 {
        self.records.values().flatten().count() as u64
    }

    fn random_key(&self, _: u64) -> Option<Bytes> {
        None
    }
}
