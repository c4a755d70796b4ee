//! A cache of the key names of small databases.
//!
//! The rows of all databases are interleaved, so a scan of a small one would mostly read those of
//! others. A list starts with a database's first key, or is rebuilt by a scan.
//!
//! Invariant: a list has every key of its database before its end. It may also have absent keys.

use std::collections::BTreeSet;

use bytes::Bytes;
use kontiki_types::{SYSTEM_DATABASE, split_key};
use kontiki_values::position::ScanPosition;

use super::slots::Slots;

/// The memory per listed key, besides its name.
const KEY_OVERHEAD: usize = 96;

/// The number of keys up to which a list is kept, in case another database grows large.
const ALWAYS_SMALL_KEYS: u64 = 1024;

#[derive(Debug, Default)]
pub(crate) struct KeyLists {
    lists: [Option<Box<KeyList>>; SYSTEM_DATABASE as usize],
    bytes: usize,
    pub(super) bytes_max: usize,
}

#[derive(Debug, Default)]
pub(crate) struct KeyList {
    keys: BTreeSet<(ScanPosition, Bytes)>,
    /// The position from which keys may be missing.
    pub(crate) end: Option<ScanPosition>,
}

impl KeyList {
    fn covers(&self, position: ScanPosition) -> bool {
        self.end.is_none_or(|end| position < end)
    }

    /// Returns the keys from `position` to the list's end, in scan order.
    pub(crate) fn keys_from(&self, position: ScanPosition) -> impl Iterator<Item = &Bytes> {
        let keys = self.keys.range((position, Bytes::new())..);
        keys.take_while(|(position, _)| self.covers(*position)).map(|(_, key)| key)
    }
}

/// Returns whether looking up each of a database's keys is cheaper than a scan.
fn is_sparse(slots: &Slots, database: u8) -> bool {
    slots.keys_of(database) <= slots.keys() / 8
}

impl KeyLists {
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Drops all lists, after keys have appeared in another way than by a write.
    pub(crate) fn clear(&mut self) {
        *self = Self { bytes_max: self.bytes_max, ..Self::default() };
    }

    fn replace(&mut self, database: u8, list: Option<Box<KeyList>>) {
        let Some(current) = self.lists.get_mut(usize::from(database)) else { return };
        if let Some(old) = std::mem::replace(current, list) {
            self.bytes -= old.keys.iter().map(|(_, key)| KEY_OVERHEAD + key.len()).sum::<usize>();
        }
    }

    /// Returns the list that a scan of the database should use and [extend](KeyLists::extend).
    pub(crate) fn for_scan(&mut self, slots: &Slots, database: u8) -> Option<&KeyList> {
        let list =
            self.lists.get_mut(usize::from(database)).filter(|_| is_sparse(slots, database))?;
        Some(list.get_or_insert_with(|| {
            let first = slots.used().find(|(_, state)| state.keys > 0);
            Box::new(KeyList {
                keys: BTreeSet::new(),
                end: first.map(|(slot, _)| ScanPosition::start_of(slot)),
            })
        }))
    }

    /// Adds the next key of a scan that began at the list's end, or `None` after the last. Returns
    /// whether there is room for more.
    pub(crate) fn extend(&mut self, database: u8, key: Option<&[u8]>) -> bool {
        let Some(Some(list)) = self.lists.get_mut(usize::from(database)) else { return false };
        list.end = key.map(ScanPosition::of);
        list.end.zip(key).is_some_and(|(position, key)| self.insert(database, position, key))
    }

    /// Accounts for a key that is about to be created.
    pub(crate) fn record_creation(&mut self, slots: &Slots, position: ScanPosition, key: &[u8]) {
        let (database, _) = split_key(key);
        match slots.keys_of(database) {
            0 => self.replace(database, Some(Box::default())),
            ALWAYS_SMALL_KEYS.. if !is_sparse(slots, database) => {
                return self.replace(database, None);
            }
            _ => {}
        }
        self.insert(database, position, key);
    }

    pub(crate) fn record_deletion(&mut self, position: ScanPosition, key: &[u8]) {
        if let Some(Some(list)) = self.lists.get_mut(usize::from(split_key(key).0))
            && list.keys.remove(&(position, Bytes::copy_from_slice(key)))
        {
            self.bytes -= KEY_OVERHEAD + key.len();
        }
    }

    /// Adds a key up to the list's end. Returns `false` if the list had to be shortened.
    fn insert(&mut self, database: u8, position: ScanPosition, key: &[u8]) -> bool {
        let Some(Some(list)) = self.lists.get_mut(usize::from(database)) else { return false };
        if list.end.is_none_or(|end| position <= end)
            && list.keys.insert((position, Bytes::copy_from_slice(key)))
        {
            self.bytes += KEY_OVERHEAD + key.len();
        }
        let fits = self.bytes <= self.bytes_max;
        while self.bytes > self.bytes_max
            && let Some((position, key)) = list.keys.pop_last()
        {
            self.bytes -= KEY_OVERHEAD + key.len();
            list.end = Some(position);
        }
        fits
    }
}
