//! The Redis stream type.

mod block;
mod group;
mod id;
mod lag;
mod pending_parts;

use std::ops::{ControlFlow, Range};
use std::sync::Arc;

use bytes::Bytes;

use self::block::Block;
pub use self::group::{Consumer, Group, Pending};
pub use self::id::Id;
pub use self::pending_parts::PENDING_PARTS;
use super::members::take_blob;
use super::pages::{Paged, Pages, Stored, TreeItem};
use super::tree::{Items, Tree};
use super::{Collection, EncodingLimits, Typed};
use crate::Rules;
use crate::encoding::{Cursor, put_blob, put_varint};
use crate::{BadBytes, Kind};

/// The maximum weight of a small stream. A larger one stays decoded in memory.
const SMALL_BYTES: usize = 4 << 10;

/// The approximate memory overhead per entry.
const OVERHEAD: usize = 80;

/// A sequence of entries ordered by id, with its consumer groups.
#[derive(Clone, Debug, Default)]
pub struct Stream {
    entries: Tree<Entry>,
    /// Invariant: each entry is in exactly one block, and blocks are in entry order.
    blocks: Tree<Block>,
    /// The total size of all entries' fields and values.
    bytes: usize,
    /// The id that the next entry must exceed.
    pub last: Id,
    /// The highest id deleted by `XDEL`.
    pub deleted: Id,
    /// The number of entries ever added.
    pub added: u64,
    /// The consumer groups, ordered by name.
    groups: Tree<Group>,
}

/// A stream entry.
#[derive(Clone, Debug)]
pub struct Entry {
    /// The entry's id.
    pub id: Id,
    /// Alternating fields and values, each length-prefixed.
    body: Bytes,
}

impl Entry {
    /// Iterates over the alternating fields and values.
    pub fn fields_and_values(&self) -> impl Iterator<Item = Bytes> {
        let (mut cursor, mut ahead) = (Cursor::new(&self.body), Cursor::new(&self.body));
        // With an exact length, collecting them takes one allocation.
        let count = std::iter::from_fn(|| ahead.blob().ok()).count();
        (0..count).map(move |_| take_blob(&mut cursor, &self.body).unwrap_or_default())
    }
}

/// A trimming strategy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Keep {
    /// Keeps the newest entries (`MAXLEN`).
    Last {
        /// The number of entries to keep.
        count: u64,
    },
    /// Keeps the entries at or after an id (`MINID`).
    From {
        /// The lowest id to keep.
        id: Id,
    },
}

impl Stream {
    /// Returns the number of entries.
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Returns the number of blocks that Redis would store the entries in.
    pub fn blocks(&self) -> usize {
        self.blocks.len()
    }

    /// Returns the number of live entries in each block.
    pub(crate) fn block_lengths(&self) -> impl Iterator<Item = usize> {
        self.blocks.iter().map(|block| block.live)
    }

    /// Returns the id of the first entry.
    pub fn first(&self) -> Option<Id> {
        self.entries.get(0).map(|entry| entry.id)
    }

    /// Iterates over the entries after `id`.
    pub fn after(&self, id: Id) -> Items<'_, Entry> {
        self.entries
            .range(self.entries.partition_point_at(id.ms(), |entry| entry.id <= id)..self.len())
    }

    /// Returns the id of the last entry.
    pub fn last_entry_id(&self) -> Option<Id> {
        self.entries.get(self.len().checked_sub(1)?).map(|entry| entry.id)
    }

    /// Looks up an entry by id.
    pub fn get(&self, id: Id) -> Option<&Entry> {
        self.range(id, id).next()
    }

    /// Iterates over the entries in `first..=last`.
    pub fn range(&self, first: Id, last: Id) -> Items<'_, Entry> {
        let start = self.entries.partition_point_at(first.ms(), |entry| entry.id < first);
        let end = self.entries.partition_point_at(last.ms(), |entry| entry.id <= last);
        self.entries.range(start..end.max(start))
    }

    /// Adds an entry, whose id must be higher than [`Stream::last`].
    pub fn append(&mut self, id: Id, pairs: &[(Bytes, Bytes)]) {
        let bytes: usize = pairs.iter().map(|(field, value)| field.len() + value.len()).sum();
        let mut body = Vec::with_capacity(bytes + 4 * pairs.len());
        for word in pairs.iter().flat_map(|(field, value)| [field, value]) {
            put_blob(&mut body, word);
        }
        let entry = Entry { id, body: body.into() };
        let last = self.blocks.len().checked_sub(1);
        match last.filter(|at| self.blocks.get(*at).is_some_and(|block| block.has_room(bytes))) {
            Some(at) => drop(self.blocks.update(at, |block| block.add(&entry))),
            None => self.blocks.push(Block::new(&entry)),
        }
        self.bytes += entry.body.len();
        self.entries.push(entry);
        self.last = id;
        self.added = self.added.wrapping_add(1);
    }

    /// Removes the deleted ids from `id` on from the last block, so that the blocks stay ordered when
    /// `id` is appended. There are such ids only if `XSETID` has lowered the last id.
    pub fn release_ids_from(&mut self, id: Id) {
        let (at, last_live) = (self.blocks.len().saturating_sub(1), self.last_entry_id());
        match self.blocks.get(at) {
            Some(block) if block.live == 0 && block.first >= id => drop(self.blocks.remove(at)),
            Some(block) if block.last >= id => {
                self.blocks.update(at, |block| block.last = last_live.unwrap_or(block.first));
            }
            _ => {}
        }
    }

    /// Returns the number of entries that an exact trim removes.
    pub fn excess(&self, keep: Keep) -> usize {
        match keep {
            Keep::Last { count } => {
                self.len().saturating_sub(usize::try_from(count).unwrap_or(usize::MAX))
            }
            Keep::From { id } => self.entries.partition_point_at(id.ms(), |entry| entry.id < id),
        }
    }

    /// Trims the stream, and returns the number of entries removed.
    ///
    /// With a `limit`, the trim is approximate: it removes only whole blocks, and at most `limit`
    /// entries. A limit of 0 means unlimited.
    pub fn trim(&mut self, rules: Rules, keep: Keep, limit: Option<u64>) -> usize {
        let (blocks, in_blocks) = self.trimmed_blocks(keep, limit);
        // An exact trim also removes part of the next block.
        let total = if limit.is_none() { self.excess(keep) } else { in_blocks };
        self.remove(0..total, blocks, rules.cut_ranges());
        if let part @ 1.. = total - in_blocks {
            self.blocks.update(0, |block| {
                (block.live, block.deleted) = (block.live - part, block.deleted + part);
            });
        }
        total
    }

    /// Returns whether [`Stream::trim`] is certain to remove only a small part of the entries and no
    /// block, even after another entry has been appended.
    pub fn trims_little(&self, keep: Keep) -> bool {
        let Some(first) = self.blocks.get(0).filter(|first| first.live > 0) else { return false };
        8 * first.live.max(8) <= self.len()
            && match keep {
                Keep::Last { count } => ((self.len() + 1 - first.live) as u64) < count,
                Keep::From { id } => first.last >= id,
            }
    }

    /// Returns the number of whole blocks that a trim removes, and of the entries in them.
    fn trimmed_blocks(&self, keep: Keep, limit: Option<u64>) -> (usize, usize) {
        let is_enough = |left: usize| matches!(keep, Keep::Last { count } if left as u64 <= count);
        let (len, mut blocks, mut entries) = (self.len(), 0, 0);
        self.blocks.scan(0..self.blocks.len(), false, |_, block| {
            let removed = entries + block.live;
            let is_old = match keep {
                Keep::Last { count } => len.saturating_sub(removed) as u64 >= count,
                Keep::From { id } => block.last < id,
            };
            let exceeds_limit = limit.is_some_and(|limit| limit > 0 && removed as u64 > limit);
            if is_enough(len.saturating_sub(entries)) || exceeds_limit || !is_old {
                return ControlFlow::Break(());
            }
            (blocks, entries) = (blocks + 1, removed);
            ControlFlow::Continue(())
        });
        (blocks, entries)
    }

    /// Removes a range of entries, and the first `blocks` blocks.
    fn remove(&mut self, range: Range<usize>, blocks: usize, may_cut: bool) {
        self.bytes = self.entries.size_without(range.clone(), self.bytes, |entry| entry.body.len());
        // Copying either tree would rewrite the pages of both.
        if may_cut && self.entries.should_cut(range.len(), self.bytes) {
            self.blocks.cut(0..blocks);
            self.entries.cut(range);
        } else {
            self.blocks.remove_range(0..blocks);
            self.entries.remove_range(range);
        }
    }

    /// Trims like [`Stream::trim`], but removes an entry only if `release` returns true for it.
    /// As in Redis, even an approximate trim may then remove part of a block.
    /// `release` may modify the groups, but not the entries.
    ///
    /// # Errors
    /// The first error of `release`. The stream is then partly trimmed.
    pub fn trim_selectively<E>(
        &mut self,
        keep: Keep,
        limit: Option<u64>,
        mut release: impl FnMut(&mut Self, Id) -> Result<bool, E>,
    ) -> Result<usize, E> {
        let (len, deleted, blocks) = (self.len(), self.deleted, self.blocks.clone());
        // Whether the entries up to `last` are due, if `left` entries would remain without them.
        let is_due = |last: Id, left: usize| match keep {
            Keep::Last { count } => left as u64 >= count,
            Keep::From { id } => last < id,
        };
        for block in blocks.iter() {
            let is_whole = is_due(block.last, self.len() - block.live);
            let removed = (len - self.len() + block.live) as u64;
            if limit.is_some_and(|limit| limit > 0 && removed > limit) {
                break;
            }
            let ids: Vec<Id> = self.range(block.first, block.last).map(|entry| entry.id).collect();
            for id in ids {
                if is_due(id, self.len() - 1) && release(self, id)? {
                    self.delete(id);
                }
            }
            if !is_whole {
                break;
            }
        }
        // A trim does not count as a deletion.
        self.deleted = deleted;
        Ok(len - self.len())
    }

    /// Deletes an entry. Returns false if it does not exist.
    pub fn delete(&mut self, id: Id) -> bool {
        let at = self.entries.partition_point_at(id.ms(), |entry| entry.id < id);
        if self.entries.get(at).is_none_or(|entry| entry.id != id) {
            return false;
        }
        self.remove(at..at + 1, 0, false);
        let block = self.blocks.partition_point(|block| block.first <= id) - 1;
        let left = self.blocks.update(block, |block| {
            (block.live, block.deleted) = (block.live - 1, block.deleted + 1);
            block.live
        });
        if left == Some(0) {
            self.blocks.remove(block);
        }
        self.deleted = self.deleted.max(id);
        true
    }

    /// Returns the consumer groups, ordered by name.
    pub fn groups(&self) -> &Tree<Group> {
        &self.groups
    }

    /// Returns a copy of the named group. Write changes back with [`Stream::set_group`].
    pub fn group(&self, name: &[u8]) -> Option<Group> {
        self.groups.get(self.group_index(name)).filter(|group| group.name == name).cloned()
    }

    /// Drops all consumers and their pending entries.
    pub fn without_pending(mut self) -> Self {
        let empty = |group: &Group| Group::new(&group.name, group.last, group.read);
        self.groups = self.groups.iter().map(empty).collect();
        self
    }

    /// Sets the consumers' active times to their seen times, so that every release reads the encoding.
    pub fn without_active_times(mut self) -> Self {
        self.groups = self.groups.iter().map(Group::without_active_times).collect();
        self
    }

    /// Adds a group, or replaces the one with the same name.
    pub fn set_group(&mut self, group: Group) {
        let at = self.group_index(&group.name);
        match self.groups.get(at) {
            Some(existing) if existing.name == group.name => drop(self.groups.replace(at, group)),
            _ => self.groups.insert(at, group),
        }
    }

    /// Removes a group. Returns false if it does not exist.
    pub fn remove_group(&mut self, name: &[u8]) -> bool {
        let exists = self.group(name).is_some();
        if exists {
            self.groups.remove(self.group_index(name));
        }
        exists
    }

    fn group_index(&self, name: &[u8]) -> usize {
        self.groups.partition_point(|group| group.name < name)
    }

    fn put_groups(&self, out: &mut Vec<u8>) {
        put_varint(out, self.groups.len() as u64);
        self.groups.iter().for_each(|group| group.put(out));
    }

    /// Returns the index of the first block that has `from` entries before it.
    fn block_at(&self, from: usize) -> usize {
        let Some(entry) = self.entries.get(from).filter(|_| from > 0) else {
            return if from == 0 { 0 } else { self.blocks.len() };
        };
        let mut at = self.blocks.partition_point(|block| block.first <= entry.id).saturating_sub(1);
        let starts_there = |block: &Block| {
            block.live > 0 && self.entries.partition_point(|it| it.id < block.first) == from
        };
        if self.blocks.get(at).is_some_and(starts_there)
            && self.blocks.range(0..at).next_back().is_some_and(|it| it.live > 0)
        {
            return at;
        }
        // An empty block may be out of order.
        let mut before = 0;
        self.blocks.scan(0..self.blocks.len(), false, |index, block| {
            (at, before) = (index + 1, before + block.live);
            if before < from { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        at
    }
}

impl Collection for Stream {
    fn kind(&self) -> Kind {
        Self::KIND
    }

    fn put(&self, out: &mut Vec<u8>) {
        self.last.put(out);
        self.deleted.put(out);
        put_varint(out, self.added);
        put_varint(out, self.blocks.len() as u64);
        let mut entries = self.entries.iter();
        for block in self.blocks.iter() {
            block.put(out);
            for entry in entries.by_ref().take(block.live) {
                put_varint(out, entry.id.ms().wrapping_sub(block.first.ms()));
                put_varint(out, entry.id.seq());
                put_blob(out, &entry.body);
            }
        }
        self.put_groups(out);
    }

    fn weight(&self) -> usize {
        self.bytes + OVERHEAD * self.entries.len() + self.root_row_bytes()
    }

    fn resident_bytes(&self) -> usize {
        self.entries.resident_bytes() + self.blocks.resident_bytes()
    }

    fn elements(&self) -> usize {
        self.len()
    }

    fn root_row_bytes(&self) -> usize {
        self.groups.iter().map(Group::weight).sum()
    }

    fn bytes(&self) -> usize {
        /// The approximate encoding overhead per entry or pending entry.
        const ENTRY_OVERHEAD: usize = 16;
        let groups = self
            .groups
            .iter()
            .map(|group| group.name.len() + ENTRY_OVERHEAD * group.pending().len());
        self.bytes + ENTRY_OVERHEAD * self.entries.len() + groups.sum::<usize>()
    }

    fn is_large(&self) -> bool {
        self.weight() > SMALL_BYTES
    }

    fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    fn encoding(&self, _: &EncodingLimits) -> &'static str {
        "stream"
    }

    fn each_tree(&mut self, visit: &mut dyn FnMut(&mut dyn Paged)) {
        visit(&mut self.entries);
        visit(&mut self.blocks);
    }

    /// Encodes the total length of the entries, the roots of the entries and blocks, the stream's
    /// metadata and its groups.
    fn put_root_row(&self, out: &mut Vec<u8>) {
        put_varint(out, self.bytes as u64);
        self.entries.put_root(out);
        self.blocks.put_root(out);
        self.last.put(out);
        self.deleted.put(out);
        put_varint(out, self.added);
        self.put_groups(out);
    }

    /// Splits at block boundaries. The groups go into the first part, except for a large PEL.
    fn put_part(&self, from: usize, bytes_max: usize, out: &mut Vec<u8>) -> Option<usize> {
        if from >= PENDING_PARTS {
            let (part, next) = self.pending_part(from);
            part.put(out);
            return next;
        }
        let (start, mut bytes) = (from.min(self.len()), 0);
        let mut end = start;
        let blocks =
            self.blocks.range(self.block_at(from)..self.blocks.len()).take_while(|block| {
                bytes +=
                    self.entries.range(end..end + block.live).map(TreeItem::bytes).sum::<usize>();
                let fits = end == start || bytes <= bytes_max;
                end += if fits { block.live } else { 0 };
                fits
            });
        let blocks = blocks.cloned().collect();
        let entries = self.entries.range(start..end).cloned().collect();
        let has_pending_parts = self.has_pending_parts();
        let groups = match from {
            0 if has_pending_parts => self.groups.iter().map(Group::without_pending).collect(),
            0 => self.groups.clone(),
            _ => Tree::default(),
        };
        Self { entries, blocks, groups, ..self.clone() }.put(out);
        (end < self.len()).then_some(end).or(has_pending_parts.then_some(PENDING_PARTS))
    }

    fn copied(&self) -> Arc<dyn Collection> {
        Arc::new(self.clone())
    }
}

impl Typed for Stream {
    const KIND: Kind = Kind::Stream;
    const MAY_BE_EMPTY: bool = true;
    const BYTES_MAX: usize = usize::MAX;

    fn take(encoded: &Bytes) -> Result<Self, BadBytes> {
        let mut cursor = Cursor::new(encoded);
        let (last, deleted) = (Id::take(&mut cursor)?, Id::take(&mut cursor)?);
        let added = cursor.varint()?;
        let (mut blocks, mut entries, mut bytes) = (Vec::new(), Vec::new(), 0);
        // Ids at or below this one are out of order. Deleted entries do not count, since `XSETID`
        // makes their ids available again.
        let mut previous = Id::ZERO;
        for _ in 0..cursor.varint()? {
            let block = Block::take(&mut cursor, encoded)?;
            check_order(previous < block.first)?;
            for _ in 0..block.live {
                let entry = take_entry(&mut cursor, encoded, block.first)?;
                check_order(previous < entry.id)?;
                previous = entry.id;
                bytes += entry.body.len();
                entries.push(entry);
            }
            check_order(previous <= block.last)?;
            blocks.push(block);
        }
        let groups = take_groups(&mut cursor, encoded)?;
        if !cursor.is_empty() {
            return Err(BadBytes::new("stream: trailing bytes"));
        }
        let (entries, blocks) = (entries.into_iter().collect(), blocks.into_iter().collect());
        Ok(Self { entries, blocks, bytes, last, deleted, added, groups })
    }

    fn add_part(&mut self, from: usize, part: &Self) {
        if from >= PENDING_PARTS {
            self.add_pending_part(part);
        } else if self.len() == from {
            self.bytes += part.bytes;
            part.blocks.iter().for_each(|block| self.blocks.push(block.clone()));
            part.entries.iter().for_each(|entry| self.entries.push(entry.clone()));
        }
    }

    fn open(root_row: &mut Cursor<'_>, pages: &mut Pages) -> Result<Self, BadBytes> {
        let bytes = root_row.varint()? as usize;
        let (entries, blocks) = (pages.tree(root_row)?, pages.tree(root_row)?);
        let (last, deleted) = (Id::take(root_row)?, Id::take(root_row)?);
        let added = root_row.varint()?;
        let encoded = Bytes::copy_from_slice(root_row.rest());
        let mut cursor = Cursor::new(&encoded);
        let groups = take_groups(&mut cursor, &encoded)?;
        if !cursor.is_empty() {
            return Err(BadBytes::new("stream: trailing bytes"));
        }
        Ok(Self { entries, blocks, bytes, last, deleted, added, groups })
    }
}

fn take_groups(cursor: &mut Cursor<'_>, encoded: &Bytes) -> Result<Tree<Group>, BadBytes> {
    let count = cursor.varint()?;
    (0..count).map(|_| Group::take(cursor, encoded)).collect()
}

impl TreeItem for Entry {
    fn bytes(&self) -> usize {
        self.body.len() + 12
    }

    fn rank(&self) -> u64 {
        self.id.ms()
    }
}

impl Stored for Entry {
    fn put(&self, out: &mut Vec<u8>) {
        self.id.put(out);
        put_blob(out, &self.body);
    }

    fn take(cursor: &mut Cursor<'_>, encoded: &Bytes) -> Result<Self, BadBytes> {
        let id = Id::take(cursor)?;
        Ok(Self { id, body: Bytes::copy_from_slice(&take_blob(cursor, encoded)?) })
    }
}

fn check_order(is_ordered: bool) -> Result<(), BadBytes> {
    is_ordered.then_some(()).ok_or_else(|| BadBytes::new("stream: ids out of order"))
}

fn take_entry(cursor: &mut Cursor<'_>, encoded: &Bytes, first: Id) -> Result<Entry, BadBytes> {
    let ms = first.ms().wrapping_add(cursor.varint()?);
    let id = Id::new(ms, cursor.varint()?);
    let body = take_blob(cursor, encoded)?;
    // Slicing a small buffer is fine, but don't keep a large one alive.
    let body = if encoded.len() > SMALL_BYTES { Bytes::copy_from_slice(&body) } else { body };
    Ok(Entry { id, body })
}
