//! Unions, intersections and differences of sets.

use std::collections::BTreeSet;

use bytes::Bytes;
use kontiki_types::codec::tagged;
use kontiki_values::Reply;
use kontiki_values::collection::Collection;
use kontiki_values::collection::set::Set;

use crate::budget::ELEMENT_BYTES;
use crate::command::Parsed;
use crate::command::framework::args::{Args, fail, is};
use crate::command::framework::declare::{Cost, LARGE, ReadCommand, WriteCommand, command};
use crate::command::framework::entry::{Begin, Category, Entry, Find, Flag, Group, KeySpec};
use crate::command::framework::error;
use crate::command::framework::reply::length;
use crate::command::framework::traits::short_search_max;
use crate::command::framework::typed::{self, look_up};
use crate::command::types::lists::parse_at_least;
use crate::{Access, AccessMut, EventClass, Meter};

pub(in crate::command) const COMMANDS: &[&Entry] =
    &[&SDIFF, &SDIFFSTORE, &SINTER, &SINTERCARD, &SINTERSTORE, &SUNION, &SUNIONSTORE];

const SUNION: Entry = Entry::new("sunion", -2, Group::Set, "1.0.0")
    .flags(&[Flag::Readonly])
    .categories(&[Category::Set])
    .keys(&[KeySpec::new("RO access", 1, -1, 1)])
    .tips(&["nondeterministic_output_order"])
    .syntax("key...")
    .parses_to::<SCombine>(
        |args| Ok(SCombine { keys: args.from(1), by: Combination::Union }.into()),
    )
    .doc("O(N) in the number of all members", "Returns the union of sets.");

const SINTER: Entry = Entry::new("sinter", -2, Group::Set, "1.0.0")
    .flags(&[Flag::Readonly])
    .categories(&[Category::Set])
    .keys(&[KeySpec::new("RO access", 1, -1, 1)])
    .tips(&["nondeterministic_output_order"])
    .syntax("key...")
    .parses_to::<SCombine>(|args| {
        Ok(SCombine { keys: args.from(1), by: Combination::Intersection }.into())
    })
    .doc("O(N*M) for M sets, the smallest with N members", "Returns the intersection of sets.");

const SDIFF: Entry = Entry::new("sdiff", -2, Group::Set, "1.0.0")
    .flags(&[Flag::Readonly])
    .categories(&[Category::Set])
    .keys(&[KeySpec::new("RO access", 1, -1, 1)])
    .tips(&["nondeterministic_output_order"])
    .syntax("key...")
    .parses_to::<SCombine>(|args| {
        Ok(SCombine { keys: args.from(1), by: Combination::Difference }.into())
    })
    .doc(
        "O(N) in the number of all members",
        "Returns the members of the first set that are in none of the others.",
    );

command! {
    /// SUNION, SINTER, SDIFF.
    read 96: SCombine [keys] { keys: Vec<Bytes>, by: Combination }
}

/// A set operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Combination {
    /// The members of any set.
    Union,
    /// The members common to all sets.
    Intersection,
    /// The members of the first set that are in no other.
    Difference,
}

tagged!(Combination, "set operation", {
    0 => Union {}
    1 => Intersection {}
    2 => Difference {}
});

impl ReadCommand for SCombine {
    fn execute(&self, state: &dyn Access) -> Result<Reply, Reply> {
        let set = combine(load_sets_metered(state, &self.keys, self.by)?, self.by);
        Ok(Reply::Set(state.meter().collect(set.iter().map(Reply::Bulk))?))
    }

    fn is_short(&self, state: &dyn Access) -> bool {
        self.by == Combination::Intersection && intersects_quickly(state, &self.keys, 0)
    }

    fn cost(&self) -> Cost {
        Cost::Long
    }

    fn long_from(&self) -> usize {
        LARGE
    }
}

const SUNIONSTORE: Entry = Entry::new("sunionstore", -3, Group::Set, "1.0.0")
    .flags(&[Flag::Write, Flag::Denyoom])
    .categories(&[Category::Set])
    .keys(&[KeySpec::new("OW update", 1, 0, 1), KeySpec::new("RO access", 2, -1, 1)])
    .syntax("destination key...")
    .parses_to::<SCombineStore>(|args| parse_store(args, Combination::Union))
    .doc("O(N) in the number of all members", "Stores the result of SUNION in a key.");

const SINTERSTORE: Entry = Entry::new("sinterstore", -3, Group::Set, "1.0.0")
    .flags(&[Flag::Write, Flag::Denyoom])
    .categories(&[Category::Set])
    .keys(&[KeySpec::new("OW update", 1, 0, 1), KeySpec::new("RO access", 2, -1, 1)])
    .syntax("destination key...")
    .parses_to::<SCombineStore>(|args| parse_store(args, Combination::Intersection))
    .doc("O(N*M) for M sets, the smallest with N members", "Stores the result of SINTER in a key.");

const SDIFFSTORE: Entry = Entry::new("sdiffstore", -3, Group::Set, "1.0.0")
    .flags(&[Flag::Write, Flag::Denyoom])
    .categories(&[Category::Set])
    .keys(&[KeySpec::new("OW update", 1, 0, 1), KeySpec::new("RO access", 2, -1, 1)])
    .syntax("destination key...")
    .parses_to::<SCombineStore>(|args| parse_store(args, Combination::Difference))
    .doc("O(N) in the number of all members", "Stores the result of SDIFF in a key.");

command! {
    /// SUNIONSTORE, SINTERSTORE, SDIFFSTORE.
    write 94 long: SCombineStore [to, keys] { to: Bytes, keys: Vec<Bytes>, by: Combination }
}

fn parse_store(args: &Args<'_>, by: Combination) -> Result<Parsed, Reply> {
    Ok(SCombineStore { to: args.at(1), keys: args.from(2), by }.into())
}

impl WriteCommand for SCombineStore {
    fn execute(&self, state: &mut dyn AccessMut) -> Result<Reply, Reply> {
        let set = combine(load_sets_metered(state, &self.keys, self.by)?, self.by);
        let event = match self.by {
            Combination::Union => "sunionstore",
            Combination::Intersection => "sinterstore",
            Combination::Difference => "sdiffstore",
        };
        typed::store(state, &self.to, &set)?;
        if set.len() > 0 {
            state.notify(EventClass::Set, event, &self.to);
        }
        Ok(length(set.len()))
    }

    fn reads(&self, key: &Bytes) -> bool {
        *key != self.to || self.keys.contains(key)
    }
}

const SINTERCARD: Entry = Entry::new("sintercard", -3, Group::Set, "7.0.0")
    .flags(&[Flag::Readonly, Flag::MovableKeys])
    .categories(&[Category::Set])
    .keys(&[KeySpec {
        flags: "RO access",
        begin: Begin::Index(1),
        find: Find::Count { at: 0, first: 1, step: 1 },
    }])
    .syntax("numkeys# key... [LIMIT limit#]")
    .parses_to::<SInterCard>(parse_count)
    .doc(
        "O(N*M) for M sets, the smallest with N members",
        "Returns the cardinality of the intersection of sets.",
    );

command! {
    /// SINTERCARD.
    read 97: SInterCard [keys] {
        keys: Vec<Bytes>,
        /// LIMIT: the count to stop at, or 0 for no limit.
        limit: u64,
    }
}

fn parse_count(args: &Args<'_>) -> Result<Parsed, Reply> {
    let count = parse_at_least(1, args.get(1), error::NO_KEYS)?;
    let count = usize::try_from(count).unwrap_or(usize::MAX);
    let Some((keys, options)) = args[2..].split_at_checked(count) else {
        return fail(error::TOO_MANY_KEYS);
    };
    Ok(SInterCard { keys: keys.to_vec(), limit: parse_limit(options)? }.into())
}

/// Parses LIMIT options, and returns the last one, or 0 if there is none.
pub(in crate::command) fn parse_limit(mut options: &[Bytes]) -> Result<u64, Reply> {
    let mut limit = 0;
    while let Some((option, rest)) = options.split_first() {
        let Some((value, rest)) = rest.split_first().filter(|_| is(option, "LIMIT")) else {
            return Err(error::fixed(error::SYNTAX));
        };
        limit = parse_at_least(0, Some(value), error::LIMIT_NEGATIVE)?;
        options = rest;
    }
    Ok(limit)
}

impl ReadCommand for SInterCard {
    fn execute(&self, state: &dyn Access) -> Result<Reply, Reply> {
        let sets = load_sets_metered(state, &self.keys, Combination::Intersection)?;
        let limit = if self.limit == 0 { u64::MAX } else { self.limit };
        Ok(length(intersection(&sets).take(usize::try_from(limit).unwrap_or(usize::MAX)).count()))
    }

    fn is_short(&self, state: &dyn Access) -> bool {
        intersects_quickly(state, &self.keys, self.limit)
    }

    fn cost(&self) -> Cost {
        Cost::Long
    }

    fn long_from(&self) -> usize {
        LARGE
    }
}

/// Returns whether intersecting sets of these lengths takes few lookups, or reaches `limit` (0 for
/// none) after few. `hits` yields, for each member of the smallest set, whether it is in all sets.
pub(in crate::command) fn is_short_intersection(
    lengths: &[usize],
    limit: u64,
    hits: impl Iterator<Item = bool>,
) -> bool {
    let (Some(smallest), Some(largest)) = (lengths.iter().min(), lengths.iter().max()) else {
        return true;
    };
    let lookups_max = short_search_max(*largest) / (lengths.len() - 1).max(1);
    let limit = usize::try_from(limit).unwrap_or(usize::MAX);
    *smallest <= lookups_max
        || (1..=lookups_max).contains(&limit)
            && hits.take(lookups_max).filter(|hit| *hit).take(limit).count() == limit
}

fn intersects_quickly(state: &dyn Access, keys: &[Bytes], limit: u64) -> bool {
    let Ok(sets) = load_sets(state, keys) else { return true };
    let members = sets.iter().min_by_key(|set| set.len()).into_iter().flat_map(Set::iter);
    let hits = members.map(|member| sets.iter().all(|set| set.contains(&member)));
    is_short_intersection(&sets.iter().map(Set::len).collect::<Vec<_>>(), limit, hits)
}

fn load_sets(state: &dyn Access, keys: &[Bytes]) -> Result<Vec<Set>, Reply> {
    let set = |key: &Bytes| {
        let set: Set = look_up(state, key)?.unwrap_or_default();
        Operand::new(&set, set.len()).hold(state.meter())?;
        Ok(set)
    };
    keys.iter().map(set).collect()
}

/// Returns the sets of `keys`, and charges the work to combine them.
fn load_sets_metered(
    state: &dyn Access,
    keys: &[Bytes],
    by: Combination,
) -> Result<Vec<Set>, Reply> {
    let sets = load_sets(state, keys)?;
    let operands: Vec<Operand> = sets.iter().map(|set| Operand::new(set, set.len())).collect();
    by.charge(state.meter(), keys, &operands)?;
    Ok(sets)
}

/// The size of an operand of a set operation.
#[derive(Clone, Copy, Debug)]
pub(in crate::command) struct Operand {
    pub(in crate::command) len: usize,
    bytes: usize,
    is_large: bool,
}

impl Operand {
    pub(in crate::command) fn new(collection: &dyn Collection, len: usize) -> Self {
        Self { len, bytes: collection.bytes(), is_large: collection.is_large() }
    }

    /// Charges the copy of a small collection, which is decoded each time that the command names
    /// it.
    pub(in crate::command) fn hold(self, meter: Meter<'_>) -> Result<(), Reply> {
        let copied = if self.is_large { 0 } else { self.len as u64 };
        meter.hold(copied * ELEMENT_BYTES)
    }
}

impl Combination {
    /// Charges the work to combine the operands, up front.
    pub(in crate::command) fn charge(
        self,
        meter: Meter<'_>,
        keys: &[Bytes],
        operands: &[Operand],
    ) -> Result<(), Reply> {
        // This operand's size bounds the members visited in every other operand.
        let bound = match self {
            Self::Union => None,
            Self::Intersection => operands.iter().min_by_key(|operand| operand.len),
            Self::Difference => operands.first(),
        };
        keys.iter().zip(operands).try_for_each(|(key, operand)| {
            let Operand { len, bytes, .. } =
                bound.filter(|bound| bound.len < operand.len).unwrap_or(operand);
            meter.scan_elements(key, *len, *bytes)
        })
    }
}

fn combine(mut sets: Vec<Set>, by: Combination) -> Set {
    match by {
        Combination::Union => {
            // Merge the other sets into the largest.
            sets.sort_by_key(Set::len);
            let mut union = sets.pop().unwrap_or_default();
            for member in sets.iter().flat_map(Set::iter) {
                union.insert(&member);
            }
            union.normalized()
        }
        Combination::Intersection => Set::from_members(intersection(&sets).collect()),
        Combination::Difference => {
            let mut difference = sets.remove(0);
            let others: usize = sets.iter().map(Set::len).sum();
            if others < difference.len() {
                for member in sets.iter().flat_map(Set::iter) {
                    difference.remove(&member);
                }
                return difference.normalized();
            }
            // Scanning a smaller set once is cheaper than probing it for each member of the first.
            let (smaller, larger): (Vec<_>, Vec<_>) =
                sets.iter().partition(|set| set.len() < difference.len());
            let mut excluded = BTreeSet::new();
            excluded.extend(
                smaller
                    .into_iter()
                    .flat_map(Set::iter)
                    .filter(|member| difference.contains(member)),
            );
            let is_exclusive = |member: &Bytes| {
                !excluded.contains(member) && !larger.iter().any(|set| set.contains(member))
            };
            Set::from_members(difference.iter().filter(is_exclusive).collect())
        }
    }
}

/// Returns the members common to all sets.
fn intersection(sets: &[Set]) -> impl Iterator<Item = Bytes> {
    let smallest = sets.iter().min_by_key(|set| set.len());
    let is_in_all = |member: &Bytes| sets.iter().all(|set| set.contains(member));
    smallest.into_iter().flat_map(Set::iter).filter(is_in_all)
}
