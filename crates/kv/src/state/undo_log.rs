//! The overlay's undo log, which holds the original state of each row modified since a savepoint.
//!
//! Every write sets a savepoint and hardly any rolls back, so saving a row needs neither an
//! allocation nor a lookup: the row itself records the savepoint that has saved it.

use std::ops::Range;

use bytes::Bytes;
use kontiki_values::Row;

/// The number of rows, and of key bytes, for which space is kept between savepoints.
const CAPACITY_KEPT: usize = 256;

/// An uncommitted change to a row.
#[derive(Clone, Debug)]
pub(super) struct Change {
    /// The new row, or `None` for a deletion.
    pub(super) row: Option<Row>,
    /// The number of the last savepoint that has saved the row.
    pub(super) savepoint: u64,
}

impl From<Option<Row>> for Change {
    fn from(row: Option<Row>) -> Self {
        Self { row, savepoint: 0 }
    }
}

/// A row as of the savepoint.
#[derive(Debug)]
pub(super) struct Saved {
    /// The overlay's entry for the row, or `None` if it had none.
    pub(super) change: Option<Option<Row>>,
    pub(super) was_deferred: bool,
}

#[derive(Debug, Default)]
pub(super) struct UndoLog {
    /// The number of the latest savepoint, counting from 1.
    savepoint: u64,
    is_active: bool,
    /// The saved rows, each with the position of its key in `keys`.
    saved: Vec<(Range<usize>, Saved)>,
    keys: Vec<u8>,
}

impl UndoLog {
    /// Sets a savepoint, which replaces any other.
    pub(super) fn begin(&mut self) {
        self.end();
        (self.savepoint, self.is_active) = (self.savepoint + 1, true);
    }

    /// Drops the savepoint.
    pub(super) fn end(&mut self) {
        self.is_active = false;
        self.saved.clear();
        self.saved.shrink_to(CAPACITY_KEPT);
        self.keys.clear();
        self.keys.shrink_to(CAPACITY_KEPT);
    }

    pub(super) fn is_active(&self) -> bool {
        self.is_active
    }

    /// Saves a row that is about to change, unless it is saved already. Returns the new value of
    /// its [`Change::savepoint`].
    pub(super) fn save(&mut self, key: &[u8], change: Option<&Change>, was_deferred: bool) -> u64 {
        if self.is_active && change.is_none_or(|change| change.savepoint != self.savepoint) {
            let start = self.keys.len();
            self.keys.extend_from_slice(key);
            let saved = Saved { change: change.map(|change| change.row.clone()), was_deferred };
            self.saved.push((start..self.keys.len(), saved));
        }
        self.savepoint
    }

    /// Removes the saved rows, with their keys.
    pub(super) fn drain(&mut self) -> impl Iterator<Item = (Bytes, Saved)> {
        let keys = &self.keys;
        self.saved.drain(..).map(|(key, saved)| (Bytes::copy_from_slice(&keys[key]), saved))
    }

    /// Returns the length of the longest key among the saved rows.
    pub(super) fn longest_key(&self) -> usize {
        self.saved.iter().map(|(key, _)| key.len()).max().unwrap_or(0)
    }
}
