//! String commands.

use bytes::Bytes;
use kontiki_types::LogTime;
use kontiki_types::codec::tagged;
use kontiki_values::Reply;

use super::compare::Comparison;
use crate::command::framework::args::{Args, fail, is};
use crate::command::framework::declare::{
    Cost, Gather, ReadCommand, Spread, WriteCommand, command,
};
use crate::command::framework::entry::{Begin, Category, Entry, Find, Flag, Group, KeySpec};
use crate::command::framework::error;
use crate::command::framework::reply::length;
use crate::command::framework::typed::{get_string, if_string, look_up_string, partial_string};
use crate::command::generic::deadline::{
    Expiry, ExpiryOption, ExpiryOptions, ResolvedExpiry, parse_deadline,
};
use crate::command::generic::expiry::apply_deadline;
use crate::command::{Parsed, grown_bytes_max};
use crate::{Access, AccessMut, EventClass, Lookup};

pub(crate) const COMMANDS: &[&Entry] = &[
    &APPEND, &GET, &GETDEL, &GETEX, &GETRANGE, &GETSET, &MGET, &MSET, &MSETEX, &MSETNX, &PSETEX,
    &SET, &SETEX, &SETNX, &SETRANGE, &STRLEN, &SUBSTR,
];

const APPEND: Entry = Entry::new("append", 3, Group::String, "2.0.0")
    .flags(&[Flag::Write, Flag::Denyoom, Flag::Fast])
    .categories(&[Category::String])
    .keys(&[KeySpec::new("RW insert", 1, 0, 1)])
    .syntax("key value")
    .parses_to::<Append>(|args| Ok(Append { key: args.at(1), value: args.at(2) }.into()))
    .doc("O(N) in the length of the value", "Appends to a string.")
    .differs("Strings grow to at most 32 MiB.");

command! {
    /// APPEND.
    write 7: Append [key] { key: Bytes, value: Bytes }
}

impl WriteCommand for Append {
    fn execute(&self, state: &mut dyn AccessMut) -> Result<Reply, Reply> {
        let Self { key, value } = self;
        let (mut string, expires) = partial_string(state, key, Lookup::UNCOUNTED)?;
        let total = string.len() + value.len();
        if total > grown_bytes_max(state.rules())
            && (!string.is_empty() || state.get(key).is_some())
        {
            return Err(error::fixed(error::TOO_LONG));
        }
        string.write(string.len(), value);
        state.put_patched(key, string, expires);
        state.notify(EventClass::String, "append", key);
        Ok(length(total))
    }
}

const GET: Entry = Entry::new("get", 2, Group::String, "1.0.0")
    .flags(&[Flag::Readonly, Flag::Fast])
    .categories(&[Category::String])
    .keys(&[KeySpec::new("RO access", 1, 0, 1)])
    .syntax("key")
    .parses_to::<Get>(|args| Ok(Get { key: args.at(1) }.into()))
    .doc("O(1)", "Returns the string at a key.");

command! {
    /// GET.
    read 3: Get [key] { key: Bytes }
}

impl ReadCommand for Get {
    fn execute(&self, state: &dyn Access) -> Result<Reply, Reply> {
        string_reply(state, &self.key)
    }

    fn cost(&self) -> Cost {
        Cost::Lookup
    }
}

const GETDEL: Entry = Entry::new("getdel", 2, Group::String, "6.2.0")
    .flags(&[Flag::Write, Flag::Fast])
    .categories(&[Category::String])
    .keys(&[KeySpec::new("RW access delete", 1, 0, 1)])
    .syntax("key")
    .parses_to::<GetDel>(|args| Ok(GetDel { key: args.at(1) }.into()))
    .doc("O(1)", "Returns the string at a key and deletes the key.");

command! {
    /// GETDEL.
    write 4: GetDel [key] { key: Bytes }
}

impl WriteCommand for GetDel {
    fn execute(&self, state: &mut dyn AccessMut) -> Result<Reply, Reply> {
        let reply = string_reply(state, &self.key)?;
        state.delete(&self.key);
        Ok(reply)
    }

    fn only_frees(&self, _: LogTime) -> bool {
        true
    }
}

const GETEX: Entry = Entry::new("getex", -2, Group::String, "6.2.0")
    .flags(&[Flag::Write, Flag::Fast])
    .categories(&[Category::String])
    .keys(&[KeySpec::new("RW access update", 1, 0, 1)])
    .syntax("key [expiration:EX seconds|PX milliseconds|EXAT unix-time-seconds|PXAT unix-time-milliseconds|PERSIST]")
    .parses_to::<GetEx>(parse_getex)
    .doc("O(1)", "Returns the string at a key and changes its TTL.");

command! {
    /// GETEX with an option; without one it is a [`Get`].
    write 3: GetEx [key] {
        key: Bytes,
        /// The new expiry; [`Expiry::Clear`] for PERSIST.
        expiry: Expiry,
    }
}

impl WriteCommand for GetEx {
    fn execute(&self, state: &mut dyn AccessMut) -> Result<Reply, Reply> {
        let Self { key, expiry } = self;
        let Some(record) = look_up_string(state, key)? else { return Ok(Reply::Nil) };
        match expiry {
            Expiry::Keep => {}
            Expiry::Clear => {
                if record.expires.is_some() {
                    state.set_expiry(key, None);
                    state.notify(EventClass::Generic, "persist", key);
                }
            }
            Expiry::Until(deadline) => apply_deadline(state, key, *deadline),
        }
        Ok(Reply::Bulk(record.value))
    }

    fn only_frees(&self, now: LogTime) -> bool {
        matches!(self.expiry, Expiry::Until(deadline) if deadline.has_passed(now))
    }
}

fn parse_getex(args: &Args<'_>) -> Result<Parsed, Reply> {
    let mut options = ExpiryOptions::default();
    let mut rest = args[2..].iter();
    while let Some(argument) = rest.next() {
        match ExpiryOption::from_name(argument) {
            None | Some(ExpiryOption::Keep) => return fail(error::SYNTAX),
            Some(option) => options.take(option, &mut rest)?,
        }
    }
    let key = args.at(1);
    if options.is_empty() {
        return Ok(Get { key }.into());
    }
    Ok(match options.expiry("getex") {
        Ok(expiry) => GetEx { key, expiry }.into(),
        Err(error) => if_string(key, error, Reply::Nil),
    })
}

const GETRANGE: Entry = Entry::new("getrange", 4, Group::String, "2.4.0")
    .flags(&[Flag::Readonly])
    .categories(&[Category::String])
    .keys(&[KeySpec::new("RO access", 1, 0, 1)])
    .syntax("key start end")
    .parses_to::<GetRange>(parse_getrange)
    .doc("O(N) in the length of the answer", "Returns a byte range of a string.");

command! {
    /// GETRANGE, SUBSTR. The range is inclusive, and negative indexes count from the end.
    read 6: GetRange [key] { key: Bytes, start: i64, end: i64 }
}

impl ReadCommand for GetRange {
    fn execute(&self, state: &dyn Access) -> Result<Reply, Reply> {
        let Self { key, start, end } = self;
        let (value, _) = partial_string(state, key, Lookup::READ)?;
        Ok(match clamp(*start, *end, value.len()) {
            // An inverted negative range is empty, even if clamping to a short string would make it
            // valid.
            Some(_) if *start < 0 && *end < 0 && start > end => Reply::Bulk(Bytes::new()),
            Some((start, end)) => Reply::Bulk(value.slice(start..end + 1)),
            None => Reply::Bulk(Bytes::new()),
        })
    }

    fn cost(&self) -> Cost {
        Cost::Lookup
    }
}

fn parse_getrange(args: &Args<'_>) -> Result<Parsed, Reply> {
    Ok(GetRange { key: args.at(1), start: args.integer(2)?, end: args.integer(3)? }.into())
}

const GETSET: Entry = Entry::new("getset", 3, Group::String, "1.0.0")
    .flags(&[Flag::Write, Flag::Denyoom, Flag::Fast])
    .categories(&[Category::String])
    .keys(&[KeySpec::new("RW access update", 1, 0, 1)])
    .syntax("key value")
    .parses_to::<Set>(|args| Ok(Set { get: true, ..Set::new(args.at(1), args.at(2)) }.into()))
    .doc("O(1)", "Sets a string and returns its previous value.");

const MGET: Entry = Entry::new("mget", -2, Group::String, "1.0.0")
    .flags(&[Flag::Readonly, Flag::Fast])
    .categories(&[Category::String])
    .keys(&[KeySpec::new("RO access", 1, -1, 1)])
    .tips(&["request_policy:multi_shard"])
    .syntax("key...")
    .parses_to::<MGet>(|args| Ok(MGet { keys: args.from(1) }.into()))
    .doc("O(N) in the number of keys", "Returns the strings at several keys.");

command! {
    /// MGET.
    read 4: MGet [keys] { keys: Vec<Bytes> }
}

impl ReadCommand for MGet {
    fn execute(&self, state: &dyn Access) -> Result<Reply, Reply> {
        // MGET returns nil for a value of another type.
        let value = |key: &Bytes| string_reply(state, key).unwrap_or(Reply::Nil);
        Ok(Reply::Array(state.meter().collect(self.keys.iter().map(value))?))
    }

    fn cost(&self) -> Cost {
        Cost::for_lookups(self.keys.len())
    }

    fn spread(&self) -> Spread {
        Spread::BySlot { part: |keys| MGet { keys }.into(), gather: Gather::Values }
    }
}

const MSET: Entry = Entry::new("mset", -3, Group::String, "1.0.1")
    .flags(&[Flag::Write, Flag::Denyoom])
    .categories(&[Category::String])
    .keys(&[KeySpec::new("OW update", 1, -1, 2)])
    .tips(&["request_policy:multi_shard", "response_policy:all_succeeded"])
    .syntax("(key_value:key value)...")
    .parses_to::<MSet>(|args| Ok(MSet { pairs: parse_pairs(args, "mset")? }.into()))
    .doc("O(N) in the number of keys", "Sets several strings atomically.");

command! {
    /// MSET: a later pair overrides an earlier one.
    write 5: MSet [pairs] { pairs: Vec<(Bytes, Bytes)> }
}

impl WriteCommand for MSet {
    fn is_blind(&self) -> bool {
        true
    }

    fn execute(&self, state: &mut dyn AccessMut) -> Result<Reply, Reply> {
        put_all(state, &self.pairs);
        Ok(Reply::Ok)
    }

    fn reads(&self, _: &Bytes) -> bool {
        false
    }
}

const MSETEX: Entry = Entry::new("msetex", -4, Group::String, "8.4.0")
    .flags(&[Flag::Write, Flag::Denyoom, Flag::MovableKeys])
    .categories(&[Category::String])
    .keys(&[KeySpec {
        flags: "OW update",
        begin: Begin::Index(1),
        find: Find::Count { at: 0, first: 1, step: 2 },
    }])
    .tips(&["request_policy:multi_shard", "response_policy:all_succeeded"])
    .syntax(
        "numkeys (key_value:key value)... [condition:NX|XX] \
         [expiration:EX seconds|PX milliseconds|EXAT unix-time-seconds|\
         PXAT unix-time-milliseconds|KEEPTTL]",
    )
    .parses_to::<MSetEx>(parse_msetex)
    .doc(
        "O(N) in the number of keys",
        "Sets several strings atomically, optionally with a condition or a TTL.",
    );

command! {
    /// MSETEX: sets all keys if the condition holds for each of them, otherwise none.
    write 123: MSetEx [pairs] {
        pairs: Vec<(Bytes, Bytes)>,
        condition: Condition,
        expiry: Expiry,
    }
}

impl WriteCommand for MSetEx {
    fn execute(&self, state: &mut dyn AccessMut) -> Result<Reply, Reply> {
        let mut exists =
            self.pairs.iter().map(|(key, _)| state.get_partial(key, Lookup::UNCOUNTED).is_some());
        let applies = match self.condition {
            Condition::Always => true,
            Condition::IfAbsent => !exists.any(|exists| exists),
            Condition::IfPresent => exists.all(|exists| exists),
        };
        if applies {
            for (key, value) in &self.pairs {
                Set { expiry: self.expiry, ..Set::new(key.clone(), value.clone()) }
                    .execute(state)?;
            }
        }
        Ok(Reply::Integer(applies.into()))
    }

    fn reads(&self, _: &Bytes) -> bool {
        false
    }
}

fn parse_msetex(args: &Args<'_>) -> Result<Parsed, Reply> {
    let count = args.integer(1).ok().filter(|count| (1..=i64::from(i32::MAX)).contains(count));
    let Some(count) = count else { return fail("ERR invalid numkeys value") };
    let Some((words, rest)) = args[2..].split_at_checked(count as usize * 2) else {
        return fail("ERR wrong number of key-value pairs");
    };
    let SetOptions { condition, comparison: None, get: false, expiry } = SetOptions::parse(rest)?
    else {
        return fail(error::SYNTAX);
    };
    let pairs =
        words.as_chunks::<2>().0.iter().map(|pair| (pair[0].clone(), pair[1].clone())).collect();
    Ok(MSetEx { pairs, condition, expiry: expiry.expiry("msetex")? }.into())
}

const MSETNX: Entry = Entry::new("msetnx", -3, Group::String, "1.0.1")
    .flags(&[Flag::Write, Flag::Denyoom])
    .categories(&[Category::String])
    .keys(&[KeySpec::new("OW insert", 1, -1, 2)])
    .syntax("(key_value:key value)...")
    .parses_to::<MSetNx>(|args| Ok(MSetNx { pairs: parse_pairs(args, "msetnx")? }.into()))
    .doc("O(N) in the number of keys", "Sets several strings if none of the keys exists.");

command! {
    /// MSETNX: all or nothing.
    write 6: MSetNx [pairs] { pairs: Vec<(Bytes, Bytes)> }
}

impl WriteCommand for MSetNx {
    fn execute(&self, state: &mut dyn AccessMut) -> Result<Reply, Reply> {
        if self.pairs.iter().any(|(key, _)| state.get(key).is_some()) {
            return Ok(Reply::Integer(0));
        }
        put_all(state, &self.pairs);
        Ok(Reply::Integer(1))
    }

    fn reads(&self, _: &Bytes) -> bool {
        false
    }
}

fn parse_pairs(args: &Args<'_>, command: &str) -> Result<Vec<(Bytes, Bytes)>, Reply> {
    if args.len().is_multiple_of(2) {
        return Err(error::wrong_arity(command));
    }
    Ok(args[1..].as_chunks::<2>().0.iter().map(|pair| (pair[0].clone(), pair[1].clone())).collect())
}

fn put_all(state: &mut dyn AccessMut, pairs: &[(Bytes, Bytes)]) {
    for (key, value) in pairs {
        state.put(key, value.clone(), None);
        state.notify(EventClass::String, "set", key);
    }
}

const PSETEX: Entry = Entry::new("psetex", 4, Group::String, "2.6.0")
    .flags(&[Flag::Write, Flag::Denyoom])
    .categories(&[Category::String])
    .keys(&[KeySpec::new("OW update", 1, 0, 1)])
    .syntax("key milliseconds value")
    .parses_to::<Set>(|args| parse_setex(args, false, "psetex"))
    .doc("O(1)", "Sets a string with a TTL in milliseconds.");

const SET: Entry = Entry::new("set", -3, Group::String, "1.0.0")
    .flags(&[Flag::Write, Flag::Denyoom])
    .categories(&[Category::String])
    .keys(&[KeySpec::new("RW access update variable_flags", 1, 0, 1)])
    .syntax("key value [condition:NX|XX|IFEQ value|IFNE value|IFDEQ digest|IFDNE digest] [GET] [expiration:EX seconds|PX milliseconds|EXAT unix-time-seconds|PXAT unix-time-milliseconds|KEEPTTL]")
    .parses_to::<Set>(parse_set)
    .also::<CompareAndSet>()
    .doc("O(1)", "Sets a key to a string, optionally with a condition or a TTL.");

command! {
    /// SET, SETEX, PSETEX, GETSET.
    write 1: Set [key] {
        key: Bytes,
        value: Bytes,
        condition: Condition,
        /// GET: whether to reply with the previous value instead of OK.
        get: bool,
        expiry: Expiry,
    }
}

/// The condition under which SET applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    /// Always.
    Always,
    /// NX: if the key is absent.
    IfAbsent,
    /// XX: if the key exists.
    IfPresent,
}

tagged!(Condition, "condition", { 0 => Always {} 1 => IfAbsent {} 2 => IfPresent {} });

impl Set {
    /// Creates a SET without options.
    pub fn new(key: Bytes, value: Bytes) -> Self {
        Self { key, value, condition: Condition::Always, get: false, expiry: Expiry::Clear }
    }
}

impl WriteCommand for Set {
    fn execute(&self, state: &mut dyn AccessMut) -> Result<Reply, Reply> {
        let Self { key, value, condition, get, expiry } = self;
        // A plain SET is a blind write.
        let needs_previous = *condition != Condition::Always || *expiry == Expiry::Keep;
        let before = match (*get, needs_previous) {
            (true, _) => {
                look_up_string(state, key)?;
                state.get(key)
            }
            (false, true) => state.get(key),
            (false, false) => None,
        };
        let applies = match condition {
            Condition::Always => true,
            Condition::IfAbsent => before.is_none(),
            Condition::IfPresent => before.is_some(),
        };
        let expires = before.as_ref().and_then(|record| record.expires);
        let reply = match before {
            Some(record) if *get => Reply::Bulk(record.value.to_bytes()),
            None if *get => Reply::Nil,
            _ if applies => Reply::Ok,
            _ => Reply::Nil,
        };
        if applies {
            let new_expires = match expiry {
                Expiry::Clear => None,
                Expiry::Keep => expires,
                Expiry::Until(deadline) => match ResolvedExpiry::resolve(state, *deadline) {
                    ResolvedExpiry::Expired => {
                        // The expiry is in the past. Emit the events of a key that is set and
                        // expires at once.
                        if !state.remove(key) {
                            state.notify(EventClass::New, "new", key);
                        }
                        state.notify(EventClass::String, "set", key);
                        state.notify(EventClass::Generic, "expire", key);
                        state.notify(EventClass::Expired, "expired", key);
                        return Ok(reply);
                    }
                    ResolvedExpiry::Until(at) => Some(at),
                },
            };
            state.put(key, value.clone(), new_expires);
            state.notify(EventClass::String, "set", key);
            if matches!(expiry, Expiry::Until(_)) {
                state.notify(EventClass::Generic, "expire", key);
            }
        }
        Ok(reply)
    }

    fn key_flags(&self) -> &'static str {
        if self.get { "RW access update" } else { "OW update" }
    }

    fn reads(&self, _: &Bytes) -> bool {
        self.get
    }

    fn is_blind(&self) -> bool {
        !self.get && self.condition == Condition::Always && self.expiry != Expiry::Keep
    }
}

command! {
    /// SET with IFEQ, IFNE, IFDEQ or IFDNE.
    write 120: CompareAndSet [key] {
        key: Bytes,
        value: Bytes,
        comparison: Comparison,
        operand: Bytes,
        get: bool,
        expiry: Expiry,
    }
}

impl WriteCommand for CompareAndSet {
    fn execute(&self, state: &mut dyn AccessMut) -> Result<Reply, Reply> {
        let Self { key, value, comparison, operand, get, expiry } = self;
        let before = if *get { look_up_string(state, key) } else { get_string(state, key) }?;
        let before = before.map(|record| record.value);
        let reply = match comparison.holds(before.as_ref(), operand)? {
            true => {
                Set { expiry: *expiry, ..Set::new(key.clone(), value.clone()) }.execute(state)?
            }
            false => Reply::Nil,
        };
        Ok(if *get { before.map_or(Reply::Nil, Reply::Bulk) } else { reply })
    }

    fn key_flags(&self) -> &'static str {
        if self.get { "RW access update" } else { "RW update" }
    }
}

/// The options of SET, of which MSETEX has a subset.
struct SetOptions<'a> {
    condition: Condition,
    /// The comparison and its operand. It excludes NX and XX.
    comparison: Option<(Comparison, &'a Bytes)>,
    get: bool,
    expiry: ExpiryOptions<'a>,
}

impl<'a> SetOptions<'a> {
    fn parse(words: &'a [Bytes]) -> Result<Self, Reply> {
        let syntax_error = || error::fixed(error::SYNTAX);
        let (mut condition, mut comparison, mut get) = (Condition::Always, None, false);
        let mut expiry = ExpiryOptions::default();
        let mut rest = words.iter();
        while let Some(argument) = rest.next() {
            if is(argument, "NX") && condition != Condition::IfPresent {
                condition = Condition::IfAbsent;
            } else if is(argument, "XX") && condition != Condition::IfAbsent {
                condition = Condition::IfPresent;
            } else if is(argument, "GET") {
                get = true;
            } else if let Some(option) = ExpiryOption::from_name(argument)
                && option != ExpiryOption::Persist
            {
                expiry.take(option, &mut rest)?;
            } else if let Some(next) = Comparison::from_name(argument)
                && comparison.is_none_or(|(previous, _)| previous == next)
            {
                comparison = Some((next, rest.next().ok_or_else(syntax_error)?));
            } else {
                return Err(syntax_error());
            }
        }
        if comparison.is_some() && condition != Condition::Always {
            return Err(syntax_error());
        }
        Ok(Self { condition, comparison, get, expiry })
    }
}

fn parse_set(args: &Args<'_>) -> Result<Parsed, Reply> {
    let (key, value) = (args.at(1), args.at(2));
    if args.len() == 3 {
        return Ok(Set::new(key, value).into());
    }
    let SetOptions { condition, comparison, get, expiry } = SetOptions::parse(&args[3..])?;
    let expiry = expiry.expiry("set")?;
    Ok(match comparison {
        None => Set { key, value, condition, get, expiry }.into(),
        Some((comparison, operand)) => {
            CompareAndSet { key, value, comparison, operand: operand.clone(), get, expiry }.into()
        }
    })
}

const SETEX: Entry = Entry::new("setex", 4, Group::String, "2.0.0")
    .flags(&[Flag::Write, Flag::Denyoom])
    .categories(&[Category::String])
    .keys(&[KeySpec::new("OW update", 1, 0, 1)])
    .syntax("key seconds value")
    .parses_to::<Set>(|args| parse_setex(args, true, "setex"))
    .doc("O(1)", "Sets a string with a TTL in seconds.");

fn parse_setex(args: &Args<'_>, seconds: bool, command: &'static str) -> Result<Parsed, Reply> {
    let expiry = Expiry::Until(parse_deadline(&args[2], seconds, false, command)?);
    Ok(Set { expiry, ..Set::new(args.at(1), args.at(3)) }.into())
}

const SETNX: Entry = Entry::new("setnx", 3, Group::String, "1.0.0")
    .flags(&[Flag::Write, Flag::Denyoom, Flag::Fast])
    .categories(&[Category::String])
    .keys(&[KeySpec::new("OW insert", 1, 0, 1)])
    .syntax("key value")
    .parses_to::<SetNx>(|args| Ok(SetNx { key: args.at(1), value: args.at(2) }.into()))
    .doc("O(1)", "Sets a string if the key does not exist.");

command! {
    /// SETNX: like SET NX, but with an integer reply.
    write 2: SetNx [key] { key: Bytes, value: Bytes }
}

impl WriteCommand for SetNx {
    fn execute(&self, state: &mut dyn AccessMut) -> Result<Reply, Reply> {
        let absent = state.get(&self.key).is_none();
        if absent {
            state.put(&self.key, self.value.clone(), None);
            state.notify(EventClass::String, "set", &self.key);
        }
        Ok(Reply::Integer(i64::from(absent)))
    }
}

const SETRANGE: Entry = Entry::new("setrange", 4, Group::String, "2.2.0")
    .flags(&[Flag::Write, Flag::Denyoom])
    .categories(&[Category::String])
    .keys(&[KeySpec::new("RW update", 1, 0, 1)])
    .syntax("key offset value")
    .parses_to::<SetRange>(parse_setrange)
    .doc("O(N) in the length of the value", "Overwrites a string from an offset.")
    .differs("Strings grow to at most 32 MiB.");

command! {
    /// SETRANGE.
    write 8: SetRange [key] {
        key: Bytes,
        /// The offset to write `value` at. Any gap before it is padded with zero bytes.
        offset: u64,
        value: Bytes,
    }
}

impl WriteCommand for SetRange {
    fn execute(&self, state: &mut dyn AccessMut) -> Result<Reply, Reply> {
        let Self { key, offset, value } = self;
        let (mut string, expires) = partial_string(state, key, Lookup::UNCOUNTED)?;
        if value.is_empty() {
            return Ok(length(string.len()));
        }
        let end = usize::try_from(*offset).ok().and_then(|offset| offset.checked_add(value.len()));
        let Some(end) = end.filter(|&end| end <= grown_bytes_max(state.rules())) else {
            return Err(error::fixed(error::TOO_LONG));
        };
        string.write(end - value.len(), value);
        let total = string.len();
        state.put_patched(key, string, expires);
        state.notify(EventClass::String, "setrange", key);
        Ok(length(total))
    }
}

fn parse_setrange(args: &Args<'_>) -> Result<Parsed, Reply> {
    match u64::try_from(args.integer(2)?) {
        Ok(offset) => Ok(SetRange { key: args.at(1), offset, value: args.at(3) }.into()),
        Err(_) => fail(error::OFFSET_RANGE),
    }
}

const STRLEN: Entry = Entry::new("strlen", 2, Group::String, "2.2.0")
    .flags(&[Flag::Readonly, Flag::Fast])
    .categories(&[Category::String])
    .keys(&[KeySpec::new("RO", 1, 0, 1)])
    .syntax("key")
    .parses_to::<StrLen>(|args| Ok(StrLen { key: args.at(1) }.into()))
    .doc("O(1)", "Returns a string's length.");

command! {
    /// STRLEN.
    read 5: StrLen [key] { key: Bytes }
}

impl ReadCommand for StrLen {
    fn execute(&self, state: &dyn Access) -> Result<Reply, Reply> {
        Ok(length(partial_string(state, &self.key, Lookup::READ)?.0.len()))
    }

    fn cost(&self) -> Cost {
        Cost::Lookup
    }
}

const SUBSTR: Entry = Entry::new("substr", 4, Group::String, "1.0.0")
    .flags(&[Flag::Readonly])
    .categories(&[Category::String])
    .keys(&[KeySpec::new("RO access", 1, 0, 1)])
    .syntax("key start end")
    .parses_to::<GetRange>(parse_getrange)
    .doc("O(N) in the length of the answer", "Older name of GETRANGE.");

/// Returns the string at `key` as a reply, or nil if the key is absent.
#[inline]
pub(crate) fn string_reply(state: &dyn Access, key: &[u8]) -> Result<Reply, Reply> {
    Ok(look_up_string(state, key)?.map_or(Reply::Nil, |record| Reply::Bulk(record.value)))
}

/// Returns a string and its expiry, for a write command. An absent key reads as an empty string.
pub(crate) fn value_and_expiry(
    state: &dyn Access,
    key: &[u8],
) -> Result<(Bytes, Option<LogTime>), Reply> {
    let record = get_string(state, key)?;
    Ok(record.map_or((Bytes::new(), None), |record| (record.value, record.expires)))
}

/// Clamps the inclusive range `start..=end` to `length` items. Negative indexes count from the end.
/// Returns `None` if the range is empty.
pub(crate) fn clamp(start: i64, end: i64, length: usize) -> Option<(usize, usize)> {
    let signed = length.cast_signed() as i64;
    let from_front = |at: i64| if at < 0 { signed.saturating_add(at).max(0) } else { at };
    let (start, end) = (from_front(start), from_front(end).min(signed - 1));
    (start <= end).then_some((start as usize, end as usize))
}

/// Returns a copy of `value`, zero-padded to at least `length` bytes.
pub(crate) fn padded(value: &[u8], length: usize) -> Vec<u8> {
    let mut copy = Vec::with_capacity(value.len().max(length));
    copy.extend_from_slice(value);
    copy.resize(value.len().max(length), 0);
    copy
}
