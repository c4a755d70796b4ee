//! The cluster record: the ACL users and the cluster-wide settings (rule "cluster record").
//!
//! Both are system keys in one slot. Whenever they change, that slot's group derives a new record.
//! Every node caches the newest one, and every group logs a copy before the change is acknowledged.

use bytes::Bytes;
use kontiki_types::{CollectBTree, LogTime, Slot};
use kontiki_values::Reply;

use super::settings::ChangeSettings;
pub use crate::cluster_record::ClusterRecord;
use crate::cluster_record::stored_rules;
use crate::command::framework::declare::{
    CommandEncoding, Declared, ReadCommand, WriteCommand, command,
};
use crate::command::framework::system_keys::{SETTINGS_KEY, USERS_KEY};
use crate::command::framework::typed;
use crate::command::slot_ranges::{self, SlotRanges};
use crate::{Access, AccessMut};

pub(crate) const ENCODINGS: [CommandEncoding; 3] =
    [ChangeSettings::ENCODING, CopyRecord::ENCODING, AwaitRecord::ENCODING];

/// The slot of the keys from which the record is derived.
pub const RECORD_SLOT: Slot = Slot::new(14124).expect("a slot");

impl ClusterRecord {
    /// Returns the next record, from the keys' current values in the group that owns them.
    #[must_use]
    pub fn successor(&self, state: &dyn Access, version: u64) -> Self {
        let value = |key| match typed::get_string(state, key) {
            Ok(stored) => stored.map(|record| record.value).unwrap_or_default(),
            Err(_) => Bytes::new(),
        };
        let users = value(&USERS_KEY);
        let [before, after] = [&self.users, &users].map(|it| stored_rules(it).unwrap_or_default());
        let creation = |name: Bytes| {
            let is_new = self.version > 0 && !before.contains_key(&name);
            let at = if is_new { version } else { *self.created_at.get(&name)? };
            Some((Bytes::copy_from_slice(&name), at))
        };
        let created_at = after.into_keys().filter_map(creation).collect_btree();
        Self { version, users, settings: value(&SETTINGS_KEY), created_at }
    }
}

command! {
    /// Gives a group its copy of the record. Replies with those of `slots` that it does not serve.
    write 183: CopyRecord [] { record: ClusterRecord, slots: SlotRanges }
}

impl WriteCommand for CopyRecord {
    fn execute(&self, state: &mut dyn AccessMut) -> Result<Reply, Reply> {
        state.adopt_record(&self.record);
        Ok(slot_ranges::unserved(state, &self.slots))
    }

    /// Returns `true`, since a full disk in one group must not prevent a revocation.
    fn only_frees(&self, _: LogTime) -> bool {
        true
    }
}

command! {
    /// Asks the gateway to reply once all groups and all reachable nodes have its record. No group
    /// executes it.
    read 182: AwaitRecord [] {}
}

impl ReadCommand for AwaitRecord {
    fn execute(&self, _: &dyn Access) -> Result<Reply, Reply> {
        Ok(Reply::Ok)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_keys_are_in_the_slot() {
        assert_eq!([Slot::of(&USERS_KEY), Slot::of(&SETTINGS_KEY)], [RECORD_SLOT; 2]);
    }
}
