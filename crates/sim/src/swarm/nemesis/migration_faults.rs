//! Faults targeted at the critical steps of slot migrations.
//!
//! Migration bugs need a coincidence: a leader fails while it alone knows some state, or an attempt
//! is aborted while its commit is in flight. Random faults almost never hit these windows. Each
//! seed of a sharded store therefore enables some triggers that fire at matching migration steps.
//! Like fault recipes, they do not look for a particular failure; the checks are the same as in any
//! run.

use std::time::Duration;

use kontiki_replica::ownership::{self, CONTROLLER};
use kontiki_routing::{ChangeKind, RequestBody, Target};
use kontiki_shard::{AfterAbort, Call, CancelReason, Op, Tag};
use kontiki_types::{ClientId, GroupId, Incarnation, NodeId, Seq};

use super::planned::{Fault, FaultTarget};
use crate::random::Random;
use crate::store_cluster::{AppliedStep, MoveStep};
use crate::swarm::session_writes::session_write;
use crate::swarm::{ActiveFault, Alarm, FaultKind, Swarm};

/// A disturbance that fires at particular migration steps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Trigger {
    /// Transfers the source's leadership during the copy.
    TransferSourceLeadership,
    /// Aborts an attempt just before its commit.
    AbortAtCommit,
    /// Isolates the controller's leader just before the commit.
    IsolateController,
    /// Delays messages from the source's leader to the target's, from the commit on.
    DelayActivation,
    /// Sends client requests during the copy.
    WakeClients,
}

/// Each trigger's share of seeds (per thousand), its firing rate at matching steps (per thousand),
/// and its maximum firings per run.
const TRIGGERS: [(Trigger, u64, u64, u32); 5] = [
    (Trigger::TransferSourceLeadership, 450, 120, 6),
    (Trigger::AbortAtCommit, 400, 350, 5),
    (Trigger::IsolateController, 350, 250, 2),
    (Trigger::DelayActivation, 350, 350, 3),
    (Trigger::WakeClients, 600, 250, 12),
];

/// The nemesis for slot migrations.
#[derive(Debug)]
pub(crate) struct MigrationNemesis {
    random: Random,
    /// The enabled triggers, with their firing rates and remaining firings.
    triggers: Vec<(Trigger, u64, u32)>,
    session: ClientId,
    seq: u64,
    /// The attempts to abort when their timers fire.
    aborts: Vec<(Tag, AfterAbort)>,
}

impl MigrationNemesis {
    pub(crate) fn new(seed: u64) -> Self {
        let mut random = Random::new(seed ^ 0xadd1e);
        let mut random = random.fork();
        let triggers = TRIGGERS.into_iter().filter(|(_, seeds, ..)| random.chance(*seeds));
        let triggers =
            triggers.map(|(trigger, _, chance, limit)| (trigger, chance, limit)).collect();
        let session =
            ClientId { incarnation: Incarnation(random.number()), boot: 0, connection: 0xadd1e };
        Self { random, triggers, session, seq: 0, aborts: Vec::new() }
    }

    /// Returns the trigger that fires at this step, if any.
    fn fire(&mut self, step: MoveStep) -> Option<Trigger> {
        for (trigger, chance, remaining) in &mut self.triggers {
            let matches = match trigger {
                Trigger::TransferSourceLeadership | Trigger::WakeClients => {
                    use MoveStep::*;
                    matches!(step, ExportOpen | ImportOpen | Chunk | Freeze)
                }
                Trigger::DelayActivation => step == MoveStep::Complete,
                Trigger::AbortAtCommit | Trigger::IsolateController => {
                    matches!(step, MoveStep::Freeze | MoveStep::Complete)
                }
            };
            if matches && *remaining > 0 && self.random.chance(*chance) {
                *remaining -= 1;
                return Some(*trigger);
            }
        }
        None
    }

    /// Draws the delay before a trigger acts: often zero, otherwise up to 4 ms.
    fn draw_delay(&mut self) -> Duration {
        match self.random.chance(400) {
            true => Duration::ZERO,
            false => self.random.time(Duration::ZERO, Duration::from_millis(4)),
        }
    }
}

impl Swarm {
    /// Possibly fires a trigger at a migration step.
    pub(crate) fn trigger_migration_fault(&mut self, applied: AppliedStep) {
        let (now, end) = (self.cluster.now(), self.start + self.plan.faults_until);
        if now + Duration::from_millis(500) > end {
            return;
        }
        let Some(tag) = applied.tag else { return };
        let Some(migration_nemesis) = &mut self.migration_nemesis else { return };
        match migration_nemesis.fire(applied.step) {
            None => {}
            Some(Trigger::WakeClients) => self.wake_clients(),
            Some(Trigger::TransferSourceLeadership) => self.transfer_source_leadership(tag),
            Some(Trigger::DelayActivation) => self.slow_activation(tag),
            Some(Trigger::AbortAtCommit) => {
                let then = if migration_nemesis.random.chance(800) {
                    AfterAbort::Retry
                } else {
                    AfterAbort::Cancel
                };
                let wait = migration_nemesis.draw_delay();
                let index = migration_nemesis.aborts.len();
                migration_nemesis.aborts.push((tag, then));
                self.set_alarm(now + wait, Alarm::AbortMigration(index));
            }
            Some(Trigger::IsolateController) => {
                let Some(leader) = self.cluster.leader_of(CONTROLLER) else { return };
                let fault = Fault {
                    kind: FaultKind::Isolation,
                    at: now.since(self.start),
                    length: migration_nemesis
                        .random
                        .time(Duration::from_millis(700), Duration::from_millis(3500)),
                    target: FaultTarget::Node(leader),
                    seed: migration_nemesis.random.number(),
                };
                let wait = migration_nemesis.draw_delay();
                self.add_fault(fault, wait);
            }
        }
    }

    /// Adds a fault to the plan, to start after `wait`.
    pub(crate) fn add_fault(&mut self, fault: Fault, wait: Duration) {
        let index = self.plan.faults.len();
        self.plan.faults.push(fault);
        self.active_faults.push(ActiveFault::default());
        if self.only_faults.as_ref().is_none_or(|only| only.contains(&index)) {
            self.set_alarm(self.cluster.now() + wait, Alarm::FaultStart(index));
        }
    }

    /// Returns a migration's source and target, according to the controller's leader.
    fn groups_of(&self, tag: Tag) -> Option<(GroupId, GroupId)> {
        let moves = self.cluster.moves()?;
        let migration = moves.into_iter().find(|migration| migration.tag.id == tag.id)?;
        Some((migration.from?.id, migration.to.id))
    }

    fn slow_activation(&mut self, tag: Tag) {
        let Some((source, target)) = self.groups_of(tag) else { return };
        let leaders = self.cluster.leader_of(source).zip(self.cluster.leader_of(target));
        let Some((from, to)) = leaders.filter(|(from, to)| from != to) else { return };
        let at = self.cluster.now().since(self.start);
        let Some(migration_nemesis) = &mut self.migration_nemesis else { return };
        let length =
            migration_nemesis.random.time(Duration::from_millis(20), Duration::from_millis(400));
        let fault_target = FaultTarget::Link(from, to);
        let fault = Fault {
            kind: FaultKind::OneWay,
            at,
            length,
            target: fault_target,
            seed: migration_nemesis.random.number(),
        };
        self.add_fault(fault, Duration::ZERO);
    }

    fn transfer_source_leadership(&mut self, tag: Tag) {
        let Some((source, _)) = self.groups_of(tag) else { return };
        let Some(leader) = self.cluster.leader_of(source) else { return };
        let Some(membership) = self.cluster.membership_of(source, leader) else { return };
        let others: Vec<NodeId> = membership
            .voters
            .iter()
            .map(|voter| voter.node)
            .filter(|&node| node != leader && self.cluster.is_running(node))
            .collect();
        let Some(migration_nemesis) = &mut self.migration_nemesis else { return };
        if let Some(&to) = migration_nemesis.random.pick(&others) {
            self.cluster.change_of(source, leader, ChangeKind::Transfer(to));
        }
    }

    /// Asks the controller to abort an attempt, without waiting for the reply.
    pub(crate) fn abort_migration(&mut self, index: usize) {
        let nodes = self.cluster.running();
        let log_time = self.controller_time();
        let Some(migration_nemesis) = &mut self.migration_nemesis else { return };
        let Some(&(tag, then)) = migration_nemesis.aborts.get(index) else { return };
        let write = ownership::encode_command(&Call::Decide {
            op: Op::Abort { tag, then, why: CancelReason::Asked },
        });
        migration_nemesis.seq += 1;
        let write =
            session_write(&write, migration_nemesis.session, Seq(migration_nemesis.seq), log_time);
        if let Some(&node) = migration_nemesis.random.pick(&nodes) {
            self.cluster.request_to(Target::Group(CONTROLLER), node, RequestBody::Write(write));
        }
    }
}
