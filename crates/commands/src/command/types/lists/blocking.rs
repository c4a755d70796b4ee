//! Blocking commands, and the blocking list commands such as BLPOP.
//!
//! A blocked command is not in the log. The request is split into ordinary commands, its *attempts*
//! ([`Blocking`]), one per key. An attempt executes once its key has an element ([`Read::Ready`]),
//! and may find that another client was faster. Inside a transaction or script, the request does
//! not block: it is the ordinary command that the parser of its [`Entry`] returns.
//!
//! # Adding a blocking command
//! Call [`Entry::waits`] on its entry, and implement
//! [`WriteCommand::ready`](crate::command::WriteCommand::ready) for its attempts. A read-only
//! command is executed immediately. If it finds nothing,
//! [`ReadCommand::awaited_from_now`](crate::command::ReadCommand::awaited_from_now) returns the
//! reads to retry.

use bytes::Bytes;
use kontiki_values::Reply;

use super::{End, LMove, PopFirst, counted_keys, end, pop_count};
use crate::Access;
use crate::command::framework::args::Args;
use crate::command::framework::entry::{Begin, Category, Entry, Find, Flag, Group, KeySpec};
use crate::command::framework::error;
use crate::command::numeric::text;
use crate::command::{Parsed, Read};

pub(crate) const COMMANDS: &[&Entry] = &[&BLMOVE, &BLMPOP, &BLPOP, &BRPOP, &BRPOPLPUSH];

/// A request that blocks until one of its keys has data.
#[derive(Clone, Debug, PartialEq)]
pub struct Blocking {
    /// One command per key, with that key first. If several keys have data, the first such command
    /// is executed.
    pub attempts: Vec<Parsed>,
    /// A single command for all keys. It replaces the attempts if one group owns all keys, so that
    /// the reply can contain elements of several keys.
    pub whole: Option<Parsed>,
    /// The timeout in milliseconds, or 0 to block indefinitely. On timeout, the reply is
    /// [`Reply::NilArray`].
    pub timeout_ms: u64,
}

/// A parser of a request's blocking behaviour. It returns `None` if the request does not block,
/// like XREAD without BLOCK.
pub(crate) type BlockingParser = fn(&Args<'_>) -> Result<Option<Blocking>, Reply>;

/// Returns how many blocked clients each attempt could serve now, as a [`Reply::Integer`]. An
/// attempt that would fail yields -1.
pub(crate) fn ready(state: &dyn Access, attempts: &[Parsed]) -> Reply {
    let count = |attempt: &Parsed| {
        let count = match attempt {
            Parsed::Read(read) => read.ready(state),
            Parsed::Write(write) => write.ready(state),
        };
        Reply::Integer(count.map_or(-1, |count| i64::try_from(count).unwrap_or(i64::MAX)))
    };
    Reply::Array(attempts.iter().map(count).collect())
}

/// Starts blocking reads. Returns for each read a one-element array of its reply or, if it found
/// nothing, the set of encoded attempts to retry
/// ([`ReadCommand::awaited_from_now`](crate::command::ReadCommand::awaited_from_now)).
pub(crate) fn begin(state: &dyn Access, reads: &[Parsed]) -> Reply {
    let begin = |read: &Parsed| {
        let Parsed::Read(read) = read else { return Reply::Nil };
        match read.execute(state) {
            Reply::Nil | Reply::NilArray => {
                let bytes = |read: Read| {
                    let mut bytes = Vec::new();
                    read.encode(&mut bytes);
                    Reply::Bulk(bytes.into())
                };
                Reply::Set(read.awaited_from_now(state).into_iter().map(bytes).collect())
            }
            reply => Reply::Array(vec![reply]),
        }
    };
    Reply::Array(reads.iter().map(begin).collect())
}

/// Parses a timeout in seconds, and returns it in milliseconds.
pub(crate) fn timeout(argument: Option<&Bytes>) -> Result<u64, Reply> {
    const NOT_A_TIMEOUT: &str = "ERR timeout is not a float or out of range";
    let seconds = argument.and_then(|argument| text::parse_f64(argument));
    let millis = (seconds.ok_or_else(|| error::fixed(NOT_A_TIMEOUT))? * 1000.0).ceil();
    // Redis also reports an overflowing timeout as negative.
    if millis < 0.0 || millis >= i64::MAX as f64 {
        return Err(error::fixed("ERR timeout is negative"));
    }
    Ok(millis as u64)
}

const BLPOP: Entry = Entry::new("blpop", -3, Group::List, "2.0.0")
    .flags(&[Flag::Write, Flag::Noscript, Flag::Blocking])
    .categories(&[Category::List, Category::Blocking])
    .keys(&[KeySpec::new("RW access delete", 1, -2, 1)])
    .syntax("key... timeout:double")
    .parser(|args| pop(args, End::Left))
    .waits(|args| wait_to_pop(args, End::Left))
    .doc(
        "O(N) in the number of keys",
        "Pops the head of the first non-empty list, blocking while all are empty.",
    );

const BRPOP: Entry = Entry::new("brpop", -3, Group::List, "2.0.0")
    .flags(&[Flag::Write, Flag::Noscript, Flag::Blocking])
    .categories(&[Category::List, Category::Blocking])
    .keys(&[KeySpec::new("RW access delete", 1, -2, 1)])
    .syntax("key... timeout:double")
    .parser(|args| pop(args, End::Right))
    .waits(|args| wait_to_pop(args, End::Right))
    .doc(
        "O(N) in the number of keys",
        "Pops the tail of the first non-empty list, blocking while all are empty.",
    );

fn pop(args: &Args<'_>, end: End) -> Result<Parsed, Reply> {
    timeout(args.last())?;
    let keys = args[1..args.len() - 1].to_vec();
    Ok(PopFirst { keys, end, count: None }.into())
}

fn wait_to_pop(args: &Args<'_>, end: End) -> Result<Option<Blocking>, Reply> {
    let timeout_ms = timeout(args.last())?;
    Ok(Some(of_keys(&args[1..args.len() - 1], end, None, timeout_ms)))
}

fn of_keys(keys: &[Bytes], end: End, count: Option<u64>, timeout_ms: u64) -> Blocking {
    let attempt = |key: &Bytes| PopFirst { keys: vec![key.clone()], end, count }.into();
    let attempts = keys.iter().map(attempt).collect();
    Blocking { attempts, whole: None, timeout_ms }
}

const BLMPOP: Entry = Entry::new("blmpop", -5, Group::List, "7.0.0")
    .flags(&[Flag::Write, Flag::Blocking, Flag::MovableKeys])
    .categories(&[Category::List, Category::Blocking])
    .keys(&[KeySpec {
        flags: "RW access delete",
        begin: Begin::Index(2),
        find: Find::Count { at: 0, first: 1, step: 1 },
    }])
    .syntax("timeout:double numkeys:integer key... (where:LEFT|RIGHT) [COUNT count]")
    .parser(|args| {
        let (keys, end, count, _) = pop_many(args)?;
        Ok(PopFirst { keys, end, count: Some(count) }.into())
    })
    .waits(|args| {
        let (keys, end, count, timeout_ms) = pop_many(args)?;
        Ok(Some(of_keys(&keys, end, Some(count), timeout_ms)))
    })
    .doc("O(N) in the number of keys and of elements answered", "Blocking variant of LMPOP.");

fn pop_many(args: &Args<'_>) -> Result<(Vec<Bytes>, End, u64, u64), Reply> {
    let timeout_ms = timeout(args.get(1))?;
    let (keys, rest) = counted_keys(args, 2)?;
    Ok((keys.to_vec(), end(rest.first())?, pop_count(&rest[1..])?, timeout_ms))
}

const BLMOVE: Entry = Entry::new("blmove", 6, Group::List, "6.2.0")
    .flags(&[Flag::Write, Flag::Denyoom, Flag::Noscript, Flag::Blocking])
    .categories(&[Category::List, Category::Blocking])
    .keys(&[KeySpec::new("RW access delete", 1, 0, 1), KeySpec::new("RW insert", 2, 0, 1)])
    .syntax("source:key destination:key (wherefrom:LEFT|RIGHT) (whereto:LEFT|RIGHT) timeout:double")
    .parser(|args| {
        let command = LMove {
            from: args.at(1),
            to: args.at(2),
            pop: end(args.get(3))?,
            push: end(args.get(4))?,
        };
        timeout(args.last())?;
        Ok(command.into())
    })
    .waits(|args| wait_to_move(args, end(args.get(3))?, end(args.get(4))?))
    .doc("O(1)", "Blocking variant of LMOVE.");

const BRPOPLPUSH: Entry = Entry::new("brpoplpush", 4, Group::List, "2.2.0")
    .flags(&[Flag::Write, Flag::Denyoom, Flag::Noscript, Flag::Blocking])
    .categories(&[Category::List, Category::Blocking])
    .keys(&[KeySpec::new("RW access delete", 1, 0, 1), KeySpec::new("RW insert", 2, 0, 1)])
    .syntax("source:key destination:key timeout:double")
    .parser(|args| {
        timeout(args.last())?;
        let (from, to, pop, push) = (args.at(1), args.at(2), End::Right, End::Left);
        Ok(LMove { from, to, pop, push }.into())
    })
    .waits(|args| wait_to_move(args, End::Right, End::Left))
    .doc("O(1)", "Blocking variant of RPOPLPUSH.");

fn wait_to_move(args: &Args<'_>, pop: End, push: End) -> Result<Option<Blocking>, Reply> {
    let attempts = vec![LMove { from: args.at(1), to: args.at(2), pop, push }.into()];
    Ok(Some(Blocking { attempts, whole: None, timeout_ms: timeout(args.last())? }))
}
