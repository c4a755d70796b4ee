//! Raft messages.
//!
//! Each message type is a variant with only the fields it needs. A message identifies its sender
//! and recipient in full ([`Member`]: node, incarnation, replica), and a replica drops messages
//! addressed to any other member.

use alloc::boxed::Box;
use alloc::vec::Vec;

use kontiki_types::{Index, LogId, Member, Term};

use crate::{Entries, SnapshotMeta};

/// A message between two replicas of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message<P> {
    /// The sender.
    pub from: Member,
    /// The recipient.
    pub to: Member,
    /// The sender's term. Pre-votes and granted pre-vote replies instead carry the term that the
    /// candidate would campaign in.
    pub term: Term,
    /// The message type and its fields.
    pub body: Body<P>,
}

/// A replication session id. A session lasts while a leader replicates to a member without removing
/// it. Replies echo the request's session, and replies from other sessions are ignored.
pub type Session = u64;

/// The body of a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Body<P> {
    /// A pre-vote request, which does not change the recipient's term or vote (thesis §9.6).
    PreVote {
        /// The last entry of the candidate's log.
        last: LogId,
    },
    /// Reply to [`Body::PreVote`].
    PreVoteReply {
        /// Whether the sender would vote for the candidate.
        granted: bool,
    },
    /// A vote request for the message's term (§5.2).
    #[doc(alias = "RequestVote")]
    Vote {
        /// The last entry of the candidate's log.
        last: LogId,
        /// Whether this election is a leadership transfer. The leader has then given up its lease,
        /// so the recipient may vote despite recent contact with it.
        transfer: bool,
    },
    /// Reply to [`Body::Vote`].
    VoteReply {
        /// Whether the sender voted for the candidate. The vote is durable before the reply is
        /// sent.
        granted: bool,
    },
    /// A request to append entries after `prev` (§5.3).
    #[doc(alias = "AppendEntries")]
    Append {
        /// The replication session.
        session: Session,
        /// The entry immediately before `entries`.
        prev: LogId,
        /// The leader's commit index.
        commit: Index,
        /// Contiguous entries, starting at `prev.index + 1`.
        entries: Entries<P>,
    },
    /// Reply to [`Body::Append`]. Also acknowledges an installed snapshot.
    AppendReply {
        /// The request's session.
        session: Session,
        /// The outcome of the append.
        result: AppendResult,
    },
    /// A leader heartbeat. Never waits for a disk at either end.
    Heartbeat {
        /// The replication session.
        session: Session,
        /// The leader's commit index. The recipient commits only as far as its log is known to
        /// match the leader's.
        commit: Index,
        /// The heartbeat round, incremented on each broadcast. Used for reads, leases and
        /// check-quorum.
        round: u64,
    },
    /// Reply to [`Body::Heartbeat`].
    HeartbeatReply {
        /// The request's session.
        session: Session,
        /// The request's round.
        round: u64,
        /// The last index at which the sender's log is known to match the leader's, durable or not.
        /// The leader uses it only to detect lost appends.
        received: Index,
        /// The durable part of `received`, which replaces a lost append acknowledgement. 0 if
        /// unknown.
        matched: Index,
    },
    /// A commit index update, sent when no other message would carry it. Has no reply.
    Commit {
        /// The commit index, capped at the recipient's match index.
        commit: Index,
    },
    /// A snapshot chunk.
    #[doc(alias = "InstallSnapshot")]
    Snapshot {
        /// The replication session.
        session: Session,
        /// The snapshot's metadata.
        meta: Box<SnapshotMeta>,
        /// The chunk's byte offset in the snapshot.
        offset: u64,
        /// The chunk's data.
        data: Vec<u8>,
    },
    /// Reply to [`Body::Snapshot`]. A completed installation is acknowledged by
    /// [`Body::AppendReply`].
    SnapshotReply {
        /// The request's session.
        session: Session,
        /// The snapshot's last entry and content hash.
        snapshot: Box<(LogId, u128)>,
        /// The offset of the next chunk to send.
        next: u64,
    },
    /// A request to quiesce, sent by an idle leader in place of a heartbeat. An idle follower in
    /// exactly this state stops its timers and replies [`Body::Quiet`]. Any other follower replies
    /// [`Body::HeartbeatReply`].
    Quiesce {
        /// The replication session.
        session: Session,
        /// The last entry of the leader's log.
        last: LogId,
        /// The leader's commit index.
        commit: Index,
        /// The heartbeat round, as in [`Body::Heartbeat`].
        round: u64,
    },
    /// Reply to [`Body::Quiesce`]: the sender has stopped its timers. Also acknowledges the
    /// heartbeat round.
    Quiet {
        /// The request's session.
        session: Session,
        /// The request's round.
        round: u64,
    },
    /// A follower's request that the leader wake the group, or prove that it is alive. The leader
    /// responds with heartbeats.
    Wake,
    /// A request to campaign immediately, for leadership transfer (thesis §3.10).
    TimeoutNow,
    /// A request for a read index, on behalf of the sender's pending reads (thesis §6.4).
    ReadIndex {
        /// A request id, chosen by the sender and echoed in the reply.
        id: u64,
    },
    /// Reply to [`Body::ReadIndex`].
    ReadIndexReply {
        /// The request's id.
        id: u64,
        /// The read index, or `None` if the sender cannot provide one, for example because it is no
        /// longer the leader.
        index: Option<Index>,
    },
    /// Reply to a leader's message from a stale term. Carries the newer term.
    Stale,
}

/// The outcome of an append.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AppendResult {
    /// The follower's log matches the leader's up to this index, and is durable.
    Matched(Index),
    /// The follower's log does not contain `prev`.
    Rejected {
        /// The index of the rejected `prev`.
        prev: Index,
        /// The follower's last entry at or before `prev` whose term is at most that of `prev`. The
        /// logs can only match at or before this entry (end of §5.3).
        hint: LogId,
    },
    /// Backpressure: the follower has too many committed but unapplied entries. It still replies to
    /// heartbeats, and the leader retries.
    Full,
}
