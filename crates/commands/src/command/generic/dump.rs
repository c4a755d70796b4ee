//! DUMP and RESTORE, which use Redis' RDB serialisation format.

use bytes::Bytes;
use kontiki_values::rdb::{self, Decoded};
use kontiki_values::{Kind, Reply, Value};

use super::deadline::{Deadline, ResolvedExpiry};
use super::keys::put_as_new;
use crate::budget::logical_bytes;
use crate::command::framework::args::{Args, is, parse_integer};
use crate::command::framework::declare::{LARGE, ReadCommand, WriteCommand, command};
use crate::command::framework::entry::{Category, Entry, Flag, Group, KeySpec};
use crate::command::framework::error;
use crate::command::{MAX_VALUE_BYTES, Parsed, Read};
use crate::{Access, AccessMut, EventClass, Record};

pub(crate) const COMMANDS: &[&Entry] = &[&DUMP, &RESTORE];

const DUMP: Entry = Entry::new("dump", 2, Group::Generic, "2.6.0")
    .flags(&[Flag::Readonly])
    .categories(&[Category::Keyspace])
    .keys(&[KeySpec::new("RO access", 1, 0, 1)])
    .tips(&["nondeterministic_output"])
    .syntax("key")
    .parses_to::<Dump>(|args| Ok(Dump { key: args.at(1) }.into()))
    .doc(
        "O(N) in the length of the value",
        "Serialises a key's value in the format that RESTORE accepts.",
    );

command! {
    /// DUMP.
    read 178 since SECOND: Dump [key] { key: Bytes }
}

impl ReadCommand for Dump {
    fn execute(&self, state: &dyn Access) -> Result<Reply, Reply> {
        let Some(record) = state.look_up(&self.key) else { return Ok(Reply::Nil) };
        state.meter().hold(logical_bytes(&record.value))?;
        Ok(rdb::dump(&record.value).map_or_else(
            |error| {
                state.is_damaged(error);
                Reply::Nil
            },
            Reply::Bulk,
        ))
    }

    fn long_from(&self) -> usize {
        LARGE
    }
}

const RESTORE: Entry = Entry::new("restore", -4, Group::Generic, "2.6.0")
    .flags(&[Flag::Write, Flag::Denyoom])
    .categories(&[Category::Keyspace, Category::Dangerous])
    .keys(&[KeySpec::new("OW update", 1, 0, 1)])
    .syntax("key ttl# serialized-value [REPLACE] [ABSTTL] [IDLETIME seconds#] [FREQ frequency#]")
    .parses_to::<Restore>(parse_restore)
    .doc(
        "O(N) in the length of the value",
        "Creates a key from a DUMP payload of Kontiki, Redis up to 8.8, or Valkey.",
    )
    .differs(
        "`IDLETIME` and `FREQ` are validated but ignored. Module values, arrays and hashes with \
         field expiration are rejected.",
    );

command! {
    /// RESTORE. The gateway converts the payload to the row encoding, so replicas never parse RDB.
    write 175 since SECOND: Restore [key] {
        key: Bytes,
        kind: Kind,
        /// The value in its row encoding.
        form: Bytes,
        ends: Option<Deadline>,
        replaces: bool,
    }
}

fn parse_restore(args: &Args<'_>) -> Result<Parsed, Reply> {
    let (mut replaces, mut is_absolute, mut idle, mut frequency) = (false, false, None, None);
    let mut rest = &args[4..];
    while let Some((option, tail)) = rest.split_first() {
        rest = match tail {
            _ if is(option, "REPLACE") => {
                replaces = true;
                tail
            }
            _ if is(option, "ABSTTL") => {
                is_absolute = true;
                tail
            }
            [seconds, tail @ ..] if is(option, "IDLETIME") && frequency.is_none() => {
                idle = Some(parse_bounded(seconds, i64::MAX, error::IDLE_TIME)?);
                tail
            }
            [number, tail @ ..] if is(option, "FREQ") && idle.is_none() => {
                frequency = Some(parse_bounded(number, 255, error::FREQUENCY)?);
                tail
            }
            _ => return Err(error::fixed(error::SYNTAX)),
        };
    }
    let key = args.at(1);
    let deadline = |millis| if is_absolute { Deadline::At(millis) } else { Deadline::In(millis) };
    let ends = parse_bounded(&args[2], i64::MAX, error::TIME_TO_LIVE);
    let value = ends
        .and_then(|millis| Ok((decode_payload(&args[3])?, (millis > 0).then(|| deadline(millis)))));
    match value {
        Ok((value, ends)) => {
            let (kind, form) = (value.kind(), value.to_bytes());
            Ok(Restore { key, kind, form, ends, replaces }.into())
        }
        Err(error) if replaces => Err(error),
        // Redis checks the key first.
        Err(absent) => {
            Ok(Parsed::Read(Read::IfLive { key, live: error::fixed(error::BUSY_KEY), absent }))
        }
    }
}

/// Parses an integer in `0..=max`.
fn parse_bounded(argument: &Bytes, max: i64, message: &'static str) -> Result<i64, Reply> {
    let number = parse_integer(argument)?;
    if (0..=max).contains(&number) { Ok(number) } else { Err(error::fixed(message)) }
}

/// Decodes the value in a DUMP payload.
fn decode_payload(payload: &Bytes) -> Result<Value, Reply> {
    let mut reader = rdb::open(payload).ok_or_else(|| error::fixed(error::PAYLOAD))?;
    let value = match reader.payload() {
        Ok(Decoded::Value(value)) => value,
        Ok(Decoded::Unsupported(unsupported)) => {
            let reason = format!(": Kontiki cannot store {unsupported}");
            return Err(error::concat(&[error::BAD_DATA.as_bytes(), reason.as_bytes()]));
        }
        Ok(Decoded::Empty) | Err(_) => return Err(error::fixed(error::BAD_DATA)),
    };
    let bytes = match &value {
        Value::Held(collection) => collection.bytes(),
        Value::String(bytes) | Value::Form(_, bytes) => bytes.len(),
    };
    if bytes > MAX_VALUE_BYTES {
        return Err(error::fixed(error::VALUE_TOO_LARGE));
    }
    Ok(value)
}

impl WriteCommand for Restore {
    fn execute(&self, state: &mut dyn AccessMut) -> Result<Reply, Reply> {
        let Self { key, kind, form, ends, replaces } = self;
        if !replaces && state.get(key).is_some() {
            return Err(error::fixed(error::BUSY_KEY));
        }
        let value = match kind {
            Kind::String => Value::String(form.clone()),
            _ => Value::read(*kind, form).map_err(|_| error::fixed(error::BAD_DATA))?,
        };
        let expires = match ends.map(|ends| ResolvedExpiry::resolve(state, ends)) {
            Some(ResolvedExpiry::Expired) => {
                state.delete(key);
                return Ok(Reply::Ok);
            }
            Some(ResolvedExpiry::Until(expires)) => Some(expires),
            None => None,
        };
        put_as_new(state, key, Record { value, expires, version: 0 });
        state.tell(EventClass::Generic, "restore", key);
        Ok(Reply::Ok)
    }
}
