//! Fragmentation of frames that exceed the transport's limit, such as a forwarded large `RESTORE`.
//!
//! The sender waits for each fragment's acknowledgement, so heartbeats never queue behind more than
//! one. It never retransmits: a transfer that stalls is a lost frame, and the request is retried like
//! any other. A frame is thus delivered no more often than the network would deliver it.
//!
//! Only commands of cluster version 4 are fragmented, so older nodes never get these messages.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use kontiki_kv::command::dump::PAYLOAD_BYTES_MAX;
use kontiki_shard::wire;
use kontiki_types::{ClientId, Instant, LogTime, NodeId, Seq};

use super::{FRAGMENT, Frame, FrameBuilder, FrameError};

const FORMAT: u8 = 1;

const FRAGMENT_BYTES: usize = 1 << 20;

/// The most frames that wait for one peer. Further ones are dropped.
const QUEUE_MAX: usize = 4;

/// The time without progress after which both sides drop a transfer.
const STALL_TIMEOUT: Duration = Duration::from_secs(5);

/// A message about the transfer `id`.
#[derive(Clone, Debug)]
pub(crate) enum Fragment {
    /// The bytes at `offset` of a frame of `total` bytes.
    Data { id: u64, total: u64, offset: u64, bytes: Bytes },
    /// The acknowledgement of the bytes up to `end`.
    Ack { id: u64, end: u64 },
}

wire!(enum Fragment {
    1 => Data { id, total, offset, bytes },
    2 => Ack { id, end },
});

#[derive(Debug)]
struct Outgoing {
    id: u64,
    request: (ClientId, Seq),
    frame: Bytes,
    sent: usize,
    sent_at: Instant,
}

impl Outgoing {
    fn next_fragment(&mut self, now: Instant) -> Fragment {
        let (offset, total) = (self.sent, self.frame.len());
        (self.sent, self.sent_at) = (total.min(offset + FRAGMENT_BYTES), now);
        let bytes = self.frame.slice(offset..self.sent);
        Fragment::Data { id: self.id, total: total as u64, offset: offset as u64, bytes }
    }
}

#[derive(Debug)]
struct Incoming {
    id: u64,
    frame: Vec<u8>,
    received_at: Instant,
}

/// The transfers in progress: at most one per peer in each direction.
#[derive(Debug, Default)]
pub(super) struct Transfers {
    last_id: u64,
    outgoing: BTreeMap<NodeId, VecDeque<Outgoing>>,
    incoming: BTreeMap<NodeId, Incoming>,
    /// The messages to send.
    pub(super) output: Vec<(NodeId, Fragment)>,
}

impl Transfers {
    /// Queues the frame that `build` fills, unless one for the same request is queued already.
    pub(super) fn send(
        &mut self,
        to: NodeId,
        request: (ClientId, Seq),
        now: Instant,
        build: impl FnOnce(&mut FrameBuilder),
    ) {
        let queue = self.outgoing.entry(to).or_default();
        if queue.len() == QUEUE_MAX || queue.iter().any(|queued| queued.request == request) {
            return;
        }
        let mut builder = FrameBuilder::default();
        build(&mut builder);
        self.last_id += 1;
        // The id takes the place of the wall clock, which distinguishes a retry from a duplicate.
        let Some(frame) = builder.take(LogTime(self.last_id)) else { return };
        queue.push_back(Outgoing { id: self.last_id, request, frame, sent: 0, sent_at: now });
        if queue.len() == 1 {
            self.output.push((to, queue[0].next_fragment(now)));
        }
    }

    /// Handles a peer's message. Returns the frame that it completes, if any.
    pub(super) fn receive(
        &mut self,
        from: NodeId,
        message: Fragment,
        now: Instant,
    ) -> Option<Bytes> {
        match message {
            Fragment::Data { id, total, offset, bytes } => {
                if offset == 0 && self.incoming.get(&from).is_none_or(|it| it.id != id) {
                    self.incoming
                        .insert(from, Incoming { id, frame: Vec::new(), received_at: now });
                }
                let transfer = self.incoming.get_mut(&from)?;
                let is_next = (transfer.id, transfer.frame.len() as u64) == (id, offset);
                if !is_next || total > (PAYLOAD_BYTES_MAX + FRAGMENT_BYTES) as u64 {
                    return None;
                }
                transfer.frame.reserve_exact(total.saturating_sub(offset) as usize);
                transfer.frame.extend_from_slice(&bytes);
                transfer.received_at = now;
                let end = transfer.frame.len() as u64;
                self.output.push((from, Fragment::Ack { id, end }));
                (end >= total).then(|| self.incoming.remove(&from))?.map(|it| it.frame.into())
            }
            Fragment::Ack { id, end } => {
                let queue = self.outgoing.get_mut(&from)?;
                let transfer = queue.front().filter(|it| (it.id, it.sent as u64) == (id, end))?;
                if transfer.sent == transfer.frame.len() {
                    queue.pop_front();
                }
                self.output.push((from, queue.front_mut()?.next_fragment(now)));
                None
            }
        }
    }

    /// Drops the stalled transfers, with the frames that wait behind them.
    pub(super) fn expire(&mut self, now: Instant) {
        let is_recent = |at| now.since(at) < STALL_TIMEOUT;
        self.incoming.retain(|_, transfer| is_recent(transfer.received_at));
        self.outgoing.retain(|_, queue| queue.front().is_some_and(|it| is_recent(it.sent_at)));
    }
}

impl FrameBuilder {
    pub(super) fn fragment(&mut self, fragment: &Fragment) {
        self.message(FRAGMENT, |out| out.extend(wire::to_bytes(FORMAT, fragment)));
    }
}

impl Frame {
    /// Decodes the next message if it is a fragment or its acknowledgement.
    #[inline]
    pub(crate) fn next_fragment(&mut self) -> Result<Option<Fragment>, FrameError> {
        let end = self.bytes.len();
        if self.bytes.get(self.offset) != Some(&FRAGMENT) {
            return Ok(None);
        }
        self.offset += 1;
        let length = self.u32(end)? as usize;
        let decoded = wire::from_bytes(FORMAT, self.take(length, end)?);
        decoded.map(Some).or_else(|_| self.malformed("a fragment cannot be decoded"))
    }
}

#[cfg(test)]
mod tests {
    use kontiki_types::GroupId;

    use super::*;
    use crate::peer::PeerMessage;

    const PEER: NodeId = NodeId(2);

    fn send(transfers: &mut Transfers, seq: u64) {
        let (client, write) = (ClientId::from_bytes(&[1; 20]), vec![7; 2 * FRAGMENT_BYTES]);
        transfers.send(PEER, (client, Seq(seq)), Instant(0), |frame| {
            frame.forward(GroupId(1), client, Seq(seq), &write);
        });
    }

    /// Delivers the n-th message to its own sender `copies(n)` times. Returns the sequence numbers
    /// of the writes that arrive.
    fn deliver(transfers: &mut Transfers, copies: impl Fn(usize) -> usize) -> Vec<u64> {
        let (mut arrived, mut nth) = (Vec::new(), 0);
        while let Some((_, message)) = transfers.output.pop() {
            assert!(transfers.output.is_empty(), "more than one message is in flight");
            for message in vec![message; copies(nth)] {
                let Some(frame) = transfers.receive(PEER, message, Instant(0)) else { continue };
                match Frame::open(frame).unwrap().1.next_message().unwrap() {
                    Some(PeerMessage::Forward(_, _, seq, _)) => arrived.push(seq.0),
                    _ => panic!("not a write"),
                }
            }
            nth += 1;
        }
        arrived
    }

    #[test]
    fn frames_arrive_once_and_the_queue_is_bounded() {
        let mut transfers = Transfers::default();
        for seq in [1, 2, 1, 3, 4, 5] {
            send(&mut transfers, seq);
        }
        assert_eq!(deliver(&mut transfers, |_| 2), [1, 2, 3, 4]);
    }

    #[test]
    fn retry_succeeds_after_any_loss() {
        for lost in 0..6 {
            let mut transfers = Transfers::default();
            send(&mut transfers, 1);
            let arrived = deliver(&mut transfers, |nth| usize::from(nth != lost));
            assert_eq!(arrived.len(), usize::from(lost == 5));
            transfers.expire(Instant(0) + STALL_TIMEOUT);
            assert!(transfers.incoming.is_empty() && transfers.outgoing.is_empty());
            send(&mut transfers, 1);
            assert_eq!(deliver(&mut transfers, |_| 1), [1]);
        }
    }
}
