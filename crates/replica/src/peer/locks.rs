//! The wire format of lock messages.

use bytes::Bytes;
use kontiki_commands::TxnId;
use kontiki_commands::command::txn::encoding::decode_field;
use kontiki_commands::command::txn::locks::LockSet;
use kontiki_types::codec::Field;
use kontiki_types::{GroupId, LogTime, Seq};

use super::{Frame, FrameBuilder, FrameError, LOCK, PeerMessage};
use crate::txn::messages::{Grant, LockMessage, LockMessageKind};

const ACQUIRE: u8 = 1;
const RELEASE: u8 = 2;
const WAITING: u8 = 3;
const GRANTED: u8 = 4;
const TRY_ACQUIRE: u8 = 5;
const PARTLY_GRANTED: u8 = 6;

impl FrameBuilder {
    pub(crate) fn lock(&mut self, message: &LockMessage) {
        self.message(LOCK, |out| {
            out.extend_from_slice(&message.coordinator.0.to_be_bytes());
            out.extend_from_slice(&message.group.0.to_be_bytes());
            out.extend_from_slice(&message.id.client.to_bytes());
            out.extend_from_slice(&message.id.seq.0.to_be_bytes());
            match &message.kind {
                LockMessageKind::Acquire(locks) => {
                    out.push(ACQUIRE);
                    locks.put(out);
                }
                LockMessageKind::TryAcquire { locks, drains } => {
                    out.extend([TRY_ACQUIRE, u8::from(*drains)]);
                    locks.put(out);
                }
                LockMessageKind::Release => out.push(RELEASE),
                LockMessageKind::Waiting => out.push(WAITING),
                LockMessageKind::Granted(Grant { time, refused }) => {
                    out.push(if refused.is_empty() { GRANTED } else { PARTLY_GRANTED });
                    out.extend_from_slice(&time.0.to_be_bytes());
                    if !refused.is_empty() {
                        refused.put(out);
                    }
                }
            }
        });
    }
}

impl Frame {
    pub(super) fn lock(&mut self, end: usize) -> Result<PeerMessage, FrameError> {
        let (coordinator, group) = (GroupId(self.u32(end)?), GroupId(self.u32(end)?));
        let id = TxnId { client: self.client(end)?, seq: Seq(self.u64(end)?) };
        let kind = match self.u8(end)? {
            ACQUIRE => LockMessageKind::Acquire(self.lock_set(end)?),
            TRY_ACQUIRE => {
                let drains = self.u8(end)? != 0;
                LockMessageKind::TryAcquire { locks: self.lock_set(end)?, drains }
            }
            RELEASE => LockMessageKind::Release,
            WAITING => LockMessageKind::Waiting,
            kind @ (GRANTED | PARTLY_GRANTED) => {
                let time = LogTime(self.u64(end)?);
                let refused =
                    if kind == GRANTED { LockSet::default() } else { self.lock_set(end)? };
                LockMessageKind::Granted(Grant { time, refused })
            }
            _ => return self.malformed("unknown kind of lock message"),
        };
        Ok(PeerMessage::Lock(LockMessage { coordinator, group, id, kind }))
    }

    /// Decodes the rest of a message. It copies the keys, so that a lock does not keep the whole frame
    /// alive.
    fn lock_set(&mut self, end: usize) -> Result<LockSet, FrameError> {
        let decoded = decode_field(&Bytes::copy_from_slice(&self.bytes[self.offset..end]));
        decoded.or_else(|_| self.malformed("a lock set cannot be decoded"))
    }
}
