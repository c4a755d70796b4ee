//! The entries-read counter and lag of consumer groups.
//!
//! A stream counts all entries ever added. An entry's ordinal is therefore known as long as the
//! number of removed entries before it is. Trims only remove a prefix. `XDEL` leaves gaps, of which
//! the stream records only the last.

use kontiki_types::ClusterVersion;

use super::{Group, Id, Stream};

impl Stream {
    /// Returns the number of entries not yet delivered to a group, or `None` if it is unknown.
    pub fn lag(&self, group: &Group) -> Option<i64> {
        let read = match group.read {
            _ if self.added == 0 => Some(0),
            Some(read) if !self.has_gap_from(group.last) => Some(read),
            _ => self.ordinal(group.last),
        };
        read.map(|read| self.added.cast_signed().wrapping_sub(read))
    }

    /// Records the delivery of the group's next entry, `id`.
    pub fn advance(&self, group: &mut Group, id: Id) {
        group.read = match group.read {
            Some(read) if !self.has_gap_from(id) => Some(read.wrapping_add(1)),
            read if self.added == 0 => read,
            _ => self.ordinal(id),
        };
        group.last = id;
    }

    /// Works like [`Stream::lag`]. From cluster version 5, it does not count trimmed entries.
    pub fn lag_at(&self, version: ClusterVersion, group: &Group) -> Option<i64> {
        let is_all_unread =
            || self.first().is_none_or(|first| group.last.max(self.deleted) < first);
        match version >= ClusterVersion::FIFTH && is_all_unread() {
            true => Some(self.len() as i64),
            false => self.lag(group),
        }
    }

    /// Works like [`Stream::advance`]. From cluster version 5, it allows for entries that were removed
    /// before their delivery.
    pub fn advance_at(&self, version: ClusterVersion, group: &mut Group, id: Id) {
        if version >= ClusterVersion::FIFTH
            && (Some(group.last) < self.first() || self.has_gap_from(group.last))
        {
            group.read = None;
        }
        self.advance(group, id);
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
