//! Key counts and mean TTLs.
//!
//! Expiring keys are counted from the expiry index, which has one row for each key with an expiry.

use kontiki_types::LogTime;

use crate::state::database_keys::{DatabaseKeys, EachDatabase};
use crate::state::row_totals::{Amount, RowTotals};

/// The counts of a machine's live keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyCounts {
    /// The total number of keys.
    pub keys: u64,
    /// The keys with an expiry, or `None` until the initial scan after opening is complete.
    pub expiring: Option<Expiring>,
    /// The counts of each database other than 0. An expired key counts until it is deleted.
    pub others: EachDatabase,
    /// The total size of the keys (see [`Machine::size`](crate::Machine::size)), or 0 if unknown.
    pub size: u64,
}

impl KeyCounts {
    /// Returns the number of keys without the system keys, which clients cannot see.
    pub fn visible_keys(&self) -> u64 {
        self.keys.saturating_sub(self.others[usize::from(kontiki_types::SYSTEM_DATABASE)].keys)
    }

    /// Returns the sum of both.
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        Self {
            keys: self.keys + other.keys,
            expiring: self.expiring.zip(other.expiring).map(|(one, other)| one.and(other)),
            others: std::array::from_fn(|database| {
                self.others[database].and(other.others[database])
            }),
            size: self.size + other.size,
        }
    }

    /// Subtracts flushed keys, of which the number with an expiry is a lower bound.
    pub(crate) fn without(mut self, flushed: &EachDatabase) -> Self {
        let sum =
            |all: EachDatabase| all.into_iter().fold(DatabaseKeys::default(), DatabaseKeys::and);
        let (others, stored) = (sum(self.others), self.expiring.unwrap_or_default());
        self.others[0] = DatabaseKeys {
            keys: self.keys.saturating_sub(others.keys),
            expiring: stored.keys.saturating_sub(others.expiring),
        };
        for (counts, flushed) in self.others.iter_mut().zip(flushed) {
            counts.keys = counts.keys.saturating_sub(flushed.keys);
            counts.expiring = counts.expiring.saturating_sub(flushed.expiring).min(counts.keys);
        }
        let DatabaseKeys { keys, expiring } = sum(self.others);
        let due_sum = stored.due_sum / u128::from(stored.keys.max(1)) * u128::from(expiring);
        self.others[0] = DatabaseKeys::default();
        Self { keys, expiring: self.expiring.map(|_| Expiring { keys: expiring, due_sum }), ..self }
    }
}

/// Statistics of the live keys that have an expiry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Expiring {
    /// The number of keys.
    pub keys: u64,
    /// The sum of their expiries, in milliseconds of log time.
    pub due_sum: u128,
}

impl Expiring {
    /// Returns the mean TTL at `now` in milliseconds, or `None` if there are no keys.
    pub fn mean_ttl(&self, now: LogTime) -> Option<u64> {
        let elapsed = u128::from(now.0) * u128::from(self.keys);
        let mean = self.due_sum.saturating_sub(elapsed).checked_div(u128::from(self.keys))?;
        Some(u64::try_from(mean).unwrap_or(u64::MAX))
    }

    /// Returns the statistics of a single key that expires at `expiry`.
    pub(crate) fn single(expiry: u64) -> Self {
        Self { keys: 1, due_sum: expiry.into() }
    }

    /// Returns the sum of both.
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        Self { keys: self.keys + other.keys, due_sum: self.due_sum + other.due_sum }
    }
}

impl Amount for Expiring {
    fn and(self, other: Self) -> Self {
        self.and(other)
    }

    fn without(self, other: Self) -> Self {
        let keys = self.keys.saturating_sub(other.keys);
        Self { keys, due_sum: self.due_sum.saturating_sub(other.due_sum) }
    }
}

/// Running totals over the expiry index.
pub(crate) type ExpiryTotals = RowTotals<Expiring>;
