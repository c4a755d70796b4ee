//! The index of a hash's field deadlines, by name and by time.

use bytes::Bytes;
use kontiki_types::{LogTime, Slot};

use crate::BadBytes;
use crate::collection::blob::Blob;
use crate::collection::field_expiry::FieldExpiry;
use crate::collection::members::{LargeMap, MemberValue, name_hash};
use crate::collection::pages::{PageLocation, Paged, Pages, Stored, TreeItem};
use crate::collection::tree::Tree;
use crate::encoding::{Cursor, put_blob, put_varint};

/// Two trees with an entry for each field that has a deadline.
#[derive(Clone, Debug)]
pub(super) struct Deadlines {
    by_name: LargeMap<LogTime>,
    by_time: Tree<TimedField>,
    /// The first and last deadline in `by_time`, cached so that storing the key loads no page.
    bounds: FieldExpiry,
}

/// An entry of the tree that is ordered by time. Fields with the same deadline are in the order of
/// the other trees, so that deleting them touches each page once.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct TimedField {
    deadline: LogTime,
    hash: u64,
    name: Blob,
}

impl TimedField {
    fn new(name: Blob, deadline: LogTime) -> Self {
        Self { deadline, hash: name_hash(&name), name }
    }
}

impl Deadlines {
    /// Builds an index from names that own their buffers.
    pub(super) fn from_pairs(pairs: Vec<(Blob, LogTime)>) -> Self {
        let mut sorted: Vec<_> =
            pairs.iter().map(|(name, at)| TimedField::new(name.clone(), *at)).collect();
        sorted.sort_unstable();
        let by_time = sorted.into_iter().collect();
        Self { by_name: LargeMap::from_owned(pairs), bounds: bounds_of(&by_time), by_time }
    }

    /// Creates an empty index that joins the pages of its hash, which thus need no rewrite.
    pub(super) fn beside(location: Option<(Slot, PageLocation)>) -> Self {
        let (by_name, by_time) = (LargeMap::beside(location), Tree::beside(location));
        Self { by_name, by_time, bounds: FieldExpiry::NONE }
    }

    pub(super) fn len(&self) -> usize {
        self.by_time.len()
    }

    pub(super) fn bounds(&self) -> FieldExpiry {
        self.bounds
    }

    pub(super) fn get(&self, name: &[u8]) -> Option<LogTime> {
        self.by_name.get(name).copied()
    }

    /// Returns the field with the `rank`th earliest deadline.
    pub(super) fn nth(&self, rank: usize) -> Option<(&Blob, LogTime)> {
        self.by_time.get(rank).map(|field| (&field.name, field.deadline))
    }

    /// Counts the deadlines at or before `now`.
    pub(super) fn count_until(&self, now: LogTime) -> usize {
        if !self.bounds.is_any_expired(now) {
            return 0;
        }
        self.by_time.partition_point_at(now.0, |field| field.deadline <= now)
    }

    pub(super) fn insert(&mut self, name: Blob, deadline: LogTime) {
        if let Some(old) = self.by_name.insert(name.clone(), deadline) {
            self.by_time.remove(self.position(&TimedField::new(name.clone(), old)));
        }
        let field = TimedField::new(name, deadline);
        self.by_time.insert(self.position(&field), field);
        self.bounds = bounds_of(&self.by_time);
    }

    /// Removes a field's deadline, and returns whether it had one.
    pub(super) fn remove(&mut self, name: Blob) -> bool {
        let Some(old) = self.by_name.remove(&name) else { return false };
        self.by_time.remove(self.position(&TimedField::new(name, old)));
        self.bounds = bounds_of(&self.by_time);
        true
    }

    fn position(&self, field: &TimedField) -> usize {
        self.by_time.partition_point_at(field.deadline.0, |other| other < field)
    }

    pub(super) fn bytes(&self) -> usize {
        2 * self.by_name.bytes()
    }

    pub(super) fn weight(&self) -> usize {
        2 * self.by_name.weight()
    }

    pub(super) fn resident_bytes(&self) -> usize {
        self.by_name.resident_bytes() + self.by_time.resident_bytes()
    }

    pub(super) fn each_tree(&mut self, visit: &mut dyn FnMut(&mut dyn Paged)) {
        self.by_name.each_tree(visit);
        visit(&mut self.by_time);
    }

    pub(super) fn put_root_row(&self, out: &mut Vec<u8>) {
        self.by_name.put_root_row(out);
        self.by_time.put_root(out);
        put_varint(out, self.bounds.last.0);
    }

    /// Opens a paged index whose earliest deadline is `first`.
    pub(super) fn open(
        first: LogTime,
        root_row: &mut Cursor<'_>,
        pages: &mut Pages,
    ) -> Result<Self, BadBytes> {
        let (by_name, by_time) = (LargeMap::open(root_row, pages)?, pages.tree(root_row)?);
        Ok(Self {
            by_name,
            by_time,
            bounds: FieldExpiry { first, last: LogTime(root_row.varint()?) },
        })
    }
}

fn bounds_of(by_time: &Tree<TimedField>) -> FieldExpiry {
    let deadline = |at| by_time.get(at).map_or(FieldExpiry::NEVER, |field| field.deadline);
    FieldExpiry { first: deadline(0), last: deadline(by_time.len().saturating_sub(1)) }
}

/// Encoded as a varint.
impl MemberValue for LogTime {
    fn len(&self) -> usize {
        size_of::<Self>()
    }

    fn copied(&self) -> Self {
        *self
    }

    fn put(&self, out: &mut Vec<u8>) {
        put_varint(out, self.0);
    }

    fn take(cursor: &mut Cursor<'_>, _: &Bytes) -> Result<Self, BadBytes> {
        cursor.varint().map(Self)
    }
}

impl TreeItem for TimedField {
    fn bytes(&self) -> usize {
        self.name.len() + size_of::<LogTime>()
    }

    fn rank(&self) -> u64 {
        self.deadline.0
    }
}

impl Stored for TimedField {
    fn put(&self, out: &mut Vec<u8>) {
        put_blob(out, &self.name);
        put_varint(out, self.deadline.0);
    }

    fn take(cursor: &mut Cursor<'_>, encoded: &Bytes) -> Result<Self, BadBytes> {
        Ok(Self::new(Blob::take(cursor, encoded)?.detached(), LogTime(cursor.varint()?)))
    }
}
