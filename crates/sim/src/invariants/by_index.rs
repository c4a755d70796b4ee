//! A map from log indexes to values. Indexes are dense and accessed mostly in order, so it is
//! backed by a vector.

use kontiki_types::Index;

#[derive(Debug)]
pub(super) struct ByIndex<T>(Vec<Option<T>>);

impl<T> Default for ByIndex<T> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<T: Copy> ByIndex<T> {
    /// Returns the value at `index`, inserting `default` if there is none.
    #[inline]
    pub(super) fn get_or_insert(&mut self, index: Index, default: T) -> T {
        let position = index.0 as usize;
        if position >= self.0.len() {
            self.0.resize(position + 1, None);
        }
        *self.0[position].get_or_insert(default)
    }

    pub(super) fn get(&self, index: Index) -> Option<T> {
        self.0.get(index.0 as usize).copied().flatten()
    }

    /// Iterates over the values at `first` and above.
    pub(super) fn iter_from(&self, first: Index) -> impl Iterator<Item = (Index, T)> + '_ {
        let values = self.0.iter().enumerate().skip(first.0 as usize);
        values.filter_map(|(position, value)| Some((Index(position as u64), (*value)?)))
    }

    /// Returns the highest index that has a value.
    pub(super) fn last(&self) -> Option<Index> {
        self.0.iter().rposition(Option::is_some).map(|position| Index(position as u64))
    }
}
