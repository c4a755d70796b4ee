//! Redis' Lua scripts.
//!
//! What it is for: the leader of a group rehearses writes with scripts in them
//! ([`kontiki_kv::Rehearsal`]), and an [`Engine`] is the interpreter that this needs. A script sees what
//! Redis 7.0 shows it: Lua 5.1 without what reaches beyond the script, and `redis.call` and its kin.
//!
//! Invariants
//! - A script leaves nothing behind for the next one, whatever it does: what they share cannot be written.
//! - A script that has to stop ends: its own handlers of errors are not asked then.

mod call;
mod convert;
mod failure;
mod functions;
mod host;
mod libraries;
mod numbers;
mod shebang;
mod watch;

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::rc::Rc;

use bytes::Bytes;
use kontiki_kv::command::functions::{Fcall, Function as LibraryFunction, Library, Running};
use kontiki_kv::command::scripts::{Eval, NO_SCRIPT, Source};
use kontiki_kv::command::users;
use kontiki_kv::{Access as _, Interpreter, Rehearsal, Reply, sha1_hex};
use mlua::{Error, Function, HookTriggers, Lua, LuaOptions, MultiValue, StdLib, Table, Value};

use call::Calls;
use convert::Protocol;
use functions::Functions;
use shebang::Declared;
use watch::Watch;

pub use watch::{Control, Stop, write_log};

/// Compiled scripts that are kept; beyond it all are forgotten.
const COMPILED_MAX: usize = 1024;

/// Instructions between two looks at whether a script has to stop.
const INSTRUCTIONS_BETWEEN_LOOKS: u32 = 1000;

/// The stack that a thread needs for an [`Engine`].
pub const STACK_BYTES: usize = 16 << 20;

/// Memory of one interpreter, scripts and their values included.
const MEMORY_BYTES_MAX: usize = 256 << 20;

const NOT_READ_ONLY: &[u8] = b"ERR Can not execute a script with write flag using *_ro command.";

/// A script or a function that is to run.
struct Task<'a> {
    function: &'a Function,
    /// Calls it with keys and arguments, and explains its errors.
    run: &'a Function,
    /// What it sees as `redis`.
    redis: &'a Table,
    /// What errors call it.
    name: &'a [u8],
    keys: &'a [Bytes],
    args: &'a [Bytes],
    only_reads: bool,
    /// That of its client.
    database: u8,
    /// Its client's user.
    user: &'a Option<Bytes>,
    /// The call, if it is a function.
    call: Option<&'a Fcall>,
}

/// An interpreter.
pub struct Engine {
    lua: Lua,
    run: Function,
    redis: Table,
    compiled: HashMap<Bytes, (Function, Declared)>,
    functions: Functions,
    watch: Rc<Watch>,
    calls: Calls,
}

impl Engine {
    /// An interpreter. `seed` is that of everything random.
    ///
    /// # Errors
    /// There is not enough memory.
    pub fn new(seed: u64, control: impl Control + 'static) -> Result<Self, Error> {
        let libraries = StdLib::TABLE | StdLib::STRING | StdLib::MATH;
        let lua = Lua::new_with(libraries, LuaOptions::default())?;
        let watch = Rc::new(Watch::new(control));
        let protocol = Rc::new(Cell::new(Protocol::Resp2));
        let calls = Calls {
            watch: Rc::clone(&watch),
            seed: Cell::new(seed),
            protocol,
            only_reads: Cell::new(false),
            database: Cell::new(0),
            user: Rc::default(),
        };
        let host = host::host(&lua, &watch, &calls)?;
        let redis = host.raw_get("redis")?;
        let sandbox = lua.load(include_str!("sandbox.lua")).set_name("=sandbox").into_function()?;
        let (env, run, protect, globals, missing): (Table, Function, _, _, _) =
            sandbox.call(&host)?;
        let functions = Functions::new(&lua, &host, (protect, globals, missing))?;
        let math: Table = env.get("math")?;
        math.get::<Function>("randomseed")?.call::<()>(seed as i32)?;
        lua.set_globals(env)?;
        let triggers = HookTriggers::new().every_nth_instruction(INSTRUCTIONS_BETWEEN_LOOKS);
        let own = Rc::clone(&watch);
        lua.set_global_hook(triggers, move |_, _| own.check().map(|()| mlua::VmState::Continue))?;
        lua.set_memory_limit(MEMORY_BYTES_MAX)?;
        Ok(Self { lua, run, redis, compiled: HashMap::new(), functions, watch, calls })
    }

    /// The function of a script, compiled once.
    fn function(&mut self, sum: &Bytes, text: &[u8]) -> Result<(Function, Declared), Reply> {
        if let Some(known) = self.compiled.get(sum) {
            return Ok(known.clone());
        }
        let (body, declared) = shebang::read(text)?;
        let function = self.lua.load(body).set_name("@user_script").into_function();
        let function = function.map_err(|error| {
            let text = format!("ERR Error compiling script (new function): {}", message(&error));
            convert::error(text.as_bytes())
        })?;
        if self.compiled.len() >= COMPILED_MAX {
            self.compiled.clear();
        }
        self.compiled.insert(sum.clone(), (function.clone(), declared));
        Ok((function, declared))
    }

    /// Looks for garbage if much memory is used: Lua 5.1 does not look for it when an allocation fails.
    fn make_room(&self) -> Result<(), Reply> {
        if self.lua.used_memory() > MEMORY_BYTES_MAX / 4 {
            let collected = self.lua.gc_collect();
            collected.map_err(|error| convert::error(format!("ERR {error}").as_bytes()))?;
        }
        Ok(())
    }

    fn eval(&mut self, script: &Eval, rehearsal: &mut Rehearsal<'_>) -> Result<Reply, Reply> {
        self.make_room()?;
        let (sum, text) = match &script.source {
            Source::Text(text) => (sha1_hex(text).into(), text.clone()),
            Source::Known(sum) => {
                let Some(text) = rehearsal.script(sum) else {
                    rehearsal.lacks_script(sum);
                    return Err(convert::error(NO_SCRIPT.as_bytes()));
                };
                (sum.clone(), text)
            }
        };
        let (function, declared) = self.function(&sum, &text)?;
        if matches!(script.source, Source::Text(_)) {
            rehearsal.note_script(&text, &sum);
        }
        if script.only_reads && declared == Declared::MayWrite {
            return Err(convert::error(NOT_READ_ONLY));
        }
        if shebang::ignores_limit(&text) {
            rehearsal.ignore_limit();
        } else if declared == Declared::MayWrite {
            rehearsal.require_memory()?;
        }
        let task = Task {
            function: &function,
            run: &self.run,
            redis: &self.redis,
            name: &sum,
            keys: &script.keys,
            args: &script.args,
            only_reads: script.only_reads || declared == Declared::OnlyReads,
            database: script.database,
            user: &script.user,
            call: None,
        };
        self.carry_out(&task, rehearsal)
    }

    /// Runs a script or a function.
    fn carry_out(&self, task: &Task<'_>, rehearsal: &mut Rehearsal<'_>) -> Result<Reply, Reply> {
        self.watch.begin(task.call);
        self.calls.protocol.set(Protocol::Resp2);
        self.calls.only_reads.set(task.only_reads);
        self.calls.database.set(task.database);
        *self.calls.user.borrow_mut() = task.user.as_ref().map(users::of_script);
        let result = self.execute(task, rehearsal);
        let stop = match self.watch.ends() {
            Some(Stop::Later) => {
                rehearsal.put_off();
                return Ok(Reply::Nil);
            }
            Some(Stop::With(error)) => Some(error),
            None => None,
        };
        match result {
            Ok((true, value)) => convert::reply(&value, self.calls.protocol.get()),
            Ok((false, value)) => {
                let is_ended = stop.as_ref().is_some_and(|error| !error.is_empty());
                let failure = convert::failure(&value, task.name, stop);
                if is_ended {
                    rehearsal.cancel(failure.clone());
                }
                Err(failure)
            }
            Err(error) => Err(convert::error(format!("ERR {error}").as_bytes())),
        }
    }

    fn execute(
        &self,
        task: &Task<'_>,
        rehearsal: &mut Rehearsal<'_>,
    ) -> Result<(bool, Value), Error> {
        let Self { lua, redis, calls, watch, .. } = self;
        let list = |items: &[Bytes]| {
            let items = items.iter().map(|item| lua.create_string(item));
            lua.create_sequence_from(items.collect::<Result<Vec<_>, _>>()?)
        };
        let (keys, args) = (list(task.keys)?, list(task.args)?);
        let rehearsal = RefCell::new(rehearsal);
        lua.scope(|scope| {
            for (name, ends) in [("call", true), ("pcall", false)] {
                let rehearsal = &rehearsal;
                let call = scope.create_function(move |lua, args: MultiValue| {
                    let rehearsal = &mut **rehearsal.borrow_mut();
                    let value = calls.call(lua, &args, rehearsal, ends);
                    // What it goes on with would not be true.
                    if rehearsal.is_spoiled() {
                        Err(watch.stop(Stop::With(Bytes::new())))
                    } else {
                        value
                    }
                })?;
                // What a function compiles by itself sees what scripts see.
                redis.raw_set(name, &call)?;
                task.redis.raw_set(name, call)?;
            }
            task.run.call((task.function, keys, args))
        })
    }
}

/// What is wrong with a text that does not compile, or with the interpreter.
fn message(error: &Error) -> String {
    match error {
        Error::SyntaxError { message, .. } => message.clone(),
        other => other.to_string(),
    }
}

impl Interpreter for Engine {
    fn run(&mut self, script: &Eval, rehearsal: &mut Rehearsal<'_>) -> Reply {
        self.eval(script, rehearsal).unwrap_or_else(std::convert::identity)
    }

    fn check(&mut self, text: &Bytes) -> Result<(), Reply> {
        self.function(&sha1_hex(text).into(), text).map(drop)
    }

    fn call(&mut self, call: &Fcall, library: &Library, rehearsal: &mut Rehearsal<'_>) -> Reply {
        self.call_function(call, library, rehearsal).unwrap_or_else(std::convert::identity)
    }

    fn load(
        &mut self,
        code: &Bytes,
        rehearsal: &Rehearsal<'_>,
    ) -> Result<Vec<LibraryFunction>, Reply> {
        let registered = self.registered(code, rehearsal)?;
        Ok(registered.iter().map(|(function, _)| function.clone()).collect())
    }

    fn kill(&mut self, functions: bool) -> bool {
        self.watch.kill(functions)
    }

    fn running(&mut self) -> Option<Running> {
        self.watch.running()
    }

    fn end_write(&mut self, is_final: bool) {
        self.watch.end_write(is_final);
    }
}

#[cfg(test)]
mod tests;
