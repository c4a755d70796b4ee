//! Parsing and log encoding of stream entry ids.

use bytes::Bytes;
use kontiki_types::codec::tagged;
use kontiki_values::Reply;
use kontiki_values::collection::stream::{Id, Stream};

use crate::command::framework::error;

const INVALID: &str = "ERR Invalid stream ID specified as stream command argument";

/// Parses an id. `seq` is the default for a missing sequence number.
pub(super) fn parse_id(argument: &Bytes, seq: u64) -> Result<Id, Reply> {
    match split_id(argument)? {
        (ms, None) => Ok(Id::new(ms, seq)),
        (ms, Some(seq)) => Ok(Id::new(ms, parse_number(seq)?)),
    }
}

/// Parses the id of a new entry. For `<ms>-*`, returns only the milliseconds, as the inner `Err`.
pub(super) fn parse_new_id(argument: &Bytes) -> Result<Result<Id, u64>, Reply> {
    match split_id(argument)? {
        (ms, Some(b"*")) => Ok(Err(ms)),
        _ => parse_id(argument, 0).map(Ok),
    }
}

/// Splits an id into its milliseconds and the text of its sequence number.
fn split_id(argument: &Bytes) -> Result<(u64, Option<&[u8]>), Reply> {
    const LENGTH_MAX: usize = 127;
    if argument.len() > LENGTH_MAX {
        return Err(error::fixed(INVALID));
    }
    // Redis treats the id as a C string, which ends at the first NUL byte.
    let end = argument.iter().position(|&byte| byte == 0).unwrap_or(argument.len());
    let text = &argument[..end];
    match text.iter().position(|&byte| byte == b'-') {
        Some(at) => Ok((parse_number(&text[..at])?, Some(&text[at + 1..]))),
        None => Ok((parse_number(text)?, None)),
    }
}

fn parse_number(text: &[u8]) -> Result<u64, Reply> {
    // As in C, leading whitespace and a plus sign are allowed.
    let text = std::str::from_utf8(text.trim_ascii_start());
    let number = text.ok().and_then(|text| text.parse().ok());
    number.ok_or_else(|| error::fixed(INVALID))
}

/// Parses the start of a range, and returns the first id that it includes.
pub(super) fn parse_start(argument: &Bytes) -> Result<Id, Reply> {
    match strip_exclusive(argument) {
        Some(bound) => {
            let next = parse_id(&bound, 0)?.next();
            next.ok_or_else(|| error::fixed("ERR invalid start ID for the interval"))
        }
        None => parse_bound(argument, 0),
    }
}

/// Parses the end of a range, and returns the last id that it includes.
pub(super) fn parse_end(argument: &Bytes) -> Result<Id, Reply> {
    match strip_exclusive(argument) {
        Some(bound) => {
            let previous = parse_id(&bound, u64::MAX)?.previous();
            previous.ok_or_else(|| error::fixed("ERR invalid end ID for the interval"))
        }
        None => parse_bound(argument, u64::MAX),
    }
}

fn strip_exclusive(argument: &Bytes) -> Option<Bytes> {
    (argument.len() > 1 && argument[0] == b'(').then(|| argument.slice(1..))
}

fn parse_bound(argument: &Bytes, seq: u64) -> Result<Id, Reply> {
    match &argument[..] {
        b"-" => Ok(Id::ZERO),
        b"+" => Ok(Id::MAX),
        _ => parse_id(argument, seq),
    }
}

/// A position in a stream, after which reading starts.
#[derive(Clone, Debug, PartialEq)]
pub enum After {
    /// An explicit id.
    Id {
        /// The id.
        id: Id,
    },
    /// `$`: the stream's last id.
    Last,
    /// `>`: the group's last-delivered id.
    Given,
    /// `+`: just before the last entry.
    BeforeLastEntry,
    /// An invalid id. The error is deferred, because Redis checks the key first.
    Refused {
        /// The error.
        error: Reply,
    },
}

tagged!(After, "stream position", {
    0 => Id { id }
    1 => Last {}
    2 => Given {}
    3 => Refused { error }
    4 => BeforeLastEntry {}
});

impl After {
    /// Resolves the position to an id in `stream`.
    pub(crate) fn id(&self, stream: &Stream) -> Result<Id, Reply> {
        match self {
            Self::Id { id } => Ok(*id),
            Self::Last | Self::Given => Ok(stream.last),
            Self::BeforeLastEntry => {
                Ok(stream.last_entry_id().and_then(Id::previous).unwrap_or(Id::ZERO))
            }
            Self::Refused { error } => Err(error.clone()),
        }
    }

    /// Parses an id or `$`.
    pub(super) fn parse(argument: &Bytes) -> Self {
        match parse_id(argument, 0) {
            _ if argument == "$" => Self::Last,
            Ok(id) => Self::Id { id },
            Err(error) => Self::Refused { error },
        }
    }
}
