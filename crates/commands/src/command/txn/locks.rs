//! Lock sets: the keys that a transaction reads or writes in each group. All locks are exclusive.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kontiki_types::codec::{DecodeError, Field, Reader};
use kontiki_types::{GroupId, Slot};
use kontiki_values::checksum::hash64;

/// The number of keys above which a lock set escalates to the whole group.
pub(crate) const KEYS_MAX: usize = 4096;

/// Keys above this length escalate their lock set, which bounds its encoded size.
pub(crate) const KEY_BYTES_MAX: usize = 1024;

/// A key's slot, followed by a hash of its name. A collision makes two keys share a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyHash(u64);

impl KeyHash {
    const NAME_BITS: u32 = 50;

    /// Returns the hash of a key. It is stored in prepare records, and so must never change.
    pub fn of(key: &[u8]) -> Self {
        let name = hash64(0, key) >> (u64::BITS - Self::NAME_BITS);
        Self(u64::from(Slot::of(key).get()) << Self::NAME_BITS | name)
    }

    /// Returns the key's slot.
    pub fn slot(self) -> Slot {
        Slot::new((self.0 >> Self::NAME_BITS) as u16).expect("14 bits are a slot")
    }
}

/// A key that is looked up in several lock sets, and hashed at most once.
#[derive(Debug)]
pub struct LockKey<'a>(&'a [u8], OnceCell<KeyHash>);

impl<'a> LockKey<'a> {
    /// Wraps a key.
    pub fn new(key: &'a [u8]) -> Self {
        Self(key, OnceCell::new())
    }

    /// Returns whether `locks` covers the key.
    pub fn is_in(&self, locks: &LockSet) -> bool {
        match locks {
            LockSet::Keys(keys) => keys.contains(self.0),
            locks => locks.contains_hash(*self.1.get_or_init(|| KeyHash::of(self.0))),
        }
    }
}

/// The locks of a transaction in one group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LockSet {
    /// Individual keys, whether they exist or not.
    Keys(BTreeSet<Bytes>),
    /// The same as sorted, distinct hashes, which never escalate. Requires cluster version 7.
    Hashes(Vec<KeyHash>),
    /// All keys of the group.
    Group,
}

impl Default for LockSet {
    fn default() -> Self {
        Self::Keys(BTreeSet::new())
    }
}

impl LockSet {
    /// Returns the set of these hashes.
    pub fn of_hashes(mut hashes: Vec<KeyHash>) -> Self {
        hashes.sort_unstable();
        hashes.dedup();
        Self::Hashes(hashes)
    }

    /// Returns the same locks as hashes.
    #[must_use]
    pub fn hashed(&self) -> Self {
        match self {
            Self::Keys(keys) => Self::of_hashes(keys.iter().map(|key| KeyHash::of(key)).collect()),
            other => other.clone(),
        }
    }

    /// Returns whether nothing is locked.
    pub fn is_empty(&self) -> bool {
        match self {
            Self::Keys(keys) => keys.is_empty(),
            Self::Hashes(hashes) => hashes.is_empty(),
            Self::Group => false,
        }
    }

    /// Returns whether `key` is locked.
    pub fn contains(&self, key: &[u8]) -> bool {
        LockKey::new(key).is_in(self)
    }

    /// Returns whether a key with this hash is locked.
    pub fn contains_hash(&self, hash: KeyHash) -> bool {
        match self {
            Self::Keys(keys) => keys.iter().any(|key| KeyHash::of(key) == hash),
            Self::Hashes(hashes) => hashes.binary_search(&hash).is_ok(),
            Self::Group => true,
        }
    }

    /// Returns the slot of each key, or `None` for a group-wide lock.
    pub fn slots(&self) -> Option<Vec<Slot>> {
        match self {
            Self::Keys(keys) => Some(keys.iter().map(|key| Slot::of(key)).collect()),
            Self::Hashes(hashes) => Some(hashes.iter().map(|hash| hash.slot()).collect()),
            Self::Group => None,
        }
    }

    /// Adds a key.
    pub fn insert(&mut self, key: &Bytes) {
        let Self::Keys(keys) = self else { return self.insert_hash(KeyHash::of(key)) };
        keys.insert(key.clone());
        // A few long keys are common enough not to lock a whole group for them.
        let is_too_long = key.len() > KEY_BYTES_MAX && keys.len() > KEYS_MAX / 64;
        if keys.len() > KEYS_MAX || is_too_long {
            *self = Self::Group;
        }
    }

    /// Adds a hash, and turns any keys into hashes too.
    pub fn insert_hash(&mut self, hash: KeyHash) {
        if let Self::Keys(_) = self {
            *self = self.hashed();
        }
        if let Self::Hashes(hashes) = self
            && let Err(at) = hashes.binary_search(&hash)
        {
            hashes.insert(at, hash);
        }
    }

    /// Adds the locks of `other`.
    pub fn extend(&mut self, other: &Self) {
        match other {
            Self::Keys(keys) => keys.iter().for_each(|key| self.insert(key)),
            Self::Hashes(hashes) => hashes.iter().for_each(|hash| self.insert_hash(*hash)),
            Self::Group => *self = Self::Group,
        }
    }

    /// Returns whether both sets lock some key.
    pub fn overlaps(&self, other: &Self) -> bool {
        match (self, other) {
            _ if self.is_empty() || other.is_empty() => false,
            (Self::Group, _) | (_, Self::Group) => true,
            (Self::Keys(ours), Self::Keys(theirs)) => !ours.is_disjoint(theirs),
            (Self::Hashes(ours), Self::Hashes(theirs)) => common(ours, theirs).next().is_some(),
            (Self::Keys(keys), hashes) | (hashes, Self::Keys(keys)) => {
                keys.iter().any(|key| hashes.contains(key))
            }
        }
    }

    /// Returns the locks that both sets have, as hashes.
    #[must_use]
    pub fn intersection(&self, other: &Self) -> Self {
        match (self, other) {
            (Self::Group, locks) | (locks, Self::Group) => locks.hashed(),
            (Self::Hashes(ours), Self::Hashes(theirs)) => {
                Self::Hashes(common(ours, theirs).collect())
            }
            (keys @ Self::Keys(_), locks) | (locks, keys @ Self::Keys(_)) => {
                locks.intersection(&keys.hashed())
            }
        }
    }

    /// Returns the locks of `self` that `held` lacks.
    #[must_use]
    pub fn without(&self, held: &Self) -> Self {
        match (self, held) {
            (_, Self::Group) => Self::default(),
            (Self::Group, _) => Self::Group,
            (Self::Keys(wanted), held) => {
                Self::Keys(wanted.iter().filter(|key| !held.contains(key)).cloned().collect())
            }
            (Self::Hashes(_), Self::Keys(_)) => self.without(&held.hashed()),
            (Self::Hashes(wanted), Self::Hashes(held)) => {
                let mut common = common(wanted, held).peekable();
                let missing = wanted.iter().filter(|hash| common.next_if_eq(*hash).is_none());
                Self::Hashes(missing.copied().collect())
            }
        }
    }
}

/// Iterates over the hashes that two sorted lists share.
fn common<'a>(one: &'a [KeyHash], other: &'a [KeyHash]) -> impl Iterator<Item = KeyHash> {
    /// The ratio of the lengths from which binary searches beat a merge.
    const SKEW: usize = 8;
    let (short, mut long) = if one.len() <= other.len() { (one, other) } else { (other, one) };
    let is_skewed = short.len() * SKEW < long.len();
    short.iter().copied().filter(move |hash| {
        let skipped = match is_skewed {
            true => long.partition_point(|other| other < hash),
            false => long.iter().take_while(|other| *other < hash).count(),
        };
        long = &long[skipped..];
        long.first() == Some(hash)
    })
}

/// The first byte of encoded hashes. The other sets are encoded as an optional list of keys.
const HASHES: u8 = 2;

impl Field for LockSet {
    fn put(&self, out: &mut Vec<u8>) {
        match self {
            Self::Keys(keys) => Some(keys.iter().cloned().collect::<Vec<_>>()).put(out),
            Self::Hashes(hashes) => {
                out.push(HASHES);
                (hashes.len() as u64).put(out);
                hashes.iter().for_each(|hash| out.extend_from_slice(&hash.0.to_be_bytes()));
            }
            Self::Group => None::<Vec<Bytes>>.put(out),
        }
    }

    fn take(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        if reader.peek() != Some(HASHES) {
            let keys: Option<Vec<Bytes>> = Field::take(reader)?;
            return Ok(keys.map_or(Self::Group, |keys| Self::Keys(keys.into_iter().collect())));
        }
        reader.byte()?;
        let length = reader.varint()?.saturating_mul(size_of::<KeyHash>() as u64);
        let bytes = reader.slice(length)?;
        let hashes: Vec<_> =
            bytes.as_chunks().0.iter().map(|hash| KeyHash(u64::from_be_bytes(*hash))).collect();
        match hashes.is_sorted_by(|one, next| one < next) {
            true => Ok(Self::Hashes(hashes)),
            false => Err(DecodeError::Invalid { what: "order of locks" }),
        }
    }
}

/// The groups that a transaction involves, each with its lock set.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Footprint(pub BTreeMap<GroupId, LockSet>);

impl Footprint {
    /// Returns the lock set of a group, which thereby becomes involved.
    pub fn in_group(&mut self, group: GroupId) -> &mut LockSet {
        self.0.entry(group).or_default()
    }

    /// Adds the groups and locks of `other`.
    pub fn extend(&mut self, other: &Self) {
        other.0.iter().for_each(|(group, locks)| self.in_group(*group).extend(locks));
    }

    /// Returns whether both footprints lock some key.
    pub fn overlaps(&self, other: &Self) -> bool {
        let in_both = self.0.iter().filter_map(|(group, ours)| Some((ours, other.0.get(group)?)));
        in_both.into_iter().any(|(ours, theirs)| ours.overlaps(theirs))
    }

    /// Returns the number of keys, counting anything that can escalate a lock set as that many.
    pub fn weight(&self) -> usize {
        let weight = |locks: &LockSet| match locks {
            LockSet::Keys(keys) if keys.iter().all(|key| key.len() <= KEY_BYTES_MAX) => keys.len(),
            LockSet::Hashes(hashes) => hashes.len(),
            _ => KEYS_MAX,
        };
        self.0.values().map(weight).sum()
    }

    /// Returns the involved groups other than `own`.
    pub fn others(&self, own: GroupId) -> impl Iterator<Item = GroupId> {
        self.0.keys().copied().filter(move |group| *group != own)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::txn::encoding::{decode_field, encode_field};

    /// Returns the keys whose bits are set in `mask`, in both forms.
    fn sets(mask: u64) -> [LockSet; 2] {
        let keys = (0..64).filter(|bit| mask >> bit & 1 == 1).map(|bit| format!("k{bit}").into());
        let keys = LockSet::Keys(keys.collect());
        [keys.hashed(), keys]
    }

    #[test]
    fn keys_and_hashes_agree_with_bit_sets() {
        let masks = [0, 1, 2, 0b110, 1 << 40, 0xf0f0_f0f0, 0x0f0f_0f0f_0f0f, u64::MAX];
        for (one, other) in masks.into_iter().flat_map(|one| masks.map(|other| (one, other))) {
            for ours in sets(one) {
                assert_eq!(decode_field::<LockSet>(&encode_field(&ours)).unwrap(), ours);
                for theirs in sets(other) {
                    let mut union = ours.clone();
                    union.extend(&theirs);
                    assert_eq!(union.hashed(), sets(one | other)[0]);
                    assert_eq!(ours.intersection(&theirs), sets(one & other)[0]);
                    assert_eq!(ours.without(&theirs).hashed(), sets(one & !other)[0]);
                    assert_eq!(ours.overlaps(&theirs), one & other != 0);
                }
            }
        }
    }

    #[test]
    fn hash_is_stable_and_starts_with_the_slot() {
        assert_eq!(KeyHash::of(b"key"), KeyHash(14_118_616_416_616_128_748));
        assert_eq!(KeyHash::of(b"{tag}key").slot(), Slot::of(b"tag"));
    }

    #[test]
    fn unsorted_hashes_are_rejected() {
        let encoded = encode_field(&LockSet::Hashes(vec![KeyHash(2), KeyHash(1)]));
        assert!(decode_field::<LockSet>(&encoded).is_err());
    }
}
