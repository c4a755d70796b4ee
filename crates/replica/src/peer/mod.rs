//! The peer-to-peer wire protocol: frames that batch the messages of all groups.
//!
//! A frame consists of a version byte, a CRC-32C (u32, big-endian) of everything after it, the
//! sender's wall clock (rule "log time"), and the messages. Each message is a kind byte, a length
//! (u32, big-endian) and that many bytes. Every length is checked against the frame before anything
//! is read.
//!
//! The CRC is needed because the content is trusted. A bit flipped in an entry in transit would
//! make a replica diverge permanently, and TCP's 16-bit checksum misses one in 65,536 corruptions.

mod events;
mod feed;
mod forwarded;
mod fragments;
mod frames;
mod gossip;
mod locks;
mod notice;
mod published;
mod record;
mod usage;

use core::ops::Range;
use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use kontiki_raft::{Message, wire};
use kontiki_routing::{NodeInfo, Readiness};
use kontiki_shard::Configuration;
use kontiki_types::codec::{self, Field};
use kontiki_types::{
    ByteReader, ClientId, ClusterVersion, GroupId, Incarnation, LogTime, NodeId, Seq, Slot,
};
use thiserror::Error;

use crate::membership::message::MembershipMessage;
use crate::txn::messages::LockMessage;

pub(crate) use events::{CursorReport, EventBatch, EventMessage, Horizon};
pub(crate) use feed::{ChangeReport, FeedMessage};
pub(crate) use forwarded::LARGE_REPLY_BYTES;
pub use forwarded::{Forwarded, ForwardedAnswer, ForwardedId, ForwardedRequest, large_reply_bytes};
pub(crate) use fragments::{Fragment, Subject};
pub(crate) use frames::Frames;
pub use gossip::{BootId, EventSetting, Gossip, Leaderships, LedGroup, LimitSetting};
pub(crate) use notice::Notice;
pub use published::Published;
pub(crate) use record::{RecordMessage, RecordReport};
pub use usage::GroupUsage;

/// The frame format version of this release.
pub const PEER_VERSION: u8 = 3;

/// The reason why a leader rejected a forwarded write without appending it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The node is not the group's leader, or is transferring leadership.
    NotLeader,
    /// Too many bytes are uncommitted.
    Overloaded,
    /// The leader's disk is full.
    StorageFull,
    /// The store exceeds `maxmemory`.
    OutOfMemory,
    /// The write is waiting for locks, a batch or a throttle, and the leader will propose it.
    Queued,
}

/// A message in a frame.
#[derive(Debug)]
#[allow(clippy::large_enum_variant, reason = "decoded and handled one at a time")]
#[allow(private_interfaces, reason = "only the core looks into the last messages")]
pub enum PeerMessage {
    /// A Raft message.
    Raft(GroupId, Message<Bytes>),
    /// A write for the group's leader: an encoded session write without a timestamp.
    Forward(GroupId, ClientId, Seq, Bytes),
    /// The rejection of a forwarded write.
    Refused(GroupId, ClientId, Seq, Refusal),
    /// The addresses and status of the sender, or of a node that it knows.
    Info(NodeInfo),
    /// The sender's gossip summary.
    Gossip(Gossip),
    /// Changes to the sender's leaderships.
    Leaderships(Leaderships),
    /// The newest configuration that the sender knows.
    Configuration(Arc<Configuration>),
    /// A forwarded request for a group that the receiver replicates.
    Request(Forwarded),
    /// The answer to a forwarded request.
    Response(ForwardedId, ForwardedAnswer),
    /// The acknowledgement of the large reply to the sender's request with this number.
    ReplyReceived(u64),
    /// A request to pause background I/O briefly for a migration's cutover.
    PauseIo,
    /// Recent request counts per slot at the sender.
    SlotLoad(Vec<(Slot, u32)>),
    /// A pub/sub message.
    Published(Published),
    /// The memory usage of groups that the sender leads.
    Usage(Vec<GroupUsage>),
    /// A request or reply about a transaction's locks.
    Lock(LockMessage),
    /// A message of the control plane.
    Membership(MembershipMessage),
    /// A hint from another replica of the group.
    Notice(GroupId, Notice),
    /// A packet of the view of other nodes' clients, which the core only carries.
    ViewPacket(Bytes),
    /// A part of a large frame, or its acknowledgement.
    Fragment(Fragment),
    /// A message of the change feeds.
    Feed(FeedMessage),
    /// A message about the cluster record.
    Record(RecordMessage),
    /// A message of the event feeds, or of the flow control of pub/sub.
    Events(EventMessage),
}

/// An error decoding a frame.
#[derive(Debug, Error, PartialEq, Eq)]
pub enum FrameError {
    /// The frame has an unsupported version.
    #[error("peer frame has version {found}, this build supports {PEER_VERSION}")]
    Version {
        /// The frame's version.
        found: u8,
    },
    /// A length, kind or value is invalid.
    #[error("peer frame is malformed at byte {at}: {what}")]
    Malformed {
        /// Offset in the frame.
        at: usize,
        /// A description of the problem.
        what: &'static str,
    },
    /// The checksum does not match.
    #[error("peer frame of {bytes} bytes is corrupt: checksum mismatch")]
    Damaged {
        /// Length of the frame.
        bytes: usize,
    },
}

const RAFT: u8 = 1;
const FORWARD: u8 = 2;
const REFUSED: u8 = 3;
const INFO: u8 = 4;
const GOSSIP: u8 = 5;
const LEADERSHIPS: u8 = 6;
const CONFIGURATION: u8 = 7;
const REQUEST: u8 = 8;
const ANSWER: u8 = 9;
const IO_PAUSE: u8 = 11;
const LOAD: u8 = 12;
const PUBLISHED: u8 = 13;
const USAGE: u8 = 14;
const LOCK: u8 = 15;
const MEMBERSHIP: u8 = 16;
const NOTICE: u8 = 17;
const VIEW_PACKET: u8 = 18;
const FRAGMENT: u8 = 19;
const FEED: u8 = 20;
const RECORD: u8 = 21;
const EVENTS: u8 = 22;
const REPLY_RECEIVED: u8 = 23;

/// The version of the encoding of membership messages.
const MEMBERSHIP_FORMAT: u8 = 1;

/// Position of the checksum, which covers all bytes after it.
const CHECKSUM: Range<usize> = 1..5;
const HEADER_BYTES: usize = 13;
/// Initial capacity of a frame, enough for a few messages without large entries.
const FRAME_CAPACITY: usize = 512;

/// A frame being built for one peer.
#[derive(Debug, Default)]
pub(crate) struct FrameBuilder {
    bytes: Vec<u8>,
    /// `Some` in a frame that will be fragmented: the end of its only message, which is not copied.
    tail: Option<Bytes>,
}

impl FrameBuilder {
    pub(crate) fn len(&self) -> usize {
        self.bytes.len()
    }

    /// Ensures that a frame will be sent, even without messages, as a keepalive.
    pub(crate) fn keepalive(&mut self) {
        if self.bytes.is_empty() {
            self.bytes.resize(HEADER_BYTES, 0);
        }
    }

    pub(crate) fn raft(&mut self, group: GroupId, message: &Message<Bytes>) {
        self.message(RAFT, |out| {
            out.extend_from_slice(&group.0.to_be_bytes());
            wire::encode_message(message, out);
        });
    }

    pub(crate) fn forward(&mut self, group: GroupId, client: ClientId, seq: Seq, write: &Bytes) {
        self.message_with_tail(FORWARD, |out| {
            out.extend_from_slice(&group.0.to_be_bytes());
            out.extend_from_slice(&client.to_bytes());
            out.extend_from_slice(&seq.0.to_be_bytes());
            Some(write)
        });
    }

    pub(crate) fn refused(&mut self, group: GroupId, client: ClientId, seq: Seq, reason: Refusal) {
        self.message(REFUSED, |out| {
            out.extend_from_slice(&group.0.to_be_bytes());
            out.extend_from_slice(&client.to_bytes());
            out.extend_from_slice(&seq.0.to_be_bytes());
            out.push(match reason {
                Refusal::NotLeader => 1,
                Refusal::Overloaded => 2,
                Refusal::StorageFull => 3,
                Refusal::OutOfMemory => 4,
                Refusal::Queued => 5,
            });
        });
    }

    pub(crate) fn info(&mut self, info: &NodeInfo) {
        self.message(INFO, |out| {
            out.extend_from_slice(&info.id.0.to_be_bytes());
            out.extend_from_slice(&info.incarnation.0.to_be_bytes());
            out.extend_from_slice(&info.boot.to_be_bytes());
            out.extend_from_slice(&info.pid.to_be_bytes());
            for address in [&info.resp, &info.grpc, &info.http] {
                put_text(address, out);
            }
            out.push(match info.readiness {
                Readiness::Ready => 0,
                Readiness::Stopping => 1,
                Readiness::Starting => 2,
            });
            put_text(&info.resp_tls, out);
            out.extend([info.cluster_version.get(), info.version_max.get()]);
            put_text(&info.resp_cluster, out);
            put_text(&info.resp_cluster_tls, out);
        });
    }

    pub(crate) fn membership(&mut self, message: &MembershipMessage) {
        let bytes = codec::to_bytes(MEMBERSHIP_FORMAT, message);
        self.message(MEMBERSHIP, |out| out.extend(bytes));
    }

    /// Adds a packet of the cluster view.
    pub(crate) fn view_packet(&mut self, packet: &[u8]) {
        self.message(VIEW_PACKET, |out| out.extend_from_slice(packet));
    }

    pub(crate) fn io_pause(&mut self) {
        self.message(IO_PAUSE, |_| {});
    }

    pub(crate) fn load(&mut self, load: &[(Slot, u32)]) {
        self.message(LOAD, |out| {
            for (slot, requests) in load {
                out.extend_from_slice(&slot.get().to_be_bytes());
                out.extend_from_slice(&requests.to_be_bytes());
            }
        });
    }

    /// Finishes the frame and resets the builder. Returns `None` if there is nothing to send.
    pub(crate) fn take(&mut self, wall: LogTime) -> Option<Bytes> {
        if self.bytes.is_empty() {
            return None;
        }
        let mut bytes = std::mem::take(&mut self.bytes);
        bytes[0] = PEER_VERSION;
        bytes[CHECKSUM.end..HEADER_BYTES].copy_from_slice(&wall.0.to_be_bytes());
        let mut checksum = crc32c::crc32c(&bytes[CHECKSUM.end..]);
        if let Some(tail) = &self.tail {
            checksum = crc32c::crc32c_append(checksum, tail);
        }
        bytes[CHECKSUM].copy_from_slice(&checksum.to_be_bytes());
        Some(bytes.into())
    }

    fn message(&mut self, kind: u8, write: impl FnOnce(&mut Vec<u8>)) {
        self.message_with_tail(kind, |out| {
            write(out);
            None
        });
    }

    /// Adds a message. `write` appends its head, and returns its tail, if any.
    fn message_with_tail<'a>(
        &mut self,
        kind: u8,
        write: impl FnOnce(&mut Vec<u8>) -> Option<&'a Bytes>,
    ) {
        if self.bytes.is_empty() {
            self.bytes.reserve(FRAME_CAPACITY);
            self.bytes.resize(HEADER_BYTES, 0);
        }
        self.bytes.push(kind);
        let offset = self.bytes.len();
        self.bytes.extend_from_slice(&[0; 4]);
        let mut shared = 0;
        match (write(&mut self.bytes), &mut self.tail) {
            (Some(tail), Some(kept)) => (*kept, shared) = (tail.clone(), tail.len()),
            (Some(tail), None) => self.bytes.extend_from_slice(tail),
            (None, _) => {}
        }
        // The limits on entries and appends keep a frame far below 4 GiB.
        let length = (self.bytes.len() + shared - offset - 4) as u32;
        self.bytes[offset..offset + 4].copy_from_slice(&length.to_be_bytes());
    }
}

/// Returns a frame with nothing but a node's info, which every release can read.
#[cold]
pub(crate) fn info_frame(info: &NodeInfo, wall: LogTime) -> Bytes {
    let mut builder = FrameBuilder::default();
    builder.info(info);
    builder.take(wall).expect("a message was added")
}

/// Writes a length-prefixed string of up to 65,535 bytes. A longer one is written as empty.
fn put_text(text: &str, out: &mut Vec<u8>) {
    let length = u16::try_from(text.len()).unwrap_or(0);
    out.extend_from_slice(&length.to_be_bytes());
    out.extend_from_slice(&text.as_bytes()[..usize::from(length)]);
}

/// Deduplication window for frames with forwarded writes.
///
/// The network may duplicate a frame. If the first copy of a write were rejected and the second
/// accepted, the client would be told that nothing was written. A deliberate retry is not affected:
/// it uses a new frame with another timestamp, and the sender no longer treats rejections as final.
#[derive(Debug, Default)]
pub(crate) struct SeenFrames(VecDeque<(NodeId, u32)>);

/// Window size: more frames than arrive from all peers while a duplicate may be in flight.
const SEEN_FRAMES_MAX: usize = 64;

impl SeenFrames {
    /// Records a frame by its checksum, and returns `false` for a duplicate. A collision drops a
    /// frame, which is no worse than network loss.
    pub(crate) fn is_first(&mut self, from: NodeId, checksum: u32) -> bool {
        if self.0.contains(&(from, checksum)) {
            return false;
        }
        self.0.truncate(SEEN_FRAMES_MAX - 1);
        self.0.push_front((from, checksum));
        true
    }
}

/// A received frame, decoded one message at a time.
#[derive(Clone, Debug)]
pub struct Frame {
    bytes: Bytes,
    offset: usize,
}

impl Frame {
    /// Validates a frame's header. Returns the sender's wall clock and a reader for the messages.
    ///
    /// # Errors
    /// Fails on an unsupported version, a truncated header or a checksum mismatch.
    pub fn open(bytes: Bytes) -> Result<(LogTime, Self), FrameError> {
        match bytes.first() {
            Some(&PEER_VERSION) => {}
            Some(&found) => return Err(FrameError::Version { found }),
            None => return Err(FrameError::Malformed { at: 0, what: "the frame is empty" }),
        }
        let mut frame = Self { bytes, offset: CHECKSUM.start };
        let end = frame.bytes.len();
        let checksum = frame.u32(end)?;
        if checksum != crc32c::crc32c(&frame.bytes[CHECKSUM.end..]) {
            return Err(FrameError::Damaged { bytes: end });
        }
        let wall = frame.u64(end)?;
        Ok((LogTime(wall), frame))
    }

    /// Returns the frame's checksum.
    pub(crate) fn checksum(&self) -> u32 {
        self.bytes
            .get(CHECKSUM)
            .map_or(0, |bytes| bytes.iter().fold(0, |sum, &byte| sum << 8 | u32::from(byte)))
    }

    /// Returns the info of `node`, if the frame has it in today's format. Decodes no other message,
    /// since an older release may have sent them.
    #[cold]
    pub(crate) fn find_info(mut self, node: NodeId) -> Option<NodeInfo> {
        loop {
            let (kind, end) = self.message_header().ok()?;
            let info = if kind == INFO { self.info(end).ok() } else { None };
            if let Some(info) = info.filter(|info| info.id == node) {
                return Some(info);
            }
            self.offset = end;
        }
    }

    /// Reads the kind and the end of the next message.
    #[inline]
    fn message_header(&mut self) -> Result<(u8, usize), FrameError> {
        let kind = self.u8(self.bytes.len())?;
        let length = self.u32(self.bytes.len())? as usize;
        match self.offset.checked_add(length).filter(|&end| end <= self.bytes.len()) {
            Some(end) => Ok((kind, end)),
            None => self.malformed("a message is longer than the frame"),
        }
    }

    /// Decodes the next message, or returns `None` at the end of the frame.
    ///
    /// # Errors
    /// Fails on a malformed message. The rest of the frame is then unreadable.
    pub fn next_message(&mut self) -> Result<Option<PeerMessage>, FrameError> {
        if self.offset == self.bytes.len() {
            return Ok(None);
        }
        let (kind, end) = self.message_header()?;
        let message = match kind {
            RAFT => {
                let group = GroupId(self.u32(end)?);
                let (bytes, from) = (&self.bytes, self.offset);
                let slice = |range: Range<usize>| bytes.slice(from + range.start..from + range.end);
                let decoded = wire::decode_message(&bytes[from..end], slice);
                match decoded {
                    Ok(message) => PeerMessage::Raft(group, message),
                    Err(_) => return self.malformed("a consensus message cannot be decoded"),
                }
            }
            FORWARD => {
                let (group, client, seq) =
                    (GroupId(self.u32(end)?), self.client(end)?, self.u64(end)?);
                let write = self.bytes.slice(self.offset..end);
                PeerMessage::Forward(group, client, Seq(seq), write)
            }
            REFUSED => {
                let (group, client, seq) =
                    (GroupId(self.u32(end)?), self.client(end)?, self.u64(end)?);
                let reason = match self.u8(end)? {
                    1 => Refusal::NotLeader,
                    2 => Refusal::Overloaded,
                    3 => Refusal::StorageFull,
                    4 => Refusal::OutOfMemory,
                    5 => Refusal::Queued,
                    _ => return self.malformed("unknown refusal"),
                };
                PeerMessage::Refused(group, client, Seq(seq), reason)
            }
            INFO => PeerMessage::Info(self.info(end)?),
            GOSSIP => self.gossip(end)?,
            LEADERSHIPS => self.leaderships(end)?,
            CONFIGURATION => self.configuration(end)?,
            REQUEST => self.request(end)?,
            ANSWER => self.answer(end)?,
            REPLY_RECEIVED => PeerMessage::ReplyReceived(self.u64(end)?),
            IO_PAUSE => PeerMessage::PauseIo,
            LOAD => PeerMessage::SlotLoad(self.load(end)?),
            PUBLISHED => self.published(end)?,
            USAGE => self.usage(end)?,
            LOCK => self.lock(end)?,
            MEMBERSHIP => PeerMessage::Membership(self.versioned(MEMBERSHIP_FORMAT, end)?),
            NOTICE => {
                PeerMessage::Notice(GroupId(self.u32(end)?), self.versioned(notice::FORMAT, end)?)
            }
            VIEW_PACKET => PeerMessage::ViewPacket(self.copy_until(end)),
            FRAGMENT => self.fragment(end)?,
            FEED => self.feed(end)?,
            EVENTS => self.events(end)?,
            RECORD => PeerMessage::Record(self.versioned(record::FORMAT, end)?),
            _ => return self.malformed("unknown kind of message"),
        };
        self.offset = end;
        Ok(Some(message))
    }

    /// Decodes the rest of a message, which starts with the number of its format.
    fn versioned<T: Field>(&self, format: u8, end: usize) -> Result<T, FrameError> {
        codec::from_bytes(format, &self.bytes[self.offset..end])
            .or_else(|_| self.malformed("a control message cannot be decoded"))
    }

    /// Copies the rest of a message, for parts that may outlive it: a slice would keep the whole frame.
    fn copy_until(&self, end: usize) -> Bytes {
        Bytes::copy_from_slice(&self.bytes[self.offset..end])
    }

    fn info(&mut self, end: usize) -> Result<NodeInfo, FrameError> {
        Ok(NodeInfo {
            id: NodeId(self.u64(end)?),
            incarnation: Incarnation(self.u64(end)?),
            boot: self.u32(end)?,
            pid: self.u32(end)?,
            resp: self.address(end)?,
            grpc: self.address(end)?,
            http: self.address(end)?,
            readiness: self.readiness(end)?,
            resp_tls: self.address(end)?,
            cluster_version: ClusterVersion::at_most(self.u8(end)?),
            version_max: ClusterVersion::at_most(self.u8(end)?),
            resp_cluster: self.address(end)?,
            resp_cluster_tls: self.address(end)?,
        })
    }

    fn load(&mut self, end: usize) -> Result<Vec<(Slot, u32)>, FrameError> {
        let mut load = Vec::new();
        while self.offset < end {
            match Slot::new(self.u16(end)?) {
                Some(slot) => load.push((slot, self.u32(end)?)),
                None => return self.malformed("there is no such slot"),
            }
        }
        Ok(load)
    }

    fn readiness(&mut self, end: usize) -> Result<Readiness, FrameError> {
        Ok(match self.u8(end)? {
            0 => Readiness::Ready,
            1 => Readiness::Stopping,
            2 => Readiness::Starting,
            _ => return self.malformed("unknown readiness"),
        })
    }

    /// Reads one field, which must end at or before `end`.
    #[inline]
    fn field<'a, T>(
        &'a mut self,
        end: usize,
        read: impl FnOnce(&mut ByteReader<'a>) -> Option<T>,
    ) -> Result<T, FrameError> {
        let mut reader = ByteReader::new(self.bytes.get(self.offset..end).unwrap_or_default());
        let truncated = FrameError::Malformed { at: self.offset, what: "the message is truncated" };
        let value = read(&mut reader).ok_or(truncated)?;
        self.offset += reader.position();
        Ok(value)
    }

    fn take(&mut self, count: usize, end: usize) -> Result<&[u8], FrameError> {
        self.field(end, |reader| reader.take(count))
    }

    fn u8(&mut self, end: usize) -> Result<u8, FrameError> {
        self.field(end, ByteReader::u8)
    }

    fn u16(&mut self, end: usize) -> Result<u16, FrameError> {
        self.field(end, ByteReader::u16_be)
    }

    fn u32(&mut self, end: usize) -> Result<u32, FrameError> {
        self.field(end, ByteReader::u32_be)
    }

    fn u64(&mut self, end: usize) -> Result<u64, FrameError> {
        self.field(end, ByteReader::u64_be)
    }

    fn client(&mut self, end: usize) -> Result<ClientId, FrameError> {
        self.field(end, |reader| reader.array().map(ClientId::from_bytes))
    }

    fn address(&mut self, end: usize) -> Result<String, FrameError> {
        let length = usize::from(self.u16(end)?);
        let offset = self.offset;
        let bytes = self.take(length, end)?;
        String::from_utf8(bytes.to_vec())
            .map_err(|_| FrameError::Malformed { at: offset, what: "an address is not UTF-8" })
    }

    fn malformed<T>(&self, what: &'static str) -> Result<T, FrameError> {
        Err(FrameError::Malformed { at: self.offset, what })
    }
}

#[cfg(test)]
mod tests {
    use kontiki_kv::{Expiring, KeyCounts, SlotState};
    use kontiki_raft::StorageSpace;
    use kontiki_routing::Failure;
    use kontiki_types::{Epoch, Term};
    use kontiki_values::Reply;

    use super::*;

    fn sample() -> Bytes {
        let mut builder = FrameBuilder::default();
        let client = ClientId { incarnation: Incarnation(5), boot: 1, connection: 9 };
        builder.forward(GroupId(1), client, Seq(4), &"write".into());
        builder.refused(GroupId(1), client, Seq(4), Refusal::Overloaded);
        builder.info(&NodeInfo {
            id: NodeId(3),
            resp: "127.0.0.1:7003".into(),
            resp_tls: "127.0.0.1:7403".into(),
            resp_cluster: "127.0.0.1:7163".into(),
            readiness: Readiness::Stopping,
            version_max: ClusterVersion::NEWEST,
            ..NodeInfo::default()
        });
        let boot_id = BootId { incarnation: Incarnation(5), boot: 1 };
        builder.gossip(&Gossip {
            boot_id,
            epoch: Some(Epoch(0)),
            led: 3,
            log_time: LogTime(9),
            your_boot_id: BootId::default(),
            your_led: 7,
            space: StorageSpace::Reserved,
            publish_count: 12,
            publish_count_before_restart: Some(3),
            events: EventSetting::default(),
            limit: LimitSetting::default(),
            keys: Some(key_counts()),
        });
        builder.leaderships(&led());
        let forwarded_id = ForwardedId { boot_id, number: 4 };
        let body = ForwardedRequest::Write(Bytes::from_static(b"proposal"));
        builder.request(&Forwarded { forwarded_id, group: GroupId(2), wait_ms: 500, what: body });
        for answer in answers() {
            builder.answer(forwarded_id, &answer);
        }
        builder.load(&[(Slot::of(b"k"), 70_000), (Slot::of(b"l"), 1)]);
        builder.io_pause();
        builder.take(LogTime(77)).expect("messages were added")
    }

    fn key_counts() -> KeyCounts {
        let expiring = Some(Expiring { keys: 2, due_sum: 3 << 64 | 5 });
        let mut counts = KeyCounts { keys: 9, expiring, size: 70, ..KeyCounts::default() };
        counts.others[3].keys = 4;
        counts
    }

    fn led() -> Leaderships {
        let voters = vec![NodeId(1), NodeId(2)];
        let groups = [1, 2].map(|id| LedGroup {
            group: GroupId(id),
            term: Term(u64::from(id)),
            voters: voters.clone(),
        });
        Leaderships { boot_id: BootId::default(), from: 1, to: 3, groups: groups.into() }
    }

    fn answers() -> Vec<ForwardedAnswer> {
        let slot = Slot::of(b"k");
        vec![
            ForwardedAnswer::Reply(Reply::Array(vec![Reply::Integer(7), Reply::Nil])),
            ForwardedAnswer::Numbered(9, Reply::Ok),
            ForwardedAnswer::Failed(Failure::ReplyTooLarge),
            ForwardedAnswer::Closed { slot, slot_state: SlotState::Frozen },
            ForwardedAnswer::Closed { slot, slot_state: SlotState::Away },
            ForwardedAnswer::Retry,
            ForwardedAnswer::Deferred(20 << 20),
            ForwardedAnswer::InTransit(40 << 20),
            ForwardedAnswer::NotHere(None),
            ForwardedAnswer::NotHere(Some(Epoch(4))),
        ]
    }

    fn read_all(bytes: Bytes) -> Result<Vec<PeerMessage>, FrameError> {
        let (_, mut frame) = Frame::open(bytes)?;
        let mut messages = Vec::new();
        while let Some(message) = frame.next_message()? {
            messages.push(message);
        }
        Ok(messages)
    }

    #[test]
    fn messages_round_trip() {
        let (wall, _) = Frame::open(sample()).expect("well-formed");
        assert_eq!(wall, LogTime(77));
        let messages = read_all(sample()).expect("well-formed");
        assert!(
            matches!(&messages[0], PeerMessage::Forward(GroupId(1), _, Seq(4), w) if w == "write")
        );
        assert!(matches!(messages[1], PeerMessage::Refused(_, _, _, Refusal::Overloaded)));
        assert!(matches!(&messages[2], PeerMessage::Info(info)
            if info.resp == "127.0.0.1:7003" && info.resp_tls == "127.0.0.1:7403"
                && info.resp_cluster == "127.0.0.1:7163" && info.readiness == Readiness::Stopping
                && (info.cluster_version, info.version_max) == (ClusterVersion::FIRST, ClusterVersion::NEWEST)));
        assert!(matches!(&messages[3], PeerMessage::Gossip(gossip)
            if gossip.epoch == Some(Epoch(0)) && gossip.boot_id.boot == 1 && gossip.your_led == 7
                && gossip.keys == Some(key_counts()) && gossip.publish_count_before_restart == Some(3)));
        assert!(matches!(&messages[4], PeerMessage::Leaderships(decoded) if *decoded == led()));
        assert!(matches!(&messages[5], PeerMessage::Request(Forwarded { wait_ms: 500, what, .. })
            if matches!(what, ForwardedRequest::Write(bytes) if bytes == "proposal")));
        let debug = |answer: &ForwardedAnswer| format!("{answer:?}");
        let Some((PeerMessage::PauseIo, messages)) = messages[6..].split_last() else {
            panic!("{messages:?}")
        };
        let Some((PeerMessage::SlotLoad(load), messages)) = messages.split_last() else {
            panic!("{messages:?}")
        };
        assert_eq!(load[..], [(Slot::of(b"k"), 70_000), (Slot::of(b"l"), 1)]);
        let received = messages.iter().map(|message| match message {
            PeerMessage::Response(ForwardedId { number: 4, .. }, answer) => debug(answer),
            other => panic!("{other:?}"),
        });
        assert_eq!(received.collect::<Vec<_>>(), answers().iter().map(debug).collect::<Vec<_>>());
    }

    #[test]
    fn oversized_reply_becomes_failure() {
        let mut builder = FrameBuilder::default();
        let value = Bytes::from(vec![b'x'; 1 << 20]);
        let forwarded_id = ForwardedId { boot_id: BootId::default(), number: 1 };
        builder.answer(
            forwarded_id,
            &ForwardedAnswer::Reply(Reply::Array(vec![Reply::Bulk(value); 513])),
        );
        let frame = builder.take(LogTime(1)).expect("a message was added");
        assert!(frame.len() < 100);
        let messages = read_all(frame).expect("well-formed");
        let [PeerMessage::Response(_, ForwardedAnswer::Failed(failure))] = &messages[..] else {
            panic!("{messages:?}");
        };
        assert_eq!(*failure, Failure::ReplyTooLarge);
    }

    #[test]
    fn detects_truncation_and_bit_flips() {
        let full = sample();
        for end in 0..full.len() {
            assert!(read_all(full.slice(..end)).is_err(), "cut at {end}");
        }
        for offset in 0..full.len() {
            for bit in 0..8 {
                let mut bytes = full.to_vec();
                bytes[offset] ^= 1 << bit;
                assert!(read_all(bytes.into()).is_err(), "bit {bit} of byte {offset}");
            }
        }
    }

    #[test]
    fn malformed_messages_do_not_panic() {
        let full = sample();
        for offset in HEADER_BYTES..full.len() {
            for bit in 0..8 {
                let mut bytes = full.to_vec();
                bytes[offset] ^= 1 << bit;
                let checksum = crc32c::crc32c(&bytes[CHECKSUM.end..]);
                bytes[CHECKSUM].copy_from_slice(&checksum.to_be_bytes());
                let _ = read_all(bytes.into());
            }
        }
    }

    #[test]
    fn detects_duplicate_frames_within_window() {
        let mut seen = SeenFrames::default();
        assert!(seen.is_first(NodeId(1), 7) && seen.is_first(NodeId(2), 7));
        assert!(!seen.is_first(NodeId(1), 7));
        for checksum in 100..100 + SEEN_FRAMES_MAX as u32 {
            assert!(seen.is_first(NodeId(1), checksum));
        }
        assert!(seen.is_first(NodeId(1), 7));
    }

    #[test]
    fn rejects_unknown_version() {
        assert_eq!(
            read_all(Bytes::from_static(&[9, 0])).expect_err("refused"),
            FrameError::Version { found: 9 }
        );
    }
}
