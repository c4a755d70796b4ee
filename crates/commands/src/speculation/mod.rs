//! Speculative script execution with effects replication.
//!
//! A script may be slow or non-deterministic, so replicas never run scripts at apply time. Instead,
//! the group's leader executes the write speculatively against the applied state, buffering its
//! changes in an overlay. It then proposes an entry with the read set (keys and versions), the
//! commands that modified the state, and the reply ([`ScriptEffects`]). Each replica validates the
//! read set. If all versions match, it executes the commands, which see the same data as on the
//! leader. On a conflict, the entry has no effect and the leader reruns the write.
//!
//! Several writes can be executed as a batch. Each sees the changes of those before it, and all are
//! proposed as one entry.
//!
//! Invariants
//! - Reads are consistent with a single point in the log. If entries are applied meanwhile, the
//!   next read revalidates the read set, and aborts on a conflict. A script therefore never
//!   observes, or loops forever on, a state that never existed.
//! - A read that is not limited to individual keys (SCAN, DBSIZE, RANDOMKEY) depends on the whole
//!   state. The entry then takes effect only if it directly follows the entry that the state was
//!   read at.

mod overlay;
mod reads;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use bytes::Bytes;
use kontiki_types::{ClusterVersion, Index, LogTime, Slot, split_key};
use kontiki_values::{BadBytes, Reply, Value};

use crate::budget::{BATCH_EFFORT_MAX, Budget, SLOT_TABLE_STEPS, Scope, Usage, logical_bytes};
use crate::command::framework::error;
use crate::command::generic::keyspace::{Flush, SwapDb};
use crate::command::scripting::functions::{
    self, Fcall, Function, FunctionKill, FunctionLoad, FunctionRestore, FunctionStats,
    KeepLibraries, Library, Running,
};
use crate::command::scripting::scripts::{
    Eval, ExecScripts, KeepScript, Lacked, ScriptKill, ScriptLoad,
};
use crate::command::{Parsed, SYSTEM_KEYS, ScanPosition, Write};
use crate::{
    Access, AccessMut, Body, Decision, Meter, Proposal, Record, Run, ScriptEffects, WriteRequest,
};
use overlay::{Overlay, PendingWrite};

/// The applied state that a speculative execution reads.
pub trait Base {
    /// Calls `look` with the state and its applied index. Returns whether the state is available.
    fn look(&self, look: &mut dyn FnMut(&dyn Access, Index)) -> bool;

    /// Returns whether the store exceeds `maxmemory` and cannot evict, so that commands which need
    /// memory fail.
    fn is_full(&self) -> bool {
        false
    }
}

/// The reply to a command that needs memory in a full store.
const OUT_OF_MEMORY: &str = "OOM command not allowed when used memory > 'maxmemory'.";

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

/// The log entry for a batch of speculatively executed writes.
#[derive(Clone, Debug)]
pub struct Entry {
    /// The encoded proposal.
    pub proposal: Bytes,
    /// Whether the entry is rejected when the store exceeds `maxmemory`.
    pub needs_memory: bool,
}

/// Executes a batch of encoded writes speculatively, in order.
///
/// Returns the entry for the writes that succeeded, of at most about `bytes_max` bytes, or `None`
/// if none did. Also returns, for each write, the messages that it published or the reason why it
/// must be retried.
pub fn speculate(
    base: &dyn Base,
    interpreter: &mut dyn Interpreter,
    now: LogTime,
    bytes_max: usize,
    writes: &[Bytes],
) -> (Option<Entry>, Vec<Result<Vec<Emitted>, SpeculationFailure>>) {
    let mut speculation = Speculation::new(base, interpreter, now);
    let (mut bytes_left, mut failed) = (bytes_max, BTreeMap::new());
    let outcomes = writes.iter().map(|write| {
        let Ok(Proposal { body: Body::Write(request), .. }) = Proposal::decode(write) else {
            return Ok(Vec::new());
        };
        let Ok(write) = Write::decode(&request.command) else { return Ok(Vec::new()) };
        // A write whose predecessor failed would be deferred at apply time, voiding the whole
        // entry.
        let result = match request.after.and_then(|after| failed.get(&(request.client, after))) {
            Some(failure) => Err(*failure),
            None => speculation.speculate(&request, &write, bytes_left),
        };
        let bytes = result.inspect_err(|failure| {
            failed.insert((request.client, request.seq), *failure);
        })?;
        bytes_left = bytes_left.saturating_sub(bytes);
        Ok(std::mem::take(&mut speculation.messages))
    });
    let outcomes = outcomes.collect();
    let needs_memory = speculation.needs_memory;
    let entry = speculation.finish().map(|effects| {
        let body = Body::Rehearsed(Box::new(effects));
        Entry { proposal: Proposal { stamp: LogTime(0), body }.to_bytes(), needs_memory }
    });
    (entry, outcomes)
}

/// The reason why a speculative execution must be retried.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SpeculationFailure {
    /// The read set conflicts with a newly applied entry, or the state is unavailable.
    Stale,
    /// The write needs a batch of its own, because it reads the whole state or does not fit.
    NotAlone,
    /// The write is too slow to run while other writes wait for it.
    Slow,
}

/// A speculative execution of a batch of writes against the applied state.
pub struct Speculation<'a> {
    base: &'a dyn Base,
    interpreter: Option<&'a mut dyn Interpreter>,
    now: LogTime,
    /// The applied index at which the read set was last validated.
    as_of: Cell<Option<Index>>,
    /// The changes and read set of the batch's earlier writes.
    earlier: Overlay,
    /// The current write's read set. Its changes, effect commands and messages follow.
    reads: RefCell<overlay::ReadSet>,
    changes: Overlay,
    commands: Vec<Write>,
    messages: Vec<Emitted>,
    failure: Cell<Option<SpeculationFailure>>,
    /// The reply of the current write, if it was aborted.
    aborted: Option<Reply>,
    runs: Vec<Run>,
    /// The budget usage of the current write. Replicas replay its commands without a budget.
    usage: Rc<Usage>,
    /// The total effort of the batch's earlier writes.
    effort: u64,
    /// Bytes of the values in the read set.
    cached_bytes: Cell<usize>,
    /// Whether a full store would have rejected one of the accepted writes.
    needs_memory: bool,
    /// The same for the current write.
    write_needs_memory: bool,
    /// Whether the running script is exempt from `maxmemory`: by its flags, or because it has
    /// already written.
    ignores_limit: bool,
    /// Whether the script's running command treats values as opaque.
    is_opaque: bool,
    /// See [`Access::choose`].
    database: Cell<Option<u8>>,
    /// The slot of the current write.
    slot: Slot,
    /// The keys that participants have locked for the current write, with their values.
    participant_keys: BTreeMap<Bytes, Option<Record>>,
    /// The keys and scripts that the current write found missing.
    missing: RefCell<Lacked>,
    /// A cache of the slots that the group is known to serve.
    served: RefCell<BTreeSet<Slot>>,
}

impl<'a> Speculation<'a> {
    /// Starts a speculative execution at `now`, the leader's estimate of log time.
    pub fn new(base: &'a dyn Base, interpreter: &'a mut dyn Interpreter, now: LogTime) -> Self {
        Self {
            base,
            interpreter: Some(interpreter),
            now,
            as_of: Cell::new(None),
            earlier: Overlay::default(),
            reads: RefCell::default(),
            changes: Overlay::default(),
            commands: Vec::new(),
            messages: Vec::new(),
            failure: Cell::new(None),
            aborted: None,
            runs: Vec::new(),
            usage: Rc::new(Usage::new(Budget::STANDARD, Scope::Transaction)),
            effort: 0,
            cached_bytes: Cell::new(0),
            needs_memory: false,
            write_needs_memory: false,
            ignores_limit: false,
            is_opaque: false,
            database: Cell::new(None),
            slot: Slot::default(),
            participant_keys: BTreeMap::new(),
            missing: RefCell::default(),
            served: RefCell::default(),
        }
    }

    /// Executes the next write of the batch. Returns its approximate size in the log. A write that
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
        let result = self.execute(request, write, bytes_max);
        let is_retried = |run: &Run| Lacked::read(&run.reply).is_some();
        let is_final = result.is_ok() && !self.runs.last().is_some_and(is_retried);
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
        self.messages.clear();
        if self.effort > BATCH_EFFORT_MAX {
            return Err(SpeculationFailure::NotAlone);
        }
        self.usage = Rc::new(Usage::new(Budget::STANDARD, Scope::Transaction));
        // Reset the per-write state, and load the participants' values if this is a 2PC commit.
        self.write_needs_memory = false;
        self.slot = request.slot;
        let decision = match write {
            Write::Joint { step } => step.speculative_decision(),
            _ => None,
        };
        self.participant_keys = match decision.map(Decision::records).transpose() {
            Ok(foreign) => foreign.unwrap_or_default(),
            Err(cause) => {
                self.is_damaged(cause);
                BTreeMap::new()
            }
        };
        // Execute the write against the overlay.
        let write = decision.map_or(write, |decision| &decision.write);
        let mut reply = match (write, write.data::<ExecScripts>()) {
            (Write::Exec { watched, commands }, _)
            | (_, Some(ExecScripts { watched, commands })) => self.exec(watched, commands),
            _ => self.execute_top_level(write),
        };
        self.meter().transfer(|| {
            let records =
                self.participant_keys.keys().filter_map(|key| self.changes.get(key).flatten());
            records.map(|record| logical_bytes(&record.value)).sum()
        });
        let mut commands = std::mem::take(&mut self.commands);
        let mut changes = std::mem::take(&mut self.changes);
        let missing = std::mem::take(self.missing.get_mut());
        let has_missing = !missing.keys.is_empty() || !missing.scripts.is_empty();
        let aborted = self.aborted.take().or_else(|| self.usage.rollback_error());
        if aborted.is_some() {
            // An abort does not depend on the reads, so there is nothing to validate.
            *self.reads.get_mut() = overlay::ReadSet::default();
        }
        // An aborted write, or one with missing keys, has only a reply and no effects.
        if let Some(error_reply) = aborted.or_else(|| has_missing.then(|| missing.reply())) {
            self.messages.clear();
            (commands, changes, reply) = (Vec::new(), Overlay::default(), error_reply);
        }
        if let Some(decision) = decision {
            // Wrap the effects in a commit step. Later writes in the batch must not see the
            // participants' keys.
            let foreign = std::mem::take(&mut self.participant_keys);
            changes.discard(foreign.keys());
            commands = vec![decision.with_effects(commands)];
        }
        let reads = std::mem::take(self.reads.get_mut());
        if let Some(failure) = self.failure.take() {
            return Err(failure);
        }
        // Add the write to the batch if it fits. Otherwise retry it alone, or fail it if it already
        // is alone.
        let mut run = Run::new(request, commands, reply);
        let checked = run.checked_bytes();
        let bytes = *checked.as_ref().unwrap_or(&bytes_max);
        if checked.is_ok() && bytes <= bytes_max {
            self.earlier.merge(changes, reads);
        } else if self.runs.is_empty() {
            run.commands = decision.map(Decision::without_effects).into_iter().collect();
            self.messages.clear();
            let cause = match checked {
                Ok(_) => format!("needs {bytes} bytes in the log, more than an entry takes"),
                Err(error) => format!("cannot be logged: {error}"),
            };
            run.reply =
                error::concat(&[b"ERR the script ", cause.as_bytes(), b"; nothing was written"]);
        } else {
            return Err(SpeculationFailure::NotAlone);
        }
        self.needs_memory |= self.write_needs_memory;
        self.effort = self.effort.saturating_add(self.usage.effort());
        self.runs.push(run);
        Ok(bytes)
    }

    /// Returns the payload for the log, or `None` if every write failed.
    pub fn finish(self) -> Option<ScriptEffects> {
        if self.runs.is_empty() {
            return None;
        }
        let overlay::ReadSet { keys, versions, scripts, covers_keyspace } = self.earlier.reads;
        let scripts = scripts.into_iter().collect();
        let keys = keys.into_iter().map(|(key, read)| (key, read.version)).collect();
        let directly_after = self.as_of.get().filter(|_| covers_keyspace);
        Some(ScriptEffects {
            now: self.now,
            directly_after,
            keys,
            versions,
            scripts,
            runs: self.runs,
        })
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
        if self.base.is_full() {
            return Err(error::fixed(OUT_OF_MEMORY));
        }
        self.write_needs_memory = true;
        Ok(())
    }

    /// Queues a message, which is published if the current write takes effect.
    pub fn publish(&mut self, message: Emitted) {
        self.messages.push(message);
    }

    /// Returns how many commands and messages the current write has queued as its effects.
    pub fn effect_count(&self) -> usize {
        self.commands.len() + self.messages.len()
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

    /// Returns whether a script's command uses keys that are neither local nor locked for this
    /// write, and records them as missing. The script must then stop. The transaction's other
    /// scripts continue, to discover their own missing keys. The whole write is rerun once the keys
    /// are locked.
    pub fn record_missing_keys(&mut self, command: &Parsed) -> bool {
        let mut missing = Vec::new();
        command.each_key(&mut |key| {
            let slot = Slot::of(key);
            if slot != self.slot && !self.participant_keys.contains_key(key) && !self.serves(slot) {
                missing.push(key.clone());
            }
        });
        let has_missing = !missing.is_empty();
        self.missing.get_mut().keys.extend(missing);
        has_missing
    }

    /// Records that the script with this SHA-1 is not cached here, if another group may have
    /// it.
    pub fn record_missing_script(&mut self, sha1: &Bytes) {
        if self.first_unserved(Slot::default(), Slot::LAST).is_some() {
            self.missing.get_mut().scripts.insert(sha1.clone());
        }
    }

    /// Returns whether the group serves `slot`. If the slot migrates meanwhile, the entry has no
    /// effect.
    fn serves(&self, slot: Slot) -> bool {
        if self.served.borrow().contains(&slot) {
            return true;
        }
        let unserved = self.read_base(|state| state.first_unserved(slot, slot));
        if unserved == Some(None) {
            self.served.borrow_mut().insert(slot);
        }
        unserved.flatten().is_none()
    }

    /// Executes a command called by a script.
    ///
    /// As in Redis, a full store rejects only the first write command of a script. Once the script
    /// has written it may finish, so that a worker can pop a job and then update its counters.
    pub fn execute_command(&mut self, command: &Parsed) -> Reply {
        let usage = Rc::clone(&self.usage);
        self.is_opaque = reads::is_opaque(command);
        let reply = usage.rollback_error().unwrap_or_else(|| {
            usage.script_call(matches!(command, Parsed::Write(_)), || self.call(command))
        });
        self.is_opaque = false;
        reply
    }

    fn call(&mut self, command: &Parsed) -> Reply {
        let write = match command {
            Parsed::Read(read) => return read.execute(self),
            Parsed::Write(write) => write,
        };
        if spans_all_groups(write) && self.first_unserved(Slot::default(), Slot::LAST).is_some() {
            return error::fixed(
                "ERR FLUSHALL and SWAPDB cannot be called from a script in a store of several groups",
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
        if let Some(reply) = self.run_scripting_write(write) {
            // Charge the script's reply too, since a transaction accumulates its replies.
            let meter = self.meter();
            return meter.finish(meter.begin(true), reply);
        }
        let before = self.changes.count();
        let reply = write.execute(self);
        // Replicate only the commands that modified the overlay.
        if self.changes.count() > before {
            self.commands.push(write.clone());
        }
        reply
    }

    /// Executes a write that needs the interpreter. Returns `None` for any other write.
    fn run_scripting_write(&mut self, write: &Write) -> Option<Reply> {
        // The interpreter is taken while a script runs, so scripts cannot nest.
        let interpreter = self.interpreter.take()?;
        let reply = if let Some(script) = write.data::<Eval>() {
            Some(interpreter.run(script, self))
        } else if let Some(ScriptLoad { text }) = write.data() {
            Some(match interpreter.compile(text, self) {
                Ok(()) => self.write(&KeepScript { text: text.clone(), is_loaded: true }.into()),
                Err(error) => error,
            })
        } else if let Some(call) = write.data::<Fcall>() {
            let library = match &call.library {
                Some(encoded) => Library::read(encoded).ok(),
                None => functions::find_by_function(self, &call.function),
            };
            Some(match library {
                Some(library) => interpreter.call(call, &library, self),
                None => error::fixed(functions::NOT_FOUND),
            })
        } else if let Some(load) = write.data::<FunctionLoad>() {
            Some(self.load_library(interpreter, load).unwrap_or_else(std::convert::identity))
        } else if let Some(restore) = write.data::<FunctionRestore>() {
            Some(
                self.restore_libraries(interpreter, restore).unwrap_or_else(std::convert::identity),
            )
        } else if write.data::<FunctionStats>().is_some() {
            Some(functions::stats(self, interpreter.running()))
        } else if write.data::<ScriptKill>().is_some() || write.data::<FunctionKill>().is_some() {
            Some(match interpreter.kill(write.data::<FunctionKill>().is_some()) {
                true => Reply::Ok,
                false => error::fixed("NOTBUSY No scripts in execution right now."),
            })
        } else {
            None
        };
        self.interpreter = Some(interpreter);
        reply
    }

    fn load_library(
        &mut self,
        interpreter: &mut dyn Interpreter,
        load: &FunctionLoad,
    ) -> Result<Reply, Reply> {
        let &FunctionLoad { ref code, replaces, home, is_repeated } = load;
        let (name, _) = functions::header(code)?;
        match functions::load_readable(self).get(&name).filter(|_| !replaces) {
            Some(existing) if is_repeated && existing.code == *code => {
                return Ok(Reply::Bulk(name));
            }
            Some(_) => {
                return Err(error::concat(&[b"ERR Library '", &name, b"' already exists"]));
            }
            None => {}
        }
        let functions = interpreter.load(code, self)?;
        let library = Library { name: name.clone(), code: code.clone(), functions };
        let libraries = vec![library];
        match self.write(&KeepLibraries { home, libraries, flushes: false, replaces }.into()) {
            Reply::Ok => Ok(Reply::Bulk(name)),
            error => Err(error),
        }
    }

    fn restore_libraries(
        &mut self,
        interpreter: &mut dyn Interpreter,
        restore: &FunctionRestore,
    ) -> Result<Reply, Reply> {
        let &FunctionRestore { ref dump, flushes, replaces, home, is_repeated } = restore;
        let codes = functions::parse_sources(dump)?;
        let existing = functions::load_readable(self);
        let is_loaded =
            |code: &&Bytes| is_repeated && existing.values().any(|loaded| loaded.code == **code);
        let mut library = |code: &Bytes| {
            let (name, _) = functions::header(code)?;
            Ok(Library { name, code: code.clone(), functions: interpreter.load(code, self)? })
        };
        let codes = codes.iter().filter(|code| flushes || !is_loaded(code));
        let libraries = codes.map(&mut library).collect::<Result<_, _>>()?;
        Ok(self.write(&KeepLibraries { home, libraries, flushes, replaces }.into()))
    }

    /// Adds an evaluated script to the script cache, unless it is already there.
    pub fn cache_script(&mut self, text: &Bytes, sha1: &[u8]) {
        let is_known = || self.read_base(|state| state.script(sha1)).flatten().is_some();
        if self.changed_script(sha1).is_none() && !is_known() {
            self.write(&KeepScript { text: text.clone(), is_loaded: false }.into());
        }
    }

    /// Returns the uncommitted change to a script cache entry, if any.
    fn changed_script(&self, sha1: &[u8]) -> Option<Option<Bytes>> {
        self.changes.script(sha1).or_else(|| self.earlier.script(sha1))
    }

    fn exec(&mut self, watched: &[(Bytes, u64)], commands: &[Parsed]) -> Reply {
        if watched.iter().any(|(key, version)| self.is_modified(key, *version)) {
            return Reply::NilArray;
        }
        let replies = commands.iter().map(|command| match command {
            _ if self.meter().is_aborted() => Reply::Nil,
            Parsed::Read(read) => read.execute(self),
            Parsed::Write(write) => self.execute_top_level(write),
        });
        Reply::Array(replies.collect())
    }

    /// Returns whether a watched key was modified since it had `version`.
    fn is_modified(&self, key: &[u8], version: u64) -> bool {
        // Writes earlier in this batch are not applied yet, so the key's version does not show
        // them.
        if self.earlier.has_changed(key) {
            return true;
        }
        // Replicas check locks and slot ownership only for the keys in the read set. A key that a
        // cross-group transaction has locked keeps its old version even after that transaction was
        // acknowledged.
        self.base_record(key);
        self.version(key) != version
    }

    /// Marks the current write as dependent on the whole state.
    fn depend_on_whole_state(&self) {
        self.read_base(|_| ());
        self.reads.borrow_mut().covers_keyspace = true;
        if !self.runs.is_empty() {
            self.failure.set(Some(SpeculationFailure::NotAlone));
        }
    }
}

impl Speculation<'_> {
    /// Returns whether a key is in the selected database.
    fn is_in_selected_database(&self, key: &[u8]) -> bool {
        split_key(key).0 == self.database.get().unwrap_or(0)
    }

    /// Reads the applied state with the same database selected.
    fn read_selected_database<T>(&self, read: impl FnOnce(&dyn Access) -> T) -> Option<T> {
        self.read_base(|state| {
            let before = state.choose(self.database.get());
            let result = read(state);
            state.choose(before);
            result
        })
    }
}

/// Returns the record of a key that is live at `now`, which may be ahead of log time.
fn live_record(state: &dyn Access, key: &[u8], now: LogTime) -> Option<Record> {
    state.get(key).filter(|record| record.expires.is_none_or(|expires| expires > now))
}

impl Access for Speculation<'_> {
    fn now(&self) -> LogTime {
        self.now
    }

    fn level(&self) -> ClusterVersion {
        self.read_base(|state| state.level()).unwrap_or_default()
    }

    fn meter(&self) -> Meter<'_> {
        self.usage.meter()
    }

    fn get(&self, key: &[u8]) -> Option<Record> {
        self.current_record(key).filter(|record| self.load(&record.value))
    }

    fn version(&self, key: &[u8]) -> u64 {
        let version = self.read_base(|state| state.version(key)).unwrap_or_default();
        self.reads.borrow_mut().versions.push((Bytes::copy_from_slice(key), version));
        version
    }

    fn choose(&self, database: Option<u8>) -> Option<u8> {
        self.database.replace(database)
    }

    fn scan(&self, from: ScanPosition, limit: usize) -> Vec<Bytes> {
        self.depend_on_whole_state();
        let order = |key: &Bytes| (ScanPosition::of(key), key.clone());
        let mut keys: Vec<Bytes> =
            self.changes.keys_from(from).filter(|key| self.is_in_selected_database(key)).collect();
        if !self.changes.is_cleared {
            // Over-fetch, so that enough keys remain after dropping those deleted in the overlay.
            let fetch_limit = limit.saturating_add(keys.len());
            let stored = self
                .read_selected_database(|state| state.scan(from, fetch_limit))
                .unwrap_or_default();
            if let Some(last) = stored.last().filter(|_| stored.len() == fetch_limit) {
                keys.retain(|key| order(key) <= order(last));
            }
            keys.extend(stored);
        }
        keys.retain(|key| !matches!(self.changes.get(key), Some(None)));
        keys.sort_by_cached_key(order);
        keys.dedup();
        keys.truncate(limit);
        keys
    }

    fn is_damaged(&self, error: BadBytes) {
        let mut error = Some(error);
        self.read_base(|state| error.take().into_iter().for_each(|error| state.is_damaged(error)));
        self.failure.set(Some(SpeculationFailure::Stale));
    }

    fn len(&self) -> u64 {
        self.depend_on_whole_state();
        let is_cleared = self.changes.is_cleared;
        let was_live = |key: &Bytes| !is_cleared && self.base_record(key).is_some();
        let count = if is_cleared {
            0
        } else {
            self.read_selected_database(|state| state.len()).unwrap_or_default()
        };
        self.changes.keys().filter(|key| self.is_in_selected_database(key)).fold(
            count,
            |count, key| {
                let is_live = self.current_record(key).is_some();
                (count + u64::from(is_live)).saturating_sub(u64::from(was_live(key)))
            },
        )
    }

    fn random_key(&self, choice: u64) -> Option<Bytes> {
        self.depend_on_whole_state();
        let is_cleared = self.changes.is_cleared;
        let key = self
            .read_selected_database(|state| state.random_key(choice))
            .flatten()
            .filter(|_| !is_cleared);
        if key.as_ref().is_some_and(|key| self.current_record(key).is_some()) {
            return key;
        }
        // The key was deleted in the overlay. Take the next one, wrapping around to the first.
        let position = key.map(|key| ScanPosition::of(&key)).unwrap_or_default();
        [position, ScanPosition::default()].into_iter().find_map(|from| self.scan(from, 1).pop())
    }

    fn script(&self, sha1: &[u8]) -> Option<Bytes> {
        if let Some(changed) = self.changed_script(sha1) {
            return changed;
        }
        let text = self.read_base(|state| state.script(sha1)).flatten();
        let sha1 = Bytes::copy_from_slice(sha1);
        self.reads.borrow_mut().scripts.insert(sha1, text.is_some());
        text
    }

    /// Returns `true`: missing keys are recorded, and the write is rerun with them.
    fn finds_all(&self) -> bool {
        true
    }

    fn first_unserved(&self, first: Slot, last: Slot) -> Option<Slot> {
        self.read_base(|state| state.first_unserved(first, last)).flatten()
    }
}

impl AccessMut for Speculation<'_> {
    fn put_value(&mut self, key: &[u8], value: Value, expires: Option<LogTime>) {
        self.meter().write(key, &value);
        self.changes.set(key, PendingWrite::Put(Record { value, expires, version: 0 }));
    }

    fn borrow(&mut self, key: &[u8]) -> Option<Record> {
        let now = self.now;
        match self.changes.take(key) {
            Some(record)
                if record.expires.is_none_or(|at| at > now) && self.load(&record.value) =>
            {
                Some(record)
            }
            Some(record) => {
                self.changes.put_back(key, record.value);
                None
            }
            None => self.get(key),
        }
    }

    fn give_back(&mut self, key: &[u8], value: Value) {
        self.changes.put_back(key, value);
    }

    fn set_expiry(&mut self, key: &[u8], expires: Option<LogTime>) {
        if let Some(record) = self.get(key) {
            self.meter().write(key, &record.value);
            self.changes.set(key, PendingWrite::Put(Record { expires, ..record }));
        }
    }

    fn remove(&mut self, key: &[u8]) -> bool {
        let is_live = self.current_record(key).is_some();
        if is_live {
            self.changes.set(key, PendingWrite::Delete);
        }
        is_live
    }

    fn clear(&mut self) {
        // The meter retains the error, which aborts the write.
        drop(self.meter().work(SLOT_TABLE_STEPS));
        self.depend_on_whole_state();
        if self.database.get().is_some() {
            let keys = self.scan(ScanPosition::START, usize::MAX / 2);
            for key in keys {
                self.remove(&key);
            }
            return;
        }
        // The function libraries and ACL users survive FLUSHALL.
        let system_records = SYSTEM_KEYS.map(|key| (key, self.get(key)));
        self.changes.clear();
        for (key, record) in system_records {
            if let Some(record) = record {
                self.changes.set(key, PendingWrite::Put(record));
            }
        }
    }

    fn keep_script(&mut self, text: &Bytes, _: bool) {
        self.changes.cache_script(text);
    }

    fn forget_scripts(&mut self) {
        self.changes.flush_scripts();
    }
}

/// Returns whether a write is FLUSHALL or SWAPDB, which one group cannot execute for the others.
fn spans_all_groups(write: &Write) -> bool {
    match write {
        Write::InDatabase { write, .. } => write.data::<SwapDb>().is_some(),
        _ => write.data::<Flush>().is_some() || write.data::<SwapDb>().is_some(),
    }
}
