//! Readahead of the undeclared keys that a write will probably read: those of its running command,
//! those that `SCAN` and `KEYS` have returned to it, and those that its previous attempt has read.
//!
//! Fetching them one by one would take a round trip each, perhaps under a group-wide lock. Nothing
//! is fetched until the write reads the first of them, and no key is read ahead twice.

use std::collections::BTreeMap;

use bytes::Bytes;
use kontiki_types::{GroupId, LogTime, Slot, key_in};
use kontiki_values::Reply;

use super::Groups;
use crate::command::Read;
use crate::command::generic::keyspace::{Keys, Scan, ScanKind};
use crate::command::txn::encoding::{decode_field, encode_field};
use crate::command::txn::fetch::{Detached, Fetch, Fetched, KeyState};
use crate::command::txn::shipment::Withholding;

/// The first byte of a list of expected keys among a batch's writes. No proposal starts with it.
const MARKER: u8 = u8::MAX;

/// The most bytes of the expected keys, and of the fetched states.
const BYTES_MAX: usize = 16 << 20;

/// The memory of a key or state, besides its bytes.
const ITEM_BYTES: usize = 128;

/// The most keys and groups in one round of fetches.
const ROUND_KEYS: usize = 2048;
const ROUND_GROUPS: usize = 16;

/// Encodes the keys that an earlier attempt has read, as a further input of
/// [`execute_batch`](super::execute_batch). It must follow the writes, and is not executed.
pub fn encode_expected_keys(keys: Vec<Bytes>) -> Bytes {
    [&[MARKER], &encode_field(&keys)[..]].concat().into()
}

#[derive(Default)]
pub(super) struct ExpectedKeys {
    /// The keys of remote groups that are yet to be fetched, in the order in which they were listed.
    queue: BTreeMap<usize, (GroupId, Bytes)>,
    positions: BTreeMap<Bytes, usize>,
    listed: usize,
    key_bytes: usize,
    fetched: BTreeMap<Bytes, (LogTime, KeyState)>,
    fetched_bytes: usize,
}

impl ExpectedKeys {
    /// Adds the keys of [`encode_expected_keys`], if `input` is its result.
    pub(super) fn add_encoded(&mut self, input: &Bytes, groups: &dyn Groups) {
        if input.first() == Some(&MARKER) {
            let keys: Vec<Bytes> = decode_field(&input.slice(1..)).unwrap_or_default();
            keys.into_iter().for_each(|key| self.add(key, groups));
        }
    }

    /// Adds the keys in a reply, if it is that of a `SCAN` or `KEYS`.
    pub(super) fn add_listed(&mut self, read: &Read, reply: &Reply, groups: &dyn Groups) {
        let (database, read) = match read {
            Read::InDatabase { database, read } => (*database, &**read),
            read => (0, read),
        };
        let is_scan = read.data::<Scan>().is_some() || read.data::<ScanKind>().is_some();
        let names = match reply {
            Reply::Array(names) if read.data::<Keys>().is_some() => names,
            Reply::Array(page) if is_scan => match &page[..] {
                [_, Reply::Array(names)] => names,
                _ => return,
            },
            _ => return,
        };
        for name in names {
            if let Reply::Bulk(name) = name {
                self.add(key_in(database, name).into(), groups);
            }
        }
    }

    /// Returns whether further keys are ignored.
    pub(super) fn is_full(&self) -> bool {
        self.key_bytes >= BYTES_MAX
    }

    /// Returns whether a key was fetched without its value.
    pub(super) fn has_withheld(&self, key: &[u8]) -> bool {
        self.fetched.get(key).is_some_and(|(_, it)| matches!(it.value, Some(Detached::Withheld(_))))
    }

    pub(super) fn add(&mut self, key: Bytes, groups: &dyn Groups) {
        let remote = groups.owner(Slot::of(&key)).filter(|group| groups.is_remote(*group));
        if let Some(group) = remote
            && !self.is_full()
            && !self.positions.contains_key(&key)
            && !self.fetched.contains_key(&key)
        {
            (self.listed, self.key_bytes) =
                (self.listed + 1, self.key_bytes + key.len() + ITEM_BYTES);
            self.positions.insert(key.clone(), self.listed);
            self.queue.insert(self.listed, (group, key));
        }
    }

    /// Returns an expected key's state and its group's log time. Fetches the next keys with it.
    pub(super) fn get(
        &mut self,
        key: &[u8],
        groups: &dyn Groups,
        withholding: Option<Withholding>,
    ) -> Option<(LogTime, KeyState)> {
        if let Some(&position) = self.positions.get(key) {
            self.fetch_from(position, groups, withholding);
        }
        self.fetched.get(key).cloned()
    }

    fn fetch_from(
        &mut self,
        position: usize,
        groups: &dyn Groups,
        withholding: Option<Withholding>,
    ) {
        if self.fetched_bytes > BYTES_MAX {
            (self.fetched, self.fetched_bytes) = Default::default();
        }
        let mut wanted: BTreeMap<GroupId, Vec<Bytes>> = BTreeMap::new();
        for (group, key) in self.queue.range(position..).take(ROUND_KEYS).map(|(_, it)| it) {
            if wanted.len() < ROUND_GROUPS || wanted.contains_key(group) {
                wanted.entry(*group).or_default().push(key.clone());
            }
        }
        let request = |(group, keys): (&GroupId, &Vec<Bytes>)| {
            (*group, Fetch::keys(keys.clone(), withholding))
        };
        let requests: Vec<_> = wanted.iter().map(request).collect();
        for (keys, response) in wanted.into_values().zip(groups.fetch_all(&requests)) {
            // A response covers a prefix of its keys.
            let Some(Fetched::Keys(time, states)) = response else { continue };
            for (key, state) in keys.into_iter().zip(states) {
                self.positions.remove(&key).and_then(|position| self.queue.remove(&position));
                self.key_bytes -= key.len() + ITEM_BYTES;
                let Some(state) = state else { continue };
                self.fetched_bytes += key.len() + ITEM_BYTES + state.value_bytes();
                self.fetched.insert(key, (time, state));
            }
        }
    }
}
