//! Stream reads: XLEN, XRANGE, XREVRANGE and XREAD.

use bytes::Bytes;
use kontiki_values::Reply;
use kontiki_values::collection::stream::{self, Id, Stream};

use super::ids::{After, parse_end, parse_start};
use super::request::ReadArgs;
use crate::Access;
use crate::command::framework::args::{Args, fail, is, parse_integer};
use crate::command::framework::declare::{Cost, FEW, LARGE, ReadCommand, command};
use crate::command::framework::entry::{Begin, Category, Entry, Find, Flag, Group, KeySpec};
use crate::command::framework::error;
use crate::command::framework::reply::{key_name, length};
use crate::command::framework::typed::look_up;
use crate::command::{Blocking, Parsed, Read};

pub(super) const XLEN: Entry = Entry::new("xlen", 2, Group::Stream, "5.0.0")
    .flags(&[Flag::Readonly, Flag::Fast])
    .categories(&[Category::Stream])
    .keys(&[KeySpec::new("RO", 1, 0, 1)])
    .syntax("key")
    .parses_to::<XLen>(|args| Ok(XLen { key: args.at(1) }.into()))
    .doc("O(1)", "Returns the number of entries in a stream.");

command! {
    /// XLEN.
    read 110: XLen [key] { key: Bytes }
}

impl ReadCommand for XLen {
    fn execute(&self, state: &dyn Access) -> Result<Reply, Reply> {
        Ok(length(look_up::<Stream>(state, &self.key)?.map_or(0, |stream| stream.len())))
    }

    fn cost(&self) -> Cost {
        Cost::Lookup
    }
}

pub(super) const XRANGE: Entry = Entry::new("xrange", -4, Group::Stream, "5.0.0")
    .flags(&[Flag::Readonly])
    .categories(&[Category::Stream])
    .keys(&[KeySpec::new("RO access", 1, 0, 1)])
    .syntax("key start end [COUNT count]")
    .parses_to::<XRange>(|args| parse_range(args, false))
    .doc(
        "O(N) in the number of entries answered",
        "Returns the entries in an id range, oldest first.",
    );

pub(super) const XREVRANGE: Entry = Entry::new("xrevrange", -4, Group::Stream, "5.0.0")
    .flags(&[Flag::Readonly])
    .categories(&[Category::Stream])
    .keys(&[KeySpec::new("RO access", 1, 0, 1)])
    .syntax("key end start [COUNT count]")
    .parses_to::<XRange>(|args| parse_range(args, true))
    .doc(
        "O(N) in the number of entries answered",
        "Returns the entries in an id range, newest first.",
    );

command! {
    /// XRANGE, XREVRANGE.
    read 111: XRange [key] {
        key: Bytes,
        first: Id,
        last: Id,
        count: Option<u64>,
        /// Whether the newest entry comes first.
        is_backward: bool,
    }
}

fn parse_range(args: &Args<'_>, is_backward: bool) -> Result<Parsed, Reply> {
    let (start, end) = if is_backward { (3, 2) } else { (2, 3) };
    let (first, last) = (parse_start(&args[start])?, parse_end(&args[end])?);
    let mut count = None;
    let mut rest = args[4..].iter();
    while let Some(option) = rest.next() {
        match rest.next() {
            Some(number) if is(option, "COUNT") => {
                count = Some(u64::try_from(parse_integer(number)?).unwrap_or(0));
            }
            _ => return fail(error::SYNTAX),
        }
    }
    Ok(XRange { key: args.at(1), first, last, count, is_backward }.into())
}

impl ReadCommand for XRange {
    fn execute(&self, state: &dyn Access) -> Result<Reply, Reply> {
        let Some(stream) = look_up::<Stream>(state, &self.key)? else {
            return Ok(Reply::Array(Vec::new()));
        };
        if self.count == Some(0) {
            return Ok(Reply::NilArray);
        }
        let entries = stream.range(self.first, self.last);
        let count = limit(self.count);
        Ok(Reply::Array(if self.is_backward {
            state.meter().collect(entries.rev().take(count).map(entry_reply))?
        } else {
            state.meter().collect(entries.take(count).map(entry_reply))?
        }))
    }

    fn long_from(&self) -> usize {
        if self.count.is_some_and(|count| count <= FEW) { usize::MAX } else { LARGE }
    }

    fn elements(&self, state: &dyn Access) -> u64 {
        let stream = look_up::<Stream>(state, &self.key).ok().flatten();
        stream.map_or(0, |stream| stream.range(self.first, self.last).len() as u64)
    }
}

/// Converts an optional COUNT to a limit.
pub(super) fn limit(count: Option<u64>) -> usize {
    count.and_then(|count| usize::try_from(count).ok()).unwrap_or(usize::MAX)
}

/// Formats an entry for a reply.
pub(super) fn entry_reply(entry: &stream::Entry) -> Reply {
    let words = entry.fields_and_values().map(Reply::Bulk).collect();
    Reply::Array(vec![Reply::Bulk(entry.id.text()), Reply::Array(words)])
}

pub(super) const XREAD: Entry = Entry::new("xread", -4, Group::Stream, "5.0.0")
    .flags(&[Flag::Readonly, Flag::Blocking, Flag::MovableKeys])
    .categories(&[Category::Stream, Category::Blocking])
    .keys(&[KeySpec {
        flags: "RO access",
        begin: Begin::Keyword("STREAMS", 1),
        find: Find::Range { last: -1, step: 1, limit: 2 },
    }])
    .syntax("[COUNT count] [BLOCK milliseconds] (streams:STREAMS key... id...)")
    .parses_to::<XRead>(|args| {
        let ReadArgs { streams, count, .. } = ReadArgs::parse(args, false)?;
        Ok(XRead { streams, count }.into())
    })
    .blocks(|args| {
        let ReadArgs { streams, count, timeout_ms, .. } = ReadArgs::parse(args, false)?;
        let attempt =
            |stream: &(Bytes, After)| XRead { streams: vec![stream.clone()], count }.into();
        let attempts = streams.iter().map(attempt).collect();
        let whole = Some(XRead { streams, count }.into());
        Ok(timeout_ms.map(|timeout_ms| Blocking { attempts, whole, timeout_ms }))
    })
    .doc(
        "O(N) in the number of entries answered",
        "Returns the entries after given ids in one or more streams, optionally blocking.",
    );

command! {
    /// XREAD.
    read 112: XRead [streams] {
        streams: Vec<(Bytes, After)>,
        /// The maximum number of entries per stream.
        count: Option<u64>,
    }
}

impl XRead {}

/// Returns one `XREAD` for the streams of several, or `None` if another command is among them.
pub fn combine_xreads(commands: &[Parsed]) -> Option<Parsed> {
    let reads: Vec<&XRead> = commands.iter().map(Parsed::data).collect::<Option<_>>()?;
    let streams = reads.iter().flat_map(|read| read.streams.iter().cloned()).collect();
    let combined = Parsed::from(XRead { streams, count: reads.first()?.count });
    Some(combined.with_no_touch(commands.iter().any(Parsed::is_no_touch)))
}

impl ReadCommand for XRead {
    fn execute(&self, state: &dyn Access) -> Result<Reply, Reply> {
        let mut results = Vec::new();
        for (key, after) in &self.streams {
            let stream = look_up::<Stream>(state, key)?.unwrap_or_default();
            let entries = stream.after(after.id(&stream)?).take(limit(self.count));
            let entries = state.meter().collect(entries.map(entry_reply))?;
            if !entries.is_empty() {
                results.push((Reply::Bulk(key_name(key)), Reply::Array(entries)));
            }
        }
        Ok(if results.is_empty() { Reply::NilArray } else { Reply::Keyed(results) })
    }

    fn ready(&self, state: &dyn Access) -> Result<u64, Reply> {
        let mut has_new = false;
        for (key, after) in &self.streams {
            let stream = look_up::<Stream>(state, key)?.unwrap_or_default();
            has_new |= stream.after(after.id(&stream)?).len() > 0;
        }
        Ok(if has_new { u64::MAX } else { 0 })
    }

    fn awaited_from_now(&self, state: &dyn Access) -> Vec<Read> {
        let wait = |(key, after): &(Bytes, After)| {
            let stream = look_up::<Stream>(state, key).ok()?.unwrap_or_default();
            let after = match after {
                // If several entries arrive at once, the client still gets only the last.
                After::BeforeLastEntry => After::BeforeLastEntry,
                after => After::Id { id: after.id(&stream).ok()? },
            };
            Some(Self { streams: vec![(key.clone(), after)], count: self.count }.into())
        };
        self.streams.iter().filter_map(wait).collect()
    }

    fn for_key(&self, position: usize) -> Option<Read> {
        Some(Self { streams: vec![self.streams.get(position)?.clone()], count: self.count }.into())
    }
}
