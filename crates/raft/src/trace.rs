//! Observability: the steps of elections, and counts of messages.
//!
//! Nothing here affects the protocol. A driver that never drains the events loses the oldest.

use alloc::collections::VecDeque;

use kontiki_types::{LogId, Member, Term};

use crate::Body;

/// The maximum number of undrained events.
const EVENTS_MAX: usize = 16;

/// A replica's part in an election.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ElectionEvent {
    /// The term of the election. For a pre-vote, the term that the candidate would campaign in.
    pub term: Term,
    /// The last entry of this replica's log.
    pub last: LogId,
    /// The action that the replica took.
    pub step: ElectionStep,
}

/// An action in an election.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ElectionStep {
    /// The election timer expired, and the replica requested pre-votes.
    TimedOut,
    /// The replica incremented its term and requested votes.
    Campaigned {
        /// Whether the leader asked it to take over.
        is_transfer: bool,
    },
    /// The replica decided on a request for a vote or a pre-vote.
    Voted {
        /// The requester.
        candidate: Member,
        /// Whether the request was for a pre-vote.
        is_pre_vote: bool,
        /// The reason for a refusal, or `None` if the vote was granted.
        objection: Option<Objection>,
    },
    /// The replica became the leader.
    Won,
    /// The replica accepted this leader.
    Followed(Member),
    /// The replica stopped leading, without knowing of a later term.
    SteppedDown,
}

/// The reason why a replica refuses its vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Objection {
    /// The voter has already reached a later term.
    LaterTerm,
    /// The voter has a leader, or had one less than an election timeout ago.
    LeaderAlive,
    /// The voter has voted for this member in the same term.
    AlreadyVoted(Member),
    /// The voter's log ends in a later term than the candidate's (§5.4.1).
    NewerLog,
    /// The voter's log ends in the same term as the candidate's, but is longer (§5.4.1).
    LongerLog,
}

/// A bounded queue of events.
#[derive(Debug, Default)]
pub(crate) struct ElectionTrace(VecDeque<ElectionEvent>);

impl ElectionTrace {
    pub(crate) fn push(&mut self, event: ElectionEvent) {
        if self.0.len() == EVENTS_MAX {
            self.0.pop_front();
        }
        self.0.push_back(event);
    }

    pub(crate) fn pop(&mut self) -> Option<ElectionEvent> {
        self.0.pop_front()
    }
}

/// Counts of the replication messages that a driver has sent to one peer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Traffic {
    /// Appends and snapshot chunks.
    pub appends: u64,
    /// Heartbeats.
    pub heartbeats: u64,
    /// Replies to either.
    pub replies: u64,
}

impl Traffic {
    /// Counts a message, if it belongs to replication.
    #[inline]
    pub fn count<P>(&mut self, body: &Body<P>) {
        match body {
            Body::Append { .. } | Body::Snapshot { .. } => self.appends += 1,
            Body::Heartbeat { .. } | Body::Quiesce { .. } => self.heartbeats += 1,
            Body::AppendReply { .. }
            | Body::SnapshotReply { .. }
            | Body::HeartbeatReply { .. }
            | Body::Quiet { .. } => self.replies += 1,
            _ => {}
        }
    }
}
