//! User-defined job counters.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// Counter values by group and name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counters(BTreeMap<String, BTreeMap<String, i64>>);

impl Counters {
    /// Adds `amount` to a counter, saturating on overflow.
    pub fn add(&mut self, group: &str, name: &str, amount: i64) {
        let existing = self.0.get_mut(group).and_then(|names| names.get_mut(name));
        if let Some(sum) = existing {
            *sum = sum.saturating_add(amount);
        } else {
            self.0.entry(group.to_owned()).or_default().insert(name.to_owned(), amount);
        }
    }

    /// Adds all counters of another attempt or task.
    pub fn add_all(&mut self, other: &Counters) {
        for (group, name, amount) in other.iter() {
            self.add(group, name, amount);
        }
    }

    /// Iterates over group, name and value, in byte order.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str, i64)> {
        self.0.iter().flat_map(|(group, names)| {
            names.iter().map(|(name, sum)| (group.as_str(), name.as_str(), *sum))
        })
    }

    /// Returns a counter's value, or 0 if it does not exist.
    pub fn get(&self, group: &str, name: &str) -> i64 {
        self.0.get(group).and_then(|names| names.get(name)).copied().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counters_add_up() {
        let mut total = Counters::default();
        total.add("words", "long", 2);
        total.add("words", "long", i64::MAX);
        let mut other = Counters::default();
        other.add("words", "short", -1);
        total.add_all(&other);
        assert_eq!(
            total.iter().collect::<Vec<_>>(),
            [("words", "long", i64::MAX), ("words", "short", -1)]
        );
        assert_eq!((total.get("words", "short"), total.get("x", "y")), (-1, 0));
    }
}
