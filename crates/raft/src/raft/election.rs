//! Leader election: pre-vote, voting and leader stickiness.
//!
//! - When its randomized election timeout expires, a replica first runs a pre-vote, which changes
//!   no persistent state (thesis §9.6). Only if a quorum grants it does the replica increment its
//!   term and request votes (§5.2).
//! - A replica votes at most once per term, and only for a candidate whose log is at least as
//!   up-to-date as its own (§5.4.1). It replies once the vote is durable. A candidate likewise
//!   sends its requests only once its own vote is durable.
//! - Leader stickiness: for one election timeout after a leader's message or a restart, a replica
//!   ignores vote requests and does not adopt their term (§6), except during a leadership transfer.
//!   So does a leader that still has a quorum.
//! - A replica answers vote requests even if its own configuration does not list it as a voter,
//!   because that configuration may be stale.
//! - An election takes two syncs in a row, which may outlast the timeout. So the timer allows for the
//!   local disk's latency, and doubles with each failed election until there is a leader. Pre-vote
//!   retries, stickiness and leases keep their timing.
//! - A candidate retransmits unanswered vote requests (§5.1). Otherwise each lost message would cost a
//!   term, and double the timeout.

use core::time::Duration;

use kontiki_types::injection::{InjectedBug, injected};
use kontiki_types::{Instant, LogId, Member, Term};

use super::Raft;
use super::durability::HeldOutput;
use crate::{Body, ElectionEvent, ElectionStep, Message, Objection, Payload, Role, StorageSpace};

/// The number of times that the election timeout doubles. By default, it then exceeds the write deadline.
const BACKOFF_DOUBLINGS_MAX: u32 = 3;

/// The least backoff of a replica with a full disk. As the leader it would refuse writes, so the others go first.
const FULL_DISK_DOUBLINGS: u32 = 2;

impl<P: Payload> Raft<P> {
    /// Returns the oldest election event that has not been taken. Call it after draining
    /// [`Raft::poll`], or not at all: events are only for observability.
    pub fn take_election_event(&mut self) -> Option<ElectionEvent> {
        self.trace.pop()
    }

    /// Returns the time left on the election timer and its current timeout, if it is running.
    pub fn election_timer(&self, now: Instant) -> Option<(Duration, Duration)> {
        let is_electable =
            matches!(self.role, Role::Follower | Role::PreCandidate | Role::Candidate);
        (is_electable && !self.quiescent && self.may_campaign())
            .then(|| (self.election_at.since(now), self.randomized_timeout))
    }

    pub(crate) fn record(&mut self, term: Term, step: ElectionStep) {
        self.trace.push(ElectionEvent { term, last: self.log.last(), step });
    }

    /// Returns whether this replica may campaign. It may even if an uncommitted configuration
    /// removes it, since it may have the only sufficiently up-to-date log (thesis §4.2.2). Its own
    /// vote does not count in that case.
    pub(crate) fn may_campaign(&self) -> bool {
        let me = self.config.me;
        let commit = self.commit.max(self.log.base().id.index);
        !self.removed
            && !self.is_installing()
            && (self.membership().is_voter(me)
                || self.log.membership_at(commit).1.is_voter(me)
                || self
                    .log
                    .memberships(commit, self.log.last().index)
                    .any(|(_, membership)| membership.is_voter(me)))
    }

    /// Returns when [`Self::tick_election`] is next due.
    #[inline]
    pub(crate) fn election_deadline(&self) -> Instant {
        match self.role {
            Role::Candidate => self.election_at.min(self.vote_retry_at),
            _ => self.election_at,
        }
    }

    pub(crate) fn tick_election(&mut self, now: Instant) {
        if now < self.election_deadline() {
            return;
        }
        if now < self.election_at {
            return self.retransmit_vote_requests(now);
        }
        if self.seeks_leader() {
            let term = self.term();
            self.send_to_voters(|from, to| Message { from, to, term, body: Body::Wake });
        }
        if !self.may_campaign()
            || self.disk_is_stalled(now)
            || !self.durability.has_hard_state()
            || self.term().next() == Term(u64::MAX)
        {
            return self.reset_election_timer(now);
        }
        self.request_pre_votes(now);
    }

    /// Resets the election timer to a random time between one and two election timeouts, with backoff.
    pub(crate) fn reset_election_timer(&mut self, now: Instant) {
        self.draw_election_timeout();
        self.election_at = now + self.randomized_timeout;
    }

    pub(crate) fn draw_election_timeout(&mut self) {
        let least =
            if self.storage_space == StorageSpace::Enough { 0 } else { FULL_DISK_DOUBLINGS };
        let doublings = self.leaderless_terms.saturating_sub(1).clamp(least, BACKOFF_DOUBLINGS_MAX);
        let timeout = self.config.election_timeout.saturating_mul(1 << doublings);
        self.randomized_timeout = self.rng.between(timeout, timeout.saturating_mul(2));
    }

    /// Postpones the election timer once the local term and vote are durable, since the other voters
    /// have yet to sync theirs.
    pub(crate) fn await_other_disks(&mut self, now: Instant) {
        self.election_at = self.election_at.max(now) + self.sync_allowance();
    }

    /// Returns the time in which a peer with a disk like the local one finishes its current sync and
    /// another.
    pub(crate) fn sync_allowance(&self) -> Duration {
        self.write_latency.saturating_mul(2).min(self.config.write_deadline)
    }

    /// Sets a short, jittered election timer, to retry after a transient failure.
    fn schedule_retry(&mut self, now: Instant) {
        let heartbeat = self.config.heartbeat;
        self.election_at = now + self.rng.between(heartbeat, heartbeat.saturating_mul(2));
    }

    /// Becomes a follower in `term`, which is the current term or a later one. `leader` is `None`
    /// if not yet known.
    pub(crate) fn become_follower(&mut self, now: Instant, term: Term, leader: Option<Member>) {
        if core::mem::take(&mut self.quiescent) {
            self.reset_election_timer(now);
        }
        if self.role == Role::Leader {
            if self.is_transferring() {
                // The target's disk may be slower, and this replica would win its leadership back.
                self.leaderless_terms = BACKOFF_DOUBLINGS_MAX;
            }
            self.drop_leader_state();
            self.reset_election_timer(now);
        }
        if term > self.term() {
            self.hard_state = crate::HardState { term, vote: None };
            self.durability.hard_state_changed();
            self.verified = kontiki_types::Index(0);
            self.pending_ack = None;
            self.leaderless_terms = self.leaderless_terms.saturating_add(1);
        }
        if self.leader != leader {
            self.leader = leader;
            self.fail_forwarded();
        }
        self.role = Role::Follower;
        self.votes.clear();
    }

    fn drop_leader_state(&mut self) {
        // Unsealed proposals were never sent or written, so they can be dropped.
        self.pending.clear();
        self.pending_cost = 0;
        self.fail_reads();
        self.lead = None;
    }

    fn request_pre_votes(&mut self, now: Instant) {
        if self.leader.take().is_some() {
            self.fail_forwarded();
        }
        self.role = Role::PreCandidate;
        self.record(self.term().next(), ElectionStep::TimedOut);
        self.votes.clear();
        self.votes.push((self.config.me, true));
        // Retry soon: some voters may still be sticking to the old leader, and will grant their
        // votes shortly.
        self.schedule_retry(now);
        if self.is_elected() {
            return self.campaign(now, false);
        }
        let term = self.term().next();
        let last = self.log.last();
        self.send_to_voters(|from, to| Message { from, to, term, body: Body::PreVote { last } });
    }

    /// Starts an election: increments the term, votes for itself, and requests votes once that is
    /// durable.
    pub(crate) fn campaign(&mut self, now: Instant, transfer: bool) {
        let term = self.term().next();
        self.become_follower(now, term, None);
        self.hard_state.vote = Some(self.config.me);
        self.role = Role::Candidate;
        self.record(term, ElectionStep::Campaigned { is_transfer: transfer });
        self.reset_election_timer(now);
        self.is_transfer_campaign = transfer;
        self.vote_retry_at = Instant::MAX;
        for message in self.unanswered_vote_requests() {
            self.durability.hold(HeldOutput::Send(message.into()));
        }
        self.durability.hold(HeldOutput::OwnVote(term));
    }

    fn unanswered_vote_requests(&self) -> alloc::vec::Vec<Message<P>> {
        let (last, transfer) = (self.log.last(), self.is_transfer_campaign);
        let voters = self.other_voters().into_iter().filter(|&voter| !self.has_voted(voter));
        voters.map(|to| self.message(to, Body::Vote { last, transfer })).collect()
    }

    fn retransmit_vote_requests(&mut self, now: Instant) {
        let requests = self.unanswered_vote_requests();
        self.outbox.extend(requests.into_iter().map(crate::Output::Send));
        self.schedule_vote_retry(now);
    }

    fn schedule_vote_retry(&mut self, now: Instant) {
        self.vote_retry_at = now + self.config.heartbeat + self.sync_allowance();
    }

    pub(crate) fn own_vote_is_durable(&mut self, now: Instant, term: Term) {
        if self.role == Role::Candidate && term == self.term() {
            self.schedule_vote_retry(now);
            self.count_vote(now, self.config.me, true);
        }
    }

    pub(crate) fn on_pre_vote(&mut self, now: Instant, from: Member, term: Term, last: LogId) {
        let objection = if term <= self.term() {
            Some(Objection::LaterTerm)
        } else if self.sticks_to_leader(now, from) {
            Some(Objection::LeaderAlive)
        } else {
            self.objection_to_log(last)
        };
        self.record(term, ElectionStep::Voted { candidate: from, is_pre_vote: true, objection });
        let granted = objection.is_none();
        let mut reply = self.message(from, Body::PreVoteReply { granted });
        if granted {
            // Delay our own campaign, to avoid a split vote.
            if self.role == Role::Follower {
                self.election_at = self.election_at.max(now + self.config.heartbeat);
            }
            reply.term = term;
        }
        self.outbox.push_back(crate::Output::Send(reply));
    }

    pub(crate) fn on_pre_vote_reply(
        &mut self,
        now: Instant,
        from: Member,
        term: Term,
        granted: bool,
    ) {
        if granted {
            if self.role == Role::PreCandidate && term == self.term().next() {
                self.count_vote(now, from, true);
            }
        } else if term > self.term() && self.knows(from) {
            let previous_deadline = self.election_at;
            self.become_follower(now, term, None);
            self.election_at = self.election_at.min(previous_deadline);
        }
    }

    pub(crate) fn on_vote(
        &mut self,
        now: Instant,
        from: Member,
        term: Term,
        last: LogId,
        transfer: bool,
    ) {
        let decision =
            |objection| ElectionStep::Voted { candidate: from, is_pre_vote: false, objection };
        if term >= self.term()
            && self.sticks_to_leader(now, from)
            && !transfer
            && !injected(InjectedBug::LeaseBrokenByVote)
        {
            return self.record(term, decision(Some(Objection::LeaderAlive)));
        }
        if term > self.term() {
            self.become_follower(now, term, None);
        }
        let objection = match self.hard_state.vote {
            _ if term < self.term() => Some(Objection::LaterTerm),
            Some(other) if other != from => Some(Objection::AlreadyVoted(other)),
            _ if self.leader.is_some() => Some(Objection::LeaderAlive),
            _ => self.objection_to_log(last),
        };
        let granted = objection.is_none();
        // A retransmission leaves the timer alone, since the candidate may be unable to receive replies.
        let is_retransmission = granted && self.hard_state.vote.is_some();
        if !is_retransmission {
            self.record(term, decision(objection));
        }
        if granted && !is_retransmission {
            self.hard_state.vote = Some(from);
            self.durability.hard_state_changed();
            self.become_follower(now, term, None);
            self.reset_election_timer(now);
        }
        let reply = self.message(from, Body::VoteReply { granted });
        if injected(InjectedBug::VoteBeforeSync) {
            return self.outbox.push_back(crate::Output::Send(reply));
        }
        self.durability.hold(HeldOutput::Send(reply.into()));
    }

    fn objection_to_log(&self, last: LogId) -> Option<Objection> {
        let is_same_term = last.term == self.log.last().term;
        let objection = if is_same_term { Objection::LongerLog } else { Objection::NewerLog };
        (!self.is_up_to_date(last)).then_some(objection)
    }

    /// Returns whether a log that ends with `last` is at least as up-to-date as ours (§5.4.1).
    fn is_up_to_date(&self, last: LogId) -> bool {
        if injected(InjectedBug::VoteForShorterLog) {
            return last.index >= self.log.last().index;
        }
        last >= self.log.last()
    }

    pub(crate) fn on_vote_reply(&mut self, now: Instant, from: Member, granted: bool) {
        if self.role == Role::Candidate {
            self.count_vote(now, from, granted);
        }
    }

    fn count_vote(&mut self, now: Instant, from: Member, granted: bool) {
        if self.has_voted(from) {
            return;
        }
        // Ignore votes from non-voters.
        if !self.membership().is_voter(from) {
            self.dropped += u64::from(from != self.config.me);
            return;
        }
        self.votes.push((from, granted));
        if self.is_elected() {
            match self.role {
                Role::PreCandidate => self.campaign(now, false),
                Role::Candidate => self.become_leader(now),
                _ => {}
            }
        } else if self.role == Role::Candidate && self.is_lost() {
            // The election is lost. Retry early, but give other candidates a head start.
            let (heartbeat, timeout) = (self.config.heartbeat, self.config.election_timeout);
            let retry = now + self.rng.between(heartbeat, timeout);
            self.election_at = self.election_at.min(retry);
        }
    }

    fn has_voted(&self, voter: Member) -> bool {
        self.votes.iter().any(|(member, _)| *member == voter)
    }

    fn is_elected(&self) -> bool {
        self.membership().majority(|member| self.votes.contains(&(member, true)))
    }

    fn is_lost(&self) -> bool {
        !self.membership().majority(|member| !self.votes.contains(&(member, false)))
    }

    /// Returns whether leader stickiness forbids voting for `candidate`.
    fn sticks_to_leader(&self, now: Instant, candidate: Member) -> bool {
        // A quiescent leader sends no heartbeats, so presume that it is alive, unless it is the
        // candidate and has therefore stepped down.
        let presumes_alive = (self.quiescent || now < self.wake_grace_until)
            && self.leader.is_some_and(|leader| leader != candidate);
        match self.role {
            Role::Leader => {
                self.quiescent
                    || now < self.sticky_until
                    || self.has_quorum_since(now, self.config.election_timeout)
            }
            _ => now < self.sticky_until || presumes_alive,
        }
    }

    fn send_to_voters(&mut self, build: impl Fn(Member, Member) -> Message<P>) {
        for to in self.other_voters() {
            let message = build(self.config.me, to);
            self.outbox.push_back(crate::Output::Send(message));
        }
    }

    fn other_voters(&self) -> alloc::vec::Vec<Member> {
        let membership = self.membership();
        let mut voters: alloc::vec::Vec<_> = membership
            .voters
            .iter()
            .chain(&membership.outgoing)
            .copied()
            .filter(|&member| member != self.config.me)
            .collect();
        voters.sort_unstable();
        voters.dedup();
        voters
    }
}
