//! The simulated slot operator, which migrates, exchanges and rebalances slots, and cancels
//! migrations. Like a user, it sends requests to the controller in its own session, and retries
//! them until they get a reply.

use std::time::Duration;

use kontiki_replica::ownership::{self, CONTROLLER};
use kontiki_routing::{FIRST_GROUP, RequestBody, Response, SessionWrite, Target};
use kontiki_shard::balance::{self, BatchLimits, Loads};
use kontiki_shard::{
    AfterAbort, Answer as Said, Call, CallReply, CancelReason, Configuration, GroupRef, Move, Op,
    Phase, Query, Reply, SlotSet,
};
use kontiki_types::{ClientId, GroupId, Incarnation, Instant, LogTime, NodeId, Seq, Slot};

use super::nemesis::migration_faults::MigrationNemesis;
use super::nemesis::planned::{FAULTS_FROM, FAULTS_UNTIL, Fault, FaultTarget};
use super::session_writes::session_write;
use super::workloads::strings::StringWorkload;
use super::{Alarm, Swarm, plan};
use crate::invariants::Violation;
use crate::random::Random;
use crate::store_cluster::{AppliedStep, CompletedRequest, MoveStep};

/// A planned operator task.
#[derive(Clone, Debug)]
enum OperatorTask {
    /// Migrates the slots `hops` times, often back to their previous owner.
    Migrate { slots: SlotSet, hops: u32, previous_owner: Option<GroupId> },
    /// Migrates slots between two groups in both directions at once.
    Exchange { pairs: u32 },
    /// Balances the slots across the groups.
    Rebalance,
    /// Aborts a migration in progress.
    Cancel,
    /// Removes a group, and migrates its slots away.
    Leave,
    /// Adds a group, and migrates its share of the slots to it.
    Join,
}

/// A request in flight.
#[derive(Debug)]
struct PendingRequest {
    body: RequestKind,
    ticket: Option<u64>,
    /// The time at which to retry at a random node.
    retry_at: Instant,
    deadline: Instant,
}

#[derive(Clone, Debug)]
enum RequestKind {
    /// A query for the controller's overview.
    Overview,
    /// A controller write, for the task at this index.
    Decide(SessionWrite, usize),
    /// A write that enables sharding in a single-group store.
    EnableSharding(SessionWrite),
}

/// The slot operator's tasks, session and statistics.
#[derive(Debug)]
pub(super) struct SlotOperator {
    random: Random,
    session: ClientId,
    seq: u64,
    tasks: Vec<(Instant, OperatorTask)>,
    in_flight: Option<PendingRequest>,
    /// The migrations that were still in progress at the last overview, once all tasks had ended.
    unfinished: Option<Vec<Move>>,
    /// The remaining number of faults to inject at migration steps.
    faults_left: u64,
    /// The number of accepted migration plans.
    pub(super) accepted_plans: u64,
    /// The number of occurrences of each step, in the order of [`MoveStep::ALL`].
    pub(super) steps: [u64; MoveStep::ALL.len()],
    /// The number of faults injected at each step.
    pub(super) faults_at_step: [u64; MoveStep::ALL.len()],
}

/// The range of the operator's polling interval.
const TICK: (Duration, Duration) = (Duration::from_millis(20), Duration::from_millis(250));
/// The timeout for one attempt at one node.
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(1200);
/// The retry delay after a failure or a rejection.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// The overall timeout for a request, after which its task is dropped.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);

impl SlotOperator {
    pub(super) fn new(seed: u64, start: Instant) -> Self {
        let mut random = Random::new(seed ^ 0x510f);
        let mut random = random.fork();
        let session =
            ClientId { incarnation: Incarnation(random.number()), boot: 0, connection: 0x510f };
        let window = FAULTS_UNTIL - FAULTS_FROM;
        let count = random.between(3, 6);
        let tasks = (0..count).map(|index| {
            let wait = if index == 0 {
                random.time(Duration::from_millis(300), Duration::from_secs(2))
            } else {
                FAULTS_FROM / 2 + random.time(Duration::ZERO, window)
            };
            let task = match random.below(14) {
                0..6 => random_migration(&mut random),
                6..8 => OperatorTask::Exchange { pairs: random.between(1, 3) as u32 },
                8 => OperatorTask::Rebalance,
                9 => OperatorTask::Leave,
                10..12 => OperatorTask::Join,
                _ => OperatorTask::Cancel,
            };
            (start + wait, if index == 0 { random_migration(&mut random) } else { task })
        });
        let tasks = tasks.collect();
        let strikes = random.between(0, 6);
        Self {
            random,
            session,
            seq: 0,
            tasks,
            in_flight: None,
            unfinished: None,
            faults_left: strikes,
            accepted_plans: 0,
            steps: [0; MoveStep::ALL.len()],
            faults_at_step: [0; MoveStep::ALL.len()],
        }
    }

    /// Returns whether all tasks and migrations have ended.
    pub(super) fn is_done(&self) -> bool {
        self.tasks.is_empty()
            && self.in_flight.is_none()
            && self.unfinished.as_ref().is_some_and(|left| left.is_empty())
    }

    /// Returns the migrations that were in progress at the last overview.
    pub(super) fn unfinished(&self) -> &[Move] {
        self.unfinished.as_deref().unwrap_or_default()
    }

    /// Returns the controller operation for the task at index `index`, if it can run now.
    fn decide(
        &mut self,
        index: usize,
        configuration: &Configuration,
        moves: &[Move],
        free: Option<GroupId>,
    ) -> Option<Op> {
        let random = &mut self.random;
        let plan = |parts| Some(Op::Plan { at: Some(configuration.epoch()), parts });
        let (_, task) = self.tasks.get(index)?;
        match task {
            OperatorTask::Migrate { slots, previous_owner: before, .. } => {
                if moves.iter().any(|other| locks(other) && overlaps(&other.slots, slots)) {
                    return None;
                }
                let from = configuration.owner(slots.first()?)?;
                let owned = slots.iter().filter(|&slot| configuration.owner(slot) == Some(from));
                let others = staying(configuration, Some(from));
                let back = before.filter(|to| others.contains(to) && random.chance(700));
                let to = back.or_else(|| random.pick(&others).copied())?;
                plan(vec![(owned.collect(), to)])
            }
            OperatorTask::Exchange { .. } => {
                let groups = staying(configuration, None);
                let a = *random.pick(&groups)?;
                let other = *random.pick(&staying(configuration, Some(a)))?;
                let mut parts = Vec::new();
                for (from, to) in [(a, other), (other, a)] {
                    let slots = configuration.slots_of(Some(from));
                    let of_family = |slot: &Slot| slots.contains(*slot);
                    let families: Vec<_> = family_slots().into_iter().filter(of_family).collect();
                    let mut part: Vec<Slot> = random.pick(&families).copied().into_iter().collect();
                    let more = random.between(1, 40) as usize;
                    part.extend(slots.iter().skip(random.below(4000) as usize).take(more));
                    let part: SlotSet = part.into_iter().collect();
                    if part.is_empty() || moves.iter().any(|other| overlaps(&other.slots, &part)) {
                        return None;
                    }
                    parts.push((part, to));
                }
                plan(parts)
            }
            OperatorTask::Rebalance => {
                let parts = balance::plan(configuration, moves.iter(), &Loads::new());
                let cut = BatchLimits { slots_max: 2000, ..BatchLimits::default() };
                let parts = balance::split_into_batches(&parts, &Loads::new(), cut);
                if parts.is_empty() { None } else { plan(parts) }
            }
            OperatorTask::Cancel => {
                let planned =
                    moves.iter().filter(|migration| matches!(migration.phase, Phase::Planned));
                let tags: Vec<_> = planned.map(|migration| migration.tag).collect();
                let tag = *random.pick(&tags)?;
                let then = if random.chance(700) { AfterAbort::Cancel } else { AfterAbort::Retry };
                Some(Op::Abort { tag, then, why: CancelReason::Asked })
            }
            OperatorTask::Leave => {
                let groups = staying(configuration, None);
                let group = *random.pick(&groups).filter(|_| groups.len() > 1)?;
                Some(Op::Leave { groups: vec![group] })
            }
            OperatorTask::Join => {
                let (_, other) = configuration.groups().next()?;
                Some(Op::Join { groups: vec![(free?, other.nodes.clone())] })
            }
        }
    }

    /// Handles the controller's reply to a task.
    fn on_reply(&mut self, index: usize, decision: &CallReply, now: Instant) {
        let CallReply::Decided { reply, .. } = decision else { return };
        if index >= self.tasks.len() {
            return;
        }
        match (reply, &mut self.tasks[index].1) {
            (Reply::Planned { .. }, OperatorTask::Migrate { hops, .. }) if *hops > 1 => *hops -= 1,
            (Reply::Planned { .. }, OperatorTask::Exchange { pairs }) if *pairs > 1 => *pairs -= 1,
            (Reply::Done { .. }, OperatorTask::Leave | OperatorTask::Join) => {
                self.tasks[index].1 = OperatorTask::Rebalance;
            }
            (Reply::Planned { .. } | Reply::Done { .. }, _) => {
                self.tasks.remove(index);
            }
            // The request lost a race, so retry it.
            (Reply::Refused { .. } | Reply::Unknown | Reply::Busy, _) => {
                self.tasks[index].0 = now + RETRY_DELAY;
            }
        }
        if let Reply::Planned { .. } = reply {
            self.accepted_plans += 1;
        }
    }

    fn write(&mut self, op: Op, log_time: LogTime) -> SessionWrite {
        self.call(&Call::Decide { op }, log_time)
    }

    fn call(&mut self, call: &Call, log_time: LogTime) -> SessionWrite {
        let write = ownership::encode_command(call);
        self.seq += 1;
        session_write(&write, self.session, Seq(self.seq), log_time)
    }
}

/// Returns the slots of the workload's keys.
fn family_slots() -> Vec<Slot> {
    StringWorkload::keys().iter().map(|key| Slot::of(key.as_bytes())).collect()
}

fn random_migration(random: &mut Random) -> OperatorTask {
    let families = family_slots();
    let mut slots: Vec<Slot> = Vec::new();
    for _ in 0..random.between(1, 3) {
        slots.extend(random.pick(&families));
    }
    let more = random.below(60) as u16;
    let first = slots.first().map_or(0, |slot| slot.get());
    slots.extend((first..first.saturating_add(more)).filter_map(Slot::new));
    let slots = slots.into_iter().collect();
    OperatorTask::Migrate { slots, hops: random.between(1, 6) as u32, previous_owner: None }
}

fn overlaps(a: &SlotSet, other: &SlotSet) -> bool {
    a.first_common(other).is_some()
}

/// Returns whether a migration still excludes others from its slots.
fn locks(migration: &Move) -> bool {
    match migration.phase {
        Phase::Planned => true,
        Phase::Committed => !migration.target_closed,
        Phase::Cancelled { .. } => !migration.source_closed,
    }
}

/// Returns the groups that are not leaving, except `except`.
fn staying(configuration: &Configuration, except: Option<GroupId>) -> Vec<GroupId> {
    let staying = configuration.groups().filter(|(_, group)| !group.is_leaving);
    staying.map(|(id, _)| id).filter(|id| Some(*id) != except).collect()
}

impl Swarm {
    /// Starts the slot operator, in a sharded store.
    pub(super) fn start_migrations(&mut self) {
        if self.plan.config.is_sharded() {
            self.slot_operator = Some(SlotOperator::new(self.plan.seed, self.start));
            self.migration_nemesis = Some(MigrationNemesis::new(self.plan.seed));
            if self.plan.config.may_share {
                let mut random = Random::new(self.plan.seed ^ 0x54a2e);
                let wait = random.time(Duration::from_millis(500), Duration::from_secs(8));
                self.bootstrap.schedule_sharding(self.start + wait);
                // Migrations need more than one group.
                let joins =
                    [OperatorTask::Join, OperatorTask::Join].map(|join| (self.start + wait, join));
                self.slot_operator
                    .iter_mut()
                    .for_each(|operator| operator.tasks.extend(joins.clone()));
            }
            self.cluster.watch_for_steps(true);
            self.set_alarm(self.start, Alarm::SlotOperator);
        }
    }

    /// Drops the pending tasks and stops injecting migration faults, so that the migrations can
    /// finish.
    pub(super) fn stop_migrations(&mut self) {
        if let Some(operator) = &mut self.slot_operator {
            if self.plan.config.may_share {
                self.bootstrap.schedule_sharding(self.cluster.now());
            }
            operator.faults_left = 0;
            self.migration_nemesis = None;
            // A final rebalance drains the groups that are leaving.
            operator.tasks.clear();
            operator.tasks.push((self.cluster.now(), OperatorTask::Rebalance));
        }
    }

    /// Returns whether all migrations have ended, and all joined groups are replicated.
    pub(super) fn migrations_finished(&self) -> bool {
        self.slot_operator.as_ref().is_none_or(SlotOperator::is_done)
            && self.pending_groups().is_empty()
    }

    /// Polls the slot operator.
    pub(super) fn poll_slot_operator(&mut self) {
        let now = self.cluster.now();
        self.reconcile_groups();
        let Some(operator) = &mut self.slot_operator else { return };
        let wait = operator.random.time(TICK.0, TICK.1);
        let is_idle = operator.in_flight.is_none();
        let (again, give_up) = (now, now + REQUEST_TIMEOUT);
        let sent =
            |body| Some(PendingRequest { body, ticket: None, retry_at: again, deadline: give_up });
        if self.plan.config.may_share && self.cluster.configuration().is_none() {
            // While faults are active, a node with a tampered disk may fail to start.
            let faults_are_over = self.migration_nemesis.is_none();
            let (cluster, suspects) = (&self.cluster, &self.damage_map.suspects);
            let is_healthy = |node: NodeId| {
                !cluster.is_excused(node)
                    || faults_are_over && !suspects.contains(&node) && !self.swapped.contains(&node)
            };
            if is_idle && let Some(node) = self.bootstrap.controller_node(now, cluster, is_healthy)
            {
                let group = GroupRef { id: FIRST_GROUP, joined: 0 };
                let call = Call::Share { group, controller: node };
                let log_time = self.cluster.log_time_of(node).unwrap_or(LogTime(0));
                operator.in_flight =
                    sent(RequestKind::EnableSharding(operator.call(&call, log_time)));
            }
        } else if is_idle && !operator.is_done() {
            operator.in_flight = sent(RequestKind::Overview);
        }
        self.send_pending();
        self.set_alarm(now + wait, Alarm::SlotOperator);
    }

    /// Sends or resends the current request, if it is due.
    fn send_pending(&mut self) {
        let now = self.cluster.now();
        let nodes = self.cluster.node_ids();
        let Some(operator) = &mut self.slot_operator else { return };
        let Some(sent) = operator.in_flight.as_mut().filter(|sent| sent.retry_at <= now) else {
            return;
        };
        if let Some(ticket) = sent.ticket.take() {
            self.cluster.abandon(ticket);
        }
        if sent.deadline <= now {
            if let RequestKind::Decide(_, index) = sent.body
                && index < operator.tasks.len()
            {
                operator.tasks.remove(index);
            }
            operator.in_flight = None;
            return;
        }
        let Some(&node) = operator.random.pick(&nodes) else { return };
        let body = match &sent.body {
            RequestKind::Overview => RequestBody::Read(ownership::encode_query(&Query::Overview)),
            RequestKind::Decide(write, _) | RequestKind::EnableSharding(write) => {
                RequestBody::Write(write.clone())
            }
        };
        let group_id = if matches!(sent.body, RequestKind::EnableSharding(_)) {
            FIRST_GROUP
        } else {
            CONTROLLER
        };
        sent.retry_at = now + ATTEMPT_TIMEOUT;
        sent.ticket = self.cluster.request_to(Target::Group(group_id), node, body);
        if sent.ticket.is_none() {
            sent.retry_at = now + RETRY_DELAY;
        }
    }

    /// Handles a response for the slot operator. Returns the response if it is for another client.
    pub(super) fn on_slot_operator_reply(
        &mut self,
        response: CompletedRequest,
    ) -> Result<Option<CompletedRequest>, Violation> {
        let now = self.cluster.now();
        let log_time = self.controller_time();
        let free = self.free_group();
        let Some(operator) = &mut self.slot_operator else { return Ok(Some(response)) };
        let matches = |sent: &PendingRequest| sent.ticket == Some(response.ticket);
        let Some(mut sent) = operator.in_flight.take_if(|sent| matches(sent)) else {
            return Ok(Some(response));
        };
        sent.ticket = None;
        let Some(Response::Reply(reply)) = &response.answer else {
            sent.retry_at = now + RETRY_DELAY;
            operator.in_flight = Some(sent);
            return Ok(None);
        };
        let unreadable = |error: ownership::OwnershipError| {
            Violation::new("The controller answers", format!("the operator receives: {error}"))
        };
        match sent.body {
            RequestKind::EnableSharding(_) => {
                if let CallReply::Shares { controller: Some(node), .. } =
                    ownership::decode_command_reply(reply).map_err(unreadable)?
                {
                    self.bootstrap.is_shared(node);
                }
            }
            RequestKind::Decide(_, index) => {
                let decision = ownership::decode_command_reply(reply).map_err(unreadable)?;
                operator.on_reply(index, &decision, now);
            }
            RequestKind::Overview => {
                let answer = ownership::decode_query_reply(reply).map_err(unreadable)?;
                let Said::Overview { configuration, moves, .. } = answer else {
                    let message = format!("the overview is {answer:?}");
                    return Err(Violation::new("The controller answers", message));
                };
                operator.unfinished = None;
                let due = (0..operator.tasks.len()).filter(|&index| operator.tasks[index].0 <= now);
                for index in due.collect::<Vec<_>>() {
                    let Some(op) = operator.decide(index, &configuration, &moves, free) else {
                        if let OperatorTask::Rebalance = operator.tasks[index].1 {
                            // The slots are balanced, or will be.
                            operator.tasks.remove(index);
                            break;
                        }
                        continue;
                    };
                    if let Op::Plan { parts, .. } = &op
                        && let OperatorTask::Migrate { previous_owner: before, .. } =
                            &mut operator.tasks[index].1
                    {
                        *before = parts[0].0.first().and_then(|slot| configuration.owner(slot));
                    }
                    let write = operator.write(op, log_time);
                    let (again, give_up) = (now, now + REQUEST_TIMEOUT);
                    let body = RequestKind::Decide(write, index);
                    operator.in_flight = Some(PendingRequest {
                        body,
                        ticket: None,
                        retry_at: again,
                        deadline: give_up,
                    });
                    break;
                }
                if operator.tasks.is_empty() {
                    operator.unfinished = Some(moves);
                }
                self.send_pending();
            }
        }
        Ok(None)
    }

    /// Returns the controller's log time, as a client observes it.
    pub(super) fn controller_time(&self) -> LogTime {
        let mut nodes = self.cluster.running().into_iter();
        let configuration = |node: NodeId| self.cluster.log_time_in(CONTROLLER, node);
        let leader = self.cluster.leader_of(CONTROLLER).and_then(configuration);
        leader.or_else(|| nodes.find_map(configuration)).unwrap_or(LogTime(0))
    }

    /// Counts a migration step, and possibly injects a fault at it.
    pub(super) fn on_migration_step(&mut self, applied: AppliedStep) {
        self.trigger_migration_fault(applied);
        let (now, end) = (self.cluster.now(), self.start + self.plan.faults_until);
        let groups = self.cluster.groups();
        let leader = |group| self.cluster.leader_of(group);
        let Some(operator) = &mut self.slot_operator else { return };
        let number = applied.step as usize;
        operator.steps[number] += 1;
        let random = &mut operator.random;
        if operator.faults_left == 0
            || now + Duration::from_millis(500) > end
            || !random.chance(STEP_FAULT_PERMILLE)
        {
            return;
        }
        operator.faults_left -= 1;
        operator.faults_at_step[number] += 1;
        // Target the leader of the step's group, a random group's leader, or the first node to
        // apply it.
        let target = match random.below(4) {
            0 | 1 => leader(applied.group),
            2 => random.pick(&groups).copied().and_then(leader),
            _ => None,
        };
        let kind =
            random.pick(plan::MIGRATION_STEP_FAULTS).copied().unwrap_or(super::FaultKind::Kill);
        let fault = Fault {
            kind,
            at: now.since(self.start),
            length: random.time(Duration::from_millis(100), Duration::from_millis(3000)),
            target: FaultTarget::Node(target.unwrap_or(applied.node)),
            seed: random.number(),
        };
        let wait = match random.below(3) {
            0 => Duration::ZERO,
            1 => random.time(Duration::ZERO, Duration::from_millis(2)),
            _ => random.time(Duration::ZERO, Duration::from_millis(40)),
        };
        self.add_fault(fault, wait);
    }
}

/// The rate of faults at migration steps, per thousand, until the run's quota is used up.
const STEP_FAULT_PERMILLE: u64 = 120;
