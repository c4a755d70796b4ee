//! Lock sets: the keys that a transaction reads or writes in each group. All locks are exclusive.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kontiki_types::GroupId;
use kontiki_types::codec::{DecodeError, Field, Reader};

/// The number of keys above which a lock set escalates to the whole group.
pub(crate) const KEYS_MAX: usize = 4096;

/// Keys above this length escalate their lock set, which bounds its encoded size.
pub(crate) const KEY_BYTES_MAX: usize = 1024;

/// The locks of a transaction in one group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LockSet {
    /// Individual keys, whether they exist or not.
    Keys(BTreeSet<Bytes>),
    /// All keys of the group.
    Group,
}

impl Default for LockSet {
    fn default() -> Self {
        Self::Keys(BTreeSet::new())
    }
}

impl LockSet {
    /// Returns whether nothing is locked.
    pub fn is_empty(&self) -> bool {
        matches!(self, Self::Keys(keys) if keys.is_empty())
    }

    /// Returns whether `key` is locked.
    pub fn contains(&self, key: &[u8]) -> bool {
        match self {
            Self::Keys(keys) => keys.contains(key),
            Self::Group => true,
        }
    }

    /// Adds a key.
    pub fn insert(&mut self, key: &Bytes) {
        let Self::Keys(keys) = self else { return };
        keys.insert(key.clone());
        // A few long keys are common enough not to lock a whole group for them.
        let is_too_long = key.len() > KEY_BYTES_MAX && keys.len() > KEYS_MAX / 64;
        if keys.len() > KEYS_MAX || is_too_long {
            *self = Self::Group;
        }
    }

    /// Adds the locks of `other`.
    pub fn extend(&mut self, other: &Self) {
        match other {
            Self::Keys(keys) => keys.iter().for_each(|key| self.insert(key)),
            Self::Group => *self = Self::Group,
        }
    }

    /// Returns whether both sets lock some key.
    pub fn overlaps(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Keys(ours), Self::Keys(theirs)) => !ours.is_disjoint(theirs),
            _ => !self.is_empty() && !other.is_empty(),
        }
    }

    /// Returns the locks of `self` that `held` lacks.
    #[must_use]
    pub fn without(&self, held: &Self) -> Self {
        match (self, held) {
            (_, Self::Group) => Self::default(),
            (Self::Group, _) => Self::Group,
            (Self::Keys(wanted), Self::Keys(held)) => Self::Keys(wanted - held),
        }
    }
}

impl Field for LockSet {
    fn put(&self, out: &mut Vec<u8>) {
        match self {
            Self::Keys(keys) => Some(keys.iter().cloned().collect::<Vec<_>>()).put(out),
            Self::Group => None::<Vec<Bytes>>.put(out),
        }
    }

    fn take(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let keys: Option<Vec<Bytes>> = Field::take(reader)?;
        Ok(keys.map_or(Self::Group, |keys| Self::Keys(keys.into_iter().collect())))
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
            _ => KEYS_MAX,
        };
        self.0.values().map(weight).sum()
    }

    /// Returns the involved groups other than `own`.
    pub fn others(&self, own: GroupId) -> impl Iterator<Item = GroupId> {
        self.0.keys().copied().filter(move |group| *group != own)
    }
}
