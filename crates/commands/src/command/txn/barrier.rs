//! The snapshot barrier: a lock on a reserved key that stops the writes of a group.

use bytes::Bytes;
use kontiki_types::LogTime;
use kontiki_values::Reply;

use super::protocol::{Txn, TxnId};
use crate::AccessMut;
use crate::command::framework::declare::{CommandEncoding, Declared, WriteCommand, command};

pub(crate) const ENCODINGS: [CommandEncoding; 1] = [RenewBarrier::ENCODING];

pub(crate) const BARRIER_PREFIX: &[u8] = b"\xffdb\xfe\xfd\x10rest{";

/// Returns a snapshot barrier key, whose slot is determined by `number`. It never has a value.
pub fn barrier_key(number: u32) -> Bytes {
    [BARRIER_PREFIX, number.to_string().as_bytes(), b"}"].concat().into()
}

/// A barrier that a group holds.
#[derive(Clone, Debug, PartialEq)]
pub struct Barrier {
    /// The owner, a transaction that never commits.
    pub txn: Txn,
    /// The [`barrier_key`].
    pub key: Bytes,
    /// The log time at which the barrier was acquired or last renewed.
    pub since: LogTime,
}

command! {
    /// The encoding of [`Control::RenewBarrier`](super::protocol::Control::RenewBarrier). It names
    /// no key, so that it does not queue behind the transactions that wait for the barrier.
    write 249: RenewBarrier [] { id: TxnId }
}

impl WriteCommand for RenewBarrier {
    /// Fails, since the state machine executes control entries itself.
    fn execute(&self, _: &mut dyn AccessMut) -> Result<Reply, Reply> {
        Err(Reply::Error("ERR a barrier cannot be renewed inside a transaction".into()))
    }

    fn only_frees(&self, _: LogTime) -> bool {
        true
    }
}

/// The reply to [`Read::Unresolved`](crate::command::Read::Unresolved).
#[derive(Debug, Default)]
pub struct BarrierStatus {
    /// The group's barriers.
    pub barriers: Vec<Barrier>,
    /// Whether a transaction of an older cluster version holds locks, which
    /// [`InDoubt`](super::protocol::InDoubt) does not list.
    pub has_older_locks: bool,
}

#[cfg(test)]
mod tests {
    use kontiki_types::{SYSTEM_DATABASE, Slot, key_in};

    use super::*;

    #[test]
    fn barrier_keys_are_system_keys() {
        assert_eq!(barrier_key(7), key_in(SYSTEM_DATABASE, b"rest{7}"));
        assert_ne!(Slot::of(&barrier_key(7)), Slot::of(&barrier_key(8)));
    }
}
