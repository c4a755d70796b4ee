//! Fragmentation of large frames: forwarded writes, their replies, and pub/sub messages.
//!
//! The sender waits for each fragment's acknowledgement, so heartbeats never queue behind more than
//! one. A transfer that stalls despite retransmissions is a lost frame.
//!
//! Other messages overtake a transfer, except for those that must keep their order with a pub/sub
//! message. These *followers* are sent behind its last fragment.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use kontiki_commands::command::dump::PAYLOAD_BYTES_MAX;
use kontiki_commands::command::txn::staged_write::large_bytes;
use kontiki_types::codec::{self, tagged};
use kontiki_types::{ClientId, GroupId, Instant, LogTime, NodeId, Seq};

use super::{FRAGMENT, ForwardedId, Frame, FrameBuilder, FrameError, PeerMessage};

const FORMAT: u8 = 1;

/// The default size of a fragment.
pub(super) const FRAGMENT_BYTES: usize = 1 << 20;

/// The most fragments of a pub/sub message, unless they would exceed the default size. Each takes a
/// round trip, which all later messages wait for.
const MESSAGE_FRAGMENTS_MAX: usize = 64;

/// The bytes that wait for one peer, from which further frames are dropped. Pub/sub messages are never
/// sent again, so they have this much room to themselves.
const QUEUE_BYTES_MAX: usize = 64 << 20;

/// The same for replies, which are counted apart. Their windows keep them far below it.
const REPLY_QUEUE_BYTES_MAX: usize = 256 << 20;

/// The most frames that follow one transfer. Further messages overtake it.
const FOLLOWERS_MAX: usize = 64;

/// The time after which an unacknowledged fragment is sent again.
const RETRANSMIT_AFTER: Duration = Duration::from_secs(1);

/// The time without progress after which both sides drop a transfer.
const STALL_TIMEOUT: Duration = Duration::from_secs(5);

/// A message about the transfer `id`.
#[derive(Clone, Debug)]
pub(crate) enum Fragment {
    /// The bytes at `offset` of a frame of `total` bytes.
    Data { id: u64, total: u64, offset: u64, bytes: Bytes },
    /// The acknowledgement of the bytes up to `end`. Zero means that the receiver has no such
    /// transfer: it has completed it, or has restarted.
    Ack { id: u64, end: u64 },
}

tagged!(Fragment, "fragment", {
    1 => Data { id, total, offset, bytes }
    2 => Ack { id, end }
});

/// The content of a fragmented frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Subject {
    Write((ClientId, Seq)),
    /// A reply under flow control.
    Reply(ForwardedId),
    /// A reply to 0.6.0, which has followers.
    Answer(ForwardedId),
    Message,
    Events(GroupId),
}

impl Subject {
    /// Returns the number and the size of the part of a peer's queue in which such frames wait.
    fn room(self) -> (u8, usize) {
        match self {
            Self::Write(_) | Self::Answer(_) | Self::Events(_) => (0, QUEUE_BYTES_MAX),
            Self::Message => (1, QUEUE_BYTES_MAX),
            Self::Reply(_) => (2, REPLY_QUEUE_BYTES_MAX),
        }
    }
}

/// Something to send to a peer.
#[derive(Debug)]
pub(super) enum Output {
    Fragment(Fragment),
    Followers(Vec<FrameBuilder>),
}

#[derive(Debug)]
struct Outgoing {
    id: u64,
    subject: Subject,
    /// The frame, whose tail shares the buffer of a write or a reply.
    head: Bytes,
    tail: Bytes,
    /// The bytes of the fragment in flight.
    in_flight: Range<usize>,
    /// The times at which it was first and last sent.
    sent_at: (Instant, Instant),
    /// `None` for an unordered frame, and once they are sent.
    followers: Option<Vec<FrameBuilder>>,
}

impl Outgoing {
    fn len(&self) -> usize {
        self.head.len() + self.tail.len()
    }

    fn fragment(&self) -> Output {
        let (Range { start, end }, split) = (self.in_flight.clone(), self.head.len());
        let head = self.head.slice(start.min(split)..end.min(split));
        let tail = self.tail.slice(start.saturating_sub(split)..end.saturating_sub(split));
        let bytes = if head.is_empty() { tail } else { [head, tail].concat().into() };
        let (total, offset) = (self.len() as u64, start as u64);
        Output::Fragment(Fragment::Data { id: self.id, total, offset, bytes })
    }

    fn take_followers(&mut self) -> Option<Output> {
        self.followers.take().filter(|it| !it.is_empty()).map(Output::Followers)
    }
}

#[derive(Debug)]
struct Incoming {
    id: u64,
    frame: Vec<u8>,
    received_at: Instant,
}

/// The transfers in progress: at most one per peer in each direction.
#[derive(Debug)]
pub(super) struct Transfers {
    fragment_bytes: usize,
    last_id: u64,
    outgoing: BTreeMap<NodeId, VecDeque<Outgoing>>,
    incoming: BTreeMap<NodeId, Incoming>,
    pub(super) output: Vec<(NodeId, Output)>,
}

impl Default for Transfers {
    fn default() -> Self {
        let (outgoing, incoming, output) = Default::default();
        Self { fragment_bytes: FRAGMENT_BYTES, last_id: 0, outgoing, incoming, output }
    }
}

impl Transfers {
    /// Queues the frame that `build` fills, unless one for the same request is queued already.
    pub(super) fn send(
        &mut self,
        to: NodeId,
        subject: Subject,
        now: Instant,
        build: impl FnOnce(&mut FrameBuilder),
    ) {
        let queue = self.outgoing.entry(to).or_default();
        // The frame may have arrived once its last fragment is in flight, so this may be a retry.
        let is_queued = |it: &Outgoing| it.subject == subject && it.in_flight.end < it.len();
        let shares_room = |it: &&Outgoing| it.subject.room() == subject.room();
        if queue.iter().filter(shares_room).map(Outgoing::len).sum::<usize>() >= subject.room().1
            || subject != Subject::Message && queue.iter().any(is_queued)
        {
            return;
        }
        let mut builder = FrameBuilder { bytes: Vec::new(), tail: Some(Bytes::new()) };
        build(&mut builder);
        self.last_id += 1;
        // The id takes the place of the wall clock, which distinguishes a retry from a duplicate.
        let Some(head) = builder.take(LogTime(self.last_id)) else { return };
        let tail = builder.tail.unwrap_or_default();
        let followers = matches!(subject, Subject::Answer(_) | Subject::Message).then(Vec::new);
        let (id, in_flight, sent_at) = (self.last_id, 0..0, (now, now));
        queue.push_back(Outgoing { id, subject, head, tail, in_flight, sent_at, followers });
        if queue.len() == 1 {
            self.send_next(to, now);
        }
    }

    /// Returns the frames that wait for the last ordered transfer to a peer, if there is one.
    #[inline]
    pub(super) fn followers(&mut self, to: NodeId) -> Option<&mut Vec<FrameBuilder>> {
        let last =
            self.outgoing.get_mut(&to)?.iter_mut().rev().find_map(|it| it.followers.as_mut());
        last.filter(|followers| followers.len() < FOLLOWERS_MAX)
    }

    /// Sends the next fragment of a peer's first transfer.
    fn send_next(&mut self, to: NodeId, now: Instant) {
        let Some(transfer) = self.outgoing.get_mut(&to).and_then(VecDeque::front_mut) else {
            return drop(self.outgoing.remove(&to));
        };
        let (start, total) = (transfer.in_flight.end, transfer.len());
        let mut step = self.fragment_bytes;
        if transfer.subject == Subject::Message {
            step = step.max((total / MESSAGE_FRAGMENTS_MAX).min(FRAGMENT_BYTES));
        }
        let is_last = total - start <= large_bytes(step);
        transfer.in_flight = start..if is_last { total } else { start + step };
        transfer.sent_at = (now, now);
        self.output.push((to, transfer.fragment()));
        if is_last {
            self.output.extend(transfer.take_followers().map(|followers| (to, followers)));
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
                if total > (PAYLOAD_BYTES_MAX + FRAGMENT_BYTES) as u64 {
                    return None;
                }
                // A peer reuses ids after a restart, which may not be known here yet. But the first
                // fragment has the frame's checksum.
                let is_duplicate = |it: &Incoming| it.id == id && it.frame.starts_with(&bytes);
                if offset == 0 && !self.incoming.get(&from).is_some_and(is_duplicate) {
                    self.incoming
                        .insert(from, Incoming { id, frame: Vec::new(), received_at: now });
                }
                let mut end = 0;
                if let Some(transfer) = self.incoming.get_mut(&from).filter(|it| it.id == id) {
                    if transfer.frame.len() as u64 == offset {
                        transfer.frame.reserve_exact(total.saturating_sub(offset) as usize);
                        transfer.frame.extend_from_slice(&bytes);
                        transfer.received_at = now;
                    }
                    end = transfer.frame.len() as u64;
                }
                self.output.push((from, Output::Fragment(Fragment::Ack { id, end })));
                let is_complete = end >= total.max(1);
                is_complete.then(|| self.incoming.remove(&from))?.map(|it| it.frame.into())
            }
            Fragment::Ack { id, end } => {
                let queue = self.outgoing.get_mut(&from)?;
                let is_current = |it: &&mut Outgoing| {
                    it.id == id && (end == 0 || end == it.in_flight.end as u64)
                };
                let transfer = queue.front_mut().filter(is_current)?;
                if end == 0 || transfer.in_flight.end == transfer.len() {
                    self.output.extend(transfer.take_followers().map(|it| (from, it)));
                    queue.pop_front();
                }
                self.send_next(from, now);
                None
            }
        }
    }

    /// Retransmits the fragment in flight. Drops the peer's own transfer, whose id it may reuse.
    pub(super) fn on_peer_restart(&mut self, peer: NodeId) {
        self.incoming.remove(&peer);
        let first = self.outgoing.get(&peer).and_then(VecDeque::front);
        self.output.extend(first.map(|transfer| (peer, transfer.fragment())));
    }

    /// Retransmits overdue fragments. Drops the stalled transfers, with the frames that wait behind
    /// them.
    pub(super) fn tick(&mut self, fragment_bytes: usize, now: Instant) {
        self.fragment_bytes = fragment_bytes;
        self.incoming.retain(|_, transfer| now.since(transfer.received_at) < STALL_TIMEOUT);
        self.outgoing.retain(|&to, queue| {
            let Some(first) = queue.front_mut() else { return false };
            let (first_sent, last_sent) = first.sent_at;
            if now.since(first_sent) >= STALL_TIMEOUT {
                let followers = queue.iter_mut().filter_map(Outgoing::take_followers);
                self.output.extend(followers.map(|it| (to, it)));
                return false;
            }
            if now.since(last_sent) >= RETRANSMIT_AFTER {
                first.sent_at.1 = now;
                self.output.push((to, first.fragment()));
            }
            true
        });
    }
}

impl FrameBuilder {
    pub(super) fn fragment(&mut self, fragment: &Fragment) {
        self.message(FRAGMENT, |out| out.extend(codec::to_bytes(FORMAT, fragment)));
    }
}

impl Frame {
    pub(super) fn fragment(&self, end: usize) -> Result<PeerMessage, FrameError> {
        let decoded = codec::from_shared_bytes(FORMAT, &self.bytes.slice(self.offset..end));
        decoded
            .map(PeerMessage::Fragment)
            .or_else(|_| self.malformed("a fragment cannot be decoded"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peer::Frames;

    const PEER: NodeId = NodeId(2);
    const BYTES: usize = 100;

    fn frames() -> Frames {
        let mut frames = Frames::default();
        frames.tick(BYTES, Instant(0));
        frames
    }

    fn send(frames: &mut Frames, seq: u64, bytes: usize) {
        frames.send_in_order(PEER, (Subject::Message, bytes), Instant(0), |frame| {
            frame.forward(GroupId(1), ClientId::default(), Seq(seq), &vec![7; bytes].into());
        });
    }

    /// Delivers the n-th frame to its own sender `copies(n)` times, for `seconds`. Returns the
    /// sequence numbers of the messages that arrive.
    fn deliver(frames: &mut Frames, seconds: u64, copies: impl Fn(usize) -> usize) -> Vec<u64> {
        let (mut arrived, mut nth) = (Vec::new(), 0);
        for now in (0..=seconds).map(|second| Instant(0) + Duration::from_secs(second)) {
            frames.tick(BYTES, now);
            while let batch @ [_, ..] = &frames.take(LogTime(0)).collect::<Vec<_>>()[..] {
                for (_, frame) in batch {
                    assert!(frame.len() < 4 * BYTES);
                    let mut queue = VecDeque::from(vec![frame.clone(); copies(nth)]);
                    while let Some(bytes) = queue.pop_front() {
                        let mut frame = Frame::open(bytes).unwrap().1;
                        while let Some(message) = frame.next_message().unwrap() {
                            match message {
                                PeerMessage::Fragment(fragment) => {
                                    queue.extend(frames.on_fragment(PEER, fragment, now))
                                }
                                PeerMessage::Forward(_, _, seq, _) => arrived.push(seq.0),
                                other => panic!("{other:?}"),
                            }
                        }
                    }
                    nth += 1;
                }
            }
        }
        arrived
    }

    #[test]
    fn ordered_messages_keep_their_order_and_others_overtake() {
        let mut frames = frames();
        for (seq, bytes) in [(1, 1), (2, 5 * BYTES), (3, 1), (4, 2 * BYTES), (5, 1)] {
            send(&mut frames, seq, bytes);
        }
        frames.to(PEER).forward(GroupId(1), ClientId::default(), Seq(6), &Bytes::new());
        assert_eq!(deliver(&mut frames, 0, |_| 1), [1, 6, 2, 3, 4, 5]);
    }

    #[test]
    fn frames_arrive_once_despite_a_loss_or_a_duplicate() {
        for (faulty, copies) in (0..12).flat_map(|nth| [(nth, 0), (nth, 2)]) {
            let mut frames = frames();
            (1..=2).for_each(|seq| send(&mut frames, seq, 2 * BYTES));
            let arrived = deliver(&mut frames, 2, |nth| if nth == faulty { copies } else { 1 });
            assert_eq!(arrived, [1, 2], "{copies} copies of frame {faulty}");
        }
    }

    #[test]
    fn stalled_transfer_releases_its_followers() {
        let mut frames = frames();
        send(&mut frames, 1, 2 * BYTES);
        send(&mut frames, 2, 1);
        assert_eq!(deliver(&mut frames, 5, |nth| usize::from(nth >= 5)), [2]);
    }

    #[test]
    fn restart_of_the_peer_ends_a_stall() {
        let mut frames = frames();
        send(&mut frames, 1, 2 * BYTES);
        send(&mut frames, 2, 1);
        assert_eq!(deliver(&mut frames, 0, |_| 0), [0; 0]);
        frames.on_peer_restart(PEER);
        assert_eq!(deliver(&mut frames, 0, |_| 1), [1, 2]);
    }

    #[test]
    fn reused_id_starts_a_new_transfer() {
        let mut transfers = Transfers::default();
        let mut receive = |offset, bytes: &'static str| {
            let data = Fragment::Data { id: 1, total: 6, offset, bytes: bytes.into() };
            transfers.receive(PEER, data, Instant(0))
        };
        for (offset, bytes) in [(0, "ab"), (0, "uv"), (2, "wx"), (0, "uv")] {
            assert_eq!(receive(offset, bytes), None);
        }
        assert_eq!(receive(4, "yz"), Some("uvwxyz".into()));
    }

    #[test]
    fn queue_is_bounded_and_has_each_write_once() {
        let mut transfers = Transfers::default();
        for seq in [1, 1, 2, 3] {
            let id = (ClientId::default(), Seq(seq));
            transfers.send(PEER, Subject::Write(id), Instant(0), |frame| {
                frame.forward(GroupId(1), id.0, id.1, &vec![0; QUEUE_BYTES_MAX / 2].into());
            });
        }
        let queued = transfers.outgoing[&PEER].iter().map(|it| it.subject).collect::<Vec<_>>();
        assert_eq!(queued, [1, 2].map(|seq| Subject::Write((ClientId::default(), Seq(seq)))));
    }
}
