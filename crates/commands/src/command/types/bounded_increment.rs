//! INCREX: an increment within bounds, which can also set the key's expiry.

use bytes::Bytes;
use kontiki_types::codec::tagged;
use kontiki_values::Reply;

use crate::command::framework::args::{Args, fail, is};
use crate::command::framework::declare::{WriteCommand, command};
use crate::command::framework::entry::{Category, Entry, Flag, Group, KeySpec};
use crate::command::framework::error;
use crate::command::framework::typed::{get_string, require_version_7};
use crate::command::generic::deadline::{Expiry, ExpiryOption, ExpiryOptions, ResolvedExpiry};
use crate::command::numeric::text;
use crate::command::{Extended, Parsed};
use crate::{AccessMut, EventClass, Meter};

pub(crate) const COMMANDS: &[&Entry] = &[&INCREX];

const INCREX: Entry = Entry::new("increx", -2, Group::String, "8.8.0")
    .flags(&[Flag::Write, Flag::Denyoom, Flag::Fast])
    .categories(&[Category::String])
    .keys(&[KeySpec::new("RW access update", 1, 0, 1)])
    .syntax(
        "key [amount:BYFLOAT increment%|BYINT increment#] [SATURATE] [LBOUND lowerbound] \
         [UBOUND upperbound] [expiration:EX seconds|PX milliseconds|EXAT unix-time-seconds|\
         PXAT unix-time-milliseconds|PERSIST] [ENX]",
    )
    .parses_to::<IncrEx>(parse)
    .doc("O(1)", "Increments a number within bounds, and optionally sets its expiry.");

command! {
    /// INCREX.
    write 127: IncrEx [key] {
        key: Bytes,
        increment: Increment,
        /// SATURATE: whether a sum out of bounds becomes the nearest bound, or changes nothing.
        saturates: bool,
        expiry: Expiry,
        /// ENX: whether a key that has an expiry keeps it.
        keeps_expiry: bool,
    }
}

/// An amount, with the inclusive bounds of the sum.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Increment {
    Integer { by: i64, min: i64, max: i64 },
    Float { by: Extended, min: Extended, max: Extended },
}

tagged!(Increment, "increment", { 0 => Integer { by, min, max } 1 => Float { by, min, max } });

/// The value to store, unless the sum is rejected, and the reply: the value and the amount added.
type Incremented = (Option<Bytes>, [Reply; 2]);

impl WriteCommand for IncrEx {
    fn execute(&self, state: &mut dyn AccessMut) -> Result<Reply, Reply> {
        require_version_7(state)?;
        let key = &self.key;
        let record = get_string(state, key)?;
        let expires = record.as_ref().and_then(|record| record.expires);
        let before = record.as_ref().map_or(&b"0"[..], |record| &record.value[..]);
        let ((value, reply), event) = match self.increment {
            Increment::Integer { by, min, max } => {
                (self.add_integer(before, by, (min, max))?, "incrby")
            }
            Increment::Float { by, min, max } => {
                (self.add_float(before, by, (min, max), state.meter())?, "incrbyfloat")
            }
        };
        let reply = Reply::Array(reply.into());
        let Some(value) = value else { return Ok(reply) };
        let (expires, expiry_event) = match self.expiry {
            Expiry::Clear => (None, expires.map(|_| "persist")),
            Expiry::Until(deadline) if !self.keeps_expiry || expires.is_none() => {
                let ResolvedExpiry::Until(at) = ResolvedExpiry::resolve(state, deadline) else {
                    state.delete(key);
                    return Ok(reply);
                };
                (Some(at), Some("expire"))
            }
            Expiry::Until(_) | Expiry::Keep => (expires, None),
        };
        state.put(key, value, expires);
        state.notify(EventClass::String, event, key);
        if let Some(event) = expiry_event {
            state.notify(EventClass::Generic, event, key);
        }
        Ok(reply)
    }
}

impl IncrEx {
    fn add_integer(
        &self,
        before: &[u8],
        by: i64,
        (min, max): (i64, i64),
    ) -> Result<Incremented, Reply> {
        let before = text::parse_i64(before).ok_or_else(|| error::fixed(error::NOT_AN_INTEGER))?;
        let after = before.saturating_add(by).max(min).min(max);
        if before.checked_add(by) != Some(after) && !self.saturates {
            return Ok((None, [before, 0].map(Reply::Integer)));
        }
        let added = after.checked_sub(before);
        let added = added.ok_or_else(|| error::fixed("ERR applied increment would overflow"))?;
        Ok((Some(text::format_i64(after)), [after, added].map(Reply::Integer)))
    }

    fn add_float(
        &self,
        before: &[u8],
        by: Extended,
        (min, max): (Extended, Extended),
        meter: Meter<'_>,
    ) -> Result<Incremented, Reply> {
        let before = Extended::parse(before).ok_or_else(|| error::fixed(error::NOT_A_FLOAT))?;
        if !before.is_finite() {
            return Err(error::fixed("ERR value cannot be Infinity"));
        }
        let format = |number: Extended| {
            let text = Bytes::from(number.format());
            meter.work(Extended::steps(&text)).map(|_| text)
        };
        let (after, is_bounded) = match before.checked_add(by) {
            Some(sum) if sum.is_below(min) => (min, true),
            Some(sum) if max.is_below(sum) => (max, true),
            Some(sum) => (sum, false),
            None => (if by.is_below(Extended::ZERO) { min } else { max }, true),
        };
        if is_bounded && !self.saturates {
            return Ok((None, [format(before)?, "0".into()].map(Reply::Decimal)));
        }
        let added = after.checked_add(before.negated());
        let added = added.ok_or_else(|| error::fixed("ERR applied increment would be Infinity"))?;
        let after = format(after)?;
        Ok((Some(after.clone()), [after, format(added)?].map(Reply::Decimal)))
    }
}

fn parse(args: &Args<'_>) -> Result<Parsed, Reply> {
    let (mut increment, mut bounds) = (None, [None; 2]);
    let (mut saturates, mut keeps_expiry, mut persists) = (false, false, false);
    let mut expiry = ExpiryOptions::default();
    let mut rest = args[2..].iter();
    while let Some(option) = rest.next() {
        let mut operand = || rest.next().ok_or_else(|| error::fixed(error::SYNTAX));
        match ExpiryOption::from_name(option) {
            Some(ExpiryOption::Persist) if expiry.is_empty() && !keeps_expiry => {
                persists = true;
                expiry.take(ExpiryOption::Persist, &mut rest)?;
            }
            Some(time @ ExpiryOption::Time { .. }) if expiry.is_empty() => {
                expiry.take(time, &mut rest)?;
            }
            _ if is(option, "BYINT") && increment.is_none() => {
                increment = Some(Increment::integer(parse_integer("Increment", operand()?)?));
            }
            _ if is(option, "BYFLOAT") && increment.is_none() => {
                let by = parse_float("Increment", operand()?)?;
                if !by.is_finite() {
                    return fail("ERR BYFLOAT increment cannot be Infinity");
                }
                let (min, max) = (Extended::MAX.negated(), Extended::MAX);
                increment = Some(Increment::Float { by, min, max });
            }
            _ if is(option, "LBOUND") && bounds[0].is_none() => bounds[0] = Some(operand()?),
            _ if is(option, "UBOUND") && bounds[1].is_none() => bounds[1] = Some(operand()?),
            _ if is(option, "SATURATE") && !saturates => saturates = true,
            _ if is(option, "ENX") && !keeps_expiry && !persists => keeps_expiry = true,
            _ => return fail(error::SYNTAX),
        }
    }
    let increment = increment.unwrap_or(Increment::integer(1)).with_bounds(bounds)?;
    if keeps_expiry && expiry.is_empty() {
        return fail("ERR ENX flag requires an expiration");
    }
    let expiry = if expiry.is_empty() { Expiry::Keep } else { expiry.expiry("increx")? };
    Ok(IncrEx { key: args.at(1), increment, saturates, expiry, keeps_expiry }.into())
}

impl Increment {
    fn integer(by: i64) -> Self {
        Self::Integer { by, min: i64::MIN, max: i64::MAX }
    }

    /// Parses the operands of LBOUND and UBOUND, which have the type of the amount.
    fn with_bounds(mut self, [lower, upper]: [Option<&Bytes>; 2]) -> Result<Self, Reply> {
        let is_empty = match &mut self {
            Self::Integer { min, max, .. } => {
                *min = lower.map_or(Ok(*min), |text| parse_integer("LBOUND", text))?;
                *max = upper.map_or(Ok(*max), |text| parse_integer("UBOUND", text))?;
                *max < *min
            }
            Self::Float { min, max, .. } => {
                *min = lower.map_or(Ok(*min), |text| parse_float("LBOUND", text))?;
                *max = upper.map_or(Ok(*max), |text| parse_float("UBOUND", text))?;
                max.is_below(*min)
            }
        };
        if is_empty {
            return Err(error::fixed("ERR LBOUND can't be greater than UBOUND"));
        }
        Ok(self)
    }
}

fn parse_integer(name: &str, operand: &[u8]) -> Result<i64, Reply> {
    text::parse_i64(operand).ok_or_else(|| invalid(name, "an integer or out of range"))
}

fn parse_float(name: &str, operand: &[u8]) -> Result<Extended, Reply> {
    Extended::parse(operand).ok_or_else(|| invalid(name, "a valid float"))
}

fn invalid(name: &str, expected: &str) -> Reply {
    Reply::Error(format!("ERR {name} is not {expected}").into())
}
