//! Commands on individual members of a sorted set: scores, ranks, removal, sampling and scanning.

use bytes::Bytes;
use kontiki_types::LogTime;
use kontiki_values::collection::Collection;
use kontiki_values::collection::sorted_set::SortedSet;
use kontiki_values::{Kind, Reply};

use super::members_reply;
use crate::command::Parsed;
use crate::command::framework::args::{Args, fail, is};
use crate::command::framework::declare::{Cost, ReadCommand, WriteCommand, command};
use crate::command::framework::entry::{Category, Entry, Flag, Group, KeySpec};
use crate::command::framework::error;
use crate::command::framework::reply::length;
use crate::command::framework::typed::{
    bulk, get_collection, look_up, look_up_len, look_up_named, write_back,
};
use crate::command::numeric::text;
use crate::command::types::element_scan::{Walk, parse_scan, scan_reply};
use crate::command::types::sampling::{Draw, parse_sample_options, sample_metered};
use crate::{Access, AccessMut, EventClass};

pub(in crate::command) const COMMANDS: &[&Entry] =
    &[&ZCARD, &ZMSCORE, &ZRANDMEMBER, &ZRANK, &ZREM, &ZREVRANK, &ZSCAN, &ZSCORE];

const ZCARD: Entry = Entry::new("zcard", 2, Group::SortedSet, "1.2.0")
    .flags(&[Flag::Readonly, Flag::Fast])
    .categories(&[Category::SortedSet])
    .keys(&[KeySpec::new("RO", 1, 0, 1)])
    .syntax("key")
    .parses_to::<ZCard>(|args| Ok(ZCard { key: args.at(1) }.into()))
    .doc("O(1)", "Returns a sorted set's cardinality.");

command! {
    /// ZCARD.
    read 42: ZCard [key] { key: Bytes }
}

impl ReadCommand for ZCard {
    fn execute(&self, state: &dyn Access) -> Result<Reply, Reply> {
        look_up_len(state, &self.key, SortedSet::len).map(length)
    }

    fn cost(&self) -> Cost {
        Cost::Lookup
    }
}

const ZSCORE: Entry = Entry::new("zscore", 3, Group::SortedSet, "1.2.0")
    .flags(&[Flag::Readonly, Flag::Fast])
    .categories(&[Category::SortedSet])
    .keys(&[KeySpec::new("RO access", 1, 0, 1)])
    .syntax("key member")
    .parses_to::<ZScore>(|args| Ok(ZScore { key: args.at(1), member: args.at(2) }.into()))
    .doc("O(1)", "Returns a member's score.");

command! {
    /// ZSCORE.
    read 43: ZScore [key] { key: Bytes, member: Bytes }
}

impl ReadCommand for ZScore {
    fn execute(&self, state: &dyn Access) -> Result<Reply, Reply> {
        let set: SortedSet = look_up_named(state, &self.key, std::slice::from_ref(&self.member))?;
        Ok(set.score(&self.member).map_or(Reply::Nil, Reply::Double))
    }

    fn cost(&self) -> Cost {
        Cost::Lookup
    }
}

const ZMSCORE: Entry = Entry::new("zmscore", -3, Group::SortedSet, "6.2.0")
    .flags(&[Flag::Readonly, Flag::Fast])
    .categories(&[Category::SortedSet])
    .keys(&[KeySpec::new("RO access", 1, 0, 1)])
    .syntax("key member...")
    .parses_to::<ZMScore>(|args| Ok(ZMScore { key: args.at(1), members: args.from(2) }.into()))
    .doc("O(N) in the number of members asked for", "Returns the scores of several members.");

command! {
    /// ZMSCORE.
    read 44: ZMScore [key] { key: Bytes, members: Vec<Bytes> }
}

impl ReadCommand for ZMScore {
    fn execute(&self, state: &dyn Access) -> Result<Reply, Reply> {
        let set: SortedSet = look_up_named(state, &self.key, &self.members)?;
        let score = |member: &Bytes| set.score(member).map_or(Reply::Nil, Reply::Double);
        Ok(Reply::Array(self.members.iter().map(score).collect()))
    }
}

const ZRANK: Entry = Entry::new("zrank", -3, Group::SortedSet, "2.0.0")
    .flags(&[Flag::Readonly, Flag::Fast])
    .categories(&[Category::SortedSet])
    .keys(&[KeySpec::new("RO access", 1, 0, 1)])
    .syntax("key member [WITHSCORE]")
    .parses_to::<ZRank>(|args| parse_rank(args, false))
    .also::<ZRankWithScore>()
    .doc("O(log(N))", "Returns a member's rank, from the lowest score.");

const ZREVRANK: Entry = Entry::new("zrevrank", -3, Group::SortedSet, "2.0.0")
    .flags(&[Flag::Readonly, Flag::Fast])
    .categories(&[Category::SortedSet])
    .keys(&[KeySpec::new("RO access", 1, 0, 1)])
    .syntax("key member [WITHSCORE]")
    .parses_to::<ZRank>(|args| parse_rank(args, true))
    .doc("O(log(N))", "Returns a member's rank, from the highest score.");

command! {
    /// ZRANK, ZREVRANK.
    read 45: ZRank [key] {
        key: Bytes,
        member: Bytes,
        /// ZREVRANK: whether to rank from the highest score.
        is_reversed: bool,
    }
}

fn parse_rank(args: &Args<'_>, is_reversed: bool) -> Result<Parsed, Reply> {
    let (key, member) = (args.at(1), args.at(2));
    match &args[3..] {
        [] => Ok(ZRank { key, member, is_reversed }.into()),
        [option] if is(option, "WITHSCORE") => {
            Ok(ZRankWithScore { key, member, is_reversed }.into())
        }
        [_] => fail(error::SYNTAX),
        _ => Err(error::wrong_arity(if is_reversed { "zrevrank" } else { "zrank" })),
    }
}

fn rank_reply(set: &SortedSet, member: &Bytes, is_reversed: bool) -> Option<Reply> {
    let rank = set.rank(member)?;
    Some(length(if is_reversed { set.len() - 1 - rank } else { rank }))
}

impl ReadCommand for ZRank {
    fn execute(&self, state: &dyn Access) -> Result<Reply, Reply> {
        let set = look_up::<SortedSet>(state, &self.key)?.unwrap_or_default();
        Ok(rank_reply(&set, &self.member, self.is_reversed).unwrap_or(Reply::Nil))
    }

    fn cost(&self) -> Cost {
        Cost::Lookup
    }
}

command! {
    /// ZRANK and ZREVRANK with WITHSCORE.
    read 121: ZRankWithScore [key] { key: Bytes, member: Bytes, is_reversed: bool }
}

impl ReadCommand for ZRankWithScore {
    fn execute(&self, state: &dyn Access) -> Result<Reply, Reply> {
        let set = look_up::<SortedSet>(state, &self.key)?.unwrap_or_default();
        let found = rank_reply(&set, &self.member, self.is_reversed).zip(set.score(&self.member));
        Ok(found.map_or(Reply::NilArray, |(rank, score)| {
            Reply::Array(vec![rank, Reply::Double(score)])
        }))
    }

    fn cost(&self) -> Cost {
        Cost::Lookup
    }
}

const ZREM: Entry = Entry::new("zrem", -3, Group::SortedSet, "1.2.0")
    .flags(&[Flag::Write, Flag::Fast])
    .categories(&[Category::SortedSet])
    .keys(&[KeySpec::new("RW delete", 1, 0, 1)])
    .syntax("key member...")
    .parses_to::<ZRem>(|args| Ok(ZRem { key: args.at(1), members: args.from(2) }.into()))
    .doc("O(M*log(N)) for M members", "Removes members from a sorted set.");

command! {
    /// ZREM.
    write 45: ZRem [key] { key: Bytes, members: Vec<Bytes> }
}

impl WriteCommand for ZRem {
    fn execute(&self, state: &mut dyn AccessMut) -> Result<Reply, Reply> {
        let Some((mut set, expires)) = get_collection::<SortedSet>(state, &self.key)? else {
            return Ok(Reply::Integer(0));
        };
        let removed = self.members.iter().filter(|member| set.remove(member)).count();
        if removed > 0 {
            state.notify(EventClass::SortedSet, "zrem", &self.key);
            write_back(state, &self.key, &set, expires);
        }
        Ok(length(removed))
    }

    fn only_frees(&self, _: LogTime) -> bool {
        true
    }
}

const ZRANDMEMBER: Entry = Entry::new("zrandmember", -2, Group::SortedSet, "6.2.0")
    .flags(&[Flag::Readonly])
    .categories(&[Category::SortedSet])
    .keys(&[KeySpec::new("RO access", 1, 0, 1)])
    .tips(&["nondeterministic_output"])
    .syntax("key [options:count [WITHSCORES]]")
    .parses_to::<ZRandMember>(|args| {
        let (draw, with_scores) = parse_sample_options(args, "WITHSCORES")?;
        Ok(ZRandMember { key: args.at(1), draw, with_scores }.into())
    })
    .doc("O(N) in the number of members answered", "Returns random members of a sorted set.");

command! {
    /// ZRANDMEMBER.
    read 46: ZRandMember [key] {
        key: Bytes,
        draw: Draw,
        /// WITHSCORES: whether to return the scores too.
        with_scores: bool,
    }
}

impl ReadCommand for ZRandMember {
    fn execute(&self, state: &dyn Access) -> Result<Reply, Reply> {
        let set = look_up::<SortedSet>(state, &self.key)?.unwrap_or_default();
        let indexes = sample_metered(state.meter(), &self.key, &self.draw, set.len())?;
        let mut sample = indexes.into_iter().filter_map(|at| set.at(at));
        Ok(match self.draw.count {
            None => sample.next().map_or(Reply::Nil, |member| bulk(&member.name)),
            Some(_) => members_reply(state.meter(), sample, self.with_scores)?,
        })
    }

    fn long_from(&self) -> usize {
        self.draw.long_from()
    }
}

const ZSCAN: Entry = Entry::new("zscan", -3, Group::SortedSet, "2.8.0")
    .flags(&[Flag::Readonly])
    .categories(&[Category::SortedSet])
    .keys(&[KeySpec::new("RO access", 1, 0, 1)])
    .tips(&["nondeterministic_output"])
    .syntax("key cursor [MATCH pattern] [COUNT count]")
    .parses_to::<ZScan>(|args| {
        let key = args.at(1);
        parse_scan(args, Kind::SortedSet, |walk| ZScan { key: key.clone(), walk }.into())
    })
    .doc("O(COUNT) for each call", "Iterates over the members of a sorted set with a cursor.");

command! {
    /// ZSCAN.
    read 47: ZScan [key] { key: Bytes, walk: Walk }
}

impl ReadCommand for ZScan {
    fn execute(&self, state: &dyn Access) -> Result<Reply, Reply> {
        /// Up to this magnitude, Redis stores and prints a small set's integral scores as integers.
        const INTEGER_MAX: f64 = (1_u64 << 62) as f64;
        let set = look_up::<SortedSet>(state, &self.key)?.unwrap_or_default();
        let text = |score: f64| {
            let is_integer = score.trunc() == score && score.abs() <= INTEGER_MAX;
            if set.is_large() {
                // Here, Redis 7.4 still prints 17 digits.
                text::format_f64(score).into()
            } else if is_integer {
                text::format_i64(score as i64)
            } else {
                text::format_double_at(state.rules(), score).into()
            }
        };
        let step = |cursor, count| set.scan(cursor, count);
        scan_reply(state, &self.key, &self.walk, step, |score, replies| {
            replies.push(Reply::Bulk(text(*score)))
        })
    }
}
