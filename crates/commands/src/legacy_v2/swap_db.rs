//! SWAPDB across groups.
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
use kontiki_values::{BadBytes, Kind, Reply};

use super::{Decision, TxnStep};
use crate::TransferredValue;
use crate::command::framework::error;
use crate::command::generic::keyspace::SwapDb;
use crate::command::txn::encoding::{decode_field, encode_field};
use crate::command::txn::swap_db::{Databases, SwapShare};

/// The prefix of the group-wide lock keys. A number follows, which is the hash tag and determines
/// the slot.
pub const GROUP_LOCK_PREFIX: &[u8] = b"\xffdb\xfe\xfd\x10still{";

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

impl SwapShare {
    /// Encodes the share as the value of the lock key.
    pub fn to_value(&self) -> TransferredValue {
        TransferredValue { kind: Kind::String, form: encode_field(self), expires: None, version: 0 }
    }

    /// Decodes a share from the value that carries it.
    pub fn from_value(value: &TransferredValue) -> Result<Self, BadBytes> {
        decode_field(&value.form)
    }
}

/// Returns whether a SWAPDB failed only because slots were migrating, and can be retried.
pub fn is_missing_slots_error(reply: &Reply) -> bool {
    matches!(reply, Reply::Error(text) if *text == error::SLOTS_MISSING)
}

impl SwapDb {
    /// Returns the reserved key with this number, which serves as a group-wide lock
    /// ([`group_lock_key`]).
    pub fn key(&self, number: u32) -> Bytes {
        group_lock_key(number, [self.one, self.other])
    }
}
