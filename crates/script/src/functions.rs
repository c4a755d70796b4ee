//! Function libraries: loading a library, which registers its functions, and calling them.

use std::collections::HashMap;
use std::rc::Rc;

use bytes::Bytes;
use kontiki_commands::Speculation;
use kontiki_commands::command::functions::{
    BAD_NAME, FLAGS, Fcall, Function, Library, header, is_name,
};
use kontiki_values::Reply;
use mlua::{Lua, LuaString, Result, Table, Value};

use crate::failure::SANDBOX;
use crate::memory::Charge;
use crate::{Engine, Invocation, convert, error_message, unless_stopped};

/// Capacity of the library cache, which is cleared once it has reached both. That drops the libraries
/// that have been replaced or deleted.
const LOADED_MAX: usize = 256;
const LOADED_BYTES_MAX: usize = 16 << 20;

/// The approximate memory of a cached library, excluding its code and names.
const LIBRARY_BYTES: usize = 512;

/// A library's functions: their metadata and their Lua callbacks.
type Registered = Vec<(Function, mlua::Function)>;

/// The environment and cache of function libraries.
pub(crate) struct Functions {
    /// The libraries' global environment.
    env: Table,
    /// `prepare_load` and `prepare_call` of `functions.lua`.
    prepare_load: mlua::Function,
    prepare_call: mlua::Function,
    /// Loaded libraries, keyed by source code.
    loaded: HashMap<Bytes, Rc<Registered>>,
    /// An upper bound on the memory of `loaded` outside the Lua heap.
    pub(crate) loaded_bytes: usize,
}

impl Functions {
    /// Sets up the environment. `sandbox` is the result of `sandbox.lua`.
    pub(crate) fn new(
        lua: &Lua,
        host: &Table,
        sandbox: (&Table, &mlua::Function, &mlua::Function),
    ) -> Result<Self> {
        let flag = |_: &Lua, name: LuaString| {
            let bit =
                FLAGS.iter().position(|flag| name.as_bytes().eq_ignore_ascii_case(flag.as_bytes()));
            Ok(bit.map(|bit| 1_u8 << bit))
        };
        host.raw_set("flag", lua.create_function(flag)?)?;
        let is_name = |_: &Lua, name: LuaString| Ok(is_name(&name.as_bytes()));
        host.raw_set("is_name", lua.create_function(is_name)?)?;
        host.raw_set("bad_name", BAD_NAME)?;
        let file = lua.load(include_str!("functions.lua")).set_name(SANDBOX).into_function()?;
        let (env, prepare_load, prepare_call) = file.call((host, sandbox))?;
        Ok(Self { env, prepare_load, prepare_call, loaded: HashMap::new(), loaded_bytes: 0 })
    }
}

impl Engine {
    /// Runs a library's code. Returns the functions that it registered, or its error.
    fn register(&self, chunk: &mlua::Function) -> Result<std::result::Result<Registered, Value>> {
        let entries = self.lua.create_table()?;
        let prepared = self.functions.prepare_load.call((chunk, &entries))?;
        if let (false, error) = self.call_protected(prepared)? {
            return Ok(Err(error));
        }
        // Charge each copy, since many functions can share one long description.
        let mut charge = Charge::new(&self.lua, &self.watchdog);
        let mut copy = |text: LuaString| {
            let text = text.as_bytes();
            charge.add_output(text.len()).map(|()| Bytes::copy_from_slice(&text))
        };
        let function = |entry: Result<Table>| {
            let entry = entry?;
            let description: Option<LuaString> = entry.raw_get("description")?;
            let function = Function {
                name: copy(entry.raw_get("function_name")?)?,
                description: description.map(&mut copy).transpose()?,
                flags: entry.raw_get("flags")?,
            };
            Ok((function, entry.raw_get("callback")?))
        };
        let registered = entries.sequence_values().map(function).collect::<Result<_>>()?;
        charge.retain();
        Ok(Ok(registered))
    }

    /// Returns a library's functions, loading it unless it is cached.
    pub(crate) fn load_library(
        &mut self,
        code: &Bytes,
        speculation: &Speculation<'_>,
    ) -> std::result::Result<Rc<Registered>, Reply> {
        self.reclaim_memory(Some(speculation))?;
        if let Some(cached) = self.functions.loaded.get(code) {
            return Ok(Rc::clone(cached));
        }
        let error = |text: &str, cause: &[u8]| convert::error(&[text.as_bytes(), cause].concat());
        let (_, body) = header(code)?;
        let chunk = self.lua.load(&body[..]).set_name("@user_function");
        let chunk = chunk.set_environment(self.functions.env.clone());
        let chunk = unless_stopped(self.parse(chunk, body.len()), Some(speculation))?.map_err(
            |lua_error| error("ERR Error compiling function: ", &error_message(&lua_error)),
        )?;
        let result = self.watchdog.run(None, || self.register(&chunk));
        const FAILED: &str = "ERR Error registering functions: ";
        let registered = match unless_stopped(result, Some(speculation))? {
            Ok(Ok(registered)) if registered.is_empty() => {
                return Err(convert::error(b"ERR No functions registered"));
            }
            Ok(Ok(registered)) => Rc::new(registered),
            Ok(Err(value)) => return Err(error(FAILED, &convert::error_text(&value))),
            Err(lua_error) => return Err(error(FAILED, &error_message(&lua_error))),
        };
        if self.functions.loaded.len() >= LOADED_MAX
            && self.functions.loaded_bytes >= LOADED_BYTES_MAX
        {
            self.functions.loaded.clear();
            self.functions.loaded_bytes = 0;
        }
        let bytes = |(function, _): &(Function, _)| {
            function.name.len() + function.description.as_ref().map_or(0, Bytes::len)
        };
        self.functions.loaded_bytes +=
            LIBRARY_BYTES + code.len() + registered.iter().map(bytes).sum::<usize>();
        // Copy the code, since it may be a slice of a much larger buffer.
        self.functions.loaded.insert(Bytes::copy_from_slice(code), Rc::clone(&registered));
        Ok(registered)
    }

    /// Calls a library function.
    pub(crate) fn call_function(
        &mut self,
        call: &Fcall,
        library: &Library,
        speculation: &mut Speculation<'_>,
    ) -> std::result::Result<Reply, Reply> {
        let registered = self.load_library(&library.code, speculation)?;
        let matches_name = |(candidate, _): &&(Function, mlua::Function)| {
            candidate.name.eq_ignore_ascii_case(&call.function)
        };
        let (function, callback) = registered
            .iter()
            .find(matches_name)
            .ok_or_else(|| convert::error(b"ERR Function not found"))?;
        let only_reads = function.is("no-writes");
        if call.only_reads && !only_reads {
            return Err(convert::error(crate::NOT_READ_ONLY));
        }
        // The call carries its library only in a sharded store.
        if call.library.is_some() && function.is("no-cluster") && self.watchdog.is_cluster_enabled()
        {
            let text = b"ERR Can not run script on cluster, 'no-cluster' flag is set.";
            return Err(convert::error(text));
        }
        if function.is("allow-oom") {
            speculation.ignore_limit();
        } else if !only_reads {
            speculation.require_memory()?;
        }
        let task = Invocation {
            function: callback,
            prepare: &self.functions.prepare_call,
            name: &function.name,
            keys: &call.keys,
            args: &call.args,
            seed: call.seed,
            is_read_only: only_reads,
            database: call.database,
            user: &call.user,
            call: Some(call),
        };
        let (reply, was_interrupted) = self.invoke(&task, speculation);
        if was_interrupted {
            // The library's variables may be partly updated, so evict it.
            self.functions.loaded.remove(&library.code);
        }
        Ok(reply)
    }
}
