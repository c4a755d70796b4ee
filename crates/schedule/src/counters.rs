//! Job counters, summed over the accepted attempts.

use std::collections::BTreeMap;

/// The maximum number of counters per job. Further names are dropped.
pub const COUNTERS_MAX: usize = 1000;
/// The byte length to which group and counter names are truncated.
pub const NAME_BYTES_MAX: usize = 256;

/// The group of the framework's own counters.
pub(crate) const BUILT_IN: &str = "kontiki";

/// The group and name of the counter that marks a task's output as the report of a failed item.
pub(crate) const FAILED_ITEMS: (&str, &str) = (BUILT_IN, "items_failed");

/// Counter values, ordered by group and name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Counters(BTreeMap<(String, String), i64>);

impl Counters {
    /// Creates an empty set of counters.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds `amount`, saturating on overflow. Returns false if the counter was dropped because
    /// there are too many.
    pub fn add(&mut self, group: &str, name: &str, amount: i64) -> bool {
        let key = (truncate_name(group).to_owned(), truncate_name(name).to_owned());
        if let Some(sum) = self.0.get_mut(&key) {
            *sum = sum.saturating_add(amount);
            return true;
        }
        let has_room = self.0.len() < COUNTERS_MAX;
        if has_room {
            self.0.insert(key, amount);
        }
        has_room
    }

    /// Adds all counters of `other`.
    pub fn merge(&mut self, other: &Self) {
        for (group, name, amount) in other.iter() {
            self.add(group, name, amount);
        }
    }

    /// Returns a counter's value, or 0 if it does not exist.
    pub fn get(&self, group: &str, name: &str) -> i64 {
        self.0
            .get(&(truncate_name(group).to_owned(), truncate_name(name).to_owned()))
            .copied()
            .unwrap_or(0)
    }

    /// Iterates over group, name and value, in order.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str, i64)> {
        self.0.iter().map(|((group, name), sum)| (group.as_str(), name.as_str(), *sum))
    }

    /// Returns the number of counters.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns whether there are no counters.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// Truncates a name to the length limit, at a character boundary.
fn truncate_name(text: &str) -> &str {
    let mut end = text.len().min(NAME_BYTES_MAX);
    while !text.is_char_boundary(end) {
        end -= 1;
    }
    text.get(..end).unwrap_or(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sums_saturate() {
        let mut counters = Counters::new();
        assert!(counters.add("g", "n", i64::MAX));
        assert!(counters.add("g", "n", 1));
        assert_eq!(counters.get("g", "n"), i64::MAX);
        assert_eq!(counters.get("g", "other"), 0);
    }

    #[test]
    fn bounds_name_count_and_length() {
        let mut counters = Counters::new();
        for number in 0..COUNTERS_MAX {
            assert!(counters.add("g", &number.to_string(), 1));
        }
        assert!(!counters.add("g", "one more", 1));
        assert!(counters.add("g", "7", 1));
        assert_eq!((counters.len(), counters.get("g", "7")), (COUNTERS_MAX, 2));
        let mut counters = Counters::new();
        counters.add("g", &"ä".repeat(NAME_BYTES_MAX), 1);
        assert!(counters.iter().all(|(_, name, _)| name.len() <= NAME_BYTES_MAX));
    }
}
