//! The encoding of control entries and barriers. Where cluster version 2 has an equivalent record,
//! it is that record's: stored logs and states have it.

use bytes::Bytes;
use kontiki_values::{BadBytes, Reply};

use super::barrier::{BARRIER_PREFIX, Barrier, BarrierStatus, RenewBarrier};
use super::encoding::{decode_field, encode_field};
use super::protocol::{Control, Txn, TxnId};
use crate::command::Write;
use crate::command::txn::legacy_v2::{LockRecord, TxnStep, Unresolved};

impl From<Control> for Write {
    fn from(control: Control) -> Self {
        Self::from(match control {
            Control::Query(Txn { id, coordinator_slot, deadline }) => {
                TxnStep::Withdraw { id, coordinator_slot, deadline }
            }
            Control::Forget { id, coordinator_slot } => TxnStep::Forget { id, coordinator_slot },
            Control::AcquireBarrier(Txn { id, coordinator_slot, deadline }, key) => {
                let (keys, unread, watched, frees) = (vec![key], Vec::new(), Vec::new(), true);
                TxnStep::Hold {
                    id,
                    coordinator_slot,
                    deadline,
                    keys,
                    unread,
                    watched,
                    frees,
                    request_id: None,
                }
            }
            Control::ReleaseBarrier(id, key) => {
                TxnStep::Release { id, keys: vec![(key, None)], record: None }
            }
            Control::RenewBarrier(id) => return RenewBarrier { id }.into(),
        })
    }
}

impl Control {
    /// Returns the control entry that `write` encodes, if any.
    #[inline]
    pub fn of(write: &Write) -> Option<Self> {
        let Write::TxnV2 { step } = write else {
            return write.data().map(|&RenewBarrier { id }| Self::RenewBarrier(id));
        };
        Some(match **step {
            TxnStep::Withdraw { id, coordinator_slot, deadline } => {
                Self::Query(Txn { id, coordinator_slot, deadline })
            }
            TxnStep::Forget { id, coordinator_slot } => Self::Forget { id, coordinator_slot },
            TxnStep::Hold { id, coordinator_slot, deadline, ref keys, .. } => Self::AcquireBarrier(
                Txn { id, coordinator_slot, deadline },
                as_barrier_key(keys.first()?)?,
            ),
            TxnStep::Release { id, ref keys, .. } => {
                Self::ReleaseBarrier(id, as_barrier_key(&keys.first()?.0)?)
            }
            TxnStep::Decide(_) | TxnStep::Speculate(_) => return None,
        })
    }
}

fn as_barrier_key(key: &Bytes) -> Option<Bytes> {
    key.starts_with(BARRIER_PREFIX).then(|| key.clone())
}

impl LockRecord {
    /// Returns the snapshot barrier that these locks encode, if any.
    pub fn as_barrier(&self, id: TxnId) -> Option<Barrier> {
        let txn = Txn { id, coordinator_slot: self.coordinator_slot, deadline: self.deadline };
        Some(Barrier { txn, key: as_barrier_key(self.keys.first()?)?, since: self.since })
    }
}

impl From<&Barrier> for LockRecord {
    fn from(Barrier { txn, key, since }: &Barrier) -> Self {
        Self {
            coordinator_slot: txn.coordinator_slot,
            deadline: txn.deadline,
            since: *since,
            keys: vec![key.clone()],
        }
    }
}

impl Barrier {
    /// Encodes the barrier as a lock row.
    pub fn to_row(&self) -> Bytes {
        encode_field(&LockRecord::from(self))
    }

    /// Decodes a lock row. Returns `None` if it is not a barrier.
    pub fn from_row(id: TxnId, row: &Bytes) -> Result<Option<Self>, BadBytes> {
        Ok(decode_field::<LockRecord>(row)?.as_barrier(id))
    }
}

impl BarrierStatus {
    /// Decodes the reply.
    pub fn read(reply: &Reply) -> Result<Self, BadBytes> {
        let held = Unresolved::read(reply)?.held;
        let barriers: Vec<_> = held.iter().filter_map(|(id, held)| held.as_barrier(*id)).collect();
        Ok(Self { has_older_locks: held.len() > barriers.len(), barriers })
    }
}
