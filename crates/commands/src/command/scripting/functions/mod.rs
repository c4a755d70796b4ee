//! Redis Functions: FCALL, and the FUNCTION commands that manage persistent libraries.
//!
//! As with [scripts](super::scripts), the leader executes a function and replicates its effects.

mod cache;
mod catalog;
mod dump;
mod library;

use bytes::Bytes;
use kontiki_types::codec::{DecodeError, Field, Reader};
use kontiki_values::Reply;

use super::scripts::{
    ExecScripts, FLAGS as CALL_FLAGS, FLAGS_RO, map_calls, not_speculated_error, numkeys_spec,
};
use crate::command::framework::args::{Args, fail, is};
use crate::command::framework::declare::{Keys, ReadCommand, WriteCommand, command};
use crate::command::framework::entry::{Category, Entry, Flag, Group};
use crate::command::framework::error;
use crate::command::framework::system_keys::{FUNCTIONS_KEY, SYSTEM_KEYS};
use crate::command::numeric::text;
use crate::command::scripting::seed::Seed;
use crate::command::{Parsed, Read, Write, glob};
use crate::{Access, AccessMut};

pub use cache::{LibraryCache, library_reference};
pub(crate) use catalog::{Catalog, is_index_field};
pub(crate) use dump::parse_sources;
pub use library::{BAD_NAME, FLAGS, Function, Library, header, is_name};

pub(crate) const COMMANDS: &[&Entry] = &[&FCALL, &FCALL_RO, &FUNCTION];

const DIFFERS: &str = "A function is aborted with an error after 5 seconds. A library's local \
    variables may be reset at any time.";

const FCALL: Entry = Entry::new("fcall", -3, Group::Scripting, "7.0.0")
    .flags(CALL_FLAGS)
    .categories(&[Category::Scripting])
    .keys(&[numkeys_spec("RW access update")])
    .syntax("function numkeys [key...] [arg...]")
    .parses_to::<Fcall>(|args| parse_call(args, false))
    .also::<RefusedCall>()
    .doc("as the function", "Calls a function.")
    .differs(DIFFERS);

const FCALL_RO: Entry = Entry::new("fcall_ro", -3, Group::Scripting, "7.0.0")
    .flags(FLAGS_RO)
    .categories(&[Category::Scripting])
    .keys(&[numkeys_spec("RO access")])
    .syntax("function numkeys [key...] [arg...]")
    .parses_to::<Fcall>(|args| parse_call(args, true))
    .also::<KeepLibraries>()
    .doc("as the function", "Calls a read-only function.")
    .differs(DIFFERS);

const FUNCTION: Entry = Entry::new("function", -2, Group::Scripting, "7.0.0")
    .doc("as the subcommand", "Manages function libraries.")
    .subcommands(&[
        Entry::new("function|delete", 3, Group::Scripting, "7.0.0")
            .flags(&[Flag::Write, Flag::Noscript])
            .categories(&[Category::Scripting])
            .tips(&["request_policy:all_shards", "response_policy:all_succeeded"])
            .syntax("library-name")
            .parses_to::<FunctionDelete>(|args| {
                Ok(FunctionDelete { system_key: SystemKey, name: args.at(2), is_repeated: false }
                    .into())
            })
            .doc("O(N) in the size of the library", "Deletes a library and its functions."),
        Entry::new("function|dump", 2, Group::Scripting, "7.0.0")
            .flags(&[Flag::Noscript])
            .categories(&[Category::Scripting])
            .parses_to::<FunctionDump>(|_| Ok(FunctionDump { system_key: SystemKey }.into()))
            .doc(
                "O(N) in the size of all libraries",
                "Serialises all libraries for FUNCTION RESTORE.",
            ),
        Entry::new("function|flush", -2, Group::Scripting, "7.0.0")
            .flags(&[Flag::Write, Flag::Noscript])
            .categories(&[Category::Scripting])
            .tips(&["request_policy:all_shards", "response_policy:all_succeeded"])
            .syntax("[async:ASYNC|SYNC]")
            .parses_to::<FunctionFlush>(|args| match args.get(2) {
                _ if args.len() > 3 => Err(error::wrong_subcommand("function", &args[1])),
                Some(word) if !is(word, "SYNC") && !is(word, "ASYNC") => {
                    fail("ERR FUNCTION FLUSH only supports SYNC|ASYNC option")
                }
                _ => Ok(FunctionFlush { system_key: SystemKey }.into()),
            })
            .doc("O(1)", "Deletes all libraries."),
        Entry::new("function|help", 2, Group::Scripting, "7.0.0")
            .flags(&[Flag::Loading, Flag::Stale])
            .categories(&[Category::Scripting])
            .doc("O(1)", "Lists the subcommands of FUNCTION."),
        Entry::new("function|kill", 2, Group::Scripting, "7.0.0")
            .flags(&[Flag::Noscript, Flag::AllowBusy])
            .categories(&[Category::Scripting])
            .tips(&["request_policy:all_shards", "response_policy:one_succeeded"])
            .parses_to::<FunctionKill>(|_| Ok(FunctionKill { system_key: SystemKey }.into()))
            .doc("O(1)", "Kills long-running functions.")
            .differs(
                "A function can be killed even after it has written. None of its writes then take \
                 effect.",
            ),
        Entry::new("function|list", -2, Group::Scripting, "7.0.0")
            .flags(&[Flag::Noscript])
            .categories(&[Category::Scripting])
            .tips(&["nondeterministic_output_order"])
            .syntax("[LIBRARYNAME library-name-pattern] [WITHCODE]")
            .parses_to::<FunctionList>(parse_list)
            .also::<LibrariesOf>()
            .doc("O(N) in the size of all libraries", "Lists libraries and their functions."),
        Entry::new("function|load", -3, Group::Scripting, "7.0.0")
            .flags(&[Flag::Write, Flag::Denyoom, Flag::Noscript])
            .categories(&[Category::Scripting])
            .tips(&["request_policy:all_shards", "response_policy:all_succeeded"])
            .syntax("[REPLACE] function-code")
            .parses_to::<FunctionLoad>(parse_load)
            .doc("O(N) in the size of the library", "Loads a library and returns its name."),
        Entry::new("function|restore", -3, Group::Scripting, "7.0.0")
            .flags(&[Flag::Write, Flag::Denyoom, Flag::Noscript])
            .categories(&[Category::Scripting])
            .tips(&["request_policy:all_shards", "response_policy:all_succeeded"])
            .syntax("serialized-value [policy:FLUSH|APPEND|REPLACE]")
            .parses_to::<FunctionRestore>(parse_restore)
            .doc(
                "O(N) in the size of all libraries",
                "Loads libraries from a FUNCTION DUMP payload.",
            ),
        Entry::new("function|stats", 2, Group::Scripting, "7.0.0")
            .flags(&[Flag::Noscript, Flag::AllowBusy])
            .categories(&[Category::Scripting])
            .tips(&[
                "nondeterministic_output",
                "request_policy:all_shards",
                "response_policy:special",
            ])
            .parses_to::<FunctionStats>(|_| Ok(FunctionStats { system_key: SystemKey }.into()))
            .doc("O(1)", "Returns library and function counts, and any long-running function."),
    ]);

/// A zero-sized stand-in for the libraries' system key, which routes a command to the group that
/// owns that key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SystemKey;

impl SystemKey {
    /// Returns the system key.
    pub fn key() -> Bytes {
        FUNCTIONS_KEY.clone()
    }
}

impl Keys for SystemKey {
    fn each<'a>(&'a self, visit: &mut dyn FnMut(&'a Bytes)) {
        visit(&FUNCTIONS_KEY);
    }
}

impl Field for SystemKey {
    fn put(&self, _: &mut Vec<u8>) {}

    fn take(_: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self)
    }
}

command! {
    /// FCALL and FCALL_RO. Executed only by a [`Speculation`](crate::Speculation).
    write 168: Fcall [keys] {
        function: Bytes,
        keys: Vec<Bytes>,
        args: Vec<Bytes>,
        seed: Seed,
        only_reads: bool,
        /// The client's selected database, which the keys refer to.
        database: u8,
        /// The encoded library or a [`library_reference`], or empty bytes if no library defines the
        /// function. With `None`, the
        /// library is looked up where the call executes, which is correct in an unsharded store.
        library: Option<Bytes>,
        /// The encoded ACL user, or `None` for full permissions. See
        /// [`attach_user`](crate::command::users::attach_user).
        user: Option<Bytes>,
    }
}

command! {
    /// FUNCTION LOAD. Executed only by a [`Speculation`](crate::Speculation), since it runs the
    /// library's code.
    write 161: FunctionLoad [system_key] {
        system_key: SystemKey,
        code: Bytes,
        replaces: bool,
        /// See [`mark_broadcast`].
        is_repeated: bool,
    }
}

command! {
    /// FUNCTION RESTORE. Executed only by a [`Speculation`](crate::Speculation), like FUNCTION
    /// LOAD.
    write 162: FunctionRestore [system_key] {
        system_key: SystemKey,
        dump: Bytes,
        flushes: bool,
        replaces: bool,
        /// See [`mark_broadcast`].
        is_repeated: bool,
    }
}

command! {
    /// FUNCTION KILL. Executed only by a [`Speculation`](crate::Speculation).
    write 163: FunctionKill [system_key] { system_key: SystemKey }
}

command! {
    /// FUNCTION STATS. Executed only by a [`Speculation`](crate::Speculation), which can query the
    /// running functions.
    write 164: FunctionStats [system_key] { system_key: SystemKey }
}

command! {
    /// The replicated effect of loading libraries.
    write 165: KeepLibraries [system_key] {
        system_key: SystemKey,
        libraries: Vec<Library>,
        /// Whether to delete all other libraries.
        flushes: bool,
        /// Whether a library may replace an existing one of the same name.
        replaces: bool,
    }
}

command! {
    /// FUNCTION DELETE.
    write 166: FunctionDelete [system_key] {
        system_key: SystemKey,
        name: Bytes,
        /// See [`mark_broadcast`].
        is_repeated: bool,
    }
}

command! {
    /// FUNCTION FLUSH.
    write 167: FunctionFlush [system_key] { system_key: SystemKey }
}

command! {
    /// FUNCTION LIST.
    read 160: FunctionList [system_key] { system_key: SystemKey, pattern: Option<Bytes>, with_code: bool }
}

command! {
    /// FUNCTION DUMP.
    read 163: FunctionDump [system_key] { system_key: SystemKey }
}

command! {
    /// An FCALL with invalid arguments. The error is reported only if the function exists.
    read 161: RefusedCall [system_key] { system_key: SystemKey, function: Bytes, refusal: Reply }
}

command! {
    /// An internal read that fetches libraries for calls in a sharded store. Replies with each
    /// function's library, or nil for an unknown function. The gateway's cache may append a
    /// [`library_reference`] for each.
    read 162: LibrariesOf [system_key] { system_key: SystemKey, functions: Vec<Bytes> }
}

/// The error for an unknown function.
pub(crate) const NOT_FOUND: &str = "ERR Function not found";

fn parse_call(args: &Args<'_>, only_reads: bool) -> Result<Parsed, Reply> {
    let function = args.at(1);
    let reject = |text| {
        let refusal = error::fixed(text);
        Ok(RefusedCall { system_key: SystemKey, function: function.clone(), refusal }.into())
    };
    let Some(keys) = text::parse_i64(&args[2]) else {
        return reject("ERR Bad number of keys provided");
    };
    if keys > args.len() as i64 - 3 {
        return reject(error::TOO_MANY_KEYS);
    }
    let Ok(keys) = usize::try_from(keys) else {
        return reject("ERR Number of keys can't be negative");
    };
    let seed = Seed(Some(args.random()));
    let (keys, args) = (args[3..3 + keys].to_vec(), args[3 + keys..].to_vec());
    Ok(Fcall { function, keys, args, seed, only_reads, database: 0, library: None, user: None }
        .into())
}

fn parse_load(args: &Args<'_>) -> Result<Parsed, Reply> {
    let last = args.len() - 1;
    if let Some(option) = args[2..last].iter().find(|option| !is(option, "REPLACE")) {
        return Err(error::concat(&[b"ERR Unknown option given: ", option]));
    }
    Ok(FunctionLoad {
        system_key: SystemKey,
        code: args.at(last),
        replaces: last > 2,
        is_repeated: false,
    }
    .into())
}

fn parse_restore(args: &Args<'_>) -> Result<Parsed, Reply> {
    if args.len() > 4 {
        return Err(error::wrong_subcommand("function", &args[1]));
    }
    let policy = args.get(3);
    let [flushes, appends, replaces] =
        ["FLUSH", "APPEND", "REPLACE"].map(|word| policy.is_some_and(|policy| is(policy, word)));
    if policy.is_some() && !flushes && !appends && !replaces {
        return fail(
            "ERR Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE.",
        );
    }
    let dump = args.at(2);
    Ok(FunctionRestore { system_key: SystemKey, dump, flushes, replaces, is_repeated: false }
        .into())
}

fn parse_list(args: &Args<'_>) -> Result<Parsed, Reply> {
    let (mut pattern, mut with_code) = (None, false);
    let mut rest = args[2..].iter();
    while let Some(argument) = rest.next() {
        if !with_code && is(argument, "WITHCODE") {
            with_code = true;
        } else if pattern.is_none() && is(argument, "LIBRARYNAME") {
            let Some(name) = rest.next() else {
                return fail("ERR library name argument was not given");
            };
            pattern = Some(name.clone());
        } else {
            return Err(error::concat(&[b"ERR Unknown argument ", argument]));
        }
    }
    Ok(FunctionList { system_key: SystemKey, pattern, with_code }.into())
}

impl WriteCommand for Fcall {
    fn execute(&self, _: &mut dyn AccessMut) -> Result<Reply, Reply> {
        not_speculated_error()
    }
}

impl WriteCommand for FunctionLoad {
    fn execute(&self, _: &mut dyn AccessMut) -> Result<Reply, Reply> {
        not_speculated_error()
    }
}

impl WriteCommand for FunctionRestore {
    fn execute(&self, _: &mut dyn AccessMut) -> Result<Reply, Reply> {
        not_speculated_error()
    }
}

impl WriteCommand for FunctionKill {
    fn execute(&self, _: &mut dyn AccessMut) -> Result<Reply, Reply> {
        not_speculated_error()
    }
}

impl WriteCommand for FunctionStats {
    fn execute(&self, _: &mut dyn AccessMut) -> Result<Reply, Reply> {
        not_speculated_error()
    }
}

impl WriteCommand for KeepLibraries {
    fn execute(&self, state: &mut dyn AccessMut) -> Result<Reply, Reply> {
        let mut libraries = if self.flushes { Catalog::empty(state) } else { Catalog::load(state) };
        for Library { name, .. } in &self.libraries {
            if libraries.remove(name) && !self.replaces {
                return Err(error::concat(&[b"ERR Library ", name, b" already exists"]));
            }
        }
        for library in &self.libraries {
            let is_taken = |function: &&Function| libraries.library_of(&function.name).is_some();
            if let Some(function) = library.functions.iter().find(is_taken) {
                return Err(error::concat(&[b"ERR Function ", &function.name, b" already exists"]));
            }
            libraries.insert(library);
        }
        libraries.store(state)?;
        Ok(Reply::Ok)
    }
}

impl WriteCommand for FunctionDelete {
    fn execute(&self, state: &mut dyn AccessMut) -> Result<Reply, Reply> {
        let mut libraries = Catalog::load(state);
        if !libraries.remove(&self.name) {
            if self.is_repeated {
                return Ok(Reply::Ok);
            }
            return Err(error::fixed("ERR Library not found"));
        }
        libraries.store(state)?;
        Ok(Reply::Ok)
    }
}

impl WriteCommand for FunctionFlush {
    fn execute(&self, state: &mut dyn AccessMut) -> Result<Reply, Reply> {
        state.remove(&FUNCTIONS_KEY);
        Ok(Reply::Ok)
    }
}

impl ReadCommand for FunctionList {
    fn execute(&self, state: &dyn Access) -> Result<Reply, Reply> {
        let pattern = self.pattern.as_ref().map(|pattern| pattern.to_ascii_lowercase());
        let mut selected = Vec::new();
        for library in catalog::load_all(state)?.into_values() {
            if glob::matches_optional(
                state.meter(),
                pattern.as_deref(),
                &library.name.to_ascii_lowercase(),
            )? {
                selected.push(library_reply(library, self.with_code));
            }
        }
        Ok(Reply::Array(selected))
    }
}

impl ReadCommand for FunctionDump {
    fn execute(&self, state: &dyn Access) -> Result<Reply, Reply> {
        Ok(Reply::Bulk(dump::dump(&catalog::load_all(state)?)))
    }
}

/// A long-running function call.
#[derive(Clone, Debug)]
pub struct Running {
    /// The call.
    pub call: Fcall,
    /// The elapsed time in milliseconds.
    pub millis: u64,
}

/// Builds the reply to FUNCTION STATS.
pub(crate) fn stats(state: &dyn Access, running: Option<Running>) -> Reply {
    let running = running.map_or(Reply::Nil, |Running { call, millis }| {
        let name = if call.only_reads { "FCALL_RO" } else { "FCALL" };
        let count = Reply::Bulk(call.keys.len().to_string().into());
        let words = call.keys.iter().chain(&call.args).cloned().map(Reply::Bulk);
        let command = [text(name), Reply::Bulk(call.function.clone()), count];
        map([
            ("name", Reply::Bulk(call.function.clone())),
            ("command", Reply::Array(command.into_iter().chain(words).collect())),
            ("duration_ms", Reply::Integer(millis.cast_signed())),
        ])
    });
    let totals = Catalog::load(state).totals();
    let count = |count: u64| Reply::Integer(count.cast_signed());
    let engine = map([
        ("libraries_count", count(totals.libraries)),
        ("functions_count", count(totals.functions)),
    ]);
    map([("running_script", running), ("engines", map([("LUA", engine)]))])
}

/// Formats a library for FUNCTION LIST.
fn library_reply(library: Library, with_code: bool) -> Reply {
    let function = |Function { name, description, .. }: &Function, flags| {
        map([
            ("name", Reply::Bulk(name.clone())),
            ("description", description.clone().map_or(Reply::Nil, Reply::Bulk)),
            ("flags", Reply::Set(flags)),
        ])
    };
    let functions = library.functions.iter();
    let functions = functions
        .map(|entry| function(entry, entry.flags().map(Reply::Simple).collect()))
        .collect();
    let code = with_code.then_some(("library_code", Reply::Bulk(library.code)));
    let library = [
        ("library_name", Reply::Bulk(library.name)),
        ("engine", text("LUA")),
        ("functions", Reply::Array(functions)),
    ];
    map(library.into_iter().chain(code))
}

fn map(fields: impl IntoIterator<Item = (&'static str, Reply)>) -> Reply {
    Reply::Map(fields.into_iter().map(|(name, value)| (text(name), value)).collect())
}

fn text(text: &'static str) -> Reply {
    Reply::Bulk(Bytes::from_static(text.as_bytes()))
}

impl ReadCommand for LibrariesOf {
    fn execute(&self, state: &dyn Access) -> Result<Reply, Reply> {
        let catalog = Catalog::load(state);
        let library = |name: &Bytes| match catalog.library_of(name) {
            Some(library) => Reply::Bulk(library.to_bytes()),
            None => Reply::Nil,
        };
        Ok(Reply::Array(self.functions.iter().map(library).collect()))
    }
}

/// Returns the read that fetches the libraries of the functions that a write calls, or `None` if it
/// calls none.
pub fn libraries_of(write: &Write) -> Option<Read> {
    let functions: Vec<Bytes> = calls(write).map(|call| call.function.clone()).collect();
    (!functions.is_empty()).then(|| LibrariesOf { system_key: SystemKey, functions }.into())
}

/// Embeds the reply to [`libraries_of`] in the write's calls.
#[must_use]
pub fn with_libraries(write: &Write, replies: Vec<Reply>) -> Write {
    let mut libraries = replies.into_iter().map(|library| match library {
        Reply::Bulk(library) => library,
        _ => Bytes::new(),
    });
    map_calls(write, |call: &Fcall| Fcall { library: libraries.next(), ..call.clone() })
}

fn calls(write: &Write) -> impl Iterator<Item = &Fcall> {
    let exec = write.data::<ExecScripts>().into_iter().flat_map(|exec| &exec.commands);
    write.data::<Fcall>().into_iter().chain(exec.filter_map(|command| command.data::<Fcall>()))
}

/// Marks a command as one that a cluster client broadcasts to every node. The store has a single
/// copy of its libraries, so it is no error if an earlier copy of the command has already taken
/// effect.
#[must_use]
pub fn mark_broadcast(command: Parsed) -> Parsed {
    if let Some(load) = command.data::<FunctionLoad>() {
        FunctionLoad { is_repeated: true, ..load.clone() }.into()
    } else if let Some(restore) = command.data::<FunctionRestore>() {
        FunctionRestore { is_repeated: true, ..restore.clone() }.into()
    } else if let Some(delete) = command.data::<FunctionDelete>() {
        FunctionDelete { is_repeated: true, ..delete.clone() }.into()
    } else {
        command
    }
}

/// Returns whether a command accesses the function libraries or ACL users, in which case any node
/// accepts it.
pub fn accesses_system_key(command: &Parsed) -> bool {
    let mut first = None;
    command.each_key(&mut |key| _ = first.get_or_insert(key));
    first.is_some_and(|key| SYSTEM_KEYS.contains(&key))
}

impl ReadCommand for RefusedCall {
    fn execute(&self, state: &dyn Access) -> Result<Reply, Reply> {
        match Catalog::load(state).library_of(&self.function) {
            Some(_) => Err(self.refusal.clone()),
            None => Err(error::fixed(NOT_FOUND)),
        }
    }
}
