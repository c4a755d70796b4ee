//! A map keyed by group id, with constant-time lookups for dense ids.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::fmt;

use crate::GroupId;

/// A map from group ids to values, sorted by id.
///
/// Ids are assigned consecutively from 0, so a group is usually at the index of its id. Lookups
/// fall back to a binary search if lower ids are missing.
#[derive(Clone)]
pub struct GroupMap<T>(Vec<(GroupId, Box<T>)>);

impl<T> GroupMap<T> {
    /// Creates an empty map without allocating.
    pub const fn new() -> Self {
        Self(Vec::new())
    }

    fn search(&self, group: GroupId) -> Result<usize, usize> {
        let index = group.0 as usize;
        if self.0.get(index).is_some_and(|(id, _)| *id == group) {
            return Ok(index);
        }
        self.0.binary_search_by_key(&group, |(id, _)| *id)
    }

    /// Returns the number of groups.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns whether the map is empty.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether the map contains `group`.
    pub fn contains(&self, group: GroupId) -> bool {
        self.search(group).is_ok()
    }

    /// Returns the value of `group`.
    pub fn get(&self, group: GroupId) -> Option<&T> {
        let index = self.search(group).ok()?;
        self.0.get(index).map(|(_, value)| &**value)
    }

    /// Returns a mutable reference to the value of `group`.
    pub fn get_mut(&mut self, group: GroupId) -> Option<&mut T> {
        let index = self.search(group).ok()?;
        self.0.get_mut(index).map(|(_, value)| &mut **value)
    }

    /// Returns a mutable reference to the value of `group`, inserting the default if it is absent.
    pub fn get_or_default(&mut self, group: GroupId) -> &mut T
    where
        T: Default,
    {
        let index = self.search(group).unwrap_or_else(|index| {
            self.0.insert(index, (group, Box::default()));
            index
        });
        &mut self.0[index].1
    }

    /// Inserts a value, and returns the previous one.
    pub fn insert(&mut self, group: GroupId, value: T) -> Option<T> {
        match self.search(group) {
            Ok(index) => {
                self.0.get_mut(index).map(|(_, old)| core::mem::replace(&mut **old, value))
            }
            Err(index) => {
                self.0.insert(index, (group, Box::new(value)));
                None
            }
        }
    }

    /// Removes and returns the value of `group`.
    pub fn remove(&mut self, group: GroupId) -> Option<T> {
        let index = self.search(group).ok()?;
        Some(*self.0.remove(index).1)
    }

    /// Iterates over the groups and their values, in id order.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (GroupId, &T)> {
        self.0.iter().map(|(id, value)| (*id, &**value))
    }

    /// Iterates over the groups and their mutable values, in id order.
    pub fn iter_mut(&mut self) -> impl DoubleEndedIterator<Item = (GroupId, &mut T)> {
        self.0.iter_mut().map(|(id, value)| (*id, &mut **value))
    }

    /// Iterates over the group ids, in order.
    pub fn keys(&self) -> impl DoubleEndedIterator<Item = GroupId> {
        self.0.iter().map(|(id, _)| *id)
    }

    /// Iterates over the values, in id order.
    pub fn values(&self) -> impl DoubleEndedIterator<Item = &T> {
        self.0.iter().map(|(_, value)| &**value)
    }
}

impl<T> Default for GroupMap<T> {
    fn default() -> Self {
        Self::new()
    }
}

impl<T: fmt::Debug> fmt::Debug for GroupMap<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

impl<T> FromIterator<(GroupId, T)> for GroupMap<T> {
    fn from_iter<I: IntoIterator<Item = (GroupId, T)>>(groups: I) -> Self {
        let mut map = Self::new();
        for (group, value) in groups {
            map.insert(group, value);
        }
        map
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_dense_and_sparse_ids() {
        let mut map = GroupMap::new();
        for id in [3, 0, 1, 900, 2, 7] {
            assert_eq!(map.insert(GroupId(id), id), None);
        }
        assert_eq!(map.insert(GroupId(7), 8), Some(7));
        assert_eq!(map.remove(GroupId(1)), Some(1));
        assert_eq!(map.remove(GroupId(1)), None);
        assert_eq!(map.keys().map(|id| id.0).collect::<Vec<_>>(), [0, 2, 3, 7, 900]);
        let found: Vec<_> = (0..=1000).filter_map(|id| map.get(GroupId(id)).copied()).collect();
        assert_eq!(found, [0, 2, 3, 8, 900]);
        *map.get_or_default(GroupId(900)) = 5;
        assert_eq!((*map.get_or_default(GroupId(4)), map.remove(GroupId(4))), (0, Some(0)));
        assert_eq!(map.values().copied().collect::<Vec<_>>(), [0, 2, 3, 8, 5]);
    }
}
