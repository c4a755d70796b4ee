//! Membership changes and leadership transfers.
//!
//! A replica is added in two steps: first as a non-voting learner, then as a voter once it has
//! caught up. The group thus never waits for an empty member (thesis §4.2.1).
//!
//! A configuration takes effect when it is appended. So the voters change only while a majority of
//! both the old and the new ones responds: a change that cannot commit could outlast the outage.

use std::time::Duration;

use kontiki_raft::{
    ChangeError, Membership, PeerState, PeerStatus, Reason, Role, Status, TransferError,
};
use kontiki_routing::{Caller, ChangeFailure, ChangeKind, Failure, Response};
use kontiki_types::injection::{InjectedBug, injected};
use kontiki_types::{Incarnation, Index, Instant, LogId, Member, NodeId, ReplicaId, Term};
use kontiki_values::Reply;

use super::{Group, GroupContext};
use crate::effect::Effect;
use crate::placement::{generation_of, later_replica};

/// Timeout of a change. It must allow a new replica to receive the whole state.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(600);

/// Maximum lag behind the commit index at which a member counts as caught up.
const CAUGHT_UP_ENTRIES: u64 = 1024;

/// Maximum number of callers waiting for one change, such as an operator, the placement task and
/// their retries.
const CALLERS_MAX: usize = 8;

/// The state of a group's membership changes.
#[derive(Debug, Default)]
pub(super) struct Changes {
    pub(super) current: Option<Change>,
    /// The time since which it has been waiting for a majority to respond.
    blocked_at: Option<Instant>,
    /// The members whose nodes have reported a tombstone for them.
    tombstoned: Vec<Member>,
}

/// A change in progress.
#[derive(Debug)]
pub(super) struct Change {
    // Invariant: at least one, at most CALLERS_MAX.
    callers: Vec<Caller>,
    kind: ChangeKind,
    deadline: Instant,
}

impl Group {
    /// Starts a change. The caller is answered when it completes.
    pub(crate) fn begin_change(
        &mut self,
        caller: Caller,
        kind: ChangeKind,
        node: &mut GroupContext<'_>,
    ) {
        if let Err(failure) = self.check_change(kind) {
            return notify_callers(node, [caller], &Err(failure));
        }
        // A duplicate request joins the change in progress.
        if let Some(change) = self.changes.current.as_mut().filter(|change| change.kind == kind)
            && !matches!(kind, ChangeKind::Transfer(_))
        {
            if change.callers.len() == CALLERS_MAX {
                return notify_callers(node, [caller], &Err(ChangeFailure::Busy));
            }
            change.callers.push(caller);
            change.deadline = node.now + CHANGE_TIMEOUT;
            return self.drive_change(node);
        }
        if let ChangeKind::Transfer(to) = kind
            && let Err(error) = self.raft.transfer(node.now, to)
        {
            let failure = match error {
                TransferError::Refused(Reason::Transferring) => {
                    ChangeFailure::TransferFailed("a leadership transfer is already in progress")
                }
                error => ChangeFailure::Refused(error.to_string()),
            };
            return notify_callers(node, [caller], &Err(failure));
        }
        let change = Change { callers: vec![caller], kind, deadline: node.now + CHANGE_TIMEOUT };
        self.changes.blocked_at = None;
        if let Some(superseded) = self.changes.current.replace(change) {
            notify_callers(node, superseded.callers, &Err(incomplete_error(superseded.kind)));
        }
        self.drive_change(node);
    }

    fn check_change(&self, kind: ChangeKind) -> Result<(), ChangeFailure> {
        if !self.is_leader() {
            return Err(ChangeFailure::NotLeader(self.leader.map(|leader| leader.node)));
        }
        // A request for the same node supersedes the current change. A node being added may never
        // catch up, and it must then be possible to remove it or to add its next incarnation.
        if self.changes.current.as_ref().is_some_and(|change| change.kind.node() != kind.node()) {
            return Err(ChangeFailure::Busy);
        }
        let status = self.raft.status();
        let voters = &status.membership.voters;
        let has_voter = |node| voters.iter().any(|voter| voter.node == node);
        let is_voter =
            |node, incarnation| voters.iter().any(|it| self.is_replica_of(*it, node, incarnation));
        match kind {
            ChangeKind::Add(node, incarnation) if is_voter(node, incarnation) => {
                Err(ChangeFailure::Invalid("the node is already a voter of the group"))
            }
            ChangeKind::Add(node, _) if has_voter(node) && voters.len() == 1 => {
                Err(ChangeFailure::Invalid("the node is the group's last voter"))
            }
            ChangeKind::Remove(node) if !status.membership.members().any(|m| m.node == node) => {
                Err(ChangeFailure::Invalid("the node has no replica of the group"))
            }
            ChangeKind::Remove(node) if has_voter(node) && voters.len() == 1 => {
                Err(ChangeFailure::Invalid("the node is the group's last voter"))
            }
            ChangeKind::Transfer(node) if !has_voter(node) => {
                Err(ChangeFailure::Invalid("the node has no voting replica of the group"))
            }
            ChangeKind::Transfer(node) if node != status.me.node => {
                check_transfer_target(&status, node)
            }
            _ => Ok(()),
        }
    }

    /// Returns whether `member` is a replica that exists, or may be created, in this data directory.
    fn is_replica_of(&self, member: Member, node: NodeId, incarnation: Incarnation) -> bool {
        (member.node, member.incarnation) == (node, incarnation)
            && !self.changes.tombstoned.contains(&member)
    }

    /// Records that a member's node has a tombstone for it, so that only a new member can take its
    /// place. Returns whether that was unknown, and concerns the current configuration.
    pub(crate) fn record_tombstone(&mut self, member: Member) -> bool {
        let membership = self.raft.membership();
        self.changes.tombstoned.retain(|it| membership.contains(*it));
        let is_new = membership.contains(member) && !self.changes.tombstoned.contains(&member);
        self.changes.tombstoned.extend(is_new.then_some(member));
        is_new
    }

    /// Returns the current members that have a tombstone.
    pub(crate) fn tombstoned_members(&self) -> impl Iterator<Item = Member> {
        self.changes.tombstoned.iter().copied().filter(|it| self.raft.membership().contains(*it))
    }

    pub(crate) fn is_changing(&self) -> bool {
        self.changes.current.is_some()
    }

    /// Returns the change in progress, unless it is about to complete or an operator waits for it.
    pub(crate) fn cancellable_change(&self) -> Option<ChangeKind> {
        let Change { callers, kind, .. } = self.changes.current.as_ref()?;
        let membership = self.raft.membership();
        // A change whose last entry is in the log is about to complete.
        let is_complete = match *kind {
            ChangeKind::Add(id, incarnation) => {
                membership.voters.iter().any(|it| self.is_replica_of(*it, id, incarnation))
            }
            _ => membership.members().all(|member| member.node != kind.node()),
        };
        (!is_complete && callers.iter().all(|it| it.is_internal())).then_some(*kind)
    }

    /// Returns a term by whose end this replica had been added, or `None` if it has yet to receive
    /// anything from a leader.
    pub(crate) fn added_by_term(&self) -> Option<Term> {
        match self.raft.membership_at(self.raft.last().index) {
            Some((id, membership)) if membership.contains(self.me) => Some(id.term),
            _ => Some(self.raft.term()).filter(|term| *term > Term(0)),
        }
    }

    /// Returns whether this leader knows that `member`, which was added in `term` at the latest, is
    /// out of the group for good. Once it has committed in its own term, an earlier entry that it
    /// lacks can never commit, and replica ids are not reused.
    pub(crate) fn has_removed(&self, member: Member, term: Term) -> bool {
        let status = self.raft.status();
        status.role == Role::Leader
            && generation_of(member.replica) == generation_of(self.me.replica)
            && status.term >= term
            && self.raft.term_at(status.commit) == Some(status.term)
            && status.membership_id.index <= status.commit
            && !status.membership.contains(member)
    }

    /// Ends the change in progress before it has completed.
    pub(crate) fn abandon_change(&mut self, node: &mut GroupContext<'_>) {
        if let Some(change) = self.changes.current.take() {
            // A leader that was removing itself has succeeded.
            let has_succeeded = change.kind == ChangeKind::Remove(node.id);
            let result = if has_succeeded { Ok(()) } else { Err(incomplete_error(change.kind)) };
            notify_callers(node, change.callers, &result);
        }
    }

    /// Advances the change in progress.
    pub(super) fn drive_change(&mut self, node: &mut GroupContext<'_>) {
        let Some(change) = self.changes.current.take() else { return };
        let result = match change.kind {
            ChangeKind::Transfer(to) => match self.leader {
                Some(leader) if leader.node == to => Ok(true),
                Some(leader) if leader.node != node.id => Err(incomplete_error(change.kind)),
                // The transfer was aborted, and this node is still the leader.
                Some(_) if !self.raft.is_transferring() => Err(incomplete_error(change.kind)),
                _ => Ok(false),
            },
            ChangeKind::Remove(from) if from == node.id && self.is_removed() => Ok(true),
            _ if !self.is_leader() => Err(ChangeFailure::Unfinished),
            ChangeKind::Add(to, incarnation) => self.drive_add(to, incarnation, node),
            ChangeKind::Remove(from) => self.drive_remove(from, node),
        };
        let result = match result {
            Ok(true) => Ok(()),
            Err(failure) => Err(failure),
            Ok(false) if change.deadline <= node.now => Err(incomplete_error(change.kind)),
            Ok(false) => {
                self.changes.current = Some(change);
                return;
            }
        };
        notify_callers(node, change.callers, &result);
    }

    fn drive_add(
        &mut self,
        to: NodeId,
        incarnation: Incarnation,
        node: &GroupContext<'_>,
    ) -> Result<bool, ChangeFailure> {
        let status = self.raft.status();
        let membership = &status.membership;
        if membership.is_joint() || status.membership_id.index > status.commit {
            return Ok(false);
        }
        let (mut voters, mut learners) = (membership.voters.clone(), membership.learners.clone());
        if let Some(position) = voters.iter().position(|voter| voter.node == to) {
            if self.is_replica_of(voters[position], to, incarnation) {
                return Ok(true);
            }
            // The voter's log is gone, along with its votes. Remove it first, since the node could
            // otherwise vote twice.
            voters.remove(position);
            return self.reconfigure(node, voters, learners, status.membership_id);
        }
        let learner = learners.iter().position(|learner| learner.node == to);
        // Promote the learner once it has caught up, or add it if there is none.
        match learner.map(|position| learners[position]) {
            Some(learner) if self.is_replica_of(learner, to, incarnation) => {
                let caught_up = status
                    .peers
                    .iter()
                    .any(|peer| peer.member == learner && is_caught_up(peer, status.commit));
                if !caught_up {
                    return Ok(false);
                }
                learners.retain(|other| *other != learner);
                voters.push(learner);
            }
            _ => {
                // Replace any learner that has a tombstone, or is of another incarnation.
                learners.retain(|learner| learner.node != to);
                let index = status.last.index.next();
                let mut replica = later_replica(status.me.replica, index.0)
                    .unwrap_or_else(|| new_replica(status.term, index));
                if injected(InjectedBug::OldSessionCounts) {
                    replica = ReplicaId(1);
                }
                learners.push(Member::new(to, incarnation, replica));
            }
        }
        self.reconfigure(node, voters, learners, status.membership_id)
    }

    fn drive_remove(
        &mut self,
        from: NodeId,
        node: &GroupContext<'_>,
    ) -> Result<bool, ChangeFailure> {
        let status = self.raft.status();
        let membership = &status.membership;
        if membership.is_joint() || status.membership_id.index > status.commit {
            return Ok(false);
        }
        let keep = |members: &[Member]| -> Vec<Member> {
            members.iter().copied().filter(|member| member.node != from).collect()
        };
        let (voters, learners) = (keep(&membership.voters), keep(&membership.learners));
        if voters.len() == membership.voters.len() && learners.len() == membership.learners.len() {
            return Ok(true);
        }
        self.reconfigure(node, voters, learners, status.membership_id)
    }

    fn reconfigure(
        &mut self,
        node: &GroupContext<'_>,
        voters: Vec<Member>,
        learners: Vec<Member>,
        replaces: LogId,
    ) -> Result<bool, ChangeFailure> {
        // A quiescent leader does not track which of its peers respond.
        let now = node.now;
        self.raft.keep_awake(now, true);
        let status = self.raft.status();
        let outgoing = status.membership.voters.clone();
        let joint = Membership { voters: voters.clone(), outgoing, learners: Vec::new() };
        // A peer remains active for an election timeout after it fails, and a new leader presumes
        // that all are. Only a reply that is newer than this step shows that the peer is up.
        let since = *self.changes.blocked_at.get_or_insert(now);
        let is_active = |voter| status.peers.iter().any(|peer| peer.member == voter && peer.active);
        let responds = |voter: Member| {
            voter == status.me || is_active(voter) && self.raft.has_reply_since(voter, since)
        };
        if joint.voters != joint.outgoing && !joint.majority(responds) {
            let reason =
                "the group would lose its majority, because too many voters do not respond";
            return match now.since(since) < node.config.request_timeout {
                true => Ok(false),
                false => Err(ChangeFailure::Refused(reason.to_owned())),
            };
        }
        self.changes.blocked_at = None;
        match self.raft.change_membership(now, voters, learners, replaces) {
            Ok(_) | Err(ChangeError::NotReady | ChangeError::InProgress) => Ok(false),
            Err(error) => Err(ChangeFailure::Refused(error.to_string())),
        }
    }
}

/// Checks that a transfer to `node` is likely to succeed. A leader accepts no writes during a
/// transfer, so a failed one costs an election timeout of availability.
fn check_transfer_target(status: &Status, node: NodeId) -> Result<(), ChangeFailure> {
    let peer = status.peers.iter().find(|peer| peer.member.node == node);
    match peer {
        Some(peer) if !peer.active && !status.quiet => {
            Err(ChangeFailure::TransferFailed("the node is unreachable"))
        }
        Some(peer) if is_near(peer, status.commit) => Ok(()),
        _ => Err(ChangeFailure::TransferFailed("the node has not caught up")),
    }
}

fn is_caught_up(peer: &PeerStatus, commit: Index) -> bool {
    peer.state == PeerState::Replicate && is_near(peer, commit)
}

/// Returns whether a member has acknowledged nearly the whole log. It may still be probing, because
/// appends were reordered.
fn is_near(peer: &PeerStatus, commit: Index) -> bool {
    peer.matched > Index(0) && peer.matched.0 + CAUGHT_UP_ENTRIES >= commit.0
}

/// Returns the error for an incomplete change. A membership change has an unknown outcome, whereas
/// a transfer can simply be retried.
fn incomplete_error(kind: ChangeKind) -> ChangeFailure {
    match kind {
        ChangeKind::Transfer(_) => {
            ChangeFailure::TransferFailed("the target node did not become leader")
        }
        ChangeKind::Add(..) | ChangeKind::Remove(_) => ChangeFailure::Unfinished,
    }
}

/// Returns the id of the replica added by the entry with this term and index. The pair is unique,
/// and so is the id. Later replicas get higher ids, even if a term's entries were lost.
fn new_replica(term: Term, index: Index) -> ReplicaId {
    const INDEX_BITS: u32 = 40;
    ReplicaId(term.0 << INDEX_BITS | index.0 & ((1 << INDEX_BITS) - 1))
}

fn notify_callers(
    node: &mut GroupContext<'_>,
    callers: impl IntoIterator<Item = Caller>,
    result: &Result<(), ChangeFailure>,
) {
    for caller in callers {
        match (caller.is_internal(), result) {
            (false, _) => node.effects.push(Effect::Changed { caller, result: result.clone() }),
            (true, Ok(())) => node.answer(caller, Response::Reply(Reply::Ok)),
            (true, Err(_)) => node.fail(caller, Failure::Unknown),
        }
    }
}
