//! Sorted set ranges: by rank, by score, or lexicographic.

use std::ops;

use bytes::Bytes;
use kontiki_types::codec::{fields, tagged};
use kontiki_values::collection::sorted_set::{Scored, SortedSet};
use kontiki_values::{Reply, Rules};

use crate::command::framework::args::parse_integer;
use crate::command::framework::error;
use crate::command::numeric::text;

/// A contiguous range of a sorted set.
#[derive(Clone, Debug, PartialEq)]
pub enum Range {
    /// An inclusive rank range. Negative ranks count from the end.
    Ranks {
        /// The first rank.
        start: i64,
        /// The last rank.
        stop: i64,
    },
    /// A score range.
    Scores {
        /// The lower bound.
        min: ScoreLimit,
        /// The upper bound.
        max: ScoreLimit,
    },
    /// A lexicographic range, for a set whose members all have the same score.
    Names {
        /// The lower bound.
        min: NameLimit,
        /// The upper bound.
        max: NameLimit,
    },
}

tagged!(Range, "range", {
    0 => Ranks { start, stop }
    1 => Scores { min, max }
    2 => Names { min, max }
});

/// A bound of a score range.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct ScoreLimit {
    /// The bounding score.
    pub score: f64,
    /// Whether the bound is exclusive.
    pub is_excluded: bool,
}

fields!(ScoreLimit { score, is_excluded });

/// A bound of a lexicographic range.
#[derive(Clone, Debug, PartialEq)]
pub enum NameLimit {
    /// `-`: below every member.
    First,
    /// `+`: above every member.
    Last,
    /// `[`: an inclusive bound.
    Included(Bytes),
    /// `(`: an exclusive bound.
    Excluded(Bytes),
}

tagged!(NameLimit, "lexicographic bound", {
    0 => First {}
    1 => Last {}
    2 => Included { 0: name }
    3 => Excluded { 0: name }
});

/// The kind of a range's bounds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RangeKind {
    Rank,
    Score,
    Lex,
}

impl Range {
    /// Parses the lower and upper bound.
    pub(super) fn parse(by: RangeKind, min: &Bytes, max: &Bytes) -> Result<Self, Reply> {
        Ok(match by {
            RangeKind::Rank => {
                Self::Ranks { start: parse_integer(min)?, stop: parse_integer(max)? }
            }
            RangeKind::Score => match (ScoreLimit::parse(min), ScoreLimit::parse(max)) {
                (Some(min), Some(max)) => Self::Scores { min, max },
                _ => return Err(error::fixed(error::SCORE_RANGE)),
            },
            RangeKind::Lex => match (NameLimit::parse(min), NameLimit::parse(max)) {
                (Some(min), Some(max)) => Self::Names { min, max },
                _ => return Err(error::fixed(error::LEX_RANGE)),
            },
        })
    }

    /// Returns the ranks of the members in the range. With `is_reversed`, rank bounds count from
    /// the last member.
    pub(crate) fn resolve(
        &self,
        set: &SortedSet,
        is_reversed: bool,
        rules: Rules,
    ) -> ops::Range<usize> {
        match self {
            Self::Ranks { start, stop } => resolve_ranks(*start, *stop, set.len(), is_reversed),
            Self::Scores { min, max } => set.span(
                is_reversed,
                |member| member.score < min.score || min.is_excluded && member.score == min.score,
                |member| member.score > max.score || max.is_excluded && member.score == max.score,
            ),
            Self::Names { min, max } => {
                let below = |member: &Scored| match min {
                    NameLimit::First => false,
                    NameLimit::Last => true,
                    NameLimit::Included(min) => *member.name < **min,
                    NameLimit::Excluded(min) => *member.name <= **min,
                };
                let above = |member: &Scored| match max {
                    NameLimit::First => true,
                    NameLimit::Last => false,
                    NameLimit::Included(max) => *member.name > **max,
                    NameLimit::Excluded(max) => *member.name >= **max,
                };
                // Entries of older versions must be applied as those releases apply them.
                match rules.lex_range_search() {
                    true => set.span_by_name(is_reversed, below, above),
                    false => set.span(is_reversed, below, above),
                }
            }
        }
    }
}

/// Resolves the inclusive range `start..=stop` in a set of `len` members. Negative ranks count from
/// the end, and `is_reversed` swaps the ends.
pub(super) fn resolve_ranks(
    start: i64,
    stop: i64,
    len: usize,
    is_reversed: bool,
) -> ops::Range<usize> {
    let resolve = |at: i64| if at < 0 { at.saturating_add(len as i64) } else { at };
    let start = resolve(start).max(0) as usize;
    let end = (resolve(stop).saturating_add(1).max(0) as usize).min(len);
    let ranks = if start < end { start..end } else { 0..0 };
    if is_reversed { len - ranks.end..len - ranks.start } else { ranks }
}

impl ScoreLimit {
    fn parse(text: &[u8]) -> Option<Self> {
        let (is_excluded, text) = match text {
            [b'(', score @ ..] => (true, score),
            score => (false, score),
        };
        // Redis calls `strtod` on a C string, which ends at a NUL byte. Leading whitespace is
        // skipped, and an empty string is 0.
        let text = text.split(|byte| *byte == 0).next().unwrap_or_default();
        let is_space = |byte: &u8| matches!(byte, b' ' | b'\t'..=b'\r');
        let spaces = text.iter().take_while(|byte| is_space(byte)).count();
        let score = if text.is_empty() { 0.0 } else { text::read_f64(&text[spaces..])? };
        Some(Self { score, is_excluded })
    }
}

impl NameLimit {
    fn parse(text: &Bytes) -> Option<Self> {
        match &text[..] {
            b"-" => Some(Self::First),
            b"+" => Some(Self::Last),
            [b'[', ..] => Some(Self::Included(text.slice(1..))),
            [b'(', ..] => Some(Self::Excluded(text.slice(1..))),
            _ => None,
        }
    }
}
