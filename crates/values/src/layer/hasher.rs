//! The keyed hash function of row keys.

use std::hash::{DefaultHasher, Hasher};

use crate::layout;

/// A hash function for row keys. The default one has a fixed key, so clients could cause collisions.
#[derive(Clone, Debug, Default)]
pub struct RowHasher(DefaultHasher);

impl RowHasher {
    /// Uses the key of `hasher`.
    pub fn new(hasher: DefaultHasher) -> Self {
        Self(hasher)
    }

    /// Hashes a row key.
    #[inline]
    pub fn of_row(&self, row_key: &[u8]) -> u64 {
        let (incarnation, key) = layout::split_data_key(row_key).unwrap_or((u64::MAX, row_key));
        self.of_key(incarnation, key)
    }

    /// Hashes the key of a data row, given the two parts from which the others follow.
    pub fn of_key(&self, incarnation: u64, key: &[u8]) -> u64 {
        let mut hasher = self.0.clone();
        hasher.write(key);
        // Clients cannot choose incarnations, so mixing them needs no key.
        hasher.finish() ^ (incarnation ^ incarnation >> 32).wrapping_mul(0x9e37_79b9_7f4a_7c15)
    }
}

impl PartialEq for RowHasher {
    fn eq(&self, other: &Self) -> bool {
        self.0.finish() == other.0.finish()
    }
}
