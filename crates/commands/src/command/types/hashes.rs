//! Hash commands.

use bytes::Bytes;
use kontiki_types::codec::tagged;
use kontiki_values::collection::expiring_hash::ExpiringHash;
use kontiki_values::{Kind, Reply};

use super::element_scan::{Walk, parse_scan_with_values, scan_reply};
use super::hash_access::{
    charge_expired, look_up_fields, sample_fields, set_fields, update_field, write_back_hash,
};
use super::sampling::{Draw, parse_sample_options};
use crate::command::framework::args::{Args, fail};
use crate::command::framework::declare::{Cost, LARGE, ReadCommand, WriteCommand, command};
use crate::command::framework::entry::{Category, Entry, Flag, Group, KeySpec};
use crate::command::framework::error;
use crate::command::framework::reply::length;
use crate::command::framework::typed::{bulk, get_collection, look_up, look_up_len};
use crate::command::numeric::text;
use crate::command::{Extended, Parsed};
use crate::{Access, AccessMut, EventClass};

pub(crate) const COMMANDS: &[&Entry] = &[
    &HDEL,
    &HEXISTS,
    &HGET,
    &HGETALL,
    &HINCRBY,
    &HINCRBYFLOAT,
    &HKEYS,
    &HLEN,
    &HMGET,
    &HMSET,
    &HRANDFIELD,
    &HSCAN,
    &HSET,
    &HSETNX,
    &HSTRLEN,
    &HVALS,
];

const HDEL: Entry = Entry::new("hdel", -3, Group::Hash, "2.0.0")
    .flags(&[Flag::Write, Flag::Fast])
    .categories(&[Category::Hash])
    .keys(&[KeySpec::new("RW delete", 1, 0, 1)])
    .syntax("key field...")
    .parses_to::<HDel>(|args| Ok(HDel { key: args.at(1), fields: args.from(2) }.into()))
    .doc("O(N) in the number of fields", "Deletes fields from a hash.");

command! {
    /// HDEL.
    write 30: HDel [key] { key: Bytes, fields: Vec<Bytes> }
}

impl WriteCommand for HDel {
    fn execute(&self, state: &mut dyn AccessMut) -> Result<Reply, Reply> {
        let Some((mut hash, expires)) = get_collection::<ExpiringHash>(state, &self.key)? else {
            return Ok(Reply::Integer(0));
        };
        let now = state.now();
        let removed = self.fields.iter().filter(|field| hash.remove(field, now).is_some()).count();
        if removed > 0 {
            write_back_hash(state, &self.key, &hash, expires, "hdel");
        }
        Ok(length(removed))
    }

    fn only_frees(&self, _: kontiki_types::LogTime) -> bool {
        true
    }
}

const HEXISTS: Entry = Entry::new("hexists", 3, Group::Hash, "2.0.0")
    .flags(&[Flag::Readonly, Flag::Fast])
    .categories(&[Category::Hash])
    .keys(&[KeySpec::new("RO", 1, 0, 1)])
    .syntax("key field")
    .parses_to::<HLook>(|args| parse_lookup(args, FieldFact::Exists))
    .doc("O(1)", "Checks whether a hash has a field.");

const HGET: Entry = Entry::new("hget", 3, Group::Hash, "2.0.0")
    .flags(&[Flag::Readonly, Flag::Fast])
    .categories(&[Category::Hash])
    .keys(&[KeySpec::new("RO access", 1, 0, 1)])
    .syntax("key field")
    .parses_to::<HLook>(|args| parse_lookup(args, FieldFact::Value))
    .doc("O(1)", "Returns the value of a hash field.");

const HSTRLEN: Entry = Entry::new("hstrlen", 3, Group::Hash, "3.2.0")
    .flags(&[Flag::Readonly, Flag::Fast])
    .categories(&[Category::Hash])
    .keys(&[KeySpec::new("RO", 1, 0, 1)])
    .syntax("key field")
    .parses_to::<HLook>(|args| parse_lookup(args, FieldFact::Length))
    .doc("O(1)", "Returns the length of a hash field's value.");

command! {
    /// HGET, HEXISTS, HSTRLEN.
    read 30: HLook [key] {
        key: Bytes,
        field: Bytes,
        /// The property to return.
        fact: FieldFact,
    }
}

/// The property of a hash field to return.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FieldFact {
    /// The field's value.
    Value,
    /// Whether the field exists.
    Exists,
    /// The length of the field's value.
    Length,
}

tagged!(FieldFact, "hash field property", { 0 => Value {} 1 => Exists {} 2 => Length {} });

fn parse_lookup(args: &Args<'_>, fact: FieldFact) -> Result<Parsed, Reply> {
    Ok(HLook { key: args.at(1), field: args.at(2), fact }.into())
}

impl ReadCommand for HLook {
    fn hash_fields(&self) -> Option<&[Bytes]> {
        Some(std::slice::from_ref(&self.field))
    }

    fn execute(&self, state: &dyn Access) -> Result<Reply, Reply> {
        let hash = look_up_fields(state, &self.key, std::slice::from_ref(&self.field))?;
        let value = hash.get(&self.field, state.now());
        Ok(match self.fact {
            FieldFact::Value => value.map_or(Reply::Nil, bulk),
            FieldFact::Exists => Reply::Integer(i64::from(value.is_some())),
            FieldFact::Length => length(value.map_or(0, |value| value.len())),
        })
    }

    fn cost(&self) -> Cost {
        Cost::Lookup
    }
}

const HLEN: Entry = Entry::new("hlen", 2, Group::Hash, "2.0.0")
    .flags(&[Flag::Readonly, Flag::Fast])
    .categories(&[Category::Hash])
    .keys(&[KeySpec::new("RO", 1, 0, 1)])
    .syntax("key")
    .parses_to::<HLen>(|args| Ok(HLen { key: args.at(1) }.into()))
    .doc("O(1)", "Counts the fields of a hash.");

command! {
    /// HLEN.
    read 31: HLen [key] { key: Bytes }
}

impl ReadCommand for HLen {
    fn execute(&self, state: &dyn Access) -> Result<Reply, Reply> {
        look_up_len(state, &self.key, |hash: &ExpiringHash| hash.len(state.now())).map(length)
    }

    fn cost(&self) -> Cost {
        Cost::Lookup
    }
}

const HMGET: Entry = Entry::new("hmget", -3, Group::Hash, "2.0.0")
    .flags(&[Flag::Readonly, Flag::Fast])
    .categories(&[Category::Hash])
    .keys(&[KeySpec::new("RO access", 1, 0, 1)])
    .syntax("key field...")
    .parses_to::<HMGet>(|args| Ok(HMGet { key: args.at(1), fields: args.from(2) }.into()))
    .doc("O(N) in the number of fields", "Returns the values of several hash fields.");

command! {
    /// HMGET.
    read 32: HMGet [key] { key: Bytes, fields: Vec<Bytes> }
}

impl ReadCommand for HMGet {
    fn hash_fields(&self) -> Option<&[Bytes]> {
        Some(&self.fields)
    }

    fn execute(&self, state: &dyn Access) -> Result<Reply, Reply> {
        let (hash, now) = (look_up_fields(state, &self.key, &self.fields)?, state.now());
        let value = |field: &Bytes| hash.get(field, now).map_or(Reply::Nil, bulk);
        Ok(Reply::Array(state.meter().collect(self.fields.iter().map(value))?))
    }
}

const HGETALL: Entry = Entry::new("hgetall", 2, Group::Hash, "2.0.0")
    .flags(&[Flag::Readonly])
    .categories(&[Category::Hash])
    .keys(&[KeySpec::new("RO access", 1, 0, 1)])
    .tips(&["nondeterministic_output_order"])
    .syntax("key")
    .parses_to::<HGetAll>(|args| parse_getall(args, HashPart::Pairs))
    .doc("O(N) in the number of fields", "Returns all fields of a hash with their values.");

const HKEYS: Entry = Entry::new("hkeys", 2, Group::Hash, "2.0.0")
    .flags(&[Flag::Readonly])
    .categories(&[Category::Hash])
    .keys(&[KeySpec::new("RO access", 1, 0, 1)])
    .tips(&["nondeterministic_output_order"])
    .syntax("key")
    .parses_to::<HGetAll>(|args| parse_getall(args, HashPart::Fields))
    .doc("O(N) in the number of fields", "Returns all field names of a hash.");

const HVALS: Entry = Entry::new("hvals", 2, Group::Hash, "2.0.0")
    .flags(&[Flag::Readonly])
    .categories(&[Category::Hash])
    .keys(&[KeySpec::new("RO access", 1, 0, 1)])
    .tips(&["nondeterministic_output_order"])
    .syntax("key")
    .parses_to::<HGetAll>(|args| parse_getall(args, HashPart::Values))
    .doc("O(N) in the number of fields", "Returns all values of a hash.");

command! {
    /// HGETALL, HKEYS, HVALS.
    read 33: HGetAll [key] {
        key: Bytes,
        /// The parts to return.
        part: HashPart,
    }
}

/// The parts of a hash to return.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HashPart {
    /// Fields with values.
    Pairs,
    /// Fields.
    Fields,
    /// Values.
    Values,
}

tagged!(HashPart, "hash selection", { 0 => Pairs {} 1 => Fields {} 2 => Values {} });

fn parse_getall(args: &Args<'_>, part: HashPart) -> Result<Parsed, Reply> {
    Ok(HGetAll { key: args.at(1), part }.into())
}

impl ReadCommand for HGetAll {
    fn execute(&self, state: &dyn Access) -> Result<Reply, Reply> {
        let hash = look_up::<ExpiringHash>(state, &self.key)?.unwrap_or_default();
        charge_expired(state, &self.key, &hash, u64::MAX)?;
        let pairs = hash.iter(state.now()).map(|(field, value)| (bulk(field), bulk(value)));
        Ok(match self.part {
            HashPart::Pairs => Reply::Map(state.meter().collect_pairs(pairs)?),
            HashPart::Fields => Reply::Array(state.meter().collect(pairs.map(|(field, _)| field))?),
            HashPart::Values => Reply::Array(state.meter().collect(pairs.map(|(_, value)| value))?),
        })
    }

    fn long_from(&self) -> usize {
        LARGE
    }
}

const HSET: Entry = Entry::new("hset", -4, Group::Hash, "2.0.0")
    .flags(&[Flag::Write, Flag::Denyoom, Flag::Fast])
    .categories(&[Category::Hash])
    .keys(&[KeySpec::new("RW update", 1, 0, 1)])
    .syntax("key (field_value:field value)...")
    .parses_to::<HSet>(|args| parse_set(args, false, "hset"))
    .doc("O(N) in the number of fields given", "Sets fields of a hash.");

const HMSET: Entry = Entry::new("hmset", -4, Group::Hash, "2.0.0")
    .flags(&[Flag::Write, Flag::Denyoom, Flag::Fast])
    .categories(&[Category::Hash])
    .keys(&[KeySpec::new("RW update", 1, 0, 1)])
    .syntax("key (field_value:field value)...")
    .parses_to::<HSet>(|args| parse_set(args, true, "hmset"))
    .doc("O(N) in the number of fields given", "Sets fields like HSET, but returns OK.");

command! {
    /// HSET, HMSET.
    write 31: HSet [key] {
        key: Bytes,
        pairs: Vec<(Bytes, Bytes)>,
        /// HMSET: whether to reply OK rather than the number of new fields.
        is_silent: bool,
    }
}

fn parse_set(args: &Args<'_>, is_silent: bool, command: &str) -> Result<Parsed, Reply> {
    if !args.len().is_multiple_of(2) {
        return Err(error::wrong_arity(command));
    }
    let pairs = args[2..].as_chunks::<2>().0.iter().map(|pair| (pair[0].clone(), pair[1].clone()));
    Ok(HSet { key: args.at(1), pairs: pairs.collect(), is_silent }.into())
}

impl WriteCommand for HSet {
    fn execute(&self, state: &mut dyn AccessMut) -> Result<Reply, Reply> {
        let added = set_fields(state, &self.key, &self.pairs)?;
        state.notify(EventClass::Hash, "hset", &self.key);
        Ok(if self.is_silent { Reply::Ok } else { length(added) })
    }
}

const HSETNX: Entry = Entry::new("hsetnx", 4, Group::Hash, "2.0.0")
    .flags(&[Flag::Write, Flag::Denyoom, Flag::Fast])
    .categories(&[Category::Hash])
    .keys(&[KeySpec::new("RW insert", 1, 0, 1)])
    .syntax("key field value")
    .parses_to::<HSetNx>(|args| {
        Ok(HSetNx { key: args.at(1), field: args.at(2), value: args.at(3) }.into())
    })
    .doc("O(1)", "Sets a hash field if it does not exist.");

command! {
    /// HSETNX.
    write 32: HSetNx [key] { key: Bytes, field: Bytes, value: Bytes }
}

impl WriteCommand for HSetNx {
    fn execute(&self, state: &mut dyn AccessMut) -> Result<Reply, Reply> {
        let is_new = update_field(state, &self.key, &self.field, |value| {
            Ok((value.is_none(), value.is_none().then(|| self.value.clone())))
        })?;
        if is_new {
            state.notify(EventClass::Hash, "hset", &self.key);
        }
        Ok(Reply::Integer(i64::from(is_new)))
    }
}

const HINCRBY: Entry = Entry::new("hincrby", 4, Group::Hash, "2.0.0")
    .flags(&[Flag::Write, Flag::Denyoom, Flag::Fast])
    .categories(&[Category::Hash])
    .keys(&[KeySpec::new("RW access update", 1, 0, 1)])
    .syntax("key field increment")
    .parses_to::<HIncrBy>(|args| {
        Ok(HIncrBy { key: args.at(1), field: args.at(2), by: args.integer(3)? }.into())
    })
    .doc("O(1)", "Increments a hash field by an integer.");

command! {
    /// HINCRBY.
    write 33: HIncrBy [key] { key: Bytes, field: Bytes, by: i64 }
}

impl WriteCommand for HIncrBy {
    fn execute(&self, state: &mut dyn AccessMut) -> Result<Reply, Reply> {
        let sum = update_field(state, &self.key, &self.field, |value| {
            let before = match value {
                None => 0,
                Some(text) => {
                    text::parse_i64(text).ok_or_else(|| error::fixed(error::HASH_INTEGER))?
                }
            };
            let sum = before.checked_add(self.by).ok_or_else(|| error::fixed(error::OVERFLOW))?;
            Ok((sum, Some(text::format_i64(sum))))
        })?;
        state.notify(EventClass::Hash, "hincrby", &self.key);
        Ok(Reply::Integer(sum))
    }
}

const HINCRBYFLOAT: Entry = Entry::new("hincrbyfloat", 4, Group::Hash, "2.6.0")
    .flags(&[Flag::Write, Flag::Denyoom, Flag::Fast])
    .categories(&[Category::Hash])
    .keys(&[KeySpec::new("RW access update", 1, 0, 1)])
    .syntax("key field increment")
    .parses_to::<HIncrByFloat>(|args| match Extended::parse(&args[3]) {
        Some(by) if !by.is_finite() => fail("ERR value is NaN or Infinity"),
        Some(by) => Ok(HIncrByFloat { key: args.at(1), field: args.at(2), by }.into()),
        None => fail(error::NOT_A_FLOAT),
    })
    .doc("O(1)", "Increments a hash field by a float.");

command! {
    /// HINCRBYFLOAT.
    write 34: HIncrByFloat [key] { key: Bytes, field: Bytes, by: Extended }
}

impl WriteCommand for HIncrByFloat {
    fn execute(&self, state: &mut dyn AccessMut) -> Result<Reply, Reply> {
        let text = update_field(state, &self.key, &self.field, |value| {
            let before = match value {
                None => Extended::ZERO,
                Some(text) => {
                    Extended::parse(text).ok_or_else(|| error::fixed(error::HASH_FLOAT))?
                }
            };
            let sum = before.checked_add(self.by).ok_or_else(|| error::fixed(error::NOT_FINITE))?;
            let text = Bytes::from(sum.format());
            Ok((text.clone(), Some(text)))
        })?;
        state.meter().work(Extended::steps(&text))?;
        state.notify(EventClass::Hash, "hincrbyfloat", &self.key);
        Ok(Reply::Bulk(text))
    }
}

const HSCAN: Entry = Entry::new("hscan", -3, Group::Hash, "2.8.0")
    .flags(&[Flag::Readonly])
    .categories(&[Category::Hash])
    .keys(&[KeySpec::new("RO access", 1, 0, 1)])
    .tips(&["nondeterministic_output"])
    .syntax("key cursor [MATCH pattern] [COUNT count] [NOVALUES]")
    .parses_to::<HScan>(|args| {
        let key = args.at(1);
        parse_scan_with_values(args, Kind::Hash, |walk, with_values| match with_values {
            true => HScan { key, walk }.into(),
            false => HScanFields { key, walk }.into(),
        })
    })
    .also::<HScanFields>()
    .doc("O(COUNT) for each call", "Iterates over the fields of a hash with a cursor.");

command! {
    /// HSCAN.
    read 34: HScan [key] { key: Bytes, walk: Walk }
}

impl ReadCommand for HScan {
    fn execute(&self, state: &dyn Access) -> Result<Reply, Reply> {
        let hash = look_up::<ExpiringHash>(state, &self.key)?.unwrap_or_default();
        charge_expired(state, &self.key, &hash, self.walk.count)?;
        let step = |cursor, count| hash.scan(cursor, count, state.now());
        scan_reply(state, &self.key, &self.walk, step, |value, replies| replies.push(bulk(value)))
    }
}

command! {
    /// HSCAN with NOVALUES.
    read 122: HScanFields [key] { key: Bytes, walk: Walk }
}

impl ReadCommand for HScanFields {
    fn execute(&self, state: &dyn Access) -> Result<Reply, Reply> {
        let hash = look_up::<ExpiringHash>(state, &self.key)?.unwrap_or_default();
        charge_expired(state, &self.key, &hash, self.walk.count)?;
        let step = |cursor, count| hash.scan(cursor, count, state.now());
        scan_reply(state, &self.key, &self.walk, step, |_, _| {})
    }
}

const HRANDFIELD: Entry = Entry::new("hrandfield", -2, Group::Hash, "6.2.0")
    .flags(&[Flag::Readonly])
    .categories(&[Category::Hash])
    .keys(&[KeySpec::new("RO access", 1, 0, 1)])
    .tips(&["nondeterministic_output"])
    .syntax("key [options:count [WITHVALUES]]")
    .parses_to::<HRandField>(parse_random_field)
    .doc("O(N) in the number of fields answered", "Returns random fields of a hash.");

command! {
    /// HRANDFIELD.
    read 35: HRandField [key] {
        key: Bytes,
        draw: Draw,
        /// WITHVALUES: whether to return the values too.
        with_values: bool,
    }
}

fn parse_random_field(args: &Args<'_>) -> Result<Parsed, Reply> {
    let (draw, with_values) = parse_sample_options(args, "WITHVALUES")?;
    Ok(HRandField { key: args.at(1), draw, with_values }.into())
}

impl ReadCommand for HRandField {
    fn execute(&self, state: &dyn Access) -> Result<Reply, Reply> {
        let hash = look_up::<ExpiringHash>(state, &self.key)?.unwrap_or_default();
        let sample = sample_fields(state, &self.key, &hash, &self.draw)?.into_iter();
        Ok(match (self.draw.count, self.with_values) {
            (None, _) => sample.into_iter().next().map_or(Reply::Nil, |(field, _)| bulk(field)),
            (Some(_), false) => {
                Reply::Array(state.meter().collect(sample.map(|(field, _)| bulk(field)))?)
            }
            (Some(_), true) => {
                let pairs = sample.map(|(field, value)| (bulk(field), bulk(value)));
                Reply::Pairs(state.meter().collect_pairs(pairs)?)
            }
        })
    }

    fn long_from(&self) -> usize {
        self.draw.long_from()
    }
}
