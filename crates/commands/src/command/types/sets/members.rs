//! Commands on the members of a set: insertion, removal, lookup, sampling and scanning.

use bytes::Bytes;
use kontiki_types::LogTime;
use kontiki_values::collection::set::Set;
use kontiki_values::{Kind, Reply};

use crate::budget::INLINE_BYTES;
use crate::command::Parsed;
use crate::command::Write;
use crate::command::framework::args::{Args, fail};
use crate::command::framework::declare::{Cost, LARGE, ReadCommand, WriteCommand, command};
use crate::command::framework::entry::{Category, Entry, Flag, Group, KeySpec};
use crate::command::framework::error;
use crate::command::framework::reply::length;
use crate::command::framework::typed::{
    check_growth, get_collection, look_up, look_up_len, look_up_named, modify, update_in_place,
    write_back,
};
use crate::command::types::element_scan::{Walk, parse_scan, scan_reply};
use crate::command::types::lists::parse_at_least;
use crate::command::types::sampling::{Draw, parse_sample_count, sample_metered};
use crate::{Access, AccessMut, EventClass};

pub(in crate::command) const COMMANDS: &[&Entry] = &[
    &SADD,
    &SCARD,
    &SISMEMBER,
    &SMEMBERS,
    &SMISMEMBER,
    &SMOVE,
    &SPOP,
    &SRANDMEMBER,
    &SREM,
    &SSCAN,
];

const SADD: Entry = Entry::new("sadd", -3, Group::Set, "1.0.0")
    .flags(&[Flag::Write, Flag::Denyoom, Flag::Fast])
    .categories(&[Category::Set])
    .keys(&[KeySpec::new("RW insert", 1, 0, 1)])
    .syntax("key member...")
    .parses_to::<SAdd>(|args| Ok(SAdd { key: args.at(1), members: args.from(2) }.into()))
    .doc("O(1) for each member", "Adds members to a set.");

command! {
    /// SADD.
    write 90: SAdd [key] { key: Bytes, members: Vec<Bytes> }
}

impl WriteCommand for SAdd {
    fn execute(&self, state: &mut dyn AccessMut) -> Result<Reply, Reply> {
        let added = update_in_place(state, &self.key, |set: &mut Set| {
            let added = self.members.iter().filter(|member| set.insert(member)).count();
            Ok((added, added > 0))
        })?;
        if added > 0 {
            state.notify(EventClass::Set, "sadd", &self.key);
        }
        Ok(length(added))
    }
}

const SREM: Entry = Entry::new("srem", -3, Group::Set, "1.0.0")
    .flags(&[Flag::Write, Flag::Fast])
    .categories(&[Category::Set])
    .keys(&[KeySpec::new("RW delete", 1, 0, 1)])
    .syntax("key member...")
    .parses_to::<SRem>(|args| Ok(SRem { key: args.at(1), members: args.from(2) }.into()))
    .doc("O(1) for each member", "Removes members from a set.");

command! {
    /// SREM.
    write 91: SRem [key] { key: Bytes, members: Vec<Bytes> }
}

impl WriteCommand for SRem {
    fn execute(&self, state: &mut dyn AccessMut) -> Result<Reply, Reply> {
        let Some((mut set, expires)) = get_collection::<Set>(state, &self.key)? else {
            return Ok(Reply::Integer(0));
        };
        let removed = self.members.iter().filter(|member| set.remove(member)).count();
        if removed > 0 {
            state.notify(EventClass::Set, "srem", &self.key);
            write_back(state, &self.key, &set, expires);
        }
        Ok(length(removed))
    }

    fn only_frees(&self, _: LogTime) -> bool {
        true
    }
}

const SMOVE: Entry = Entry::new("smove", 4, Group::Set, "1.0.0")
    .flags(&[Flag::Write, Flag::Fast])
    .categories(&[Category::Set])
    .keys(&[KeySpec::new("RW access delete", 1, 0, 1), KeySpec::new("RW insert", 2, 0, 1)])
    .syntax("source destination member")
    .parses_to::<SMove>(|args| {
        Ok(SMove { from: args.at(1), to: args.at(2), member: args.at(3) }.into())
    })
    .doc("O(1)", "Moves a member from one set to another.");

command! {
    /// SMOVE.
    write 92: SMove [from, to] { from: Bytes, to: Bytes, member: Bytes }
}

impl WriteCommand for SMove {
    fn execute(&self, state: &mut dyn AccessMut) -> Result<Reply, Reply> {
        let Self { from, to, member } = self;
        let Some((mut source, expires)) = get_collection::<Set>(state, from)? else {
            return Ok(Reply::Integer(0));
        };
        let (mut target, target_expires) = get_collection::<Set>(state, to)?.unwrap_or_default();
        if from == to || !source.remove(member) {
            return Ok(Reply::Integer(i64::from(source.contains(member))));
        }
        let is_new = target.insert(member);
        check_growth(state, &target)?;
        state.notify(EventClass::Set, "srem", from);
        write_back(state, from, &source, expires);
        if is_new {
            write_back(state, to, &target, target_expires);
            state.notify(EventClass::Set, "sadd", to);
        }
        Ok(Reply::Integer(1))
    }

    fn effect_on(&self, key: &Bytes, _: &Reply) -> Option<Write> {
        let (key, members) = (key.clone(), vec![self.member.clone()]);
        Some(if key == self.from {
            SRem { key, members }.into()
        } else {
            SAdd { key, members }.into()
        })
    }
}

const SISMEMBER: Entry = Entry::new("sismember", 3, Group::Set, "1.0.0")
    .flags(&[Flag::Readonly, Flag::Fast])
    .categories(&[Category::Set])
    .keys(&[KeySpec::new("RO", 1, 0, 1)])
    .syntax("key member")
    .parses_to::<SIsMember>(|args| Ok(SIsMember { key: args.at(1), member: args.at(2) }.into()))
    .doc("O(1)", "Checks whether a set contains a member.");

command! {
    /// SISMEMBER.
    read 90: SIsMember [key] { key: Bytes, member: Bytes }
}

impl ReadCommand for SIsMember {
    fn execute(&self, state: &dyn Access) -> Result<Reply, Reply> {
        let set: Set = look_up_named(state, &self.key, std::slice::from_ref(&self.member))?;
        Ok(Reply::Integer(i64::from(set.contains(&self.member))))
    }

    fn cost(&self) -> Cost {
        Cost::Lookup
    }
}

const SMISMEMBER: Entry = Entry::new("smismember", -3, Group::Set, "6.2.0")
    .flags(&[Flag::Readonly, Flag::Fast])
    .categories(&[Category::Set])
    .keys(&[KeySpec::new("RO access", 1, 0, 1)])
    .syntax("key member...")
    .parses_to::<SMIsMember>(
        |args| Ok(SMIsMember { key: args.at(1), members: args.from(2) }.into()),
    )
    .doc("O(1) for each member", "Checks which of several members a set contains.");

command! {
    /// SMISMEMBER.
    read 91: SMIsMember [key] { key: Bytes, members: Vec<Bytes> }
}

impl ReadCommand for SMIsMember {
    fn execute(&self, state: &dyn Access) -> Result<Reply, Reply> {
        let set: Set = look_up_named(state, &self.key, &self.members)?;
        let contains = |member: &Bytes| Reply::Integer(i64::from(set.contains(member)));
        Ok(Reply::Array(self.members.iter().map(contains).collect()))
    }
}

const SCARD: Entry = Entry::new("scard", 2, Group::Set, "1.0.0")
    .flags(&[Flag::Readonly, Flag::Fast])
    .categories(&[Category::Set])
    .keys(&[KeySpec::new("RO", 1, 0, 1)])
    .syntax("key")
    .parses_to::<SCard>(|args| Ok(SCard { key: args.at(1) }.into()))
    .doc("O(1)", "Returns a set's cardinality.");

command! {
    /// SCARD.
    read 92: SCard [key] { key: Bytes }
}

impl ReadCommand for SCard {
    fn execute(&self, state: &dyn Access) -> Result<Reply, Reply> {
        look_up_len(state, &self.key, Set::len).map(length)
    }

    fn cost(&self) -> Cost {
        Cost::Lookup
    }
}

const SMEMBERS: Entry = Entry::new("smembers", 2, Group::Set, "1.0.0")
    .flags(&[Flag::Readonly])
    .categories(&[Category::Set])
    .keys(&[KeySpec::new("RO access", 1, 0, 1)])
    .tips(&["nondeterministic_output_order"])
    .syntax("key")
    .parses_to::<SMembers>(|args| Ok(SMembers { key: args.at(1) }.into()))
    .doc("O(N) in the number of members", "Returns all members of a set.");

command! {
    /// SMEMBERS.
    read 93: SMembers [key] { key: Bytes }
}

impl ReadCommand for SMembers {
    fn execute(&self, state: &dyn Access) -> Result<Reply, Reply> {
        let set = look_up::<Set>(state, &self.key)?.unwrap_or_default();
        Ok(Reply::Set(state.meter().collect(set.iter().map(Reply::Bulk))?))
    }

    fn long_from(&self) -> usize {
        LARGE
    }
}

const SPOP: Entry = Entry::new("spop", -2, Group::Set, "1.0.0")
    .flags(&[Flag::Write, Flag::Fast])
    .categories(&[Category::Set])
    .keys(&[KeySpec::new("RW access delete", 1, 0, 1)])
    .tips(&["nondeterministic_output"])
    .syntax("key [count]")
    .parses_to::<SPop>(parse_pop)
    .doc("O(1) for each member", "Pops random members from a set.");

command! {
    /// SPOP.
    write 93: SPop [key] { key: Bytes, draw: Draw }
}

fn parse_pop(args: &Args<'_>) -> Result<Parsed, Reply> {
    if args.len() > 3 {
        return fail(error::SYNTAX);
    }
    let count = args.get(2).map(|count| parse_at_least(0, Some(count), error::NOT_POSITIVE));
    let count = count.transpose()?.map(u64::cast_signed);
    Ok(SPop { key: args.at(1), draw: Draw { count, seed: args.random() } }.into())
}

impl WriteCommand for SPop {
    fn execute(&self, state: &mut dyn AccessMut) -> Result<Reply, Reply> {
        let (set, expires) = get_collection::<Set>(state, &self.key)?.unwrap_or_default();
        let indexes = sample_metered(state.meter(), &self.key, &self.draw, set.len())?;
        let sample: Vec<Bytes> = indexes.into_iter().filter_map(|at| set.at(at)).collect();
        if !sample.is_empty() {
            state.notify(EventClass::Set, "spop", &self.key);
        }
        if sample.len() == set.len() {
            state.delete(&self.key);
        } else if !sample.is_empty() {
            let is_minor = matches!(&sample[..], [member] if member.len() <= INLINE_BYTES);
            modify(state, &self.key, (set, expires), is_minor, |set| {
                sample.iter().for_each(|member| _ = set.remove(member));
            })?;
        }
        let mut sample = sample.into_iter().map(Reply::Bulk);
        Ok(match self.draw.count {
            None => sample.next().unwrap_or(Reply::Nil),
            Some(_) => Reply::Set(sample.collect()),
        })
    }

    fn only_frees(&self, _: LogTime) -> bool {
        true
    }
}

const SRANDMEMBER: Entry = Entry::new("srandmember", -2, Group::Set, "1.0.0")
    .flags(&[Flag::Readonly])
    .categories(&[Category::Set])
    .keys(&[KeySpec::new("RO access", 1, 0, 1)])
    .tips(&["nondeterministic_output"])
    .syntax("key [count]")
    .parses_to::<SRandMember>(|args| {
        if args.len() > 3 {
            return fail(error::SYNTAX);
        }
        let count = args.get(2).map(parse_sample_count).transpose()?;
        let draw = Draw::new(count, args.random(), false)?;
        Ok(SRandMember { key: args.at(1), draw }.into())
    })
    .doc("O(N) in the number of members answered", "Returns random members of a set.");

command! {
    /// SRANDMEMBER.
    read 94: SRandMember [key] { key: Bytes, draw: Draw }
}

impl ReadCommand for SRandMember {
    fn execute(&self, state: &dyn Access) -> Result<Reply, Reply> {
        let set = look_up::<Set>(state, &self.key)?.unwrap_or_default();
        let indexes = sample_metered(state.meter(), &self.key, &self.draw, set.len())?;
        let mut sample = indexes.into_iter().filter_map(|at| set.at(at)).map(Reply::Bulk);
        Ok(match self.draw.count {
            None => sample.next().unwrap_or(Reply::Nil),
            Some(_) => Reply::Array(state.meter().collect(sample)?),
        })
    }

    fn long_from(&self) -> usize {
        self.draw.long_from()
    }
}

const SSCAN: Entry = Entry::new("sscan", -3, Group::Set, "2.8.0")
    .flags(&[Flag::Readonly])
    .categories(&[Category::Set])
    .keys(&[KeySpec::new("RO access", 1, 0, 1)])
    .tips(&["nondeterministic_output"])
    .syntax("key cursor [MATCH pattern] [COUNT count]")
    .parses_to::<SScan>(|args| {
        let key = args.at(1);
        parse_scan(args, Kind::Set, |walk| SScan { key: key.clone(), walk }.into())
    })
    .doc("O(COUNT) for each call", "Iterates over the members of a set with a cursor.");

command! {
    /// SSCAN.
    read 95: SScan [key] { key: Bytes, walk: Walk }
}

impl ReadCommand for SScan {
    fn execute(&self, state: &dyn Access) -> Result<Reply, Reply> {
        let set = look_up::<Set>(state, &self.key)?.unwrap_or_default();
        scan_reply(
            state,
            &self.key,
            &self.walk,
            |cursor, count| set.scan(cursor, count),
            |(), _| {},
        )
    }
}
