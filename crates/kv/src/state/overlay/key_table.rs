//! The key table: a hash table with the current version of recently used rows, clean or dirty.
//!
//! Any row may be evicted, since the dirty list or the store has it too. Eviction is by CLOCK. A full
//! table admits a row only on its second recent read. Otherwise scans and uniform reads over a large
//! data set would evict the hot rows, and waste time on insertions and evictions.

use hashbrown::HashTable;
use kontiki_values::Row;
use kontiki_values::layer::KeyedRow;

/// The number of separate hash tables, which divides the pause for resizing one.
const SHARDS: usize = 64;

/// The memory per row besides its bytes: a bucket at the average load, and its reference counts.
const ROW_OVERHEAD: usize = 64;

/// The further overhead of a row that is not packed.
const UNPACKED_OVERHEAD: usize = 160;

/// The most rows that one row evicts at once. If it needs more room, the table exceeds its limit, and
/// does not grow until it is trimmed.
const EVICTIONS_PER_ROW: usize = 64;

/// The distance between the buckets that the clock hand visits. It is odd, so that all are visited,
/// and large, so that the hand leaves the load even.
const STRIDE: usize = 0x9e37_79b9;

#[derive(Debug, Default)]
pub(super) struct KeyTable {
    /// Empty until the first insertion.
    shards: Vec<HashTable<Entry>>,
    rows: usize,
    bytes: usize,
    pub(super) bytes_max: usize,
    hand: usize,
    /// The admission filter: fingerprints of recently rejected keys, indexed by hash.
    fingerprints: Vec<u16>,
    /// Removed collections, which the store frees in the background.
    pub(super) discarded: Vec<KeyedRow>,
}

#[derive(Debug)]
struct Entry {
    row: KeyedRow,
    hash: u32,
    /// The bytes charged for the row, which are even, and [`REFERENCED`].
    cost_and_flag: u32,
}

const REFERENCED: u32 = 1;

impl Entry {
    fn cost(&self) -> usize {
        (self.cost_and_flag & !REFERENCED) as usize
    }
}

fn shard_of(hash: u64) -> usize {
    (hash >> 32) as usize % SHARDS
}

/// Widens the stored half of a hash, since a table uses both its lowest and its highest bits.
fn widen(hash: u32) -> u64 {
    u64::from(hash) << 32 | u64::from(hash)
}

impl KeyTable {
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    #[inline]
    fn entry(&mut self, hash: u64, is_key: impl Fn(&[u8]) -> bool) -> Option<&mut Entry> {
        let is_match = |entry: &Entry| entry.hash == hash as u32 && is_key(entry.row.key());
        self.shards.get_mut(shard_of(hash))?.find_mut(widen(hash as u32), is_match)
    }

    /// Returns the row whose key has this hash and satisfies `is_key`.
    #[inline]
    pub(super) fn get(&mut self, hash: u64, is_key: impl Fn(&[u8]) -> bool) -> Option<&KeyedRow> {
        let entry = self.entry(hash, is_key)?;
        entry.cost_and_flag |= REFERENCED;
        Some(&entry.row)
    }

    /// Returns the row that probably has a key with this hash, without loading the row.
    #[inline]
    pub(super) fn candidate(&self, hash: u64) -> Option<&KeyedRow> {
        let shard = self.shards.get(shard_of(hash))?;
        shard.find(widen(hash as u32), |entry| entry.hash == hash as u32).map(|entry| &entry.row)
    }

    /// Offers a row that a read has missed.
    pub(super) fn offer(&mut self, hash: u64, row: &KeyedRow) {
        let cost = self.cost(row);
        if self.fits(cost) || self.bytes_max > 0 && self.was_offered(hash) {
            self.insert(hash, row, cost);
        }
    }

    /// Replaces a key's row. If it has none, adds it if `may_add` is set and there is room.
    pub(super) fn update(&mut self, hash: u64, row: &KeyedRow, may_add: bool) {
        let is_paged = row.unpacked().and_then(Row::paged).is_some();
        let (cost, bytes) = (self.cost(row), self.bytes);
        // A queue's backlog must not displace every other row.
        if row.is_tombstone() || is_paged && cost as usize > self.bytes_max / 4 * 3 {
            let old = self.remove(hash, row.key());
            return self.discard(old);
        }
        let Some(entry) = self.entry(hash, |key| key == row.key()) else {
            // Pages are too costly to reload for a collection to wait for room.
            if may_add && (is_paged || self.fits(cost)) {
                self.insert(hash, row, cost);
            }
            return;
        };
        let new = Entry { row: row.clone(), hash: entry.hash, cost_and_flag: cost | REFERENCED };
        let old = std::mem::replace(entry, new);
        self.bytes = bytes + cost as usize - old.cost();
        // An updated collection shares most of its memory with its predecessor.
        self.discard((!row.is_decoded()).then_some(old.row));
        if self.bytes > bytes.max(self.bytes_max) {
            self.evict(self.bytes_max, EVICTIONS_PER_ROW);
            if self.bytes > bytes && bytes > self.bytes_max {
                let removed = self.remove(hash, row.key());
                self.discard(removed);
            }
        }
    }

    pub(super) fn remove(&mut self, hash: u64, key: &[u8]) -> Option<KeyedRow> {
        let is_match = |entry: &Entry| entry.hash == hash as u32 && entry.row.key() == key;
        let shard = shard_of(hash);
        let bucket = self.shards.get(shard)?.find_bucket_index(widen(hash as u32), is_match)?;
        self.remove_at(shard, bucket)
    }

    /// Keeps a removed row for the store, if it may be slow to free.
    #[inline]
    pub(super) fn discard(&mut self, row: Option<KeyedRow>) {
        if let Some(row) = row.filter(KeyedRow::is_decoded) {
            self.discarded.push(row);
        }
    }

    /// Evicts up to `rows_max` rows beyond the limit. Returns whether more must go.
    pub(super) fn trim(&mut self, rows_max: usize) -> bool {
        self.evict(self.bytes_max, rows_max);
        self.bytes > self.bytes_max
    }

    fn fits(&self, cost: u32) -> bool {
        self.bytes + cost as usize <= self.bytes_max
    }

    /// Returns the bytes charged for a row, with its loaded pages. A stream's consumer groups count
    /// for at most a quarter of the limit, since every command would have to decode them again.
    #[inline]
    fn cost(&self, row: &KeyedRow) -> u32 {
        let bytes = row.key().len() + row.weight();
        let unpacked = row.unpacked().map_or(0, |it| {
            UNPACKED_OVERHEAD
                + it.paged().map_or(0, |it| {
                    it.resident_bytes() + it.root_row_bytes().min(self.bytes_max / 4)
                })
        });
        // The allocator rounds sizes up by an eighth on average.
        u32::try_from(ROW_OVERHEAD + bytes + bytes / 8 + unpacked).unwrap_or(u32::MAX) & !REFERENCED
    }

    /// Returns whether a key was offered recently, and records this offer.
    fn was_offered(&mut self, hash: u64) -> bool {
        let capacity = (self.rows / 2).max(SHARDS).next_power_of_two();
        if !(capacity..=2 * capacity).contains(&self.fingerprints.len()) {
            self.fingerprints = vec![0; capacity];
        }
        let (index, fingerprint) =
            (hash as usize % self.fingerprints.len(), (hash >> 48) as u16 | 1);
        std::mem::replace(&mut self.fingerprints[index], fingerprint) == fingerprint
    }

    /// Inserts the row of a key that has none in the table.
    fn insert(&mut self, hash: u64, row: &KeyedRow, cost: u32) {
        if self.bytes.max(cost as usize) > self.bytes_max {
            return;
        }
        self.evict(self.bytes_max - cost as usize, EVICTIONS_PER_ROW);
        self.shards.resize_with(SHARDS, HashTable::new);
        let entry = Entry { row: row.clone(), hash: hash as u32, cost_and_flag: cost };
        (self.rows, self.bytes) = (self.rows + 1, self.bytes + entry.cost());
        self.shards[shard_of(hash)].insert_unique(widen(entry.hash), entry, |it| widen(it.hash));
    }

    /// Evicts up to `rows_max` rows, until at most `bytes` remain.
    #[inline]
    fn evict(&mut self, bytes: usize, rows_max: usize) {
        let rows_min = self.rows.saturating_sub(rows_max);
        while self.bytes > bytes && self.rows > rows_min {
            self.advance_hand();
        }
    }

    /// Visits the next bucket, and evicts its row unless it was used since the last visit.
    fn advance_hand(&mut self) {
        self.hand = self.hand.wrapping_add(1);
        let (shard, step) = (self.hand % SHARDS, self.hand / SHARDS);
        let bucket = step.wrapping_mul(STRIDE) % self.shards[shard].num_buckets().max(1);
        match self.shards[shard].get_bucket_mut(bucket) {
            None => {}
            Some(entry) if entry.cost_and_flag & REFERENCED > 0 => {
                entry.cost_and_flag ^= REFERENCED
            }
            Some(_) => {
                let row = self.remove_at(shard, bucket);
                self.discard(row);
            }
        }
    }

    fn remove_at(&mut self, shard: usize, bucket: usize) -> Option<KeyedRow> {
        let shard = &mut self.shards[shard];
        let (entry, _) = shard.get_bucket_entry(bucket).ok()?.remove();
        if shard.len() < shard.num_buckets() / 8 {
            shard.shrink_to(2 * shard.len(), |entry| widen(entry.hash));
        }
        (self.rows, self.bytes) = (self.rows - 1, self.bytes - entry.cost());
        Some(entry.row)
    }
}

#[cfg(test)]
mod tests {
    use kontiki_values::hash64;

    use super::*;

    fn hash(number: usize) -> u64 {
        hash64(0, &number.to_be_bytes())
    }

    fn row(number: usize, bytes: usize) -> KeyedRow {
        KeyedRow::new(&number.to_be_bytes(), Some(vec![1; bytes].into()))
    }

    fn weight(table: &mut KeyTable, number: usize) -> Option<usize> {
        table.get(hash(number), |key| key == number.to_be_bytes()).map(KeyedRow::weight)
    }

    fn full_table() -> KeyTable {
        let mut table = KeyTable { bytes_max: 100_000, ..KeyTable::default() };
        (0..5000).for_each(|number| table.offer(hash(number), &row(number, 10)));
        table
    }

    #[test]
    fn full_table_admits_on_second_read() {
        let mut table = full_table();
        assert!((0..20).all(|number| weight(&mut table, number).is_some()), "a scan evicted rows");
        table.update(hash(9000), &row(9000, 10), true);
        table.offer(hash(9000), &row(9000, 10));
        assert_eq!(weight(&mut table, 9000), None);
        table.offer(hash(9000), &row(9000, 10));
        assert_eq!(weight(&mut table, 9000), Some(10));
    }

    #[test]
    fn stays_within_limit_and_keeps_hot_rows() {
        let mut table = full_table();
        for number in 5000..10_000 {
            table.update(hash(0), &row(0, number % 700), false);
            while weight(&mut table, number).is_none() {
                table.offer(hash(number), &row(number, number % 50));
            }
            assert!(table.bytes <= table.bytes_max);
            assert_eq!(weight(&mut table, 0), Some(number % 700));
        }
        assert_eq!(table.bytes, table.shards.iter().flatten().map(Entry::cost).sum::<usize>());
    }

    #[test]
    fn large_row_evicts_few_at_once() {
        let mut table = full_table();
        let rows = table.rows;
        for number in [9000, 9000, 9001, 9001] {
            table.offer(hash(number), &row(number, 40_000));
        }
        assert_eq!((weight(&mut table, 9000), weight(&mut table, 9001)), (Some(40_000), None));
        assert_eq!(table.rows, rows + 1 - EVICTIONS_PER_ROW);
    }

    #[test]
    fn shrinks_in_bounded_steps() {
        let mut table = full_table();
        let rows = table.rows;
        table.bytes_max = 0;
        assert!(table.trim(100));
        assert_eq!(table.rows, rows - 100);
        assert!(!table.trim(usize::MAX));
        assert!(table.shards.iter().all(|shard| shard.capacity() < 8));
    }
}
