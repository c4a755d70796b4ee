//! SWAPDB across groups in cluster version 2.
//!
//! All groups swap two databases in one cross-group transaction ([`TxnStep`]). The
//! transaction locks a reserved key in each group, whose name encodes the two databases
//! ([`group_lock_key`]). This is a group-wide lock, which blocks all other reads and writes in the
//! group.
//!
//! Each group answers the prepare with the slots that it currently serves ([`SwapShare`]). The
//! coordinator checks that no slot is missing, and sends each group the list of slots to swap. A
//! slot is thus swapped exactly once, even if it migrates to a group that has not applied the
//! decision yet.

use bytes::Bytes;
use kontiki_types::{ClusterVersion, SLOTS, Slot, is_reserved, key_in, split_key};
use kontiki_values::codec::fields;
use kontiki_values::{BadBytes, Kind, Reply};

use super::steps::{Decision, TransferredValue, TxnStep, decode_field, encode_field};
use crate::budget::{ELEMENT_STEPS, logical_bytes};
use crate::command::framework::error;
use crate::command::slot_ranges::{SlotRanges, for_each_key, split_served, to_ranges};
use crate::{Access, AccessMut, Record};

/// The prefix of the group-wide lock keys. A number follows, which is the hash tag and determines
/// the slot.
pub const GROUP_LOCK_PREFIX: &[u8] = b"\xffdb\xfe\xfd\x10still{";

/// The maximum number of keys that SWAPDB accepts. It rewrites each of them while other commands
/// wait.
const KEYS_MAX: u64 = 1 << 17;

/// The pair of databases to swap.
pub(crate) type Databases = [u8; 2];

/// Returns the group-wide lock key with this number, for swapping two databases.
pub fn group_lock_key(number: u32, [first_db, second_db]: Databases) -> Bytes {
    [GROUP_LOCK_PREFIX, number.to_string().as_bytes(), b"}", &[first_db, second_db]].concat().into()
}

/// Returns the databases encoded in a group-wide lock key, or `None` for any other key.
pub fn swapped_databases(key: &[u8]) -> Option<Databases> {
    key.strip_prefix(GROUP_LOCK_PREFIX)?.last_chunk().copied()
}

impl TxnStep {
    /// Returns whether the step needs the group-wide lock of SWAPDB ([`group_lock_key`]).
    pub fn needs_group_lock(&self) -> bool {
        let keys = match self {
            Self::Hold { keys, .. } | Self::Decide(Decision { own: keys, .. }) => keys,
            _ => return false,
        };
        keys.first().is_some_and(|key| swapped_databases(key).is_some())
    }
}

/// One group's share of a swap: its served slots and key count, taken under the group-wide lock.
#[derive(Debug)]
pub struct SwapShare {
    slots: SlotRanges,
    keys: u64,
}

fields!(SwapShare { slots, keys });

impl SwapShare {
    /// Returns the share of the slots that are currently served.
    pub fn of(state: &dyn Access, databases: Databases) -> Self {
        let all = (Slot::default(), Slot::LAST);
        // Swapping a database with itself is a no-op regardless of its size.
        let databases = databases.into_iter().filter(|_| databases[0] != databases[1]);
        if state.first_unserved(all.0, all.1).is_none() {
            let count = |database| with_database(state, database, |state| state.len());
            return Self { slots: vec![all], keys: databases.map(count).sum() };
        }
        let (served, _) = split_served(state, &[all]);
        let count = |database| with_database(state, database, |state| state.count_in(&served));
        Self { slots: to_ranges(&served), keys: databases.map(count).sum() }
    }

    /// Returns a share that can only [swap](SwapShare::swap) these slots.
    pub(crate) fn of_slots(slots: SlotRanges) -> Self {
        Self { slots, keys: 0 }
    }

    /// Encodes the share as the value of the lock key.
    pub fn to_value(&self) -> TransferredValue {
        TransferredValue { kind: Kind::String, form: encode_field(self), expires: None, version: 0 }
    }

    /// Decodes a share from the value that carries it.
    pub fn from_value(value: &TransferredValue) -> Result<Self, BadBytes> {
        decode_field(&value.form)
    }

    /// Charges the memory that [`SwapShare::swap`] needs: it holds every value of both databases.
    pub fn charge(&self, state: &dyn Access, databases: Databases) -> Result<(), Reply> {
        if databases[0] == databases[1] || self.keys > KEYS_MAX || !state.meter().is_charged() {
            return Ok(());
        }
        let mut charged = Ok(());
        for database in databases {
            for &(first, last) in &self.slots {
                with_database(state, database, |state| {
                    for_each_key(state, first, last, &mut |key| {
                        let value =
                            state.get(&key).map_or(0, |record| logical_bytes(&record.value));
                        charged = state.meter().hold(key.len() as u64 + value);
                        charged.is_ok()
                    });
                });
                charged.clone()?;
            }
        }
        state.meter().work(self.keys.saturating_mul(ELEMENT_STEPS))
    }

    /// Swaps the keys in the share's slots between the two databases.
    pub fn swap(&self, state: &mut dyn AccessMut, [first_db, second_db]: Databases) {
        if first_db == second_db {
            return;
        }
        // Earlier versions stored reserved names in other databases. In database 0 they would alias
        // system keys.
        let is_reserved_name =
            |key: &Bytes| state.level() >= ClusterVersion::THIRD && is_reserved(split_key(key).1);
        let keys_of = |database| {
            with_database(state, database, |state| {
                let mut keys = Vec::new();
                for &(first, last) in &self.slots {
                    for_each_key(state, first, last, &mut |key| {
                        keys.extend(Some(key).filter(|key| !is_reserved_name(key)));
                        true
                    });
                }
                keys
            })
        };
        let all = [(keys_of(first_db), second_db), (keys_of(second_db), first_db)];
        let (mut moved, event_count): (Vec<(Bytes, Record)>, _) = (Vec::new(), state.told());
        // Delete all keys before reinserting any, since a name may exist in both databases.
        for (keys, to) in all {
            for key in keys {
                let record = state.get(&key);
                state.delete(&key);
                moved.extend(record.map(|record| (key_in(to, split_key(&key).1).into(), record)));
            }
        }
        for (key, record) in moved {
            state.put_value(&key, record.value, record.expires);
        }
        // SWAPDB emits no keyspace notifications.
        state.take_back(event_count);
    }
}

/// Returns the error reply if the shares do not cover all slots, or contain too many keys. A group
/// that swaps on its own must serve every slot.
pub fn validation_error<'a>(shares: impl IntoIterator<Item = &'a SwapShare>) -> Option<Reply> {
    let (mut slots, mut keys) = (0, 0u64);
    for share in shares {
        let range_len =
            |(first, last): &(Slot, Slot)| u32::from(last.get()) + 1 - u32::from(first.get());
        slots += share.slots.iter().map(range_len).sum::<u32>();
        keys = keys.saturating_add(share.keys);
    }
    if slots < u32::from(SLOTS) {
        return Some(error::fixed(error::SLOTS_MISSING));
    }
    (keys > KEYS_MAX).then(|| error::fixed(error::TOO_MANY_SWAPPED))
}

/// Returns whether a SWAPDB failed only because slots were migrating, and can be retried.
pub fn is_missing_slots_error(reply: &Reply) -> bool {
    matches!(reply, Reply::Error(text) if *text == error::SLOTS_MISSING)
}

fn with_database<T>(state: &dyn Access, database: u8, read: impl FnOnce(&dyn Access) -> T) -> T {
    let previous = state.choose(Some(database));
    let result = read(state);
    state.choose(previous);
    result
}
