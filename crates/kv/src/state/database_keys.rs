//! Per-database key counts and their encoding.

use kontiki_types::SYSTEM_DATABASE;
use kontiki_values::encoding::{BadBytes, Cursor, put_varint};

/// The key counts of one database.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DatabaseKeys {
    /// The total number of keys.
    pub keys: u64,
    /// The number of keys with an expiry.
    pub expiring: u64,
}

/// The key counts of every database, including the system database.
pub type EachDatabase = [DatabaseKeys; SYSTEM_DATABASE as usize + 1];

/// Running totals of the counter rows of live slot incarnations. They are replica-local, and never
/// persisted.
#[derive(Debug, Default)]
pub(crate) struct DatabaseTotals {
    live: EachDatabase,
    has_savepoint: bool,
    /// `live` as of the savepoint, once it has changed.
    saved: Option<EachDatabase>,
}

impl DatabaseTotals {
    /// Returns the counts of each database. Those of database 0 are zero.
    pub(crate) fn get(&self) -> &EachDatabase {
        &self.live
    }

    /// Replaces the totals by the result of a recount.
    pub(crate) fn set(&mut self, totals: EachDatabase) {
        *self.modify() = totals;
    }

    /// Accounts for the change of a live counter row from `old` to `new`.
    pub(crate) fn replace(&mut self, database: u8, old: DatabaseKeys, new: DatabaseKeys) {
        if let Some(total) = self.modify().get_mut(usize::from(database)) {
            total.keys = (total.keys + new.keys).saturating_sub(old.keys);
            total.expiring = (total.expiring + new.expiring).saturating_sub(old.expiring);
        }
    }

    /// Sets a savepoint.
    pub(crate) fn begin(&mut self) {
        (self.has_savepoint, self.saved) = (true, None);
    }

    /// Drops the savepoint, and keeps the changes.
    pub(crate) fn release(&mut self) {
        (self.has_savepoint, self.saved) = (false, None);
    }

    /// Undoes the changes since the savepoint, and drops it.
    pub(crate) fn roll_back(&mut self) {
        self.live = self.saved.unwrap_or(self.live);
        self.release();
    }

    fn modify(&mut self) -> &mut EachDatabase {
        if self.has_savepoint {
            self.saved.get_or_insert(self.live);
        }
        &mut self.live
    }
}

impl DatabaseKeys {
    /// Returns the sum of both counts.
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        Self { keys: self.keys + other.keys, expiring: self.expiring + other.expiring }
    }

    pub(crate) fn add(&mut self, keys: i64, expiring: i64) {
        self.keys = self.keys.saturating_add_signed(keys);
        self.expiring = self.expiring.saturating_add_signed(expiring);
    }

    pub(crate) fn encode(self) -> Vec<u8> {
        let mut row = Vec::new();
        put_varint(&mut row, self.keys);
        put_varint(&mut row, self.expiring);
        row
    }

    pub(crate) fn decode(row: &[u8]) -> Result<Self, BadBytes> {
        let mut cursor = Cursor::new(row);
        Ok(Self { keys: cursor.varint()?, expiring: cursor.varint()? })
    }
}
