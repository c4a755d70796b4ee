//! The local replicas: their lifecycle, the completions of their effects, and their status.

use std::time::Duration;

use bytes::Bytes;
use kontiki_commands::Checked;
use kontiki_kv::Outcome;
use kontiki_raft::{Entries, Raft, Receipt, RestartError, SnapshotMeta, Traffic};
use kontiki_routing::{Caller, ChangeFailure, ChangeKind, Readiness};
use kontiki_shard::SlotSet;
use kontiki_types::injection::{InjectedBug, injected};
use kontiki_types::{GroupId, Index, LogId, LogTime, Member, NodeId, ReplicaId, counted};

use super::{Core, RecoveredReplica};
use crate::clock::GroupClock;
use crate::effect::Effect;
use crate::group::{AppliedState, Group, GroupStatus};
use crate::membership::NodeState;
use crate::membership::message::MembershipMessage;
use crate::migrator::StalledMigration;
use crate::ownership::CONTROLLER;
use crate::placement::generation_of;

/// The most that a stalled follower delays a read. Each expiry of the timer wakes the event loop.
const READ_HEDGE_DELAY: Duration = Duration::from_millis(2);

// Lifecycle and membership.
impl Core {
    /// Starts a replica.
    ///
    /// # Errors
    /// Fails if the recovered state is inconsistent.
    pub fn open(&mut self, opened: RecoveredReplica) -> Result<(), RestartError> {
        let RecoveredReplica {
            group,
            raft,
            recovered,
            applied,
            cluster_version: version,
            log_time,
            next_due,
            seed,
        } = opened;
        assert!(self.context.replicas.get(group).is_none(), "group {group} is opened twice");
        let me = raft.me;
        let mut raft = Raft::new(raft, recovered, seed, self.context.now)?;
        raft.set_read_hedge_delay(Some(READ_HEDGE_DELAY));
        let state = AppliedState { applied, cluster_version: version, next_due, checked: None };
        let mut clock = GroupClock::default();
        clock.advance(self.context.now, log_time);
        let mut replica = Group::new(group, me, raft, state, clock, self.config.log_keep_bytes);
        replica.set_starting(self.context.nodes.me().readiness == Readiness::Starting);
        replica.set_bypassed(self.control.health.view.should_avoid(self.context.nodes.id()));
        // A lost state is replaced by a snapshot, which may skip any entries.
        if self.withheld().any(|withheld| withheld == group) {
            self.context.effects.push(Effect::EntriesSkipped);
            self.context.effects.extend(replica.lacks_feed().then_some(Effect::MessagesLost));
        }
        self.context.replicas.insert(group, replica);
        self.messaging.reset_backlog(group, &self.context);
        self.refresh_voters(group);
        self.refresh_space_of(group);
        self.queues.leader_changes.push(group);
        Ok(())
    }

    /// Records whether a group has remote voters, whose wall clocks must then be sampled.
    pub(super) fn refresh_voters(&mut self, group: GroupId) {
        self.context.nodes.record_voters(&self.context.replicas.voters(group).unwrap_or_default());
    }

    /// Marks a replica of `group` as present in the data directory but not yet openable. Until it
    /// is opened, no leader may create a replacement: without the log, the new replica would not
    /// know the old one's promises.
    pub fn withhold(&mut self, group: GroupId) {
        self.context.replicas.withhold(group);
    }

    /// Returns the withheld groups.
    pub fn withheld(&self) -> impl Iterator<Item = GroupId> + '_ {
        self.context.replicas.withheld()
    }

    /// Removes a replica that the driver knows has left its group. Emits [`Effect::Removed`].
    pub fn remove(&mut self, group: GroupId, member: Member) {
        self.with_group(group, |group, _| {
            if group.member() == member {
                group.end_events();
                group.raft().leave();
            }
        });
    }

    /// Drops a removed replica, whose id is `tombstone`. Call it only once the tombstone is durable
    /// and the replica's files are deleted; otherwise a restart could mistake them for a later
    /// replica's.
    pub fn close(&mut self, group: GroupId, tombstone: ReplicaId) {
        if self.context.replicas.get(group).is_some_and(Group::owes_events) {
            self.messaging.skip_entries(group, &mut self.context);
        }
        self.messaging.close_backlog(group, &self.context);
        self.with_group(group, Group::abandon);
        self.context.replicas.remove(group, tombstone, &mut self.failure_detector);
        self.queues.leader_changes.push(group);
    }

    /// Handles a message for a replica that does not exist locally: creates the replica, or reports
    /// its tombstone to the sender.
    pub(super) fn on_unknown_replica(&mut self, from: NodeId, group: GroupId, member: Member) {
        let me = self.context.nodes.me();
        let is_local = member.node == me.id
            && (member.incarnation == me.incarnation || injected(InjectedBug::WrongMemberVotes));
        let is_leaving = self.roster().state(me.id) == Some(NodeState::Leaving);
        let has_tombstone = self.context.replicas.has_tombstone(group, member.replica);
        if is_local && has_tombstone && !injected(InjectedBug::OldSessionCounts) {
            return self
                .context
                .send_membership(from, &MembershipMessage::Removed { group, member });
        }
        // An empty replica could never lead, which may be needed if the sender fails now.
        let is_initial = group == CONTROLLER
            && self.control.pending_controller_replica(&self.context) == Some(member);
        if is_local && !is_leaving && !is_initial && self.context.replicas.begin_create(group) {
            self.context.effects.push(Effect::Create { group, member });
        }
    }

    /// Starts a membership change or leadership transfer. The result arrives as
    /// [`Effect::Changed`].
    pub fn change(&mut self, group: GroupId, caller: Caller, kind: ChangeKind) {
        if let Err(failure) = self.check_change(group, kind) {
            return self.context.effects.push(Effect::Changed { caller, result: Err(failure) });
        }
        if self.with_group(group, |group, node| group.begin_change(caller, kind, node)).is_none() {
            let result = Err(ChangeFailure::NotLeader(None));
            self.context.effects.push(Effect::Changed { caller, result });
        }
    }

    /// Checks an operator's change against the state of the cluster, which the group does not know.
    fn check_change(&self, group: GroupId, kind: ChangeKind) -> Result<(), ChangeFailure> {
        let refusal = match kind {
            ChangeKind::Add(node, incarnation) => {
                self.context.versions().check_join(group, node, incarnation)?;
                return self.control.check_copy(group, node, &self.context);
            }
            _ if !self.context.replicas.leads(group) => None,
            ChangeKind::Transfer(node) if self.control.health.view.should_avoid(node) => {
                Some(format!("node {node} is sick\nhint: `kontiki cluster status` shows the cause"))
            }
            ChangeKind::Transfer(node) => self.roster().is_cordoned(node).then(|| {
                format!(
                    "node {node} is cordoned\nhint: run `kontiki cluster uncordon --node {node}`"
                )
            }),
            ChangeKind::Remove(node) => {
                let voters = self.context.replicas.voters(group).unwrap_or_default();
                let is_needed =
                    |replicas: &usize| voters.contains(&node) && voters.len() <= *replicas;
                self.planner().fixed_replicas().filter(is_needed).map(|replicas| {
                    format!(
                        "group {group} would have fewer than {}, the value of `replicas`",
                        counted(replicas, "voter")
                    )
                })
            }
        };
        refusal.map_or(Ok(()), |reason| Err(ChangeFailure::Refused(reason)))
    }

    /// Throttles writes to migrating slots of a locally led group for one second, because they are
    /// outpacing the copy. A write is charged at least `key_bytes_min` per key.
    pub fn throttle(&mut self, group: GroupId, slots: SlotSet, key_bytes_min: u64) {
        if let Some(group) = self.context.replicas.get_mut(group) {
            group.throttle(slots, key_bytes_min, self.context.now);
        }
    }

    /// Sets the migrations of locally led groups that make no progress.
    pub fn set_stalled_migrations(&mut self, stalled: Vec<StalledMigration>) {
        self.stalled_migrations = stalled;
    }

    /// Returns the migrations of locally led groups that make no progress.
    pub fn stalled_migrations(&self) -> &[StalledMigration] {
        &self.stalled_migrations
    }

    /// Limits the clients' writes to a group that this node leads, for at least two seconds.
    ///
    /// Writes are charged for their entries in advance. `excess_bytes` is what those that were just
    /// applied have changed beyond that.
    pub fn limit_write_rate(&mut self, group: GroupId, bytes_per_second: u64, excess_bytes: u64) {
        if let Some(group) = self.context.replicas.get_mut(group) {
            group.limit_write_rate(bytes_per_second, excess_bytes, self.context.now);
        }
    }

    /// Proposes a consistency check for the next group in round-robin order, if one is due.
    pub(super) fn check_consistency(&mut self) {
        let interval = self.config.check_interval;
        if let Some(group) =
            self.consistency_checks.poll(self.context.now, interval, &self.context.replicas)
        {
            self.with_group(group, Group::propose_check);
        }
    }
}

// Completions of effects.
impl Core {
    /// Reports that a log batch is durable.
    pub fn persisted(&mut self, group: GroupId, receipt: Receipt) {
        let has_output =
            self.with_group_clean(group, |group, node| group.persisted(node.now, receipt));
        if has_output == Some(true) {
            self.context.replicas.mark_dirty(group);
        }
    }

    /// Reports a log failure to every replica before the process exits.
    pub fn persist_failed(&mut self) {
        self.context.replicas.persist_failed(self.context.now);
    }

    /// Reports that the apply stage has applied all entries up to `applied`.
    ///
    /// # Panics
    /// Panics if `applied` precedes the group's last report: results must arrive in log order.
    pub fn applied(
        &mut self,
        group: GroupId,
        applied: LogId,
        log_time: LogTime,
        next_due: Option<LogTime>,
        outcomes: Vec<Outcome>,
    ) {
        self.complete_wakeups(group, &outcomes);
        let needs_flush = self.with_group_clean(group, |group, node| {
            let needs_timer_reset = group.applied(node.now, applied, log_time, next_due);
            group.on_outcomes(outcomes, log_time, node) || needs_timer_reset
        });
        self.context.clock.advance(self.context.now, log_time);
        match needs_flush {
            Some(true) => self.context.replicas.mark_dirty(group),
            // The common case: the group needs no flush.
            Some(false) => self.context.replicas.update_pending_writes(group),
            None => {}
        }
    }

    /// Releases the messages of the [script entries that took
    /// effect](kontiki_kv::Applied::effective_scripts). Call it before [`Core::applied`] reports
    /// these entries.
    pub fn scripts_took_effect(&mut self, group: GroupId, entries: &[Index]) {
        self.with_group_clean(group, |group, node| group.scripts_took_effect(entries, node));
    }

    /// Reports that the state engine is durable up to `applied`.
    pub fn engine_persisted(&mut self, group: GroupId, applied: LogId) {
        self.with_group(group, |group, _| group.engine_persisted(applied));
    }

    /// Completes an [`Effect::ReadEntries`] with the entries starting at `from`, or with none if
    /// they cannot be read.
    pub fn entries_read(
        &mut self,
        group: GroupId,
        to: Member,
        from: Index,
        entries: Entries<Bytes>,
    ) {
        self.with_group(group, |group, node| {
            group.raft().entries_read(node.now, to, from, entries)
        });
    }

    /// Completes an [`Effect::BuildSnapshot`]. `built` is `None` if no snapshot was built.
    pub fn snapshot_built(&mut self, group: GroupId, built: Option<SnapshotMeta>) {
        self.with_group(group, |group, node| {
            // A build can outlast its group, and the next generation's log reuses the same ids.
            let generation = generation_of(group.member().replica);
            let is_current = |member: Member| generation_of(member.replica) == generation;
            if built.as_ref().is_none_or(|meta| meta.membership.members().all(is_current)) {
                group.raft().snapshot_built(node.now, built);
            }
        });
    }

    /// Completes an [`Effect::ReadChunk`].
    pub fn chunk_read(
        &mut self,
        group: GroupId,
        to: Member,
        meta: &SnapshotMeta,
        offset: u64,
        data: Vec<u8>,
    ) {
        if offset == 0 {
            self.with_control(|control, context| control.check_snapshot_size(group, context));
        }
        self.with_group(group, |group, node| {
            group.raft().chunk_read(node.now, to, meta, offset, data);
        });
    }

    /// Completes an [`Effect::WriteChunk`]. `end` is the end offset of the staged bytes.
    pub fn chunk_written(&mut self, group: GroupId, meta: &SnapshotMeta, end: u64) {
        self.with_group(group, |group, node| group.raft().chunk_written(node.now, meta, end));
    }

    /// Completes an [`Effect::InstallSnapshot`]. `state` is the log time and earliest expiry of the
    /// durably installed snapshot, or `None` if the installation failed.
    pub fn snapshot_installed(
        &mut self,
        group: GroupId,
        meta: &SnapshotMeta,
        state: Option<(LogTime, Option<LogTime>)>,
    ) {
        if state.is_some() && group != CONTROLLER {
            self.context.effects.push(Effect::EntriesSkipped);
            self.messaging.skip_entries(group, &mut self.context);
        }
        self.with_group(group, |group, node| {
            group.raft().snapshot_installed(node.now, meta, state.is_some());
            if let Some((log_time, next_due)) = state {
                group.installed(node, meta.id, log_time, next_due);
            }
        });
        if state.is_some() {
            self.messaging.reset_backlog(group, &self.context);
        }
    }

    /// Reports the local result of a consistency check.
    pub fn checked(&mut self, group: GroupId, checked: Checked) {
        self.with_group(group, |group, _| group.checked(checked));
    }
}

// Status.
impl Core {
    /// Returns the status of every local replica.
    pub fn statuses(&self) -> Vec<GroupStatus> {
        self.context.replicas.values().map(|group| group.status(self.context.now)).collect()
    }

    /// Returns whether this replica of the group was removed from this node.
    #[doc(hidden)]
    pub fn has_tombstone(&self, group: GroupId, replica: ReplicaId) -> bool {
        self.context.replicas.has_tombstone(group, replica)
    }

    /// Returns the Raft core of a local replica, for inspection.
    pub fn replica(&self, group: GroupId) -> Option<&Raft<Bytes>> {
        self.context.replica(group)
    }

    /// Returns the messages that a local replica has sent to each peer since it was opened.
    pub fn traffic(&self, group: GroupId) -> &[(NodeId, Traffic)] {
        self.context.replicas.get(group).map_or(&[], Group::traffic)
    }

    /// Returns the number of local callers' writes that are not yet applied, over all groups.
    pub fn pending_writes(&self) -> usize {
        self.context.replicas.pending_writes()
    }

    /// Returns the number of quiescent groups on this node.
    pub fn quiescent_count(&self) -> usize {
        self.failure_detector.quiescent_count()
    }

    /// Returns a group's leader, as known to the local replica.
    pub fn leader(&self, group: GroupId) -> Option<Member> {
        self.context.leader(group)
    }

    /// Returns the local estimate of a group's log time, or zero for an unknown group.
    pub fn log_time(&self, group: GroupId) -> LogTime {
        self.context.log_time(group)
    }

    /// Returns the timestamp that this node would assign to an entry now if it led the group, or
    /// zero for an unknown group. Unlike [`Core::log_time`], it includes time that passed while all
    /// nodes were down.
    pub fn next_timestamp(&mut self, group: GroupId) -> LogTime {
        let Some(replica) = self.context.replicas.get_mut(group) else { return LogTime(0) };
        replica.next_timestamp(
            self.context.now,
            self.context.wall,
            self.context.nodes.id(),
            self.context.nodes.clocks(),
        )
    }
}
