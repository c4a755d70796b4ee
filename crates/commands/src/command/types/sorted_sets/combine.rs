//! Unions, intersections and differences of sorted sets. A plain set counts as a sorted set with
//! all scores equal to 1.

use std::collections::BTreeSet;

use bytes::Bytes;
use kontiki_types::codec::{fields, tagged};
use kontiki_values::collection::set::Set;
use kontiki_values::collection::sorted_set::{Scored, SortedSet, sort_members};
use kontiki_values::{Kind, Reply};

use super::members_reply;
use crate::command::Parsed;
use crate::command::framework::args::{Args, is, parse_integer};
use crate::command::framework::declare::{Cost, FEW, LARGE, ReadCommand, WriteCommand, command};
use crate::command::framework::entry::{Begin, Category, Entry, Find, Flag, Group, KeySpec};
use crate::command::framework::error;
use crate::command::framework::reply::length;
use crate::command::framework::typed::{downcast, require_version_7, store as store_result};
use crate::command::numeric::text;
use crate::command::types::sets::combine::{
    Combination, Operand, is_short_intersection, parse_limit,
};
use crate::{Access, AccessMut, EventClass};

pub(in crate::command) const COMMANDS: &[&Entry] =
    &[&ZDIFF, &ZDIFFSTORE, &ZINTER, &ZINTERCARD, &ZINTERSTORE, &ZUNION, &ZUNIONSTORE];

/// The keys counted by `numkeys` in the first argument.
const NUMKEYS: KeySpec = KeySpec {
    flags: "RO access",
    begin: Begin::Index(1),
    find: Find::Count { at: 0, first: 1, step: 1 },
};

/// The source keys of a STORE variant, whose `numkeys` follows the destination.
const NUMKEYS_SOURCES: KeySpec = KeySpec { begin: Begin::Index(2), ..NUMKEYS };

const COMBINE_SYNTAX: &str =
    "numkeys# key... [WEIGHTS weight#...] [AGGREGATE (aggregate:SUM|MIN|MAX|COUNT)] [WITHSCORES]";

const STORE_SYNTAX: &str =
    "destination numkeys# key... [WEIGHTS weight#...] [AGGREGATE (aggregate:SUM|MIN|MAX|COUNT)]";

const ZUNION: Entry = Entry::new("zunion", -3, Group::SortedSet, "6.2.0")
    .flags(&[Flag::Readonly, Flag::MovableKeys])
    .categories(&[Category::SortedSet])
    .keys(&[NUMKEYS])
    .syntax(COMBINE_SYNTAX)
    .parses_to::<ZCombine>(|args| parse_combine(args, Combination::Union, "zunion"))
    .also::<ZRefused>()
    .doc("O(N*log(N)) in the number of all members", "Returns the union of sorted sets.");

const ZINTER: Entry = Entry::new("zinter", -3, Group::SortedSet, "6.2.0")
    .flags(&[Flag::Readonly, Flag::MovableKeys])
    .categories(&[Category::SortedSet])
    .keys(&[NUMKEYS])
    .syntax(COMBINE_SYNTAX)
    .parses_to::<ZCombine>(|args| parse_combine(args, Combination::Intersection, "zinter"))
    .doc(
        "O(N*M) for M sets, the smallest with N members",
        "Returns the intersection of sorted sets.",
    );

const ZDIFF: Entry = Entry::new("zdiff", -3, Group::SortedSet, "6.2.0")
    .flags(&[Flag::Readonly, Flag::MovableKeys])
    .categories(&[Category::SortedSet])
    .keys(&[NUMKEYS])
    .syntax("numkeys# key... [WITHSCORES]")
    .parses_to::<ZCombine>(|args| parse_combine(args, Combination::Difference, "zdiff"))
    .doc(
        "O(N*M) for M sets, the first with N members",
        "Returns the members of the first sorted set that are in none of the others.",
    );

command! {
    /// ZUNION, ZINTER, ZDIFF.
    read 48: ZCombine [keys] {
        keys: Vec<Bytes>,
        merge: Merge,
        /// WITHSCORES: whether to return the scores too.
        with_scores: bool,
    }
}

impl ReadCommand for ZCombine {
    fn execute(&self, state: &dyn Access) -> Result<Reply, Reply> {
        let members = sort_members(self.merge.members(state, &self.keys)?);
        members_reply(state.meter(), members.iter(), self.with_scores)
    }

    fn is_short(&self, state: &dyn Access) -> bool {
        self.merge.by == Combination::Intersection && intersects_quickly(state, &self.keys, 0)
    }

    fn cost(&self) -> Cost {
        Cost::Long
    }

    fn long_from(&self) -> usize {
        LARGE
    }
}

const ZINTERCARD: Entry = Entry::new("zintercard", -3, Group::SortedSet, "7.0.0")
    .flags(&[Flag::Readonly, Flag::MovableKeys])
    .categories(&[Category::SortedSet])
    .keys(&[NUMKEYS])
    .syntax("numkeys# key... [LIMIT limit#]")
    .parses_to::<ZInterCard>(|args| {
        let (keys, options) = split_numkeys(args, 1, "zintercard")?;
        Ok(match parse_limit(options) {
            Ok(limit) => ZInterCard { keys, limit }.into(),
            Err(refusal) => ZRefused { keys, refusal }.into(),
        })
    })
    .doc(
        "O(N*M) for M sets, the smallest with N members",
        "Returns the cardinality of the intersection of sorted sets.",
    );

command! {
    /// ZINTERCARD.
    read 49: ZInterCard [keys] {
        keys: Vec<Bytes>,
        /// LIMIT: the count to stop at, or 0 for no limit.
        limit: u64,
    }
}

impl ReadCommand for ZInterCard {
    fn execute(&self, state: &dyn Access) -> Result<Reply, Reply> {
        let sources =
            sort_by_size(load_sources_metered(state, &self.keys, Combination::Intersection)?);
        let limit = if self.limit == 0 { u64::MAX } else { self.limit };
        let common = hits(&sources).filter(|hit| *hit);
        Ok(length(common.take(usize::try_from(limit).unwrap_or(usize::MAX)).count()))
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

const ZUNIONSTORE: Entry = Entry::new("zunionstore", -4, Group::SortedSet, "2.0.0")
    .flags(&[Flag::Write, Flag::Denyoom, Flag::MovableKeys])
    .categories(&[Category::SortedSet])
    .keys(&[KeySpec::new("OW update", 1, 0, 1), NUMKEYS_SOURCES])
    .syntax(STORE_SYNTAX)
    .parses_to::<ZCombineStore>(|args| parse_store(args, Combination::Union, "zunionstore"))
    .doc("O(N*log(N)) in the number of all members", "Stores the result of ZUNION in a key.");

const ZINTERSTORE: Entry = Entry::new("zinterstore", -4, Group::SortedSet, "2.0.0")
    .flags(&[Flag::Write, Flag::Denyoom, Flag::MovableKeys])
    .categories(&[Category::SortedSet])
    .keys(&[KeySpec::new("OW update", 1, 0, 1), NUMKEYS_SOURCES])
    .syntax(STORE_SYNTAX)
    .parses_to::<ZCombineStore>(|args| parse_store(args, Combination::Intersection, "zinterstore"))
    .doc("O(N*M) for M sets, the smallest with N members", "Stores the result of ZINTER in a key.");

const ZDIFFSTORE: Entry = Entry::new("zdiffstore", -4, Group::SortedSet, "6.2.0")
    .flags(&[Flag::Write, Flag::Denyoom, Flag::MovableKeys])
    .categories(&[Category::SortedSet])
    .keys(&[KeySpec::new("OW update", 1, 0, 1), NUMKEYS_SOURCES])
    .syntax("destination numkeys# key...")
    .parses_to::<ZCombineStore>(|args| parse_store(args, Combination::Difference, "zdiffstore"))
    .doc("O(N*M) for M sets, the first with N members", "Stores the result of ZDIFF in a key.");

command! {
    /// ZUNIONSTORE, ZINTERSTORE, ZDIFFSTORE.
    write 46 long: ZCombineStore [to, keys] { to: Bytes, keys: Vec<Bytes>, merge: Merge }
}

impl WriteCommand for ZCombineStore {
    fn execute(&self, state: &mut dyn AccessMut) -> Result<Reply, Reply> {
        let set = SortedSet::from_members(self.merge.members(state, &self.keys)?);
        let event = match self.merge.by {
            Combination::Union => "zunionstore",
            Combination::Intersection => "zinterstore",
            Combination::Difference => "zdiffstore",
        };
        store_result(state, &self.to, &set)?;
        if set.len() > 0 {
            state.notify(EventClass::SortedSet, event, &self.to);
        }
        Ok(length(set.len()))
    }

    fn reads(&self, key: &Bytes) -> bool {
        *key != self.to || self.keys.contains(key)
    }
}

command! {
    /// A sorted set operation with invalid options. Redis checks the keys before it reports the
    /// error.
    read 50: ZRefused [keys] {
        keys: Vec<Bytes>,
        /// The error, unless a key holds the wrong type.
        refusal: Reply,
    }
}

impl ReadCommand for ZRefused {
    fn execute(&self, state: &dyn Access) -> Result<Reply, Reply> {
        load_sources(state, &self.keys)?;
        Err(self.refusal.clone())
    }
}

fn parse_combine(args: &Args<'_>, by: Combination, command: &str) -> Result<Parsed, Reply> {
    let (keys, options) = split_numkeys(args, 1, command)?;
    Ok(match Merge::parse(by, keys.len(), options, true) {
        Ok((merge, with_scores)) => ZCombine { keys, merge, with_scores }.into(),
        Err(refusal) => ZRefused { keys, refusal }.into(),
    })
}

fn parse_store(args: &Args<'_>, by: Combination, command: &str) -> Result<Parsed, Reply> {
    let (keys, options) = split_numkeys(args, 2, command)?;
    Ok(match Merge::parse(by, keys.len(), options, false) {
        Ok((merge, _)) => ZCombineStore { to: args.at(1), keys, merge }.into(),
        Err(refusal) => ZRefused { keys, refusal }.into(),
    })
}

/// Splits off the keys counted by the `numkeys` argument at `at`, and returns them and the
/// remaining arguments.
fn split_numkeys<'a>(
    args: &'a Args<'_>,
    at: usize,
    command: &str,
) -> Result<(Vec<Bytes>, &'a [Bytes]), Reply> {
    let count @ 1.. = parse_integer(&args[at])? else { return Err(error::no_sorted_sets(command)) };
    let keys = args[at + 1..].split_at_checked(usize::try_from(count).unwrap_or(usize::MAX));
    let (keys, options) = keys.ok_or_else(|| error::fixed(error::SYNTAX))?;
    Ok((keys.to_vec(), options))
}

/// The parameters for combining sorted sets.
#[derive(Clone, Debug, PartialEq)]
pub struct Merge {
    /// The set operation.
    pub by: Combination,
    /// WEIGHTS: the score multiplier of each input; empty if all are 1.
    pub weights: Vec<f64>,
    /// AGGREGATE: the function that combines a member's scores.
    pub aggregate: Aggregate,
}

fields!(Merge { by, weights, aggregate });

/// A function that combines scores.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Aggregate {
    /// The sum.
    Sum,
    /// The minimum.
    Min,
    /// The maximum.
    Max,
    /// The sum, with every score taken as 1.
    Count,
}

tagged!(Aggregate, "aggregate", { 0 => Sum {} 1 => Min {} 2 => Max {} 3 => Count {} });

impl Merge {
    /// Parses the options of a command with `keys` inputs. Also returns whether WITHSCORES was
    /// given.
    fn parse(
        by: Combination,
        keys: usize,
        options: &[Bytes],
        may_have_scores: bool,
    ) -> Result<(Self, bool), Reply> {
        let mut merge = Self { by, weights: Vec::new(), aggregate: Aggregate::Sum };
        let mut with_scores = false;
        let has_scores = by != Combination::Difference;
        let mut rest = options;
        while let Some((option, tail)) = rest.split_first() {
            rest = tail;
            if has_scores
                && is(option, "WEIGHTS")
                && let Some((weights, tail)) = rest.split_at_checked(keys)
            {
                let weight =
                    |text: &Bytes| text::parse_f64(text).ok_or_else(|| error::fixed(error::WEIGHT));
                merge.weights = weights.iter().map(weight).collect::<Result<_, _>>()?;
                rest = tail;
            } else if has_scores
                && is(option, "AGGREGATE")
                && let Some((aggregate, tail)) = rest.split_first()
            {
                merge.aggregate = match aggregate {
                    word if is(word, "SUM") => Aggregate::Sum,
                    word if is(word, "MIN") => Aggregate::Min,
                    word if is(word, "MAX") => Aggregate::Max,
                    word if is(word, "COUNT") => Aggregate::Count,
                    _ => return Err(error::fixed(error::SYNTAX)),
                };
                rest = tail;
            } else if may_have_scores && is(option, "WITHSCORES") {
                with_scores = true;
            } else {
                return Err(error::fixed(error::SYNTAX));
            }
        }
        Ok((merge, with_scores))
    }

    /// Returns the distinct members of the result, unsorted.
    fn members(&self, state: &dyn Access, keys: &[Bytes]) -> Result<Vec<Scored>, Reply> {
        let mut sources = load_sources_metered(state, keys, self.by)?;
        if self.aggregate == Aggregate::Count {
            require_version_7(state)?;
            sources.iter_mut().for_each(|source| source.ignores_scores = true);
        }
        for (source, weight) in sources.iter_mut().zip(&self.weights) {
            source.weight = *weight;
        }
        Ok(match self.by {
            Combination::Union => self.union(sort_by_size(sources)),
            Combination::Intersection => self.intersection(&sort_by_size(sources)),
            Combination::Difference => {
                let Some((first, others)) = sources.split_first() else { return Ok(Vec::new()) };
                // Scanning a smaller set once is cheaper than probing it for each member of the
                // first.
                let is_smaller = |set: &&WeightedSet| set.operand().len < first.operand().len;
                let (smaller, larger): (Vec<_>, Vec<_>) = others.iter().partition(is_smaller);
                let names =
                    smaller.into_iter().flat_map(WeightedSet::members).map(|member| member.name);
                let mut excluded = BTreeSet::new();
                excluded.extend(names.filter(|name| first.score(name).is_some()));
                let is_exclusive = |member: &Scored| {
                    !excluded.contains(&member.name)
                        && !larger.iter().any(|set| set.score(&member.name).is_some())
                };
                first.members().into_iter().filter(is_exclusive).collect()
            }
        })
    }

    fn union(&self, sources: Vec<WeightedSet>) -> Vec<Scored> {
        let (mut members, mut distinct) = (Vec::new(), 0);
        for source in &sources {
            match members.is_empty() {
                true => members = source.members(),
                false => members.extend(source.members()),
            }
            // Deduplicate periodically, so that memory stays proportional to the result however
            // much the sources overlap.
            if members.len() > 2 * distinct + FEW as usize {
                self.merge_equal(&mut members);
                distinct = members.len();
            }
        }
        if members.len() > distinct {
            self.merge_equal(&mut members);
        }
        members
    }

    /// Sorts members by name, and aggregates the scores of equal ones.
    fn merge_equal(&self, members: &mut Vec<Scored>) {
        // The sort is stable, so a member's scores are aggregated in source order.
        members.sort_by(|a, b| a.name.cmp(&b.name));
        members.dedup_by(|next, a| {
            let is_same = next.name == a.name;
            if is_same {
                a.score = self.aggregate.apply(a.score, next.score);
            }
            is_same
        });
    }

    fn intersection(&self, sources: &[WeightedSet]) -> Vec<Scored> {
        let Some((smallest, others)) = sources.split_first() else { return Vec::new() };
        let in_all = |member: Scored| {
            let scores = others.iter().map(|set| set.score(&member.name));
            let aggregate = |sum, score: Option<f64>| Some(self.aggregate.apply(sum, score?));
            let score = scores.into_iter().try_fold(member.score, aggregate)?;
            Some(Scored { score, ..member })
        };
        smallest.members().into_iter().filter_map(in_all).collect()
    }
}

impl Aggregate {
    fn apply(self, left: f64, right: f64) -> f64 {
        match self {
            Self::Sum | Self::Count => number_or_zero(left + right),
            Self::Min if right < left => right,
            Self::Max if right > left => right,
            Self::Min | Self::Max => left,
        }
    }
}

/// Maps NaN, e.g. from infinity times 0, to 0 as Redis does.
fn number_or_zero(score: f64) -> f64 {
    if score.is_nan() { 0.0 } else { score }
}

/// A weighted input set.
struct WeightedSet {
    set: SourceSet,
    weight: f64,
    ignores_scores: bool,
}

enum SourceSet {
    Sorted(SortedSet),
    Plain(Set),
}

fn load_sources(state: &dyn Access, keys: &[Bytes]) -> Result<Vec<WeightedSet>, Reply> {
    let source = |key: &Bytes| {
        let set = match state.look_up(key) {
            Some(record) if record.value.kind() == Kind::Set => {
                SourceSet::Plain(downcast(state, &record.value)?)
            }
            Some(record) => SourceSet::Sorted(downcast(state, &record.value)?),
            None => SourceSet::Plain(Set::default()),
        };
        let source = WeightedSet { set, weight: 1.0, ignores_scores: false };
        source.operand().hold(state.meter())?;
        Ok(source)
    };
    keys.iter().map(source).collect()
}

/// Returns the sources of `keys`, and charges the work to combine them.
fn load_sources_metered(
    state: &dyn Access,
    keys: &[Bytes],
    by: Combination,
) -> Result<Vec<WeightedSet>, Reply> {
    let sources = load_sources(state, keys)?;
    let operands: Vec<Operand> = sources.iter().map(WeightedSet::operand).collect();
    by.charge(state.meter(), keys, &operands)?;
    Ok(sources)
}

/// Sorts the sources by ascending size. Floating-point sums depend on the order, and this is Redis'
/// order.
fn sort_by_size(mut sources: Vec<WeightedSet>) -> Vec<WeightedSet> {
    sources.sort_by_key(|source| source.operand().len);
    sources
}

/// Yields, for each member of the first set, whether it is in all the others. Loads pages lazily.
fn hits(sources: &[WeightedSet]) -> impl Iterator<Item = bool> {
    sources.split_first().into_iter().flat_map(|(first, others)| {
        let is_in_all = move |name: &[u8]| others.iter().all(|set| set.score(name).is_some());
        let hits: Box<dyn Iterator<Item = bool>> = match &first.set {
            SourceSet::Sorted(set) => {
                Box::new(set.range(0..set.len()).map(move |member| is_in_all(&member.name)))
            }
            SourceSet::Plain(set) => Box::new(set.iter().map(move |name| is_in_all(&name))),
        };
        hits
    })
}

fn intersects_quickly(state: &dyn Access, keys: &[Bytes], limit: u64) -> bool {
    let Ok(sources) = load_sources(state, keys).map(sort_by_size) else { return true };
    let lengths: Vec<_> = sources.iter().map(|source| source.operand().len).collect();
    is_short_intersection(&lengths, limit, hits(&sources))
}

impl WeightedSet {
    fn operand(&self) -> Operand {
        match &self.set {
            SourceSet::Sorted(set) => Operand::new(set, set.len()),
            SourceSet::Plain(set) => Operand::new(set, set.len()),
        }
    }

    /// Returns a member's weighted score, which is NaN for infinity times 0.
    fn score(&self, name: &[u8]) -> Option<f64> {
        let score = match &self.set {
            SourceSet::Sorted(set) => set.score(name)?,
            SourceSet::Plain(set) => set.contains(name).then_some(1.0)?,
        };
        Some(self.weighted(score))
    }

    fn weighted(&self, score: f64) -> f64 {
        if self.ignores_scores { self.weight } else { score * self.weight }
    }

    fn members(&self) -> Vec<Scored> {
        let weighted = |score| number_or_zero(self.weighted(score));
        match &self.set {
            SourceSet::Sorted(set) => {
                let members = set.cloned(0..set.len());
                members.map(|member| Scored { score: weighted(member.score), ..member }).collect()
            }
            SourceSet::Plain(set) => {
                set.iter().map(|name| Scored { score: weighted(1.0), name: name.into() }).collect()
            }
        }
    }
}
