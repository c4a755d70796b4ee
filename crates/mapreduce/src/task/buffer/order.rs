//! Sorting a buffer's entries with few cache misses.
//!
//! Entries are small and point into an arena that is far larger than the CPU's caches. Sorting
//! therefore compares integers in the entries, and reads keys only to break ties, eight bytes at a
//! time. Reads of the arena are issued early, so that their cache misses overlap.

use super::prefix::sort_prefix;

/// The number of entries whose arena reads overlap.
const PREFETCH_ENTRIES: usize = 16;
const CACHE_LINE_BYTES: usize = 64;

/// Ties beyond this key length compare whole keys.
const DEPTH_MAX: usize = 128;

/// A reference to a pair in an arena.
pub(super) trait SortEntry {
    /// Ties among at most this many entries compare whole keys.
    const SMALL_TIE_MAX: usize = 8;

    fn bucket(&self) -> u32;
    /// Returns eight bytes of the key as an order-preserving integer, at first its first eight.
    fn prefix(&self) -> u64;
    fn set_prefix(&mut self, prefix: u64);
    fn offset(&self) -> u32;
    fn key<'a>(&self, arena: &'a [u8]) -> &'a [u8];
}

/// Starts to load a value into the cache.
#[inline(always)]
pub(super) fn start_loading<T: Copy>(value: &T) {
    #[cfg(target_arch = "x86_64")]
    #[expect(unsafe_code, reason = "calls a function that needs a CPU feature")]
    // SAFETY: every x86-64 CPU has SSE.
    unsafe {
        use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
        _mm_prefetch::<_MM_HINT_T0>(std::ptr::from_ref(value).cast());
    }
    #[cfg(not(target_arch = "x86_64"))]
    std::hint::black_box(*value);
}

/// Starts to load the beginning of the pair at `offset`.
#[inline(always)]
pub(super) fn prefetch_pair(arena: &[u8], offset: u32) {
    for at in [offset as usize, offset as usize + CACHE_LINE_BYTES] {
        arena.get(at).into_iter().for_each(start_loading);
    }
}

/// Iterates over entries, and loads their pairs ahead of their use.
#[inline]
pub(super) fn prefetching<'a, E: SortEntry>(
    entries: &'a [E],
    arena: &'a [u8],
) -> impl Iterator<Item = &'a E> {
    entries.iter().enumerate().map(move |(index, entry)| {
        if let Some(later) = entries.get(index + PREFETCH_ENTRIES) {
            prefetch_pair(arena, later.offset());
        }
        entry
    })
}

/// Sorts entries by bucket, key and offset. Overwrites their prefixes.
pub(super) fn sort(entries: &mut [impl SortEntry], arena: &[u8]) {
    sort_from(entries, arena, 0);
}

/// Sorts entries whose keys agree before `depth`, and whose prefixes start there.
fn sort_from<E: SortEntry>(entries: &mut [E], arena: &[u8], depth: usize) {
    entries.sort_unstable_by_key(|entry| {
        u128::from(entry.bucket()) << 96
            | u128::from(entry.prefix()) << 32
            | u128::from(entry.offset())
    });
    let depth = depth + size_of::<u64>();
    let is_tie = |a: &E, b: &E| (a.bucket(), a.prefix()) == (b.bucket(), b.prefix());
    for tied in entries.chunk_by_mut(is_tie).filter(|tied| tied.len() > 1) {
        if tied.len() > E::SMALL_TIE_MAX && depth < DEPTH_MAX && load_prefixes(tied, arena, depth) {
            sort_from(tied, arena, depth);
        } else {
            tied.sort_unstable_by_key(|entry| (entry.key(arena), entry.offset()));
        }
    }
}

/// Sets the prefixes to the key bytes at `depth`. Returns false if no key is that long.
fn load_prefixes(entries: &mut [impl SortEntry], arena: &[u8], depth: usize) -> bool {
    let mut has_bytes = false;
    for batch in entries.chunks_mut(PREFETCH_ENTRIES) {
        batch.iter().for_each(|entry| prefetch_pair(arena, entry.offset()));
        for entry in batch {
            let rest = entry.key(arena).get(depth..).unwrap_or_default();
            has_bytes |= !rest.is_empty();
            entry.set_prefix(sort_prefix(rest));
        }
    }
    has_bytes
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    /// A bucket, a prefix, an offset and a key length.
    #[derive(Clone)]
    struct Entry(u32, u64, u32, usize);

    impl SortEntry for Entry {
        fn bucket(&self) -> u32 {
            self.0
        }
        fn prefix(&self) -> u64 {
            self.1
        }
        fn set_prefix(&mut self, prefix: u64) {
            self.1 = prefix;
        }
        fn offset(&self) -> u32 {
            self.2
        }
        fn key<'a>(&self, arena: &'a [u8]) -> &'a [u8] {
            &arena[self.2 as usize..][..self.3]
        }
    }

    proptest! {
        // Keys of zeros and ones tie often, and also with the padding of shorter keys.
        #[test]
        fn matches_a_stable_sort(
            shared in 0..140_usize,
            pairs in vec((0..2_u32, 0..12_usize, vec(0..2_u8, 0..4)), 0..300),
        ) {
            let (mut arena, mut entries) = (Vec::new(), Vec::new());
            for (bucket, zeros, tail) in pairs {
                let key = [vec![0; shared + zeros], tail].concat();
                entries.push(Entry(bucket, sort_prefix(&key), arena.len() as u32, key.len()));
                arena.extend(key);
                arena.push(9);
            }
            let mut expected = entries.clone();
            expected.sort_by_key(|entry| (entry.0, entry.key(&arena)));
            sort(&mut entries, &arena);
            prop_assert!(entries.iter().map(Entry::offset).eq(expected.iter().map(Entry::offset)));
        }
    }
}
