//! Row keys with an inline prefix, so that most comparisons need no pointer dereference.
//!
//! A search among a hundred thousand keys compares seventeen of them, each in a separate
//! allocation. The first 16 bytes of each key are therefore stored inline in the tree node. For a
//! data row, they hold its table, slot, incarnation and hash.

use std::borrow::Borrow;
use std::cmp::Ordering;

use bytes::Bytes;

/// A key's first 16 bytes as a big-endian number, zero-padded. Keys with different heads are
/// ordered by their heads.
type Head = (u64, u64);

pub(super) fn head(key: &[u8]) -> Head {
    let mut first = [0; 16];
    let length = key.len().min(16);
    first[..length].copy_from_slice(&key[..length]);
    let head = u128::from_be_bytes(first);
    ((head >> 64) as u64, head as u64)
}

/// An owned row key, ordered bytewise.
#[derive(Clone, Debug)]
pub(crate) struct RowKey {
    head: Head,
    bytes: Bytes,
}

impl RowKey {
    pub(crate) fn new(bytes: Bytes) -> Self {
        Self { head: head(&bytes), bytes }
    }
}

/// A key that can be compared with [`RowKey`]s, for borrowed map lookups.
pub(crate) trait KeyParts {
    fn parts(&self) -> (Head, &[u8]);
}

/// A borrowed search key.
pub(crate) struct SearchKey<'a>(Head, &'a [u8]);

impl<'a> SearchKey<'a> {
    pub(crate) fn new(key: &'a [u8]) -> Self {
        Self(head(key), key)
    }

    /// Returns the key as the trait object used for map lookups.
    pub(crate) fn as_key_parts(&self) -> &(dyn KeyParts + 'a) {
        self
    }
}

impl KeyParts for RowKey {
    fn parts(&self) -> (Head, &[u8]) {
        (self.head, &self.bytes)
    }
}

impl KeyParts for SearchKey<'_> {
    fn parts(&self) -> (Head, &[u8]) {
        (self.0, self.1)
    }
}

impl<'a> Borrow<dyn KeyParts + 'a> for RowKey {
    fn borrow(&self) -> &(dyn KeyParts + 'a) {
        self
    }
}

fn compare(left: (Head, &[u8]), right: (Head, &[u8])) -> Ordering {
    left.0.cmp(&right.0).then_with(|| left.1.cmp(right.1))
}

impl Ord for dyn KeyParts + '_ {
    fn cmp(&self, other: &Self) -> Ordering {
        compare(self.parts(), other.parts())
    }
}

impl PartialOrd for dyn KeyParts + '_ {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for dyn KeyParts + '_ {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for dyn KeyParts + '_ {}

impl Ord for RowKey {
    fn cmp(&self, other: &Self) -> Ordering {
        compare(self.parts(), other.parts())
    }
}

impl PartialOrd for RowKey {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for RowKey {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for RowKey {}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn order_is_bytewise() {
        let long = vec![7; 40];
        let mut keys = vec![vec![], vec![0], vec![0, 0], vec![0; 16], vec![0; 17], vec![0xff; 3]];
        keys.extend((0..40).map(|length| long[..length].to_vec()));
        keys.extend((0..40).map(|index| {
            let mut key = long.clone();
            key[index] = 8;
            key
        }));
        for a in &keys {
            for b in &keys {
                let (first, second) = (SearchKey::new(a), SearchKey::new(b));
                let rows = RowKey::new(Bytes::copy_from_slice(a))
                    .cmp(&RowKey::new(Bytes::copy_from_slice(b)));
                assert_eq!(rows, a.cmp(b), "{a:?} {b:?}");
                assert_eq!(first.as_key_parts().cmp(second.as_key_parts()), a.cmp(b));
            }
        }
        let tree: BTreeMap<RowKey, usize> =
            keys.iter().map(|key| (RowKey::new(Bytes::copy_from_slice(key)), key.len())).collect();
        for key in &keys {
            assert_eq!(tree.get(SearchKey::new(key).as_key_parts()), Some(&key.len()));
        }
    }
}
