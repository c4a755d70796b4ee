//! Speculative execution with effects replication.
//!
//! A script may be slow or non-deterministic, and a cross-group command needs keys that its group
//! does not have. Replicas therefore never run either at apply time. Instead, the leader executes
//! the write against the applied state of all groups involved, buffering its changes in an overlay.
//! The result is a [`Plan`] with a read set and effects for each group. Each replica validates its
//! group's read set. If all versions match, it executes the effects, which see the same data as on
//! the leader. On a conflict, nothing takes effect and the leader reruns the write.
//!
//! Several writes can be executed as a batch. Each sees the changes of those before it, and all are
//! committed together.
//!
//! Invariants
//! - No reply or effect is used unless everything that it depends on is in the plan's read set.
//! - An execution may observe a state that never existed, since it reads groups and keys at
//!   different times. Its plan then fails validation. That includes a script which exceeds a limit
//!   because of what it has read. The exception is an aborted write whose read set is too large to
//!   be logged.
//! - Effects, the read set and loaded pages are charged to the batch's working set as they grow.

mod access;
mod base;
mod blind_writes;
mod effects;
mod expected_keys;
mod import;
mod interpreter;
mod keyspace;
mod overlay;
mod pages;
mod plan;
mod probe;
mod reads;
mod recency;
mod replay;
mod restore;
mod run;
mod shipping;
mod stream_reads;
mod versions;
mod withheld;
mod working_set;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use bytes::Bytes;
use kontiki_types::{GroupId, LogTime, Slot, split_key};
use kontiki_values::{Kind, Reply};

use crate::budget::{BATCH_EFFORT_MAX, Budget, Scope, Usage, reply_weight};
use crate::command::framework::error;
use crate::command::generic::dump::LargeRestore;
use crate::command::import::{ImportStep, is_following, is_import};
use crate::command::scripting::functions::{self, Fcall, Function, Library, Running};
use crate::command::scripting::scripts::{Eval, ExecScripts, KeepScript, Missing};
use crate::command::txn::locks::Footprint;
use crate::command::txn::publish::Publish;
use crate::command::{LARGE, Parsed, Write};
use crate::{Access, Body, Precondition, Proposal, Record, Run, STALE_RIGHTS, WriteRequest};
pub use base::{Base, Groups};
use effects::{CommandTrace, PendingAssign};
pub use expected_keys::encode_expected_keys;
use keyspace::Keyspace;
use overlay::{Overlay, ReadSet};
use plan::Batch;
pub use plan::{Plan, PlannedPart};
use reads::Source;
use recency::Accesses;
use shipping::{CommandKeys, Shipping};
use versions::AssignedVersions;
use working_set::Charges;

/// The reply to a command that needs memory in a full store.
const OUT_OF_MEMORY: &str = "OOM command not allowed when used memory > 'maxmemory'.";

/// The start of the reply to a killed script.
const KILLED: &[u8] = b"ERR Script killed";

/// The most capacity that the buffer of effects keeps between writes.
const REUSED_EFFECTS_MAX: usize = 16;

/// A script engine.
pub trait Interpreter {
    /// Runs a script and returns its reply. The script's commands go through
    /// [`Speculation::execute_command`].
    fn run(&mut self, script: &Eval, speculation: &mut Speculation<'_>) -> Reply;

    /// Checks that `text` is a valid script.
    ///
    /// # Errors
    /// The error reply for the client.
    fn check(&mut self, text: &Bytes) -> Result<(), Reply> {
        let _ = text;
        Ok(())
    }

    /// Checks a script like [`Interpreter::check`], but may defer the write if compilation is slow.
    ///
    /// # Errors
    /// The error reply for the client.
    fn compile(&mut self, text: &Bytes, speculation: &Speculation<'_>) -> Result<(), Reply> {
        let _ = speculation;
        self.check(text)
    }

    /// Runs a function of a library and returns its reply.
    fn call(
        &mut self,
        call: &Fcall,
        library: &Library,
        speculation: &mut Speculation<'_>,
    ) -> Reply {
        let _ = (call, library, speculation);
        error::fixed(functions::NOT_FOUND)
    }

    /// Runs the code of a library and returns the functions that it registers.
    ///
    /// # Errors
    /// The error reply for the client.
    fn load(
        &mut self,
        code: &Bytes,
        speculation: &Speculation<'_>,
    ) -> Result<Vec<Function>, Reply> {
        let _ = (code, speculation);
        Ok(Vec::new())
    }

    /// Kills the long-running scripts, or the long-running functions if `functions` is set. Returns
    /// whether there were any.
    fn kill(&mut self, functions: bool) -> bool {
        let _ = functions;
        false
    }

    /// Returns the oldest of the long-running function calls, if any.
    fn running(&mut self) -> Option<Running> {
        None
    }

    /// Ends one write of a batch. Unless `is_final`, the write will be executed again, and the side
    /// effects that the interpreter has buffered for it must be dropped.
    fn end_write(&mut self, is_final: bool) {
        let _ = is_final;
    }
}

/// A pub/sub message published by a script. It is sent once the script has taken effect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Emitted {
    /// Whether it was published with SPUBLISH.
    pub is_for_shard: bool,
    /// The channel.
    pub channel: Bytes,
    /// The message payload.
    pub payload: Bytes,
}

/// The result of executing a batch.
#[derive(Debug, Default)]
pub struct Execution {
    /// The plan for the writes that succeeded, or `None` if none did.
    pub plan: Option<Plan>,
    /// For each write, whether it is in the plan, or else why it must be retried.
    pub outcomes: Vec<Result<(), SpeculationFailure>>,
    /// For each write, the keys that it was the first of the batch to read, and those that it wrote.
    pub footprints: Vec<Footprint>,
}

/// Executes a batch of encoded writes speculatively, in order. A script's effects and reply may take
/// about `bytes_max` bytes, and so may a batch of several writes.
pub fn execute_batch(
    base: &dyn Base,
    interpreter: &mut dyn Interpreter,
    now: LogTime,
    bytes_max: usize,
    writes: &[Bytes],
) -> Execution {
    let mut speculation = Speculation::new(base, interpreter, now);
    let (outcomes, footprints) = speculation.execute_all(writes, bytes_max);
    Execution { plan: speculation.into_plan(), outcomes, footprints }
}

/// The reason why a speculative execution must be retried.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SpeculationFailure {
    /// The read set conflicts with a newly applied entry, or the state is unavailable.
    Stale,
    /// The write must be the first of its batch, because it does not fit or needs key versions.
    NotAlone,
    /// The write is too slow to run while other writes wait for it, or must wait for memory.
    Slow,
}

/// A speculative execution of a batch of writes against the applied state.
pub struct Speculation<'a> {
    source: Source<'a>,
    interpreter: Option<&'a mut dyn Interpreter>,
    now: LogTime,
    /// See [`Access::clock`].
    clock: LogTime,
    /// Whether the batch is a write of the importer, which the coordinator always executes alone.
    is_import: bool,
    /// The running script's `TIME`, once it has asked.
    script_micros: Option<u64>,
    /// The earliest expiry after `now` that the batch has given to a key.
    earliest_expiry: Option<LogTime>,
    /// The keyspace hits and misses of the batch's reads.
    hits: Cell<u64>,
    misses: Cell<u64>,
    /// The writes that have succeeded so far.
    batch: Batch,
    keyspace: Keyspace,
    shipping: Shipping,
    /// The current write's read set. Its changes and effects follow.
    reads: RefCell<ReadSet>,
    changes: Overlay,
    effects: Vec<(GroupId, Write)>,
    accesses: Accesses,
    /// The current write's assignments on which no later effect depends, by key.
    assigns: BTreeMap<Bytes, PendingAssign>,
    /// The number of the current write's commands on the whole keyspace that are logged as such.
    keyspace_effects: usize,
    charges: Charges,
    /// The encoded size of the current write's commands that have modified the overlay.
    command_bytes: usize,
    /// The groups and notifications of the running command.
    trace: CommandTrace,
    /// The footprint of the write that was executed last.
    footprint: Footprint,
    failure: Cell<Option<SpeculationFailure>>,
    /// The reply of the current write, if it was aborted.
    aborted: Option<Reply>,
    /// The budget usage of the current write. Replicas replay its commands without a budget.
    usage: Rc<Usage>,
    /// Whether a full store would have rejected the current write.
    needs_memory: bool,
    /// Whether the running script is exempt from `maxmemory`: by its flags, or because it has
    /// already written.
    ignores_limit: bool,
    /// Whether the script's running command treats values as opaque.
    is_opaque: bool,
    /// See [`Access::choose`].
    database: Cell<Option<u8>>,
    /// The slot of the current write.
    slot: Slot,
    /// Whether the current write may access other groups. If not, it reports what is `missing`.
    may_span: bool,
    missing: RefCell<Missing>,
    /// The limit on the current write's reply, if it is a command of a run.
    run_reply_bytes_max: Option<u64>,
    /// The leader's limit on a request.
    request_bytes_max: usize,
}

type Outcomes = Vec<Result<(), SpeculationFailure>>;

impl<'a> Speculation<'a> {
    /// Starts a speculative execution at `now`, the leader's estimate of log time.
    pub fn new(base: &'a dyn Base, interpreter: &'a mut dyn Interpreter, now: LogTime) -> Self {
        Self {
            source: Source::new(base, now),
            interpreter: Some(interpreter),
            now,
            clock: now,
            is_import: false,
            script_micros: None,
            earliest_expiry: None,
            hits: Cell::new(0),
            misses: Cell::new(0),
            batch: Batch::default(),
            keyspace: Keyspace::default(),
            shipping: Shipping::default(),
            reads: RefCell::default(),
            changes: Overlay::default(),
            effects: Vec::new(),
            accesses: Accesses::default(),
            assigns: BTreeMap::new(),
            keyspace_effects: 0,
            charges: Charges::default(),
            command_bytes: 0,
            trace: CommandTrace::default(),
            footprint: Footprint::default(),
            failure: Cell::new(None),
            aborted: None,
            usage: Rc::new(Usage::new(Budget::STANDARD, Scope::Transaction)),
            needs_memory: false,
            ignores_limit: false,
            is_opaque: false,
            database: Cell::new(None),
            slot: Slot::default(),
            may_span: false,
            missing: RefCell::default(),
            run_reply_bytes_max: None,
            request_bytes_max: usize::MAX,
        }
    }

    fn execute_all(&mut self, writes: &[Bytes], bytes_max: usize) -> (Outcomes, Vec<Footprint>) {
        let decode = |write: &Bytes| match Proposal::decode(write).ok()?.body {
            Body::Write(request) => Some((Write::decode(&request.command).ok()?, request)),
            _ => None,
        };
        if let Some((last, groups)) = writes.last().zip(self.source.remote_groups()) {
            self.source.expected.borrow_mut().add_encoded(last, groups);
        }
        let writes: Vec<_> = writes.iter().map(decode).collect();
        if matches!(&writes[..], [Some((write, _))] if is_import(write)) {
            self.is_import = true;
            self.source.span_all_groups();
            // A shipment has no clock besides its timestamp.
            self.source.withholding = None;
        }
        self.source.prefetch(writes.iter().flatten().map(|(write, _)| write));
        self.request_bytes_max = bytes_max;
        let (mut bytes_left, mut failed) = (bytes_max, BTreeMap::new());
        let results = writes.iter().map(|decoded| {
            let Some((write, request)) = decoded else {
                return (Ok(()), Footprint::default());
            };
            // A write whose predecessor failed would be deferred at apply time, voiding the whole
            // entry.
            let result = match request
                .predecessor()
                .and_then(|after| failed.get(&(request.client, after)))
            {
                Some(failure) => Err(*failure),
                None if self.has_stale_rights(request) => {
                    self.batch.runs.push(Run::new(request, Vec::new(), STALE_RIGHTS));
                    Ok(0)
                }
                None => match write.data() {
                    Some(run) => self.speculate_run(request, run, bytes_left),
                    None => self.speculate(request, write, bytes_left),
                },
            };
            match result {
                Ok(bytes) => bytes_left = bytes_left.saturating_sub(bytes),
                Err(failure) => drop(failed.insert((request.client, request.seq), failure)),
            }
            (result.map(drop), std::mem::take(&mut self.footprint))
        });
        let results = results.unzip();
        self.source
            .base
            .look(&mut |state, _| state.count_lookups(self.hits.get(), self.misses.get()));
        results
    }

    fn has_stale_rights(&self, request: &WriteRequest) -> bool {
        let Some(Precondition::Rights(stamp)) = request.precondition else { return false };
        let mut is_stale = false;
        self.source.base.look(&mut |state, _| is_stale = state.outdates(stamp));
        is_stale
    }

    /// Executes the next write of the batch. Returns its approximate size in the log. A script that
    /// exceeds `bytes_max` is not logged with its effects.
    ///
    /// # Errors
    /// [`SpeculationFailure`] if the write must be retried. It then leaves no changes behind.
    pub fn speculate(
        &mut self,
        request: &WriteRequest,
        write: &Write,
        bytes_max: usize,
    ) -> Result<usize, SpeculationFailure> {
        let result = match self.batch.effort > BATCH_EFFORT_MAX {
            true => Err(SpeculationFailure::NotAlone),
            false => self.execute(request, write, bytes_max),
        };
        let is_retried = |run: &Run| Missing::read(&run.reply).is_some();
        let is_final = result.is_ok() && !self.batch.runs.last().is_some_and(is_retried);
        if let Some(interpreter) = &mut self.interpreter {
            interpreter.end_write(is_final);
        }
        result
    }

    fn execute(
        &mut self,
        request: &WriteRequest,
        write: &Write,
        bytes_max: usize,
    ) -> Result<usize, SpeculationFailure> {
        self.begin_write(request.slot, write);
        let reply = pages::cancellable(|| {
            // A request that is cancelled by a memory limit still has to be aborted.
            let reply = self.unless_cancelled(|this| this.execute_request(write));
            self.end_write(reply)
        });
        let reply = reply.or_else(|| self.fail_as_stale()).unwrap_or(Reply::Nil);
        let (reads, changes) = (self.reads.take(), std::mem::take(&mut self.changes));
        let mut effects = std::mem::take(&mut self.effects);
        // A run's plain command has declared its keys, and builds nothing that might not decode.
        let is_plain = self.run_reply_bytes_max.is_some() && !runs_scripts(write);
        self.footprint =
            if is_plain { Footprint::default() } else { plan::footprint(&reads, &effects) };
        if let Some(failure) = self.failure.take() {
            return Err(failure);
        }
        let reply = self.fit_into_run(reply, reads.keys.len() + changes.len())?;
        // The earlier writes may hold the memory that this one needs.
        let is_alone = self.batch.runs.is_empty() && self.run_reply_bytes_max.is_none();
        if self.charges.has_overflowed.get() && !is_alone {
            return Err(SpeculationFailure::NotAlone);
        }
        if self.is_import {
            (self.earliest_expiry, self.source.valid_until) = Default::default();
        }
        // Validation covers only stored keys. One in the overlay must not outlive its expiry either.
        if self.earliest_expiry.is_some_and(|expiry| expiry <= self.source.horizon.get()) {
            return Err(SpeculationFailure::Stale);
        }
        // Add the write to the batch if it fits. Otherwise retry it alone, or fail it if it already
        // is alone. Only scripts must fit into an entry: the effects of other commands are staged.
        let mut others: Vec<_> =
            effects.extract_if(.., |(group, _)| *group != self.source.own).collect();
        let mut run = Run::new(request, effects.drain(..).map(|(_, write)| write).collect(), reply);
        // The next write reuses the buffer.
        effects.shrink_to(REUSED_EFFECTS_MAX);
        self.effects = effects;
        let checked = if is_plain {
            Ok(reply_weight(&run.reply) as usize)
        } else {
            run.checked_bytes(&others)
        };
        let checked = checked.map(|bytes| bytes + self.command_bytes);
        let bytes = *checked.as_ref().unwrap_or(&bytes_max);
        let is_exempt = self.is_import || is_alone && !runs_scripts(write);
        if checked.is_ok() && (bytes <= bytes_max || is_exempt) {
            for (group, effect) in self.take_access_effects(&changes) {
                match group == self.source.own {
                    true => run.commands.push(effect),
                    false => others.push((group, effect)),
                }
            }
            // Replicas report a write without commands as one without effect.
            if run.commands.is_empty() && !others.is_empty() {
                run.commands.push(Write::Exec { watched: Vec::new(), commands: Vec::new() });
            }
            self.batch.add(changes, reads, request.client, others);
        } else if is_alone {
            run.commands = Vec::new();
            let cause = match checked {
                Ok(_) => format!("needs {bytes} bytes in the log, more than request-bytes-max"),
                Err(error) => format!("cannot be logged: {error}"),
            };
            run.reply =
                error::concat(&[b"ERR the script ", cause.as_bytes(), b"; nothing was written"]);
        } else {
            return Err(SpeculationFailure::NotAlone);
        }
        self.batch.needs_memory |= self.needs_memory;
        let effort = self.usage.effort().max(self.charges.logged());
        self.batch.effort = self.batch.effort.saturating_add(effort);
        self.charges.keep_write();
        self.batch.runs.push(run);
        Ok(bytes)
    }

    /// Runs commands. If a page load cancels them, the write is out of memory or else stale.
    fn unless_cancelled(&mut self, work: impl FnOnce(&mut Self) -> Reply) -> Reply {
        let database = self.database.get();
        let reply = pages::cancellable(|| work(self));
        self.database.set(database);
        reply.unwrap_or_else(|| {
            self.shipping.command = CommandKeys::default();
            self.shipping.keeps_placeholders.set(false);
            if !self.stop_on_shortage() {
                self.fail_as_stale::<()>();
            }
            self.usage.rollback_error().unwrap_or(Reply::Nil)
        })
    }

    /// Resets the per-write state.
    fn begin_write(&mut self, slot: Slot, write: &Write) {
        let has_several =
            matches!(write, Write::Exec { .. } | Write::Transaction { .. }) || is_script(write);
        let scope = if has_several { Scope::Transaction } else { Scope::Command };
        self.usage = Rc::new(Usage::new(Budget::STANDARD, scope));
        (self.needs_memory, self.command_bytes, self.slot) = (false, 0, slot);
        (self.aborted, self.missing, self.assigns, self.accesses) = Default::default();
        self.keyspace_effects = 0;
        self.charges.begin_write();
        self.keyspace.invalidate_changes();
        self.update_working_set();
        self.may_span = self.source.may_span;
    }

    /// Drops the effects of a write that was aborted, and returns the write's final reply.
    fn end_write(&mut self, mut reply: Reply) -> Reply {
        let missing = self.missing.take();
        let has_missing = !missing.keys.is_empty() || !missing.scripts.is_empty();
        let aborted = self.aborted.take().or_else(|| self.usage.rollback_error());
        let is_killed = matches!(&aborted, Some(Reply::Error(line)) if line.starts_with(KILLED));
        // The importer acts on an error, so it must not come from an outdated state.
        let is_consistent = self.source.is_consistent() && !self.is_import;
        let skips_validation = is_consistent || self.has_oversized_read_set();
        if is_killed || aborted.is_some() && skips_validation {
            // The abort stands whatever has changed since, so there is nothing to validate.
            self.reads.take();
        }
        if let Some(error_reply) = aborted.or_else(|| has_missing.then(|| missing.reply())) {
            self.effects.clear();
            self.accesses = Accesses::default();
            self.charges.refund_effects();
            (self.changes, self.command_bytes, reply) = (Overlay::default(), 0, error_reply);
        }
        reply
    }

    /// Returns the plan for the writes that have succeeded, or `None` if none has.
    pub fn into_plan(self) -> Option<Plan> {
        self.batch.into_plan(&self.source, self.now)
    }

    /// Exempts the running script from `maxmemory`.
    pub fn ignore_limit(&mut self) {
        self.ignores_limit = true;
    }

    /// Checks `maxmemory` once for a whole script, before it starts. Redis does so for functions
    /// and for scripts with a shebang, unless they have the flag `no-writes` or `allow-oom`.
    ///
    /// # Errors
    /// The `OOM` reply if the store is full. The script and its transaction are aborted.
    pub fn require_memory(&mut self) -> Result<(), Reply> {
        self.check_memory().inspect_err(|error| self.cancel(error.clone()))?;
        self.ignores_limit = true;
        Ok(())
    }

    fn check_memory(&mut self) -> Result<(), Reply> {
        if self.source.base.is_full() {
            return Err(error::fixed(OUT_OF_MEMORY));
        }
        self.needs_memory = true;
        Ok(())
    }

    /// Queues a message, which is published if the current write takes effect.
    pub fn publish(&mut self, message: Emitted) {
        let Emitted { is_for_shard, channel, payload } = message;
        self.push_effect(self.source.own, Publish { is_for_shard, channel, payload }.into());
    }

    /// Returns how many commands and messages the current write has queued as its effects.
    pub fn effect_count(&self) -> usize {
        self.effects.len()
    }

    /// Defers the current write, to be rerun where it blocks no other write.
    pub fn defer(&self) {
        self.failure.set(Some(SpeculationFailure::Slow));
    }

    /// Aborts the current write and replies with `reply`. In a transaction, this aborts and
    /// answers the whole transaction.
    pub fn cancel(&mut self, reply: Reply) {
        self.aborted.get_or_insert(reply);
    }

    /// Returns whether the current write must be retried, so that it can stop early.
    pub fn must_retry(&self) -> bool {
        self.failure.get().is_some()
    }

    /// Returns whether a script's command uses keys of other groups although it may not, and records
    /// them as missing. The script must then stop. The transaction's other scripts continue, to
    /// discover their own missing keys.
    pub fn record_missing_keys(&mut self, command: &Parsed) -> bool {
        let mut has_missing = false;
        command.each_key(&mut |key| {
            if self.is_out_of_reach(key) {
                self.missing.borrow_mut().keys.insert(key.clone());
                has_missing = true;
            }
        });
        has_missing
    }

    /// Records that the script with this SHA-1 is not cached here, if another group may have it and
    /// could not be asked.
    pub fn record_missing_script(&mut self, sha1: &Bytes) {
        if !self.may_span && self.first_unserved(Slot::default(), Slot::LAST).is_some() {
            self.missing.get_mut().scripts.insert(sha1.clone());
        }
    }

    /// Executes a command called by a script.
    ///
    /// As in Redis, a full store rejects only the first write command of a script. Once the script
    /// has written it may finish, so that a worker can pop a job and then update its counters.
    pub fn execute_command(&mut self, command: &Parsed) -> Reply {
        let usage = Rc::clone(&self.usage);
        self.evict_pages(command);
        self.is_opaque = reads::is_opaque(command);
        let reply = usage.rollback_error().unwrap_or_else(|| {
            usage.script_call(matches!(command, Parsed::Write(_)), || {
                self.unless_cancelled(|this| this.call(command))
            })
        });
        self.is_opaque = false;
        reply
    }

    fn call(&mut self, command: &Parsed) -> Reply {
        let write = match command {
            Parsed::Read(read) => {
                let reply = self.execute_read(read);
                if let Some(groups) = self.source.remote_groups() {
                    self.source.expected.borrow_mut().add_listed(read, &reply, groups);
                }
                return reply;
            }
            Parsed::Write(write) => write,
        };
        if effects::needs_all_groups(write)
            && self.first_unserved(Slot::default(), Slot::LAST).is_some()
        {
            return error::fixed(
                "ERR FLUSHALL and SWAPDB cannot be called from a script in a store of several groups, \
                 nor can FLUSHDB",
            );
        }
        if !self.ignores_limit
            && write.needs_memory()
            && let Err(error) = self.check_memory()
        {
            return error;
        }
        self.ignores_limit = true;
        self.write(write)
    }

    /// Executes a client's request.
    fn execute_request(&mut self, write: &Write) -> Reply {
        if self.is_import || is_following(self.source.import_epoch) {
            if let Some((step, commands)) = ImportStep::of(write) {
                return self.execute_import(step, commands);
            }
            if let Some(refusal) = self.check_request(write) {
                return refusal;
            }
        }
        if self.source.base.is_quick() && self.is_long(write) {
            self.defer();
            return Reply::Nil;
        }
        let commands = match (write, write.data::<ExecScripts>()) {
            (Write::Exec { watched, commands }, _)
            | (_, Some(ExecScripts { watched, commands })) => {
                if watched.iter().any(|(key, version)| self.is_modified(key, *version)) {
                    return Reply::NilArray;
                }
                commands
            }
            (Write::Transaction { compare, commands }, _) => {
                // A key has no version until the batch that wrote it is applied.
                write.each_key(&mut |key| {
                    if self.batch.changes.has_changed(key) {
                        self.failure.set(Some(SpeculationFailure::NotAlone));
                    }
                });
                let version = |key| self.current_record(key).map_or(0, |record| record.version);
                if compare.iter().any(|(key, expected)| version(key) != *expected) {
                    return Reply::NilArray;
                }
                commands
            }
            _ => return self.execute_top_level(write),
        };
        let mut assigned = AssignedVersions::new();
        let replies = commands.iter().map(|command| {
            self.evict_pages(command);
            match command {
                _ if self.meter().is_aborted() || self.must_retry() => Reply::Nil,
                Parsed::Read(read) if matches!(write, Write::Transaction { .. }) => {
                    self.read_in_transaction(read, &mut assigned)
                }
                Parsed::Read(read) => self.execute_read(read),
                Parsed::Write(write) => self.execute_top_level(write),
            }
        });
        Reply::Array(replies.collect())
    }

    /// Returns whether a write's commands process large values, or all keys. Withheld values do not
    /// count, since their commands may be shipped.
    fn is_long(&self, write: &Write) -> bool {
        self.shipping.keeps_placeholders.set(true);
        let effort = write.effort_in(self);
        self.shipping.keeps_placeholders.set(false);
        effort >= LARGE
    }

    /// Executes a write sent directly by the client, alone or in a transaction.
    fn execute_top_level(&mut self, write: &Write) -> Reply {
        if write.needs_memory()
            && let Err(error) = self.require_memory()
        {
            return error;
        }
        // Each script of a transaction starts without an exemption.
        self.ignores_limit = false;
        self.write(write)
    }

    fn write(&mut self, write: &Write) -> Reply {
        if write.is_no_touch() {
            return self.write_without_touch(write);
        }
        if let Some(restore) = write.data() {
            return self.restore_large(restore);
        }
        if let Some(reply) = self.run_scripting_write(write) {
            // Charge the script's reply too, since a transaction accumulates its replies.
            let meter = self.meter();
            return meter.finish(meter.begin(true), reply);
        }
        if is_following(self.source.import_epoch)
            && !self.is_import
            && let Some(refusal) = self.check_import_epoch(write)
        {
            return refusal;
        }
        self.execute_with_effects(write)
    }

    /// Adds an evaluated script to the coordinator's script cache, or records its use if it is there.
    pub fn cache_script(&mut self, text: &Bytes, sha1: &[u8]) {
        if self.changed_script(sha1).is_some() {
            return;
        }
        if self.has_own_script(sha1) {
            self.note_script_access(sha1);
        } else {
            self.write(&KeepScript { text: text.clone(), is_loaded: false }.into());
        }
    }

    /// Returns the uncommitted change to a script cache entry, if any.
    fn changed_script(&self, sha1: &[u8]) -> Option<Option<Bytes>> {
        self.changes.script(sha1).or_else(|| self.batch.changes.script(sha1))
    }

    /// Returns whether a watched key was modified since it had `version`.
    fn is_modified(&self, key: &[u8], version: u64) -> bool {
        // Writes earlier in this batch are not applied yet, so the key's version does not show
        // them.
        if self.batch.changes.has_changed(key) {
            // A flush does not modify an absent key, nor does refreshing a consumer modify its
            // stream. Only the applied state can tell.
            let is_stream = |record: Record| record.value.kind() == Kind::Stream;
            if self.batch.changes.has_flushed(split_key(key).0)
                || self.current_record(key).is_some_and(is_stream)
            {
                self.failure.set(Some(SpeculationFailure::NotAlone));
            }
            return true;
        }
        // Replicas check locks and slot ownership only for the keys in the read set. A key that a
        // cross-group transaction has locked keeps its old version even after that transaction was
        // acknowledged.
        self.base_record(key);
        self.version(key) != version
    }
}

fn is_script(write: &Write) -> bool {
    crate::command::scripts::needs_leader(write) && write.data::<LargeRestore>().is_none()
}

/// Returns whether a request is a script, or a transaction with scripts.
fn runs_scripts(write: &Write) -> bool {
    match write.data::<ExecScripts>() {
        Some(ExecScripts { commands, .. }) => commands
            .iter()
            .any(|command| matches!(command, Parsed::Write(write) if is_script(write))),
        None => is_script(write),
    }
}
