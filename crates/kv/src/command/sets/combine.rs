//! Unions, intersections and differences of sets.

use bytes::Bytes;

use crate::collection::set::Set;
use crate::command::args::{Args, fail, is};
use crate::command::codec::tagged;
use crate::command::declare::{Cost, LARGE, ReadCommand, WriteCommand, command};
use crate::command::entry::{Begin, Category, Entry, Find, Flag, Group, KeySpec};
use crate::command::lists::at_least;
use crate::command::strings::length;
use crate::command::typed::{grown, look_up};
use crate::command::{Parsed, error};
use crate::{Access, AccessMut, EventClass, Reply};

pub(in crate::command) const COMMANDS: &[&Entry] =
    &[&SDIFF, &SDIFFSTORE, &SINTER, &SINTERCARD, &SINTERSTORE, &SUNION, &SUNIONSTORE];

const SUNION: Entry = Entry::new("sunion", -2, Group::Set, "1.0.0")
    .flags(&[Flag::Readonly])
    .categories(&[Category::Set])
    .keys(&[KeySpec::new("RO access", 1, -1, 1)])
    .tips(&["nondeterministic_output_order"])
    .syntax("key...")
    .runs::<SCombine>(|args| Ok(SCombine { keys: args.from(1), by: Combination::Union }.into()))
    .doc("O(N) in the number of all members", "Answers the members that any of the sets has.");

const SINTER: Entry = Entry::new("sinter", -2, Group::Set, "1.0.0")
    .flags(&[Flag::Readonly])
    .categories(&[Category::Set])
    .keys(&[KeySpec::new("RO access", 1, -1, 1)])
    .tips(&["nondeterministic_output_order"])
    .syntax("key...")
    .runs::<SCombine>(|args| {
        Ok(SCombine { keys: args.from(1), by: Combination::Intersection }.into())
    })
    .doc(
        "O(N*M) for M sets, the smallest with N members",
        "Answers the members that all sets have.",
    );

const SDIFF: Entry = Entry::new("sdiff", -2, Group::Set, "1.0.0")
    .flags(&[Flag::Readonly])
    .categories(&[Category::Set])
    .keys(&[KeySpec::new("RO access", 1, -1, 1)])
    .tips(&["nondeterministic_output_order"])
    .syntax("key...")
    .runs::<SCombine>(
        |args| Ok(SCombine { keys: args.from(1), by: Combination::Difference }.into()),
    )
    .doc("O(N) in the number of all members", "Answers the members that only the first set has.");

command! {
    /// SUNION, SINTER, SDIFF.
    read 96 since SECOND: SCombine [keys] { keys: Vec<Bytes>, by: Combination }
}

/// What several sets come to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Combination {
    /// The members that any of them has.
    Union,
    /// The members that all of them have.
    Intersection,
    /// The members that only the first one has.
    Difference,
}

tagged!(Combination, "combination of sets", {
    0 => Union {}
    1 => Intersection {}
    2 => Difference {}
});

impl ReadCommand for SCombine {
    fn execute(&self, state: &dyn Access) -> Result<Reply, Reply> {
        let set = combined(sets(state, &self.keys)?, self.by);
        Ok(Reply::Set(set.iter().map(Reply::Bulk).collect()))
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
    .runs::<SCombineStore>(|args| store(args, Combination::Union))
    .doc("O(N) in the number of all members", "Stores what SUNION answers.");

const SINTERSTORE: Entry = Entry::new("sinterstore", -3, Group::Set, "1.0.0")
    .flags(&[Flag::Write, Flag::Denyoom])
    .categories(&[Category::Set])
    .keys(&[KeySpec::new("RW update", 1, 0, 1), KeySpec::new("RO access", 2, -1, 1)])
    .syntax("destination key...")
    .runs::<SCombineStore>(|args| store(args, Combination::Intersection))
    .doc("O(N*M) for M sets, the smallest with N members", "Stores what SINTER answers.");

const SDIFFSTORE: Entry = Entry::new("sdiffstore", -3, Group::Set, "1.0.0")
    .flags(&[Flag::Write, Flag::Denyoom])
    .categories(&[Category::Set])
    .keys(&[KeySpec::new("OW update", 1, 0, 1), KeySpec::new("RO access", 2, -1, 1)])
    .syntax("destination key...")
    .runs::<SCombineStore>(|args| store(args, Combination::Difference))
    .doc("O(N) in the number of all members", "Stores what SDIFF answers.");

command! {
    /// SUNIONSTORE, SINTERSTORE, SDIFFSTORE.
    write 94 since SECOND long: SCombineStore [to, keys] { to: Bytes, keys: Vec<Bytes>, by: Combination }
}

fn store(args: &Args<'_>, by: Combination) -> Result<Parsed, Reply> {
    Ok(SCombineStore { to: args.at(1), keys: args.from(2), by }.into())
}

impl WriteCommand for SCombineStore {
    fn execute(&self, state: &mut dyn AccessMut) -> Result<Reply, Reply> {
        let set = combined(sets(state, &self.keys)?, self.by);
        let event = match self.by {
            Combination::Union => "sunionstore",
            Combination::Intersection => "sinterstore",
            Combination::Difference => "sdiffstore",
        };
        grown(state, &self.to, &set, None)?;
        if set.len() > 0 {
            state.tell(EventClass::Set, event, &self.to);
        }
        Ok(length(set.len()))
    }

    fn reads(&self, key: &Bytes) -> bool {
        self.keys.contains(key)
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
    .runs::<SInterCard>(count)
    .doc(
        "O(N*M) for M sets, the smallest with N members",
        "Counts the members that all sets have.",
    );

command! {
    /// SINTERCARD.
    read 97 since SECOND: SInterCard [keys] {
        keys: Vec<Bytes>,
        /// Not to count further; 0: all.
        limit: u64,
    }
}

fn count(args: &Args<'_>) -> Result<Parsed, Reply> {
    let count = at_least(1, args.get(1), error::NO_KEYS)?;
    let count = usize::try_from(count).unwrap_or(usize::MAX);
    let Some((keys, options)) = args[2..].split_at_checked(count) else {
        return fail(error::TOO_MANY_KEYS);
    };
    Ok(SInterCard { keys: keys.to_vec(), limit: limit(options)? }.into())
}

/// The last LIMIT of these options; 0 if there is none.
pub(in crate::command) fn limit(mut options: &[Bytes]) -> Result<u64, Reply> {
    let mut limit = 0;
    while let Some((option, rest)) = options.split_first() {
        let Some((value, rest)) = rest.split_first().filter(|_| is(option, "LIMIT")) else {
            return Err(error::fixed(error::SYNTAX));
        };
        limit = at_least(0, Some(value), error::LIMIT_NEGATIVE)?;
        options = rest;
    }
    Ok(limit)
}

impl ReadCommand for SInterCard {
    fn execute(&self, state: &dyn Access) -> Result<Reply, Reply> {
        let sets = sets(state, &self.keys)?;
        let limit = if self.limit == 0 { u64::MAX } else { self.limit };
        Ok(length(common(&sets).take(usize::try_from(limit).unwrap_or(usize::MAX)).count()))
    }

    fn cost(&self) -> Cost {
        Cost::Long
    }

    fn long_from(&self) -> usize {
        LARGE
    }
}

fn sets(state: &dyn Access, keys: &[Bytes]) -> Result<Vec<Set>, Reply> {
    keys.iter().map(|key| Ok(look_up(state, key)?.unwrap_or_default())).collect()
}

fn combined(mut sets: Vec<Set>, by: Combination) -> Set {
    match by {
        Combination::Union => {
            // The largest one takes in the others.
            sets.sort_by_key(Set::len);
            let mut union = sets.pop().unwrap_or_default();
            for member in sets.iter().flat_map(Set::iter) {
                union.insert(&member);
            }
            union.settled()
        }
        Combination::Intersection => Set::of(common(&sets).collect()),
        Combination::Difference => {
            let mut rest = sets.remove(0);
            let others: usize = sets.iter().map(Set::len).sum();
            if others < rest.len() {
                for member in sets.iter().flat_map(Set::iter) {
                    rest.remove(&member);
                }
                return rest.settled();
            }
            let is_only_there = |member: &Bytes| !sets.iter().any(|set| set.contains(member));
            Set::of(rest.iter().filter(is_only_there).collect())
        }
    }
}

/// The members that all sets have.
fn common(sets: &[Set]) -> impl Iterator<Item = Bytes> {
    let smallest = sets.iter().min_by_key(|set| set.len());
    let is_in_all = |member: &Bytes| sets.iter().all(|set| set.contains(member));
    smallest.into_iter().flat_map(Set::iter).filter(is_in_all)
}
