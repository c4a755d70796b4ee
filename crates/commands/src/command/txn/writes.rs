//! The per-group effects of commands that span groups. Clients cannot send them.

use bytes::Bytes;
use kontiki_values::Reply;

use super::swap_db::SwapShare;
use super::values::TransferredValue;
use crate::command::framework::declare::{WriteCommand, command};
use crate::command::framework::error;
use crate::command::slot_ranges::SlotRanges;
use crate::{AccessMut, EventClass};

/// The keyspace notifications that commands on several keys emit.
const EVENTS: &[(EventClass, &str)] = &[
    (EventClass::Generic, "del"),
    (EventClass::Generic, "copy_to"),
    (EventClass::Generic, "expire"),
    (EventClass::Expired, "expired"),
    (EventClass::Generic, "rename_from"),
    (EventClass::Generic, "rename_to"),
    (EventClass::String, "set"),
    (EventClass::String, "pfadd"),
    (EventClass::List, "sortstore"),
    (EventClass::Set, "sdiffstore"),
    (EventClass::Set, "sinterstore"),
    (EventClass::Set, "sunionstore"),
    (EventClass::SortedSet, "georadiusstore"),
    (EventClass::SortedSet, "geosearchstore"),
    (EventClass::SortedSet, "zdiffstore"),
    (EventClass::SortedSet, "zinterstore"),
    (EventClass::SortedSet, "zrangestore"),
    (EventClass::SortedSet, "zunionstore"),
];

command! {
    /// Replaces or deletes the whole value of a key.
    write 232: Assign [key] {
        key: Bytes,
        /// The new value, or `None` to delete the key.
        value: Option<TransferredValue>,
        /// The names of the keyspace notifications to emit.
        events: Vec<Bytes>,
    }
}

impl WriteCommand for Assign {
    fn execute(&self, state: &mut dyn AccessMut) -> Result<Reply, Reply> {
        match &self.value {
            Some(new) => {
                let value = new.value().map_err(|_| error::fixed("ERR malformed value"))?;
                state.put_value(&self.key, value, new.expires);
            }
            None => drop(state.remove(&self.key)),
        }
        for name in &self.events {
            if let Some((class, name)) = EVENTS.iter().find(|(_, known)| known.as_bytes() == name) {
                state.notify(*class, name, &self.key);
            }
        }
        Ok(Reply::Ok)
    }

    fn only_frees(&self, _: kontiki_types::LogTime) -> bool {
        self.value.is_none()
    }
}

command! {
    /// Gives a key the version that a native transaction has reported for its last write.
    write 234: AssignVersion [key] { key: Bytes, version: u64 }
}

impl WriteCommand for AssignVersion {
    fn execute(&self, state: &mut dyn AccessMut) -> Result<Reply, Reply> {
        state.set_version(&self.key, self.version);
        Ok(Reply::Ok)
    }
}

command! {
    /// A group's part of SWAPDB. It names the slots, so that a slot which has migrated in from a
    /// group that has already swapped is not swapped back.
    write 233 long: SwapSlots [] { one: u8, other: u8, slots: SlotRanges }
}

impl WriteCommand for SwapSlots {
    fn execute(&self, state: &mut dyn AccessMut) -> Result<Reply, Reply> {
        SwapShare::of_slots(self.slots.clone()).swap(state, [self.one, self.other]);
        Ok(Reply::Ok)
    }
}
