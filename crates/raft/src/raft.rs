//! The Raft replica: state, event entry points and outputs.
//!
//! This module holds the shared parts: the fields, the driver API, message dispatch, timers and
//! output ordering. The protocol rules are in `election`, `proposal`, `replication`, `follower`,
//! `read`, `change`, `transfer`, `quiesce` and `snapshot`, each with its own `impl Raft` block.

mod change;
mod durability;
mod election;
mod follower;
mod invariants;
mod leader;
mod progress;
mod proposal;
mod quiesce;
mod read;
mod replication;
mod snapshot;
mod transfer;

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;

use kontiki_types::injection::{InjectedBug, injected};
use kontiki_types::{Index, Instant, LogId, Member, Term};

use crate::log::Log;
use crate::recovery::recover_log;
use crate::rng::Rng;
use crate::trace::{ElectionStep, ElectionTrace};
use crate::{
    AppendResult, Body, Config, Entry, HardState, Membership, Message, Output, Payload, Reason,
    Receipt, Recovered, RestartError, Role, Session, Status, StorageSpace,
};
use durability::{Durability, HeldOutput};
use leader::Leader;
use read::Forwarded;
use snapshot::{SnapshotSource, Staging};

/// A replica of a Raft group.
///
/// Feed it events, then drain [`Raft::poll`]. See the crate documentation for the caller's
/// responsibilities.
pub struct Raft<P> {
    pub(crate) config: Config,
    pub(crate) rng: Rng,
    pub(crate) hard_state: HardState,
    pub(crate) role: Role,
    pub(crate) leader: Option<Member>,
    pub(crate) log: Log<P>,
    /// Proposals not yet sealed into the log. Empty unless this replica is the leader.
    pub(crate) pending: Vec<Entry<P>>,
    pub(crate) pending_cost: u64,
    /// The commit index. Never decreases.
    pub(crate) commit: Index,
    /// The highest commit index received from a leader. May exceed the local log.
    pub(crate) leader_commit: Index,
    /// The last index emitted for apply, always durable. Invariant:
    /// `applied <= emitted <= commit`.
    pub(crate) emitted: Index,
    /// The applied index, as reported by the driver.
    pub(crate) applied: Index,
    /// The byte offsets (see [`Log`]) of `commit` and `applied`.
    pub(crate) commit_cost: u64,
    pub(crate) applied_cost: u64,
    pub(crate) durability: Durability<P>,
    /// Leader state. `Some` if and only if `role` is leader.
    pub(crate) lead: Option<Box<Leader>>,
    /// The votes or pre-votes received in the current campaign.
    pub(crate) votes: Vec<(Member, bool)>,
    /// The last index known to match the log of the current term's leader.
    pub(crate) verified: Index,
    /// The end of leader stickiness: no votes are granted before this time. Set on each message
    /// from a leader, and at startup, since a restart forgets the last such message.
    pub(crate) sticky_until: Instant,
    /// Whether the replica is quiescent; see `quiesce`. Only a leader, or a follower with a known
    /// leader, can quiesce.
    pub(crate) quiescent: bool,
    /// Whether the driver has disabled quiescence with `keep_awake`.
    pub(crate) quiesce_disabled: bool,
    /// The end of the grace period after waking. Until then the leader is presumed alive, since it
    /// may still be quiescent.
    pub(crate) wake_grace_until: Instant,
    /// The current randomized election timeout.
    pub(crate) randomized_timeout: core::time::Duration,
    pub(crate) election_at: Instant,
    /// When a candidate retransmits its unanswered vote requests.
    pub(crate) vote_retry_at: Instant,
    /// Whether the current campaign is for a leadership transfer.
    pub(crate) is_transfer_campaign: bool,
    /// The number of terms that this replica has entered since it last had a leader, which sets
    /// the election backoff. A leader that hands over starts above zero.
    pub(crate) leaderless_terms: u32,
    /// The time that the latest write batch took to become durable.
    pub(crate) write_latency: core::time::Duration,
    /// Whether an event since the last drain may have produced outputs.
    pub(crate) changed: bool,
    /// The pending acknowledgement for all appends since the last drain.
    pub(crate) pending_ack: Option<(Member, Session, Index)>,
    pub(crate) staging: Option<Staging>,
    pub(crate) snapshots: SnapshotSource,
    pub(crate) forwarded: Forwarded,
    /// See [`Raft::set_read_hedge_delay`].
    pub(crate) read_hedge_delay: Option<core::time::Duration>,
    pub(crate) storage_space: StorageSpace,
    /// See [`Raft::set_avoided_successors`].
    pub(crate) avoided_successors: Vec<kontiki_types::NodeId>,
    pub(crate) removed: bool,
    /// The index up to which a removed follower syncs and emits its entries before it stops.
    pub(crate) removed_after: Index,
    pub(crate) outbox: VecDeque<Output<P>>,
    last_role_emitted: (Role, Term, Option<Member>),
    mismatch: Option<(Member, Member)>,
    pub(crate) dropped: u64,
    trace: ElectionTrace,
    /// The term and commit index when the invariants were last checked.
    checked_term: Term,
    checked_commit: Index,
}

impl<P: Payload> Raft<P> {
    /// Starts a replica as a follower, from its recovered state. `seed` randomizes the election
    /// timeouts, and must differ across replicas and restarts.
    ///
    /// # Errors
    /// Returns a [`RestartError`] if `config` is invalid, or if the recovered state is inconsistent
    /// and must not be used.
    pub fn new(
        config: Config,
        recovered: Recovered<P>,
        seed: u64,
        now: Instant,
    ) -> Result<Self, RestartError> {
        if config.heartbeat.is_zero()
            || config.heartbeat.saturating_mul(3) > config.election_timeout
            || config.max_append_bytes == 0
            || config.max_inflight_appends == 0
            || config.max_inflight_bytes == 0
            || config.snapshot_chunk_bytes == 0
        {
            return Err(RestartError::Config);
        }
        let log = recover_log(&recovered, config.max_append_bytes)?;
        let applied = recovered.applied;
        let mut rng = Rng::new(seed);
        let nonce = rng.next();
        let randomized_timeout =
            rng.between(config.election_timeout, config.election_timeout.saturating_mul(2));
        let cost = log.cost_at(applied);
        let mut raft = Self {
            durability: Durability::new(nonce, log.last().index),
            sticky_until: if injected(InjectedBug::LeaseForgottenAtStart) {
                now
            } else {
                now + config.election_timeout
            },
            rng,
            hard_state: recovered.hard_state,
            role: Role::Follower,
            leader: None,
            log,
            pending: Vec::new(),
            pending_cost: 0,
            commit: applied,
            emitted: applied,
            applied,
            commit_cost: cost,
            applied_cost: cost,
            lead: None,
            votes: Vec::new(),
            verified: Index(0),
            leader_commit: Index(0),
            quiescent: false,
            quiesce_disabled: false,
            wake_grace_until: Instant(0),
            randomized_timeout,
            election_at: now + randomized_timeout,
            vote_retry_at: Instant::MAX,
            is_transfer_campaign: false,
            leaderless_terms: 0,
            write_latency: core::time::Duration::ZERO,
            changed: true,
            pending_ack: None,
            staging: None,
            snapshots: SnapshotSource::default(),
            forwarded: Forwarded::default(),
            read_hedge_delay: None,
            storage_space: StorageSpace::Enough,
            avoided_successors: Vec::new(),
            removed: false,
            removed_after: Index(0),
            outbox: VecDeque::new(),
            last_role_emitted: (Role::Follower, recovered.hard_state.term, None),
            mismatch: None,
            dropped: 0,
            trace: ElectionTrace::default(),
            checked_term: recovered.hard_state.term,
            checked_commit: applied,
            config,
        };
        let base = raft.log.base().id.index;
        raft.detect_removal(base, applied);
        raft.evict();
        Ok(raft)
    }

    /// Bootstraps a voter of a new group with the configuration `initial`. Like [`Raft::new`] with
    /// [`Recovered::initial`], except that the first write batch contains the initial
    /// configuration, so restarts need nothing but the storage.
    ///
    /// Call it again after a crash before that batch was durable, since the replica has promised
    /// nothing by then. Never call it for a member that lost its storage; see the crate
    /// documentation.
    ///
    /// # Errors
    /// See [`Raft::new`].
    pub fn bootstrap(
        config: Config,
        initial: Membership,
        seed: u64,
        now: Instant,
    ) -> Result<Self, RestartError> {
        let mut raft = Self::new(config, Recovered::initial(initial), seed, now)?;
        raft.durability.base_changed();
        Ok(raft)
    }

    /// Processes a message from another replica. Never panics, even on a malformed message.
    pub fn receive(&mut self, now: Instant, message: Message<P>) {
        if matches!(self.role, Role::Faulted | Role::Removed) {
            return;
        }
        let Message { from, to, term, body } = message;
        let had_output = self.changed || self.quiescent || term != self.term();
        self.changed = true;
        if to != self.config.me {
            if is_from_leader(&body) && self.is_succeeded_by(to) {
                self.on_message_for_successor(from, to, term);
            }
            return self.on_mismatch(from, to);
        }
        // The maximum term could never be incremented for another election.
        if from == self.config.me || term == Term(u64::MAX) {
            return self.dropped += 1;
        }
        if self.quiescent {
            self.unquiesce_on_message(now, from, term, &body);
        }
        if injected(InjectedBug::TimerResetByAnything) {
            self.election_at = now + self.randomized_timeout;
        }
        // Votes and pre-votes bypass the term checks below: their term is not always adopted.
        match body {
            Body::PreVote { last } => return self.on_pre_vote(now, from, term, last),
            Body::PreVoteReply { granted } => {
                return self.on_pre_vote_reply(now, from, term, granted);
            }
            Body::Vote { last, transfer } => return self.on_vote(now, from, term, last, transfer),
            _ => {}
        }
        if term < self.term() {
            // A stale leader must learn the newer term, or a replica with the highest term could
            // never follow a leader again. Stale replies are simply dropped.
            if let Body::Heartbeat { session, round, .. } = body
                && injected(InjectedBug::LeaseFromNewerTerm)
            {
                let (received, matched) = (Index(0), Index(0));
                let body = Body::HeartbeatReply { session, round, received, matched };
                let reply = Message { from: self.config.me, to: from, term, body };
                return self.outbox.push_back(Output::Send(reply));
            }
            if is_from_leader(&body) {
                self.send(from, Body::Stale);
            }
            if is_from_leader(&body) || !injected(InjectedBug::StaleReplyCounts) {
                return;
            }
        }
        if term > self.term() {
            // A leader may be missing from this replica's configuration, but a reply can only come
            // from a known member.
            if !is_from_leader(&body) && !self.knows(from) {
                return self.dropped += 1;
            }
            self.become_follower(now, term, None);
        }
        match body {
            Body::Append { session, prev, commit, entries } => {
                self.on_append(now, from, session, prev, commit, entries);
            }
            Body::Heartbeat { session, commit, round } => {
                self.on_heartbeat(now, from, session, commit, round);
            }
            Body::Commit { commit } => self.on_commit(now, from, commit),
            Body::Snapshot { session, meta, offset, data } => {
                self.on_snapshot(now, from, session, meta, offset, data);
            }
            Body::Quiesce { session, last, commit, round } => {
                self.on_quiesce(now, from, session, last, commit, round);
            }
            Body::Quiet { session, round } => self.on_quiet(now, from, session, round),
            Body::Wake => self.on_wake(now, from),
            Body::TimeoutNow => self.on_timeout_now(now, from),
            Body::VoteReply { granted } => self.on_vote_reply(now, from, granted),
            Body::AppendReply { session, result } => {
                // Most append replies produce no output, so skip the flush unless this one does.
                self.changed = self.on_append_reply(now, from, session, result) || had_output;
            }
            Body::HeartbeatReply { session, round, received, matched } => {
                self.on_heartbeat_reply(now, from, session, round, received, matched);
            }
            Body::SnapshotReply { session, snapshot, next } => {
                self.on_snapshot_reply(now, from, session, *snapshot, next);
            }
            Body::ReadIndex { id } => self.on_read_index(from, id),
            Body::ReadIndexReply { id, index } => self.on_read_index_reply(from, id, index),
            Body::PreVote { .. } | Body::PreVoteReply { .. } | Body::Vote { .. } | Body::Stale => {}
        }
    }

    /// Fires all expired timers. Deliver queued messages first: after a process pause, they may
    /// include the heartbeats that prevent a timeout.
    pub fn tick(&mut self, now: Instant) {
        self.changed = true;
        match self.role {
            _ if self.quiescent => {}
            Role::Leader => self.tick_leader(now),
            Role::Follower | Role::PreCandidate | Role::Candidate => self.tick_election(now),
            Role::Removed | Role::Faulted => {}
        }
        self.tick_forwarded(now);
    }

    /// Returns when [`Raft::tick`] is next due, or [`Instant::MAX`] for never.
    ///
    /// Query it after every drain of [`Raft::poll`], and reset the timer. Any call may move the
    /// deadline earlier, even from "never".
    pub fn next_deadline(&self) -> Instant {
        let role = match self.role {
            _ if self.quiescent => Instant::MAX,
            Role::Leader => self.leader_deadline(),
            Role::Follower | Role::PreCandidate | Role::Candidate
                if self.may_campaign() || self.seeks_leader() =>
            {
                self.election_deadline()
            }
            _ => Instant::MAX,
        };
        role.min(self.forwarded.deadline())
    }

    /// Returns [`Self::next_deadline`] if it is before `limit`. This is faster for a driver whose
    /// timer is already set, since most messages only postpone the election.
    #[inline]
    pub fn next_deadline_before(&self, limit: Instant) -> Option<Instant> {
        let deadline_bound = match self.role {
            _ if self.quiescent => Instant::MAX,
            Role::Follower | Role::PreCandidate | Role::Candidate => self.election_deadline(),
            Role::Leader => self.leader_deadline(),
            _ => Instant::MAX,
        };
        // Skipping the check for a running timer is safe, because it can only make the deadline later.
        if deadline_bound.min(self.forwarded.deadline()) >= limit {
            return None;
        }
        Some(self.next_deadline()).filter(|deadline| *deadline < limit)
    }

    /// Processes the receipt of a durable write batch.
    pub fn persisted(&mut self, now: Instant, receipt: Receipt) {
        if self.role == Role::Faulted {
            return;
        }
        let oldest = self.durability.oldest();
        let is_electing = self.leader.is_none() && !self.durability.has_hard_state();
        if !self.durability.persisted(receipt) {
            return self.dropped += 1;
        }
        self.write_latency = now.since(oldest.unwrap_or(now));
        if is_electing && self.durability.has_hard_state() {
            self.await_other_disks(now);
        }
        let commit = self.commit;
        if self.durability.may_release() {
            self.release(now);
        }
        if self.role == Role::Leader {
            self.advance_commit();
        }
        let may_emit = self.commit.min(self.durability.durable()) > self.emitted;
        self.changed |= may_emit || self.commit > commit || self.removed;
    }

    /// Reports a failed write, which leaves the durable state unknown. The replica gives up
    /// leadership and stops permanently.
    pub fn persist_failed(&mut self, now: Instant) {
        if self.role == Role::Faulted {
            return;
        }
        // Queued outputs may depend on writes that are now lost.
        self.outbox.clear();
        self.transfer_immediately(now);
        self.become_follower(now, self.term(), None);
        self.fail_forwarded();
        self.durability.abandon();
        self.pending_ack = None;
        self.role = Role::Faulted;
        self.emit_role_change();
        self.outbox.push_back(Output::Faulted);
    }

    /// Reports that the state machine has applied all entries up to `index`.
    pub fn applied(&mut self, now: Instant, index: Index) {
        let _ = now;
        let index = index.min(self.emitted);
        if index > self.applied {
            self.applied = index;
            self.applied_cost = self.log.cost_at(index);
            self.evict();
        }
    }

    /// Evicts durable, applied entries that exceed the log cache size.
    fn evict(&mut self) {
        if let Some(keep) = self.config.log_cache_bytes {
            self.log.evict(keep, self.applied.min(self.durability.durable()));
        }
    }

    /// Like [`Raft::compact_up_to`], but discards the result.
    pub fn compact(&mut self, upto: Index) {
        let _ = self.compact_up_to(upto);
    }

    /// Compacts the log up to at most `upto`, and returns the last compacted index. The next write
    /// batch carries the new base.
    ///
    /// Compaction is held back by unapplied entries, by a snapshot being built or installed, and by
    /// a follower that is receiving a snapshot and will need the entries after it. In that case,
    /// retry when the state machine has persisted more, or after a second. An unresponsive follower
    /// pins the log for at most 64 election timeouts, and a stalled transfer for at most 256.
    pub fn compact_up_to(&mut self, upto: Index) -> Index {
        let upto = upto.min(self.applied).min(self.compaction_limit());
        if upto > self.log.base().id.index && upto <= self.durability.durable() {
            self.log.compact(upto);
            self.durability.base_changed();
            self.changed = true;
        }
        self.log.base().id.index
    }

    /// Marks the storage as nearly full, or clears the mark. This only makes the replica refuse
    /// proposals. Set it while there is still room for votes, no-ops and configurations. `true` is
    /// equivalent to [`StorageSpace::Reserved`].
    pub fn set_storage_full(&mut self, full: bool) {
        let space = if full { StorageSpace::Reserved } else { StorageSpace::Enough };
        self.set_storage_space(space);
    }

    /// Sets the available storage space. This only affects which proposals are refused.
    pub fn set_storage_space(&mut self, space: StorageSpace) {
        let was_full = core::mem::replace(&mut self.storage_space, space) != StorageSpace::Enough;
        if was_full != (space != StorageSpace::Enough) {
            self.draw_election_timeout();
        }
    }

    /// Returns the value last passed to [`Raft::set_storage_space`].
    pub fn storage_space(&self) -> StorageSpace {
        self.storage_space
    }

    /// Returns the next output. Call it until it returns `None` after every batch of events.
    /// Draining less often gives larger batches.
    ///
    /// # Panics
    /// Panics if a bug in this crate has broken an invariant. No input can cause that.
    #[inline]
    pub fn poll(&mut self, now: Instant) -> Option<Output<P>> {
        if self.outbox.is_empty() {
            if !self.changed {
                return None;
            }
            self.flush(now);
        }
        self.outbox.pop_front()
    }

    /// Returns whether [`Raft::poll`] may return an output. Not every event produces one.
    #[inline]
    pub fn has_output(&self) -> bool {
        self.changed || !self.outbox.is_empty()
    }

    /// Generates the outputs for all events since the last drain: first messages that peers are
    /// waiting for, then the local write, then entries to apply.
    #[inline(never)]
    fn flush(&mut self, now: Instant) {
        self.changed = false;
        if self.role == Role::Faulted {
            return;
        }
        if !self.pending.is_empty() {
            self.seal();
        }
        if self.role == Role::Leader {
            self.flush_leader(now);
        }
        self.flush_forwarded(now);
        self.flush_acknowledgement();
        self.emit_role_change();
        // The driver deletes a removed replica's log, and a late write would recreate it.
        if self.durability.has_unwritten(&self.log) && self.role != Role::Removed {
            let batch = self.durability.next_batch(&self.log, self.hard_state, now);
            self.outbox.push_back(Output::Write(batch));
        }
        self.durability.assign_held();
        // Release held messages whose batches are already durable.
        if self.durability.may_release() {
            self.release(now);
        }
        if self.removed
            && self.role != Role::Removed
            && (self.role == Role::Leader || self.removed_after <= self.durability.durable())
        {
            self.stop_removed(now);
        }
        self.emit_committed();
        self.assert_invariants();
    }

    /// Returns the replica's status.
    pub fn status(&self) -> Status {
        let (membership_id, membership) = self.log.membership();
        Status {
            me: self.config.me,
            role: self.role,
            term: self.term(),
            leader: self.leader,
            commit: self.commit,
            applied: self.applied,
            durable: self.durability.durable(),
            last: self.log.last(),
            first: self.log.first_index(),
            membership: membership.clone(),
            membership_id,
            peers: self.peer_status(),
            uncommitted_bytes: self.uncommitted_cost(),
            unapplied_bytes: self.unapplied_cost(),
            log_bytes: self.log.bytes(),
            cached_bytes: self.log.cached_bytes(),
            quiet: self.quiescent,
            waiting_reads: self.waiting_reads(),
            dropped_messages: self.dropped,
        }
    }

    /// Returns the configuration in effect at `index` and its log id, as needed for a
    /// [`SnapshotMeta`](crate::SnapshotMeta). Returns `None` if `index` is outside the log.
    pub fn membership_at(&self, index: Index) -> Option<(LogId, &alloc::sync::Arc<Membership>)> {
        (index >= self.log.base().id.index && index <= self.log.last().index)
            .then(|| self.log.membership_at(index))
    }

    /// Returns the current configuration. Cheaper than [`Raft::status`].
    pub fn membership(&self) -> &Membership {
        self.log.membership().1
    }

    /// Returns the term at `index`, or `None` if it is outside the log.
    pub fn term_at(&self, index: Index) -> Option<Term> {
        self.log.term_at(index)
    }

    /// Returns the current role. Cheaper than [`Raft::status`].
    pub fn role(&self) -> Role {
        self.role
    }

    /// Returns the current term.
    pub fn term(&self) -> Term {
        self.hard_state.term
    }

    /// Returns the current term's leader, if known.
    pub fn leader(&self) -> Option<Member> {
        self.leader
    }

    /// Returns the id of the last log entry, committed or not.
    pub fn last(&self) -> LogId {
        self.log.last()
    }

    /// Returns the commit index.
    pub fn commit(&self) -> Index {
        self.commit
    }

    /// Returns whether this replica holds a valid leader lease at `now`. For observability.
    pub fn holds_lease(&self, now: Instant) -> bool {
        self.has_lease(now)
    }

    /// Returns the log's size in bytes, including evicted entries. Drivers use it to trigger
    /// compaction.
    pub fn log_bytes(&self) -> u64 {
        self.log.bytes()
    }

    /// Returns the size of the log after `index`. Approximate if that entry is evicted.
    pub fn log_bytes_after(&self, index: Index) -> u64 {
        self.log.last_cost().saturating_sub(self.log.cost_at(index))
    }

    /// Returns an index that is followed by at least `bytes` of log, and not much more. Returns the
    /// base index if the log is smaller than that.
    pub fn index_before(&self, bytes: u64) -> Index {
        self.log.index_before(bytes)
    }

    /// Returns the highest index replicated on a quorum, counting the leader's whole log, durable
    /// or not. Returns `None` if this replica is not the leader.
    pub fn replicated(&self) -> Option<Index> {
        let lead = self.lead.as_ref()?;
        Some(lead.quorum_value(self.log.last().index, self.commit, |peer| peer.matched))
    }

    /// Returns the lowest match index of all peers, or `None` if this replica is not the leader.
    pub fn matched_by_all(&self) -> Option<Index> {
        let lead = self.lead.as_ref()?;
        let matched = lead.peers.iter().map(|peer| peer.matched).min();
        Some(matched.unwrap_or(self.log.last().index))
    }
}

/// Helpers shared by the submodules.
impl<P: Payload> Raft<P> {
    pub(crate) fn send(&mut self, to: Member, body: Body<P>) {
        let message = self.message(to, body);
        self.outbox.push_back(Output::Send(message));
    }

    pub(crate) fn message(&self, to: Member, body: Body<P>) -> Message<P> {
        Message { from: self.config.me, to, term: self.term(), body }
    }

    /// Returns whether `member` is in the current configuration, or is still being notified of its
    /// removal.
    pub(crate) fn knows(&self, member: Member) -> bool {
        self.membership().contains(member)
            || self.lead.as_ref().is_some_and(|lead| lead.peer(member).is_some())
    }

    /// Returns an error unless this replica is the leader.
    pub(crate) fn check_leader(&self) -> Result<(), Reason> {
        match self.role {
            Role::Faulted => Err(Reason::Faulted),
            Role::Removed => Err(Reason::Removed),
            Role::Leader => Ok(()),
            _ => Err(Reason::NotLeader { leader: self.leader }),
        }
    }

    /// Advances the commit index, capped at the last log index.
    #[inline]
    pub(crate) fn commit_to(&mut self, index: Index) {
        if index > self.commit {
            self.raise_commit(index);
        }
    }

    fn raise_commit(&mut self, index: Index) {
        let index = index.min(self.log.last().index);
        if index <= self.commit {
            return;
        }
        let previous = self.commit;
        self.commit = index;
        self.commit_cost = self.log.cost_at(index);
        self.detect_removal(previous, index);
    }

    /// Emits `Output::Role` if the role, term or leader changed since it was last emitted.
    pub(crate) fn emit_role_change(&mut self) {
        let state = (self.role, self.term(), self.leader);
        if state != self.last_role_emitted {
            let (old_role, old_term, _) = core::mem::replace(&mut self.last_role_emitted, state);
            let (role, term, leader) = state;
            match (role, leader) {
                (Role::Leader, _) => self.record(term, ElectionStep::Won),
                (Role::Follower, Some(leader)) => self.record(term, ElectionStep::Followed(leader)),
                _ if (old_role, old_term) == (Role::Leader, term) => {
                    self.record(term, ElectionStep::SteppedDown);
                }
                _ => {}
            }
            self.outbox.push_back(Output::Role { role, term, leader });
        }
    }

    /// Releases the held messages whose writes are durable.
    fn release(&mut self, now: Instant) {
        while let Some(held) = self.durability.release() {
            // Drop messages from earlier terms: they belong to a finished campaign, or reply to a
            // deposed leader or candidate.
            let is_current = |term, raft: &Self| {
                (term == raft.term() || injected(InjectedBug::StaleReplyCounts))
                    && raft.role != Role::Removed
            };
            match held {
                HeldOutput::OwnVote(term) => {
                    self.changed = true;
                    self.own_vote_is_durable(now, term);
                }
                HeldOutput::Acknowledgement { to, session, term, matched }
                    if is_current(term, self) =>
                {
                    let body =
                        Body::AppendReply { session, result: AppendResult::Matched(matched) };
                    let message = Message { from: self.config.me, to, term, body };
                    self.outbox.push_back(Output::Send(message));
                }
                HeldOutput::Send(message) if is_current(message.term, self) => {
                    self.outbox.push_back(Output::Send(*message));
                }
                HeldOutput::Acknowledgement { .. } | HeldOutput::Send(_) => {}
            }
        }
    }

    /// Emits the committed, locally durable entries for apply.
    fn emit_committed(&mut self) {
        let mut upto = self.commit.min(self.durability.durable());
        if injected(InjectedBug::ApplyBeforeDurable) {
            upto = self.commit;
        }
        if upto <= self.emitted || self.is_installing() {
            return;
        }
        let from = self.emitted.next();
        self.emitted = upto;
        match self.log.single_range(from, upto) {
            Some(entries) => self.outbox.push_back(Output::Apply(entries)),
            None => self.outbox.extend(self.log.ranges(from, upto).map(Output::Apply)),
        }
    }

    /// Returns whether `other` is a later replica in the same data directory. If so, this replica
    /// was removed, or never joined: the leader that added it may have been deposed before the
    /// change committed. A replica gets its id from the entry that adds it, so a later replica has
    /// a higher id.
    fn is_succeeded_by(&self, other: Member) -> bool {
        let Member { node, incarnation, replica } = self.config.me;
        (other.node, other.incarnation) == (node, incarnation) && other.replica > replica
    }

    /// Handles a leader's message to a later replica, which proves a removal unless the leader is deposed.
    fn on_message_for_successor(&mut self, leader: Member, successor: Member, term: Term) {
        if term >= self.term() {
            self.removed = true;
            return;
        }
        // Either the sender's addition never committed, or this replica has campaigned since its removal.
        // The group ignores a removed member, so it learns the higher term in the successor's name.
        let reply = Message { from: successor, ..self.message(leader, Body::Stale) };
        self.outbox.push_back(Output::Send(reply));
    }

    fn on_mismatch(&mut self, from: Member, to: Member) {
        self.dropped += 1;
        if self.mismatch.replace((from, to)) != Some((from, to)) {
            self.outbox.push_back(Output::Mismatch { from, to });
        }
    }
}

/// Returns whether only a leader sends this message type.
pub(crate) fn is_from_leader<P>(body: &Body<P>) -> bool {
    matches!(
        body,
        Body::Append { .. }
            | Body::Heartbeat { .. }
            | Body::Commit { .. }
            | Body::Snapshot { .. }
            | Body::Quiesce { .. }
            | Body::TimeoutNow
    )
}
