//! Key prefixes for Redis' numbered databases (`SELECT`).
//!
//! Keys of database 0 are stored as is. Keys of other databases are prefixed with a marker and the
//! database number. A prefixed key hashes to the same slot as in database 0, and migrates, expires
//! and is watched like any other key. Code that lists keys must filter by database and strip the
//! prefix.

use alloc::vec::Vec;

/// The number of databases available to clients.
pub const DATABASES: u8 = 16;

/// The database of system keys. Clients can neither select nor flush it.
pub const SYSTEM_DATABASE: u8 = DATABASES;

/// The prefix of keys in databases other than 0. It is followed by the database number.
const PREFIX: [u8; 5] = [0xff, b'd', b'b', 0xfe, 0xfd];

/// Returns the stored form of a key in `database`.
pub fn key_in(database: u8, key: &[u8]) -> Vec<u8> {
    let mut stored = Vec::with_capacity(PREFIX.len() + 1 + key.len());
    if database > 0 {
        stored.extend_from_slice(&PREFIX);
        stored.push(database);
    }
    stored.extend_from_slice(key);
    stored
}

/// Splits a stored key into its database and the key that clients see.
#[inline]
pub fn split_key(stored: &[u8]) -> (u8, &[u8]) {
    match stored.strip_prefix(&PREFIX) {
        Some([database @ 1..=SYSTEM_DATABASE, key @ ..]) => (*database, key),
        _ => (0, stored),
    }
}

/// Returns whether a client's key is reserved: stored as it is, it would alias a key of another
/// database, a system key, a page of a collection, or a cursor into one.
#[inline]
pub fn is_reserved(key: &[u8]) -> bool {
    const LAST_RESERVED: u8 = SYSTEM_DATABASE + 2;
    matches!(key.strip_prefix(&PREFIX), Some([1..=LAST_RESERVED, ..]))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Slot;

    #[test]
    fn slot_is_independent_of_database() {
        for key in [&b"key"[..], b"", b"{tag}key", b"a{}b", b"{", b"\xff"] {
            assert_eq!(key_in(0, key), key);
            for database in 0..=SYSTEM_DATABASE {
                let stored = key_in(database, key);
                assert_eq!(split_key(&stored), (database, key));
                assert_eq!(Slot::of(&stored), Slot::of(key));
            }
        }
        assert_eq!(split_key(b"\xffdb\xfe\xfd\x11key").0, 0, "there is no such database");
    }
}
