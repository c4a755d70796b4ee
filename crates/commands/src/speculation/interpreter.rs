//! The commands that need the script engine.

use std::sync::Arc;

use bytes::Bytes;
use kontiki_types::SplitMix64;
use kontiki_values::Reply;

use super::{Interpreter, Speculation};
use crate::command::Write;
use crate::command::framework::error;
use crate::command::scripting::functions::{
    self, Catalog, Fcall, FunctionKill, FunctionLoad, FunctionRestore, FunctionStats,
    KeepLibraries, Library,
};
use crate::command::scripting::scripts::{Eval, KeepScript, ScriptKill, ScriptLoad};
use crate::command::scripts::LOADED_BYTES_MAX;

/// The distance between the microseconds at which consecutive groups start counting, so that the
/// scripts of different coordinators rarely meet within a millisecond.
const GROUP_OFFSET_MICROS: u64 = 382;

impl Speculation<'_> {
    /// Returns the running script's `TIME` in microseconds.
    ///
    /// A batch has one timestamp, in milliseconds, but programs name things by `TIME`. So each script
    /// gets a later microsecond than the one before it. They also sample by its last digits, so the
    /// count starts at a pseudo-random microsecond, which all groups derive from the timestamp.
    pub fn script_time(&mut self) -> u64 {
        self.batch.has_read_time = true;
        let start = SplitMix64::new(self.now.millis()).below(1000);
        let offset = (start + u64::from(self.source.own.0) * GROUP_OFFSET_MICROS) % 1000;
        let earliest = self.now.millis().saturating_mul(1000).saturating_add(offset);
        self.script_micros =
            self.script_micros.or_else(|| self.read_base(|state| state.unique_micros(earliest)));
        self.script_micros.unwrap_or(earliest)
    }

    /// Returns whether a script may be loaded. The scripts of entries in flight do not count.
    fn has_room_for(&self, text: &[u8]) -> bool {
        // No script has an empty name, so only a flush changes that one.
        self.changed_script(b"").is_some()
            || self.read_base(|state| state.may_load_script(text)).unwrap_or(true)
    }

    /// Executes a write that needs the interpreter. Returns `None` for any other write.
    pub(super) fn run_scripting_write(&mut self, write: &Write) -> Option<Reply> {
        // The interpreter is taken while a script runs, so scripts cannot nest.
        let interpreter = self.interpreter.take()?;
        self.script_micros = None;
        let reply = if let Some(script) = write.data::<Eval>() {
            Some(interpreter.run(script, self))
        } else if let Some(ScriptLoad { text }) = write.data() {
            Some(match interpreter.compile(text, self) {
                Ok(()) if !self.has_room_for(text) => Reply::Error(format!("ERR the script cache is full ({} MiB); SCRIPT FLUSH empties it, and EVAL needs no room in it", LOADED_BYTES_MAX >> 20).into()),
Ok(()) => self.write(&KeepScript { text: text.clone(), is_loaded: true }.into()),
                Err(error) => error,
            })
        } else if let Some(call) = write.data::<Fcall>() {
            let library = match &call.library {
                // The gateway has read its copy before the transaction changed the libraries.
                Some(encoded) if !self.changes.has_changed(&functions::SystemKey::key()) => {
                    self.resolve_library(encoded)
                }
                _ => Catalog::load(self).library_of(&call.function).map(Arc::new),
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

    /// Returns a call's library. If only its digest is known, the gateway must send the code.
    fn resolve_library(&self, encoded: &Bytes) -> Option<Arc<Library>> {
        let resolved =
            self.source.libraries().unwrap_or(&functions::LibraryCache::default()).resolve(encoded);
        resolved.unwrap_or_else(|digest| {
            self.missing.borrow_mut().scripts.insert(digest);
            None
        })
    }

    fn load_library(
        &mut self,
        interpreter: &mut dyn Interpreter,
        load: &FunctionLoad,
    ) -> Result<Reply, Reply> {
        let &FunctionLoad { ref code, replaces, system_key, is_repeated } = load;
        let (name, _) = functions::header(code)?;
        match Catalog::load(self).library(&name).filter(|_| !replaces) {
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
        match self.write(&KeepLibraries { system_key, libraries, flushes: false, replaces }.into())
        {
            Reply::Ok => Ok(Reply::Bulk(name)),
            error => Err(error),
        }
    }

    fn restore_libraries(
        &mut self,
        interpreter: &mut dyn Interpreter,
        restore: &FunctionRestore,
    ) -> Result<Reply, Reply> {
        let &FunctionRestore { ref dump, flushes, replaces, system_key, is_repeated } = restore;
        let codes = functions::parse_sources(dump)?;
        let existing = Catalog::load(self);
        let namesake = |code| existing.library(&functions::header(code).ok()?.0);
        let is_loaded = |code| is_repeated && namesake(code).is_some_and(|it| it.code == *code);
        let mut library = |code: &Bytes| {
            let (name, _) = functions::header(code)?;
            Ok(Library { name, code: code.clone(), functions: interpreter.load(code, self)? })
        };
        let codes = codes.iter().filter(|code| flushes || !is_loaded(*code));
        let libraries = codes.map(&mut library).collect::<Result<_, _>>()?;
        Ok(self.write(&KeepLibraries { system_key, libraries, flushes, replaces }.into()))
    }
}
