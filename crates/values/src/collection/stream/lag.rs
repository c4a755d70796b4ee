//! The entries-read counter and lag of consumer groups.
//!
//! A stream counts all entries ever added. An entry's ordinal is therefore known as long as the
//! number of removed entries before it is. Trims only remove a prefix. `XDEL` leaves gaps, of which
//! the stream records only the last.

use crate::Rules;

use super::{Group, Id, Stream};

impl Stream {
    /// Returns the lag that follows from the entries-read counter.
    fn lag_by_counter(&self, group: &Group) -> Option<i64> {
        let read = match group.read {
            _ if self.added == 0 => Some(0),
            Some(read) if !self.has_gap_from(group.last) => Some(read),
            _ => self.ordinal(group.last),
        };
        read.map(|read| self.added.cast_signed().wrapping_sub(read))
    }

    /// Returns the number of entries that the group has yet to read, or `None` if it is unknown.
    pub fn lag(&self, rules: Rules, group: &Group) -> Option<i64> {
        let is_all_unread =
            || self.first().is_none_or(|first| group.last.max(self.deleted) < first);
        match rules.exact_stream_lag() && is_all_unread() {
            true => Some(self.len() as i64),
            false => self.lag_by_counter(group),
        }
    }

    /// Records the delivery of the group's next entry, `id`.
    pub fn advance(&self, rules: Rules, group: &mut Group, id: Id) {
        if rules.exact_stream_lag()
            && (Some(group.last) < self.first() || self.has_gap_from(group.last))
        {
            group.read = None;
        }
        group.read = match group.read {
            Some(read) if !self.has_gap_from(id) => Some(read.wrapping_add(1)),
            read if self.added == 0 => read,
            _ => self.ordinal(id),
        };
        group.last = id;
    }

    /// Returns an entry's one-based ordinal, or `None` if it is unknown.
    pub(crate) fn ordinal(&self, id: Id) -> Option<i64> {
        let added = self.added.cast_signed();
        let Some(first) = self.first() else { return (id <= self.last).then_some(added) };
        if id == self.last {
            return Some(added);
        }
        let before = added.wrapping_sub_unsigned(self.len() as u64);
        let is_known = id <= first && self.deleted < first;
        is_known.then(|| before.wrapping_add(i64::from(id == first)))
    }

    /// Returns whether `XDEL` may have removed entries at or after `id`.
    fn has_gap_from(&self, id: Id) -> bool {
        self.first().is_some_and(|first| self.deleted >= first) && self.deleted >= id
    }
}
