//! Wire format of requests forwarded to a node with a replica of their group.

use bytes::Bytes;
use kontiki_kv::SlotState;
use kontiki_routing::Failure;
use kontiki_types::{Epoch, GroupId, Slot};
use kontiki_values::Reply;

use super::gossip::put_boot_id;
use super::{
    ANSWER, BootId, Frame, FrameBuilder, FrameError, PeerMessage, REPLY_RECEIVED, REQUEST,
};

/// The maximum size of a forwarded reply, which must fit in one transport message with the rest of
/// its frame. The limit on replies to clients is usually lower.
const REPLY_BYTES_MAX: usize = 512 << 20;

/// The id of a forwarded request, unique across nodes and restarts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ForwardedId {
    /// The gateway's boot id.
    pub boot_id: BootId,
    /// The request's number at the gateway.
    pub number: u64,
}

/// A request forwarded to a node that has a replica of its group.
#[derive(Debug)]
pub struct Forwarded {
    /// The request's id.
    pub forwarded_id: ForwardedId,
    /// The group.
    pub group: GroupId,
    /// The sender's remaining timeout, in milliseconds.
    pub wait_ms: u32,
    /// The read or write.
    pub what: ForwardedRequest,
}

/// A forwarded read or write. It stays encoded until it is executed, so that an unknown command
/// from a newer release does not invalidate the whole frame.
#[derive(Debug)]
pub enum ForwardedRequest {
    /// An encoded linearizable read.
    Read(Bytes),
    /// An encoded proposal of a write.
    Write(Bytes),
    /// The repetition of a read or write whose reply of this size was deferred.
    Granted(usize, Box<ForwardedRequest>),
}

/// The answer to a forwarded request.
#[derive(Debug)]
pub enum ForwardedAnswer {
    /// The reply.
    Reply(Reply),
    /// The request failed.
    Failed(Failure),
    /// The request had no effect, because the group did not serve one of its slots.
    Closed {
        /// The slot.
        slot: Slot,
        /// Whether the slot is frozen or owned by another group.
        slot_state: SlotState,
    },
    /// The write had no effect, because its session does not admit it yet.
    Retry,
    /// The receiver cannot serve the group. Carries the newest epoch that it knows.
    NotHere(Option<Epoch>),
    /// The group's leader has queued the write, and another answer will follow.
    Queued,
    /// The reply, with a number that increases with each that the node sends.
    Numbered(u64, Reply),
    /// The reply has about this size, and has found no room. The gateway must repeat the request.
    Deferred(usize),
    /// The reply follows in fragments. With those ahead of it, they have this many bytes.
    InTransit(usize),
}

/// Reply size above which a read is cheaper to serve locally, and flow control applies.
pub(crate) const LARGE_REPLY_BYTES: usize = 16 << 10;

/// Returns the size of a reply to a peer, if it is large enough to be deferred.
pub fn large_reply_bytes(reply: &Reply) -> Option<usize> {
    Some(encoded_size_max(reply)).filter(|bytes| *bytes > LARGE_REPLY_BYTES)
}

impl ForwardedAnswer {
    /// Returns whether the answer is so large that the gateway should read from its own replica
    /// instead.
    pub(crate) fn is_large(&self) -> bool {
        self.bytes_max() > LARGE_REPLY_BYTES
            || matches!(self, Self::Failed(Failure::ReplyTooLarge) | Self::Deferred(_))
    }

    /// Returns an upper bound on the encoded size of the reply, if there is one.
    pub(crate) fn bytes_max(&self) -> usize {
        match self {
            Self::Reply(reply) | Self::Numbered(_, reply) => encoded_size_max(reply),
            _ => 0,
        }
    }
}

const READ: u8 = 1;
const WRITE: u8 = 2;
const GRANTED: u8 = 3;

const REPLY: u8 = 1;
const FAILED: u8 = 2;
const CLOSED: u8 = 3;
const SENT_BACK: u8 = 4;
const NOT_HERE: u8 = 5;
const QUEUED: u8 = 6;
const NUMBERED: u8 = 7;
const DEFERRED: u8 = 8;
const IN_TRANSIT: u8 = 9;

const FROZEN: u8 = 1;
const AWAY: u8 = 2;

impl FrameBuilder {
    pub(crate) fn request(&mut self, request: &Forwarded) {
        self.message_with_tail(REQUEST, |out| {
            put_boot_id(request.forwarded_id.boot_id, out);
            out.extend_from_slice(&request.forwarded_id.number.to_be_bytes());
            out.extend_from_slice(&request.group.0.to_be_bytes());
            out.extend_from_slice(&request.wait_ms.to_be_bytes());
            Some(put_request(&request.what, out))
        });
    }

    /// Acknowledges a large reply to the request with this number.
    pub(crate) fn reply_received(&mut self, number: u64) {
        self.message(REPLY_RECEIVED, |out| out.extend_from_slice(&number.to_be_bytes()));
    }

    /// Adds an answer. A reply that no frame can hold is replaced by `Failure::ReplyTooLarge`.
    pub(crate) fn answer(&mut self, forwarded_id: ForwardedId, answer: &ForwardedAnswer) {
        self.message_with_tail(ANSWER, |out| {
            put_boot_id(forwarded_id.boot_id, out);
            out.extend_from_slice(&forwarded_id.number.to_be_bytes());
            match answer {
                ForwardedAnswer::Reply(reply) | ForwardedAnswer::Numbered(_, reply)
                    if encoded_size_max(reply) > REPLY_BYTES_MAX =>
                {
                    put_failure(Failure::ReplyTooLarge, out);
                }
                ForwardedAnswer::Reply(reply) => {
                    out.push(REPLY);
                    return reply.encode_head(out);
                }
                ForwardedAnswer::Numbered(number, reply) => {
                    out.push(NUMBERED);
                    out.extend_from_slice(&number.to_be_bytes());
                    return reply.encode_head(out);
                }
                ForwardedAnswer::Failed(failure) => put_failure(*failure, out),
                ForwardedAnswer::Closed { slot, slot_state } => {
                    out.push(CLOSED);
                    out.extend_from_slice(&slot.get().to_be_bytes());
                    out.push(if *slot_state == SlotState::Frozen { FROZEN } else { AWAY });
                }
                ForwardedAnswer::Retry => out.push(SENT_BACK),
                ForwardedAnswer::Queued => out.push(QUEUED),
                ForwardedAnswer::Deferred(bytes) => put_size(DEFERRED, *bytes, out),
                ForwardedAnswer::InTransit(bytes) => put_size(IN_TRANSIT, *bytes, out),
                ForwardedAnswer::NotHere(epoch) => {
                    out.push(NOT_HERE);
                    let epoch = epoch.map_or(0, |epoch| epoch.0.saturating_add(1));
                    out.extend_from_slice(&epoch.to_be_bytes());
                }
            }
            None
        });
    }
}

/// Returns an upper bound on a reply's encoded size.
fn encoded_size_max(reply: &Reply) -> usize {
    // A tag, plus a length or a number.
    const OVERHEAD: usize = 11;
    OVERHEAD
        + match reply {
            Reply::Status(bytes)
            | Reply::Bulk(bytes)
            | Reply::Verbatim(bytes)
            | Reply::BigNumber(bytes)
            | Reply::Decimal(bytes)
            | Reply::Error(bytes) => bytes.len(),
            Reply::Simple(text) => text.len(),
            Reply::Array(items) | Reply::Set(items) => items.iter().map(encoded_size_max).sum(),
            Reply::Map(pairs) | Reply::Pairs(pairs) | Reply::Keyed(pairs) => pairs
                .iter()
                .map(|(key, value)| encoded_size_max(key) + encoded_size_max(value))
                .sum(),
            Reply::Ok
            | Reply::Nil
            | Reply::NilArray
            | Reply::Integer(_)
            | Reply::Double(_)
            | Reply::Boolean(_) => 0,
        }
}

/// Appends the head of a request, and returns the encoded read or write.
fn put_request<'a>(request: &'a ForwardedRequest, out: &mut Vec<u8>) -> &'a Bytes {
    let (kind, encoded) = match request {
        ForwardedRequest::Read(read) => (READ, read),
        ForwardedRequest::Write(proposal) => (WRITE, proposal),
        ForwardedRequest::Granted(bytes, request) => {
            put_size(GRANTED, *bytes, out);
            return put_request(request, out);
        }
    };
    out.push(kind);
    encoded
}

fn put_size(kind: u8, bytes: usize, out: &mut Vec<u8>) {
    out.push(kind);
    out.extend_from_slice(&u32::try_from(bytes).unwrap_or(u32::MAX).to_be_bytes());
}

fn put_failure(failure: Failure, out: &mut Vec<u8>) {
    let number = Failure::ALL.iter().position(|&known| known == failure).unwrap_or(0);
    out.extend([FAILED, number as u8]);
}

impl Frame {
    pub(super) fn request(&mut self, end: usize) -> Result<PeerMessage, FrameError> {
        let forwarded_id = self.forwarded_id(end)?;
        let group = GroupId(self.u32(end)?);
        let wait_ms = self.u32(end)?;
        let (granted, kind) = match self.u8(end)? {
            GRANTED => (Some(self.u32(end)? as usize), self.u8(end)?),
            kind => (None, kind),
        };
        let bytes = self.bytes.slice(self.offset..end);
        let mut body = match kind {
            READ => ForwardedRequest::Read(bytes),
            WRITE => ForwardedRequest::Write(bytes),
            _ => return self.malformed("unknown kind of request"),
        };
        if let Some(bytes) = granted {
            body = ForwardedRequest::Granted(bytes, Box::new(body));
        }
        Ok(PeerMessage::Request(Forwarded { forwarded_id, group, wait_ms, what: body }))
    }

    pub(super) fn answer(&mut self, end: usize) -> Result<PeerMessage, FrameError> {
        let forwarded_id = self.forwarded_id(end)?;
        let answer = match self.u8(end)? {
            kind @ (REPLY | NUMBERED) => {
                let number = (kind == NUMBERED).then(|| self.u64(end)).transpose()?;
                match (Reply::decode(&self.bytes.slice(self.offset..end)), number) {
                    (Ok(reply), None) => ForwardedAnswer::Reply(reply),
                    (Ok(reply), Some(number)) => ForwardedAnswer::Numbered(number, reply),
                    // The reply has a type from a newer release.
                    (Err(_), _) => ForwardedAnswer::Failed(Failure::Unknown),
                }
            }
            FAILED => match Failure::ALL.get(usize::from(self.u8(end)?)) {
                Some(&failure) => ForwardedAnswer::Failed(failure),
                None => return self.malformed("unknown failure"),
            },
            CLOSED => {
                let number = u16::from_be_bytes([self.u8(end)?, self.u8(end)?]);
                let Some(slot) = Slot::new(number) else { return self.malformed("no such slot") };
                let slot_state = match self.u8(end)? {
                    FROZEN => SlotState::Frozen,
                    AWAY => SlotState::Away,
                    _ => return self.malformed("unknown state of a slot"),
                };
                ForwardedAnswer::Closed { slot, slot_state }
            }
            SENT_BACK => ForwardedAnswer::Retry,
            QUEUED => ForwardedAnswer::Queued,
            DEFERRED => ForwardedAnswer::Deferred(self.u32(end)? as usize),
            IN_TRANSIT => ForwardedAnswer::InTransit(self.u32(end)? as usize),
            NOT_HERE => ForwardedAnswer::NotHere(self.u64(end)?.checked_sub(1).map(Epoch)),
            _ => return self.malformed("unknown kind of answer"),
        };
        Ok(PeerMessage::Response(forwarded_id, answer))
    }

    fn forwarded_id(&mut self, end: usize) -> Result<ForwardedId, FrameError> {
        Ok(ForwardedId { boot_id: self.boot_id(end)?, number: self.u64(end)? })
    }
}
