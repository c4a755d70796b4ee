//! Key expiration commands: the EXPIRE and TTL families, and PERSIST.

use bytes::Bytes;
use kontiki_types::LogTime;
use kontiki_types::codec::{DecodeError, Field, Reader, tagged};
use kontiki_values::Reply;

use super::deadline::{Deadline, LOG_TIME_MAX, ResolvedExpiry, signed_millis};
use crate::command::Parsed;
use crate::command::framework::args::{Args, is};
use crate::command::framework::declare::{Cost, ReadCommand, WriteCommand, command};
use crate::command::framework::entry::{Category, Entry, Flag, Group, KeySpec};
use crate::command::framework::error;
use crate::{Access, AccessMut, EventClass, Lookup};

pub(crate) const COMMANDS: &[&Entry] =
    &[&EXPIRE, &EXPIREAT, &EXPIRETIME, &PERSIST, &PEXPIRE, &PEXPIREAT, &PEXPIRETIME, &PTTL, &TTL];

const EXPIRE: Entry = Entry::new("expire", -3, Group::Generic, "1.0.0")
    .flags(&[Flag::Write, Flag::Fast])
    .categories(&[Category::Keyspace])
    .keys(&[KeySpec::new("RW update", 1, 0, 1)])
    .syntax("key seconds [condition:NX|XX|GT|LT]")
    .parses_to::<Expire>(|args| parse_expire(args, true, false, "expire"))
    .doc("O(1)", "Sets a key's TTL in seconds.");

const EXPIREAT: Entry = Entry::new("expireat", -3, Group::Generic, "1.2.0")
    .flags(&[Flag::Write, Flag::Fast])
    .categories(&[Category::Keyspace])
    .keys(&[KeySpec::new("RW update", 1, 0, 1)])
    .syntax("key unix-time-seconds [condition:NX|XX|GT|LT]")
    .parses_to::<Expire>(|args| parse_expire(args, true, true, "expireat"))
    .doc("O(1)", "Sets a key to expire at a Unix time in seconds.");

const PEXPIRE: Entry = Entry::new("pexpire", -3, Group::Generic, "2.6.0")
    .flags(&[Flag::Write, Flag::Fast])
    .categories(&[Category::Keyspace])
    .keys(&[KeySpec::new("RW update", 1, 0, 1)])
    .syntax("key milliseconds [condition:NX|XX|GT|LT]")
    .parses_to::<Expire>(|args| parse_expire(args, false, false, "pexpire"))
    .doc("O(1)", "Sets a key's TTL in milliseconds.");

const PEXPIREAT: Entry = Entry::new("pexpireat", -3, Group::Generic, "2.6.0")
    .flags(&[Flag::Write, Flag::Fast])
    .categories(&[Category::Keyspace])
    .keys(&[KeySpec::new("RW update", 1, 0, 1)])
    .syntax("key unix-time-milliseconds [condition:NX|XX|GT|LT]")
    .parses_to::<Expire>(|args| parse_expire(args, false, true, "pexpireat"))
    .doc("O(1)", "Sets a key to expire at a Unix time in milliseconds.");

command! {
    /// EXPIRE, PEXPIRE, EXPIREAT, PEXPIREAT.
    write 17: Expire [key] { key: Bytes, deadline: Deadline, condition: ExpireCondition }
}

/// The conditions of the EXPIRE family. All that are set must hold.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ExpireCondition {
    /// NX: if the key has no expiry.
    pub if_none: bool,
    /// XX: if the key has an expiry.
    pub if_some: bool,
    /// GT: if the new expiry is later. A persistent key counts as having an infinite TTL.
    pub if_later: bool,
    /// LT: if the new expiry is earlier.
    pub if_earlier: bool,
}

impl ExpireCondition {
    /// Returns whether a condition forbids replacing the expiry `current` by `at`.
    pub(crate) fn rejects(self, current: Option<LogTime>, at: i64) -> bool {
        let current = current.map(signed_millis);
        self.if_none && current.is_some()
            || self.if_some && current.is_none()
            || self.if_later && current.is_none_or(|current| at <= current)
            || self.if_earlier && current.is_some_and(|current| at >= current)
    }
}

/// One byte, with a bit per condition.
impl Field for ExpireCondition {
    fn put(&self, out: &mut Vec<u8>) {
        let flags = [self.if_none, self.if_some, self.if_later, self.if_earlier];
        out.push(flags.iter().rev().fold(0, |byte, &flag| byte << 1 | u8::from(flag)));
    }

    fn take(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let byte = reader.byte()?;
        if byte > 0b1111 {
            return Err(DecodeError::Invalid { what: "EXPIRE condition" });
        }
        let flag = |bit: u8| byte >> bit & 1 == 1;
        Ok(Self { if_none: flag(0), if_some: flag(1), if_later: flag(2), if_earlier: flag(3) })
    }
}

impl WriteCommand for Expire {
    fn execute(&self, state: &mut dyn AccessMut) -> Result<Reply, Reply> {
        let Self { key, deadline, condition } = self;
        let Some(record) = state.get_partial(key, Lookup::UNCOUNTED) else {
            return Ok(Reply::Integer(0));
        };
        if condition.rejects(record.expires, deadline.millis(state)) {
            return Ok(Reply::Integer(0));
        }
        apply_deadline(state, key, *deadline);
        Ok(Reply::Integer(1))
    }

    fn only_frees(&self, now: LogTime) -> bool {
        self.deadline.has_passed(now)
    }
}

/// Sets a live key's expiry, or deletes the key if `deadline` has passed.
pub(crate) fn apply_deadline(state: &mut dyn AccessMut, key: &[u8], deadline: Deadline) {
    match ResolvedExpiry::resolve(state, deadline) {
        ResolvedExpiry::Expired => {
            state.delete(key);
        }
        ResolvedExpiry::Until(at) => {
            state.set_expiry(key, Some(at));
            state.notify(EventClass::Generic, "expire", key);
        }
    }
}

fn parse_expire(
    args: &Args<'_>,
    seconds: bool,
    absolute: bool,
    command: &str,
) -> Result<Parsed, Reply> {
    let condition = parse_condition(&args[3..])?;
    let time = args.integer(2)?;
    let millis = if seconds { time.checked_mul(1000) } else { Some(time) };
    let deadline = match millis {
        Some(at) if absolute => Deadline::At(at),
        Some(span) if span <= i64::MAX - LOG_TIME_MAX => Deadline::In(span),
        _ => return Err(error::expire_time(command)),
    };
    Ok(Expire { key: args.at(1), deadline, condition }.into())
}

fn parse_condition(args: &[Bytes]) -> Result<ExpireCondition, Reply> {
    let mut condition = ExpireCondition::default();
    for argument in args {
        let flag = if is(argument, "NX") {
            &mut condition.if_none
        } else if is(argument, "XX") {
            &mut condition.if_some
        } else if is(argument, "GT") {
            &mut condition.if_later
        } else if is(argument, "LT") {
            &mut condition.if_earlier
        } else {
            return Err(error::unsupported_option(argument));
        };
        *flag = true;
    }
    let ExpireCondition { if_none, if_some, if_later, if_earlier } = condition;
    if if_none && (if_some || if_later || if_earlier) {
        return Err(error::fixed(error::EXPIRE_NX));
    }
    if if_later && if_earlier {
        return Err(error::fixed(error::EXPIRE_GT_LT));
    }
    Ok(condition)
}

const PERSIST: Entry = Entry::new("persist", 2, Group::Generic, "2.2.0")
    .flags(&[Flag::Write, Flag::Fast])
    .categories(&[Category::Keyspace])
    .keys(&[KeySpec::new("RW update", 1, 0, 1)])
    .syntax("key")
    .parses_to::<Persist>(|args| Ok(Persist { key: args.at(1) }.into()))
    .doc("O(1)", "Removes a key's TTL.");

command! {
    /// PERSIST.
    write 18: Persist [key] { key: Bytes }
}

impl WriteCommand for Persist {
    fn execute(&self, state: &mut dyn AccessMut) -> Result<Reply, Reply> {
        let had_expiry = state
            .get_partial(&self.key, Lookup::UNCOUNTED)
            .is_some_and(|record| record.expires.is_some());
        if had_expiry {
            state.set_expiry(&self.key, None);
            state.notify(EventClass::Generic, "persist", &self.key);
        }
        Ok(Reply::Integer(i64::from(had_expiry)))
    }
}

const EXPIRETIME: Entry = Entry::new("expiretime", 2, Group::Generic, "7.0.0")
    .flags(&[Flag::Readonly, Flag::Fast])
    .categories(&[Category::Keyspace])
    .keys(&[KeySpec::new("RO access", 1, 0, 1)])
    .syntax("key")
    .parses_to::<Ttl>(|args| parse_ttl(args, TimeUnit::Seconds, true))
    .doc("O(1)", "Returns a key's expiry as a Unix time in seconds.");

const PEXPIRETIME: Entry = Entry::new("pexpiretime", 2, Group::Generic, "7.0.0")
    .flags(&[Flag::Readonly, Flag::Fast])
    .categories(&[Category::Keyspace])
    .keys(&[KeySpec::new("RO access", 1, 0, 1)])
    .syntax("key")
    .parses_to::<Ttl>(|args| parse_ttl(args, TimeUnit::Milliseconds, true))
    .doc("O(1)", "Returns a key's expiry as a Unix time in milliseconds.");

const PTTL: Entry = Entry::new("pttl", 2, Group::Generic, "2.6.0")
    .flags(&[Flag::Readonly, Flag::Fast])
    .categories(&[Category::Keyspace])
    .keys(&[KeySpec::new("RO access", 1, 0, 1)])
    .tips(&["nondeterministic_output"])
    .syntax("key")
    .parses_to::<Ttl>(|args| parse_ttl(args, TimeUnit::Milliseconds, false))
    .doc("O(1)", "Returns a key's remaining TTL in milliseconds.");

const TTL: Entry = Entry::new("ttl", 2, Group::Generic, "1.0.0")
    .flags(&[Flag::Readonly, Flag::Fast])
    .categories(&[Category::Keyspace])
    .keys(&[KeySpec::new("RO access", 1, 0, 1)])
    .tips(&["nondeterministic_output"])
    .syntax("key")
    .parses_to::<Ttl>(|args| parse_ttl(args, TimeUnit::Seconds, false))
    .doc("O(1)", "Returns a key's remaining TTL in seconds.");

command! {
    /// TTL, PTTL, EXPIRETIME, PEXPIRETIME.
    read 16: Ttl [key] {
        key: Bytes,
        /// The unit of the reply.
        unit: TimeUnit,
        /// Whether to return the expiry time rather than the remaining TTL.
        absolute: bool,
    }
}

/// The unit of a TTL or expiry time in a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimeUnit {
    /// Seconds, rounded.
    Seconds,
    /// Milliseconds.
    Milliseconds,
}

tagged!(TimeUnit, "time unit", { 0 => Seconds {} 1 => Milliseconds {} });

impl ReadCommand for Ttl {
    fn execute(&self, state: &dyn Access) -> Result<Reply, Reply> {
        const NO_KEY: i64 = -2;
        const NO_EXPIRY: i64 = -1;
        let Some(record) = state.get_partial(&self.key, Lookup::NO_TOUCH) else {
            return Ok(Reply::Integer(NO_KEY));
        };
        let Some(expires) = record.expires else { return Ok(Reply::Integer(NO_EXPIRY)) };
        let from = if self.absolute { 0 } else { signed_millis(state.now()) };
        let millis = signed_millis(expires) - from;
        Ok(Reply::Integer(match self.unit {
            TimeUnit::Milliseconds => millis,
            TimeUnit::Seconds => millis.saturating_add(500) / 1000,
        }))
    }

    fn cost(&self) -> Cost {
        Cost::Lookup
    }

    fn counts_down(&self) -> bool {
        !self.absolute
    }
}

fn parse_ttl(args: &Args<'_>, unit: TimeUnit, absolute: bool) -> Result<Parsed, Reply> {
    Ok(Ttl { key: args.at(1), unit, absolute }.into())
}
