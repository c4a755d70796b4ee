//! Parsing of `FIELDS numfields field…`, and of field deadlines.

use bytes::Bytes;
use kontiki_values::collection::field_expiry::FieldExpiry;
use kontiki_values::{Kind, Reply};

use crate::command::framework::args::{Args, is, parse_integer};
use crate::command::framework::error;
use crate::command::numeric::text;
use crate::command::{Deadline, Parsed, Read};

pub(super) const FIELDS_REPEATED: &str = "ERR FIELDS keyword specified multiple times";
pub(super) const FIELDS_MISSING: &str = "ERR missing FIELDS argument";

/// Defers an argument error until the key's type is checked, as Redis does.
pub(super) fn after_type_check(
    args: &Args<'_>,
    command: Result<impl Into<Parsed>, Reply>,
) -> Result<Parsed, Reply> {
    command.map(Into::into).or_else(|live| {
        let absent = live.clone();
        Ok(Parsed::Read(Read::IfKind { key: args.at(1), kind: Kind::Hash, live, absent }))
    })
}

/// Parses the fields of a command that has no options.
pub(super) fn parse_fields(args: &Args<'_>) -> Result<Vec<Bytes>, Reply> {
    Err(error::fixed(match text::parse_i64(&args[3]) {
        _ if !is(&args[2], "FIELDS") => {
            "ERR Mandatory argument FIELDS is missing or not at the right position"
        }
        None | Some(..=0) => "ERR Number of fields must be a positive integer",
        Some(count) if usize::try_from(count) == Ok(args.len() - 4) => return Ok(args.from(4)),
        Some(_) => "ERR The `numfields` parameter must match the number of arguments",
    }))
}

/// Consumes `numfields`, and `width` arguments for each field.
pub(super) fn take_fields<'a>(
    rest: &mut &'a [Bytes],
    width: usize,
    count_error: &'static str,
) -> Result<&'a [Bytes], Reply> {
    let count = rest.split_off_first().and_then(|count| text::parse_i64(count));
    let count = count.filter(|count| (1..=i32::MAX.into()).contains(count));
    let count = count.ok_or_else(|| error::fixed(count_error))? as usize;
    rest.split_off(..count * width).ok_or_else(|| error::fixed("ERR wrong number of arguments"))
}

pub(super) fn unknown_argument(argument: &[u8]) -> Reply {
    let text = argument.split(|byte| *byte == 0).next().unwrap_or_default();
    error::concat(&[b"ERR unknown argument: ", text])
}

/// Parses a field's deadline. Unlike a key's, it may be zero but not negative.
pub(super) fn parse_field_deadline(
    argument: &Bytes,
    (seconds, absolute): (bool, bool),
    command: &str,
) -> Result<Deadline, Reply> {
    match parse_integer(argument)?.saturating_mul(if seconds { 1000 } else { 1 }) {
        ..0 => Err(error::fixed("ERR invalid expire time, must be >= 0")),
        millis if millis.unsigned_abs() > FieldExpiry::DEADLINE_MAX.0 => {
            Err(error::expire_time(command))
        }
        millis if absolute => Ok(Deadline::At(millis)),
        millis => Ok(Deadline::In(millis)),
    }
}
