//! The name index, which finds the keys of a small database without scanning those of a large one.
//!
//! The rows of a slot's databases are interleaved. From cluster version 6, each slot has a *primary*
//! database, which is roughly its largest, and an index entry for every key of the others. A store
//! that uses a single database thus has no entries.
//!
//! An entry is stored as a page of its slot, so it is migrated, checksummed and collected like any
//! row. Entries are only hints: a flush scans the slot for keys that it does not find among them.
//!
//! Invariants
//! - The key of every entry has a row.
//! - The primary database has entries only while the slot's index is being rebuilt.

use bytes::Bytes;
use kontiki_types::{Slot, split_key};
use kontiki_values::Kind;
use kontiki_values::checksum::hash128;
use kontiki_values::layout::{self, Header};
use kontiki_values::page_key::PageKey;
use kontiki_values::position::ScanPosition;

/// The flag in an entry's generation. No collection has it, since its generation is a key version.
const ENTRY_FLAG: u64 = 1 << 63;

/// The bits of a generation that are part of a page's position. They are zero in an entry.
const POSITION_MASK: u64 = (1 << 15) - 1;

/// The bits of hash in an entry's page number, below its database. The sum of both is the 24 bits
/// that are part of the position, so the entries of a database are adjacent.
const PAGE_HASH_BITS: u32 = 19;

const HASH_SEED: u64 = 19;

/// Returns the page of a key's entry, which 67 bits of the key's hash identify.
pub(crate) fn entry_of(slot: Slot, key: &[u8]) -> PageKey {
    let hash = hash128(HASH_SEED, key);
    let generation = ENTRY_FLAG | hash as u64 & !POSITION_MASK;
    let page = first_page(split_key(key).0) | (hash >> (128 - PAGE_HASH_BITS)) as u64;
    PageKey { slot, generation, page }
}

/// Returns the lowest position of a database's entries, which is also the end of those of the
/// previous database.
pub(crate) fn start(slot: Slot, database: u8) -> ScanPosition {
    ScanPosition::of(&PageKey { slot, generation: 0, page: first_page(database) }.to_bytes())
}

/// Returns the first page number of a database's entries. Flush markers have the lowest numbers.
fn first_page(database: u8) -> u64 {
    (u64::from(database) + 1) << PAGE_HASH_BITS
}

/// Returns whether `key` is the page key of an entry.
pub(crate) fn is_entry(key: &[u8]) -> bool {
    PageKey::read(key).is_some_and(|page| page.generation & ENTRY_FLAG > 0)
}

/// Encodes the row of a key's entry, whose [value](layout::value) is the key.
pub(crate) fn encode(key: &[u8]) -> Bytes {
    layout::data_row(Header { kind: Kind::String, expires: None, version: 0, location: None }, key)
}

#[cfg(test)]
mod tests {
    use kontiki_types::{SYSTEM_DATABASE, key_in};

    use super::*;

    #[test]
    fn entries_of_a_database_are_adjacent() {
        for (database, number) in (0..=SYSTEM_DATABASE).cycle().zip(0..1000) {
            let key = key_in(database, number.to_string().as_bytes());
            let slot = Slot::of(&key);
            let entry = entry_of(slot, &key).to_bytes();
            let range = start(slot, database)..start(slot, database + 1);
            assert!(is_entry(&entry) && range.contains(&ScanPosition::of(&entry)));
        }
    }
}
