//! The order in which the members of a large sorted set are loaded.
//!
//! Parts arrive in score order, in which each member would modify a random page of the index by name.
//! So the loader collects a *window* of members, and sends it in the order of that index. A part then
//! modifies the window's pages by score, and one range of the index.

use anyhow::Result;
use bytes::Bytes;
use kontiki_values::collection::Typed;
use kontiki_values::collection::sorted_set::{Scored, SortedSet, split_by_index};

/// The size of a window, and of the range of the index that a part covers. The store holds both
/// decoded.
const WINDOW_BYTES: usize = 2 << 20;

/// The most bytes and the fewest members that a part has on average.
const PART_BYTES_MAX: usize = 512 << 10;
const PART_MEMBERS_MIN: usize = 1024;

/// A part's encoding, with the number of members before it.
pub(super) type RegroupedPart = (u64, Bytes);

#[derive(Default)]
pub(super) struct Regrouper {
    window: Vec<Scored>,
    window_bytes: usize,
    /// The members and bytes of the earlier windows.
    sent: u64,
    sent_bytes: usize,
}

impl Regrouper {
    /// Adds the next part of a set, and returns those that are ready to be sent.
    pub(super) fn push(&mut self, encoding: Bytes, is_last: bool) -> Result<Vec<RegroupedPart>> {
        let part = SortedSet::take(&encoding)?;
        // Large members fill pages of their own, and must not make a part exceed the request limit.
        if encoding.len() > part.len() * (PART_BYTES_MAX / PART_MEMBERS_MIN) {
            let mut parts = self.flush();
            parts.push((self.sent, encoding));
            self.sent += part.len() as u64;
            return Ok(parts);
        }
        self.window.extend(part.range(0..part.len()).cloned());
        self.window_bytes += encoding.len();
        Ok(if is_last || self.window_bytes >= WINDOW_BYTES { self.flush() } else { Vec::new() })
    }

    fn flush(&mut self) -> Vec<RegroupedPart> {
        let (window, bytes) =
            (std::mem::take(&mut self.window), std::mem::take(&mut self.window_bytes));
        self.sent_bytes += bytes;
        let ranges = self.sent_bytes.div_ceil(WINDOW_BYTES).min(window.len() / PART_MEMBERS_MIN);
        let parts = split_by_index(window, ranges.max(bytes.div_ceil(PART_BYTES_MAX)));
        let number = |(encoding, members): (Bytes, usize)| {
            self.sent += members as u64;
            (self.sent - members as u64, encoding)
        };
        parts.into_iter().map(number).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use kontiki_commands::KeyRow;
    use kontiki_values::{Kind, Value};

    use super::*;

    #[test]
    fn regrouped_parts_rebuild_the_set() {
        let member = |nth: u32| {
            let padding = if nth == 9_000 { 1 << 20 } else { 200 };
            let name = Bytes::from(format!("{nth}{}", "x".repeat(padding)));
            let score = if nth == 7 { -0.0 } else { f64::from(nth / 3) };
            Scored { score, name: (&name).into() }
        };
        let set =
            Value::Collection(Arc::new(SortedSet::from_members((0..25_000).map(member).collect())));
        let rows = KeyRow::of(&Bytes::from_static(b"key"), &set, None);
        let (mut regrouper, mut loaded, mut members) = (Regrouper::default(), None::<Value>, 0);
        for (nth, row) in rows.iter().enumerate() {
            for (before, encoding) in
                regrouper.push(row.value.clone(), nth + 1 == rows.len()).unwrap()
            {
                assert_eq!(before, members);
                members += SortedSet::take(&encoding).unwrap().len() as u64;
                let part = Value::read(Kind::SortedSet, &encoding).unwrap();
                let extend = |it: Value| it.with_part(&part, before as usize).unwrap().unwrap();
                loaded = Some(loaded.map_or_else(|| part.clone(), extend));
            }
        }
        assert!(loaded.unwrap().to_bytes() == set.to_bytes());
    }
}
