//! The slot table: the incarnation, version counters and row counts of each hash slot.

use std::collections::BTreeMap;

use kontiki_types::SYSTEM_DATABASE;
use kontiki_types::{SLOTS, Slot, split_key};
use kontiki_values::encoding::{BadBytes, Cursor, put_varint};
use kontiki_values::layout::read_slot;
use kontiki_values::page_key::PageKey;
use kontiki_values::position::ScanPosition;

use crate::state::database_keys::DatabaseTotals;
use crate::state::expiry_stats::ExpiryTotals;
use crate::state::flush_markers::{FlushMarker, FlushMarkers, MarkerId};
use crate::state::name_index;
use crate::state::row_totals::RowTotals;

/// Slots per checkpoint [page](crate::state::delta_log).
pub(crate) const SLOTS_PER_PAGE: u16 = 256;
/// The number of pages in the slot table.
pub(crate) const SLOT_PAGES: u8 = (SLOTS / SLOTS_PER_PAGE) as u8;

/// Flags of a stored slot.
const HAS_INCARNATION: u8 = 1;
const HAS_GARBAGE: u8 = 2;
const HAS_PAGES: u8 = 4;
const HAS_FLUSHED: u8 = 8;
const HAS_INDEX: u8 = 16;

/// The metadata of one slot. All zero if the slot was never written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct SlotMeta {
    /// The live incarnation (rule "slot incarnations"). Rows of other incarnations are invisible.
    /// The high half is the controller's log index that opened the import, and the low half counts
    /// the flushes since then.
    pub(crate) incarnation: u64,
    /// The version counter. Increases with every key modification, and never decreases
    /// (rule "key versions").
    pub(crate) version: u64,
    /// The version counter at the last deletion of a key.
    // Invariant: deleted <= version.
    pub(crate) deleted: u64,
    /// The number of keys in the live incarnation, including expired keys that are not deleted yet.
    pub(crate) keys: u64,
    /// The number of collection pages in the live incarnation.
    pub(crate) pages: u64,
    /// A bit for each database that has a [`FlushMarker`] among those pages.
    pub(crate) flushed: u32,
    /// The database that needs no entries in the [name index](name_index).
    pub(crate) primary: u8,
    /// The number of entries in the name index, which `pages` does not include.
    pub(crate) indexed: u64,
    /// One more than the scan hash at which a rebuild of the name index resumes, or 0 without one.
    pub(crate) rebuild: u64,
    /// Whether dead incarnations may still have rows. Not part of the logical state.
    pub(crate) has_garbage: bool,
}

impl SlotMeta {
    /// Returns the state without its replica-local fields.
    pub(crate) fn logical(self) -> Self {
        Self { has_garbage: false, ..self }
    }

    /// Returns the number of rows in the live incarnation.
    pub(crate) fn rows(&self) -> u64 {
        self.keys + self.pages + self.indexed
    }

    /// Returns whether creating or deleting `key` may concern the name index.
    #[inline]
    pub(crate) fn may_index(&self, key: &[u8]) -> bool {
        split_key(key).0 != self.primary || self.rebuild > 0
    }

    /// Returns the position at which a rebuild of the name index resumes, given the state's slot.
    pub(crate) fn rebuild_cursor(&self, slot: Slot) -> Option<ScanPosition> {
        let hash = self.rebuild.checked_sub(1)?;
        Some(ScanPosition::hashed(slot, hash << (64 - ScanPosition::HASH_BITS)))
    }

    /// Decodes the primary database of a name index.
    pub(crate) fn read_primary(cursor: &mut Cursor<'_>) -> Result<u8, BadBytes> {
        let primary = Some(cursor.u8()?).filter(|it| *it <= SYSTEM_DATABASE);
        primary.ok_or(BadBytes::new("slot: primary database out of range"))
    }

    /// Returns the databases that have a flush marker.
    pub(crate) fn flushed_databases(self) -> impl Iterator<Item = u8> {
        (0..=SYSTEM_DATABASE)
            .take_while(move |it| self.flushed >> it > 0)
            .filter(move |it| self.flushed >> it & 1 == 1)
    }

    /// Returns the counter for the kind of row that `key` names.
    pub(crate) fn counter_for(&mut self, key: &[u8]) -> &mut u64 {
        match PageKey::is_page_key(key) {
            true if name_index::is_entry(key) => &mut self.indexed,
            true => &mut self.pages,
            false => &mut self.keys,
        }
    }

    pub(crate) fn encode(self, slot: Slot, out: &mut Vec<u8>) {
        out.extend_from_slice(&slot.get().to_be_bytes());
        let flag = |is_set: bool, flag: u8| if is_set { flag } else { 0 };
        let incarnation = flag(self.incarnation > 0, HAS_INCARNATION);
        let has_index = u64::from(self.primary) | self.indexed | self.rebuild > 0;
        out.push(
            incarnation
                | flag(has_index, HAS_INDEX)
                | flag(self.has_garbage, HAS_GARBAGE)
                | flag(self.pages > 0, HAS_PAGES)
                | flag(self.flushed > 0, HAS_FLUSHED),
        );
        put_varint(out, self.version);
        put_varint(out, self.version - self.deleted);
        put_varint(out, self.keys);
        if self.incarnation > 0 {
            out.extend_from_slice(&self.incarnation.to_be_bytes());
        }
        if self.pages > 0 {
            put_varint(out, self.pages);
        }
        if self.flushed > 0 {
            out.extend_from_slice(&self.flushed.to_be_bytes());
        }
        if has_index {
            out.push(self.primary);
            put_varint(out, self.indexed);
            put_varint(out, self.rebuild);
        }
    }

    pub(crate) fn decode(cursor: &mut Cursor<'_>) -> Result<(Slot, Self), BadBytes> {
        let slot = read_slot(cursor)?;
        let flags = cursor.u8()?;
        if flags & !(HAS_INCARNATION | HAS_GARBAGE | HAS_PAGES | HAS_FLUSHED | HAS_INDEX) != 0 {
            return Err(BadBytes::new("slot: unknown flags"));
        }
        let version = cursor.varint()?;
        let deleted = version.checked_sub(cursor.varint()?);
        let deleted = deleted.ok_or(BadBytes::new("slot: deletion version out of range"))?;
        let keys = cursor.varint()?;
        let incarnation = if flags & HAS_INCARNATION > 0 { cursor.u64()? } else { 0 };
        let pages = if flags & HAS_PAGES > 0 { cursor.varint()? } else { 0 };
        let flushed =
            if flags & HAS_FLUSHED > 0 { u32::from_be_bytes(*cursor.array()?) } else { 0 };
        let has_garbage = flags & HAS_GARBAGE > 0;
        let (primary, indexed, rebuild) = match flags & HAS_INDEX {
            0 => (0, 0, 0),
            _ => (Self::read_primary(cursor)?, cursor.varint()?, cursor.varint()?),
        };
        let state = Self {
            incarnation,
            version,
            deleted,
            keys,
            pages,
            flushed,
            primary,
            indexed,
            rebuild,
            has_garbage,
        };
        Ok((slot, state))
    }
}

/// The number of consecutive emptied slots that a scan seeks over instead of reading through. Fewer
/// are not worth a seek.
const EMPTY_SLOTS_TO_SEEK: usize = 16;

/// The number of possible tombstones that count as another emptied slot.
const TOMBSTONES_PER_SLOT: u64 = 16;

/// Slots per chunk. A chunk is allocated when one of its slots is first written.
const SLOTS_PER_CHUNK: usize = 64;
const CHUNKS: usize = SLOTS as usize / SLOTS_PER_CHUNK;

#[derive(Clone, Debug)]
struct Chunk {
    states: [SlotMeta; SLOTS_PER_CHUNK],
    /// A bitmap of the slots that are in [`Slots::changed`].
    changed: u64,
}

/// A chunk of slots that were never written.
const UNWRITTEN: Chunk = Chunk {
    states: [SlotMeta {
        incarnation: 0,
        version: 0,
        deleted: 0,
        keys: 0,
        pages: 0,
        flushed: 0,
        primary: 0,
        indexed: 0,
        rebuild: 0,
        has_garbage: false,
    }; SLOTS_PER_CHUNK],
    changed: 0,
};

/// The slot table, with totals and the slots modified since the last commit.
#[derive(Debug)]
pub(crate) struct Slots {
    chunks: Vec<Option<Box<Chunk>>>,
    // Invariant: the sum of the `keys` of all states.
    keys: u64,
    /// That sum for each chunk.
    chunk_keys: [u64; CHUNKS],
    /// Whether any slot has ever had an incarnation other than 0.
    has_incarnations: bool,
    changed: Vec<Slot>,
    /// The incarnation up to which this replica has deleted each slot's dead rows. The store must
    /// step over their tombstones until compaction, which can take longer than reading the live
    /// rows.
    swept: BTreeMap<Slot, u64>,
    /// Running totals of the keys with an expiry.
    pub(crate) expiry_totals: ExpiryTotals,
    /// Running totals of key sizes by database, if they are tracked. They include flushed keys.
    pub(crate) sizes: Option<RowTotals<u64>>,
    /// Whether keys have been flushed or slots dropped since the table was opened.
    pub(crate) has_flushed: bool,
    /// Whether databases other than 0 may have keys.
    pub(crate) has_databases: bool,
    /// Running totals of their keys. A change of incarnations must be followed by a recount.
    pub(crate) database_totals: DatabaseTotals,
    flushed: FlushMarkers,
    has_savepoint: bool,
    /// The states replaced since the savepoint, oldest first.
    undo: Vec<(Slot, SlotMeta)>,
    marker_undo: Vec<(MarkerId, Option<FlushMarker>)>,
}

impl Slots {
    pub(crate) fn new() -> Self {
        Self {
            chunks: vec![None; CHUNKS],
            keys: 0,
            chunk_keys: [0; CHUNKS],
            has_incarnations: false,
            changed: Vec::new(),
            swept: BTreeMap::new(),
            expiry_totals: ExpiryTotals::new(),
            sizes: None,
            has_flushed: false,
            has_databases: false,
            database_totals: DatabaseTotals::default(),
            has_savepoint: false,
            undo: Vec::new(),
            flushed: FlushMarkers::default(),
            marker_undo: Vec::new(),
        }
    }

    /// Sets a savepoint.
    pub(crate) fn begin(&mut self) {
        debug_assert!(!self.has_savepoint, "savepoints cannot be nested");
        self.has_savepoint = true;
        self.expiry_totals.begin();
        self.database_totals.begin();
        self.sizes.iter_mut().for_each(RowTotals::begin);
    }

    pub(crate) fn has_savepoint(&self) -> bool {
        self.has_savepoint
    }

    /// Checks the counters of all slots. Takes time proportional to their number.
    pub(crate) fn check_invariants(&self) {
        debug_assert_eq!(
            self.used().map(|(_, state)| state.keys).fold(0, u64::saturating_add),
            self.keys,
            "the total key count is not the sum of the slots' counts"
        );
        debug_assert_eq!(
            self.chunk_keys.into_iter().fold(0, u64::saturating_add),
            self.keys,
            "the total key count is not the sum of the chunks' counts"
        );
        debug_assert!(
            self.used().all(|(_, state)| state.deleted <= state.version),
            "a slot's last deletion is ahead of its version counter"
        );
    }

    /// Drops the savepoint, and keeps the changes.
    pub(crate) fn release(&mut self) {
        self.has_savepoint = false;
        self.undo.clear();
        self.marker_undo.clear();
        self.expiry_totals.release();
        self.database_totals.release();
        self.sizes.iter_mut().for_each(RowTotals::release);
    }

    /// Undoes the changes since the savepoint, and drops it.
    pub(crate) fn roll_back(&mut self) {
        debug_assert!(self.has_savepoint, "a rollback without a savepoint has no undo log");
        self.has_savepoint = false;
        while let Some((slot, state)) = self.undo.pop() {
            self.restore(slot, state);
        }
        while let Some((id, marker)) = self.marker_undo.pop() {
            self.flushed.replace(id, marker);
        }
        self.expiry_totals.roll_back();
        self.database_totals.roll_back();
        self.sizes.iter_mut().for_each(RowTotals::roll_back);
    }

    /// Returns the number of keys in live incarnations.
    pub(crate) fn keys(&self) -> u64 {
        self.keys
    }

    /// Returns the number of a database's keys, including expired ones but not flushed ones.
    pub(crate) fn keys_of(&self, database: u8) -> u64 {
        let (counted, database) = (self.database_totals.get(), usize::from(database));
        let Some(flushed) = self.flushed.totals().get(database) else { return 0 };
        let stored = match database {
            0 => self.keys.saturating_sub(counted.iter().map(|counts| counts.keys).sum()),
            _ => counted[database].keys,
        };
        stored.saturating_sub(flushed.keys)
    }

    #[inline]
    pub(crate) fn flushed(&self) -> &FlushMarkers {
        &self.flushed
    }

    /// Sets or removes a flush marker, and returns whether there was one.
    pub(crate) fn set_marker(&mut self, id: MarkerId, marker: Option<FlushMarker>) -> bool {
        let (slot, database) = id;
        if (self.get(slot).flushed >> database & 1 == 1) != marker.is_some() {
            self.modify(slot).flushed ^= 1 << database;
        }
        let old = self.flushed.replace(id, marker);
        if self.has_savepoint {
            self.marker_undo.push((id, old));
        }
        old.is_some()
    }

    /// Starts or stops tracking the sizes of keys.
    pub(crate) fn track_sizes(&mut self, is_enabled: bool) {
        if is_enabled != self.sizes.is_some() {
            self.sizes = is_enabled.then(RowTotals::new);
            self.flushed.clear_bytes();
        }
    }

    /// Returns the counted size of a database's keys in a slot, including flushed ones.
    pub(crate) fn stored_bytes(&self, (slot, database): MarkerId) -> u64 {
        let sizes = self.sizes.as_ref();
        sizes.map_or(0, |sizes| sizes.of_database(slot, self.get(slot).incarnation, database))
    }

    /// Returns the counted size of a slot's keys, without flushed ones.
    pub(crate) fn visible_bytes(&self, slot: Slot) -> u64 {
        let state = self.get(slot);
        let stored = self.sizes.as_ref().map_or(0, |sizes| sizes.of(slot, state.incarnation));
        let markers = state.flushed_databases().filter_map(|it| self.flushed.get((slot, it)));
        stored.saturating_sub(markers.map(|marker| marker.bytes).sum())
    }

    /// Accounts for a flushed key that the initial scan has found.
    pub(crate) fn count_flushed_bytes(&mut self, id: MarkerId, bytes: u64) {
        let marker = self.flushed.get(id);
        self.set_marker(id, marker.map(|it| FlushMarker { bytes: it.bytes + bytes, ..it }));
    }

    fn drop_markers(&mut self, slot: Slot) {
        for database in self.get(slot).flushed_databases() {
            self.set_marker((slot, database), None);
        }
    }

    /// Records that a key's row is gone.
    pub(crate) fn record_reclaim(&mut self, slot: Slot) {
        let state = self.modify(slot);
        assert!(state.keys > 0, "key count of slot {slot} underflowed");
        state.keys -= 1;
        self.count_keys(slot, 1, 0);
    }

    /// Updates the totals for keys that were removed from a slot and added to it.
    #[inline]
    fn count_keys(&mut self, slot: Slot, removed: u64, added: u64) {
        for total in [&mut self.keys, &mut self.chunk_keys[locate(slot).0]] {
            *total = total.saturating_sub(removed).saturating_add(added);
        }
    }

    /// Returns the slot of the key with index `nth`, counting keys in the order of their slots.
    pub(crate) fn slot_of_nth_key(&self, mut nth: u64) -> Option<Slot> {
        let mut holds = |keys: u64| nth.checked_sub(keys).map(|rest| nth = rest).is_none();
        let chunk = self.chunk_keys.iter().position(|keys| holds(*keys))?;
        let offset = self.chunks[chunk].as_ref()?.states.iter().position(|it| holds(it.keys))?;
        Slot::new((chunk * SLOTS_PER_CHUNK + offset) as u16)
    }

    /// Returns the live incarnation of a key's slot.
    #[inline]
    pub(crate) fn incarnation_of(&self, key: &[u8]) -> u64 {
        // Most groups have flushed and imported nothing, and can skip a hash and a cache miss.
        if self.has_incarnations { self.get(Slot::of(key)).incarnation } else { 0 }
    }

    /// Returns whether [`Slots::incarnation_of`] has to look at the table.
    #[inline]
    pub(crate) fn has_incarnations(&self) -> bool {
        self.has_incarnations
    }

    #[inline]
    pub(crate) fn get(&self, slot: Slot) -> &SlotMeta {
        let (chunk, offset) = locate(slot);
        let chunk = self.chunks.get(chunk).and_then(Option::as_deref);
        &chunk.unwrap_or(&UNWRITTEN).states[offset]
    }

    /// Returns all slots that were ever written, in order.
    pub(crate) fn used(&self) -> impl Iterator<Item = (Slot, &SlotMeta)> {
        self.used_from(Slot::default())
    }

    /// Returns all slots from `first` on that were ever written, in order.
    pub(crate) fn used_from(&self, first: Slot) -> impl Iterator<Item = (Slot, &SlotMeta)> {
        let (chunk, _) = locate(first);
        let chunks = self.chunks.iter().enumerate().skip(chunk);
        let states = chunks.flat_map(|(chunk, states)| {
            let states = states.iter().flat_map(|chunk| &chunk.states);
            states.enumerate().map(move |(offset, state)| (chunk * SLOTS_PER_CHUNK + offset, state))
        });
        let used = states.filter(|(_, state)| **state != SlotMeta::default());
        let named = used.filter_map(|(slot, state)| Some((Slot::new(slot as u16)?, state)));
        named.skip_while(move |(slot, _)| *slot < first)
    }

    /// Returns the slot range for the next range read at or after `first`, or `None` if no such
    /// slot has live rows. The range starts and ends with a non-empty slot, and contains at most
    /// `limit` of them.
    pub(crate) fn next_live(&self, first: Slot, limit: usize) -> Option<(Slot, Slot)> {
        let mut used = self.used_from(first).skip_while(|(_, state)| state.rows() == 0);
        let (start, state) = used.next()?;
        let mut last = start;
        if state.has_garbage || self.is_swept(start) {
            return Some((start, last));
        }
        let (mut non_empty, mut emptied) = (1, 0);
        for (slot, state) in used {
            if non_empty == limit
                || emptied >= EMPTY_SLOTS_TO_SEEK
                || state.has_garbage
                || self.is_swept(slot)
            {
                break;
            }
            if state.rows() > 0 {
                (last, non_empty, emptied) = (slot, non_empty + 1, 0);
            } else {
                // Each write to the slot may have left a tombstone.
                emptied += 1 + (state.version / TOMBSTONES_PER_SLOT) as usize;
            }
        }
        Some((start, last))
    }

    /// Returns whether the store may have to step over tombstones in the slot.
    pub(crate) fn is_swept(&self, slot: Slot) -> bool {
        self.swept.contains_key(&slot)
    }

    /// Returns the incarnation below which the slot's rows have been deleted.
    pub(crate) fn swept_upto(&self, slot: Slot) -> u64 {
        self.swept.get(&slot).copied().unwrap_or(0)
    }

    /// Records that garbage collection has reached `incarnation`. It proceeds in ascending order.
    pub(crate) fn mark_swept(&mut self, slot: Slot, incarnation: u64) {
        self.swept.insert(slot, incarnation);
    }

    /// Restores a slot's state without marking it as modified.
    pub(crate) fn restore(&mut self, slot: Slot, state: SlotMeta) {
        let (chunk, offset) = self.locate_mut(slot);
        let before = core::mem::replace(&mut chunk.states[offset], state);
        self.count_keys(slot, before.keys, state.keys);
        self.has_incarnations |= state.incarnation > 0;
    }

    /// Replaces a slot's state when an import is activated or dropped.
    pub(crate) fn install(&mut self, slot: Slot, state: SlotMeta) {
        self.drop_markers(slot);
        let before = self.modify(slot);
        let old = core::mem::replace(before, state);
        self.count_keys(slot, old.keys, state.keys);
        self.change_incarnation(slot, old.incarnation, state.incarnation);
    }

    /// Updates the running totals for a change of the slot's live incarnation.
    fn change_incarnation(&mut self, slot: Slot, old: u64, new: u64) {
        self.has_incarnations |= new > 0;
        self.expiry_totals.replace(slot, old, new);
        if let Some(sizes) = &mut self.sizes {
            sizes.replace(slot, old, new);
            sizes.remove_before(slot, new);
        }
    }

    /// Records a write to a key in `slot`, and returns the key's new version.
    pub(crate) fn record_write(&mut self, slot: Slot, is_new: bool) -> u64 {
        let state = self.modify(slot);
        state.version += 1;
        state.keys += u64::from(is_new);
        let version = state.version;
        if is_new {
            self.count_keys(slot, 0, 1);
        }
        version
    }

    /// Records that keys of `slot` have disappeared, and returns its new version counter.
    pub(crate) fn record_delete(&mut self, slot: Slot) -> u64 {
        let state = self.modify(slot);
        state.version += 1;
        state.deleted = state.version;
        state.version
    }

    /// Adjusts the page count of `slot` by `delta`.
    pub(crate) fn count_pages(&mut self, slot: Slot, delta: i64) {
        let state = self.modify(slot);
        state.pages = state.pages.saturating_add_signed(delta);
    }

    /// Adjusts the number of entries in the slot's name index by `delta`.
    pub(crate) fn count_indexed(&mut self, slot: Slot, delta: i64) {
        let state = self.modify(slot);
        state.indexed = state.indexed.saturating_add_signed(delta);
    }

    /// Sets the primary database of the slot's name index, and the position of its rebuild.
    pub(crate) fn set_index(&mut self, slot: Slot, primary: u8, rebuild: Option<ScanPosition>) {
        let state = self.modify(slot);
        state.primary = primary;
        state.rebuild = rebuild.map_or(0, |at| at.cursor() % (1 << ScanPosition::HASH_BITS) + 1);
    }

    /// Returns whether the slot has an incarnation left for [`Slots::flush`].
    pub(crate) fn can_flush(&self, slot: Slot) -> bool {
        self.get(slot).incarnation as u32 != u32::MAX
    }

    /// Removes all keys of `slot` by advancing its incarnation.
    pub(crate) fn flush(&mut self, slot: Slot) {
        self.drop_markers(slot);
        let state = self.modify(slot);
        assert!(state.incarnation as u32 != u32::MAX, "{slot} was flushed 2^32 times");
        state.incarnation += 1;
        state.version += 1;
        state.deleted = state.version;
        state.has_garbage = true;
        (state.pages, state.primary, state.indexed, state.rebuild) = (0, 0, 0, 0);
        let keys = core::mem::take(&mut state.keys);
        let incarnation = state.incarnation;
        self.count_keys(slot, keys, 0);
        self.has_flushed = true;
        self.change_incarnation(slot, incarnation - 1, incarnation);
    }

    /// Records that `slot` has no dead rows left.
    pub(crate) fn mark_clean(&mut self, slot: Slot) {
        let state = self.modify(slot);
        state.has_garbage = false;
        let incarnation = state.incarnation;
        if let Some(upto) = self.swept.get_mut(&slot) {
            *upto = incarnation;
        }
    }

    /// Takes the slots modified since the last call, in order of their first modification.
    pub(crate) fn take_changed(&mut self) -> Vec<Slot> {
        let changed = core::mem::take(&mut self.changed);
        for &slot in &changed {
            self.locate_mut(slot).0.changed = 0;
        }
        changed
    }

    fn modify(&mut self, slot: Slot) -> &mut SlotMeta {
        let (chunk, offset) = locate(slot);
        let chunk = self.chunks[chunk].get_or_insert_with(|| Box::new(UNWRITTEN));
        if chunk.changed & 1 << offset == 0 {
            chunk.changed |= 1 << offset;
            self.changed.push(slot);
        }
        if self.has_savepoint && self.undo.last().is_none_or(|(last, _)| *last != slot) {
            self.undo.push((slot, chunk.states[offset]));
        }
        &mut chunk.states[offset]
    }

    fn locate_mut(&mut self, slot: Slot) -> (&mut Chunk, usize) {
        let (chunk, offset) = locate(slot);
        (self.chunks[chunk].get_or_insert_with(|| Box::new(UNWRITTEN)), offset)
    }
}

/// Returns a slot's chunk index and its offset in that chunk.
fn locate(slot: Slot) -> (usize, usize) {
    let slot = usize::from(slot.get());
    (slot / SLOTS_PER_CHUNK, slot % SLOTS_PER_CHUNK)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_the_slot_of_each_key() {
        let mut slots = Slots::new();
        let slot = |number| Slot::new(number).unwrap();
        for number in [0, 63, 63, 64, 700, 700, 701, 9000, SLOTS - 1] {
            slots.record_write(slot(number), true);
        }
        slots.record_reclaim(slot(700));
        slots.flush(slot(9000));
        slots.begin();
        slots.record_write(slot(5), true);
        slots.roll_back();
        let found: Vec<_> = (0..).map_while(|nth| slots.slot_of_nth_key(nth)).collect();
        assert_eq!(found, [0, 63, 63, 64, 700, 701, SLOTS - 1].map(slot));
    }

    #[test]
    fn slot_state_round_trips() {
        let slot = Slot::of(b"k");
        let plain = SlotMeta { version: 300, deleted: 299, keys: 1, ..SlotMeta::default() };
        let moved = SlotMeta { incarnation: 7 << 32 | 1, has_garbage: true, ..plain };
        let paged = SlotMeta { pages: 500, ..moved };
        let indexed = SlotMeta { primary: 3, indexed: 200, rebuild: 1 << 39, ..paged };
        for state in [SlotMeta::default(), plain, moved, paged, indexed] {
            let mut bytes = Vec::new();
            state.encode(slot, &mut bytes);
            assert_eq!(SlotMeta::decode(&mut Cursor::new(&bytes)).unwrap(), (slot, state));
            for end in 0..bytes.len() {
                assert!(SlotMeta::decode(&mut Cursor::new(&bytes[..end])).is_err());
            }
        }
    }

    #[test]
    fn versions_increase_across_deletions() {
        let slot = Slot::of(b"k");
        let mut slots = Slots::new();
        let first = slots.record_write(slot, true);
        let second = slots.record_write(slot, false);
        slots.record_delete(slot);
        let deleted = slots.get(slot).deleted;
        let third = slots.record_write(slot, true);
        slots.flush(slot);
        let flushed = slots.get(slot).deleted;
        assert!([first, second, deleted, third, flushed].is_sorted_by(|a, b| a < b));
        assert_eq!(slots.keys(), 0);
        assert_eq!(slots.take_changed(), [slot]);
        assert_eq!(slots.take_changed(), []);
    }
}
