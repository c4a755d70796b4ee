//! The reconciler, which executes the [planner's](Planner) decisions.
//!
//! A pass runs shortly after each change of the node's view, and with backoff until all has
//! converged. The metadata group's leader commits the next roster and the desired placements. Every
//! leader starts its groups' next membership changes, and reports their voters to the controller.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use kontiki_commands::command::Write;
use kontiki_kv::Register;
use kontiki_raft::Status;
use kontiki_routing::{
    CONTROLLER, ChangeKind, FIRST_GROUP, Readiness, RequestBody, Response, SessionWrite,
};
use kontiki_shard::{Call, CallReply, GroupRef, Observed, Op, Query};
use kontiki_types::{ClientId, GroupId, Instant, Member, NodeId, Seq, Slot, Term};
use kontiki_values::Reply;

use super::ControlPlane;
use super::directive::{Directive, ReconcilerCall};
use crate::context::CoreContext;
use crate::group::Group;
use crate::membership::message::MembershipMessage;
use crate::membership::pacing::{ControllerState, Paced, Pacing};
use crate::membership::reshape::ReshapeStep;
use crate::membership::{
    MembershipEvent, NodeState, PlacementPlanner, Roster, RosterChange, describe_changes,
};
use crate::ownership;
use crate::placement::{Placing, TransferPacing, place, readmission};

/// The delay of a pass after a change, which lets a burst of changes share it.
const DEBOUNCE: Duration = Duration::from_millis(20);
/// The interval between passes while work remains. It doubles up to `RETRY_MAX`.
const RETRY_MIN: Duration = Duration::from_millis(200);
const RETRY_MAX: Duration = Duration::from_secs(2);
/// The interval between passes once all has converged.
const IDLE_INTERVAL: Duration = Duration::from_secs(30);
/// The most requests that one pass sends.
const REQUESTS_MAX: usize = 64;
/// The connection number in the reconciler's client id.
const CONNECTION: u64 = u64::MAX - 4;

/// The node that the first group records in place of the one to bootstrap the controller, if the
/// roster lists several. The first such record wins over an operator's `enable-sharding`, or loses.
const BY_ROSTER: NodeId = NodeId(0);

#[derive(Debug, Default)]
pub(crate) struct Reconciler {
    run_at: Instant,
    backoff: Duration,
    routing_version: u64,
    /// For each locally led group, the term, and the time at which the leadership or the last
    /// change began.
    led: BTreeMap<GroupId, (Term, Instant)>,
    pace: TransferPacing,
    /// The voters that the controller has on record, as last read or reported.
    observed: BTreeMap<GroupId, Observed>,
    /// Whether `observed` was read since the last pass that could send requests.
    is_observed_fresh: bool,
    /// Whether that read found any migration.
    is_migrating: bool,
    pacing: Pacing,
    /// The register's value, and the leadership during which it was read.
    register: Option<((GroupId, Term), Bytes)>,
    /// An operator's request, with the version of the roster that it is for.
    change: Option<(u64, NodeId, RosterChange)>,
    unanswered: usize,
    last_seq: u64,
}

impl Reconciler {
    pub(super) fn wake(&mut self, now: Instant) {
        (self.run_at, self.backoff) = (self.run_at.min(now + DEBOUNCE), Duration::ZERO);
    }

    /// Ends a long wait, for a condition that lasts.
    pub(super) fn hasten(&mut self, now: Instant) {
        self.run_at = self.run_at.min(now + RETRY_MAX);
    }

    /// Schedules a pass if the node's view has changed.
    pub(crate) fn follow(&mut self, routing_version: u64, now: Instant) {
        if std::mem::replace(&mut self.routing_version, routing_version) != routing_version {
            self.wake(now);
        }
    }

    pub(super) fn request_change(&mut self, change: (u64, NodeId, RosterChange), now: Instant) {
        self.change = Some(change);
        self.wake(now);
    }
}

/// The requests that a pass has decided on, and whether it must be repeated.
#[derive(Default)]
struct Pass {
    writes: Vec<(ReconcilerCall, Write)>,
    reads_register: Option<Term>,
    reads_observed: bool,
    is_waiting: bool,
    /// The time of the next automatic step, if none is due earlier.
    wake_at: Option<Instant>,
}

impl ControlPlane {
    pub(crate) fn reconciler_deadline(&self, context: &CoreContext) -> Instant {
        // A stopping node only transfers its leaderships.
        let is_off = self.membership.settings.nodes.is_empty()
            || context.nodes.me().readiness == Readiness::Stopping;
        if is_off { Instant::MAX } else { self.reconciler.run_at }
    }

    /// Runs a pass, if one is due.
    pub(crate) fn reconcile(&mut self, context: &mut CoreContext) {
        if self.reconciler_deadline(context) > context.now {
            return;
        }
        self.report_new_leaderships(context);
        let (mut planner, mut pass) = (self.planner(context), Pass::default());
        self.track_copies(&planner, context);
        self.reconciler.led.retain(|group, _| context.replicas.leads(*group));
        if context.replicas.leads(planner.metadata_group()) {
            let overdue = planner.overdue_nodes();
            planner.seen.overdue = self.reconciler.pacing.confirm_overdue(overdue, context.now);
            self.plan_roster(&planner, &mut pass, context);
            plan_placements(&planner, &mut pass);
        } else {
            self.reconciler.pacing = Pacing::default();
        }
        self.plan_controller(&mut pass, context);
        let preferred = self.preferred_leaders(context);
        for group in context.replicas.select(Group::is_leader) {
            let Some(status) = context.replica(group).map(|raft| raft.status()) else { continue };
            if self.reconciler.led.get(&group).is_none_or(|(term, _)| *term != status.term) {
                self.reconciler.led.insert(group, (status.term, context.now));
                // Other leaders may have reported meanwhile.
                self.reconciler.observed.remove(&group);
            }
            let leader = preferred.get(&group).copied();
            pass.is_waiting |= !self.reconcile_group(group, &status, leader, &planner, context);
            self.report_voters(group, &status, &planner, &mut pass);
        }
        let reconciler = &mut self.reconciler;
        reconciler.backoff = (2 * reconciler.backoff).clamp(RETRY_MIN, RETRY_MAX);
        let has_requests =
            !pass.writes.is_empty() || pass.reads_register.is_some() || pass.reads_observed;
        let wait = if pass.is_waiting || has_requests { reconciler.backoff } else { IDLE_INTERVAL };
        reconciler.run_at = pass.wake_at.unwrap_or(Instant::MAX).min(context.now + wait);
        if reconciler.unanswered == 0 {
            self.send_requests(planner.metadata_group(), pass, context);
        }
    }

    fn plan_roster(&mut self, planner: &PlacementPlanner, pass: &mut Pass, context: &CoreContext) {
        pass.is_waiting |= planner.may_change_with_time();
        let id = planner.metadata_group();
        let Some(group) = context.replicas.get(id) else { return };
        let is_superseded = id != CONTROLLER && planner.roster.group() == Some(CONTROLLER);
        if !group.is_served() || is_superseded {
            return;
        }
        let (status, reconciler) = (group.consensus().status(), &self.reconciler);
        let stored = reconciler.register.as_ref().filter(|(read, _)| *read == (id, status.term));
        let Some((_, stored)) = stored else { return pass.reads_register = Some(status.term) };

        if id != CONTROLLER && !planner.roster.automation.controller.is_empty() {
            // The controller is about to take over, and its initial voters must stay members.
            return;
        }

        let lacks_observed = id == CONTROLLER && !reconciler.is_observed_fresh;
        pass.reads_observed |= lacks_observed && planner.is_draining();
        let has_replica = |node: NodeId| {
            // A group may not have reported a new replica yet. Its node knows of it, and creates no
            // other once it has the roster in which it is leaving.
            let reports = context.nodes.is_alive(node, context.now);
            lacks_observed
                || status.membership_id.index > status.commit
                || status.membership.members().any(|member| member.node == node)
                || reconciler.observed.values().any(|observed| observed.nodes.contains(&node))
                || reports && self.current_summary(node, context).is_none_or(|it| it.has_replicas)
        };
        let change = reconciler.change.filter(|(version, ..)| *version == planner.roster.version);
        let change = change.map(|(_, node, change)| (node, change));
        let (next, stored) = (planner.next_roster(change, has_replica), stored.clone());
        if let Some(next) = next.or_else(|| self.plan_reshape(planner, &status, pass, context)) {
            let write = Register::compare_and_swap(&stored, &next.to_bytes());
            pass.writes.push((ReconcilerCall::Register(id, status.term), write));
        }
    }

    /// Takes the next step under `groups = "auto"`. Returns it if it is a change of the roster.
    fn plan_reshape(
        &mut self,
        planner: &PlacementPlanner,
        status: &Status,
        pass: &mut Pass,
        context: &CoreContext,
    ) -> Option<Roster> {
        let is_current =
            |voter: &Member| context.incarnation(voter.node) == Some(voter.incarnation);
        let is_settled = status.membership_id.index <= status.commit
            && !status.membership.is_joint()
            && status.membership.voters.iter().all(is_current);
        if !planner.roster.has_auto_groups() || !is_settled || self.reconciler.unanswered > 0 {
            pass.is_waiting |= planner.roster.has_auto_groups();
            return None;
        }
        let mut pacing = std::mem::take(&mut self.reconciler.pacing);
        let Reconciler { is_observed_fresh, is_migrating, ref observed, .. } = self.reconciler;
        let controller = is_observed_fresh.then_some(ControllerState { is_migrating, observed });
        let next = pacing.next(planner, controller, || self.loads(context), context.now);
        self.reconciler.pacing = pacing;
        match next {
            Paced::Idle(until) => pass.wake_at = Some(until),
            Paced::Waiting => pass.is_waiting = true,
            Paced::ReadController => pass.reads_observed = true,
            Paced::Step(ReshapeStep::Decide(op)) => {
                pass.writes.push((ReconcilerCall::Place, decide(op)))
            }
            Paced::Step(ReshapeStep::Store(automation)) => {
                let version = planner.roster.next_version(planner.metadata_group());
                return Some(Roster { version, automation, ..Roster::clone(&planner.roster) });
            }
        }
        None
    }

    /// Enables sharding, if the roster lists this node as an initial voter of the controller.
    fn plan_controller(&self, pass: &mut Pass, context: &CoreContext) {
        if self.pending_controller_replica(context).is_some() {
            // Once the store is sharded, nobody reads the first group's roster again.
            let is_informed = |node| {
                !context.nodes.is_alive(node, context.now)
                    || self.current_summary(node, context).is_some()
            };
            let call = Call::Share {
                group: GroupRef { id: FIRST_GROUP, joined: 0 },
                controller: BY_ROSTER,
            };
            pass.writes.extend(
                context
                    .nodes
                    .peer_ids()
                    .all(is_informed)
                    .then(|| (ReconcilerCall::Share, ownership::encode_command(&call))),
            );
            pass.is_waiting = true;
        }
    }

    /// Starts a led group's next change. Returns whether the group has converged.
    fn reconcile_group(
        &mut self,
        id: GroupId,
        status: &Status,
        leader: Option<NodeId>,
        planner: &PlacementPlanner,
        context: &mut CoreContext,
    ) -> bool {
        if self.cancel_overflowing_copy(id, status, planner, context) {
            return false;
        }
        let Some(desired) = planner.desired(id) else {
            self.admit_copy(id, status, None, planner);
            return status.membership.learners.is_empty();
        };
        // Both sides must have opted in to readmission without an operator.
        let settings = &self.membership.settings;
        let readmissible = planner.nodes.iter().filter(|(info, _)| {
            let is_replaced = || {
                let mut members = status.membership.members();
                members.any(|it| it.node == info.id && it.incarnation != info.incarnation)
            };
            let is_automatic =
                settings.is_automatic(info) && settings.is_automatic(context.nodes.me());
            is_automatic && desired.contains(&info.id) && is_replaced()
        });
        let readmission = readmission(status, &readmissible.cloned().collect::<Vec<_>>())
            .or_else(|| self.tombstone_readmission(id, &desired, context));
        if readmission.is_none() && !self.knows_placement(id, status, planner) {
            return false;
        }
        let next = readmission
            .map_or_else(|| place(status, &desired, leader, &planner.nodes), Placing::Change);
        let next = match next {
            Placing::Change(ChangeKind::Remove(node)) => planner
                .next_removal(&status.membership, &desired, node)
                .map_or(Placing::Wait, |node| Placing::Change(ChangeKind::Remove(node))),
            next => next,
        };
        let target = match next {
            Placing::Change(ChangeKind::Add(node, _)) => Some(node),
            _ => None,
        };
        let has_space = self.admit_copy(id, status, target, planner);

        let is_obsolete = |running: ChangeKind| match (running, next) {
            (ChangeKind::Transfer(_), _) => false,
            (_, Placing::Change(kind)) => kind != running,
            (ChangeKind::Add(node, _), _) => !desired.contains(&node),
            (ChangeKind::Remove(node), _) => desired.contains(&node),
        };
        if context.replicas.get(id).is_some_and(Group::is_changing) {
            // The next pass sees the result.
            let running = context.replicas.get(id).and_then(Group::cancellable_change);
            self.directives
                .extend(running.is_some_and(is_obsolete).then_some(Directive::CancelChange(id)));
            return false;
        }
        let Placing::Change(kind) = next else { return next == Placing::Settled };
        let since = self.reconciler.led.get(&id).map_or(context.now, |(_, since)| *since);
        match kind {
            ChangeKind::Add(node, incarnation) => {
                let is_supported = context.versions().check_join(id, node, incarnation).is_ok();
                if !is_supported || !has_space || !self.knows_all_members(node, context) {
                    return false;
                }
            }
            ChangeKind::Transfer(_) => {
                // Only transfers for balance are paced.
                let stays = desired.contains(&context.nodes.id());
                if stays && !self.reconciler.pace.allows(id, since, context.now) {
                    return false;
                }
                self.reconciler.pace.note(id, context.now);
            }
            ChangeKind::Remove(_) => {}
        }
        self.start_change(id, status, kind, context);
        false
    }

    pub(super) fn start_change(
        &mut self,
        id: GroupId,
        status: &Status,
        kind: ChangeKind,
        context: &mut CoreContext,
    ) {
        self.reconciler.led.insert(id, (status.term, context.now));
        context.report(MembershipEvent::ChangeStarted(id, kind));
        self.directives.push(Directive::StartChange(id, kind));
    }

    /// Returns the change that replaces a member whose replica was deleted by a new one on the same
    /// node. That needs no opt-in, since the data directory has been admitted.
    fn tombstone_readmission(
        &self,
        id: GroupId,
        desired: &[NodeId],
        context: &CoreContext,
    ) -> Option<ChangeKind> {
        let member = context.replicas.get(id)?.tombstoned_members().find(|member| {
            desired.contains(&member.node)
                && context.nodes.is_alive(member.node, context.now)
                && context.incarnation(member.node) == Some(member.incarnation)
        })?;
        Some(ChangeKind::Add(member.node, member.incarnation))
    }

    /// Returns whether this leader has confirmed its group's desired placement. After a restart, the
    /// known one may be as old as the cluster.
    fn knows_placement(&self, id: GroupId, status: &Status, planner: &PlacementPlanner) -> bool {
        if id != planner.metadata_group() {
            // The read of the observed voters also returns the configuration.
            self.reconciler.observed.contains_key(&id)
        } else {
            self.reconciler.register.as_ref().is_some_and(|(read, _)| *read == (id, status.term))
        }
    }

    /// Returns whether a node is in the roster, and has received it. Of any two voters, the later
    /// one thus has the other's address, and they can elect a leader without this node.
    fn knows_all_members(&self, node: NodeId, context: &CoreContext) -> bool {
        context.roster().state(node) == Some(NodeState::Active)
            && self.current_summary(node, context).is_some()
    }

    /// Reports a data group's committed voters, unless the controller has them on record.
    fn report_voters(
        &self,
        id: GroupId,
        status: &Status,
        planner: &PlacementPlanner,
        pass: &mut Pass,
    ) {
        let Some(group) = planner.configuration.as_ref().and_then(|it| it.group_ref(id)) else {
            return;
        };
        let at = status.membership_id;
        let nodes: Vec<NodeId> = status.membership.voters.iter().map(|it| it.node).collect();
        let known = self.reconciler.observed.get(&id);
        if status.membership.is_joint() || at.index > status.commit {
            pass.is_waiting = true;
        } else if known.is_none() && !self.reconciler.is_observed_fresh {
            pass.reads_observed = true;
        } else if known.is_none_or(|known| known.at < at && known.nodes != nodes) {
            let call = ReconcilerCall::Observe(id, Observed { at, nodes: nodes.clone() });
            pass.writes.push((call, decide(Op::Observe { group, at, nodes })));
        }
    }

    fn send_requests(&mut self, to: GroupId, pass: Pass, context: &CoreContext) {
        (self.reconciler.is_observed_fresh, self.reconciler.change) = (false, None);
        let mut requests = Vec::new();
        if let Some(term) = pass.reads_register {
            requests
                .push((ReconcilerCall::Register(to, term), RequestBody::Read(Register::read())));
        }
        if pass.reads_observed {
            let read = ownership::encode_query(&Query::Overview);
            requests.push((ReconcilerCall::ReadObserved, RequestBody::Read(read)));
        }
        let low = Seq(self.reconciler.last_seq + 1);
        for (call, write) in pass.writes.into_iter().take(REQUESTS_MAX) {
            requests.push((call, RequestBody::Write(self.encode_write(&write, low, context))));
        }
        // The new requests' low-water mark says that no earlier write awaits its answer.
        assert_eq!(self.reconciler.unanswered, 0, "two passes have requests in flight");
        self.reconciler.unanswered = requests.len();
        for (call, request) in requests {
            let to = if matches!(call, ReconcilerCall::Share) { FIRST_GROUP } else { to };
            self.directives.push(Directive::Request { call, to, request });
        }
    }

    fn encode_write(&mut self, write: &Write, low: Seq, context: &CoreContext) -> SessionWrite {
        self.reconciler.last_seq += 1;
        let (me, seq) = (context.nodes.me(), Seq(self.reconciler.last_seq));
        let client =
            ClientId { incarnation: me.incarnation, boot: me.boot, connection: CONNECTION };
        SessionWrite::new(write, client, seq, low, Slot::default(), context.latest_log_time())
    }

    /// Handles the answer to a request. A later pass repeats one that has failed.
    pub(crate) fn on_reconciler_answer(
        &mut self,
        call: ReconcilerCall,
        answer: Option<Response>,
        context: &mut CoreContext,
    ) {
        self.reconciler.unanswered -= usize::from(!matches!(call, ReconcilerCall::Change(..)));
        let Some(Response::Reply(reply)) = answer else {
            // A write may have taken effect all the same.
            match call {
                ReconcilerCall::Register(..) => self.reconciler.register = None,
                ReconcilerCall::Observe(group, _) => drop(self.reconciler.observed.remove(&group)),
                _ => {}
            }
            return;
        };
        match (call, reply) {
            (ReconcilerCall::Register(group, term), Reply::Bulk(bytes)) => {
                let Some(roster) = Roster::from_bytes(&bytes) else { return };
                self.reconciler.register = Some(((group, term), bytes));
                let decisions = describe_changes(&context.roster().automation, &roster.automation);
                if self.adopt_roster(roster.clone(), context) {
                    for decision in decisions {
                        context.report(MembershipEvent::Decided(decision));
                    }
                    context.broadcast_membership(&MembershipMessage::Roster { roster });
                }
            }
            (ReconcilerCall::ReadObserved, reply) => {
                let answer = ownership::decode_query_reply(&reply);
                let Ok(kontiki_shard::Answer::Overview { observed, configuration, moves, .. }) =
                    answer
                else {
                    return;
                };
                self.directives.push(Directive::SetConfiguration(configuration.into()));
                self.reconciler.is_migrating = !moves.is_empty();
                (self.reconciler.observed, self.reconciler.is_observed_fresh) = (observed, true);
            }
            (ReconcilerCall::Observe(group, observed), _) => {
                self.reconciler.observed.insert(group, observed);
            }
            (ReconcilerCall::Change(group, kind), _) => {
                context.report(MembershipEvent::ChangeCompleted(group, kind));
            }
            (ReconcilerCall::Share, reply) => {
                if let Ok(CallReply::Shares { controller: Some(BY_ROSTER), .. }) =
                    ownership::decode_command_reply(&reply)
                {
                    self.bootstrap_controller(context);
                }
                return;
            }
            (ReconcilerCall::Place | ReconcilerCall::Register(..), _) => return,
        }
        self.reconciler.wake(context.now);
    }
}

/// Adapts the data groups' desired placements to the policy.
fn plan_placements(planner: &PlacementPlanner, pass: &mut Pass) {
    for (id, nodes) in planner.plan_data_groups() {
        let group = planner.configuration.as_ref().and_then(|it| it.group_ref(id));
        if let Some((group, instead_of)) = group.zip(planner.desired(id)) {
            pass.writes
                .push((ReconcilerCall::Place, decide(Op::Want { group, instead_of, nodes })));
        }
    }
}

fn decide(op: Op) -> Write {
    ownership::encode_command(&Call::Decide { op })
}
