//! The Raft paper's safety properties for complete nodes, checked per group after every step of a
//! node.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use kontiki_raft::{Membership, PeerStatus, Raft, Role};
use kontiki_types::{ClusterVersion, Index, Instant, LogId, Member, NodeId, Term};

use super::durable_log::DurableLog;
use crate::invariants::{
    Checked, CommitByMajority, ElectionSafety, GroupVersion, LeaderAppendOnly, LeaderCompleteness,
    Leading, LeaseExclusivity, LogMatching, StateMachineSafety, Violation, Votes,
};
use crate::shadow_log::Change;

/// A replica's role, term, commit index and last entry at the last check.
type ReplicaView = (Role, Term, Index, LogId);

fn shadow_log_of<'a>(
    shadow_logs: &'a [DurableLog],
    log_indexes: &BTreeMap<Member, usize>,
    member: Member,
) -> Option<&'a DurableLog> {
    log_indexes.get(&member).and_then(|&log_index| shadow_logs.get(log_index))
}

/// The invariant checkers and shadow logs of one group.
#[derive(Default)]
pub(super) struct Checks {
    election_safety: ElectionSafety,
    leader_append_only: LeaderAppendOnly,
    leader_completeness: LeaderCompleteness,
    log_matching: LogMatching,
    commit_by_majority: CommitByMajority,
    votes: Votes,
    leases: LeaseExclusivity,
    state_machine_safety: StateMachineSafety,
    pub(super) cluster_version: GroupVersion,
    /// The latest configuration that any replica has committed, with its entry.
    committed_membership: Option<(LogId, Arc<Membership>)>,
    /// A shadow log for every member that ever existed, since its acknowledgements outlive it.
    shadow_logs: Vec<DurableLog>,
    /// Each member's index among the shadow logs.
    log_indexes: BTreeMap<Member, usize>,
    open_replicas: BTreeMap<NodeId, OpenReplica>,
}

/// The replica that is open on a node.
struct OpenReplica {
    member: Member,
    /// The index of its shadow log.
    log_index: usize,
    last_checked: Option<ReplicaView>,
}

impl Checks {
    /// Creates the checks for a group whose log starts after `base`.
    pub(super) fn beginning_after(base: Index) -> Self {
        let commit_by_majority = CommitByMajority::beginning_after(base);
        Self { commit_by_majority, ..Self::default() }
    }

    /// Records that `node` opened a replica with the given recovered log.
    ///
    /// # Errors
    /// Previously durable state is missing.
    pub(super) fn on_open(&mut self, node: NodeId, shadow: DurableLog) -> Checked {
        let member = shadow.member;
        self.commit_by_majority.stops(member);
        self.leader_append_only.stops(member);
        let log_index = *self.log_indexes.entry(member).or_insert(self.shadow_logs.len());
        self.open_replicas.insert(node, OpenReplica { member, log_index, last_checked: None });
        let before = match self.shadow_logs.get_mut(log_index) {
            Some(existing) => Some(std::mem::replace(existing, shadow)),
            None => {
                self.shadow_logs.push(shadow);
                None
            }
        };
        let Some(now) = self.shadow_logs.get(log_index) else { return Ok(()) };
        now.vote(&mut self.votes)?;
        let Some(before) = before else { return Ok(()) };
        let lost = before.lost_entry(now).map(|id| id.to_string());
        let lost = lost.or_else(|| before.lost_hard_state(now).map(|state| format!("{state:?}")));
        let Some(lost) = lost else { return Ok(()) };
        let message = format!("{member} had {lost} on stable storage, and has lost it");
        Err(Violation::new("Synced data survives a restart", message))
    }

    /// Returns whether a recovered log lacks something that its member had on stable storage.
    pub(super) fn is_outdated(&self, log: &DurableLog) -> bool {
        let known = shadow_log_of(&self.shadow_logs, &self.log_indexes, log.member);
        known.is_some_and(|it| it.lost_entry(log).is_some() || it.lost_hard_state(log).is_some())
    }

    /// Records that `node` stopped. Its durable log still counts towards quorums.
    pub(super) fn on_stop(&mut self, node: NodeId) {
        if let Some(OpenReplica { member, .. }) = self.open_replicas.remove(&node) {
            self.commit_by_majority.stops(member);
            self.leader_append_only.stops(member);
        }
    }

    pub(super) fn on_leader(&mut self, member: Member, term: Term) -> Checked {
        self.leases.leads(member, term);
        self.election_safety.leads(member, term)
    }

    /// Checks the lease of a deposed leader. `now` is the time on the leader's own clock.
    pub(super) fn check_lease(&self, raft: &Raft<Bytes>, now: Instant) -> Checked {
        if raft.role() != Role::Leader || !self.leases.is_deposed(raft.term()) {
            return Ok(());
        }
        self.leases.holds(raft.status().me, raft.term(), raft.holds_lease(now))
    }

    /// Checks the cluster version at which the leader of `term` starts scripts. Those of a deposed
    /// leader never take effect.
    pub(super) fn on_scripts(&self, node: NodeId, term: Term, version: ClusterVersion) -> Checked {
        match self.leases.is_deposed(term) {
            true => Ok(()),
            false => self.cluster_version.starts_scripts(node, version),
        }
    }

    /// Checks that each peer's match index is durable on that peer.
    fn check_peers(&self, raft: &Raft<Bytes>, peers: &[PeerStatus]) -> Checked {
        for peer in peers.iter().filter(|peer| peer.matched > Index(0)) {
            let (Some(term), Some(shadow)) = (
                raft.term_at(peer.matched),
                shadow_log_of(&self.shadow_logs, &self.log_indexes, peer.member),
            ) else {
                continue;
            };
            let id = LogId::new(term, peer.matched);
            if !shadow.is_durable(id) {
                let message =
                    format!("{} is counted as having {id} on disk, but does not", peer.member);
                return Err(Violation::new("Acknowledged entries are durable", message));
            }
        }
        Ok(())
    }

    pub(super) fn on_write(&mut self, node: NodeId, change: Change) -> Checked {
        let shadow =
            self.open_replicas.get(&node).and_then(|open| self.shadow_logs.get_mut(open.log_index));
        let Some(shadow) = shadow else { return Ok(()) };
        shadow.on_submit(change, &mut self.log_matching)
    }

    /// Records that the oldest in-flight batch is durable.
    pub(super) fn on_durable(&mut self, node: NodeId) -> Checked {
        let shadow =
            self.open_replicas.get(&node).and_then(|open| self.shadow_logs.get_mut(open.log_index));
        shadow.map_or(Ok(()), |shadow| shadow.on_durable(&mut self.votes))
    }

    /// Checks an entry that `node` applies. It must already be durable in the node's log.
    pub(super) fn on_apply(
        &mut self,
        node: NodeId,
        before: Index,
        id: LogId,
        content: u64,
    ) -> Checked {
        let shadow =
            self.open_replicas.get(&node).and_then(|open| self.shadow_logs.get(open.log_index));
        if let Some(shadow) = shadow.filter(|shadow| !shadow.is_durable(id)) {
            let message = format!("{} applies {id}, which its disk does not have", shadow.member);
            return Err(Violation::new("Applied entries are durable", message));
        }
        self.state_machine_safety.applies(before, id, content)
    }

    /// Checks the replica on `node`, if it has changed.
    pub(super) fn check_replica(&mut self, node: NodeId, raft: &Raft<Bytes>) -> Checked {
        let Some(open) = self.open_replicas.get_mut(&node) else { return Ok(()) };
        let Some(shadow) = self.shadow_logs.get(open.log_index) else { return Ok(()) };
        let (role, term, commit) = (raft.role(), raft.term(), raft.commit());
        let observed = (role, term, commit, shadow.last());
        let before = open.last_checked.replace(observed);
        if before == Some(observed) {
            return Ok(());
        }
        let me = shadow.member;
        let last = shadow.last();
        if let Some((id, _)) = raft.membership_at(last.index)
            && raft.term_at(id.index).is_some_and(|term| term != id.term)
        {
            let message =
                format!("{me} uses the configuration of {id}, but has another entry at that index");
            return Err(Violation::new("The configuration in effect is in the log", message));
        }
        if let Some((id, membership)) = raft.membership_at(commit)
            && self.committed_membership.as_ref().is_none_or(|(known, _)| known.index < id.index)
        {
            self.committed_membership = Some((id, Arc::clone(membership)));
        }
        let status = (role == Role::Leader).then(|| raft.status());
        let is_leader = status.is_some();
        if let Some(status) = &status {
            if !matches!(before, Some((Role::Leader, leader_term, ..)) if leader_term == term) {
                self.votes.leads(me, term, &status.membership)?;
            }
            // Entries acknowledged to a deposed leader may since have been overwritten.
            if !self.leases.is_deposed(term) {
                self.check_peers(raft, &status.peers)?;
            }
            self.leader_append_only
                .leads(me, term, shadow.last(), |position| shadow.term_at(position))?;
            self.leader_completeness.leads(
                me,
                term,
                || shadow.first(),
                |position| raft.term_at(position),
            )?;
        } else {
            self.leader_append_only.stops(me);
        }
        let highest = self.commit_by_majority.highest();
        // One node step may span two Raft steps: the replica commits as leader, then steps down
        // because of a higher term or its own removal.
        let leader_term = match before {
            _ if is_leader => Some(term),
            Some((Role::Leader, leader_term, ..)) => Some(leader_term),
            _ => None,
        };
        let leader_term = leader_term.filter(|_| commit > highest);
        let membership = leader_term.map(|_| status.unwrap_or_else(|| raft.status()).membership);
        let leading = leader_term
            .zip(membership.as_deref())
            .map(|(term, membership)| Leading { term, membership });
        let (shadow_logs, log_indexes) = (&self.shadow_logs, &self.log_indexes);
        let is_durable = |member: Member, id: LogId| {
            self::shadow_log_of(shadow_logs, log_indexes, member)
                .is_some_and(|shadow| shadow.is_durable(id))
        };
        let term_at = |position| raft.term_at(position);
        let result = self.commit_by_majority.check_commit(me, commit, leading, term_at, is_durable);
        if result.is_err() {
            // One step may commit and then append a new configuration, which takes effect
            // immediately. Recheck the commit against the previous configuration.
            let earlier = before.and_then(|(.., last)| raft.membership_at(last.index));
            let Some((leader_term, (_, membership))) = leader_term.zip(earlier) else {
                return result;
            };
            let leading = Some(Leading { term: leader_term, membership });
            self.commit_by_majority.check_commit(me, commit, leading, term_at, is_durable)?;
        }
        for index in highest.0 + 1..=commit.0 {
            if let Some(entry_term) = raft.term_at(Index(index)) {
                let in_term = leader_term.unwrap_or(term);
                self.leader_completeness.commits(LogId::new(entry_term, Index(index)), in_term)?;
            }
        }
        Ok(())
    }

    /// Checks that the latest committed configuration lacks a member that is being deleted. The
    /// member's own `replica` may have committed it in the current step.
    pub(super) fn check_removal(&self, member: Member, replica: Option<&Raft<Bytes>>) -> Checked {
        let known = self.committed_membership.as_ref().map(|(id, membership)| (*id, membership));
        let own = replica.and_then(|raft| raft.membership_at(raft.commit()));
        match known.into_iter().chain(own).max_by_key(|(id, _)| id.index) {
            Some((id, membership)) if membership.contains(member) => {
                let message =
                    format!("{member} deletes itself, but the configuration of {id} has it");
                Err(Violation::new("Only a committed configuration removes a replica", message))
            }
            _ => Ok(()),
        }
    }

    /// Returns the highest index known to be committed.
    pub(super) fn committed(&self) -> Index {
        self.commit_by_majority.highest()
    }
}
