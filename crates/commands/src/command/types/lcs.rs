//! LCS: the longest common subsequence of two strings.
//!
//! This is the textbook dynamic program, computed row by row. Only one bit per cell is kept:
//! whether the backtrack moves up, shortening the first string. Matching bytes move diagonally and
//! need no bit. Ties move left, as in Redis, so that both find the same subsequence.

use bytes::Bytes;
use kontiki_types::codec::tagged;
use kontiki_values::Reply;

use crate::Access;
use crate::command::framework::args::{Args, is, parse_integer};
use crate::command::framework::declare::{Cost, ReadCommand, command};
use crate::command::framework::entry::{Category, Entry, Flag, Group, KeySpec};
use crate::command::framework::typed::look_up_string;
use crate::command::framework::{error, reply};

pub(crate) const COMMANDS: &[&Entry] = &[&LCS];

const LCS: Entry = Entry::new("lcs", -3, Group::String, "7.0.0")
    .flags(&[Flag::Readonly])
    .categories(&[Category::String])
    .keys(&[KeySpec::new("RO access", 1, 1, 1)])
    .syntax("key1 key2 [LEN] [IDX] [MINMATCHLEN len] [WITHMATCHLEN]")
    .parses_to::<Lcs>(|args| {
        let (first, second) = (args.at(1), args.at(2));
        Ok(match parse_output(args) {
            Ok(output) => Lcs { first, second, output }.into(),
            Err(refusal) => RefusedLcs { first, second, refusal }.into(),
        })
    })
    .also::<RefusedLcs>()
    .doc(
        "O(N*M) in the lengths of the two values",
        "Returns the longest common subsequence of two strings.",
    );

command! {
    /// LCS.
    read 7: Lcs [first, second] {
        first: Bytes,
        second: Bytes,
        /// The requested output.
        output: LcsOutput,
    }
}

/// The output of LCS.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LcsOutput {
    /// The longest common subsequence itself.
    Sequence,
    /// LEN: its length.
    Length,
    /// IDX: the ranges of its matches in both strings, and its length.
    Indexes {
        /// MINMATCHLEN: the minimum length of a reported match.
        min_length: u64,
        /// WITHMATCHLEN: whether to include the length of each match.
        with_length: bool,
    },
}

tagged!(LcsOutput, "LCS output", {
    0 => Sequence {}
    1 => Length {}
    2 => Indexes { min_length, with_length }
});

fn parse_output(args: &Args<'_>) -> Result<LcsOutput, Reply> {
    let (mut length, mut indexes, mut with_length) = (false, false, false);
    let mut min_length = 0;
    let mut rest = args[3..].iter();
    while let Some(argument) = rest.next() {
        if is(argument, "IDX") {
            indexes = true;
        } else if is(argument, "LEN") {
            length = true;
        } else if is(argument, "WITHMATCHLEN") {
            with_length = true;
        } else if is(argument, "MINMATCHLEN")
            && let Some(argument) = rest.next()
        {
            min_length = parse_integer(argument)?.max(0).unsigned_abs();
        } else {
            return Err(error::fixed(error::SYNTAX));
        }
    }
    Ok(match (length, indexes) {
        (true, true) => return Err(error::fixed(error::LCS_LENGTH_AND_INDEXES)),
        (true, false) => LcsOutput::Length,
        (false, true) => LcsOutput::Indexes { min_length, with_length },
        (false, false) => LcsOutput::Sequence,
    })
}

command! {
    /// An LCS with invalid arguments. A type error on either key takes precedence.
    read 27: RefusedLcs [first, second] { first: Bytes, second: Bytes, refusal: Reply }
}

impl ReadCommand for RefusedLcs {
    fn execute(&self, state: &dyn Access) -> Result<Reply, Reply> {
        string_at(state, &self.first)?;
        string_at(state, &self.second)?;
        Err(self.refusal.clone())
    }
}

fn string_at(state: &dyn Access, key: &[u8]) -> Result<Bytes, Reply> {
    let record = look_up_string(state, key).map_err(|_| error::fixed(error::LCS_TYPE))?;
    Ok(record.map_or(Bytes::new(), |record| record.value))
}

impl ReadCommand for Lcs {
    fn execute(&self, state: &dyn Access) -> Result<Reply, Reply> {
        let (first, second) = (string_at(state, &self.first)?, string_at(state, &self.second)?);
        let cells = (first.len() as u64).saturating_mul(second.len() as u64);
        if cells <= CELLS_MAX as u64 {
            state.meter().work(2 * cells)?;
        }
        Ok(lcs_reply(&first, &second, self.output))
    }

    fn cost(&self) -> Cost {
        Cost::Long
    }

    fn long_from(&self) -> usize {
        // The cost is quadratic, so even small values are offloaded.
        4 << 10
    }
}

/// The maximum table size. Redis uses four bytes per cell, and at most 512 MiB.
const CELLS_MAX: usize = (512 << 20) / 4;

fn lcs_reply(first: &[u8], second: &[u8], output: LcsOutput) -> Reply {
    let cells = (first.len() + 1).checked_mul(second.len() + 1);
    if cells.is_none_or(|cells| cells > CELLS_MAX) {
        return error::fixed(error::LCS_TOO_LARGE);
    }
    if output == LcsOutput::Length {
        return Reply::Integer(i64::from(fill_table(first, second, |_, _| {})));
    }
    let mut up = Bits::new(first.len() * second.len());
    let length = fill_table(first, second, |row, column| up.set(row * second.len() + column));
    let runs = backtrack(first, second, &up);
    match output {
        LcsOutput::Indexes { min_length, with_length } => {
            indexes_reply(&runs, i64::from(length), min_length, with_length)
        }
        _ => {
            let mut sequence = Vec::with_capacity(length as usize);
            for run in runs.iter().rev() {
                sequence.extend_from_slice(&first[run.first..run.first + run.length]);
            }
            Reply::Bulk(sequence.into())
        }
    }
}

/// Returns the length of the longest common subsequence. Calls `goes_up` for each mismatching cell
/// (row in `first`, column in `second`) from which the backtrack moves up.
fn fill_table(first: &[u8], second: &[u8], mut goes_up: impl FnMut(usize, usize)) -> u32 {
    let mut above = vec![0_u32; second.len() + 1];
    let mut row = above.clone();
    for (at, byte) in first.iter().enumerate() {
        for (column, other) in second.iter().enumerate() {
            row[column + 1] = if byte == other {
                above[column] + 1
            } else {
                if above[column + 1] > row[column] {
                    goes_up(at, column);
                }
                above[column + 1].max(row[column])
            };
        }
        std::mem::swap(&mut above, &mut row);
    }
    above.last().copied().unwrap_or(0)
}

/// A contiguous match between the two strings.
struct LcsMatch {
    first: usize,
    second: usize,
    length: usize,
}

/// Backtracks through the table, and returns the matches from last to first.
fn backtrack(first: &[u8], second: &[u8], up: &Bits) -> Vec<LcsMatch> {
    let mut runs: Vec<LcsMatch> = Vec::new();
    let (mut row, mut column) = (first.len(), second.len());
    while row > 0 && column > 0 {
        if first[row - 1] == second[column - 1] {
            row -= 1;
            column -= 1;
            match runs.last_mut() {
                Some(run) if run.first == row + 1 && run.second == column + 1 => {
                    *run = LcsMatch { first: row, second: column, length: run.length + 1 };
                }
                _ => runs.push(LcsMatch { first: row, second: column, length: 1 }),
            }
        } else if up.get((row - 1) * second.len() + column - 1) {
            row -= 1;
        } else {
            column -= 1;
        }
    }
    runs
}

fn indexes_reply(runs: &[LcsMatch], length: i64, min_length: u64, with_length: bool) -> Reply {
    let range = |start: usize, length: usize| {
        Reply::Array(vec![reply::length(start), reply::length(start + length - 1)])
    };
    let matches = runs.iter().filter(|run| run.length as u64 >= min_length).map(|run| {
        let mut fields = vec![range(run.first, run.length), range(run.second, run.length)];
        if with_length {
            fields.push(reply::length(run.length));
        }
        Reply::Array(fields)
    });
    let name = |name: &'static str| Reply::Bulk(Bytes::from_static(name.as_bytes()));
    Reply::Map(vec![
        (name("matches"), Reply::Array(matches.collect())),
        (name("len"), Reply::Integer(length)),
    ])
}

/// A fixed-size bit set.
struct Bits(Vec<u64>);

impl Bits {
    fn new(count: usize) -> Self {
        Self(vec![0; count.div_ceil(64)])
    }

    fn set(&mut self, at: usize) {
        self.0[at / 64] |= 1 << (at % 64);
    }

    fn get(&self, at: usize) -> bool {
        self.0[at / 64] >> (at % 64) & 1 == 1
    }
}
