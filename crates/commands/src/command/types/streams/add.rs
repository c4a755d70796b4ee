//! Stream writes: XADD, XTRIM, XDEL and XSETID.

use bytes::Bytes;
use kontiki_types::codec::{fields, tagged};
use kontiki_values::collection::stream::{Id, Keep, Stream};
use kontiki_values::{Kind, Reply};

use super::ids::{parse_id, parse_new_id};
use super::references::RemovalPolicy;
use crate::command::framework::args::{Args, fail, is, parse_integer};
use crate::command::framework::declare::{Keys, WriteCommand, command};
use crate::command::framework::entry::{Category, Entry, Flag, Group, KeySpec};
use crate::command::framework::error;
use crate::command::framework::reply::length;
use crate::command::framework::typed::{get_collection, modify, write_back};
use crate::command::{Parsed, Read};
use crate::{Access, AccessMut, EventClass};

pub(super) const XADD: Entry = Entry::new("xadd", -5, Group::Stream, "5.0.0")
    .flags(&[Flag::Write, Flag::Denyoom, Flag::Fast])
    .categories(&[Category::Stream])
    .keys(&[KeySpec::new("RW update", 1, 0, 1)])
    .tips(&["nondeterministic_output"])
    .syntax(
        "key [NOMKSTREAM] [condition:KEEPREF|DELREF|ACKED] \
         [trim:(strategy:MAXLEN|MINID) [operator:=|~] threshold [LIMIT count]] \
         (id_or_auto:*|id) (field_value:field value)...",
    )
    .parses_to::<XAdd>(parse_add)
    .also::<XAddWithPolicy>()
    .doc("O(1), and O(N) in the number of entries removed", "Appends an entry to a stream.");

command! {
    /// XADD.
    write 110: XAdd [key] {
        key: Bytes,
        id: NewId,
        pairs: Vec<(Bytes, Bytes)>,
        /// The trim to apply after appending.
        trim: Option<Trim>,
        /// NOMKSTREAM: whether to do nothing if the stream does not exist.
        needs_stream: bool,
    }
}

command! {
    /// XADD that trims with DELREF or ACKED.
    write 125: XAddWithPolicy [add] { add: XAdd, policy: RemovalPolicy }
}

fields!(XAdd { key, id, pairs, trim, needs_stream });

impl Keys for XAdd {
    fn each<'a>(&'a self, visit: &mut dyn FnMut(&'a Bytes)) {
        visit(&self.key);
    }
}

/// The id of a new entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NewId {
    /// `*`: the current log time, or the successor of the last id if that is higher.
    Auto,
    /// `<ms>-*`: the given milliseconds, with the next free sequence number.
    Within {
        /// The milliseconds.
        ms: u64,
    },
    /// An explicit id.
    Given {
        /// The id.
        id: Id,
    },
}

tagged!(NewId, "new id", { 0 => Auto {} 1 => Within { ms } 2 => Given { id } });

/// A trimming strategy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Trim {
    /// The entries to retain.
    pub keep: Keep,
    /// For an approximate trim (`~`), which removes only whole blocks: the maximum number of
    /// entries to remove, or 0 for no limit. `None` for an exact trim.
    pub limit: Option<u64>,
}

fields!(Trim { keep, limit });

impl Trim {
    /// Trims a stream, and returns the number of entries removed.
    fn apply(
        self,
        state: &dyn Access,
        stream: &mut Stream,
        policy: RemovalPolicy,
    ) -> Result<usize, Reply> {
        if policy == RemovalPolicy::KeepReferences {
            return Ok(stream.trim(state.rules(), self.keep, self.limit));
        }
        stream.trim_selectively(self.keep, self.limit, |stream, id| {
            policy.release(state.meter(), stream, id)
        })
    }
}

/// The default LIMIT of an approximate trim.
const DEFAULT_TRIM_LIMIT: i64 = 10_000;

/// The options of XADD or XTRIM.
#[derive(Default)]
struct TrimOptions {
    /// Whether the command is XADD.
    is_add: bool,
    keep: Option<Keep>,
    is_approximate: bool,
    limit: Option<i64>,
    policy: Option<RemovalPolicy>,
    needs_stream: bool,
}

impl TrimOptions {
    /// Parses options up to the first argument that is not one, and returns its position.
    fn parse(&mut self, args: &Args<'_>) -> Result<usize, Reply> {
        let mut at = 2;
        while let Some(option) = args.get(at) {
            let has_more = at + 1 < args.len();
            if is(option, "MAXLEN") && has_more {
                let count = parse_integer(self.threshold(args, &mut at)?)?;
                let count = u64::try_from(count)
                    .map_err(|_| error::fixed("ERR The MAXLEN argument must be >= 0."))?;
                self.keep = Some(Keep::Last { count });
            } else if is(option, "MINID") && has_more {
                let id = parse_id(self.threshold(args, &mut at)?, 0)?;
                self.keep = Some(Keep::From { id });
            } else if is(option, "LIMIT") && has_more {
                at += 1;
                let limit = parse_integer(&args[at])?;
                if limit < 0 {
                    return Err(error::fixed("ERR The LIMIT argument must be >= 0."));
                }
                self.limit = Some(limit);
            } else if self.is_add && is(option, "NOMKSTREAM") {
                self.needs_stream = true;
            } else if let (None, Some(policy)) = (self.policy, RemovalPolicy::from_name(option)) {
                self.policy = Some(policy);
            } else {
                break;
            }
            at += 1;
        }
        Ok(at)
    }

    /// Returns the threshold of MAXLEN or MINID, after an optional `~` or `=`. Advances `at` to the
    /// threshold.
    fn threshold<'a>(&mut self, args: &'a Args<'_>, at: &mut usize) -> Result<&'a Bytes, Reply> {
        if self.keep.is_some() {
            return Err(error::fixed(
                "ERR syntax error, MAXLEN and MINID options at the same time are not compatible",
            ));
        }
        *at += 1;
        let word = &args[*at][..];
        let has_operator = (word == b"~" || word == b"=") && *at + 1 < args.len();
        self.is_approximate = has_operator && word == b"~";
        *at += usize::from(has_operator);
        Ok(&args[*at])
    }

    fn trim(&self) -> Result<Option<Trim>, Reply> {
        let message = match (self.keep, self.limit) {
            (None, Some(1..)) => "LIMIT cannot be used without specifying a trimming strategy",
            (None, _) if !self.is_add => "XTRIM must be called with a trimming strategy",
            (_, Some(_)) if !self.is_approximate => {
                "LIMIT cannot be used without the special ~ option"
            }
            _ => {
                let limit = self
                    .is_approximate
                    .then(|| self.limit.unwrap_or(DEFAULT_TRIM_LIMIT).unsigned_abs());
                return Ok(self.keep.map(|keep| Trim { keep, limit }));
            }
        };
        Err(error::concat(&[b"ERR syntax error, ", message.as_bytes()]))
    }
}

fn parse_add(args: &Args<'_>) -> Result<Parsed, Reply> {
    let mut options = TrimOptions { is_add: true, ..TrimOptions::default() };
    let at = options.parse(args)?;
    let id = match args.get(at) {
        None => None,
        Some(word) if word == "*" => Some(NewId::Auto),
        Some(word) => Some(match parse_new_id(word)? {
            Ok(id) => NewId::Given { id },
            Err(ms) => NewId::Within { ms },
        }),
    };
    let trim = options.trim()?;
    let words = args.get(at + 1..).unwrap_or_default();
    let Some(id) = id.filter(|_| !words.is_empty() && words.len().is_multiple_of(2)) else {
        return Err(error::wrong_arity("xadd"));
    };
    if id == (NewId::Given { id: Id::ZERO }) {
        return fail("ERR The ID specified in XADD must be greater than 0-0");
    }
    let pairs =
        words.as_chunks::<2>().0.iter().map(|pair| (pair[0].clone(), pair[1].clone())).collect();
    let add = XAdd { key: args.at(1), id, pairs, trim, needs_stream: options.needs_stream };
    Ok(match trim.and(options.policy).unwrap_or_default() {
        RemovalPolicy::KeepReferences => add.into(),
        policy => XAddWithPolicy { add, policy }.into(),
    })
}

impl WriteCommand for XAdd {
    fn execute(&self, state: &mut dyn AccessMut) -> Result<Reply, Reply> {
        self.append(state, RemovalPolicy::KeepReferences)
    }
}

impl WriteCommand for XAddWithPolicy {
    fn execute(&self, state: &mut dyn AccessMut) -> Result<Reply, Reply> {
        self.add.append(state, self.policy)
    }
}

impl XAdd {
    fn append(&self, state: &mut dyn AccessMut, policy: RemovalPolicy) -> Result<Reply, Reply> {
        let existing = get_collection::<Stream>(state, &self.key)?;
        if existing.is_none() && self.needs_stream {
            return Ok(Reply::Nil);
        }
        let (mut stream, expires) = existing.unwrap_or_default();
        let Some(next) = stream.last.next() else {
            return Err(error::fixed(
                "ERR The stream has exhausted the last possible ID, unable to add more items",
            ));
        };
        let id = match self.id {
            NewId::Given { id } => id,
            NewId::Within { ms } if ms == stream.last.ms() => next,
            NewId::Within { ms } => Id::new(ms, 0),
            // Ids must increase even if log time has not advanced, or the last id was explicit.
            NewId::Auto => next.max(Id::new(state.clock().millis(), 0)),
        };
        let overflowed = matches!(self.id, NewId::Within { ms } if ms != id.ms());
        if id < next || overflowed {
            return Err(error::fixed(
                "ERR The ID specified in XADD is equal or smaller than the target stream top item",
            ));
        }
        let rules = state.rules();
        let append = |stream: &mut Stream| {
            if rules.xadd_releases_ids() {
                stream.release_ids_from(id);
            }
            stream.append(id, &self.pairs);
        };
        let trimmed = match self.trim {
            Some(trim) if policy != RemovalPolicy::KeepReferences => {
                append(&mut stream);
                let trimmed = trim.apply(state, &mut stream, policy)?;
                write_back(state, &self.key, &stream, expires);
                trimmed
            }
            trim => {
                let is_minor = trim.is_none_or(|trim| stream.trims_little(trim.keep));
                modify(state, &self.key, (stream, expires), is_minor, |stream| {
                    append(stream);
                    trim.map_or(0, |trim| stream.trim(rules, trim.keep, trim.limit))
                })?
            }
        };
        state.notify(EventClass::Stream, "xadd", &self.key);
        if trimmed > 0 {
            state.notify(EventClass::Stream, "xtrim", &self.key);
        }
        Ok(Reply::Bulk(id.text()))
    }
}

pub(super) const XTRIM: Entry = Entry::new("xtrim", -4, Group::Stream, "5.0.0")
    .flags(&[Flag::Write])
    .categories(&[Category::Stream])
    .keys(&[KeySpec::new("RW delete", 1, 0, 1)])
    .tips(&["nondeterministic_output"])
    .syntax(
        "key (trim:(strategy:MAXLEN|MINID) [operator:=|~] threshold [LIMIT count]) \
         [condition:KEEPREF|DELREF|ACKED]",
    )
    .parses_to::<XTrim>(parse_trim)
    .also::<XTrimWithPolicy>()
    .doc("O(N) in the number of entries removed", "Trims the oldest entries from a stream.");

command! {
    /// XTRIM.
    write 111: XTrim [key] { key: Bytes, trim: Trim }
}

command! {
    /// XTRIM with DELREF or ACKED.
    write 126 long: XTrimWithPolicy [key] { key: Bytes, trim: Trim, policy: RemovalPolicy }
}

fn parse_trim(args: &Args<'_>) -> Result<Parsed, Reply> {
    let mut options = TrimOptions::default();
    if options.parse(args)? < args.len() {
        return fail(error::SYNTAX);
    }
    match (options.trim()?, options.policy.unwrap_or_default()) {
        (Some(trim), RemovalPolicy::KeepReferences) => Ok(XTrim { key: args.at(1), trim }.into()),
        (Some(trim), policy) => Ok(XTrimWithPolicy { key: args.at(1), trim, policy }.into()),
        (None, _) => fail("ERR syntax error, XTRIM must be called with a trimming strategy"),
    }
}

impl WriteCommand for XTrim {
    fn execute(&self, state: &mut dyn AccessMut) -> Result<Reply, Reply> {
        let policy = RemovalPolicy::KeepReferences;
        XTrimWithPolicy { key: self.key.clone(), trim: self.trim, policy }.execute(state)
    }

    fn only_frees(&self, _: kontiki_types::LogTime) -> bool {
        true
    }
}

impl WriteCommand for XTrimWithPolicy {
    fn execute(&self, state: &mut dyn AccessMut) -> Result<Reply, Reply> {
        let Some((mut stream, expires)) = get_collection::<Stream>(state, &self.key)? else {
            return Ok(Reply::Integer(0));
        };
        let removed = self.trim.apply(state, &mut stream, self.policy)?;
        if removed > 0 {
            write_back(state, &self.key, &stream, expires);
            state.notify(EventClass::Stream, "xtrim", &self.key);
        }
        Ok(length(removed))
    }

    fn only_frees(&self, _: kontiki_types::LogTime) -> bool {
        true
    }
}

pub(super) const XDEL: Entry = Entry::new("xdel", -3, Group::Stream, "5.0.0")
    .flags(&[Flag::Write, Flag::Fast])
    .categories(&[Category::Stream])
    .keys(&[KeySpec::new("RW delete", 1, 0, 1)])
    .syntax("key id...")
    .parses_to::<XDel>(|args| {
        let key = args.at(1);
        Ok(match args[2..].iter().map(|argument| parse_id(argument, 0)).collect() {
            Ok(ids) => XDel { key, ids }.into(),
            Err(live) => {
                let (kind, absent) = (Kind::Stream, Reply::Integer(0));
                Parsed::Read(Read::IfKind { key, kind, live, absent })
            }
        })
    })
    .doc("O(1) for each id", "Deletes stream entries by id.");

command! {
    /// XDEL.
    write 112: XDel [key] { key: Bytes, ids: Vec<Id> }
}

impl WriteCommand for XDel {
    fn execute(&self, state: &mut dyn AccessMut) -> Result<Reply, Reply> {
        let Some((mut stream, expires)) = get_collection::<Stream>(state, &self.key)? else {
            return Ok(Reply::Integer(0));
        };
        let removed = self.ids.iter().filter(|id| stream.delete(**id)).count();
        if removed > 0 {
            write_back(state, &self.key, &stream, expires);
            state.notify(EventClass::Stream, "xdel", &self.key);
        }
        Ok(length(removed))
    }

    fn only_frees(&self, _: kontiki_types::LogTime) -> bool {
        true
    }
}

pub(super) const XSETID: Entry = Entry::new("xsetid", -3, Group::Stream, "5.0.0")
    .flags(&[Flag::Write, Flag::Denyoom, Flag::Fast])
    .categories(&[Category::Stream])
    .keys(&[KeySpec::new("RW update", 1, 0, 1)])
    .syntax("key last-id [ENTRIESADDED entries_added] [MAXDELETEDID max_deleted_entry_id]")
    .parses_to::<XSetId>(parse_set_id)
    .doc("O(1)", "Sets a stream's last id, entries-added count and highest deleted id.");

command! {
    /// XSETID.
    write 113: XSetId [key] {
        key: Bytes,
        last: Id,
        /// ENTRIESADDED: the number of entries ever added.
        added: Option<u64>,
        /// MAXDELETEDID: the highest deleted id.
        deleted: Option<Id>,
    }
}

fn parse_set_id(args: &Args<'_>) -> Result<Parsed, Reply> {
    let last = parse_id(&args[2], 0)?;
    let (mut added, mut deleted) = (None, None);
    let mut rest = args[3..].iter();
    while let Some(option) = rest.next() {
        let value = rest.next().ok_or_else(|| error::fixed(error::SYNTAX))?;
        if is(option, "ENTRIESADDED") {
            let number = u64::try_from(parse_integer(value)?);
            added = Some(number.map_err(|_| error::fixed("ERR entries_added must be positive"))?);
        } else if is(option, "MAXDELETEDID") {
            let id = parse_id(value, 0)?;
            if last < id {
                return fail(
                    "ERR The ID specified in XSETID is smaller than the provided max_deleted_entry_id",
                );
            }
            deleted = Some(id).filter(|id| *id != Id::ZERO);
        } else {
            return fail(error::SYNTAX);
        }
    }
    Ok(XSetId { key: args.at(1), last, added, deleted }.into())
}

impl WriteCommand for XSetId {
    fn execute(&self, state: &mut dyn AccessMut) -> Result<Reply, Reply> {
        let Some((mut stream, expires)) = get_collection::<Stream>(state, &self.key)? else {
            return Err(error::fixed(error::NO_SUCH_KEY));
        };
        // Redis 7.0 lacks this check, and an import must repeat whatever its source has accepted.
        let is_import = state.now() != state.clock();
        let checks_deleted = state.rules().xsetid_checks_deleted() && !is_import;
        let message = if checks_deleted && stream.deleted > self.last {
            "The ID specified in XSETID is smaller than current max_deleted_entry_id"
        } else if stream.last_entry_id() > Some(self.last) {
            "The ID specified in XSETID is smaller than the target stream top item"
        } else if self.added.is_some_and(|added| added < stream.len() as u64) {
            "The entries_added specified in XSETID is smaller than the target stream length"
        } else {
            stream.last = self.last;
            stream.added = self.added.unwrap_or(stream.added);
            stream.deleted = self.deleted.unwrap_or(stream.deleted);
            write_back(state, &self.key, &stream, expires);
            state.notify(EventClass::Stream, "xsetid", &self.key);
            return Ok(Reply::Ok);
        };
        Err(error::concat(&[b"ERR ", message.as_bytes()]))
    }
}
