//! The encoding of the steps, locks and commit records of cluster version 2's two-phase commit.
//!
//! One group is the coordinator, and its log records the commit decision. The other groups are
//! participants, which lock their keys against all other reads and writes. The coordinator receives
//! their values, executes the write, and keeps a commit record with the participants' writes until
//! they have applied them.
//!
//! No gateway starts such a transaction, but old logs contain them, and the current protocol
//! stores its recovery steps and snapshot barriers in this encoding.

use std::collections::BTreeSet;

use bytes::Bytes;
use kontiki_types::codec::{fields, tagged};
use kontiki_types::{ClientId, LogTime, Seq, Slot};
use kontiki_values::{BadBytes, Reply};

use crate::command::Write;
use crate::command::txn::encoding::{decode_reply, encode_reply};
use crate::command::txn::swap_db::Databases;
use crate::{TransferredValue, TxnId};

/// The request id of a client that may retry its write at another node. Whichever group coordinates
/// the write, its completion record is stored in the slot of its first key.
#[derive(Clone, Debug, PartialEq)]
pub struct RequestId {
    /// The client.
    pub client: ClientId,
    /// The write's sequence number.
    pub seq: Seq,
    /// The client's low-water mark: it has the replies to all writes below this number.
    pub low: Seq,
    /// The log time after which the write must not be executed.
    pub deadline: LogTime,
    /// The slot that stores the completion record.
    pub slot: Slot,
    /// The digest of the encoded write.
    pub digest: u64,
}

fields!(RequestId { client, seq, low, deadline, slot, digest });

/// A transaction's write to a locked key: `None` if unchanged, `Some(None)` if deleted, or the new
/// value.
pub type Change = Option<Option<TransferredValue>>;

/// A commit request, which the coordinator executes.
#[derive(Clone, Debug, PartialEq)]
pub struct Decision {
    /// The transaction id. The enclosing write request has the same client and sequence number.
    pub id: TxnId,
    /// The coordinator slot, which stores the commit request's completion record.
    pub coordinator_slot: Slot,
    /// The keys that the coordinator owns.
    pub own: Vec<Bytes>,
    /// The participants' locked keys, with their values.
    pub held: Vec<(Bytes, Option<TransferredValue>)>,
    /// The write to execute.
    pub write: Box<Write>,
    /// The client's request id, if the client may retry the write.
    pub request_id: Option<RequestId>,
}

fields!(Decision { id, coordinator_slot, own, held, write, request_id });

/// A two-phase commit step in one group's log.
#[derive(Clone, Debug, PartialEq)]
pub enum TxnStep {
    /// Prepare: the participant locks `keys`, and replies with their [`crate::Values`]. If a watched key
    /// has changed, the step has no effect and replies [`Reply::NilArray`].
    Hold {
        /// The transaction id.
        id: TxnId,
        /// The coordinator slot.
        coordinator_slot: Slot,
        /// The log time after which the transaction can no longer commit.
        deadline: LogTime,
        /// The keys to lock.
        keys: Vec<Bytes>,
        /// The subset of `keys` whose values the transaction never reads. The reply contains only
        /// their existence and expiry.
        unread: Vec<Bytes>,
        /// The watched subset of `keys`, with the expected versions.
        watched: Vec<(Bytes, u64)>,
        /// Whether the write can only delete.
        frees: bool,
        /// The client's request id, if the client may retry the write and this group stores its
        /// completion record. If the write was already executed, nothing is locked, and the reply
        /// is an array of the recorded reply.
        request_id: Option<RequestId>,
    },
    /// Commit: the coordinator executes the write.
    Decide(Decision),
    /// A commit that contains scripts, for which its leader logged a [`TxnStep::Decide`] instead.
    Speculate(Decision),
    /// Unlock: the participant applies the transaction's writes and releases its locks.
    Release {
        /// The transaction id.
        id: TxnId,
        /// The locked keys, with their changes.
        keys: Vec<(Bytes, Change)>,
        /// The client's request id and reply, if this group stores the completion record.
        record: Option<(RequestId, Reply)>,
    },
    /// Resolve: asks the coordinator whether a request was executed, and aborts it if not.
    ///
    /// An aborted request is fenced forever, and the reply is [`crate::WITHDRAWN`]. Otherwise the reply
    /// is an array of a flag (1 if participants have yet to learn a commit decision, else 0) and
    /// the request's reply, if it is still recorded.
    Withdraw {
        /// The transaction id.
        id: TxnId,
        /// The coordinator slot, which would store the request's completion record.
        coordinator_slot: Slot,
        /// See [`TxnStep::Hold`].
        deadline: LogTime,
    },
    /// Cleanup: deletes the commit record, once all participants have unlocked their keys.
    Forget {
        /// The transaction id.
        id: TxnId,
        /// The coordinator slot.
        coordinator_slot: Slot,
    },
}

tagged!(TxnStep, "two-phase commit step", {
    1 => Hold { id, coordinator_slot, deadline, keys, unread, watched, frees, request_id }
    2 => Decide { 0: decision }
    3 => Release { id, keys, record }
    4 => Withdraw { id, coordinator_slot, deadline }
    5 => Forget { id, coordinator_slot }
    6 => Speculate { 0: decision }
});

impl From<TxnStep> for Write {
    fn from(step: TxnStep) -> Self {
        Self::TxnV2 { step: Box::new(step) }
    }
}

impl TxnStep {
    /// Returns the transaction id.
    pub fn id(&self) -> TxnId {
        match self {
            Self::Decide(decision) | Self::Speculate(decision) => decision.id,
            Self::Hold { id, .. }
            | Self::Release { id, .. }
            | Self::Withdraw { id, .. }
            | Self::Forget { id, .. } => *id,
        }
    }

    /// Calls `visit` with each key that the group must own.
    pub(crate) fn each_key<'a>(&'a self, visit: &mut dyn FnMut(&'a Bytes)) {
        match self {
            Self::Hold { keys, .. } => keys.iter().for_each(visit),
            Self::Decide(decision) | Self::Speculate(decision) => {
                decision.own.iter().for_each(visit);
            }
            Self::Release { keys, .. } => keys.iter().for_each(|(key, _)| visit(key)),
            Self::Withdraw { .. } | Self::Forget { .. } => {}
        }
    }

    /// Returns the slot of the step's completion record, if that is not the first key's slot.
    pub(crate) fn coordinator_slot(&self) -> Option<Slot> {
        match self {
            Self::Decide(decision) | Self::Speculate(decision) => Some(decision.coordinator_slot),
            Self::Withdraw { coordinator_slot, .. } | Self::Forget { coordinator_slot, .. } => {
                Some(*coordinator_slot)
            }
            _ => None,
        }
    }

    /// See [`Write::only_frees`].
    pub(crate) fn only_frees(&self, now: LogTime) -> bool {
        match self {
            Self::Withdraw { .. } | Self::Forget { .. } | Self::Release { .. } => true,
            Self::Hold { frees, .. } => *frees,
            Self::Decide(decision) => decision.write.only_frees(now),
            Self::Speculate(_) => false,
        }
    }

    /// See [`Write::needs_memory`]. The limit is store-wide, so the coordinator can check the whole
    /// write. Scripts are checked as they run.
    pub(crate) fn needs_memory(&self) -> bool {
        matches!(self, Self::Decide(decision) if decision.write.needs_memory())
    }

    /// See [`Write::effort`].
    pub(crate) fn effort(&self, weight: &mut dyn FnMut(&Bytes) -> usize) -> usize {
        match self {
            Self::Decide(decision) => decision.write.effort(weight),
            // The reply to a prepare contains entire values.
            Self::Hold { keys, unread, .. } => {
                let unread: BTreeSet<_> = unread.iter().collect();
                let read = keys.iter().filter(|key| !unread.contains(key));
                read.map(weight).fold(0, usize::saturating_add)
            }
            _ => 0,
        }
    }

    pub(crate) fn is_unlock(&self) -> bool {
        matches!(self, Self::Release { .. })
    }

    /// Returns whether this is a commit step, in which the coordinator executes the write.
    pub fn is_decision(&self) -> bool {
        matches!(self, Self::Decide(_) | Self::Speculate(_))
    }

    /// Returns whether the step must wait for keys that another transaction has locked.
    pub fn waits(&self) -> bool {
        self.is_decision() || matches!(self, Self::Hold { .. })
    }
}

/// A group's unresolved transactions, which its leader must recover.
#[derive(Debug, Default, PartialEq)]
pub struct Unresolved {
    /// The commit records that participants have yet to acknowledge.
    pub decided: Vec<(TxnId, Decided)>,
    /// The locks held in this group.
    pub held: Vec<(TxnId, LockRecord)>,
}

fields!(Unresolved { decided, held });

impl Unresolved {
    /// Encodes `self` as a reply.
    pub fn reply(&self) -> Reply {
        encode_reply(self)
    }

    /// Decodes [`Unresolved::reply`].
    ///
    /// # Errors
    /// [`BadBytes`] for any other reply.
    pub fn read(reply: &Reply) -> Result<Self, BadBytes> {
        decode_reply(reply)
    }
}

/// The locks that a transaction holds in a participant.
#[derive(Clone, Debug, PartialEq)]
pub struct LockRecord {
    /// The coordinator slot.
    pub coordinator_slot: Slot,
    /// The log time after which the transaction can no longer commit.
    pub deadline: LogTime,
    /// The log time at which the locks were acquired.
    pub since: LogTime,
    /// The locked keys.
    pub keys: Vec<Bytes>,
}

fields!(LockRecord { coordinator_slot, deadline, since, keys });

/// The commit record of a transaction that this group coordinated.
#[derive(Clone, Debug, PartialEq)]
pub struct Decided {
    /// The coordinator slot.
    pub coordinator_slot: Slot,
    /// The writes to the participants' keys.
    pub keys: Vec<(Bytes, Change)>,
    /// The completion record that a participant must store, if any.
    pub record: Option<(RequestId, Reply)>,
}

fields!(Decided { coordinator_slot, keys, record });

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
