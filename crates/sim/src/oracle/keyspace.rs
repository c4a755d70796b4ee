//! The keys of an episode.

use bytes::Bytes;
use kontiki_types::Slot;

use crate::random::Random;

/// The number of keys. The first half are collections, and the rest are strings.
pub(super) const KEYS: usize = 6;

/// The databases that commands use. Clients select 0, and reach 1 with `MOVE`, `COPY` or `SWAPDB`.
pub(super) const DATABASES: u8 = 2;

/// The members and fields of collections. Each also names a string key, for `SORT BY`.
pub(super) const MEMBERS: [&str; 3] = ["a", "b", "c"];

/// A set of an episode's keys, with one bit per key.
pub(super) type KeySet = u8;

/// The set of all keys.
pub(super) const ALL_KEYS: KeySet = (1 << KEYS) - 1;

/// The names of an episode's keys, which determine their groups.
#[derive(Clone, Debug)]
pub(super) struct Keyspace {
    prefix: String,
    names: [String; KEYS],
}

impl Keyspace {
    /// Draws the names. Most episodes scatter their keys, and the others use one hash tag.
    pub(super) fn new(random: &mut Random) -> Self {
        let id = random.below(1000);
        let prefix = if random.chance(150) { format!("{{{id}}}") } else { format!("{id}:") };
        let names = std::array::from_fn(|key| match key.checked_sub(KEYS / 2) {
            None => format!("{prefix}c{key}"),
            Some(member) => format!("{prefix}s:{}", MEMBERS[member]),
        });
        Self { prefix, names }
    }

    pub(super) fn names(&self) -> &[String] {
        &self.names
    }

    pub(super) fn collections(&self) -> &[String] {
        &self.names[..KEYS / 2]
    }

    pub(super) fn strings(&self) -> &[String] {
        &self.names[KEYS / 2..]
    }

    /// Returns the `SORT` pattern that maps a member to its string key.
    pub(super) fn pattern(&self) -> String {
        format!("{}s:*", self.prefix)
    }

    /// Returns the keys that occur among `args`.
    pub(super) fn named_in(&self, args: &[Bytes]) -> KeySet {
        self.select(|name| args.iter().any(|arg| arg == name.as_bytes()))
    }

    /// Returns the keys that share a slot with one of `keys`.
    pub(super) fn slot_mates(&self, keys: KeySet) -> KeySet {
        let slots: Vec<_> = self.iter(keys).map(|name| Slot::of(name.as_bytes())).collect();
        self.select(|name| slots.contains(&Slot::of(name.as_bytes())))
    }

    /// Iterates over the names of `keys`.
    pub(super) fn iter(&self, keys: KeySet) -> impl Iterator<Item = &String> {
        let selected = self.names.iter().enumerate().filter(move |(key, _)| keys & 1 << key != 0);
        selected.map(|(_, name)| name)
    }

    fn select(&self, is_selected: impl Fn(&str) -> bool) -> KeySet {
        let selected = self.names.iter().enumerate().filter(|(_, name)| is_selected(name));
        selected.fold(0, |keys, (key, _)| keys | 1 << key)
    }
}
