//! The versions that a cross-group native transaction reports for the keys that it writes.
//!
//! A key normally gets its version from its slot's counter when the write is applied. Participants
//! apply after the reply is stored, and writes to other keys advance the counter meanwhile. So the
//! coordinator assigns the version, and logs it as an effect (rule "key versions").
//!
//! Invariants
//! - An assigned version exceeds the key's *floor*, which is in the read set. The floor is at least
//!   every earlier version of the key, and every flush marker that could hide the key.
//! - It does not exceed the slot's counter: the floor does not, and a write precedes each increment.

use std::collections::BTreeMap;

use bytes::Bytes;
use kontiki_types::{SYSTEM_DATABASE, Slot, key_in};
use kontiki_values::Reply;

use super::Speculation;
use crate::command::settings::COUNTER_MAX;
use crate::command::txn::writes::AssignVersion;
use crate::command::{Parsed, Read, Write};

/// The last version that a transaction has assigned to each key, and the overlay's count then.
pub(super) type AssignedVersions = BTreeMap<Bytes, (u64, u64)>;

/// Returns the key whose version a read of a native transaction reports.
fn reported_key(read: &Read) -> Option<&Bytes> {
    match read {
        Read::GetWithVersion { key } => Some(key),
        Read::Versions { keys } if keys.len() == 1 => keys.first(),
        _ => None,
    }
}

/// Returns a key of the same slot that is never written or watched. Its version is therefore the
/// counter at the slot's last deletion or flush, while a watch marker may hide that from `key`.
fn deletion_probe(key: &[u8]) -> Bytes {
    key_in(SYSTEM_DATABASE, &Slot::of(key).shortest_key()).into()
}

/// Returns the keys that `write` may read for its floors, besides its own.
pub(super) fn deletion_probes(write: &Write) -> impl Iterator<Item = Bytes> {
    let commands =
        if let Write::Transaction { commands, .. } = write { &commands[..] } else { &[] };
    commands.iter().filter_map(|command| match command {
        Parsed::Read(read) => reported_key(read).map(|key| deletion_probe(key)),
        Parsed::Write(_) => None,
    })
}

impl Speculation<'_> {
    /// Executes a read of a transaction, and assigns the version if it reports one of a written key.
    pub(super) fn read_in_transaction(
        &mut self,
        read: &Read,
        assigned: &mut AssignedVersions,
    ) -> Reply {
        let mut reply = self.execute_read(read);
        if let Some(key) = reported_key(read)
            && self.source.rules.assigned_versions()
            && self.changes.has_changed(key)
            && self.current_record(key).is_some()
            && let Reply::Array(parts) = &mut reply
            && let Some(Reply::Integer(version)) = parts.last_mut()
        {
            *version = self.assign_version(key, assigned).cast_signed();
        }
        reply
    }

    fn assign_version(&mut self, key: &Bytes, assigned: &mut AssignedVersions) -> u64 {
        let version = match assigned.get(key) {
            Some(&(version, count)) if !self.changes.has_changed_since(key, count) => {
                return version;
            }
            Some(&(version, _)) => version + 1,
            None => self.version_floor(key) + 1,
        };
        assigned.insert(key.clone(), (version, self.changes.count()));
        self.push_effect(self.group_of(key), AssignVersion { key: key.clone(), version }.into());
        version
    }

    fn version_floor(&self, key: &[u8]) -> u64 {
        // The higher bits are flags, and count a hash's expired fields.
        let counter = |key: &[u8]| self.base_version(key) % COUNTER_MAX;
        match self.base_record(key) {
            Some(record) => record.version % COUNTER_MAX,
            // An expired key keeps its version until its row is deleted.
            None => counter(key).max(counter(&deletion_probe(key))),
        }
    }
}
