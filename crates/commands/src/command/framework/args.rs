//! Argument parsing helpers.
//!
//! Parsers report errors in the same order as Redis. Where Redis checks the key before an argument,
//! the error depends on the state. The parser then returns a
//! [`Read::IfLive`](crate::command::Read::IfLive) that carries the error.

use std::ops::Deref;

use bytes::Bytes;
use kontiki_types::DATABASES;
use kontiki_values::Reply;

use super::error;
use crate::command::Parsed;
use crate::command::numeric::text;

/// A command's parser. The request's name and arity have already been checked.
pub(crate) type Parser = fn(&Args<'_>) -> Result<Parsed, Reply>;

/// The arguments of a request, starting with the command name.
pub(crate) struct Args<'a> {
    words: &'a [Bytes],
    random: u64,
}

impl Deref for Args<'_> {
    type Target = [Bytes];

    fn deref(&self) -> &[Bytes] {
        self.words
    }
}

impl<'a> Args<'a> {
    pub(crate) fn new(words: &'a [Bytes], random: u64) -> Self {
        Self { words, random }
    }

    /// Returns a random seed. A randomised command embeds it, so that all replicas make the same
    /// choice.
    pub(crate) fn random(&self) -> u64 {
        self.random
    }

    /// Returns the argument at `index`, which must exist.
    pub(crate) fn at(&self, index: usize) -> Bytes {
        self.words[index].clone()
    }

    /// Returns the arguments from `index` on.
    pub(crate) fn from(&self, index: usize) -> Vec<Bytes> {
        self.words[index..].to_vec()
    }

    /// Parses the argument at `index` as an integer.
    pub(crate) fn integer(&self, index: usize) -> Result<i64, Reply> {
        parse_integer(&self.words[index])
    }
}

/// Parses an integer argument.
pub(crate) fn parse_integer(argument: &Bytes) -> Result<i64, Reply> {
    text::parse_i64(argument).ok_or_else(|| error::fixed(error::NOT_AN_INTEGER))
}

/// Parses a database index.
pub(crate) fn parse_database(argument: &Bytes) -> Result<u8, Reply> {
    let number = i32::try_from(parse_integer(argument)?)
        .map_err(|_| error::fixed(error::NOT_A_SMALL_INTEGER))?;
    let database = u8::try_from(number).ok().filter(|number| *number < DATABASES);
    database.ok_or_else(|| error::fixed(error::DATABASE))
}

/// Returns whether an argument equals `word`, ignoring case.
pub(crate) fn is(argument: &Bytes, word: &str) -> bool {
    argument.eq_ignore_ascii_case(word.as_bytes())
}

pub(crate) fn fail(text: &'static str) -> Result<Parsed, Reply> {
    Err(error::fixed(text))
}

/// Parses a cursor like Redis: as `strtoull` does, except that a canonical negative integer is invalid.
pub(crate) fn parse_cursor(text: &[u8]) -> Option<u64> {
    if let Some(number) = kontiki_values::integer::parse_i64(text) {
        return number.try_into().ok();
    }
    let text = std::str::from_utf8(text.trim_ascii_start()).ok()?;
    match text.strip_prefix('-').filter(|digits| !digits.starts_with('+')) {
        Some(digits) => digits.parse().ok().map(u64::wrapping_neg),
        None => text.parse().ok(),
    }
}
