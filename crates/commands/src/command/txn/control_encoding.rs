//! The encoding of control entries and barriers. Where cluster version 2 has an equivalent record,
//! it is that record's: stored logs and states have it.

use bytes::Bytes;
use kontiki_values::{BadBytes, Reply};

use super::barrier::{BARRIER_PREFIX, Barrier, BarrierStatus, RenewBarrier};
use super::encoding::{decode_field, encode_field};
use super::protocol::{Control, Txn, TxnId};
use crate::command::Write;
use crate::command::txn::legacy_v2::{Held, TxnStep, Unresolved};

impl From<Control> for Write {
    fn from(control: Control) -> Self {
        Self::from(match control {
            Control::Query(Txn { id, home, deadline }) => TxnStep::Withdraw { id, home, deadline },
            Control::Forget { id, home } => TxnStep::Forget { id, home },
            Control::AcquireBarrier(Txn { id, home, deadline }, key) => {
                let (keys, unread, watched, frees) = (vec![key], Vec::new(), Vec::new(), true);
                TxnStep::Hold { id, home, deadline, keys, unread, watched, frees, stamp: None }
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
        let Write::Joint { step } = write else {
            return write.data().map(|&RenewBarrier { id }| Self::RenewBarrier(id));
        };
        Some(match **step {
            TxnStep::Withdraw { id, home, deadline } => Self::Query(Txn { id, home, deadline }),
            TxnStep::Forget { id, home } => Self::Forget { id, home },
            TxnStep::Hold { id, home, deadline, ref keys, .. } => {
                Self::AcquireBarrier(Txn { id, home, deadline }, as_barrier_key(keys.first()?)?)
            }
            TxnStep::Release { id, ref keys, .. } => {
                Self::ReleaseBarrier(id, as_barrier_key(&keys.first()?.0)?)
            }
            TxnStep::Decide(_) | TxnStep::Rehearse(_) => return None,
        })
    }
}

fn as_barrier_key(key: &Bytes) -> Option<Bytes> {
    key.starts_with(BARRIER_PREFIX).then(|| key.clone())
}

impl Held {
    /// Returns the snapshot barrier that these locks encode, if any.
    pub fn as_barrier(&self, id: TxnId) -> Option<Barrier> {
        let txn = Txn { id, home: self.home, deadline: self.deadline };
        Some(Barrier { txn, key: as_barrier_key(self.keys.first()?)?, since: self.since })
    }
}

impl From<&Barrier> for Held {
    fn from(Barrier { txn, key, since }: &Barrier) -> Self {
        Self { home: txn.home, deadline: txn.deadline, since: *since, keys: vec![key.clone()] }
    }
}

impl Barrier {
    /// Encodes the barrier as a lock row.
    pub fn to_row(&self) -> Bytes {
        encode_field(&Held::from(self))
    }

    /// Decodes a lock row. Returns `None` if it is not a barrier.
    pub fn from_row(id: TxnId, row: &Bytes) -> Result<Option<Self>, BadBytes> {
        Ok(decode_field::<Held>(row)?.as_barrier(id))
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
