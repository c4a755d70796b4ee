//! Consumer groups and their pending entries lists (PEL).

use bytes::Bytes;

use super::Id;
use crate::BadBytes;
use crate::collection::members::take_blob;
use crate::collection::pages::TreeItem;
use crate::collection::tree::Tree;
use crate::encoding::{Cursor, put_blob, put_varint};

/// The approximate memory per consumer or pending entry.
const OVERHEAD: usize = 128;

/// A flag in the encoded number of consumers: each has an active time after its seen time.
const HAS_ACTIVE_TIMES: u64 = 1 << 34;

/// A consumer group.
#[derive(Clone, Debug, Default)]
pub struct Group {
    /// The group's name.
    pub name: Bytes,
    /// The id of the last delivered entry.
    pub last: Id,
    /// Redis' entries-read counter: the number of entries added up to and including `last`, or
    /// `None` if unknown.
    pub read: Option<i64>,
    /// The delivered but unacknowledged entries, ordered by id.
    pending: Tree<Pending>,
    /// The consumers, ordered by name. Invariant: each pending entry is listed by its consumer, and
    /// by no other.
    consumers: Tree<Consumer>,
    /// The active times that differ from the seen times, ordered by consumer. Empty below cluster
    /// version 5.
    active_times: Tree<ActiveTime>,
}

/// The time at which a consumer last acquired a pending entry.
#[derive(Clone, Debug)]
struct ActiveTime {
    consumer: Bytes,
    at: Option<u64>,
}

/// An entry that was delivered to a consumer, but not acknowledged.
#[derive(Clone, Debug)]
pub struct Pending {
    /// The entry's id.
    pub id: Id,
    /// The name of the consumer that owns the entry.
    pub consumer: Bytes,
    /// The log time of the last delivery.
    pub delivered_at: u64,
    /// The delivery count.
    pub delivery_count: i64,
}

/// A consumer in a group.
#[derive(Clone, Debug)]
pub struct Consumer {
    /// The consumer's name.
    pub name: Bytes,
    /// The log time of its last request.
    pub seen: u64,
    /// The ids of its pending entries.
    pub pending: Tree<Id>,
}

impl TreeItem for Group {
    fn bytes(&self) -> usize {
        0
    }
}

impl TreeItem for Consumer {
    fn bytes(&self) -> usize {
        0
    }
}

impl TreeItem for ActiveTime {
    fn bytes(&self) -> usize {
        0
    }
}

impl TreeItem for Pending {
    fn bytes(&self) -> usize {
        0
    }
}

impl TreeItem for Id {
    fn bytes(&self) -> usize {
        0
    }
}

impl Group {
    /// Creates a group without consumers, whose last delivered entry is `last`.
    pub fn new(name: &[u8], last: Id, read: Option<i64>) -> Self {
        Self { name: Bytes::copy_from_slice(name), last, read, ..Self::default() }
    }

    /// Returns a copy with the same consumers, but no pending entries.
    pub(super) fn without_pending(&self) -> Self {
        let without_ids =
            |consumer: &Consumer| Consumer { pending: Tree::default(), ..consumer.clone() };
        let consumers = self.consumers.iter().map(without_ids).collect();
        Self { pending: Tree::default(), consumers, ..self.clone() }
    }

    /// Returns a copy whose consumers were last active when they were last seen.
    pub(super) fn without_active_times(&self) -> Self {
        Self { active_times: Tree::default(), ..self.clone() }
    }

    /// Returns the pending entries, ordered by id.
    pub fn pending(&self) -> &Tree<Pending> {
        &self.pending
    }

    /// Returns the consumers, ordered by name.
    pub fn consumers(&self) -> &Tree<Consumer> {
        &self.consumers
    }

    /// Looks up a consumer by name.
    pub fn consumer(&self, name: &[u8]) -> Option<&Consumer> {
        self.consumers.get(self.consumer_index(name)).filter(|consumer| consumer.name == name)
    }

    /// Looks up a pending entry by id.
    pub fn get(&self, id: Id) -> Option<&Pending> {
        self.pending.get(self.pending_index(id)).filter(|pending| pending.id == id)
    }

    /// Returns the index of the first pending entry at or after `id`.
    pub fn pending_index(&self, id: Id) -> usize {
        self.pending.partition_point(|pending| pending.id < id)
    }

    fn consumer_index(&self, name: &[u8]) -> usize {
        self.consumers.partition_point(|consumer| consumer.name < name)
    }

    /// Creates a consumer. Returns false if it already exists.
    pub fn create_consumer(&mut self, name: &[u8], now: u64) -> bool {
        let is_new = self.consumer(name).is_none();
        if is_new {
            let name = Bytes::copy_from_slice(name);
            let at = self.consumer_index(&name);
            self.consumers.insert(at, Consumer { name, seen: now, pending: Tree::default() });
        }
        is_new
    }

    /// Updates a consumer's seen and active times, creating the consumer if needed.
    pub fn touch_consumer(&mut self, name: &[u8], now: u64) {
        self.set_times(name, now, Some(now));
    }

    /// Updates only a consumer's seen time, creating the consumer if needed. Needs cluster version 5.
    pub fn mark_seen(&mut self, name: &[u8], now: u64) {
        self.set_times(name, now, self.active_time(name));
    }

    /// Returns when a consumer last acquired a pending entry, if ever.
    pub fn active_time(&self, name: &[u8]) -> Option<u64> {
        let stored =
            self.active_times.get(self.active_index(name)).filter(|it| it.consumer == name);
        stored.map_or_else(|| Some(self.consumer(name)?.seen), |it| it.at)
    }

    fn active_index(&self, name: &[u8]) -> usize {
        self.active_times.partition_point(|it| it.consumer < name)
    }

    fn set_times(&mut self, name: &[u8], seen: u64, active: Option<u64>) {
        if !self.create_consumer(name, seen) {
            self.consumers.update(self.consumer_index(name), |consumer| consumer.seen = seen);
        }
        self.remove_active_time(name);
        if active != Some(seen) {
            let time = ActiveTime { consumer: Bytes::copy_from_slice(name), at: active };
            self.active_times.insert(self.active_index(name), time);
        }
    }

    fn remove_active_time(&mut self, name: &[u8]) {
        let index = self.active_index(name);
        if self.active_times.get(index).is_some_and(|it| it.consumer == name) {
            self.active_times.remove(index);
        }
    }

    /// Removes a consumer and its pending entries, and returns their number.
    pub fn remove_consumer(&mut self, name: &[u8]) -> usize {
        let Some(consumer) = self.consumer(name).cloned() else { return 0 };
        self.consumers.remove(self.consumer_index(name));
        self.remove_active_time(name);
        for id in consumer.pending.iter() {
            self.pending.remove(self.pending_index(*id));
        }
        consumer.pending.len()
    }

    /// Adds or replaces a pending entry. Its consumer must exist.
    pub fn set(&mut self, pending: Pending) {
        let id = pending.id;
        let previous = self.get(id).map(|previous| previous.consumer.clone());
        if previous.as_ref() != Some(&pending.consumer) {
            if let Some(previous) = &previous {
                self.update_ids(previous, id, |ids, at| ids.remove(at));
            }
            self.update_ids(&pending.consumer, id, |ids, at| ids.insert(at, id));
        }
        let at = self.pending_index(id);
        match previous {
            Some(_) => drop(self.pending.replace(at, pending)),
            None => self.pending.insert(at, pending),
        }
    }

    /// Removes a pending entry. Returns false if it does not exist.
    pub fn remove(&mut self, id: Id) -> bool {
        let Some(consumer) = self.get(id).map(|pending| pending.consumer.clone()) else {
            return false;
        };
        self.pending.remove(self.pending_index(id));
        self.update_ids(&consumer, id, |ids, at| ids.remove(at));
        true
    }

    /// Calls `change` with a consumer's pending ids and the position of `id` among them.
    fn update_ids<R>(
        &mut self,
        consumer: &[u8],
        id: Id,
        change: impl FnOnce(&mut Tree<Id>, usize) -> R,
    ) -> Option<R> {
        self.consumers.update(self.consumer_index(consumer), |consumer| {
            let at = consumer.pending.partition_point(|other| *other < id);
            change(&mut consumer.pending, at)
        })
    }

    pub(super) fn weight(&self) -> usize {
        self.name.len() + OVERHEAD * (1 + self.consumers.len() + self.pending.len())
    }

    pub(super) fn put(&self, out: &mut Vec<u8>) {
        put_blob(out, &self.name);
        self.last.put(out);
        // The counter is never negative, so shift it by one and use 0 for `None`.
        put_varint(out, self.read.map_or(0, |read| read.cast_unsigned().wrapping_add(1)));
        let flag = if self.active_times.is_empty() { 0 } else { HAS_ACTIVE_TIMES };
        put_varint(out, self.consumers.len() as u64 | flag);
        for consumer in self.consumers.iter() {
            put_blob(out, &consumer.name);
            put_varint(out, consumer.seen);
            if flag != 0 {
                put_varint(
                    out,
                    self.active_time(&consumer.name).map_or(0, |at| at.saturating_add(1)),
                );
            }
        }
        put_varint(out, self.pending.len() as u64);
        for pending in self.pending.iter() {
            pending.id.put(out);
            put_varint(out, self.consumer_index(&pending.consumer) as u64);
            put_varint(out, pending.delivered_at);
            put_varint(out, pending.delivery_count.cast_unsigned());
        }
    }

    pub(super) fn take(cursor: &mut Cursor<'_>, encoded: &Bytes) -> Result<Self, BadBytes> {
        let name = Bytes::copy_from_slice(&take_blob(cursor, encoded)?);
        let last = Id::take(cursor)?;
        let read = cursor.varint()?.checked_sub(1).map(u64::cast_signed);
        let (mut consumers, mut active_times) = (Vec::new(), Tree::default());
        let count = cursor.varint()?;
        for _ in 0..count & !HAS_ACTIVE_TIMES {
            let name = Bytes::copy_from_slice(&take_blob(cursor, encoded)?);
            let seen = cursor.varint()?;
            let at = if count & HAS_ACTIVE_TIMES == 0 {
                Some(seen)
            } else {
                cursor.varint()?.checked_sub(1)
            };
            if at != Some(seen) {
                active_times.push(ActiveTime { consumer: name.clone(), at });
            }
            consumers.push((name, seen, Vec::new()));
        }
        let mut pending = Vec::new();
        for _ in 0..cursor.varint()? {
            let id = Id::take(cursor)?;
            let consumer = usize::try_from(cursor.varint()?).unwrap_or(usize::MAX);
            let (consumer, _, ids) = consumers
                .get_mut(consumer)
                .ok_or_else(|| BadBytes::new("stream: pending entry without a consumer"))?;
            ids.push(id);
            let (delivered_at, delivery_count) = (cursor.varint()?, cursor.varint()?.cast_signed());
            pending.push(Pending { id, consumer: consumer.clone(), delivered_at, delivery_count });
        }
        let consumer = |(name, seen, ids): (Bytes, u64, Vec<Id>)| Consumer {
            name,
            seen,
            pending: ids.into_iter().collect(),
        };
        let consumers = consumers.into_iter().map(consumer).collect();
        Ok(Self {
            name,
            last,
            read,
            pending: pending.into_iter().collect(),
            consumers,
            active_times,
        })
    }
}
