//! The unfinished transactions of cluster version 2, for offline recovery.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kontiki_commands::TxnId;
use kontiki_commands::command::Write;
use kontiki_commands::command::txn::encoding::decode_field;
use kontiki_commands::command::txn::legacy_v2::{Decided, LockRecord, TxnStep, Unresolved};
use kontiki_types::{CollectBTree, GroupId, Slot};
use kontiki_values::BadBytes;

/// The locks and commit records of all groups.
#[derive(Default)]
pub(super) struct Unfinished {
    locks: BTreeMap<GroupId, Vec<(TxnId, LockRecord)>>,
    decisions: BTreeMap<TxnId, Decided>,
}

impl Unfinished {
    /// Adds a group's reply to `Read::Unresolved`.
    pub(super) fn add(&mut self, group: GroupId, reply: &Bytes) -> Result<(), BadBytes> {
        let Unresolved { decided, mut held } = decode_field(reply)?;
        held.retain(|(id, held)| held.as_barrier(*id).is_none());
        self.locks.insert(group, held);
        self.decisions.extend(decided);
        Ok(())
    }

    /// Returns each transaction that is prepared in a group, with its home slot, its locked keys,
    /// and the write that completes it if it has committed.
    pub(super) fn prepared_in(
        &self,
        group: GroupId,
    ) -> impl Iterator<Item = (TxnId, Slot, &[Bytes], Option<Write>)> {
        self.locks[&group].iter().map(|(id, held)| {
            let release = self.decisions.get(id).map(|decided| {
                let locked: BTreeSet<&Bytes> = held.keys.iter().collect_btree();
                let keys = decided.keys.iter().filter(|(key, _)| locked.contains(key));
                TxnStep::Release { id: *id, keys: keys.cloned().collect(), record: None }.into()
            });
            (*id, held.coordinator_slot, &held.keys[..], release)
        })
    }

    /// Returns each committed transaction, with the participants' keys that it writes.
    pub(super) fn committed(&self) -> impl Iterator<Item = (TxnId, impl Iterator<Item = &Bytes>)> {
        self.decisions.iter().map(|(id, decided)| {
            (*id, decided.keys.iter().filter(|(_, change)| change.is_some()).map(|(key, _)| key))
        })
    }
}

/// Returns the transaction that a logged write resolves, if any.
pub(super) fn resolved_by(write: &Write) -> Option<TxnId> {
    let Write::TxnV2 { step } = write else { return None };
    write.unlocks_keys().then(|| step.id())
}
