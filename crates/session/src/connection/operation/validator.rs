//! The validation of a read across groups, and the splitting and merging of its commands.
//!
//! Each part is asked twice: for its replies with their keys' versions, and for the versions alone,
//! in either order. Versions never repeat, so the keys whose versions agree had these values at one
//! instant between the two rounds.
//!
//! Each group expires keys by its own log time, and versions do not reveal that those times differ.
//! One reply must not show a key alive after another with the same deadline has expired.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use kontiki_commands::command::{Gather, Parsed, Read, Spread};
use kontiki_values::Reply;

/// The evidence about one part of a read.
#[derive(Debug, Default)]
pub(super) struct Validator {
    /// The versions that came with the replies, once these have arrived.
    pub(super) versions: Option<Vec<Reply>>,
    /// The versions from the other round.
    pub(super) other_versions: Vec<Reply>,
    /// The part's log time, up to the earliest expiry of a key that it found alive.
    window: Option<Range<u64>>,
}

impl Validator {
    /// Records the evidence in an answer, and returns its replies, or `None` if it is malformed.
    pub(super) fn take_replies(&mut self, mut answer: Vec<Reply>) -> Option<Vec<Reply>> {
        if let [_, _, Reply::Integer(from), Reply::Integer(until)] = answer[..] {
            let known = self.window.take().unwrap_or(0..u64::MAX);
            self.window =
                Some(known.start.max(from.cast_unsigned())..known.end.min(until.cast_unsigned()));
            answer.truncate(2);
        }
        let [Reply::Array(replies), Reply::Array(versions)] = <[_; 2]>::try_from(answer).ok()?
        else {
            return None;
        };
        self.versions = Some(versions);
        Some(replies)
    }

    /// Returns the number of leading keys that are known not to have changed between the rounds.
    pub(super) fn unchanged_keys(&self) -> usize {
        self.versions
            .iter()
            .flatten()
            .zip(&self.other_versions)
            .take_while(|(one, other)| one == other)
            .count()
    }

    /// Returns whether one timestamp explains all parts.
    pub(super) fn share_a_time<'a>(parts: impl Iterator<Item = &'a Self>) -> bool {
        let windows = parts.filter_map(|part| part.window.as_ref());
        !windows
            .fold(0..u64::MAX, |all, it| all.start.max(it.start)..all.end.min(it.end))
            .is_empty()
    }
}

/// Groups keys by `part_of`, each with its position.
pub(super) fn split_keys<'a, P: Ord>(
    keys: impl IntoIterator<Item = &'a Bytes>,
    part_of: impl Fn(&[u8]) -> P,
) -> BTreeMap<P, (Vec<Bytes>, Vec<usize>)> {
    let mut parts: BTreeMap<P, (Vec<Bytes>, Vec<usize>)> = BTreeMap::new();
    for (position, key) in keys.into_iter().enumerate() {
        let (keys, positions) = parts.entry(part_of(key)).or_default();
        keys.push(key.clone());
        positions.push(position);
    }
    parts
}

/// Returns a command's initial reply, into which the parts are merged.
pub(super) fn initial_reply(command: &Parsed) -> Reply {
    match (command, command.spread()) {
        (Parsed::Read(Read::Answer(reply)), _) => reply.clone(),
        (_, Spread::BySlot { gather: Gather::Sum, .. }) => Reply::Integer(0),
        (_, Spread::BySlot { gather: Gather::Values, .. }) => {
            Reply::Array(vec![Reply::Nil; command.keys().len()])
        }
        _ => Reply::Nil,
    }
}

/// Merges a partial reply: the values of the keys at `positions`, or a partial sum.
pub(super) fn merge(merged: &mut Reply, positions: &[usize], part: Reply) {
    match (merged, part) {
        (Reply::Integer(sum), Reply::Integer(part)) => *sum += part,
        (Reply::Array(values), Reply::Array(part)) if values.len() >= part.len() => {
            for (index, value) in positions.iter().zip(part) {
                if let Some(slot) = values.get_mut(*index) {
                    *slot = value;
                }
            }
        }
        (merged, part) => *merged = part,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn window_closes_when_one_group_passes_deadline_of_live_key() {
        let mut parts = Vec::new();
        for (bounds, is_open) in
            [(&[][..], true), (&[5, 9], true), (&[8, -1], true), (&[9, 20], false)]
        {
            let (mut part, mut answer) = (Validator::default(), vec![Reply::Array(Vec::new()); 2]);
            answer.extend(bounds.iter().copied().map(Reply::Integer));
            assert_eq!(part.take_replies(answer), Some(Vec::new()));
            parts.push(part);
            assert_eq!(Validator::share_a_time(parts.iter()), is_open);
        }
    }
}
