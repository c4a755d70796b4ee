//! Counters: the INCR family of commands on numeric strings.

use bytes::Bytes;
use kontiki_values::Reply;

use crate::command::framework::args::{Args, fail};
use crate::command::framework::declare::{WriteCommand, command};
use crate::command::framework::entry::{Category, Entry, Flag, Group, KeySpec};
use crate::command::framework::error;
use crate::command::framework::typed::{get_string, if_string};
use crate::command::numeric::text;
use crate::command::{Extended, Parsed};
use crate::{AccessMut, EventClass};

pub(crate) const COMMANDS: &[&Entry] = &[&DECR, &DECRBY, &INCR, &INCRBY, &INCRBYFLOAT];

const DECR: Entry = Entry::new("decr", 2, Group::String, "1.0.0")
    .flags(&[Flag::Write, Flag::Denyoom, Flag::Fast])
    .categories(&[Category::String])
    .keys(&[KeySpec::new("RW access update", 1, 0, 1)])
    .syntax("key")
    .parses_to::<IncrBy>(|args| Ok(IncrBy { key: args.at(1), by: -1 }.into()))
    .doc("O(1)", "Decrements an integer by one.");

const DECRBY: Entry = Entry::new("decrby", 3, Group::String, "1.0.0")
    .flags(&[Flag::Write, Flag::Denyoom, Flag::Fast])
    .categories(&[Category::String])
    .keys(&[KeySpec::new("RW access update", 1, 0, 1)])
    .syntax("key decrement")
    .parses_to::<IncrBy>(parse_decrby)
    .doc("O(1)", "Decrements an integer by a given amount.");

fn parse_decrby(args: &Args<'_>) -> Result<Parsed, Reply> {
    match args.integer(2)?.checked_neg() {
        Some(by) => Ok(IncrBy { key: args.at(1), by }.into()),
        None => fail(error::DECREMENT_OVERFLOW),
    }
}

const INCR: Entry = Entry::new("incr", 2, Group::String, "1.0.0")
    .flags(&[Flag::Write, Flag::Denyoom, Flag::Fast])
    .categories(&[Category::String])
    .keys(&[KeySpec::new("RW access update", 1, 0, 1)])
    .syntax("key")
    .parses_to::<IncrBy>(|args| Ok(IncrBy { key: args.at(1), by: 1 }.into()))
    .doc("O(1)", "Increments an integer by one.");

const INCRBY: Entry = Entry::new("incrby", 3, Group::String, "1.0.0")
    .flags(&[Flag::Write, Flag::Denyoom, Flag::Fast])
    .categories(&[Category::String])
    .keys(&[KeySpec::new("RW access update", 1, 0, 1)])
    .syntax("key increment")
    .parses_to::<IncrBy>(|args| Ok(IncrBy { key: args.at(1), by: args.integer(2)? }.into()))
    .doc("O(1)", "Increments an integer by a given amount.");

command! {
    /// INCR, DECR, INCRBY, DECRBY.
    write 9: IncrBy [key] { key: Bytes, by: i64 }
}

impl WriteCommand for IncrBy {
    fn execute(&self, state: &mut dyn AccessMut) -> Result<Reply, Reply> {
        let (before, expires) = match get_string(state, &self.key)? {
            None => (0, None),
            Some(record) => match text::parse_i64(&record.value) {
                Some(before) => (before, record.expires),
                None => return Err(error::fixed(error::NOT_AN_INTEGER)),
            },
        };
        let Some(sum) = before.checked_add(self.by) else {
            return Err(error::fixed(error::OVERFLOW));
        };
        state.put(&self.key, text::format_i64(sum), expires);
        state.notify(EventClass::String, "incrby", &self.key);
        Ok(Reply::Integer(sum))
    }
}

const INCRBYFLOAT: Entry = Entry::new("incrbyfloat", 3, Group::String, "2.6.0")
    .flags(&[Flag::Write, Flag::Denyoom, Flag::Fast])
    .categories(&[Category::String])
    .keys(&[KeySpec::new("RW access update", 1, 0, 1)])
    .syntax("key increment%")
    .parses_to::<IncrByFloat>(parse_incrbyfloat)
    .doc("O(1)", "Increments a number by a float.");

command! {
    /// INCRBYFLOAT.
    write 10: IncrByFloat [key] { key: Bytes, by: Extended }
}

impl WriteCommand for IncrByFloat {
    fn execute(&self, state: &mut dyn AccessMut) -> Result<Reply, Reply> {
        let (before, expires) = match get_string(state, &self.key)? {
            None => (Extended::ZERO, None),
            Some(record) => match Extended::parse(&record.value) {
                Some(before) => (before, record.expires),
                None => return Err(error::fixed(error::NOT_A_FLOAT)),
            },
        };
        let Some(sum) = before.checked_add(self.by) else {
            return Err(error::fixed(error::NOT_FINITE));
        };
        let text = Bytes::from(sum.format());
        state.meter().work(Extended::steps(&text))?;
        state.put(&self.key, text.clone(), expires);
        state.notify(EventClass::String, "incrbyfloat", &self.key);
        Ok(Reply::Bulk(text))
    }
}

fn parse_incrbyfloat(args: &Args<'_>) -> Result<Parsed, Reply> {
    match Extended::parse(&args[2]) {
        Some(by) => Ok(IncrByFloat { key: args.at(1), by }.into()),
        // Redis checks the key's type before the increment.
        None => {
            let error = error::fixed(error::NOT_A_FLOAT);
            Ok(if_string(args.at(1), error.clone(), error))
        }
    }
}
