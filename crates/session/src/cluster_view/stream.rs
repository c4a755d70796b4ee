//! A one-way byte stream over the lossy peer transport, with a sliding window and gap detection.
//!
//! It carries items of any size, each prefixed with its length (u64, big-endian).

use std::time::Duration;

use bytes::BytesMut;
use kontiki_types::Instant;
use kontiki_types::codec::Field;
use kontiki_values::codec::decode_exact;

use super::wire::{Packet, StreamItem};

const LENGTH_BYTES: usize = size_of::<u64>();

const PACKET_BYTES_MAX: usize = 64 << 10;

/// The limit on unacknowledged bytes, which keeps a large item from crowding Raft's messages out of
/// the peer's send queue.
const WINDOW_BYTES: u64 = 256 << 10;

/// The longest interval between packets.
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SenderPhase {
    /// The receiver has not acknowledged the stream. Items are only queued.
    Opening,
    /// The stream waits for its first item.
    Accepted,
    Started,
    /// An item was dropped, so the stream must start over.
    Overflowed,
}

/// The sending end of a stream.
#[derive(Debug)]
pub(super) struct StreamSender {
    id: u64,
    phase: SenderPhase,
    /// The unsent bytes.
    queue: BytesMut,
    queue_bytes_max: usize,
    // Invariant: acknowledged <= sent.
    sent: u64,
    acknowledged: u64,
    heartbeat_at: Instant,
}

impl StreamSender {
    pub(super) fn new(id: u64, queue_bytes_max: usize) -> Self {
        Self {
            id,
            phase: SenderPhase::Opening,
            queue: BytesMut::new(),
            queue_bytes_max,
            sent: 0,
            acknowledged: 0,
            heartbeat_at: Instant(0),
        }
    }

    pub(super) fn id(&self) -> u64 {
        self.id
    }

    pub(super) fn is_accepted(&self) -> bool {
        self.phase == SenderPhase::Accepted
    }

    pub(super) fn is_started(&self) -> bool {
        self.phase == SenderPhase::Started
    }

    pub(super) fn has_overflowed(&self) -> bool {
        self.phase == SenderPhase::Overflowed
    }

    pub(super) fn has_room_for(&self, bytes: usize) -> bool {
        self.queue.len() + bytes <= self.queue_bytes_max
    }

    /// Drops the queued items, and opens another stream.
    pub(super) fn restart(&mut self) {
        *self = Self::new(self.id.wrapping_add(1), self.queue_bytes_max);
    }

    /// Starts an accepted stream with `first`, ahead of the queued items.
    pub(super) fn start(&mut self, first: &StreamItem) {
        let queued = std::mem::take(&mut self.queue);
        self.phase = SenderPhase::Started;
        self.push(first);
        self.queue.extend_from_slice(&queued);
    }

    /// Queues an item. The last one may exceed the queue's limit.
    pub(super) fn push(&mut self, item: &StreamItem) {
        if !self.has_room_for(0) {
            self.phase = SenderPhase::Overflowed;
            return;
        }
        let mut encoded = Vec::new();
        item.put(&mut encoded);
        self.queue.extend_from_slice(&(encoded.len() as u64).to_be_bytes());
        self.queue.extend_from_slice(&encoded);
    }

    /// Makes the next heartbeat due.
    pub(super) fn probe_now(&mut self) {
        self.heartbeat_at = Instant(0);
    }

    pub(super) fn on_ack(&mut self, offset: u64) {
        self.acknowledged = offset.clamp(self.acknowledged, self.sent);
        if self.phase == SenderPhase::Opening {
            self.phase = SenderPhase::Accepted;
        }
    }

    /// Returns the next packet that the window allows, or a heartbeat if one is due.
    pub(super) fn next_packet(&mut self, now: Instant) -> Option<Packet> {
        let may_send = self.is_started() && self.sent - self.acknowledged < WINDOW_BYTES;
        let length = if may_send { self.queue.len().min(PACKET_BYTES_MAX) } else { 0 };
        if length == 0 && now < self.heartbeat_at {
            return None;
        }
        self.heartbeat_at = now + HEARTBEAT_INTERVAL;
        if self.phase == SenderPhase::Opening {
            return Some(Packet::Open { stream: self.id });
        }
        let (offset, bytes) = (self.sent, take_front(&mut self.queue, length).freeze());
        self.sent += length as u64;
        Some(Packet::Data { stream: self.id, offset, bytes })
    }
}

/// The receiving end of a stream.
#[derive(Debug)]
pub(super) struct StreamReceiver {
    id: u64,
    received: u64,
    /// The beginning of an incomplete item.
    buffer: BytesMut,
}

impl StreamReceiver {
    pub(super) fn new(id: u64) -> Self {
        Self { id, received: 0, buffer: BytesMut::new() }
    }

    pub(super) fn id(&self) -> u64 {
        self.id
    }

    /// Adds a packet's bytes, and appends the items that they complete. Returns the offset to
    /// acknowledge, or `None` after a gap or a malformed item.
    pub(super) fn append(
        &mut self,
        offset: u64,
        bytes: &[u8],
        items: &mut Vec<StreamItem>,
    ) -> Option<u64> {
        if offset != self.received {
            return (offset < self.received).then_some(self.received);
        }
        self.buffer.extend_from_slice(bytes);
        while let Some((length, rest)) = self.buffer.split_first_chunk() {
            let length = usize::try_from(u64::from_be_bytes(*length)).ok()?;
            if rest.len() < length {
                break;
            }
            let item = take_front(&mut self.buffer, LENGTH_BYTES + length).freeze();
            items.push(decode_exact(&item.slice(LENGTH_BYTES..), "stream item").ok()?);
        }
        self.received += bytes.len() as u64;
        Some(self.received)
    }
}

/// Removes and returns the first `length` bytes. An emptied buffer keeps no capacity.
fn take_front(buffer: &mut BytesMut, length: usize) -> BytesMut {
    if length == buffer.len() { std::mem::take(buffer) } else { buffer.split_to(length) }
}
