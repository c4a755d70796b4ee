//! Linearizable reads by read index or leader lease (thesis §6.4).
//!
//! The leader records its commit index for all pending reads, starts one heartbeat round, and
//! releases the reads once a quorum acknowledges it. It serves no reads before it has committed an
//! entry in its term, because its commit index may be stale until then. At most two rounds are in
//! flight, and later reads share the next one. A leader with a lease needs no round. Followers and
//! learners request a read index from the leader, in one message for all their pending reads.
//!
//! Such a request is itself an acknowledgement: it was sent after the reads arrived, by a member
//! that had not voted in a later term. If the leader and that member form a quorum, as in a group
//! of three, no later leader existed when the reads arrived, and they need no round.

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::cmp::Reverse;
use core::time::Duration;

use kontiki_types::injection::{InjectedBug, injected};
use kontiki_types::{Index, Instant, Member};

use super::Raft;
use crate::{Body, Lease, Output, Payload, Reason, Refused, Role};

/// Maximum number of read rounds in flight. With one, a read could wait for two round trips; more
/// than two only add messages.
const ROUNDS_MAX: usize = 2;

/// Maximum number of `ReadIndex` requests in flight to the leader.
const BATCHES_MAX: usize = 16;

#[derive(Default)]
pub(crate) struct Reads {
    waiting: Vec<Read>,
    rounds: VecDeque<Round>,
    open: usize,
    spare: Vec<Read>,
}

struct Round {
    round: u64,
    index: Index,
    reads: Vec<Read>,
    /// The time at which the remaining peers are asked too.
    hedge_at: Instant,
}

enum Read {
    Local(u64),
    Remote { from: Member, id: u64 },
}

impl Reads {
    fn len(&self) -> usize {
        self.waiting.len() + self.open
    }

    pub(crate) fn hedge_at(&self) -> Instant {
        self.rounds.iter().map(|round| round.hedge_at).fold(Instant::MAX, Instant::min)
    }

    /// Returns whether a read round is in flight.
    pub(crate) fn has_open_round(&self) -> bool {
        !self.rounds.is_empty()
    }
}

/// Reads on a follower or learner that are waiting for a read index from the leader.
#[derive(Default)]
pub(crate) struct Forwarded {
    waiting: Vec<u64>,
    batches: VecDeque<Batch>,
    len: usize,
}

struct Batch {
    id: u64,
    tokens: Vec<u64>,
    resend_at: Instant,
    until: Instant,
}

impl Forwarded {
    pub(crate) fn deadline(&self) -> Instant {
        self.batches
            .iter()
            .map(|batch| batch.resend_at.min(batch.until))
            .min()
            .unwrap_or(Instant::MAX)
    }
}

impl<P: Payload> Raft<P> {
    /// Requests a read index. The result is an [`Output::ReadReady`] or [`Output::ReadFailed`] with
    /// the same token. A follower forwards the request to its leader.
    ///
    /// # Errors
    /// Returns [`Refused`] if the read was rejected. No output follows in that case.
    pub fn read(&mut self, now: Instant, token: u64) -> Result<(), Refused<()>> {
        self.changed = true;
        let refuse = |reason| Err(Refused { payload: (), reason });
        if self.waiting_reads() >= self.config.max_waiting_reads {
            return refuse(Reason::Full);
        }
        self.unquiesce(now);
        if let Some(lead) = &mut self.lead {
            lead.reads.waiting.push(Read::Local(token));
            return Ok(());
        }
        match self.check_leader() {
            Err(Reason::NotLeader { leader: Some(_) }) => {
                self.forwarded.waiting.push(token);
                self.forwarded.len += 1;
                Ok(())
            }
            Err(reason) => refuse(reason),
            Ok(()) => refuse(Reason::NotLeader { leader: None }),
        }
    }

    /// Makes a leader send each read round only to the fastest quorum, and to the other members if
    /// that has not answered after `delay`. By default, all members are asked at once.
    pub fn set_read_hedge_delay(&mut self, delay: Option<Duration>) {
        self.read_hedge_delay = delay;
    }

    pub(crate) fn waiting_reads(&self) -> usize {
        self.lead.as_ref().map_or(self.forwarded.len, |lead| lead.reads.len())
    }

    pub(crate) fn on_read_index(&mut self, from: Member, id: u64) {
        let has_room = self.waiting_reads() < self.config.max_waiting_reads;
        let known = self.knows(from);
        match &mut self.lead {
            Some(lead) if has_room && known => lead.reads.waiting.push(Read::Remote { from, id }),
            _ => self.send(from, Body::ReadIndexReply { id, index: None }),
        }
    }

    /// Starts a round for the queued reads, or serves them under the lease.
    pub(crate) fn flush_reads(&mut self, now: Instant) {
        // After a configuration change, the existing acknowledgements may already form a quorum.
        self.confirm_reads();
        let Some(lead) = &self.lead else { return };
        let knows_commit = self.commit >= lead.term_start || injected(InjectedBug::ReadBeforeNoop);
        if lead.reads.waiting.is_empty() || !knows_commit {
            return;
        }
        let woke = lead.awake_since > Instant(0) && injected(InjectedBug::QuietLeaderReads);
        if self.has_lease(now) || woke || injected(InjectedBug::ReadWithoutQuorum) {
            let Some(lead) = &mut self.lead else { return };
            let mut reads = core::mem::take(&mut lead.reads.waiting);
            self.answer_reads(&mut reads, Some(self.commit));
            if let Some(lead) = &mut self.lead {
                lead.reads.waiting = reads;
            }
            return;
        }
        self.answer_self_confirming_reads();
        let Some(lead) = &self.lead else { return };
        if lead.reads.waiting.is_empty() || lead.reads.rounds.len() >= ROUNDS_MAX {
            return;
        }
        let (round, hedge_at) = match self.read_hedge_delay {
            Some(delay) => (self.ask_fastest_quorum(now), now + delay),
            None => (self.broadcast_heartbeat(now), Instant::MAX),
        };
        let index = self.commit;
        if let Some(lead) = &mut self.lead {
            let reads = &mut lead.reads;
            let spare = core::mem::take(&mut reads.spare);
            let batch = core::mem::replace(&mut reads.waiting, spare);
            reads.open += batch.len();
            reads.rounds.push_back(Round { round, index, reads: batch, hedge_at });
        }
        self.confirm_reads();
    }

    /// Starts a round with the voters that answered first before, and returns its number. Regular
    /// heartbeats go on, and update that ranking.
    fn ask_fastest_quorum(&mut self, now: Instant) -> u64 {
        let Some(round) = self.lead.as_mut().map(|lead| lead.next_round(now)) else { return 0 };
        while let Some(lead) = &self.lead
            && !lead.quorum_value(true, false, |peer| peer.asked_round == round)
        {
            let unasked =
                lead.peers.iter().filter(|it| (it.voter || it.outgoing) && it.asked_round < round);
            let fastest = unasked.max_by_key(|it| (it.acked_round, Reverse(it.round_acked_at)));
            let Some(fastest) = fastest.map(|peer| peer.member) else { break };
            self.send_round(|member| member == fastest);
        }
        round
    }

    /// Asks the remaining peers if a round is overdue. The latest round confirms all earlier ones.
    pub(crate) fn hedge_reads(&mut self, now: Instant) {
        if let Some(lead) = self.lead.as_mut().filter(|lead| lead.reads.hedge_at() <= now) {
            lead.reads.rounds.iter_mut().for_each(|round| round.hedge_at = Instant::MAX);
            self.send_round(|_| true);
        }
    }

    /// Releases the reads of the members that form a quorum with the leader.
    fn answer_self_confirming_reads(&mut self) {
        let Some(lead) = &mut self.lead else { return };
        let mut waiting = core::mem::take(&mut lead.reads.waiting);
        let is_confirmed = |read: &mut Read| match *read {
            Read::Remote { from, .. } => lead.quorum_value(true, false, |peer| peer.member == from),
            Read::Local(_) => false,
        };
        let mut confirmed = waiting.extract_if(.., is_confirmed).collect();
        lead.reads.waiting = waiting;
        self.answer_reads(&mut confirmed, Some(self.commit));
    }

    /// Releases the reads whose round a quorum has acknowledged.
    pub(crate) fn confirm_reads(&mut self) {
        let Some(lead) = &mut self.lead else { return };
        if lead.reads.rounds.is_empty() {
            return;
        }
        let confirmed = lead.quorum_round();
        while let Some(lead) = &mut self.lead
            && let Some(round) = lead.reads.rounds.front_mut()
            && round.round <= confirmed
        {
            let index = round.index;
            let mut reads = core::mem::take(&mut round.reads);
            lead.reads.rounds.pop_front();
            lead.reads.open = lead.reads.open.saturating_sub(reads.len());
            self.answer_reads(&mut reads, Some(index));
            if let Some(lead) = &mut self.lead {
                lead.reads.spare = reads;
            }
        }
    }

    /// Returns whether the lease is valid. No other leader can be elected during the lease: a
    /// quorum withholds its votes for an election timeout after receiving the heartbeat, and the
    /// lease counts from the earlier time at which it was sent.
    pub(crate) fn has_lease(&self, now: Instant) -> bool {
        let (Some(Lease { drift_ppm }), Some(lead)) = (self.config.lease, &self.lead) else {
            return false;
        };
        if lead.lease_revoked || self.quiescent {
            return false;
        }
        let timeout = self.config.election_timeout.as_micros();
        let lease = timeout.saturating_mul(1_000_000) / (1_000_000 + u128::from(drift_ppm));
        // Keep the lease strictly shorter than the timeout, even with zero drift.
        let lease = u64::try_from(lease).unwrap_or(u64::MAX).saturating_sub(1);
        let since = if injected(InjectedBug::LeaseFromAnswer) {
            Some(lead.quorum_value(now, Instant(0), |peer| peer.acked_at))
        } else {
            lead.quorum_round_sent_at()
        };
        since.is_some_and(|since| now.0 < since.0.saturating_add(lease))
    }

    fn answer_reads(&mut self, reads: &mut Vec<Read>, index: Option<Index>) {
        for read in reads.drain(..) {
            match (read, index) {
                (Read::Local(token), Some(index)) => {
                    self.outbox.push_back(Output::ReadReady { token, index });
                }
                (Read::Local(token), None) => self.outbox.push_back(Output::ReadFailed { token }),
                (Read::Remote { from, id }, index) => {
                    if let Some(index) = index {
                        self.commit_is_awaited(from.node, index);
                    }
                    self.send(from, Body::ReadIndexReply { id, index });
                }
            }
        }
    }

    pub(crate) fn fail_reads(&mut self) {
        let Some(lead) = &mut self.lead else { return };
        let mut reads = core::mem::take(&mut lead.reads);
        for mut round in reads.rounds.drain(..) {
            self.answer_reads(&mut round.reads, None);
        }
        self.answer_reads(&mut reads.waiting, None);
    }

    /// Sends one `ReadIndex` request to the leader for all queued reads.
    pub(crate) fn flush_forwarded(&mut self, now: Instant) {
        if self.forwarded.waiting.is_empty() || self.forwarded.batches.len() >= BATCHES_MAX {
            return;
        }
        let (Some(leader), Role::Follower) = (self.leader, self.role) else {
            return self.fail_forwarded();
        };
        // The id must be unique across restarts: a reply to a request from before a restart would
        // carry a stale read index.
        let id = self.rng.next();
        let tokens = core::mem::take(&mut self.forwarded.waiting);
        self.forwarded.batches.push_back(Batch {
            id,
            tokens,
            resend_at: now + self.config.heartbeat,
            until: now + self.config.election_timeout.saturating_mul(2),
        });
        self.send(leader, Body::ReadIndex { id });
    }

    pub(crate) fn on_read_index_reply(&mut self, from: Member, id: u64, index: Option<Index>) {
        if self.leader != Some(from) {
            return self.dropped += 1;
        }
        let position = self.forwarded.batches.iter().position(|batch| batch.id == id);
        let Some(batch) = position.and_then(|at| self.forwarded.batches.remove(at)) else { return };
        self.answer_forwarded(batch.tokens, index);
    }

    /// Fails expired `ReadIndex` requests and resends unanswered ones.
    pub(crate) fn tick_forwarded(&mut self, now: Instant) {
        while let Some(batch) = self.forwarded.batches.front()
            && now >= batch.until
        {
            let Some(batch) = self.forwarded.batches.pop_front() else { break };
            self.answer_forwarded(batch.tokens, None);
        }
        let Some(leader) = self.leader else { return };
        let mut batches = core::mem::take(&mut self.forwarded.batches);
        for batch in batches.iter_mut().filter(|batch| now >= batch.resend_at) {
            batch.resend_at = now + self.config.heartbeat;
            self.send(leader, Body::ReadIndex { id: batch.id });
        }
        self.forwarded.batches = batches;
    }

    pub(crate) fn fail_forwarded(&mut self) {
        if self.forwarded.len == 0 {
            return;
        }
        for batch in core::mem::take(&mut self.forwarded.batches) {
            self.answer_forwarded(batch.tokens, None);
        }
        let waiting = core::mem::take(&mut self.forwarded.waiting);
        self.answer_forwarded(waiting, None);
    }

    fn answer_forwarded(&mut self, tokens: Vec<u64>, index: Option<Index>) {
        self.forwarded.len = self.forwarded.len.saturating_sub(tokens.len());
        for token in tokens {
            self.outbox.push_back(match index {
                Some(index) => Output::ReadReady { token, index },
                None => Output::ReadFailed { token },
            });
        }
    }
}
