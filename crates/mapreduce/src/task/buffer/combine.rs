//! The map output buffer for jobs with a combiner.
//!
//! An open-addressing hash table holds one accumulated value per key. Keys and values live in a
//! single arena, so there is no allocation per key or per pair.

use super::order::{self, SortEntry};
use super::prefix::window_prefix;
use super::spill::{Spiller, hash_pair};
use crate::api::{Accumulator, Combiner, Emit, Pairs, Partition};

/// A hash table slot. Keys of up to eight bytes are identified by prefix and length alone.
#[derive(Clone, Copy, Default)]
struct CombineSlot {
    prefix: u64,
    hash: u32,
    bucket: u32,
    key_length: u32,
    /// The entry's arena offset plus one, or 0 for an empty slot.
    offset: u32,
}

impl SortEntry for CombineSlot {
    // Its keys differ, and mostly do so within the next eight bytes.
    const SMALL_TIE_MAX: usize = 1;

    #[inline]
    fn bucket(&self) -> u32 {
        self.bucket
    }

    #[inline]
    fn prefix(&self) -> u64 {
        self.prefix
    }

    #[inline]
    fn set_prefix(&mut self, prefix: u64) {
        self.prefix = prefix;
    }

    #[inline]
    fn offset(&self) -> u32 {
        self.offset
    }

    #[inline]
    fn key<'a>(&self, arena: &'a [u8]) -> &'a [u8] {
        entry(arena, self).0
    }
}

const SLOT_BYTES: usize = size_of::<CombineSlot>();
const SLOTS_MIN: usize = 1024;
const ARENA_BYTES_MAX: usize = 1 << 31;

/// The table size from which a lookup is likely to miss the cache.
const PREFETCH_SLOTS: usize = 1 << 13;

/// The number of pairs by which the loading of entries runs ahead of their use.
const PREFETCH_DISTANCE: usize = 8;

/// The size of an arena entry's header: the value's capacity and length, four bytes each. The
/// header is followed by the space reserved for the value, then the key.
const ENTRY_HEADER_BYTES: usize = 8;

/// A map output buffer that folds each key's values into one.
pub(crate) struct CombineBuffer<C, P> {
    combiner: C,
    partition: P,
    pub(crate) spiller: Spiller,
    slots: Vec<CombineSlot>,
    used: usize,
    arena: Vec<u8>,
    /// The overflow buffer for a value that outgrew its arena entry.
    overflow: Vec<u8>,
    limit: usize,
}

#[inline(always)]
fn mix(a: u64, b: u64) -> u64 {
    let product = u128::from(a) * u128::from(b);
    (product as u64) ^ ((product >> 64) as u64)
}

/// Odd hash constants, taken from the fractional parts of square roots.
const SALT: [u64; 3] = [0x9e37_79b9_7f4a_7c15, 0xbb67_ae85_84ca_a73b, 0x3c6e_f372_fe94_f82b];

#[inline(always)]
fn hash(prefix: u64, key: &[u8]) -> u32 {
    let mut hash = mix(prefix ^ SALT[0], key.len() as u64 ^ SALT[1]);
    if key.len() > 8 {
        let rest = key.get(8..).unwrap_or_default();
        let (chunks, _) = rest.as_chunks::<8>();
        for chunk in chunks {
            hash = mix(hash ^ u64::from_le_bytes(*chunk), SALT[2]);
        }
        // Mix in the last eight bytes, which cover the partial chunk at the end.
        let last = key.last_chunk::<8>().copied().unwrap_or_default();
        hash = mix(hash ^ u64::from_le_bytes(last), SALT[1]);
    }
    (hash >> 32) as u32 ^ hash as u32
}

/// Returns the prefix and the hash of the key `window[..length]`.
#[inline(always)]
fn identify(window: &[u8], length: usize) -> (u64, u32) {
    let prefix = window_prefix(window, length);
    (prefix, hash(prefix, window.get(..length).unwrap_or_default()))
}

/// Returns whether two keys of the same length and prefix are equal.
#[inline(always)]
fn has_tail(stored: &[u8], key: &[u8]) -> bool {
    stored.last_chunk::<8>() == key.last_chunk::<8>() && (key.len() <= 16 || stored == key)
}

impl<C: Combiner, P: Partition> CombineBuffer<C, P> {
    /// Creates a buffer that uses about `limit` bytes of memory.
    pub(crate) fn new(
        combiner: C,
        partition: P,
        spiller: Spiller,
        limit: usize,
    ) -> CombineBuffer<C, P> {
        let limit = limit.min(ARENA_BYTES_MAX);
        CombineBuffer {
            combiner,
            partition,
            spiller,
            slots: vec![CombineSlot::default(); SLOTS_MIN],
            used: 0,
            // Only reserves address space until it is written to, and avoids copying on growth.
            arena: Vec::with_capacity(limit),
            overflow: Vec::new(),
            limit,
        }
    }

    /// Starts to load the slots at which the search for a hash begins.
    #[inline(always)]
    fn prefetch_slots(&self, hash: u32) {
        let index = hash as usize & (self.slots.len() - 1);
        self.slots.iter().skip(index).step_by(2).take(2).for_each(order::start_loading);
    }

    /// Starts to load the entry that a hash most likely belongs to.
    #[inline(always)]
    fn prefetch_entry(&self, hash: u32) {
        let mask = self.slots.len() - 1;
        let offset = [0, 1, 2].iter().fold(0, |offset, probe| {
            let slot = self.slots.get((hash as usize + probe) & mask).copied().unwrap_or_default();
            std::hint::select_unpredictable(slot.hash == hash, slot.offset, offset)
        });
        order::prefetch_pair(&self.arena, offset);
    }

    /// Folds a pair into the entry of its key, or inserts it.
    #[inline(always)]
    fn add(&mut self, (prefix, hash): (u64, u32), key: &[u8], value: &[u8]) {
        let length = key.len();
        if !self.spiller.admit(length + value.len()) {
            return;
        }
        let digest = &mut self.spiller.stats.digest;
        digest.keys = digest.keys.wrapping_add(hash.into());
        let mask = self.slots.len() - 1;
        let mut index = hash as usize & mask;
        while let Some(slot) = self.slots.get(index).copied() {
            if slot.offset == 0 {
                break;
            }
            if slot.prefix == prefix
                && slot.key_length as usize == length
                && (length <= 8 || slot.hash == hash && has_tail(entry(&self.arena, &slot).0, key))
            {
                return self.fold(index, slot, key, value);
            }
            index = (index + 1) & mask;
        }
        self.insert(prefix, hash, key, value, value.len());
    }

    /// Inserts a new key, reserving at least `capacity` bytes for its value. Spills or grows the
    /// table first if necessary.
    fn insert(&mut self, prefix: u64, hash: u32, key: &[u8], value: &[u8], capacity: usize) {
        let bucket = self.partition.reduce_of(key, self.spiller.buckets());
        if !self.spiller.check_bucket(bucket) {
            return;
        }
        let entry = ENTRY_HEADER_BYTES + capacity.max(value.len()) + key.len();
        let needs_growth = (self.used + 1) * 8 > self.slots.len() * 5;
        // During a resize, the old table and the new one of twice its size coexist.
        let slots = if needs_growth { self.slots.len() * 3 } else { self.slots.len() };
        if self.arena.len() + entry + slots * SLOT_BYTES > self.limit && self.used > 0 {
            self.spiller.stats.buffer_fills += 1;
            if !self.spill() {
                return;
            }
        } else if needs_growth {
            self.grow();
        }
        let offset = self.arena.len() as u32 + 1;
        let capacity = capacity.max(value.len());
        self.arena.extend_from_slice(&(capacity as u32).to_le_bytes());
        self.arena.extend_from_slice(&(value.len() as u32).to_le_bytes());
        self.arena.extend_from_slice(value);
        self.arena.resize(self.arena.len() + capacity - value.len(), 0);
        self.arena.extend_from_slice(key);
        let mask = self.slots.len() - 1;
        let mut index = hash as usize & mask;
        while let Some(slot) = self.slots.get_mut(index) {
            if slot.offset == 0 {
                *slot = CombineSlot { prefix, hash, bucket, key_length: key.len() as u32, offset };
                self.used += 1;
                return;
            }
            index = (index + 1) & mask;
        }
    }

    fn grow(&mut self) {
        let size = self.slots.len() * 2;
        let old = std::mem::replace(&mut self.slots, vec![CombineSlot::default(); size]);
        let mask = size - 1;
        for slot in old.iter().filter(|slot| slot.offset != 0) {
            let mut index = slot.hash as usize & mask;
            while let Some(candidate) = self.slots.get_mut(index) {
                if candidate.offset == 0 {
                    *candidate = *slot;
                    break;
                }
                index = (index + 1) & mask;
            }
        }
    }

    /// Folds `value` into the entry of `slot`, relocating the entry if the value outgrows it.
    #[inline(always)]
    fn fold(&mut self, index: usize, slot: CombineSlot, key: &[u8], value: &[u8]) {
        let start = slot.offset as usize - 1;
        let Some((header, rest)) =
            self.arena.get_mut(start..).and_then(|entry| entry.split_first_chunk_mut::<8>())
        else {
            return;
        };
        let [capacity, length] = header_fields(header);
        let Some(value_space) = rest.get_mut(..capacity) else { return };
        let mut accumulator = Accumulator::new(value_space, length, &mut self.overflow);
        self.combiner.fold(key, &mut accumulator, value);
        match accumulator.length_in_place() {
            Some(new) if new == length => {}
            Some(new) => header[4..].copy_from_slice(&(new as u32).to_le_bytes()),
            None => self.relocate(index, slot, key),
        }
    }

    /// Moves a value that outgrew its entry to a new entry with 50% spare capacity.
    #[cold]
    fn relocate(&mut self, index: usize, slot: CombineSlot, key: &[u8]) {
        let value = std::mem::take(&mut self.overflow);
        let capacity = value.len() + value.len() / 2;
        let entry = ENTRY_HEADER_BYTES + capacity + key.len();
        if self.arena.len() + entry + self.slots.len() * SLOT_BYTES <= self.limit {
            let offset = self.arena.len() as u32 + 1;
            self.arena.extend_from_slice(&(capacity as u32).to_le_bytes());
            self.arena.extend_from_slice(&(value.len() as u32).to_le_bytes());
            self.arena.extend_from_slice(&value);
            self.arena.resize(self.arena.len() + capacity - value.len(), 0);
            self.arena.extend_from_slice(key);
            if let Some(slot) = self.slots.get_mut(index) {
                slot.offset = offset;
            }
        } else if self.spiller.admit(key.len() + value.len()) {
            // The arena is full, so spill and reinsert the key. Drop the old entry from the spill:
            // its value is already folded into the new one and would be counted twice. Also undo
            // the counting that `admit` just did.
            self.spiller.stats.emitted -= 1;
            self.spiller.stats.emitted_bytes -= (key.len() + value.len()) as u64;
            self.spiller.stats.buffer_fills += 1;
            if let Some(slot) = self.slots.get_mut(index) {
                slot.key_length = DROPPED;
            }
            if self.spill() {
                self.insert(slot.prefix, slot.hash, key, &value, value.len());
            }
        }
        // Reuse the allocation unless it is large.
        if value.capacity() <= 1 << 16 {
            self.overflow = value;
        }
    }

    /// Writes the table as a sorted run and clears it. Returns false on error.
    fn spill(&mut self) -> bool {
        // Move the occupied slots to the front, so that they can be sorted in place.
        let capacity = self.slots.len();
        self.slots.retain(|slot| slot.offset != 0 && slot.key_length != DROPPED);
        let ok = self.write_run();
        self.slots.clear();
        self.slots.resize(capacity, CombineSlot::default());
        self.used = 0;
        self.arena.clear();
        ok
    }

    /// Sorts and writes the slots, which must all be occupied. Returns false on error.
    fn write_run(&mut self) -> bool {
        let arena = &self.arena;
        // The prefixes become big-endian, to sort like the keys.
        self.slots.iter_mut().for_each(|slot| slot.prefix = slot.prefix.swap_bytes());
        sort_slots(&mut self.slots, arena);
        let mut digest = self.spiller.stats.digest.pairs;
        let is_written = self.spiller.spill(|writer| {
            for slot in order::prefetching(&self.slots, arena) {
                let (key, value) = entry(arena, slot);
                digest = digest.wrapping_add(hash_pair(slot.bucket, key, value).1);
                writer.push(slot.bucket, key, value)?;
            }
            Ok(self.slots.len() as u64)
        });
        self.spiller.stats.digest.pairs = digest;
        is_written
    }

    /// Spills the remaining pairs and returns the spiller.
    pub(crate) fn finish(mut self) -> Spiller {
        if self.used > 0 {
            self.spill();
        }
        self.spiller
    }
}

/// Sorts slots by bucket and key. It is not a method, so that it is compiled once for all jobs.
fn sort_slots(slots: &mut [CombineSlot], arena: &[u8]) {
    order::sort(slots, arena);
}

/// A `key_length` that excludes the slot from the next spill.
const DROPPED: u32 = u32::MAX;

#[inline(always)]
fn header_fields(header: &[u8; 8]) -> [usize; 2] {
    let packed = u64::from_le_bytes(*header);
    [packed as u32 as usize, (packed >> 32) as usize]
}

/// Returns the key and value of a slot.
#[inline]
fn entry<'a>(arena: &'a [u8], slot: &CombineSlot) -> (&'a [u8], &'a [u8]) {
    let rest = arena.get(slot.offset as usize - 1..).unwrap_or_default();
    let Some((header, rest)) = rest.split_first_chunk::<8>() else { return (&[], &[]) };
    let [capacity, length] = header_fields(header);
    let value = rest.get(..length).unwrap_or_default();
    let key = rest.get(capacity..capacity + slot.key_length as usize).unwrap_or_default();
    (key, value)
}

impl<C: Combiner, P: Partition> Emit for CombineBuffer<C, P> {
    #[inline]
    fn emit(&mut self, key: &[u8], value: &[u8]) {
        self.emit_within(key, key.len(), value);
    }

    #[inline(always)]
    fn emit_within(&mut self, window: &[u8], length: usize, value: &[u8]) {
        if let Some(key) = window.get(..length) {
            self.add(identify(window, length), key, value);
        }
    }

    fn emit_all(&mut self, pairs: &Pairs) {
        for chunk in pairs.chunks() {
            let is_large = self.slots.len() >= PREFETCH_SLOTS;
            let mut hashes = [(0, 0); Pairs::COUNT + PREFETCH_DISTANCE];
            for (hash, (window, length, _)) in hashes.iter_mut().zip(chunk.clone()) {
                *hash = identify(window, length);
                if is_large {
                    self.prefetch_slots(hash.1);
                }
            }
            let (first, later) = hashes.split_at(PREFETCH_DISTANCE);
            first.iter().filter(|_| is_large).for_each(|hash| self.prefetch_entry(hash.1));
            for ((hash, later), (window, length, value)) in hashes.iter().zip(later).zip(chunk) {
                if is_large {
                    self.prefetch_entry(later.1);
                }
                self.add(*hash, window.get(..length).unwrap_or_default(), value);
            }
        }
    }

    fn emit_combined(&mut self, key: &[u8], value: &[u8], pairs: u64) {
        let (stats, others) = (&mut self.spiller.stats, pairs.saturating_sub(1));
        stats.emitted += others;
        stats.emitted_bytes += others * (key.len() + value.len()) as u64;
        let hash = u64::from(identify(key, key.len()).1);
        stats.digest.keys = stats.digest.keys.wrapping_add(hash.wrapping_mul(others));
        self.emit(key, value);
    }

    fn count(&mut self, group: &str, name: &str, amount: i64) {
        self.spiller.counters.add(group, name, amount);
    }
}
