//! The wire format of lock messages.

use bytes::Bytes;
use kontiki_commands::TxnId;
use kontiki_commands::command::txn::encoding::{decode_field, encode_field};
use kontiki_types::{GroupId, LogTime, Seq};

use super::{Frame, FrameBuilder, FrameError, LOCK, PeerMessage};
use crate::txn::messages::{LockMessage, LockMessageKind};

const ACQUIRE: u8 = 1;
const RELEASE: u8 = 2;
const WAITING: u8 = 3;
const GRANTED: u8 = 4;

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
                    out.extend_from_slice(&encode_field(locks));
                }
                LockMessageKind::Release => out.push(RELEASE),
                LockMessageKind::Waiting => out.push(WAITING),
                LockMessageKind::Granted(time) => {
                    out.push(GRANTED);
                    out.extend_from_slice(&time.0.to_be_bytes());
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
            // Copy the keys, so that a lock does not keep the whole frame alive.
            ACQUIRE => match decode_field(&Bytes::copy_from_slice(&self.bytes[self.offset..end])) {
                Ok(locks) => LockMessageKind::Acquire(locks),
                Err(_) => return self.malformed("a lock set cannot be decoded"),
            },
            RELEASE => LockMessageKind::Release,
            WAITING => LockMessageKind::Waiting,
            GRANTED => LockMessageKind::Granted(LogTime(self.u64(end)?)),
            _ => return self.malformed("unknown kind of lock message"),
        };
        Ok(PeerMessage::Lock(LockMessage { coordinator, group, id, kind }))
    }
}
