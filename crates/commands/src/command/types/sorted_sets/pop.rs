//! ZPOPMIN, ZPOPMAX, ZMPOP.

use bytes::Bytes;
use kontiki_types::LogTime;
use kontiki_types::codec::tagged;
use kontiki_values::Reply;
use kontiki_values::collection::sorted_set::{Scored, SortedSet};

use crate::budget::ELEMENT_BYTES;
use crate::command::Parsed;
use crate::command::Write;
use crate::command::framework::args::{Args, fail, is};
use crate::command::framework::declare::{WriteCommand, command};
use crate::command::framework::entry::{Begin, Category, Entry, Find, Flag, Group, KeySpec};
use crate::command::framework::error;
use crate::command::framework::reply::key_name;
use crate::command::framework::typed::{bulk, get_collection, write_back};
use crate::command::types::lists::{parse_at_least, parse_pop_count, split_numkeys};
use crate::{Access, AccessMut, EventClass};

pub(in crate::command) const COMMANDS: &[&Entry] = &[&ZMPOP, &ZPOPMAX, &ZPOPMIN];

const ZPOPMIN: Entry = Entry::new("zpopmin", -2, Group::SortedSet, "5.0.0")
    .flags(&[Flag::Write, Flag::Fast])
    .categories(&[Category::SortedSet])
    .keys(&[KeySpec::new("RW access delete", 1, 0, 1)])
    .syntax("key [count]")
    .parses_to::<ZPop>(|args| parse_pop(args, End::Min))
    .doc("O(M*log(N)) for M members", "Pops the members with the lowest scores.");

const ZPOPMAX: Entry = Entry::new("zpopmax", -2, Group::SortedSet, "5.0.0")
    .flags(&[Flag::Write, Flag::Fast])
    .categories(&[Category::SortedSet])
    .keys(&[KeySpec::new("RW access delete", 1, 0, 1)])
    .syntax("key [count]")
    .parses_to::<ZPop>(|args| parse_pop(args, End::Max))
    .doc("O(M*log(N)) for M members", "Pops the members with the highest scores.");

command! {
    /// ZPOPMIN, ZPOPMAX.
    write 43: ZPop [key] {
        key: Bytes,
        end: End,
        /// The number of members. `None` pops one, with a flat reply.
        count: Option<u64>,
    }
}

/// An end of a sorted set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// The lowest scores.
    Min,
    /// The highest scores.
    Max,
}

tagged!(End, "sorted set end", { 0 => Min {} 1 => Max {} });

fn parse_pop(args: &Args<'_>, end: End) -> Result<Parsed, Reply> {
    if args.len() > 3 {
        return fail(error::SYNTAX);
    }
    let count = args.get(2).map(|count| parse_at_least(0, Some(count), error::NOT_POSITIVE));
    Ok(ZPop { key: args.at(1), end, count: count.transpose()? }.into())
}

impl WriteCommand for ZPop {
    fn execute(&self, state: &mut dyn AccessMut) -> Result<Reply, Reply> {
        let popped = pop_members(state, &self.key, self.end, self.count.unwrap_or(1))?;
        let pairs = popped.unwrap_or_default().into_iter().map(pair);
        Ok(match self.count {
            Some(_) => Reply::Pairs(pairs.collect()),
            None => Reply::Array(pairs.flat_map(|(name, score)| [name, score]).collect()),
        })
    }

    fn only_frees(&self, _: LogTime) -> bool {
        true
    }
}

fn pair(member: Scored) -> (Reply, Reply) {
    (bulk(&member.name), Reply::Double(member.score))
}

/// Pops up to `count` members from one end of a sorted set, outermost first. Returns `None` if the
/// key is absent.
pub(super) fn pop_members(
    state: &mut dyn AccessMut,
    key: &[u8],
    end: End,
    count: u64,
) -> Result<Option<Vec<Scored>>, Reply> {
    let Some((mut set, expires)) = get_collection::<SortedSet>(state, key)? else {
        return Ok(None);
    };
    let count = usize::try_from(count).unwrap_or(usize::MAX).min(set.len());
    let ranks = match end {
        End::Min => 0..count,
        End::Max => set.len() - count..set.len(),
    };
    state.meter().hold(count as u64 * 2 * ELEMENT_BYTES)?;
    let mut popped: Vec<Scored> = set.range(ranks.clone()).cloned().collect();
    if end == End::Max {
        popped.reverse();
    }
    if count > 0 {
        set.remove_range(state.rules(), ranks);
        let event = match end {
            End::Min => "zpopmin",
            End::Max => "zpopmax",
        };
        state.notify(EventClass::SortedSet, event, key);
        write_back(state, key, &set, expires);
    }
    Ok(Some(popped))
}

const ZMPOP: Entry = Entry::new("zmpop", -4, Group::SortedSet, "7.0.0")
    .flags(&[Flag::Write, Flag::MovableKeys])
    .categories(&[Category::SortedSet])
    .keys(&[KeySpec {
        flags: "RW access delete",
        begin: Begin::Index(1),
        find: Find::Count { at: 0, first: 1, step: 1 },
    }])
    .syntax("numkeys# key... (where:MIN|MAX) [COUNT count]")
    .parses_to::<ZMPop>(parse_pop_first)
    .doc(
        "O(K+M*log(N)) for K keys and M members",
        "Pops members from the first non-empty sorted set.",
    );

command! {
    /// ZMPOP.
    write 44: ZMPop [keys] { keys: Vec<Bytes>, end: End, count: u64 }
}

fn parse_pop_first(args: &Args<'_>) -> Result<Parsed, Reply> {
    let (keys, rest) = split_numkeys(args, 1)?;
    let end = parse_end(&rest[0])?;
    Ok(ZMPop { keys: keys.to_vec(), end, count: parse_pop_count(&rest[1..])? }.into())
}

/// Parses MIN or MAX.
pub(super) fn parse_end(argument: &Bytes) -> Result<End, Reply> {
    match argument {
        end if is(end, "MIN") => Ok(End::Min),
        end if is(end, "MAX") => Ok(End::Max),
        _ => Err(error::fixed(error::SYNTAX)),
    }
}

impl WriteCommand for ZMPop {
    fn execute(&self, state: &mut dyn AccessMut) -> Result<Reply, Reply> {
        for key in &self.keys {
            if let Some(popped) = pop_members(state, key, self.end, self.count)? {
                let pairs = popped.into_iter().map(pair);
                let pairs = pairs.map(|(name, score)| Reply::Array(vec![name, score])).collect();
                return Ok(Reply::Array(vec![Reply::Bulk(key_name(key)), Reply::Array(pairs)]));
            }
        }
        Ok(Reply::NilArray)
    }

    fn only_frees(&self, _: LogTime) -> bool {
        true
    }

    fn ready(&self, state: &dyn Access) -> Result<u64, Reply> {
        count_members(state, &self.keys)
    }

    fn effect_on(&self, key: &Bytes, _: &Reply) -> Option<Write> {
        Some(Self { keys: vec![key.clone()], ..*self }.into())
    }
}

/// Returns the total number of members in these sorted sets.
pub(super) fn count_members(state: &dyn Access, keys: &[Bytes]) -> Result<u64, Reply> {
    keys.iter().try_fold(0, |total: u64, key| {
        let entry = get_collection::<SortedSet>(state, key)?;
        Ok(total.saturating_add(entry.map_or(0, |(set, _)| set.len() as u64)))
    })
}
