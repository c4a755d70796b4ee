//! Per-follower replication progress and flow control.
//!
//! ```text
//!            matched            rejected, lost, full
//!   Probe ──────────▶ Replicate ──────────▶ Probe        the needed entries are compacted:
//!     ▲                                                  from any state ──▶ Snapshot
//!     └─────────────────────── matched ◀──────────────────────────────────────┘
//! ```

use alloc::collections::VecDeque;
use alloc::sync::Arc;

use kontiki_types::{Index, Instant, Member};

use crate::{Config, PeerState, PeerStatus, Session, SnapshotMeta};

pub(crate) struct Progress {
    pub(crate) member: Member,
    /// The replication session. Replies from other sessions are ignored.
    pub(crate) session: Session,
    /// Whether the member is a voter.
    pub(crate) voter: bool,
    /// Whether the member is an outgoing voter of a joint configuration.
    pub(crate) outgoing: bool,
    /// For a removed member, the time until which it is notified of its removal. It counts towards
    /// no quorum.
    pub(crate) departing: Option<Instant>,
    /// The paper's `matchIndex`, durable at the follower. Never decreases within a session.
    pub(crate) matched: Index,
    /// The number of consecutive rejections of the entry at `matched`.
    pub(crate) rejections: u32,
    /// The next entry to send, the paper's `nextIndex`. Invariant: `matched < next`.
    pub(crate) next: Index,
    pub(crate) state: ProgressState,
    /// The last index and size of each unacknowledged append in `Replicate`.
    inflight: VecDeque<(Index, usize)>,
    inflight_bytes: usize,
    /// Whether entries for this follower are being read from stable storage.
    pub(crate) reading: bool,
    /// The last commit index sent.
    pub(crate) commit_sent: Index,
    /// The highest index that a client on the follower's node is waiting for.
    pub(crate) awaited: Index,
    /// The latest heartbeat round sent.
    pub(crate) asked_round: u64,
    /// The latest acknowledged heartbeat round, and the time of that acknowledgement.
    pub(crate) acked_round: u64,
    pub(crate) round_acked_at: Instant,
    /// The latest round that the member answered with `Quiet`.
    pub(crate) quiesced_round: u64,
    /// The time of the last reply of any kind.
    pub(crate) acked_at: Instant,
    /// The time at which the last append was sent.
    pub(crate) sent_at: Instant,
    /// The heartbeat round at the time of the last append. A reply to a later round shows whether
    /// that append arrived.
    pub(crate) sent_round: u64,
}

pub(crate) enum ProgressState {
    /// Searching for the match point, one append at a time. `waiting` is the last index of the
    /// in-flight probe, or the maximum index if the follower asked for a pause. A paused follower
    /// is probed again after its next heartbeat reply.
    Probe {
        waiting: Option<Index>,
    },
    Replicate,
    /// Sending a snapshot. `None` until one is available.
    Snapshot(Option<Transfer>),
}

/// An outgoing snapshot transfer.
pub(crate) struct Transfer {
    pub(crate) meta: Arc<SnapshotMeta>,
    /// The number of bytes acknowledged.
    pub(crate) offset: u64,
    pub(super) phase: Phase,
    pub(super) since: Instant,
    /// The time at which `offset` last changed.
    pub(super) progressed_at: Instant,
}

impl Transfer {
    /// Returns the size of the chunk in flight, if there is one.
    pub(super) fn sent_bytes(&self) -> Option<u64> {
        match self.phase {
            Phase::Reading => None,
            Phase::Sent(end) => Some(end - self.offset),
        }
    }

    /// Returns whether the transfer is incomplete and has made no progress for `timeout`. The
    /// installation is exempt, since it may take longer.
    pub(super) fn is_stalled(&self, now: Instant, timeout: core::time::Duration) -> bool {
        self.offset < self.meta.bytes && now.since(self.progressed_at) > timeout
    }
}

#[derive(PartialEq, Eq)]
pub(super) enum Phase {
    /// The driver is reading the next chunk.
    Reading,
    /// A chunk that ends at this offset is in flight.
    Sent(u64),
}

/// The number of consecutive rejections that indicate lost storage. Fewer could be delayed replies
/// from before the acknowledgement.
const LOST_STORAGE_REJECTIONS: u32 = 3;

impl Progress {
    /// Returns whether the member has lost entries that it acknowledged.
    pub(crate) fn has_lost_storage(&self) -> bool {
        self.rejections >= LOST_STORAGE_REJECTIONS
    }

    /// Returns whether the member is caught up to `last`.
    pub(crate) fn has_log(&self, last: Index) -> bool {
        matches!(self.state, ProgressState::Replicate) && self.matched == last
    }

    pub(crate) fn new(member: Member, session: Session, next: Index, now: Instant) -> Self {
        Self {
            member,
            session,
            voter: false,
            outgoing: false,
            departing: None,
            matched: Index(0),
            rejections: 0,
            next,
            state: ProgressState::Probe { waiting: None },
            inflight: VecDeque::new(),
            inflight_bytes: 0,
            reading: false,
            commit_sent: Index(0),
            awaited: Index(0),
            asked_round: 0,
            acked_round: 0,
            round_acked_at: now,
            quiesced_round: 0,
            acked_at: now,
            sent_at: Instant(0),
            sent_round: 0,
        }
    }

    /// Enters the probe state, starting at `next`.
    pub(crate) fn probe(&mut self, next: Index) {
        self.next = next.max(self.matched.next());
        self.clear_inflight();
        self.state = ProgressState::Probe { waiting: None };
    }

    /// Pauses replication until the next heartbeat reply.
    pub(crate) fn pause(&mut self) {
        self.probe(self.matched.next());
        self.state = ProgressState::Probe { waiting: Some(Index(u64::MAX)) };
    }

    /// Records a durable match up to `index`. Returns whether the match index advanced.
    pub(crate) fn matched(&mut self, index: Index) -> bool {
        while let Some(&(last, bytes)) = self.inflight.front() {
            if last > index {
                break;
            }
            self.inflight.pop_front();
            self.inflight_bytes = self.inflight_bytes.saturating_sub(bytes);
        }
        let has_advanced = index > self.matched;
        self.matched = self.matched.max(index);
        self.next = self.next.max(self.matched.next());
        has_advanced
    }

    pub(crate) fn replicate(&mut self) {
        self.rejections = 0;
        self.next = self.matched.next();
        self.clear_inflight();
        self.state = ProgressState::Replicate;
    }

    pub(crate) fn window_open(&self, config: &Config) -> bool {
        self.inflight.len() < config.max_inflight_appends
            && self.inflight_bytes < config.max_inflight_bytes
    }

    pub(crate) fn sent(&mut self, last: Index, bytes: usize) {
        self.inflight.push_back((last, bytes));
        self.inflight_bytes = self.inflight_bytes.saturating_add(bytes);
        // Entries that the driver has read from storage may be out of order.
        self.next = last.max(self.matched).next();
    }

    pub(crate) fn clear_inflight(&mut self) {
        self.inflight.clear();
        self.inflight_bytes = 0;
    }

    pub(crate) fn status(&self, active: bool) -> PeerStatus {
        PeerStatus {
            member: self.member,
            matched: self.matched,
            next: self.next,
            state: match &self.state {
                ProgressState::Probe { .. } => PeerState::Probe,
                ProgressState::Replicate => PeerState::Replicate,
                ProgressState::Snapshot(transfer) => transfer.as_ref().map_or(
                    PeerState::Snapshot { offset: 0, bytes: 0 },
                    |transfer| PeerState::Snapshot {
                        offset: transfer.offset,
                        bytes: transfer.meta.bytes,
                    },
                ),
            },
            inflight_bytes: self.inflight_bytes,
            active,
        }
    }
}
