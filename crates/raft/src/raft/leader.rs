//! Leader state: peers, heartbeat rounds and timers.
//!
//! Invariants
//! - `peers` holds all other members of the current configuration, plus recently removed ones.
//! - Every quorum (commit, check-quorum, reads, leases) needs a majority of the voters and, in a
//!   joint configuration, also of the outgoing voters. The leader counts itself only where it is a
//!   voter, so a leader that is being removed replicates without counting itself (§6).

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::time::Duration;

use kontiki_types::injection::{InjectedBug, injected};
use kontiki_types::{Index, Instant, LogId, Member};

use super::Raft;
use super::progress::{Progress, ProgressState};
use super::read::Reads;
use super::transfer::Transferring;
use crate::{Body, Entry, EntryData, Membership, Payload, PeerStatus, Role, Session};

/// Maximum number of rounds whose send times are kept. Far more than are ever in flight.
const ROUNDS_MAX: usize = 1024;

/// The number of election timeouts for which a removed member is notified of its removal.
const DEPARTING_TIMEOUTS: u32 = 10;

/// The number of write deadlines after which a disk counts as hung rather than slow.
const HUNG_DEADLINES: u32 = 5;

pub(crate) struct Leader {
    pub(crate) peers: Vec<Progress>,
    /// The index of the term's first entry. Once it is committed, so are all earlier entries, and
    /// the leader's commit index is current.
    pub(crate) term_start: Index,
    /// The latest heartbeat round.
    pub(crate) round: u64,
    /// The send times of recent rounds.
    rounds: VecDeque<(u64, Instant)>,
    pub(crate) heartbeat_at: Instant,
    /// The deadline for peer maintenance. Unlike `heartbeat_at`, it is not postponed by read
    /// rounds.
    maintenance_at: Instant,
    sessions: Session,
    me_voter: bool,
    me_outgoing: bool,
    joint: bool,
    pub(crate) transfer: Option<Transferring>,
    /// Whether the lease was given up for the rest of the term, before sending `TimeoutNow`.
    pub(crate) lease_revoked: bool,
    pub(crate) reads: Reads,
    /// The time of the last activity, and in `seen` the last index and commit index at that time.
    pub(crate) busy_at: Instant,
    pub(crate) seen: (Index, Index),
    /// The round of the outstanding `Quiesce` request, or 0 if there is none.
    pub(crate) quiesce_round: u64,
    /// The time at which this leader last woke from quiescence.
    pub(crate) awake_since: Instant,
    /// An entry that was committed without the local disk, which still lacks it, and the time of that.
    overtaken: Option<(Index, Instant)>,
    /// The time at which a leader that stays despite its stalled disk reconsiders.
    disk_check_at: Instant,
    /// While entries are uncommitted: the commit index, and the time at which replication counts as
    /// stalled unless that index advances or a lagging voter makes progress.
    pub(crate) commit_watch: Option<(Index, Instant)>,
}

impl Leader {
    fn new(term_start: Index, now: Instant) -> Self {
        Self {
            peers: Vec::new(),
            term_start,
            round: 0,
            rounds: VecDeque::new(),
            heartbeat_at: now,
            maintenance_at: now,
            sessions: 0,
            me_voter: false,
            me_outgoing: false,
            joint: false,
            transfer: None,
            lease_revoked: false,
            reads: Reads::default(),
            busy_at: now,
            seen: (Index(0), Index(0)),
            quiesce_round: 0,
            awake_since: Instant(0),
            overtaken: None,
            disk_check_at: now,
            commit_watch: None,
        }
    }

    pub(crate) fn peer(&self, member: Member) -> Option<&Progress> {
        self.peers.iter().find(|peer| peer.member == member)
    }

    /// Returns the progress of a reply's sender, if the reply belongs to its current session.
    pub(crate) fn peer_in_session(
        &mut self,
        from: Member,
        session: Session,
    ) -> Option<&mut Progress> {
        let accepts_any = injected(InjectedBug::OldSessionCounts);
        let is_in_session = |peer: &Progress| peer.session == session || accepts_any;
        self.peers.iter_mut().find(|peer| peer.member == from && is_in_session(peer))
    }

    /// Updates the peers after a configuration change.
    fn update_peers(
        &mut self,
        me: Member,
        membership: &Membership,
        next: Index,
        now: Instant,
        timeout: Duration,
    ) {
        self.me_voter = membership.voters.contains(&me);
        self.me_outgoing = membership.outgoing.contains(&me);
        self.joint = membership.is_joint();
        // A member that is removed and added again gets a new session, which invalidates its
        // earlier replies.
        self.peers.retain(|peer| peer.departing.is_none() || !membership.contains(peer.member));
        for peer in &mut self.peers {
            if peer.departing.is_none() && !membership.contains(peer.member) {
                peer.departing = Some(now + timeout);
            }
        }
        for member in membership.members().filter(|&member| member != me) {
            if !self.peers.iter().any(|peer| peer.member == member) {
                self.sessions += 1;
                self.peers.push(Progress::new(member, self.sessions, next, now));
            }
        }
        for peer in &mut self.peers {
            peer.voter = membership.voters.contains(&peer.member);
            peer.outgoing = membership.outgoing.contains(&peer.member);
        }
        self.peers.sort_unstable_by_key(|peer| peer.member);
    }

    /// Returns the highest value that a quorum has reached, or `lowest`. The quadratic search is
    /// deliberately simple, since groups are small.
    pub(crate) fn quorum_value<T: Ord + Copy>(
        &self,
        local: T,
        lowest: T,
        value_of: impl Fn(&Progress) -> T,
    ) -> T {
        let majority = |value: T, counts: fn(&Progress) -> bool, me_counts: bool| {
            let mut total = usize::from(me_counts);
            let mut reached = usize::from(me_counts && local >= value);
            for peer in self.peers.iter().filter(|&peer| counts(peer)) {
                total += 1;
                reached += usize::from(value_of(peer) >= value);
            }
            if injected(InjectedBug::LearnerCounts) {
                let learners = self.peers.iter().filter(|peer| !peer.voter && !peer.outgoing);
                reached += learners.filter(|peer| value_of(peer) >= value).count();
            }
            reached > total / 2
        };
        let mut best = lowest;
        for value in self.peers.iter().map(&value_of).chain([local]) {
            if value > best
                && (self.joint && injected(InjectedBug::OldMajorityOnly)
                    || majority(value, |peer| peer.voter, self.me_voter))
                && (!self.joint || majority(value, |peer| peer.outgoing, self.me_outgoing))
            {
                best = value;
            }
        }
        best
    }

    /// Returns the lowest index that can commit after `commit` (§5.4.2).
    pub(crate) fn next_commit(&self, commit: Index) -> Index {
        commit.next().max(self.term_start)
    }

    /// Returns the latest round acknowledged by a quorum.
    pub(crate) fn quorum_round(&self) -> u64 {
        self.quorum_value(self.round, 0, |peer| peer.acked_round)
    }

    /// Returns when the latest quorum-acknowledged round was *sent*.
    pub(crate) fn quorum_round_sent_at(&self) -> Option<Instant> {
        let quorum_round = self.quorum_round();
        self.rounds.iter().find(|(round, _)| *round == quorum_round).map(|&(_, sent)| sent)
    }

    /// Forgets the send times of all rounds, which invalidates the lease.
    pub(crate) fn clear_rounds(&mut self) {
        self.rounds.clear();
    }

    /// Starts a heartbeat round and returns its number.
    pub(crate) fn next_round(&mut self, now: Instant) -> u64 {
        self.round += 1;
        self.rounds.push_back((self.round, now));
        let quorum_round = self.quorum_round();
        while self
            .rounds
            .front()
            .is_some_and(|&(round, _)| round < quorum_round || self.rounds.len() > ROUNDS_MAX)
        {
            self.rounds.pop_front();
        }
        self.round
    }
}

impl<P: Payload> Raft<P> {
    /// Becomes the leader and appends an entry in the new term. Entries from earlier terms can only
    /// be committed indirectly, through such an entry (§5.4.2, §8).
    pub(crate) fn become_leader(&mut self, now: Instant) {
        self.role = Role::Leader;
        self.leader = Some(self.config.me);
        self.leaderless_terms = 0;
        self.votes.clear();
        self.fail_forwarded();
        let term_start = self.next_index();
        self.lead = Some(Box::new(Leader::new(term_start, now)));
        self.apply_membership(now);
        // A group's first entry is its initial configuration, so that joining replicas find it in
        // the log. It also serves as the term's no-op.
        let (id, membership) = self.log.membership();
        let first_entry = if id == LogId::ZERO {
            EntryData::Membership(membership.clone())
        } else {
            EntryData::Noop
        };
        self.append_own(first_entry);
    }

    /// Appends a leader-generated entry after all pending proposals.
    pub(crate) fn append_own(&mut self, data: EntryData<P>) -> LogId {
        self.seal();
        let id = LogId::new(self.term(), self.next_index());
        self.log.append([Entry { id, data }].into_iter().collect());
        id
    }

    /// Updates the leader's peers to match the current configuration.
    pub(crate) fn apply_membership(&mut self, now: Instant) {
        let timeout = self.config.election_timeout.saturating_mul(DEPARTING_TIMEOUTS);
        let (_, membership) = self.log.membership();
        let next = self.log.last().index.next();
        if let Some(lead) = &mut self.lead {
            lead.update_peers(self.config.me, membership, next, now, timeout);
        }
    }

    pub(crate) fn tick_leader(&mut self, now: Instant) {
        // Step down if the disk or replication has stalled. Heartbeats would otherwise prevent the
        // election of a healthy leader.
        let is_stalled = self.disk_is_stalled(now);
        let blocks_on_disk =
            is_stalled && (self.has_faster_quorum(now) || self.may_block_quorum(now));
        if blocks_on_disk || self.may_miss_healthy_quorum(now) {
            self.transfer_immediately(now);
            return self.become_follower(now, self.term(), None);
        }
        // Check-quorum (thesis §6.2).
        if !self.has_quorum_since(now, self.check_quorum_timeout()) {
            return self.become_follower(now, self.term(), None);
        }
        self.tick_transfer(now);
        self.hedge_reads(now);
        let (last, interval) = (self.log.last().index, self.config.heartbeat);
        let Some(lead) = &mut self.lead else { return };
        if is_stalled {
            lead.disk_check_at = now + interval;
        }
        if let Some((_, check_at)) = lead.commit_watch.as_mut().filter(|it| now >= it.1) {
            *check_at = now + interval;
        }
        let is_due = now >= lead.heartbeat_at;
        if !is_due && now < lead.maintenance_at {
            return;
        }
        lead.maintenance_at = now + interval * 2;
        lead.peers.retain(|peer| peer.departing.is_none_or(|until| now < until));
        if is_due {
            // Appends double as heartbeats (§5.2), so send one only if a peer is idle or slow to
            // reply: its append may be lost or waiting for a slow disk, which a heartbeat bypasses.
            // Leases and pending reads always need rounds, and the next round replaces a lost one.
            let is_idle = self.config.lease.is_some()
                || lead.reads.has_open_round()
                || lead.peers.iter().any(|peer| {
                    let timeout = if peer.has_log(last) { interval } else { interval / 2 };
                    now.since(peer.sent_at) >= timeout || now.since(peer.acked_at) > interval * 2
                });
            if self.request_quiesce(now) {
                // The `Quiesce` message replaces the heartbeat.
            } else if is_idle {
                self.broadcast_heartbeat(now);
            } else {
                let next = self.next_heartbeat(now);
                if let Some(lead) = &mut self.lead {
                    lead.heartbeat_at = next;
                }
            }
        }
        self.tick_catchup(now);
    }

    pub(crate) fn leader_deadline(&self) -> Instant {
        let Some(lead) = &self.lead else { return Instant::MAX };
        let disk = self.durability.oldest().map(|since| since + self.config.write_deadline);
        let disk = disk.map(|deadline| deadline.max(lead.disk_check_at));
        let transfer = lead.transfer.as_ref().map(|transfer| transfer.until);
        let needs_maintenance = |peer: &Progress| peer.departing.is_some() || peer.is_in_snapshot();
        let maintenance = lead.peers.iter().any(needs_maintenance).then_some(lead.maintenance_at);
        let commit = lead.commit_watch.map(|(_, check_at)| check_at);
        let others = [disk, commit, transfer, maintenance]
            .into_iter()
            .flatten()
            .min()
            .unwrap_or(Instant::MAX);
        lead.heartbeat_at.min(others).min(lead.reads.hedge_at())
    }

    /// Returns when the next heartbeat is due, after one sent at `now`.
    pub(crate) fn next_heartbeat(&self, now: Instant) -> Instant {
        let next = now + self.config.heartbeat;
        let interval = u64::try_from(self.config.heartbeat.as_micros()).unwrap_or(u64::MAX);
        match next.0.checked_rem(interval) {
            Some(remainder) if self.config.align_heartbeats => Instant(next.0 - remainder),
            _ => next,
        }
    }

    /// Broadcasts a heartbeat round and returns its number.
    pub(crate) fn broadcast_heartbeat(&mut self, now: Instant) -> u64 {
        let next = self.next_heartbeat(now);
        let Some(lead) = &mut self.lead else { return 0 };
        lead.heartbeat_at = next;
        let round = lead.next_round(now);
        self.send_round(|_| true);
        round
    }

    /// Sends the latest round to the peers that match `predicate`, unless they have been sent it.
    pub(crate) fn send_round(&mut self, predicate: impl Fn(Member) -> bool) {
        let Some(lead) = &mut self.lead else { return };
        let (me, term, round) = (self.config.me, self.hard_state.term, lead.round);
        for peer in
            lead.peers.iter_mut().filter(|it| it.asked_round < round && predicate(it.member))
        {
            // The commit index may exceed the follower's log. The follower commits only entries
            // that it has verified, and learns how far it lags.
            let body = Body::Heartbeat { session: peer.session, commit: self.commit, round };
            peer.asked_round = round;
            peer.commit_sent = peer.commit_sent.max(self.commit.min(peer.matched));
            let message = crate::Message { from: me, to: peer.member, term, body };
            self.outbox.push_back(crate::Output::Send(message));
        }
    }

    /// Returns whether a quorum has replied within the last `timeout`.
    pub(crate) fn has_quorum_since(&self, now: Instant, timeout: Duration) -> bool {
        self.lead.as_ref().is_some_and(|lead| {
            let last_ack = lead.quorum_value(now, Instant(0), |peer| peer.acked_at);
            let last_ack = last_ack.max(lead.awake_since);
            now.since(last_ack) <= timeout
        })
    }

    /// Returns the check-quorum timeout, which equals the maximum election timeout.
    fn check_quorum_timeout(&self) -> Duration {
        self.config.election_timeout.saturating_mul(2)
    }

    pub(crate) fn disk_is_stalled(&self, now: Instant) -> bool {
        self.durability.oldest().is_some_and(|since| now >= since + self.config.write_deadline)
    }

    /// Returns whether the other voters commit much faster than the local disk syncs. Otherwise no
    /// successor could be elected, or do better. Equally slow disks overtake each other too, but for at
    /// most half of a write's time.
    fn has_faster_quorum(&self, now: Instant) -> bool {
        let overtaken = self.lead.as_ref().and_then(|lead| lead.overtaken);
        overtaken.zip(self.durability.oldest()).is_some_and(|((index, since), oldest)| {
            let margin =
                (now.since(oldest) / 4 * 3).min(self.config.write_deadline.saturating_mul(2));
            index > self.durability.durable() && now.since(since) >= margin
        })
    }

    /// Returns whether the local disk hangs, and the other voters might commit without it. They cannot
    /// prove that if some are cut off from the leader, or need entries from its disk. So a voter
    /// counts unless it responds, takes appends, and has synced no more than the leader.
    fn may_block_quorum(&self, now: Instant) -> bool {
        let (Some(lead), Some(oldest)) = (&self.lead, self.durability.oldest()) else {
            return false;
        };
        let is_no_better = |peer: &Progress| {
            matches!(peer.state, ProgressState::Replicate)
                && !peer.reading
                && now.since(peer.acked_at) <= self.check_quorum_timeout()
                && peer.matched <= self.durability.durable()
        };
        now.since(oldest) >= self.config.write_deadline.saturating_mul(HUNG_DEADLINES)
            && lead.quorum_value(false, false, |peer| !is_no_better(peer))
    }

    /// Returns whether replication has stalled at the followers, and the other voters might commit under
    /// another leader. A follower with a hung disk answers heartbeats, so check-quorum passes even if the
    /// leader is cut off from a healthy quorum. A voter counts unless it responds and fails to sync what
    /// it is sent. [`Self::may_block_quorum`] covers a stall of the local disk.
    fn may_miss_healthy_quorum(&self, now: Instant) -> bool {
        let Some(lead) = &self.lead else { return false };
        let needed = lead.next_commit(self.commit);
        let may_be_healthy = |peer: &Progress| {
            peer.matched >= needed
                || peer.reading
                || now.since(peer.acked_at) > self.check_quorum_timeout()
        };
        lead.commit_watch.is_some_and(|(commit, check_at)| commit == self.commit && now >= check_at)
            && self.durability.durable() >= needed
            && lead.quorum_value(false, false, may_be_healthy)
    }

    /// Starts the timer for stalled replication, restarts it after a commit, or stops it.
    fn watch_commit(&mut self, now: Instant) {
        let Some(lead) = &mut self.lead else { return };
        if self.commit == self.log.last().index {
            lead.commit_watch = None;
        } else if lead.commit_watch.is_none_or(|(commit, _)| commit != self.commit) {
            let timeout = self.config.write_deadline.saturating_mul(HUNG_DEADLINES);
            lead.commit_watch = Some((self.commit, now + timeout));
        }
    }

    /// Generates the leader's outputs during a drain.
    pub(crate) fn flush_leader(&mut self, now: Instant) {
        let durable = self.durability.durable();
        if self.commit > durable
            && let Some(lead) = &mut self.lead
            && lead.overtaken.is_none_or(|(index, _)| index <= durable)
        {
            lead.overtaken = Some((self.commit, now));
        }
        self.leave_joint(now);
        self.watch_commit(now);
        self.record_activity(now);
        self.flush_reads(now);
        self.flush_appends(now);
        self.flush_transfer();
    }

    /// Returns the members that reject entries they previously acknowledged. Their storage was
    /// lost, wiped or restored from an older copy, and they restarted under their old identity.
    ///
    /// Replication to them makes no progress. Replace each with a new member; see the crate
    /// documentation. Empty unless this replica is the leader.
    pub fn members_with_lost_storage(&self) -> impl Iterator<Item = Member> + '_ {
        let peers = self.lead.iter().flat_map(|lead| &lead.peers);
        peers.filter(|peer| peer.has_lost_storage()).map(|peer| peer.member)
    }

    /// Returns whether this leader has received a reply from `member` later than `time`, which must
    /// not precede the election or the addition of the member.
    pub fn has_reply_since(&self, member: Member, time: Instant) -> bool {
        let mut peers = self.lead.iter().flat_map(|lead| &lead.peers);
        peers.any(|peer| peer.member == member && peer.acked_at > time)
    }

    pub(crate) fn peer_status(&self) -> Vec<PeerStatus> {
        let Some(lead) = &self.lead else { return Vec::new() };
        let now = lead.heartbeat_at;
        let timeout = self.config.election_timeout + self.config.heartbeat;
        let current = lead.peers.iter().filter(|peer| peer.departing.is_none());
        current.map(|peer| peer.status(now.since(peer.acked_at) <= timeout)).collect()
    }

    /// Returns the removed members that this leader still replicates to, so that they learn of their
    /// removal.
    #[doc(hidden)]
    pub fn departing_members(&self) -> impl Iterator<Item = Member> {
        let peers = self.lead.iter().flat_map(|lead| &lead.peers);
        peers.filter(|peer| peer.departing.is_some()).map(|peer| peer.member)
    }
}

impl Progress {
    pub(crate) fn is_in_snapshot(&self) -> bool {
        matches!(self.state, ProgressState::Snapshot(_))
    }
}
