//! ZADD, ZINCRBY.

use bytes::Bytes;
use kontiki_types::codec::tagged;
use kontiki_values::Reply;
use kontiki_values::collection::sorted_set::SortedSet;

use crate::command::Parsed;
use crate::command::framework::args::{Args, fail, is};
use crate::command::framework::declare::{WriteCommand, command};
use crate::command::framework::entry::{Category, Entry, Flag, Group, KeySpec};
use crate::command::framework::error;
use crate::command::framework::reply::length;
use crate::command::framework::typed::update_in_place;
use crate::command::numeric::text;
use crate::command::types::strings::Condition;
use crate::{AccessMut, EventClass};

pub(in crate::command) const COMMANDS: &[&Entry] = &[&ZADD, &ZINCRBY];

const ZADD: Entry = Entry::new("zadd", -4, Group::SortedSet, "1.2.0")
    .flags(&[Flag::Write, Flag::Denyoom, Flag::Fast])
    .categories(&[Category::SortedSet])
    .keys(&[KeySpec::new("RW update", 1, 0, 1)])
    .syntax("key [condition:NX|XX] [comparison:GT|LT] [CH] [INCR] (score_member:score% member)...")
    .parses_to::<ZAdd>(|args| parse_add(args, ZAddAnswer::Added))
    .doc("O(log(N)) for each member", "Adds members to a sorted set, or updates their scores.");

const ZINCRBY: Entry = Entry::new("zincrby", 4, Group::SortedSet, "1.2.0")
    .flags(&[Flag::Write, Flag::Denyoom, Flag::Fast])
    .categories(&[Category::SortedSet])
    .keys(&[KeySpec::new("RW access update", 1, 0, 1)])
    .syntax("key increment member")
    .parses_to::<ZAdd>(|args| parse_add(args, ZAddAnswer::Score))
    .doc("O(log(N))", "Increments a member's score.");

command! {
    /// ZADD, ZINCRBY.
    write 40: ZAdd [key] {
        key: Bytes,
        /// NX, XX: whether to set only new members, only existing ones, or all.
        condition: Condition,
        /// GT, LT: the direction in which an existing score may change.
        change: Change,
        answer: ZAddAnswer,
        members: Vec<(f64, Bytes)>,
    }
}

/// The direction in which ZADD may change an existing score.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// Either direction.
    Any,
    /// GT: only increases.
    Up,
    /// LT: only decreases.
    Down,
}

tagged!(Change, "ZADD comparison", { 0 => Any {} 1 => Up {} 2 => Down {} });

/// The reply of ZADD.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ZAddAnswer {
    /// The number of new members.
    Added,
    /// CH: the number of new or updated members.
    Changed,
    /// INCR: the new score of the single member, after the increment.
    Score,
}

tagged!(ZAddAnswer, "ZADD reply mode", { 0 => Added {} 1 => Changed {} 2 => Score {} });

fn parse_add(args: &Args<'_>, mut answer: ZAddAnswer) -> Result<Parsed, Reply> {
    let (mut absent, mut present, mut up, mut down) = (false, false, false, false);
    let mut rest = &args[2..];
    while let Some((option, tail)) = rest.split_first() {
        if is(option, "NX") {
            absent = true;
        } else if is(option, "XX") {
            present = true;
        } else if is(option, "GT") {
            up = true;
        } else if is(option, "LT") {
            down = true;
        } else if is(option, "INCR") {
            answer = ZAddAnswer::Score;
        } else if !is(option, "CH") {
            break;
        } else if answer == ZAddAnswer::Added {
            answer = ZAddAnswer::Changed;
        }
        rest = tail;
    }
    if rest.is_empty() || !rest.len().is_multiple_of(2) {
        return fail(error::SYNTAX);
    }
    let condition = match (absent, present) {
        (true, true) => return fail(error::NX_AND_XX),
        (true, false) => Condition::IfAbsent,
        (false, true) => Condition::IfPresent,
        (false, false) => Condition::Always,
    };
    let change = match (up, down) {
        (false, false) => Change::Any,
        (true, false) if !absent => Change::Up,
        (false, true) if !absent => Change::Down,
        _ => return fail(error::GT_LT_AND_NX),
    };
    if answer == ZAddAnswer::Score && rest.len() > 2 {
        return fail(error::INCR_PAIRS);
    }
    let member = |pair: &[Bytes; 2]| {
        let score = text::parse_f64(&pair[0]).ok_or_else(|| error::fixed(error::NOT_A_FLOAT))?;
        Ok((score, pair[1].clone()))
    };
    let members = rest.as_chunks::<2>().0.iter().map(member).collect::<Result<_, Reply>>()?;
    Ok(ZAdd { key: args.at(1), condition, change, answer, members }.into())
}

impl WriteCommand for ZAdd {
    fn execute(&self, state: &mut dyn AccessMut) -> Result<Reply, Reply> {
        let (added, changed, last) = update_in_place(state, &self.key, |set: &mut SortedSet| {
            let (mut added, mut changed, mut last) = (0, 0, None);
            for (score, name) in &self.members {
                let before = set.score(name);
                // Only INCR can fail, and it has a single member, so no update is left half done.
                last = self.new_score(before, *score)?;
                if let Some(score) = last.filter(|score| before != Some(*score)) {
                    set.insert(name, score);
                    changed += 1;
                    added += usize::from(before.is_none());
                }
            }
            Ok(((added, changed, last), changed > 0))
        })?;
        if changed > 0 {
            let is_increment = self.answer == ZAddAnswer::Score;
            state.notify(
                EventClass::SortedSet,
                if is_increment { "zincr" } else { "zadd" },
                &self.key,
            );
        }
        Ok(match self.answer {
            ZAddAnswer::Added => length(added),
            ZAddAnswer::Changed => length(changed),
            ZAddAnswer::Score => last.map_or(Reply::Nil, Reply::Double),
        })
    }
}

impl ZAdd {
    /// Returns a member's new score, or `None` if NX, XX, GT or LT prevents the update.
    fn new_score(&self, before: Option<f64>, score: f64) -> Result<Option<f64>, Reply> {
        let Some(before) = before else {
            return Ok((self.condition != Condition::IfPresent).then_some(score));
        };
        if self.condition == Condition::IfAbsent {
            return Ok(None);
        }
        let score = if self.answer == ZAddAnswer::Score { before + score } else { score };
        if score.is_nan() {
            return Err(error::fixed(error::SCORE_NAN));
        }
        let is_allowed = match self.change {
            Change::Any => true,
            Change::Up => score > before,
            Change::Down => score < before,
        };
        Ok(is_allowed.then_some(score))
    }
}
