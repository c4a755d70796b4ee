//! List commands.

pub(crate) mod blocking;

use std::ops::Range;

use bytes::Bytes;
use kontiki_types::LogTime;

use crate::budget::ELEMENT_STEPS;
use crate::command::Write;
use crate::command::framework::access_pattern::Pattern;
use crate::command::framework::args::{Args, fail, is};
use crate::command::framework::declare::{Cost, FEW, LARGE, ReadCommand, WriteCommand, command};
use crate::command::framework::entry::{Begin, Category, Entry, Find, Flag, Group, KeySpec};
use crate::command::framework::error;
use crate::command::framework::reply::{key_name, length};
use crate::command::framework::traits::short_search_max;
use crate::command::framework::typed::{
    bulk, get_collection, look_up, look_up_len, look_up_range, update_in_place, write_back,
};
use crate::command::numeric::text;
use crate::command::{Parsed, Read};
use crate::{Access, AccessMut, EventClass, Meter};
pub use kontiki_values::collection::list::End;
use kontiki_values::collection::list::List;
use kontiki_values::{Kind, Reply};

pub(crate) const COMMANDS: &[&Entry] = &[
    &LINDEX, &LINSERT, &LLEN, &LMOVE, &LMPOP, &LPOP, &LPOS, &LPUSH, &LPUSHX, &LRANGE, &LREM, &LSET,
    &LTRIM, &RPOP, &RPOPLPUSH, &RPUSH, &RPUSHX,
];

const LPUSH: Entry = Entry::new("lpush", -3, Group::List, "1.0.0")
    .flags(&[Flag::Write, Flag::Denyoom, Flag::Fast])
    .categories(&[Category::List])
    .keys(&[KeySpec::new("RW insert", 1, 0, 1)])
    .syntax("key element...")
    .parses_to::<Push>(|args| parse_push(args, End::Left, false))
    .doc("O(N) in the number of elements given", "Pushes elements onto the head of a list.");

const RPUSH: Entry = Entry::new("rpush", -3, Group::List, "1.0.0")
    .flags(&[Flag::Write, Flag::Denyoom, Flag::Fast])
    .categories(&[Category::List])
    .keys(&[KeySpec::new("RW insert", 1, 0, 1)])
    .syntax("key element...")
    .parses_to::<Push>(|args| parse_push(args, End::Right, false))
    .doc("O(N) in the number of elements given", "Pushes elements onto the tail of a list.");

const LPUSHX: Entry = Entry::new("lpushx", -3, Group::List, "2.2.0")
    .flags(&[Flag::Write, Flag::Denyoom, Flag::Fast])
    .categories(&[Category::List])
    .keys(&[KeySpec::new("RW insert", 1, 0, 1)])
    .syntax("key element...")
    .parses_to::<Push>(|args| parse_push(args, End::Left, true))
    .doc("O(N) in the number of elements given", "Pushes like LPUSH, but only if the list exists.");

const RPUSHX: Entry = Entry::new("rpushx", -3, Group::List, "2.2.0")
    .flags(&[Flag::Write, Flag::Denyoom, Flag::Fast])
    .categories(&[Category::List])
    .keys(&[KeySpec::new("RW insert", 1, 0, 1)])
    .syntax("key element...")
    .parses_to::<Push>(|args| parse_push(args, End::Right, true))
    .doc("O(N) in the number of elements given", "Pushes like RPUSH, but only if the list exists.");

command! {
    /// LPUSH, RPUSH, LPUSHX, RPUSHX.
    write 70: Push [key] {
        key: Bytes,
        elements: Vec<Bytes>,
        end: End,
        /// LPUSHX, RPUSHX: whether to push only to an existing list.
        only_if_live: bool,
    }
}

fn parse_push(args: &Args<'_>, end: End, only_if_live: bool) -> Result<Parsed, Reply> {
    Ok(Push { key: args.at(1), elements: args.from(2), end, only_if_live }.into())
}

impl WriteCommand for Push {
    fn execute(&self, state: &mut dyn AccessMut) -> Result<Reply, Reply> {
        let (len, has_grown) = update_in_place(state, &self.key, |list: &mut List| {
            let grows = !self.only_if_live || list.len() > 0;
            if grows {
                self.elements.iter().for_each(|element| list.push(self.end, element));
            }
            Ok(((list.len(), grows), grows))
        })?;
        if has_grown {
            state.notify(EventClass::List, push_event(self.end), &self.key);
        }
        Ok(length(len))
    }
}

/// Returns the notification name for a push at `end`.
fn push_event(end: End) -> &'static str {
    match end {
        End::Left => "lpush",
        End::Right => "rpush",
    }
}

/// Returns the notification name for a pop at `end`.
fn pop_event(end: End) -> &'static str {
    match end {
        End::Left => "lpop",
        End::Right => "rpop",
    }
}

const LPOP: Entry = Entry::new("lpop", -2, Group::List, "1.0.0")
    .flags(&[Flag::Write, Flag::Fast])
    .categories(&[Category::List])
    .keys(&[KeySpec::new("RW access delete", 1, 0, 1)])
    .syntax("key [count]")
    .parses_to::<Pop>(|args| parse_pop(args, End::Left, "lpop"))
    .doc("O(N) in the number of elements answered", "Pops elements from the head of a list.");

const RPOP: Entry = Entry::new("rpop", -2, Group::List, "1.0.0")
    .flags(&[Flag::Write, Flag::Fast])
    .categories(&[Category::List])
    .keys(&[KeySpec::new("RW access delete", 1, 0, 1)])
    .syntax("key [count]")
    .parses_to::<Pop>(|args| parse_pop(args, End::Right, "rpop"))
    .doc("O(N) in the number of elements answered", "Pops elements from the tail of a list.");

command! {
    /// LPOP, RPOP.
    write 71: Pop [key] {
        key: Bytes,
        end: End,
        /// The number of elements. `None` pops one, and returns it without an array.
        count: Option<u64>,
    }
}

fn parse_pop(args: &Args<'_>, end: End, command: &str) -> Result<Parsed, Reply> {
    let count = match args.len() {
        2 => None,
        3 => Some(parse_at_least(0, args.get(2), error::NOT_POSITIVE)?),
        _ => return Err(error::wrong_arity(command)),
    };
    Ok(Pop { key: args.at(1), end, count }.into())
}

/// Parses an integer of at least `min`, and otherwise fails with `text`.
pub(crate) fn parse_at_least(
    min: i64,
    argument: Option<&Bytes>,
    text: &'static str,
) -> Result<u64, Reply> {
    let number = argument.and_then(|argument| text::parse_i64(argument));
    match number {
        Some(number) if number >= min => Ok(number.unsigned_abs()),
        _ => Err(error::fixed(text)),
    }
}

impl WriteCommand for Pop {
    fn execute(&self, state: &mut dyn AccessMut) -> Result<Reply, Reply> {
        let Some((mut list, expires)) = get_collection::<List>(state, &self.key)? else {
            return Ok(if self.count.is_some() { Reply::NilArray } else { Reply::Nil });
        };
        let reply = match self.count {
            Some(0) => return Ok(Reply::Array(Vec::new())),
            Some(count) => Reply::Array(pop_elements(state, &mut list, self.end, count)?),
            None => list.pop(self.end).map_or(Reply::Nil, Reply::Bulk),
        };
        state.notify(EventClass::List, pop_event(self.end), &self.key);
        write_back(state, &self.key, &list, expires);
        Ok(reply)
    }

    fn only_frees(&self, _: LogTime) -> bool {
        true
    }
}

/// Pops up to `count` elements from `end`, outermost first.
fn pop_elements(
    state: &dyn Access,
    list: &mut List,
    end: End,
    count: u64,
) -> Result<Vec<Reply>, Reply> {
    let count = usize::try_from(count).unwrap_or(usize::MAX).min(list.len());
    let meter = state.meter();
    let (range, elements) = match end {
        End::Left => (0..count, meter.collect(list.range(0..count).map(bulk))?),
        End::Right => {
            let range = list.len() - count..list.len();
            (range.clone(), meter.collect(list.range(range).rev().map(bulk))?)
        }
    };
    list.remove_range(state.rules(), range);
    Ok(elements)
}

const LLEN: Entry = Entry::new("llen", 2, Group::List, "1.0.0")
    .flags(&[Flag::Readonly, Flag::Fast])
    .categories(&[Category::List])
    .keys(&[KeySpec::new("RO", 1, 0, 1)])
    .syntax("key")
    .parses_to::<LLen>(|args| Ok(LLen { key: args.at(1) }.into()))
    .doc("O(1)", "Returns a list's length.");

command! {
    /// LLEN.
    read 70: LLen [key] { key: Bytes }
}

impl ReadCommand for LLen {
    fn execute(&self, state: &dyn Access) -> Result<Reply, Reply> {
        look_up_len(state, &self.key, List::len).map(length)
    }

    fn cost(&self) -> Cost {
        Cost::Lookup
    }
}

const LRANGE: Entry = Entry::new("lrange", 4, Group::List, "1.0.0")
    .flags(&[Flag::Readonly])
    .categories(&[Category::List])
    .keys(&[KeySpec::new("RO access", 1, 0, 1)])
    .syntax("key start stop#")
    .parses_to::<LRange>(|args| {
        Ok(LRange { key: args.at(1), start: args.integer(2)?, stop: args.integer(3)? }.into())
    })
    .doc("O(N) in the number of elements answered", "Returns the elements in an index range.");

command! {
    /// LRANGE.
    read 71: LRange [key] { key: Bytes, start: i64, stop: i64 }
}

impl ReadCommand for LRange {
    fn execute(&self, state: &dyn Access) -> Result<Reply, Reply> {
        let select = |len| resolve_range(self.start, self.stop, len);
        let (list, range) = look_up_range::<List>(state, &self.key, select)?;
        Ok(Reply::Array(state.meter().collect(list.range(range).map(bulk))?))
    }

    fn long_from(&self) -> usize {
        let is_short = (self.start < 0) == (self.stop < 0)
            && self.stop.saturating_sub(self.start) < FEW as i64;
        if is_short { usize::MAX } else { LARGE }
    }

    fn elements(&self, state: &dyn Access) -> u64 {
        let list = look_up::<List>(state, &self.key).ok().flatten();
        list.map_or(0, |list| resolve_range(self.start, self.stop, list.len()).len() as u64)
    }
}

/// Resolves the inclusive range `start..=stop` in a list of `len` elements. Negative indexes count
/// from the end.
pub(crate) fn resolve_range(start: i64, stop: i64, len: usize) -> Range<usize> {
    let len = i64::try_from(len).unwrap_or(i64::MAX);
    let from_front =
        |position: i64| if position < 0 { position.saturating_add(len) } else { position };
    let start = from_front(start).clamp(0, len);
    let end = from_front(stop).saturating_add(1).clamp(start, len);
    start as usize..end as usize
}

/// Resolves an index, or returns `None` if it is out of range. Negative indexes count from the end.
fn resolve_index(index: i64, len: usize) -> Option<usize> {
    let from_end = |index: i64| len.checked_sub(usize::try_from(index.unsigned_abs()).ok()?);
    let position = usize::try_from(index).ok().or_else(|| from_end(index));
    position.filter(|&position| position < len)
}

const LINDEX: Entry = Entry::new("lindex", 3, Group::List, "1.0.0")
    .flags(&[Flag::Readonly])
    .categories(&[Category::List])
    .keys(&[KeySpec::new("RO access", 1, 0, 1)])
    .syntax("key index")
    .parses_to::<LIndex>(|args| {
        Ok(match args.integer(2) {
            Ok(index) => LIndex { key: args.at(1), index }.into(),
            Err(error) => if_list(args.at(1), error, Reply::Nil),
        })
    })
    .doc("O(log N)", "Returns the element at an index.");

/// Returns a command that replies `live` if `key` holds a list, and `absent` if it does not exist.
fn if_list(key: Bytes, live: Reply, absent: Reply) -> Parsed {
    Parsed::Read(Read::IfKind { key, kind: Kind::List, live, absent })
}

command! {
    /// LINDEX.
    read 72: LIndex [key] { key: Bytes, index: i64 }
}

impl ReadCommand for LIndex {
    fn execute(&self, state: &dyn Access) -> Result<Reply, Reply> {
        let select = |len| resolve_index(self.index, len).map_or(0..0, |at| at..at + 1);
        let (list, mut range) = look_up_range::<List>(state, &self.key, select)?;
        Ok(range.next().and_then(|at| list.get(at)).map_or(Reply::Nil, bulk))
    }

    fn cost(&self) -> Cost {
        Cost::Lookup
    }
}

const LSET: Entry = Entry::new("lset", 4, Group::List, "1.0.0")
    .flags(&[Flag::Write, Flag::Denyoom])
    .categories(&[Category::List])
    .keys(&[KeySpec::new("RW update", 1, 0, 1)])
    .syntax("key index element")
    .parses_to::<LSet>(|args| {
        Ok(match args.integer(2) {
            Ok(index) => LSet { key: args.at(1), index, element: args.at(3) }.into(),
            Err(error) => if_list(args.at(1), error, error::fixed(error::NO_SUCH_KEY)),
        })
    })
    .doc("O(log N)", "Replaces the element at an index.");

command! {
    /// LSET.
    write 72: LSet [key] { key: Bytes, index: i64, element: Bytes }
}

impl WriteCommand for LSet {
    fn execute(&self, state: &mut dyn AccessMut) -> Result<Reply, Reply> {
        let Some((mut list, expires)) = get_collection::<List>(state, &self.key)? else {
            return Err(error::fixed(error::NO_SUCH_KEY));
        };
        let at = resolve_index(self.index, list.len())
            .ok_or_else(|| error::fixed(error::INDEX_RANGE))?;
        list.replace(at, &self.element);
        write_back(state, &self.key, &list, expires);
        state.notify(EventClass::List, "lset", &self.key);
        Ok(Reply::Ok)
    }
}

const LINSERT: Entry = Entry::new("linsert", 5, Group::List, "2.2.0")
    .flags(&[Flag::Write, Flag::Denyoom])
    .categories(&[Category::List])
    .keys(&[KeySpec::new("RW insert", 1, 0, 1)])
    .syntax("key (where:BEFORE|AFTER) pivot element")
    .parses_to::<LInsert>(|args| {
        let is_behind = match &args[2] {
            side if is(side, "AFTER") => true,
            side if is(side, "BEFORE") => false,
            _ => return fail(error::SYNTAX),
        };
        let (pivot, element) = (args.at(3), args.at(4));
        Ok(LInsert { key: args.at(1), is_behind, pivot, element }.into())
    })
    .doc(
        "O(N) in the number of elements before it",
        "Inserts an element before or after a pivot element.",
    );

command! {
    /// LINSERT.
    write 73 long: LInsert [key] {
        key: Bytes,
        /// Whether to insert after the pivot rather than before it.
        is_behind: bool,
        /// The reference element.
        pivot: Bytes,
        element: Bytes,
    }
}

impl WriteCommand for LInsert {
    fn execute(&self, state: &mut dyn AccessMut) -> Result<Reply, Reply> {
        let Some((mut list, expires)) = get_collection::<List>(state, &self.key)? else {
            return Ok(Reply::Integer(0));
        };
        let mut position = None;
        list.search(&self.pivot, End::Left, usize::MAX, &mut |at| {
            position = Some(at);
            false
        });
        charge_search(state.meter(), &self.key, position.unwrap_or(list.len()), &self.pivot)?;
        let Some(at) = position else {
            return Ok(Reply::Integer(-1));
        };
        list.insert(at + usize::from(self.is_behind), &self.element);
        write_back(state, &self.key, &list, expires);
        state.notify(EventClass::List, "linsert", &self.key);
        Ok(length(list.len()))
    }
}

const LREM: Entry = Entry::new("lrem", 4, Group::List, "1.0.0")
    .flags(&[Flag::Write])
    .categories(&[Category::List])
    .keys(&[KeySpec::new("RW delete", 1, 0, 1)])
    .syntax("key count element")
    .parses_to::<LRem>(|args| {
        let count = args.integer(2)?;
        if count == i64::MIN {
            return Err(error::fixed(error::COUNT_RANGE));
        }
        Ok(LRem { key: args.at(1), count, element: args.at(3) }.into())
    })
    .doc("O(N) in the length of the list", "Removes occurrences of an element from a list.");

command! {
    /// LREM.
    write 74 long: LRem [key] {
        key: Bytes,
        /// The number of occurrences to remove: from the head if positive, from the tail if
        /// negative, and all if 0.
        count: i64,
        element: Bytes,
    }
}

impl WriteCommand for LRem {
    fn execute(&self, state: &mut dyn AccessMut) -> Result<Reply, Reply> {
        let Some((mut list, expires)) = get_collection::<List>(state, &self.key)? else {
            return Ok(Reply::Integer(0));
        };
        let count = match self.count {
            0 => usize::MAX,
            count => usize::try_from(count.unsigned_abs()).unwrap_or(usize::MAX),
        };
        let (from, mut indexes) = (if self.count < 0 { End::Right } else { End::Left }, Vec::new());
        let compared = list.search(&self.element, from, usize::MAX, &mut |at| {
            indexes.push(at);
            indexes.len() < count
        });
        indexes.sort_unstable();
        charge_search(state.meter(), &self.key, compared, &self.element)?;
        if !indexes.is_empty() {
            if state.rules().large_collections() {
                Pattern::Random(indexes.len() as u64).check(&list, 0)?;
            }
            list.remove_all(&indexes);
            state.notify(EventClass::List, "lrem", &self.key);
            write_back(state, &self.key, &list, expires);
        }
        Ok(length(indexes.len()))
    }

    fn only_frees(&self, _: LogTime) -> bool {
        true
    }
}

const LTRIM: Entry = Entry::new("ltrim", 4, Group::List, "1.0.0")
    .flags(&[Flag::Write])
    .categories(&[Category::List])
    .keys(&[KeySpec::new("RW delete", 1, 0, 1)])
    .syntax("key start stop#")
    .parses_to::<LTrim>(|args| {
        Ok(LTrim { key: args.at(1), start: args.integer(2)?, stop: args.integer(3)? }.into())
    })
    .doc("O(N) in the number of elements removed", "Trims a list to an index range.");

command! {
    /// LTRIM.
    write 75: LTrim [key] { key: Bytes, start: i64, stop: i64 }
}

impl WriteCommand for LTrim {
    fn execute(&self, state: &mut dyn AccessMut) -> Result<Reply, Reply> {
        if let Some((mut list, expires)) = get_collection::<List>(state, &self.key)? {
            let range = resolve_range(self.start, self.stop, list.len());
            list.remove_range(state.rules(), range.end..list.len());
            list.remove_range(state.rules(), 0..range.start);
            state.notify(EventClass::List, "ltrim", &self.key);
            write_back(state, &self.key, &list, expires);
        }
        Ok(Reply::Ok)
    }

    fn only_frees(&self, _: LogTime) -> bool {
        true
    }
}

const LPOS: Entry = Entry::new("lpos", -3, Group::List, "6.0.6")
    .flags(&[Flag::Readonly])
    .categories(&[Category::List])
    .keys(&[KeySpec::new("RO access", 1, 0, 1)])
    .syntax("key element [RANK rank] [COUNT num-matches] [MAXLEN len]")
    .parses_to::<LPos>(parse_position)
    .doc("O(N) in the length of the list", "Returns the indexes at which an element occurs.");

command! {
    /// LPOS.
    read 73: LPos [key] {
        key: Bytes,
        element: Bytes,
        /// RANK: the first match to return, counting from 1. If negative, the search starts at the
        /// tail.
        rank: i64,
        /// COUNT: the number of matches, or 0 for all. `None` returns one, without an array.
        count: Option<u64>,
        /// MAXLEN: the maximum number of comparisons, or 0 for no limit.
        compared_max: u64,
    }
}

fn parse_position(args: &Args<'_>) -> Result<Parsed, Reply> {
    let (mut rank, mut count, mut compared_max) = (1, None, 0);
    let mut options = args[3..].chunks(2);
    while let Some([option, value]) = options.next() {
        if is(option, "RANK") {
            rank = match text::parse_i64(value) {
                Some(0) => return fail(error::RANK_ZERO),
                Some(rank) => rank,
                None => return fail(error::NOT_AN_INTEGER),
            };
        } else if is(option, "COUNT") {
            count = Some(parse_at_least(0, Some(value), error::COUNT_NEGATIVE)?);
        } else if is(option, "MAXLEN") {
            compared_max = parse_at_least(0, Some(value), error::MAXLEN_NEGATIVE)?;
        } else {
            return fail(error::SYNTAX);
        }
    }
    if !args.len().is_multiple_of(2) {
        Ok(LPos { key: args.at(1), element: args.at(2), rank, count, compared_max }.into())
    } else {
        fail(error::SYNTAX)
    }
}

/// Converts an argument of LPOS for which 0 means "no limit".
fn zero_as_unlimited(count: u64) -> usize {
    match count {
        0 => usize::MAX,
        count => usize::try_from(count).unwrap_or(usize::MAX),
    }
}

impl LPos {
    /// Returns the requested positions among `compared_max` elements, and the number of comparisons.
    fn search(&self, meter: Meter<'_>, list: &List, compared_max: usize) -> (Vec<Reply>, usize) {
        let from = if self.rank < 0 { End::Right } else { End::Left };
        let (mut positions, mut matches) = (Vec::new(), 0);
        let compared = list.search(&self.element, from, compared_max, &mut |at| {
            matches += 1;
            if matches < self.rank.unsigned_abs() {
                return true;
            }
            // The meter retains its error.
            let Ok(position) = meter.element(length(at)) else { return false };
            positions.push(position);
            positions.len() < self.match_limit()
        });
        (positions, compared)
    }

    fn match_limit(&self) -> usize {
        self.count.map_or(1, zero_as_unlimited)
    }
}

impl ReadCommand for LPos {
    fn execute(&self, state: &dyn Access) -> Result<Reply, Reply> {
        let list = look_up::<List>(state, &self.key)?.unwrap_or_default();
        let meter = if self.count.is_some() { state.meter() } else { Meter::UNLIMITED };
        let (mut positions, compared) =
            self.search(meter, &list, zero_as_unlimited(self.compared_max));
        let reply = match self.count {
            None => positions.pop().unwrap_or(Reply::Nil),
            Some(_) => Reply::Array(positions),
        };
        charge_search(state.meter(), &self.key, compared, &self.element)?;
        Ok(reply)
    }

    fn is_short(&self, state: &dyn Access) -> bool {
        let Ok(Some(list)) = look_up::<List>(state, &self.key) else { return true };
        let (limit, wanted) = (short_search_max(list.len()), self.match_limit());
        zero_as_unlimited(self.compared_max).min(list.len()) <= limit
            || wanted <= limit && self.search(Meter::UNLIMITED, &list, limit).0.len() == wanted
    }

    fn long_from(&self) -> usize {
        LARGE
    }
}

const LMOVE: Entry = Entry::new("lmove", 5, Group::List, "6.2.0")
    .flags(&[Flag::Write, Flag::Denyoom])
    .categories(&[Category::List])
    .keys(&[KeySpec::new("RW access delete", 1, 0, 1), KeySpec::new("RW insert", 2, 0, 1)])
    .syntax("source destination (wherefrom:LEFT|RIGHT) (whereto:LEFT|RIGHT)")
    .parses_to::<LMove>(|args| {
        let (pop, push) = (parse_end(args.get(3))?, parse_end(args.get(4))?);
        Ok(LMove { from: args.at(1), to: args.at(2), pop, push }.into())
    })
    .doc("O(1)", "Pops an element from one list and pushes it onto another.");

const RPOPLPUSH: Entry = Entry::new("rpoplpush", 3, Group::List, "1.2.0")
    .flags(&[Flag::Write, Flag::Denyoom])
    .categories(&[Category::List])
    .keys(&[KeySpec::new("RW access delete", 1, 0, 1), KeySpec::new("RW insert", 2, 0, 1)])
    .syntax("source destination")
    .parses_to::<LMove>(|args| {
        let (pop, push) = (End::Right, End::Left);
        Ok(LMove { from: args.at(1), to: args.at(2), pop, push }.into())
    })
    .doc("O(1)", "Pops the tail of one list and pushes it onto the head of another.");

/// Parses LEFT or RIGHT.
pub(crate) fn parse_end(argument: Option<&Bytes>) -> Result<End, Reply> {
    match argument {
        Some(word) if is(word, "LEFT") => Ok(End::Left),
        Some(word) if is(word, "RIGHT") => Ok(End::Right),
        _ => Err(error::fixed(error::SYNTAX)),
    }
}

command! {
    /// LMOVE, RPOPLPUSH.
    write 76: LMove [from, to] {
        from: Bytes,
        to: Bytes,
        /// The end of the source to pop from.
        pop: End,
        /// The end of the destination to push to.
        push: End,
    }
}

impl WriteCommand for LMove {
    fn execute(&self, state: &mut dyn AccessMut) -> Result<Reply, Reply> {
        let Some((mut from, from_expires)) = get_collection::<List>(state, &self.from)? else {
            return Ok(Reply::Nil);
        };
        let destination =
            if self.from == self.to { None } else { get_collection::<List>(state, &self.to)? };
        let Some(element) = from.pop(self.pop) else { return Ok(Reply::Nil) };
        if self.from == self.to {
            from.push(self.push, &element);
        } else {
            let (mut to, to_expires) = destination.unwrap_or_default();
            to.push(self.push, &element);
            write_back(state, &self.to, &to, to_expires);
        }
        state.notify(EventClass::List, push_event(self.push), &self.to);
        state.notify(EventClass::List, pop_event(self.pop), &self.from);
        write_back(state, &self.from, &from, from_expires);
        Ok(Reply::Bulk(element))
    }

    fn ready(&self, state: &dyn Access) -> Result<u64, Reply> {
        list_len(state, &self.from)
    }

    fn effect_on(&self, key: &Bytes, reply: &Reply) -> Option<Write> {
        let (Reply::Bulk(element), key) = (reply, key.clone()) else { return None };
        Some(match key == self.from {
            true => Pop { key, end: self.pop, count: None }.into(),
            false => {
                let elements = vec![element.clone()];
                Push { key, elements, end: self.push, only_if_live: false }.into()
            }
        })
    }
}

const LMPOP: Entry = Entry::new("lmpop", -4, Group::List, "7.0.0")
    .flags(&[Flag::Write, Flag::MovableKeys])
    .categories(&[Category::List])
    .keys(&[KeySpec {
        flags: "RW access delete",
        begin: Begin::Index(1),
        find: Find::Count { at: 0, first: 1, step: 1 },
    }])
    .syntax("numkeys# key... (where:LEFT|RIGHT) [COUNT count]")
    .parses_to::<PopFirst>(|args| {
        let (keys, rest) = split_numkeys(args, 1)?;
        let (end, count) = (parse_end(rest.first())?, parse_pop_count(&rest[1..])?);
        Ok(PopFirst { keys: keys.to_vec(), end, count: Some(count) }.into())
    })
    .doc(
        "O(N) in the number of keys and of elements answered",
        "Pops elements from the first non-empty list.",
    );

/// Splits off the keys counted by the `numkeys` argument at `at`. Returns them and the remaining
/// arguments, of which there is at least one.
pub(crate) fn split_numkeys<'a>(
    args: &'a Args<'_>,
    at: usize,
) -> Result<(&'a [Bytes], &'a [Bytes]), Reply> {
    let count = parse_at_least(1, args.get(at), error::NO_KEYS)?;
    let rest = &args[at + 1..];
    match usize::try_from(count) {
        Ok(count) if count < rest.len() => Ok(rest.split_at(count)),
        _ => Err(error::fixed(error::SYNTAX)),
    }
}

/// Parses the trailing COUNT option of LMPOP, ZMPOP and their blocking variants. The default is 1.
pub(crate) fn parse_pop_count(options: &[Bytes]) -> Result<u64, Reply> {
    match options {
        [] => Ok(1),
        [option, count, rest @ ..] if is(option, "COUNT") => {
            let count = parse_at_least(1, Some(count), error::COUNT_ZERO)?;
            if rest.is_empty() { Ok(count) } else { Err(error::fixed(error::SYNTAX)) }
        }
        _ => Err(error::fixed(error::SYNTAX)),
    }
}

command! {
    /// LMPOP, and the attempts of BLPOP, BRPOP and BLMPOP.
    write 77: PopFirst [keys] {
        keys: Vec<Bytes>,
        end: End,
        /// The number of elements. `None` pops one, and returns it without an array.
        count: Option<u64>,
    }
}

impl WriteCommand for PopFirst {
    fn execute(&self, state: &mut dyn AccessMut) -> Result<Reply, Reply> {
        for key in &self.keys {
            let Some((mut list, expires)) = get_collection::<List>(state, key)? else { continue };
            let taken = match self.count {
                Some(count) => Reply::Array(pop_elements(state, &mut list, self.end, count)?),
                None => list.pop(self.end).map_or(Reply::Nil, Reply::Bulk),
            };
            state.notify(EventClass::List, pop_event(self.end), key);
            write_back(state, key, &list, expires);
            return Ok(Reply::Array(vec![Reply::Bulk(key_name(key)), taken]));
        }
        Ok(Reply::NilArray)
    }

    fn only_frees(&self, _: LogTime) -> bool {
        true
    }

    fn ready(&self, state: &dyn Access) -> Result<u64, Reply> {
        self.keys
            .iter()
            .try_fold(0, |total: u64, key| Ok(total.saturating_add(list_len(state, key)?)))
    }

    fn effect_on(&self, key: &Bytes, _: &Reply) -> Option<Write> {
        Some(Self { keys: vec![key.clone()], ..*self }.into())
    }
}

fn list_len(state: &dyn Access, key: &[u8]) -> Result<u64, Reply> {
    Ok(get_collection::<List>(state, key)?.map_or(0, |(list, _)| list.len() as u64))
}

/// Charges a search that compared `needle` with `compared` elements.
fn charge_search(
    meter: Meter<'_>,
    key: &[u8],
    compared: usize,
    needle: &[u8],
) -> Result<(), Reply> {
    // Most elements differ in their length or their first bytes.
    let steps = ELEMENT_STEPS / 32 + needle.len() as u64 / 64;
    meter.scan(key, (compared as u64).saturating_mul(steps))
}
