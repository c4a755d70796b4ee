//! The simulated cluster operator, which restarts processes, replaces lost nodes and changes
//! membership through the same interfaces as a user.

use std::time::Duration;

use kontiki_routing::ChangeKind;
use kontiki_types::{GroupId, Instant, Member, NodeId};
use kontiki_wal::disk::Crash;

use super::{Alarm, FaultKind, Swarm};
use crate::invariants::{Checked, Violation};
use crate::random::Random;

/// A goal that the operator works towards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Goal {
    /// Add a replica of each group on this node.
    Add(NodeId),
    /// Remove all replicas from this node.
    Remove(NodeId),
    /// Transfer the group's leadership to this node.
    Transfer(GroupId, NodeId),
    /// Replace a node whose disk is lost: remove its replicas, then reformat it and add it back.
    Rebuild(NodeId),
}

/// The next step towards a goal in one group.
enum NextStep {
    /// Request this change from this leader.
    Request(NodeId, ChangeKind),
    /// Retry later.
    Wait,
    /// The group needs no change.
    Nothing,
}

/// The operator's queue of goals, and its request in flight.
#[derive(Debug, Default)]
pub(super) struct Operator {
    goals: Vec<Goal>,
    /// The ticket and the deadline of the change in flight.
    in_flight: Option<(u64, Instant)>,
    /// Whether the next poll is scheduled.
    is_poll_scheduled: bool,
}

impl Operator {
    /// Returns whether all goals are reached.
    pub(super) fn is_done(&self) -> bool {
        self.goals.is_empty()
    }

    /// Returns whether a change is in flight.
    pub(super) fn has_change_in_flight(&self) -> bool {
        self.in_flight.is_some()
    }

    /// Returns the nodes whose removal is pending or in progress.
    pub(super) fn leaving(&self) -> impl Iterator<Item = NodeId> {
        self.goals.iter().filter_map(|goal| match *goal {
            Goal::Remove(node) | Goal::Rebuild(node) => Some(node),
            Goal::Add(_) | Goal::Transfer(..) => None,
        })
    }

    /// Returns the pending goals.
    pub(super) fn goals(&self) -> &[Goal] {
        &self.goals
    }
}

/// The operator's polling interval.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The timeout after which a change is requested again.
const TIMEOUT: Duration = Duration::from_secs(4);

impl Swarm {
    /// Schedules a node's restart after `wait`.
    pub(super) fn schedule_restart(&mut self, node: NodeId, wait: Duration) {
        let at = self.cluster.now() + wait;
        self.set_alarm(at, Alarm::Restart(node));
    }

    /// Starts a node. A node whose disk was tampered with may fail to start, and is then retried or
    /// rebuilt.
    pub(super) fn restart(&mut self, node: NodeId) -> Checked {
        if self.cluster.is_running(node) || self.swapped.contains(&node) {
            return Ok(());
        }
        // A normal start skips parts of the log. Force a full scan to verify a suspect disk.
        let is_suspect = self.damage_map.suspects.contains(&node);
        let ready = if is_suspect { self.cluster.read_all_at_start(node) } else { Ok(()) };
        match ready.and_then(|()| self.cluster.start(node)) {
            Ok(()) => {
                self.failed_starts.remove(&node);
                self.damage_map.refresh(&self.cluster);
                if self.damage_map.suspects.contains(&node) && self.cluster.is_member(node) {
                    // The whole log was read and found intact.
                    self.damage_map.mark_intact(node);
                }
                Ok(())
            }
            Err(error) if !self.cluster.is_excused(node) => {
                Err(Violation::new("A node starts after a crash", error))
            }
            Err(_) if self.damage_map.suspects.contains(&node) => {
                self.add_goal(Goal::Rebuild(node));
                Ok(())
            }
            Err(error) => {
                let failed = self.failed_starts.entry(node).or_default();
                *failed += 1;
                if *failed > STARTS_MAX {
                    return Err(Violation::new("A node starts once its disk is healthy", error));
                }
                self.schedule_restart(node, RESTART_DELAY);
                Ok(())
            }
        }
    }

    pub(super) fn add_goal(&mut self, goal: Goal) {
        if !self.operator.goals.contains(&goal) {
            match goal {
                // Rebuild first: a pending addition may be for the very node whose disk is lost.
                Goal::Rebuild(_) => self.operator.goals.insert(0, goal),
                _ => self.operator.goals.push(goal),
            }
        }
        self.wake_operator();
    }

    /// Queues a goal ahead of all others.
    pub(super) fn add_goal_first(&mut self, goal: Goal) {
        self.operator.goals.retain(|other| *other != goal);
        self.operator.goals.insert(0, goal);
        self.wake_operator();
    }

    fn wake_operator(&mut self) {
        if !std::mem::replace(&mut self.operator.is_poll_scheduled, true) {
            self.set_alarm(self.cluster.now() + POLL_INTERVAL, Alarm::Operator);
        }
    }

    /// Queues the re-addition of a removed node.
    pub(super) fn add_back(&mut self, node: NodeId) {
        self.add_goal(Goal::Add(node));
    }

    /// Starts a membership change or a leadership transfer. Returns `false` if it is not
    /// applicable.
    pub(super) fn change_members(
        &mut self,
        kind: FaultKind,
        target: NodeId,
        random: &mut Random,
    ) -> bool {
        let group = self.random_group(random);
        let leader = self.cluster.leader_of(group);
        let voters = leader.and_then(|leader| self.cluster.membership_of(group, leader));
        let Some(voters) = voters else { return false };
        let is_voter = |node: NodeId| voters.voters.iter().any(|voter| voter.node == node);
        let nodes = self.cluster.node_ids();
        let spares: Vec<_> = nodes.iter().copied().filter(|&node| !is_voter(node)).collect();
        let others: Vec<_> =
            nodes.into_iter().filter(|&node| is_voter(node) && node != target).collect();
        match kind {
            FaultKind::LeadershipTransfer => {
                let Some(&to) = random.pick(&others) else { return false };
                self.add_goal(Goal::Transfer(group, to));
            }
            FaultKind::ReplicaAdded => {
                let Some(&spare) = random.pick(&spares) else { return false };
                self.add_goal(Goal::Add(spare));
            }
            FaultKind::ReplicaRemoved | FaultKind::ReplicaReplaced => {
                let is_safe = is_voter(target)
                    && voters.voters.len() >= 3
                    && self.operator.is_done()
                    && self.damage_map.may_remove(&self.cluster, target);
                let spare = random.pick(&spares).copied();
                if !is_safe || kind == FaultKind::ReplicaReplaced && spare.is_none() {
                    return false;
                }
                if kind == FaultKind::ReplicaReplaced
                    && let Some(spare) = spare
                {
                    self.add_goal(Goal::Add(spare));
                }
                self.add_goal(Goal::Remove(target));
                // Sometimes crash during the removal, which must leave either the whole replica or
                // its tombstone.
                if random.chance(400) {
                    self.cluster.watch_for_installs(true);
                }
            }
            _ => return false,
        }
        true
    }

    /// Polls the change in flight, and requests the next step towards the first goal.
    pub(super) fn poll_operator(&mut self) -> Checked {
        self.operator.is_poll_scheduled = false;
        let now = self.cluster.now();
        if let Some((ticket, until)) = self.operator.in_flight {
            if self.cluster.changed(ticket).is_none() && now < until {
                self.wake_operator();
                return Ok(());
            }
            let done = matches!(self.cluster.changed(ticket), Some(Ok(())));
            self.operator.in_flight = None;
            if matches!(self.operator.goals.first(), Some(Goal::Transfer(..)))
                && (done || self.cluster.changed(ticket).is_some())
            {
                self.operator.goals.remove(0);
            }
        }
        if let Some(&goal) = self.operator.goals.first() {
            self.pursue(goal)?;
            self.wake_operator();
        }
        Ok(())
    }

    fn pursue(&mut self, goal: Goal) -> Checked {
        for group in self.cluster.groups() {
            match self.next_change(goal, group) {
                NextStep::Request(leader, kind) => {
                    let ticket = self.cluster.change_of(group, leader, kind);
                    self.operator.in_flight = Some((ticket, self.cluster.now() + TIMEOUT));
                    return Ok(());
                }
                NextStep::Wait => return Ok(()),
                NextStep::Nothing => {}
            }
        }
        if let Goal::Rebuild(node) = goal {
            self.rebuild(node)?;
        }
        self.operator.goals.retain(|other| *other != goal);
        Ok(())
    }

    /// Returns the next step towards a goal in one group.
    fn next_change(&mut self, goal: Goal, group: GroupId) -> NextStep {
        if matches!(goal, Goal::Transfer(of, _) if of != group) {
            return NextStep::Nothing;
        }
        let Some(leader) = self.cluster.leader_of(group) else { return NextStep::Wait };
        let Some(status) = self.cluster.status_of(group, leader) else { return NextStep::Wait };
        let membership = status.raft.membership;
        // The next leader may undo an uncommitted configuration.
        let settled =
            membership.outgoing.is_empty() && status.raft.membership_id.index <= status.raft.commit;
        // A deposed leader's configuration may be stale.
        let term = status.raft.term;
        let follows = |voter: Member| self.cluster.term_of(group, voter.node) == Some(term);
        if !settled || !membership.majority(follows) {
            return NextStep::Wait;
        }
        let incarnation = |node| self.cluster.incarnation(node);
        let is_member = |node| membership.members().any(|member| member.node == node);
        let is_voter = |node| {
            let mut voters = membership.voters.iter();
            voters.any(|voter| voter.node == node && voter.incarnation == incarnation(node))
        };
        let kind = match goal {
            // If the replica is still missing later, its addition is queued again.
            Goal::Add(node) if is_voter(node) || !self.damage_map.may_add(node, &membership) => {
                None
            }
            Goal::Add(node) => Some(ChangeKind::Add(node, incarnation(node))),
            // A disk may have been damaged since the removal was queued. Wait for its repair.
            Goal::Remove(node)
                if is_member(node) && !self.damage_map.may_remove(&self.cluster, node) =>
            {
                return NextStep::Wait;
            }
            // Wait until a newly bootstrapped group has other replicas.
            Goal::Remove(node) | Goal::Rebuild(node)
                if membership.voters.len() == 1
                    && membership.voters.iter().any(|voter| voter.node == node) =>
            {
                return NextStep::Wait;
            }
            Goal::Remove(node) | Goal::Rebuild(node) if is_member(node) => {
                Some(ChangeKind::Remove(node))
            }
            Goal::Remove(_) | Goal::Rebuild(_) => None,
            Goal::Transfer(_, node) => Some(ChangeKind::Transfer(node)),
        };
        kind.map_or(NextStep::Nothing, |kind| NextStep::Request(leader, kind))
    }

    /// Reformats a node whose replicas were removed, and queues its re-addition.
    fn rebuild(&mut self, node: NodeId) -> Checked {
        // The node may have started successfully since the rebuild was queued.
        self.take_down(node, Crash::LoseAll);
        self.cluster.wipe(node);
        self.damage_map.mark_replaced(node);
        self.failed_starts.remove(&node);
        let formatted = self.cluster.format(node);
        formatted.map_err(|error| Violation::new("An empty disk can be formatted", error))?;
        self.restart(node)?;
        self.add_goal(Goal::Add(node));
        Ok(())
    }
}

/// The retry delay after a failed start.
const RESTART_DELAY: Duration = Duration::from_millis(300);
/// The maximum number of consecutive failed starts.
const STARTS_MAX: u32 = 40;
