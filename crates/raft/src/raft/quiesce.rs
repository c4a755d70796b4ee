//! Quiescence: an idle group stops its timers and heartbeats.
//!
//! - A leader sends [`Body::Quiesce`] in place of a heartbeat once it has been idle for
//!   [`Config::quiesce_after`](crate::Config::quiesce_after), and all its peers are reachable and
//!   have the whole committed log on disk. A follower in exactly that state quiesces and replies.
//!   The leader quiesces once all followers have replied. If a reply is missing, the next heartbeat
//!   is a regular one and wakes the group.
//! - A replica wakes on any request from its driver, and on any message from a member except the
//!   quiesce request and its reply. A follower that wakes also wakes its leader ([`Body::Wake`]),
//!   and grants it one more election timeout, so that the leader is not deposed for having been
//!   quiescent.
//! - A restarted replica does not know its leader. A voter wakes the group with its pre-vote, and a
//!   learner sends [`Body::Wake`] to all voters at each election timeout.
//! - **A quiescent replica cannot detect a failed leader.** The driver monitors each node, on
//!   behalf of all groups, and calls [`Raft::peer_down`].
//!
//! Safety does not depend on quiescence: votes, terms and commitment work the same. A quiescent
//! leader holds no lease, and has no confirmed round after waking, so it serves no read until a
//! quorum responds. Quiescence can make a replica refuse a vote that it would have granted, but
//! never the reverse.

use kontiki_types::{Index, Instant, LogId, Member, Term};

use super::{Raft, is_from_leader};
use crate::{Body, Payload, Role, Session};

impl<P: Payload> Raft<P> {
    /// Returns whether this replica is quiescent: it runs no timers and sends nothing until it is
    /// woken.
    pub fn is_quiescent(&self) -> bool {
        self.quiescent
    }

    /// Prevents quiescence while `awake` is set, waking the replica if necessary. For a driver with
    /// unfinished work, such as a request that is waiting for a new leader.
    pub fn keep_awake(&mut self, now: Instant, awake: bool) {
        self.quiesce_disabled = awake;
        if awake && self.quiescent {
            self.wake(now);
        }
    }

    /// Wakes this replica, which in turn wakes the group.
    pub fn wake(&mut self, now: Instant) {
        if self.quiescent {
            self.unquiesce(now);
            self.heartbeat_now(now);
            self.wake_leader();
        }
        self.reset_idle_timer(now);
    }

    /// Reports that the node of `member` has been silent for about an election timeout, or has
    /// restarted. If `member` is the leader, a quiescent follower wakes, and campaigns within
    /// another election timeout unless the leader responds. Call this for all the node's groups,
    /// each time it goes silent.
    pub fn peer_down(&mut self, now: Instant, member: Member) {
        if self.leader != Some(member) {
            return;
        }
        self.wake_grace_until = Instant(0);
        if self.quiescent {
            self.quiescent = false;
            self.changed = true;
            let timeout = self.config.election_timeout;
            self.election_at = now + self.rng.between(core::time::Duration::ZERO, timeout);
            self.wake_leader();
        }
    }

    /// Leaves quiescence and restarts the timers.
    pub(crate) fn unquiesce(&mut self, now: Instant) {
        if !core::mem::take(&mut self.quiescent) {
            return;
        }
        self.changed = true;
        let next = self.next_heartbeat(now);
        if let Some(lead) = &mut self.lead {
            // No heartbeats were sent while quiescent, so check-quorum counts from now.
            lead.awake_since = now;
            lead.heartbeat_at = next;
        } else {
            self.election_at = now + self.randomized_timeout;
            self.wake_grace_until = now + self.config.election_timeout;
        }
        self.reset_idle_timer(now);
    }

    /// Schedules an immediate heartbeat, for wake-ups that no append or read round would propagate.
    fn heartbeat_now(&mut self, now: Instant) {
        if let Some(lead) = &mut self.lead {
            lead.heartbeat_at = lead.heartbeat_at.min(now);
        }
    }

    /// Returns whether this is a learner without a leader, in a group that may be quiescent.
    pub(crate) fn seeks_leader(&self) -> bool {
        self.leader.is_none()
            && self.config.quiesce_after.is_some()
            && self.membership().learners.contains(&self.config.me)
    }

    fn wake_leader(&mut self) {
        if self.role == Role::Follower
            && let Some(leader) = self.leader
        {
            self.send(leader, Body::Wake);
        }
    }

    fn reset_idle_timer(&mut self, now: Instant) {
        if let Some(lead) = &mut self.lead {
            lead.busy_at = now;
            lead.quiesce_round = 0;
        }
    }

    /// Wakes on a message, unless it is part of the quiesce handshake, stale, or from an unknown
    /// member.
    pub(crate) fn unquiesce_on_message(
        &mut self,
        now: Instant,
        from: Member,
        term: Term,
        body: &Body<P>,
    ) {
        let is_leader_message = is_from_leader(body);
        let stays_quiescent = match body {
            Body::Quiesce { .. } => term == self.term(),
            Body::Quiet { .. } => true,
            Body::PreVote { .. } | Body::Vote { .. } => !self.knows(from),
            _ => term < self.term() || !is_leader_message && !self.knows(from),
        };
        if !stays_quiescent {
            self.unquiesce(now);
            self.heartbeat_now(now);
            if self.leader != Some(from) {
                self.wake_leader();
            }
        }
    }

    /// Resets the leader's idle timer if there was activity since the last drain.
    pub(crate) fn record_activity(&mut self, now: Instant) {
        if self.config.quiesce_after.is_none() {
            return;
        }
        let state = (self.log.last().index, self.commit);
        let reads = self.waiting_reads() > 0;
        let Some(lead) = &mut self.lead else { return };
        if lead.seen != state || reads || lead.transfer.is_some() {
            lead.seen = state;
            lead.busy_at = now;
            lead.quiesce_round = 0;
        }
    }

    /// Returns whether the leader considers the group idle enough to quiesce.
    fn may_quiesce(&self, now: Instant) -> bool {
        let (Some(after), Some(lead)) = (self.config.quiesce_after, &self.lead) else {
            return false;
        };
        let (last, commit) = (self.log.last().index, self.commit);
        let recent = self.config.heartbeat.saturating_mul(2);
        !self.quiesce_disabled
            && now.since(lead.busy_at) >= after
            && commit == last
            && self.pending.is_empty()
            && self.waiting_reads() == 0
            && lead.transfer.is_none()
            && self.durability.is_idle(&self.log)
            && lead.peers.iter().all(|peer| {
                peer.departing.is_none() && peer.has_log(last) && now.since(peer.acked_at) <= recent
            })
    }

    /// Broadcasts `Quiesce` in place of a heartbeat if the group may quiesce. Returns whether it
    /// did.
    pub(crate) fn request_quiesce(&mut self, now: Instant) -> bool {
        if let Some(lead) = &mut self.lead
            && core::mem::take(&mut lead.quiesce_round) > 0
        {
            // Some follower did not accept the previous request.
            lead.busy_at = now;
            return false;
        }
        if !self.may_quiesce(now) {
            return false;
        }
        let (last, commit, next) = (self.log.last(), self.commit, self.next_heartbeat(now));
        let (me, term) = (self.config.me, self.term());
        let Some(lead) = &mut self.lead else { return false };
        lead.heartbeat_at = next;
        let round = lead.next_round(now);
        lead.quiesce_round = round;
        for peer in &mut lead.peers {
            peer.commit_sent = commit;
            let body = Body::Quiesce { session: peer.session, last, commit, round };
            let message = crate::Message { from: me, to: peer.member, term, body };
            self.outbox.push_back(crate::Output::Send(message));
        }
        self.quiesce_if_all_quiet(now);
        true
    }

    pub(crate) fn on_quiesce(
        &mut self,
        now: Instant,
        from: Member,
        session: Session,
        last: LogId,
        commit: Index,
        round: u64,
    ) {
        if !self.on_leader_contact(now, from) {
            return;
        }
        self.commit_to(commit.min(self.verified));
        let agrees = last == self.log.last()
            && last.index <= self.verified
            && commit == self.commit
            && commit == last.index
            && self.durability.is_idle(&self.log)
            && !self.is_installing()
            && self.waiting_reads() == 0
            && !self.quiesce_disabled;
        if !agrees {
            self.unquiesce(now);
            return self.reply_to_heartbeat(from, session, round);
        }
        self.quiescent = true;
        self.send(from, Body::Quiet { session, round });
    }

    pub(crate) fn on_quiet(&mut self, now: Instant, from: Member, session: Session, round: u64) {
        let Some(lead) = self.lead.as_mut() else { return };
        let (latest, requested) = (lead.round, lead.quiesce_round);
        let Some(peer) = lead.peer_in_session(from, session) else { return };
        if round > latest {
            return self.dropped += 1;
        }
        peer.acked_at = now;
        peer.acked_round = peer.acked_round.max(round);
        if round == requested {
            peer.quiesced_round = round;
        }
        self.confirm_reads();
        self.quiesce_if_all_quiet(now);
    }

    /// Handles a `Wake` message by scheduling an immediate heartbeat.
    pub(crate) fn on_wake(&mut self, now: Instant, from: Member) {
        if !self.knows(from) {
            return self.dropped += 1;
        }
        self.heartbeat_now(now);
        self.reset_idle_timer(now);
    }

    fn quiesce_if_all_quiet(&mut self, now: Instant) {
        let is_allowed = self.may_quiesce(now);
        let Some(lead) = &mut self.lead else { return };
        let requested = lead.quiesce_round;
        if requested > 0
            && is_allowed
            && lead.peers.iter().all(|peer| peer.quiesced_round == requested)
        {
            lead.quiesce_round = 0;
            // Drop the lease: another leader may be elected while this one is quiescent.
            lead.clear_rounds();
            self.quiescent = true;
        }
    }
}
