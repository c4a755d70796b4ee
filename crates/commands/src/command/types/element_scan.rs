//! Cursor-based iteration over a collection, shared by HSCAN, SSCAN and ZSCAN.

use bytes::Bytes;
use kontiki_types::codec::fields;
use kontiki_values::{Kind, Reply};

use crate::Access;
use crate::command::framework::args::{Args, is, parse_cursor, parse_integer};
use crate::command::framework::error;
use crate::command::{Parsed, Read, glob};

/// The arguments of one scan call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Walk {
    /// The cursor to resume from, or 0 to start.
    pub cursor: u64,
    /// The glob pattern that fields or members must match.
    pub pattern: Option<Bytes>,
    /// The approximate number of elements to examine.
    pub count: u64,
}

fields!(Walk { cursor, pattern, count });

/// Parses the cursor, which is the request's third argument, and the options after it.
pub(crate) fn parse_scan(
    args: &Args<'_>,
    kind: Kind,
    command: impl FnOnce(Walk) -> Parsed,
) -> Result<Parsed, Reply> {
    parse_scan_with_values(args, kind, |walk, _| command(walk))
}

/// Parses like [`parse_scan`]. `command` also gets whether values are wanted, which NOVALUES turns
/// off for a hash.
pub(crate) fn parse_scan_with_values(
    args: &Args<'_>,
    kind: Kind,
    command: impl FnOnce(Walk, bool) -> Parsed,
) -> Result<Parsed, Reply> {
    let cursor = parse_cursor(&args[2]).ok_or_else(|| error::fixed(error::INVALID_CURSOR))?;
    Ok(match parse_options(args, kind) {
        Ok((pattern, count, with_values)) => command(Walk { cursor, pattern, count }, with_values),
        // Redis checks the key before the options.
        Err(live) => {
            let absent = cursor_reply(0, Vec::new());
            Parsed::Read(Read::IfKind { key: args.at(1), kind, live, absent })
        }
    })
}

fn parse_options(args: &Args<'_>, kind: Kind) -> Result<(Option<Bytes>, u64, bool), Reply> {
    let (mut pattern, mut count, mut with_values) = (None, 10, true);
    let mut rest = args[3..].iter();
    while let Some(argument) = rest.next() {
        if is(argument, "NOVALUES") {
            if kind != Kind::Hash {
                return Err(error::fixed("ERR NOVALUES option can only be used in HSCAN"));
            }
            with_values = false;
            continue;
        }
        let value = rest.next().ok_or_else(|| error::fixed(error::SYNTAX))?;
        if is(argument, "COUNT") {
            count = match parse_integer(value)? {
                count @ 1.. => count.unsigned_abs(),
                _ => return Err(error::fixed(error::SYNTAX)),
            };
        } else if is(argument, "MATCH") {
            pattern = Some(value.clone());
        } else {
            return Err(error::fixed(error::SYNTAX));
        }
    }
    Ok((pattern, count, with_values))
}

/// Executes one scan call, and replies with the next cursor and the matching names.
///
/// `step` maps a cursor and a count to the elements found and the next cursor. `push_value` appends
/// an element's value, if it has one, after its name.
pub(crate) fn scan_reply<N: AsRef<[u8]> + Into<Bytes>, V>(
    state: &dyn Access,
    key: &[u8],
    walk: &Walk,
    step: impl Fn(u64, usize) -> (Vec<(N, V)>, u64),
    push_value: impl Fn(V, &mut Vec<Reply>),
) -> Result<Reply, Reply> {
    let (meter, count) = (state.meter(), usize::try_from(walk.count).unwrap_or(usize::MAX));
    let (elements, next) = match state.rules().short_cursors() {
        true => step_with_short_cursor(walk.cursor, count, step),
        false => step(walk.cursor, count),
    };
    let bytes = elements.iter().map(|(name, _)| name.as_ref().len()).sum();
    meter.scan_elements(key, elements.len(), bytes)?;
    let mut replies = Vec::new();
    for (name, value) in elements {
        if glob::matches_optional(meter, walk.pattern.as_deref(), name.as_ref())? {
            replies.push(meter.element(Reply::Bulk(name.into()))?);
            push_value(value, &mut replies);
        }
    }
    Ok(cursor_reply(next, replies))
}

/// Runs a step whose next cursor is below 2^31: the number of a bucket of the 52-bit hashes that
/// `step` has as cursors. A larger `cursor` is such a hash.
fn step_with_short_cursor<T>(
    cursor: u64,
    count: usize,
    step: impl Fn(u64, usize) -> (Vec<T>, u64),
) -> (Vec<T>, u64) {
    const BUCKET_BITS: u32 = 21;
    let from = if cursor < 1 << 31 { cursor << BUCKET_BITS } else { cursor };
    // Stop one element early, to learn the bucket of the last one, and then complete that bucket.
    // An empty first step could return the hash 0, which also marks the end.
    let (mut elements, mut next) = step(from, count.saturating_sub(1).max(usize::from(from == 0)));
    let bucket = next >> BUCKET_BITS;
    while next != 0 && next >> BUCKET_BITS == bucket {
        let (more, after) = step(next, 1);
        elements.extend(more);
        next = after;
    }
    (elements, next >> BUCKET_BITS)
}

fn cursor_reply(next: u64, replies: Vec<Reply>) -> Reply {
    Reply::Array(vec![Reply::Bulk(next.to_string().into()), Reply::Array(replies)])
}
