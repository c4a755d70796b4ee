//! Conditions on a string's value, and the commands that delete by them: DELEX and DELIFEQ.

use bytes::Bytes;
use kontiki_types::LogTime;
use kontiki_types::codec::fields;
use kontiki_values::{Reply, Value};
use xxhash_rust::xxh3::xxh3_64;

use crate::command::Parsed;
use crate::command::framework::args::{Args, is};
use crate::command::framework::declare::{ReadCommand, WriteCommand, command};
use crate::command::framework::entry::{Category, Entry, Flag, Group, KeySpec};
use crate::command::framework::error;
use crate::command::framework::typed::{get_string, look_up_string};
use crate::{Access, AccessMut};

pub(crate) const COMMANDS: &[&Entry] = &[&DELEX, &DELIFEQ, &DIGEST];

/// The number of hexadecimal digits in a digest.
const DIGEST_DIGITS: usize = 16;

/// A comparison of a string with an operand: IFEQ, IFNE, IFDEQ or IFDNE.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Comparison {
    /// Whether the operand is a digest rather than a value.
    is_by_digest: bool,
    is_negated: bool,
}

fields!(Comparison { is_by_digest, is_negated });

impl Comparison {
    pub(super) fn from_name(argument: &Bytes) -> Option<Self> {
        const OPTIONS: [(&str, bool, bool); 4] = [
            ("IFEQ", false, false),
            ("IFNE", false, true),
            ("IFDEQ", true, false),
            ("IFDNE", true, true),
        ];
        let (_, is_by_digest, is_negated) =
            OPTIONS.into_iter().find(|(name, ..)| is(argument, name))?;
        Some(Self { is_by_digest, is_negated })
    }

    /// Returns whether the condition holds. An absent value equals no operand.
    pub(super) fn holds(self, value: Option<&Bytes>, operand: &Bytes) -> Result<bool, Reply> {
        let is_equal = match value {
            None => false,
            Some(value) if !self.is_by_digest => value == operand,
            Some(value) if operand.len() == DIGEST_DIGITS => is(operand, &digest(value)),
            Some(_) => return Err(error::fixed("ERR must be exactly 16 hexadecimal characters")),
        };
        Ok(is_equal != self.is_negated)
    }
}

fn digest(value: &[u8]) -> String {
    format!("{:0DIGEST_DIGITS$x}", xxh3_64(value))
}

const DELEX: Entry = Entry::new("delex", -2, Group::String, "8.4.0")
    .flags(&[Flag::Write, Flag::Fast])
    .categories(&[Category::String])
    .keys(&[KeySpec::new("RW delete variable_flags", 1, 0, 1)])
    .syntax("key [condition:IFEQ value|IFNE value|IFDEQ digest|IFDNE digest]")
    .parses_to::<DelEx>(parse_delex)
    .doc(
        "O(N) in the length of the value",
        "Deletes a key, optionally depending on its value or digest.",
    );

command! {
    /// DELEX.
    write 121: DelEx [key] {
        key: Bytes,
        /// The comparison and its operand. An unknown comparison is `None`, because Redis reports it
        /// only after it has found a string.
        condition: Option<(Option<Comparison>, Bytes)>,
    }
}

fn parse_delex(args: &Args<'_>) -> Result<Parsed, Reply> {
    let condition = match &args[2..] {
        [] => None,
        [name, operand] => Some((Comparison::from_name(name), operand.clone())),
        _ => return Err(error::wrong_arity("delex")),
    };
    Ok(DelEx { key: args.at(1), condition }.into())
}

impl WriteCommand for DelEx {
    fn execute(&self, state: &mut dyn AccessMut) -> Result<Reply, Reply> {
        const NOT_A_STRING: &str = "ERR Key should be of string type if conditions are specified";
        const UNKNOWN: &str = "ERR Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE";
        if let Some((comparison, operand)) = &self.condition
            && let Some(record) = state.get(&self.key)
        {
            let Value::String(value) = record.value else { return Err(error::fixed(NOT_A_STRING)) };
            if !comparison.ok_or_else(|| error::fixed(UNKNOWN))?.holds(Some(&value), operand)? {
                return Ok(Reply::Integer(0));
            }
        }
        Ok(Reply::Integer(state.delete(&self.key).into()))
    }

    fn only_frees(&self, _: LogTime) -> bool {
        true
    }

    fn key_flags(&self) -> &'static str {
        if self.condition.is_some() { "RW delete" } else { "RM delete" }
    }
}

const DELIFEQ: Entry = Entry::new("delifeq", 3, Group::String, "9.0.0")
    .flags(&[Flag::Write, Flag::Fast])
    .categories(&[Category::String])
    .keys(&[KeySpec::new("RM delete", 1, 0, 1)])
    .syntax("key value")
    .parses_to::<DelIfEq>(|args| Ok(DelIfEq { key: args.at(1), value: args.at(2) }.into()))
    .doc("O(N) in the length of the value", "Deletes a key if it holds the given string.");

command! {
    /// Valkey's DELIFEQ. Unlike DELEX, it reports another type as WRONGTYPE.
    write 122: DelIfEq [key] { key: Bytes, value: Bytes }
}

impl WriteCommand for DelIfEq {
    fn execute(&self, state: &mut dyn AccessMut) -> Result<Reply, Reply> {
        let is_equal =
            get_string(state, &self.key)?.is_some_and(|record| record.value == self.value);
        Ok(Reply::Integer((is_equal && state.delete(&self.key)).into()))
    }

    fn only_frees(&self, _: LogTime) -> bool {
        true
    }
}

const DIGEST: Entry = Entry::new("digest", 2, Group::String, "8.4.0")
    .flags(&[Flag::Readonly, Flag::Fast])
    .categories(&[Category::String])
    .keys(&[KeySpec::new("RO access", 1, 0, 1)])
    .syntax("key")
    .parses_to::<Digest>(|args| Ok(Digest { key: args.at(1) }.into()))
    .doc("O(N) in the length of the value", "Returns a string's XXH3 digest, for IFDEQ and IFDNE.");

command! {
    /// DIGEST.
    read 120: Digest [key] { key: Bytes }
}

impl ReadCommand for Digest {
    fn execute(&self, state: &dyn Access) -> Result<Reply, Reply> {
        let record = look_up_string(state, &self.key)?;
        Ok(record.map_or(Reply::Nil, |record| Reply::Bulk(digest(&record.value).into())))
    }
}
