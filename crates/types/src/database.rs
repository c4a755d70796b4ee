//! Databases: several key spaces beside each other, as SELECT chooses them.
//!
//! A key of database 0 is kept as it is. One of another database is kept behind a mark and the number of its
//! database, so that it is a key like any other: it has the same slot as in database 0, and moves,
//! expires and is watched like one. Whoever lists keys takes those of one database and leaves out what stands
//! before them.

use alloc::vec::Vec;

/// How many there are for clients.
pub const DATABASES: u8 = 16;

/// The database of what the system itself keeps as keys. Clients neither choose nor empty it.
pub const SYSTEM_DATABASE: u8 = DATABASES;

/// What keys of other databases than 0 begin with; the number follows.
const MARK: [u8; 5] = [0xff, b'd', b'b', 0xfe, 0xfd];

/// A key of a database as it is kept.
pub fn key_in(database: u8, key: &[u8]) -> Vec<u8> {
    let mut kept = Vec::with_capacity(MARK.len() + 1 + key.len());
    if database > 0 {
        kept.extend_from_slice(&MARK);
        kept.push(database);
    }
    kept.extend_from_slice(key);
    kept
}

/// The database of a key that is kept, and the key as its clients know it.
pub fn split_key(kept: &[u8]) -> (u8, &[u8]) {
    match kept.strip_prefix(&MARK) {
        Some([database @ 1..=SYSTEM_DATABASE, key @ ..]) => (*database, key),
        _ => (0, kept),
    }
}

/// Returns whether a client's key is reserved: stored as it is, it would alias a key of another database,
/// a system key, a page of a collection, or a cursor into one.
pub fn is_reserved(key: &[u8]) -> bool {
    const LAST_RESERVED: u8 = SYSTEM_DATABASE + 2;
    matches!(key.strip_prefix(&MARK), Some([1..=LAST_RESERVED, ..]))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Slot;

    #[test]
    fn a_key_has_its_slot_in_every_database() {
        for key in [&b"key"[..], b"", b"{tag}key", b"a{}b", b"{", b"\xff"] {
            assert_eq!(key_in(0, key), key);
            for database in 0..=SYSTEM_DATABASE {
                let kept = key_in(database, key);
                assert_eq!(split_key(&kept), (database, key));
                assert_eq!(Slot::of(&kept), Slot::of(key));
            }
        }
        assert_eq!(split_key(b"\xffdb\xfe\xfd\x11key").0, 0, "there is no such database");
    }
}
