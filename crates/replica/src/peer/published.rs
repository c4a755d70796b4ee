//! Wire format of pub/sub messages.

use bytes::Bytes;
use kontiki_routing::{Message, Topic};

use super::gossip::put_boot_id;
use super::{BootId, Frame, FrameBuilder, FrameError, PUBLISHED, PeerMessage};

/// A pub/sub message relayed by a peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Published {
    /// The sender's boot id.
    pub boot_id: BootId,
    /// The per-recipient sequence number, starting at 1 in each boot.
    pub number: u64,
    /// The message.
    pub message: Message,
}

const CHANNEL: u8 = 0;
const SHARD: u8 = 1;

impl FrameBuilder {
    pub(crate) fn published(&mut self, boot_id: BootId, number: u64, message: &Message) {
        self.message_with_tail(PUBLISHED, |out| {
            put_boot_id(boot_id, out);
            out.extend_from_slice(&number.to_be_bytes());
            out.push(if message.topic == Topic::Shard { SHARD } else { CHANNEL });
            // The length is bounded by the entry size limit.
            out.extend_from_slice(&(message.channel.len() as u32).to_be_bytes());
            out.extend_from_slice(&message.channel);
            Some(&message.payload)
        });
    }
}

impl Frame {
    pub(super) fn published(&mut self, end: usize) -> Result<PeerMessage, FrameError> {
        let (boot_id, number) = (self.boot_id(end)?, self.u64(end)?);
        let topic = match self.u8(end)? {
            CHANNEL => Topic::Channel,
            SHARD => Topic::Shard,
            _ => return self.malformed("unknown kind of channel"),
        };
        let length = self.u32(end)? as usize;
        let channel = Bytes::copy_from_slice(self.take(length, end)?);
        // A slice would pin the whole frame, so only a payload that is most of it shares it.
        let payload = self.bytes.slice(self.offset..end);
        let is_shared = payload.len() > self.bytes.len() / 8 * 7;
        let payload = if is_shared { payload } else { Bytes::copy_from_slice(&payload) };
        self.offset = end;
        let message = Message { topic, channel, payload };
        Ok(PeerMessage::Published(Published { boot_id, number, message }))
    }
}
