//! `SWAPDB` within one group.

use bytes::Bytes;
use kontiki_types::codec::fields;
use kontiki_types::{SLOTS, Slot, is_reserved, key_in, split_key};
use kontiki_values::Reply;

use crate::budget::{ELEMENT_STEPS, logical_bytes};
use crate::command::framework::error;
use crate::command::slot_ranges::{SlotRanges, for_each_key, split_served, to_ranges};
use crate::{Access, AccessMut, Record};

/// The maximum number of keys that SWAPDB accepts. It rewrites each of them while other commands
/// wait.
const KEYS_MAX: u64 = 1 << 17;

/// The pair of databases to swap.
pub(crate) type Databases = [u8; 2];

/// One group's share of a swap: its served slots and key count.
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
            |key: &Bytes| state.rules().reserved_names_skipped() && is_reserved(split_key(key).1);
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
        let (mut moved, event_count): (Vec<(Bytes, Record)>, _) =
            (Vec::new(), state.notification_count());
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
        state.truncate_notifications(event_count);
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

fn with_database<T>(state: &dyn Access, database: u8, read: impl FnOnce(&dyn Access) -> T) -> T {
    let previous = state.choose(Some(database));
    let result = read(state);
    state.choose(previous);
    result
}
