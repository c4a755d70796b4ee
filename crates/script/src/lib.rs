//! A Redis-compatible Lua scripting engine.
//!
//! A group's leader executes scripts speculatively ([`kontiki_commands::Speculation`]), and then
//! replicates their read set and effects. [`Engine`] is the interpreter for that execution. Scripts
//! get the environment of Redis 7.4: a sandboxed Lua 5.1, plus `redis.call` and the rest of the
//! `redis` API.
//!
//! Invariants
//! - Scripts are isolated from each other: all state that they share is read-only.
//! - A stopped script executes no further instruction, so its error handlers cannot keep it alive.
//! - All work and memory that a script causes in this crate count against its limits, both in Lua
//!   (`lua/patches.rs`) and in Rust. Every loop spends fuel, and every copy of a script's values is
//!   charged before it is made. Only small Lua values may briefly exceed the limit (`vm::build`).

mod arguments;
mod call;
mod call_arguments;
mod convert;
mod current;
mod digests;
mod failure;
mod functions;
mod host;
mod libraries;
mod memory;
mod numbers;
mod shebang;
mod vm;
mod watchdog;

use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;

use bytes::Bytes;
use kontiki_commands::command::functions::{Fcall, Function as LibraryFunction, Library, Running};
use kontiki_commands::command::scripting::read_report;
use kontiki_commands::command::scripting::seed::Seed;
use kontiki_commands::command::scripts::{Eval, NO_SCRIPT, Source};
use kontiki_commands::command::users;
use kontiki_commands::{Access as _, Interpreter, Speculation, sha1_hex};
use kontiki_values::Reply;
use mlua::chunk::Chunk;
use mlua::{Error, Function, Lua, LuaOptions, StdLib, Table, Value};

use call::CallContext;
use convert::Protocol;
use current::CurrentSpeculation;
use digests::DigestCache;
use failure::{Failure, SANDBOX, truncate_message};
use functions::Functions;
use memory::Charge;
use shebang::AccessMode;
use watchdog::Watchdog;

pub use watchdog::{Control, Stop, write_log};

/// Capacity of the compiled script cache. The cache is cleared when it is full.
const COMPILED_MAX: usize = 1024;

/// Sources up to this size compile without a time check, unless they are pathological. A large
/// script would otherwise be deferred on every call, and never be cached.
const UNTIMED_SOURCE_BYTES: usize = 1 << 20;

/// An upper bound on the compiler's fuel per byte of ordinary source.
const FUEL_PER_SOURCE_BYTE: usize = 8;

/// The stack size that a thread needs to run an [`Engine`].
pub const STACK_BYTES: usize = 16 << 20;

const NOT_READ_ONLY: &[u8] = b"ERR Can not execute a script with write flag using *_ro command.";

/// A script or function invocation.
struct Invocation<'a> {
    function: &'a Function,
    /// The Lua helper that installs the keys and arguments, and returns the function to call.
    prepare: &'a Function,
    /// The name used in error messages.
    name: &'a [u8],
    keys: &'a [Bytes],
    args: &'a [Bytes],
    seed: Seed,
    is_read_only: bool,
    /// The client's selected database.
    database: u8,
    /// The client's ACL user.
    user: &'a Option<Bytes>,
    /// The `FCALL`, if this is a function.
    call: Option<&'a Fcall>,
}

/// A sandboxed Lua interpreter for scripts and functions.
pub struct Engine {
    lua: Lua,
    /// `prepare` of `sandbox.lua`.
    prepare: Function,
    xpcall: Function,
    /// The message handler of every run.
    message_handler: Function,
    digests: DigestCache,
    compiled: BTreeMap<Bytes, (Function, AccessMode)>,
    functions: Functions,
    settings: libraries::Settings,
    watchdog: Rc<Watchdog>,
    calls: Rc<CallContext>,
    /// Whether [`Engine::batch`] is running.
    is_in_batch: bool,
}

impl Engine {
    /// Creates an interpreter. `seed` seeds the calls that have no seed of their own.
    ///
    /// # Errors
    /// There is not enough memory.
    pub fn new(seed: u64, control: impl Control + 'static) -> Result<Self, Error> {
        Self::with_watchdog(seed, Rc::new(Watchdog::new(control)))
    }

    fn with_watchdog(seed: u64, watchdog: Rc<Watchdog>) -> Result<Self, Error> {
        let libraries = StdLib::TABLE | StdLib::STRING | StdLib::MATH;
        let lua = Lua::new_with(libraries, LuaOptions::default())?;
        let calls = Rc::new(CallContext {
            watchdog: Rc::clone(&watchdog),
            seed: Cell::new(seed),
            protocol: Rc::new(Cell::new(Protocol::Resp2)),
            is_read_only: Cell::new(false),
            database: Cell::new(0),
            user: Rc::default(),
            read_keys: None.into(),
            speculation: CurrentSpeculation::default(),
        });
        let settings = libraries::Settings::default();
        let host = host::build_host_table(&lua, &calls, &settings)?;
        let xpcall = lua.globals().raw_get("xpcall")?;
        let explain = lua.create_function(host::annotate_error)?;
        let sandbox = lua.load(include_str!("sandbox.lua")).set_name(SANDBOX).into_function()?;
        let (globals, prepare, seal): (Table, Function, Function) = sandbox.call(&host)?;
        let functions = Functions::new(&lua, &host, (&globals, &prepare, &seal))?;
        lua.set_globals(globals)?;
        // `watchdog` enforces the real limit. But `mlua` only expects allocations to fail, and
        // protects the calls that make them, if it has a limit of its own.
        lua.set_memory_limit(usize::MAX)?;
        Ok(Self {
            lua,
            prepare,
            xpcall,
            message_handler: explain,
            digests: DigestCache::default(),
            compiled: BTreeMap::new(),
            functions,
            settings,
            watchdog,
            calls,
            is_in_batch: false,
        })
    }

    /// Begins a batch, whose scripts share one memory limit. Their replies, commands and messages stay
    /// charged until the next batch begins. A batch must span a whole [`Speculation`], which retains
    /// them for that long.
    pub fn begin_batch(&mut self) {
        self.watchdog.release_all();
        self.is_in_batch = true;
    }

    /// Returns the memory that the interpreter retains between batches.
    pub fn retained_bytes(&self) -> usize {
        self.lua.used_memory() + self.functions.loaded_bytes
    }

    /// Returns a script's compiled function, from the cache if possible.
    fn compile_cached(
        &mut self,
        sha1: &Bytes,
        text: &[u8],
        speculation: Option<&Speculation<'_>>,
    ) -> Result<(Function, AccessMode), Reply> {
        if let Some(cached) = self.compiled.get(sha1) {
            return Ok(cached.clone());
        }
        let (body, declared) = shebang::parse(text)?;
        let chunk = self.lua.load(body).set_name("@user_script");
        let function = unless_stopped(self.parse(chunk, body.len()), speculation)?;
        let function = function.map_err(|error| {
            let prefix = b"ERR Error compiling script (new function): ";
            convert::error(&[prefix, &error_message(&error)[..]].concat())
        })?;
        if self.compiled.len() >= COMPILED_MAX {
            self.compiled.clear();
        }
        // Copy the digest, since it may be a slice of a large request.
        self.compiled.insert(Bytes::copy_from_slice(sha1), (function.clone(), declared));
        Ok((function, declared))
    }

    /// Compiles `bytes` bytes of source code under the limits. The VM never loads bytecode.
    fn parse(&self, chunk: Chunk<'_>, bytes: usize) -> (Result<Function, Error>, Option<Stop>) {
        self.watchdog.run(None, || {
            vm::refuel((bytes.min(UNTIMED_SOURCE_BYTES) * FUEL_PER_SOURCE_BYTE) as u32);
            chunk.into_function()
        })
    }

    /// Ensures that earlier scripts occupy at most half of the memory limit, by collecting garbage
    /// or replacing the interpreter.
    ///
    /// # Errors
    /// The script need not run, because its transaction will be re-executed, or it cannot run.
    fn reclaim_memory(&mut self, speculation: Option<&Speculation<'_>>) -> Result<(), Reply> {
        if speculation.is_some_and(Speculation::must_retry) {
            return Err(Reply::Nil);
        }
        if !self.is_in_batch {
            self.watchdog.release_all();
        }
        let used = || self.retained_bytes();
        let max = self.watchdog.memory_max();
        if used() <= max / 2 || self.lua.gc_collect().is_ok() && used() <= max / 4 {
            return Ok(());
        }
        // Start over with a fresh interpreter. Compiled scripts and library variables are only
        // caches.
        let fresh = Self::with_watchdog(self.calls.random(), Rc::clone(&self.watchdog));
        let fresh = fresh.map_err(|error| error_reply(&error))?;
        *self = Self { is_in_batch: self.is_in_batch, ..fresh };
        Ok(())
    }

    /// Charges an error reply to the batch, since a transaction can have thousands of long ones.
    fn retain_error(&self, reply: Reply) -> Reply {
        if let Reply::Error(text) = &reply {
            self.watchdog.retain(text.len() * memory::OUTPUT_WEIGHT);
        }
        reply
    }

    fn eval(&mut self, script: &Eval, speculation: &mut Speculation<'_>) -> Result<Reply, Reply> {
        self.reclaim_memory(Some(speculation))?;
        let (sha1, text) = match &script.source {
            Source::Text(text) => (self.digests.sha1(text), text.clone()),
            Source::Known(sha1) => {
                let Some(text) = speculation.script(sha1) else {
                    speculation.record_missing_script(sha1);
                    return Err(convert::error(NO_SCRIPT.as_bytes()));
                };
                (sha1.clone(), text)
            }
        };
        let (function, declared) = self.compile_cached(&sha1, &text, Some(speculation))?;
        // A script that was called by its SHA-1 may have come from another group's cache.
        speculation.cache_script(&text, &sha1);
        if script.only_reads && declared == AccessMode::ReadWrite {
            return Err(convert::error(NOT_READ_ONLY));
        }
        if shebang::allows_oom(&text) {
            speculation.ignore_limit();
        } else if declared == AccessMode::ReadWrite {
            speculation.require_memory()?;
        }
        let invocation = Invocation {
            function: &function,
            prepare: &self.prepare,
            name: &sha1,
            keys: &script.keys,
            args: &script.args,
            seed: script.seed,
            is_read_only: script.only_reads || declared == AccessMode::ReadOnly,
            database: script.database,
            user: &script.user,
            call: None,
        };
        Ok(self.invoke(&invocation, speculation).0)
    }

    /// Runs a script or a function. Returns its reply, and whether a limit or a kill interrupted
    /// it.
    fn invoke(
        &self,
        invocation: &Invocation<'_>,
        speculation: &mut Speculation<'_>,
    ) -> (Reply, bool) {
        self.calls.protocol.set(Protocol::Resp2);
        self.calls.is_read_only.set(invocation.is_read_only);
        self.calls.database.set(invocation.database);
        let (user, reports_reads) =
            invocation.user.as_ref().map_or((None, false), read_report::split_request);
        self.calls.read_keys.replace(reports_reads.then(Default::default));
        *self.calls.user.borrow_mut() = user.as_ref().map(users::decode_script_user);
        if let Seed(Some(seed)) = invocation.seed {
            self.calls.seed.set(seed);
        }
        self.settings.reset(self.calls.random());
        let (Self { lua, watchdog, .. }, &Invocation { keys, args, .. }) = (self, invocation);
        let (result, stop) = watchdog.run(invocation.call, || {
            let tables = arguments::build(lua, watchdog, keys, args)?;
            self.execute(invocation, tables, speculation)
        });
        let stop = match stop {
            Some(Stop::Later) => {
                speculation.defer();
                return (Reply::Nil, true);
            }
            Some(Stop::With(error)) => Some(error),
            None => None,
        };
        // An empty error stops a script that will be re-executed.
        let is_interrupted = stop.as_ref().is_some_and(|error| !error.is_empty());
        let failure = match (result, stop) {
            (Ok(Ok(reply)), None) => {
                return (
                    self.calls.read_keys.take().into_iter().fold(reply, read_report::attach),
                    false,
                );
            }
            (Ok(Err(value)), stop) => convert::failure_reply(&value, invocation.name, stop),
            (_, Some(text)) => convert::error(&text),
            (Err(error), None) => error_reply(&error),
        };
        if is_interrupted {
            speculation.cancel(failure.clone());
        }
        (self.retain_error(failure), is_interrupted)
    }

    /// Returns the script's reply, or its error as annotated by [`host::explain`].
    fn execute(
        &self,
        invocation: &Invocation<'_>,
        (keys, args): (Table, Table),
        speculation: &mut Speculation<'_>,
    ) -> Result<Result<Reply, Value>, Error> {
        let Self { lua, calls, watchdog, .. } = self;
        let prepared = invocation.prepare.call((invocation.function, keys, args))?;
        let (is_ok, value) =
            calls.speculation.scope(speculation, || self.call_protected(prepared))?;
        if !is_ok {
            return Ok(Err(value));
        }
        let mut charge = Charge::new(lua, watchdog);
        let reply = convert::reply(&value, calls.protocol.get(), &mut charge)?;
        charge.retain();
        Ok(Ok(reply))
    }

    /// Calls a script's code under `xpcall`. A wrapper in Lua would be stopped along with the
    /// script.
    fn call_protected(&self, function: Function) -> Result<(bool, Value), Error> {
        self.xpcall.call((function, &self.message_handler))
    }
}

/// Returns the result of compiling or loading, or the reply to use if that was stopped.
fn unless_stopped<T>(
    (result, stop): (T, Option<Stop>),
    speculation: Option<&Speculation<'_>>,
) -> Result<T, Reply> {
    match (stop, speculation) {
        (None, _) => Ok(result),
        (Some(Stop::With(text)), _) => Err(convert::error(&text)),
        (Some(Stop::Later), Some(speculation)) => {
            speculation.defer();
            Err(Reply::Nil)
        }
        (Some(Stop::Later), None) => Err(convert::error(b"ERR the script is too slow to compile")),
    }
}

/// Returns the truncated message of a syntax error or an interpreter error.
fn error_message(error: &Error) -> Vec<u8> {
    match error {
        Error::SyntaxError { message, .. } => truncate_message(message.as_bytes()).to_vec(),
        other => truncate_message(other.to_string().as_bytes()).to_vec(),
    }
}

/// Returns the reply for an error outside the script's own code.
fn error_reply(error: &Error) -> Reply {
    match failure::unwrap_failure(error) {
        Failure::Reply(text) => convert::error(&text),
        Failure::Text(text) => convert::error(format!("ERR {text}").as_bytes()),
    }
}

impl Interpreter for Engine {
    fn run(&mut self, script: &Eval, speculation: &mut Speculation<'_>) -> Reply {
        self.eval(script, speculation).unwrap_or_else(|refusal| self.retain_error(refusal))
    }

    fn check(&mut self, text: &Bytes) -> Result<(), Reply> {
        self.reclaim_memory(None)?;
        self.compile_cached(&sha1_hex(text).into(), text, None).map(drop)
    }

    fn compile(&mut self, text: &Bytes, speculation: &Speculation<'_>) -> Result<(), Reply> {
        self.reclaim_memory(Some(speculation))?;
        self.compile_cached(&sha1_hex(text).into(), text, Some(speculation)).map(drop)
    }

    fn call(
        &mut self,
        call: &Fcall,
        library: &Library,
        speculation: &mut Speculation<'_>,
    ) -> Reply {
        let result = self.call_function(call, library, speculation);
        result.unwrap_or_else(|refusal| self.retain_error(refusal))
    }

    fn load(
        &mut self,
        code: &Bytes,
        speculation: &Speculation<'_>,
    ) -> Result<Vec<LibraryFunction>, Reply> {
        let registered = self.load_library(code, speculation)?;
        Ok(registered.iter().map(|(function, _)| function.clone()).collect())
    }

    fn kill(&mut self, functions: bool) -> bool {
        self.watchdog.kill(functions)
    }

    fn running(&mut self) -> Option<Running> {
        self.watchdog.running()
    }

    fn end_write(&mut self, is_final: bool) {
        self.watchdog.end_write(is_final);
    }
}

#[cfg(test)]
mod tests;
