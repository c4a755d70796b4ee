//! Per-group parts of the whole-keyspace commands.
//!
//! A sharded store executes such a command in parts, one per group. Each part carries a list of
//! slots. The group handles the slots that it serves at execution time and returns the rest, which
//! are sent to other groups. Each slot is thus counted, listed or flushed exactly once, by its
//! owner, even during migrations (rule "many slots").

use bytes::Bytes;
use kontiki_types::{Slot, split_key};
use kontiki_values::Reply;
use kontiki_values::encoding::copy_bytes;
use kontiki_values::position::ScanPosition;

use super::glob;
use crate::{Access, AccessMut, Meter};

/// Sorted, disjoint, inclusive slot ranges.
pub type SlotRanges = Vec<(Slot, Slot)>;

/// The number of keys read per batch.
const PAGE: usize = 1024;

pub(crate) fn count(state: &dyn Access, slots: &[(Slot, Slot)]) -> Reply {
    let (served, remaining) = split_served(state, slots);
    let count = state.count_in(&served).min(i64::MAX as u64);
    partial_reply(Reply::Integer(count.cast_signed()), &remaining)
}

/// Replies like [`count`], but with `error` in place of the number.
pub(crate) fn refuse_count(state: &dyn Access, slots: &[(Slot, Slot)], error: Reply) -> Reply {
    partial_reply(error, &split_served(state, slots).1)
}

pub(crate) fn keys(
    state: &dyn Access,
    slots: &[(Slot, Slot)],
    pattern: Option<&[u8]>,
    limit: u64,
) -> Result<Reply, Reply> {
    let (served, remaining) = split_served(state, slots);
    let (mut keys, mut charged) = (Vec::new(), Ok(()));
    for (first, last) in to_ranges(&served) {
        for_each_key(state, first, last, &mut |key| {
            charged = list_key(state.meter(), pattern, &key, &mut keys);
            charged.is_ok() && (keys.len() as u64) < limit
        });
        charged.clone()?;
    }
    Ok(partial_reply(Reply::Array(keys), &remaining))
}

pub(crate) fn flush(state: &mut dyn AccessMut, slots: &[(Slot, Slot)]) -> Reply {
    let (served, remaining) = split_served(state, slots);
    state.clear_in(&served);
    partial_reply(Reply::Ok, &remaining)
}

/// Replies like [`flush`], without changing anything.
pub(crate) fn unserved(state: &dyn Access, slots: &[(Slot, Slot)]) -> Reply {
    partial_reply(Reply::Ok, &split_served(state, slots).1)
}

/// Calls `visit` with the keys of the slots `first..=last`, until it returns `false`.
pub(crate) fn for_each_key(
    state: &dyn Access,
    first: Slot,
    last: Slot,
    visit: &mut impl FnMut(Bytes) -> bool,
) {
    let mut from = ScanPosition::start_of(first);
    let mut limit = PAGE;
    loop {
        let keys = state.scan(from, limit);
        let is_last = keys.len() < limit;
        let next = keys.last().map(|key| ScanPosition::of(key));
        let mut progress = false;
        for key in keys {
            let position = ScanPosition::of(&key);
            if position.slot() > last {
                return;
            }
            // The next batch starts at this position, and will return these keys again.
            if !is_last && Some(position) == next {
                break;
            }
            progress = true;
            if !visit(key) {
                return;
            }
        }
        match next.filter(|_| !is_last) {
            None => return,
            // The whole batch shares one position, so retry with a larger one.
            Some(_) if !progress => limit *= 2,
            Some(next) => (from, limit) = (next, PAGE),
        }
    }
}

/// Splits `slots` into the slots that this group serves and the remaining ranges.
pub(crate) fn split_served(state: &dyn Access, slots: &[(Slot, Slot)]) -> (Vec<Slot>, SlotRanges) {
    let (mut served, mut remaining) = (Vec::new(), Vec::new());
    for &(first, last) in slots {
        for slot in (first.get()..=last.get()).filter_map(Slot::new) {
            match state.first_unserved(slot, slot) {
                None => served.push(slot),
                Some(_) => push(&mut remaining, slot),
            }
        }
    }
    // Front ends send sorted, distinct slots, but a log entry may contain anything.
    served.sort_unstable();
    served.dedup();
    (served, remaining)
}

/// Returns the ranges of sorted slots.
pub fn to_ranges(slots: &[Slot]) -> SlotRanges {
    let mut ranges = Vec::new();
    slots.iter().for_each(|slot| push(&mut ranges, *slot));
    ranges
}

/// Appends a slot, extending the last range if it is adjacent.
fn push(ranges: &mut SlotRanges, slot: Slot) {
    match ranges.last_mut() {
        Some((_, last)) if last.get() + 1 == slot.get() => *last = slot,
        _ => ranges.push((slot, slot)),
    }
}

fn partial_reply(first: Reply, remaining: &[(Slot, Slot)]) -> Reply {
    let number = |slot: Slot| Reply::Integer(i64::from(slot.get()));
    let remaining = remaining.iter().flat_map(|(first, last)| [number(*first), number(*last)]);
    Reply::Array(vec![first, Reply::Array(remaining.collect())])
}

/// Adds a key's name to the reply of KEYS, if it matches the pattern.
pub(crate) fn list_key(
    meter: Meter<'_>,
    pattern: Option<&[u8]>,
    key: &Bytes,
    found: &mut Vec<Reply>,
) -> Result<(), Reply> {
    let (_, name) = split_key(key);
    if glob::matches_optional(meter, pattern, name)? {
        // A slice would keep the keys alive that do not match.
        found.push(meter.element(Reply::Bulk(copy_bytes(name)))?);
    }
    Ok(())
}

/// Decodes the remaining ranges in a group's reply.
pub fn parse_ranges(numbers: &[Reply]) -> Option<SlotRanges> {
    let slot = |number: &Reply| match number {
        Reply::Integer(number) => u16::try_from(*number).ok().and_then(Slot::new),
        _ => None,
    };
    let pair = |pair: &[Reply]| match pair {
        [first, last] => Some((slot(first)?, slot(last)?)),
        _ => None,
    };
    numbers.chunks(2).map(pair).collect()
}
