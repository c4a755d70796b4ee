//! Sorted set range queries: the ZRANGE family.

use std::ops;

use bytes::Bytes;
use kontiki_types::codec::fields;
use kontiki_values::Reply;
use kontiki_values::collection::sorted_set::SortedSet;

use super::members_reply;
use super::range::{Range, RangeKind, resolve_ranks};
use crate::budget::STORE_PASSES;
use crate::command::Parsed;
use crate::command::framework::args::{Args, is, parse_integer};
use crate::command::framework::declare::{FEW, LARGE, ReadCommand, WriteCommand, command};
use crate::command::framework::entry::{Category, Entry, Flag, Group, KeySpec};
use crate::command::framework::error;
use crate::command::framework::reply::length;
use crate::command::framework::typed::{look_up, look_up_range, store};
use crate::{Access, AccessMut, EventClass};

pub(in crate::command) const COMMANDS: &[&Entry] = &[
    &ZRANGE,
    &ZRANGEBYLEX,
    &ZRANGEBYSCORE,
    &ZRANGESTORE,
    &ZREVRANGE,
    &ZREVRANGEBYLEX,
    &ZREVRANGEBYSCORE,
];

const ZRANGE: Entry = Entry::new("zrange", -4, Group::SortedSet, "1.2.0")
    .flags(&[Flag::Readonly])
    .categories(&[Category::SortedSet])
    .keys(&[KeySpec::new("RO access", 1, 0, 1)])
    .syntax(
        "key start stop [sortby:BYSCORE|BYLEX] [REV] [offset_count:LIMIT offset count] [WITHSCORES]",
    )
    .parses_to::<ZRange>(|args| parse_range(args, None, None))
    .doc(
        "O(log(N)+M) for M members answered",
        "Returns the members in a rank, score or lexicographic range.",
    );

const ZREVRANGE: Entry = Entry::new("zrevrange", -4, Group::SortedSet, "1.2.0")
    .flags(&[Flag::Readonly])
    .categories(&[Category::SortedSet])
    .keys(&[KeySpec::new("RO access", 1, 0, 1)])
    .syntax("key start stop [WITHSCORES]")
    .parses_to::<ZRange>(|args| parse_range(args, Some(RangeKind::Rank), Some(true)))
    .doc(
        "O(log(N)+M) for M members answered",
        "Returns the members in a rank range, in descending order.",
    );

const ZRANGEBYSCORE: Entry = Entry::new("zrangebyscore", -4, Group::SortedSet, "1.0.5")
    .flags(&[Flag::Readonly])
    .categories(&[Category::SortedSet])
    .keys(&[KeySpec::new("RO access", 1, 0, 1)])
    .syntax("key min max [WITHSCORES] [offset_count:LIMIT offset count]")
    .parses_to::<ZRange>(|args| parse_range(args, Some(RangeKind::Score), Some(false)))
    .doc("O(log(N)+M) for M members answered", "Returns the members in a score range.");

const ZREVRANGEBYSCORE: Entry = Entry::new("zrevrangebyscore", -4, Group::SortedSet, "2.2.0")
    .flags(&[Flag::Readonly])
    .categories(&[Category::SortedSet])
    .keys(&[KeySpec::new("RO access", 1, 0, 1)])
    .syntax("key max min [WITHSCORES] [offset_count:LIMIT offset count]")
    .parses_to::<ZRange>(|args| parse_range(args, Some(RangeKind::Score), Some(true)))
    .doc(
        "O(log(N)+M) for M members answered",
        "Returns the members in a score range, in descending order.",
    );

const ZRANGEBYLEX: Entry = Entry::new("zrangebylex", -4, Group::SortedSet, "2.8.9")
    .flags(&[Flag::Readonly])
    .categories(&[Category::SortedSet])
    .keys(&[KeySpec::new("RO access", 1, 0, 1)])
    .syntax("key min max [offset_count:LIMIT offset count]")
    .parses_to::<ZRange>(|args| parse_range(args, Some(RangeKind::Lex), Some(false)))
    .doc("O(log(N)+M) for M members answered", "Returns the members in a lexicographic range.");

const ZREVRANGEBYLEX: Entry = Entry::new("zrevrangebylex", -4, Group::SortedSet, "2.8.9")
    .flags(&[Flag::Readonly])
    .categories(&[Category::SortedSet])
    .keys(&[KeySpec::new("RO access", 1, 0, 1)])
    .syntax("key max min [offset_count:LIMIT offset count]")
    .parses_to::<ZRange>(|args| parse_range(args, Some(RangeKind::Lex), Some(true)))
    .doc(
        "O(log(N)+M) for M members answered",
        "Returns the members in a lexicographic range, in descending order.",
    );

command! {
    /// ZRANGE, ZREVRANGE, ZRANGEBYSCORE, ZREVRANGEBYSCORE, ZRANGEBYLEX, ZREVRANGEBYLEX.
    read 40: ZRange [key] {
        key: Bytes,
        selection: Selection,
        /// WITHSCORES: whether to return the scores too.
        with_scores: bool,
    }
}

fn parse_range(
    args: &Args<'_>,
    by: Option<RangeKind>,
    is_reversed: Option<bool>,
) -> Result<Parsed, Reply> {
    let (selection, with_scores) = Selection::parse(&args[2..], by, is_reversed, true)?;
    Ok(ZRange { key: args.at(1), selection, with_scores }.into())
}

impl ReadCommand for ZRange {
    fn execute(&self, state: &dyn Access) -> Result<Reply, Reply> {
        let selection = &self.selection;
        let (set, ranks) = if let Range::Ranks { start, stop } = selection.range {
            let ranks = |len| resolve_ranks(start, stop, len, selection.is_reversed);
            look_up_range(state, &self.key, |len| selection.limit(ranks(len)))?
        } else {
            let set = look_up::<SortedSet>(state, &self.key)?.unwrap_or_default();
            let ranks = selection.ranks(&set, state);
            (set, ranks)
        };
        let members = set.range(ranks);
        if self.selection.is_reversed {
            members_reply(state.meter(), members.rev(), self.with_scores)
        } else {
            members_reply(state.meter(), members, self.with_scores)
        }
    }

    fn long_from(&self) -> usize {
        if self.selection.is_short() { usize::MAX } else { LARGE }
    }

    fn elements(&self, state: &dyn Access) -> u64 {
        let set = look_up::<SortedSet>(state, &self.key).ok().flatten();
        set.map_or(0, |set| self.selection.ranks(&set, state).len() as u64)
    }
}

const ZRANGESTORE: Entry = Entry::new("zrangestore", -5, Group::SortedSet, "6.2.0")
    .flags(&[Flag::Write, Flag::Denyoom])
    .categories(&[Category::SortedSet])
    .keys(&[KeySpec::new("OW update", 1, 0, 1), KeySpec::new("RO access", 2, 0, 1)])
    .syntax(
        "destination source min max [sortby:BYSCORE|BYLEX] [REV] [offset_count:LIMIT offset count]",
    )
    .parses_to::<ZRangeStore>(|args| {
        let (selection, _) = Selection::parse(&args[3..], None, None, false)?;
        Ok(ZRangeStore { to: args.at(1), from: args.at(2), selection }.into())
    })
    .doc("O(log(N)+M) for M members stored", "Stores the result of ZRANGE in a key.");

command! {
    /// ZRANGESTORE.
    write 41 long: ZRangeStore [to, from] { to: Bytes, from: Bytes, selection: Selection }
}

impl WriteCommand for ZRangeStore {
    fn execute(&self, state: &mut dyn AccessMut) -> Result<Reply, Reply> {
        let set = look_up::<SortedSet>(state, &self.from)?.unwrap_or_default();
        let ranks = self.selection.ranks(&set, state);
        let count = ranks.len();
        state.meter().scan_elements(&self.from, STORE_PASSES * count, 0)?;
        store(state, &self.to, &SortedSet::from_members(set.cloned(ranks).collect()))?;
        if count > 0 {
            state.notify(EventClass::SortedSet, "zrangestore", &self.to);
        }
        Ok(length(count))
    }

    fn reads(&self, key: &Bytes) -> bool {
        *key == self.from
    }
}

/// The range, direction and LIMIT of a range query.
#[derive(Clone, Debug, PartialEq)]
pub struct Selection {
    /// The range of members.
    pub range: Range,
    /// Whether to return the members in descending order.
    pub is_reversed: bool,
    /// The number of members to skip.
    pub offset: u64,
    /// The maximum number of members.
    pub count: u64,
}

fields!(Selection { range, is_reversed, offset, count });

impl Selection {
    /// Parses the bounds and the options after them. Also returns whether WITHSCORES was given.
    /// `by` and `is_reversed` are set if the command's name implies them.
    fn parse(
        args: &[Bytes],
        mut by: Option<RangeKind>,
        mut is_reversed: Option<bool>,
        may_have_scores: bool,
    ) -> Result<(Self, bool), Reply> {
        let (mut offset, mut count, mut with_scores) = (0, -1, false);
        let mut rest = &args[2..];
        while let Some((option, tail)) = rest.split_first() {
            rest = tail;
            if may_have_scores && is(option, "WITHSCORES") {
                with_scores = true;
            } else if is(option, "LIMIT")
                && let [first, second, tail @ ..] = rest
            {
                (offset, count, rest) = (parse_integer(first)?, parse_integer(second)?, tail);
            } else if is_reversed.is_none() && is(option, "REV") {
                is_reversed = Some(true);
            } else if by.is_none() && is(option, "BYLEX") {
                by = Some(RangeKind::Lex);
            } else if by.is_none() && is(option, "BYSCORE") {
                by = Some(RangeKind::Score);
            } else {
                return Err(error::fixed(error::SYNTAX));
            }
        }
        let (by, is_reversed) = (by.unwrap_or(RangeKind::Rank), is_reversed.unwrap_or(false));
        if by == RangeKind::Rank {
            if count != -1 {
                return Err(error::fixed(error::LIMIT_BY_RANK));
            }
            offset = 0;
        }
        if by == RangeKind::Lex && with_scores {
            return Err(error::fixed(error::SCORES_BY_LEX));
        }
        let (min, max) = match is_reversed && by != RangeKind::Rank {
            true => (&args[1], &args[0]),
            false => (&args[0], &args[1]),
        };
        let range = Range::parse(by, min, max)?;
        // A negative offset skips all members, and a negative count takes all.
        let or_max = |number: i64| u64::try_from(number).unwrap_or(u64::MAX);
        Ok((Self { range, is_reversed, offset: or_max(offset), count: or_max(count) }, with_scores))
    }

    /// Returns whether the query selects few members, regardless of the set's contents.
    fn is_short(&self) -> bool {
        let by_rank = match self.range {
            Range::Ranks { start, stop } if (start < 0) == (stop < 0) => {
                stop.saturating_sub(start) < FEW as i64
            }
            _ => false,
        };
        by_rank || self.count <= FEW
    }

    /// Returns the ranks of the selected members.
    fn ranks(&self, set: &SortedSet, state: &dyn Access) -> ops::Range<usize> {
        self.limit(self.range.resolve(set, self.is_reversed, state.rules()))
    }

    /// Applies LIMIT to the ranks of the members in the range.
    fn limit(&self, ranks: ops::Range<usize>) -> ops::Range<usize> {
        let ops::Range { start, end } = ranks;
        let offset = usize::try_from(self.offset).unwrap_or(usize::MAX).min(end - start);
        let count = usize::try_from(self.count).unwrap_or(usize::MAX).min(end - start - offset);
        if self.is_reversed {
            end - offset - count..end - offset
        } else {
            start + offset..start + offset + count
        }
    }
}
