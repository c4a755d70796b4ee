//! Libraries of functions: running their code, which registers functions, and calling these.

use std::collections::HashMap;
use std::rc::Rc;

use bytes::Bytes;
use kontiki_kv::command::functions::{BAD_NAME, FLAGS, Fcall, Function, Library, header, is_name};
use kontiki_kv::{Rehearsal, Reply};
use mlua::{Lua, LuaString, Result, Table, Value};

use crate::{Engine, Stop, Task, convert, message};

/// Loaded libraries that are kept; beyond it all are forgotten.
const LOADED_MAX: usize = 256;

/// Functions with what their library has said of them.
type Registered = Vec<(Function, mlua::Function)>;

/// What libraries live in.
pub(crate) struct Functions {
    /// What they see, and its metatable.
    env: Table,
    meta: Table,
    /// What is behind `env`, and what is there while a library is loaded.
    seen: Table,
    seen_first: Table,
    /// Has the functions that a library registers.
    loading: Table,
    redis: Table,
    run: mlua::Function,
    /// By their code.
    loaded: HashMap<Bytes, Rc<Registered>>,
}

impl Functions {
    /// `sandbox` is what `sandbox.lua` returns for other files.
    pub(crate) fn new(
        lua: &Lua,
        host: &Table,
        sandbox: (mlua::Function, Table, mlua::Function),
    ) -> Result<Self> {
        let flag = |_: &Lua, name: LuaString| {
            let at =
                FLAGS.iter().position(|flag| name.as_bytes().eq_ignore_ascii_case(flag.as_bytes()));
            Ok(at.map(|at| 1_u8 << at))
        };
        host.raw_set("flag", lua.create_function(flag)?)?;
        let is_name = |_: &Lua, name: LuaString| Ok(is_name(&name.as_bytes()));
        host.raw_set("is_name", lua.create_function(is_name)?)?;
        host.raw_set("bad_name", BAD_NAME)?;
        let file = lua.load(include_str!("functions.lua")).set_name("=sandbox").into_function()?;
        let made: Table = file.call((host, sandbox))?;
        Ok(Self {
            env: made.get("env")?,
            meta: made.get("meta")?,
            seen: made.get("seen")?,
            seen_first: made.get("seen_first")?,
            loading: made.get("loading")?,
            redis: made.get("redis")?,
            run: made.get("run")?,
            loaded: HashMap::new(),
        })
    }

    /// Runs the code of a library. Returns the functions that it has registered, or its error.
    fn register(
        &self,
        lua: &Lua,
        chunk: &mlua::Function,
    ) -> Result<std::result::Result<Registered, Value>> {
        let found = lua.create_table()?;
        self.loading.raw_set("found", &found)?;
        self.meta.raw_set("__index", &self.seen_first)?;
        let result = self.run.call::<(bool, Value)>((chunk, Value::Nil, Value::Nil));
        self.meta.raw_set("__index", &self.seen)?;
        self.loading.raw_set("found", Value::Nil)?;
        if let (false, error) = result? {
            return Ok(Err(error));
        }
        let text = |text: LuaString| Bytes::copy_from_slice(&text.as_bytes());
        let function = |made: Result<Table>| {
            let made = made?;
            let description: Option<LuaString> = made.raw_get("description")?;
            let function = Function {
                name: text(made.raw_get("function_name")?),
                description: description.map(text),
                flags: made.raw_get("flags")?,
            };
            Ok((function, made.raw_get("callback")?))
        };
        found.sequence_values().map(function).collect::<Result<_>>().map(Ok)
    }
}

impl Engine {
    /// The functions of a library, whose code runs once.
    pub(crate) fn registered(
        &mut self,
        code: &Bytes,
        rehearsal: &Rehearsal<'_>,
    ) -> std::result::Result<Rc<Registered>, Reply> {
        if let Some(known) = self.functions.loaded.get(code) {
            return Ok(Rc::clone(known));
        }
        self.make_room()?;
        let error = |text: &str, cause: &[u8]| convert::error(&[text.as_bytes(), cause].concat());
        let (_, body) = header(code)?;
        let chunk = self.lua.load(&body[..]).set_name("@user_function");
        let chunk = chunk.set_environment(self.functions.env.clone()).into_function();
        let chunk = chunk.map_err(|failed| {
            error("ERR Error compiling function: ", message(&failed).as_bytes())
        })?;
        self.watch.begin(None);
        let result = self.functions.register(&self.lua, &chunk);
        match self.watch.ends() {
            Some(Stop::Later) => {
                rehearsal.put_off();
                return Err(Reply::Nil);
            }
            Some(Stop::With(text)) => return Err(convert::error(&text)),
            None => {}
        }
        const FAILED: &str = "ERR Error registering functions: ";
        let registered = match result {
            Ok(Ok(registered)) if registered.is_empty() => {
                return Err(convert::error(b"ERR No functions registered"));
            }
            Ok(Ok(registered)) => Rc::new(registered),
            Ok(Err(value)) => return Err(error(FAILED, &convert::cause(&value))),
            Err(failed) => return Err(error(FAILED, message(&failed).as_bytes())),
        };
        if self.functions.loaded.len() >= LOADED_MAX {
            self.functions.loaded.clear();
        }
        self.functions.loaded.insert(code.clone(), Rc::clone(&registered));
        Ok(registered)
    }

    /// Calls a function of a library.
    pub(crate) fn call_function(
        &mut self,
        call: &Fcall,
        library: &Library,
        rehearsal: &mut Rehearsal<'_>,
    ) -> std::result::Result<Reply, Reply> {
        let registered = self.registered(&library.code, rehearsal)?;
        let is_meant =
            |(own, _): &&(Function, mlua::Function)| own.name.eq_ignore_ascii_case(&call.function);
        let (function, callback) = registered
            .iter()
            .find(is_meant)
            .ok_or_else(|| convert::error(b"ERR Function not found"))?;
        let only_reads = function.is("no-writes");
        if call.only_reads && !only_reads {
            return Err(convert::error(crate::NOT_READ_ONLY));
        }
        // Who calls in a store of several groups brings the library along.
        if call.library.is_some() && function.is("no-cluster") {
            let text = b"ERR Can not run script on cluster, 'no-cluster' flag is set.";
            return Err(convert::error(text));
        }
        if function.is("allow-oom") {
            rehearsal.ignore_limit();
        } else if !only_reads {
            rehearsal.require_memory()?;
        }
        self.make_room()?;
        let task = Task {
            function: callback,
            run: &self.functions.run,
            redis: &self.functions.redis,
            name: &function.name,
            keys: &call.keys,
            args: &call.args,
            only_reads,
            database: call.database,
            user: &call.user,
            call: Some(call),
        };
        self.carry_out(&task, rehearsal)
    }
}
