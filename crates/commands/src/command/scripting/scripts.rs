//! EVAL, EVALSHA and SCRIPT. The group's leader executes scripts in `kontiki-script`, and
//! replicates their effects ([`ScriptEffects`](crate::ScriptEffects)).

use std::collections::BTreeSet;

use bytes::Bytes;
use kontiki_types::Slot;
use kontiki_types::codec::{Field, Reader, tagged};
use kontiki_values::Reply;

use crate::command::framework::args::{Args, fail, is};
use crate::command::framework::declare::{Keys, ReadCommand, Spread, WriteCommand, command};
use crate::command::framework::entry::{Begin, Category, Entry, Find, Flag, Group, KeySpec};
use crate::command::framework::error;
use crate::command::framework::no_touch::command_tag;
use crate::command::numeric::text;
use crate::command::scripting::seed::Seed;
use crate::command::{Parsed, Read, Write};
use crate::{Access, AccessMut, sha1_hex};

pub(crate) const COMMANDS: &[&Entry] = &[&EVAL, &EVAL_RO, &EVALSHA, &EVALSHA_RO, &SCRIPT];

/// Returns the specification of the keys that follow `numkeys`.
pub(crate) const fn numkeys_spec(flags: &'static str) -> KeySpec {
    KeySpec { flags, begin: Begin::Index(2), find: Find::Count { at: 0, first: 1, step: 1 } }
}

pub(crate) const FLAGS: &[Flag] =
    &[Flag::Noscript, Flag::Stale, Flag::SkipMonitor, Flag::NoMandatoryKeys, Flag::MovableKeys];

pub(crate) const FLAGS_RO: &[Flag] = &[
    Flag::Readonly,
    Flag::Noscript,
    Flag::Stale,
    Flag::SkipMonitor,
    Flag::NoMandatoryKeys,
    Flag::MovableKeys,
];

/// The differences from Redis that the four EVAL commands share.
const DIFFERS: &str = "A script is aborted with an error after 5 seconds.";

/// The prefix of the internal error for scripts that need keys or scripts from other groups. An
/// encoded [`Missing`] follows. Nothing was written. The gateway intercepts the error and reruns the
/// scripts, so clients never see it.
const MISSING_PREFIX: &[u8] = b"ELSEWHERE ";

/// The error of releases before 0.5.0 for a pipelined script that accesses an undeclared key of another
/// group.
pub const CROSS_SLOT: &str = "ERR a script that others follow in a pipeline has asked for a key of another group that it \
     did not declare; nothing was written";

const EVAL: Entry = Entry::new("eval", -3, Group::Scripting, "2.6.0")
    .flags(FLAGS)
    .categories(&[Category::Scripting])
    .keys(&[numkeys_spec("RW access update")])
    .syntax("script numkeys [key...] [arg...]")
    .parses_to::<Eval>(|args| parse_eval(args, Source::Text(args.at(1)), false))
    .also::<ExecScripts>()
    .doc("as the script", "Runs a Lua script.")
    .differs(DIFFERS);

const EVAL_RO: Entry = Entry::new("eval_ro", -3, Group::Scripting, "7.0.0")
    .flags(FLAGS_RO)
    .categories(&[Category::Scripting])
    .keys(&[numkeys_spec("RO access")])
    .syntax("script numkeys [key...] [arg...]")
    .parses_to::<Eval>(|args| parse_eval(args, Source::Text(args.at(1)), true))
    .also::<KeepScript>()
    .doc("as the script", "Runs a read-only Lua script.")
    .differs(DIFFERS);

const EVALSHA: Entry = Entry::new("evalsha", -3, Group::Scripting, "2.6.0")
    .flags(FLAGS)
    .categories(&[Category::Scripting])
    .keys(&[numkeys_spec("RW access update")])
    .syntax("sha1 numkeys [key...] [arg...]")
    .parses_to::<Eval>(|args| parse_eval(args, parse_sha1(&args[1])?, false))
    .also::<ScriptText>()
    .doc("as the script", "Runs a cached Lua script by its SHA-1.")
    .differs(DIFFERS);

const EVALSHA_RO: Entry = Entry::new("evalsha_ro", -3, Group::Scripting, "7.0.0")
    .flags(FLAGS_RO)
    .categories(&[Category::Scripting])
    .keys(&[numkeys_spec("RO access")])
    .syntax("sha1 numkeys [key...] [arg...]")
    .parses_to::<Eval>(|args| parse_eval(args, parse_sha1(&args[1])?, true))
    .doc("as the script", "Runs a cached, read-only Lua script by its SHA-1.")
    .differs(DIFFERS);

const SCRIPT: Entry = Entry::new("script", -2, Group::Scripting, "2.6.0")
    .doc("as the subcommand", "Manages the script cache and running scripts.")
    .subcommands(&[
        Entry::new("script|debug", 3, Group::Scripting, "3.2.0")
            .flags(&[Flag::Noscript])
            .categories(&[Category::Scripting])
            .syntax("(mode:YES|SYNC|NO)")
            .parser(parse_debug)
            .doc("O(1)", "Disables script debugging.")
            .differs("There is no debugger, so `YES` and `SYNC` are rejected."),
        Entry::new("script|exists", -3, Group::Scripting, "2.6.0")
            .flags(&[Flag::Noscript])
            .categories(&[Category::Scripting])
            .tips(&["request_policy:all_shards", "response_policy:agg_logical_and"])
            .syntax("sha1...")
            .parses_to::<ScriptExists>(|args| {
                let lower = |sum: Bytes| Bytes::from(sum.to_ascii_lowercase());
                Ok(ScriptExists { sums: args.from(2).into_iter().map(lower).collect() }.into())
            })
            .doc("O(N) in the number of sums", "Checks which scripts are in the script cache."),
        Entry::new("script|flush", -2, Group::Scripting, "2.6.0")
            .flags(&[Flag::Noscript])
            .categories(&[Category::Scripting])
            .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
            .syntax("[async:ASYNC|SYNC]")
            .parses_to::<ScriptFlush>(|args| match args.get(2) {
                _ if args.len() > 3 => fail(ONLY_SYNC_OR_ASYNC),
                Some(word) if !is(word, "SYNC") && !is(word, "ASYNC") => fail(ONLY_SYNC_OR_ASYNC),
                _ => Ok(ScriptFlush {}.into()),
            })
            .doc("O(N) in the number of scripts", "Empties the script cache."),
        Entry::new("script|help", 2, Group::Scripting, "5.0.0")
            .flags(&[Flag::Loading, Flag::Stale])
            .categories(&[Category::Scripting])
            .doc("O(1)", "Lists the subcommands of SCRIPT."),
        Entry::new("script|kill", 2, Group::Scripting, "2.6.0")
            .flags(&[Flag::Noscript, Flag::AllowBusy])
            .categories(&[Category::Scripting])
            .tips(&["request_policy:all_shards", "response_policy:one_succeeded"])
            .parses_to::<ScriptKill>(|_| Ok(ScriptKill {}.into()))
            .doc("O(1)", "Kills long-running scripts.")
            .differs(
                "A script can be killed even after it has written. None of its writes then take \
                 effect.",
            ),
        Entry::new("script|load", 3, Group::Scripting, "2.6.0")
            .flags(&[Flag::Noscript, Flag::Stale])
            .categories(&[Category::Scripting])
            .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
            .syntax("script")
            .parses_to::<ScriptLoad>(|args| Ok(ScriptLoad { text: args.at(2) }.into()))
            .doc(
                "O(N) in the length of the script",
                "Adds a script to the script cache and returns its SHA-1.",
            ),
    ]);

const ONLY_SYNC_OR_ASYNC: &str = "ERR SCRIPT FLUSH only support SYNC|ASYNC option";

command! {
    /// EVAL, EVALSHA and their read-only variants. Executed only by a
    /// [`Speculation`](crate::Speculation).
    write 146: Eval [keys] {
        source: Source,
        keys: Vec<Bytes>,
        args: Vec<Bytes>,
        seed: Seed,
        only_reads: bool,
        /// The client's selected database, which the keys refer to.
        database: u8,
        /// The encoded ACL user, or `None` for full permissions. See
        /// [`attach_user`](crate::command::users::attach_user).
        user: Option<Bytes>,
    }
}

command! {
    /// An EXEC whose commands include scripts. Executed only by a
    /// [`Speculation`](crate::Speculation).
    write 141: ExecScripts [watched, commands] { watched: Vec<(Bytes, u64)>, commands: Vec<Parsed> }
}

command! {
    /// SCRIPT LOAD. Executed only by a [`Speculation`](crate::Speculation), since it compiles the
    /// script.
    write 142: ScriptLoad [] { text: Bytes }
}

command! {
    /// SCRIPT KILL. Executed only by a [`Speculation`](crate::Speculation).
    write 143: ScriptKill [] {}
}

command! {
    /// The replicated effect of caching a script, on SCRIPT LOAD or its first EVAL.
    write 144: KeepScript [] { text: Bytes, is_loaded: bool }
}

command! {
    /// SCRIPT FLUSH.
    write 145: ScriptFlush [] {}
}

command! {
    /// SCRIPT EXISTS.
    read 140: ScriptExists [] { sums: Vec<Bytes> }
}

command! {
    /// An internal read that fetches a cached script's source for a group that lacks it. Replies
    /// nil if it is not cached here either.
    read 141: ScriptText [] { sum: Bytes }
}

/// Returns whether an encoded write must be executed by a [`Speculation`](crate::Speculation).
pub(crate) fn needs_speculation(encoded: &[u8]) -> bool {
    command_tag(encoded).is_some_and(is_speculative_tag)
}

#[inline]
fn is_speculative_tag(tag: u8) -> bool {
    matches!(tag, 141..=143 | 146 | 161..=164 | 168 | 169)
}

/// Returns the slot to route a keyless script to, derived from its SHA-1. Returns `None` if the
/// script declares keys.
pub fn keyless_slot(script: &Eval) -> Option<Slot> {
    if !script.keys.is_empty() {
        return None;
    }
    Some(match &script.source {
        Source::Text(text) => Slot::of(sha1_hex(text).as_bytes()),
        Source::Known(sha1) => Slot::of(sha1),
    })
}

/// Returns the read that fetches the source of a script called by SHA-1, or `None` for any other
/// write.
pub fn text_of(write: &Write) -> Option<Read> {
    match &write.data::<Eval>()?.source {
        Source::Known(sum) => Some(ScriptText { sum: sum.clone() }.into()),
        Source::Text(_) => None,
    }
}

/// Inlines `text` into each of the write's calls to the script with this SHA-1.
#[must_use]
pub fn with_text(write: &Write, sha1: &Bytes, text: &Bytes) -> Write {
    map_calls(write, |script: &Eval| match &script.source {
        Source::Known(cached) if cached == sha1 => {
            Eval { source: Source::Text(text.clone()), ..script.clone() }
        }
        _ => script.clone(),
    })
}

/// Returns the write with each command of type `C` mapped through `map`.
pub(crate) fn map_calls<C>(write: &Write, mut map: impl FnMut(&C) -> C) -> Write
where
    C: Into<Parsed> + Into<Write> + 'static,
{
    if let Some(call) = write.data::<C>() {
        return Write::with_no_touch(map(call).into(), write.is_no_touch());
    }
    let Some(ExecScripts { watched, commands }) = write.data() else { return write.clone() };
    let commands = commands.iter().map(|command| match command.data::<C>() {
        Some(call) => Parsed::with_no_touch(map(call).into(), command.is_no_touch()),
        None => command.clone(),
    });
    ExecScripts { watched: watched.clone(), commands: commands.collect() }.into()
}

/// The substitute for a script that no group has cached. It fails with NOSCRIPT, while the
/// transaction's other commands still take effect.
pub const UNKNOWN: &str =
    "return redis.error_reply('NOSCRIPT No matching script. Please use EVAL.')";

/// The keys and scripts that a speculative execution found missing.
#[derive(Debug, Default)]
pub struct Missing {
    /// Keys owned by other groups.
    pub keys: BTreeSet<Bytes>,
    /// SHA-1s of scripts that other groups may have cached.
    pub scripts: BTreeSet<Bytes>,
}

impl Missing {
    /// Encodes `self` as an internal error reply.
    pub fn reply(self) -> Reply {
        let mut line = MISSING_PREFIX.to_vec();
        for names in [self.keys, self.scripts] {
            Vec::from_iter(names).put(&mut line);
        }
        Reply::Error(line.into())
    }

    /// Decodes [`Missing::reply`]. Returns `None` for any other reply.
    pub fn read(reply: &Reply) -> Option<Self> {
        let Reply::Error(line) = reply else { return None };
        let line = line.starts_with(MISSING_PREFIX).then(|| line.slice(MISSING_PREFIX.len()..))?;
        let mut reader = Reader::new(&line);
        let mut names = || Vec::take(&mut reader).ok().map(BTreeSet::from_iter);
        Some(Self { keys: names()?, scripts: names()? })
    }
}

/// Returns whether a write must be executed by a [`Speculation`](crate::Speculation).
#[inline]
pub fn needs_leader(write: &Write) -> bool {
    matches!(write, Write::Data(command) if is_speculative_tag(command.tag()))
}

/// Builds the write for an EXEC, which is an `ExecScripts` if any command needs speculative
/// execution.
pub fn exec(watched: Vec<(Bytes, u64)>, commands: Vec<Parsed>) -> Write {
    let needs_speculation =
        |command: &Parsed| matches!(command, Parsed::Write(write) if needs_leader(write));
    match commands.iter().any(needs_speculation) {
        true => ExecScripts { watched, commands }.into(),
        false => Write::Exec { watched, commands },
    }
}

/// A script's source, or a reference to it.
#[derive(Clone, Debug, PartialEq)]
pub enum Source {
    /// The inline source text.
    Text(Bytes),
    /// The SHA-1 of a cached script, in lower-case hexadecimal.
    Known(Bytes),
}

tagged!(Source, "script source", { 0 => Text { 0: text } 1 => Known { 0: sum } });

/// The error for a script that is not cached.
pub const NO_SCRIPT: &str = "NOSCRIPT No matching script. Please use EVAL.";

fn parse_sha1(sha1: &Bytes) -> Result<Source, Reply> {
    match sha1.len() {
        40 => Ok(Source::Known(sha1.to_ascii_lowercase().into())),
        _ => Err(error::fixed(NO_SCRIPT)),
    }
}

fn parse_eval(args: &Args<'_>, source: Source, only_reads: bool) -> Result<Parsed, Reply> {
    let keys = text::parse_i64(&args[2]).ok_or_else(|| error::fixed(error::NOT_AN_INTEGER))?;
    if keys > args.len() as i64 - 3 {
        return fail("ERR Number of keys can't be greater than number of args");
    }
    let Ok(keys) = usize::try_from(keys) else {
        return fail("ERR Number of keys can't be negative");
    };
    let seed = Seed(Some(args.random()));
    let (keys, args) = (args[3..3 + keys].to_vec(), args[3 + keys..].to_vec());
    Ok(Eval { source, keys, args, seed, only_reads, database: 0, user: None }.into())
}

fn parse_debug(args: &Args<'_>) -> Result<Parsed, Reply> {
    match &args[2] {
        mode if is(mode, "NO") => Ok(Parsed::Read(Read::Answer(Reply::Ok))),
        mode if is(mode, "YES") || is(mode, "SYNC") => {
            fail("ERR there is no debugger of scripts here")
        }
        _ => fail("ERR Use SCRIPT DEBUG YES/SYNC/NO"),
    }
}

/// Returns the error for a script that reaches the apply path. Replicas never run scripts there.
pub fn not_speculated_error() -> Result<Reply, Reply> {
    Err(error::fixed("ERR a script was not run by the leader of its group"))
}

impl WriteCommand for Eval {
    fn execute(&self, _: &mut dyn AccessMut) -> Result<Reply, Reply> {
        not_speculated_error()
    }
}

impl WriteCommand for ExecScripts {
    fn execute(&self, _: &mut dyn AccessMut) -> Result<Reply, Reply> {
        not_speculated_error()
    }
}

impl WriteCommand for ScriptLoad {
    fn spread(&self) -> Spread {
        Spread::EachGroup
    }

    fn execute(&self, _: &mut dyn AccessMut) -> Result<Reply, Reply> {
        not_speculated_error()
    }
}

impl WriteCommand for ScriptKill {
    fn spread(&self) -> Spread {
        Spread::EachGroup
    }

    fn execute(&self, _: &mut dyn AccessMut) -> Result<Reply, Reply> {
        not_speculated_error()
    }
}

/// The limit on the scripts that `SCRIPT LOAD` adds to a group's cache.
pub const LOADED_BYTES_MAX: u64 = 64 << 20;

impl WriteCommand for KeepScript {
    fn execute(&self, state: &mut dyn AccessMut) -> Result<Reply, Reply> {
        state.keep_script(&self.text, self.is_loaded);
        Ok(Reply::Bulk(sha1_hex(&self.text).into()))
    }
}

impl WriteCommand for ScriptFlush {
    fn spread(&self) -> Spread {
        Spread::EachGroup
    }

    fn execute(&self, state: &mut dyn AccessMut) -> Result<Reply, Reply> {
        state.forget_scripts();
        Ok(Reply::Ok)
    }
}

impl ReadCommand for ScriptExists {
    fn spread(&self) -> Spread {
        Spread::EachGroup
    }

    fn execute(&self, state: &dyn Access) -> Result<Reply, Reply> {
        let is_known = |sum: &Bytes| Reply::Integer(i64::from(state.script(sum).is_some()));
        Ok(Reply::Array(self.sums.iter().map(is_known).collect()))
    }
}

impl ReadCommand for ScriptText {
    fn execute(&self, state: &dyn Access) -> Result<Reply, Reply> {
        Ok(state.script(&self.sum).map_or(Reply::Nil, Reply::Bulk))
    }
}

impl Keys for Vec<Parsed> {
    fn each<'a>(&'a self, visit: &mut dyn FnMut(&'a Bytes)) {
        self.iter().for_each(|command| command.each_key(visit));
    }
}
