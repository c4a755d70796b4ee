//! The swarm's recovery phase and final checks: bounded-time liveness after the faults stop, then
//! safety.

use std::time::Duration;

use kontiki_replica::ownership::CONTROLLER;
use kontiki_routing::FIRST_GROUP;
use kontiki_types::{GroupId, NodeId};
use kontiki_wal::disk::Crash;

use super::workloads::strings::StringWorkload;
use super::{Alarm, FaultKind, GUARANTEE_TICK, OPERATIONS_MIN, Swarm, TIME_MIN};
use crate::guarantees::SETTLE_WITHIN;
use crate::history::Request;
use crate::invariants::{Checked, Violation};
use crate::linearizability::{self, Budget, Clocks, Verdict};
use crate::store_cluster::Call;

/// The time limit for all groups to have a leader after the last fault.
const ELECT_WITHIN: Duration = Duration::from_secs(8);
/// The time limit for all repairs after the last fault.
const REPAIR_WITHIN: Duration = Duration::from_secs(30);
/// The time limit for outstanding calls to complete after the workload stops.
const FINISH_WITHIN: Duration = Duration::from_secs(12);
/// The time limit for replicas to catch up after writes stop.
const CATCH_UP_WITHIN: Duration = Duration::from_secs(6);
/// The time limit for garbage collection of dead rows after migrations stop.
const DELETE_WITHIN: Duration = Duration::from_secs(8);
/// The timeout for a final read.
const READ_WITHIN: Duration = Duration::from_secs(8);
/// The time limit for completing the minimum number of operations.
const SERVE_WITHIN: Duration = Duration::from_secs(240);

/// The number of log segments that a node may have beyond those retained for followers.
const SEGMENT_SLACK: u64 = 12;
/// Extra log bytes allowed for the collections workload, which writes elements of several
/// kilobytes, some to several groups at once.
const COLLECTIONS_LOG_BYTES: u64 = 2 << 20;
/// Extra log bytes allowed for the bank workload, whose transactions carry other groups' values.
const BANK_LOG_BYTES: u64 = 1 << 20;
/// The limit on a node's queued inputs, given the small number of clients.
const INPUTS_MAX: usize = 5000;

impl Swarm {
    /// Heals all faults, and waits for the cluster to recover.
    pub(super) fn recover(&mut self) -> Checked {
        self.cluster.watch_for_installs(false);
        self.stop_migrations();
        for index in 0..self.plan.faults.len() {
            // Keep faults that are still waiting for their trigger from firing.
            self.active_faults[index].tries = u32::MAX / 2;
            self.end_fault(index);
        }
        for node in self.cluster.node_ids() {
            self.cluster.pause(node, Duration::ZERO);
            self.cluster.cut_clients(node, Duration::ZERO);
            self.cluster.clog(node, Duration::ZERO);
            self.cluster.disk(node).set_capacity(self.cluster.disk_capacity());
            self.cluster.disk(node).clear_faults();
            if self.damage_map.suspects.contains(&node) && self.cluster.is_running(node) {
                // Restart the node, since disk corruption is detected only at startup.
                self.take_down(node, Crash::LoseAll);
            }
            self.set_alarm(self.cluster.now(), Alarm::Restart(node));
        }
        self.cluster.set_job_time_max(self.plan.config.raft.election_timeout / 16);
        let start = self.cluster.now().max(self.cluster.slow_jobs_end());
        // Every group must elect a leader, and then all repairs and migrations must finish.
        let all_have_leaders = |swarm: &Self| {
            let mut groups = swarm.cluster.groups().into_iter();
            groups.all(|group| swarm.cluster.leader_of(group).is_some())
        };
        if !self.run_until(start + ELECT_WITHIN, all_have_leaders)? {
            return liveness(format!("no leader {ELECT_WITHIN:?} after the last fault"));
        }
        let repaired = self.run_until(start + REPAIR_WITHIN, |swarm| {
            swarm.operator.is_done() && swarm.cluster.all_running() && swarm.migrations_finished()
        })?;
        if !repaired {
            let (goals, running) = (self.operator.goals(), self.cluster.running());
            let moves =
                self.slot_operator.as_ref().map_or(&[][..], |slot_admin| slot_admin.unfinished());
            let pending_groups = self.pending_groups();
            return liveness(format!(
                "{REPAIR_WITHIN:?} after the last fault {goals:?} are pending, {running:?} are \
                 running, {moves:?} are migrating, {pending_groups:?} are not bootstrapped or \
                 lack replicas"
            ));
        }
        // The recovered cluster must serve the workload, and then drain.
        self.enforce_delivery_timeout();
        self.run_until(self.start + TIME_MIN, |_| false)?;
        let served = |swarm: &Self| swarm.completed >= OPERATIONS_MIN;
        if !self.is_reduced && !self.run_until(self.cluster.now() + SERVE_WITHIN, served)? {
            return liveness(format!("only {} operations were served", self.completed));
        }
        self.is_serving = false;
        self.guarantees.stop();
        if !self.run_until(self.cluster.now() + FINISH_WITHIN, Self::all_clients_idle)? {
            return liveness("calls neither complete nor time out".to_owned());
        }
        let check = |swarm: &Self| swarm.guarantees.check_settled(&swarm.cluster);
        let end = self.cluster.now() + SETTLE_WITHIN;
        while self.cluster.now() < end && check(self).is_err() {
            self.run_until(self.cluster.now() + GUARANTEE_TICK, |_| false)?;
        }
        check(self)?;
        // Their requests would keep the replicas from ever being level.
        self.guarantees.finish();
        Ok(())
    }

    /// Checks the states, keys and histories at the end of a run.
    pub(super) fn verify(&mut self) -> Checked {
        if !self
            .run_until(self.cluster.now() + CATCH_UP_WITHIN, |swarm| swarm.lagging().is_empty())?
        {
            let lagging = self.lagging().join("; ");
            return liveness(format!("the replicas do not catch up: {lagging}"));
        }
        self.periodic_check()?;
        self.verify_slots()?;
        let nodes = self.members();
        if nodes.is_empty() {
            return liveness("no leader at the end".to_owned());
        }
        for (index, key) in StringWorkload::keys().into_iter().enumerate() {
            let reply = self.read(nodes[index % nodes.len()], &key)?;
            self.strings.audit(&key, &reply)?;
        }
        self.verify_queues(&nodes)?;
        self.verify_bank(&nodes)?;
        self.verify_collections(&nodes)?;
        let budget = Budget {
            steps: LINEARIZABILITY_STEPS,
            clocks: Clocks { ahead: self.clock_skew_max(), behind: None },
            ..Budget::default()
        };
        match linearizability::check(&self.history, &budget) {
            Verdict::Linearizable(effort) => self.linearizable += effort.groups,
            Verdict::NoVerdict(_) => self.no_verdict += 1,
            Verdict::Violation(violation) => {
                let message = violation.to_string();
                self.counterexample = Some(violation);
                return Err(Violation::new("Linearizability", message));
            }
        }
        Ok(())
    }

    /// Checks that each slot is served by exactly its owner, and that migrations left nothing
    /// behind.
    fn verify_slots(&mut self) -> Checked {
        let data_groups = |swarm: &Self| {
            let groups = swarm.cluster.groups().into_iter();
            groups.filter(|group| *group != CONTROLLER).collect::<Vec<_>>()
        };
        let dead = |swarm: &Self| {
            let mut dead = Vec::new();
            for group in data_groups(swarm) {
                for node in swarm.members_of(group) {
                    let rows = swarm.cluster.dead_rows_of(group, node).unwrap_or(0);
                    if rows > 0 {
                        dead.push(format!("{rows} rows of {group} at {node}"));
                    }
                }
            }
            dead
        };
        if !self.run_until(self.cluster.now() + DELETE_WITHIN, |swarm| dead(swarm).is_empty())? {
            let message = format!("{DELETE_WITHIN:?} later there are {}", dead(self).join(", "));
            return Err(Violation::new("Garbage is collected", message));
        }
        let Some(configuration) = self.cluster.configuration() else { return Ok(()) };
        for group in data_groups(self) {
            let owned = configuration.slots_of(Some(group));
            for node in self.members_of(group) {
                let Some(owned_slots) = self.cluster.owned_slots(group, node) else { continue };
                let serving = owned_slots.serving();
                if serving != owned {
                    let message = format!("{group} at {node} serves {serving}, and has {owned}");
                    return Err(Violation::new("Every slot is served by its owner", message));
                }
                let open = owned_slots.exports().len() + owned_slots.imports().len();
                if open > 0 {
                    let message = format!("{group} at {node} has {open} open migrations");
                    return Err(Violation::new("Migrations leave no state behind", message));
                }
            }
        }
        Ok(())
    }

    /// Returns how far log time may be ahead of true time, given the clock faults that occurred.
    fn clock_skew_max(&self) -> Duration {
        let count = |kind: FaultKind| self.counts[kind.number()];
        if count(FaultKind::WallClockJump) > 1 {
            // A majority of the clocks may have jumped at once.
            CLOCKS_JUMPED
        } else if count(FaultKind::WallClockJump) > 0 {
            CLOCKS_CAUGHT_UP
        } else if count(FaultKind::ClockDrift) > 0 {
            CLOCKS_DRIFTED
        } else {
            CLOCKS_GOOD
        }
    }

    /// Returns the voters' nodes, according to the leader. A node whose replica was removed while
    /// it was down may be unaware of that.
    fn members(&self) -> Vec<NodeId> {
        self.members_of(if self.slot_operator.is_some() { CONTROLLER } else { FIRST_GROUP })
    }

    /// Returns [`Swarm::members`] for `group`.
    fn members_of(&self, group: GroupId) -> Vec<NodeId> {
        let leader = self.cluster.leader_of(group);
        let membership = leader.and_then(|leader| self.cluster.membership_of(group, leader));
        let voters = membership.iter().flat_map(|membership| &membership.voters);
        voters.map(|voter| voter.node).collect()
    }

    /// Describes the leaderless groups, and the voters that have not applied their leader's whole
    /// log.
    fn lagging(&self) -> Vec<String> {
        let mut lagging = Vec::new();
        for group in self.cluster.groups() {
            let leader = self.cluster.leader_of(group);
            let status = leader.and_then(|leader| self.cluster.status_of(group, leader));
            let Some(status) = status else {
                lagging.push(format!("{group}: no leader"));
                continue;
            };
            let last = status.raft.last.index;
            for voter in &status.raft.membership.voters {
                let applied = self.cluster.applied_of(group, voter.node);
                if applied != Some(last) {
                    let node = voter.node;
                    lagging.push(format!("{group}: {node} applied {applied:?} of {last}"));
                }
            }
        }
        lagging
    }

    /// Reads a key at `node` with a new client, and records the read in the history.
    fn read(&mut self, node: NodeId, key: &str) -> Result<kontiki_resp::Reply, Violation> {
        let sent_at = self.cluster.now();
        let words = ["GET", key];
        let reply = self.final_call(node, &Call::new(&words))?;
        let (number, at) = (self.clients.len(), self.cluster.now());
        self.record(number, Request::command(&words), sent_at, Some(reply.clone()), at)?;
        Ok(reply)
    }

    /// Sends a call to `node` with a new client, and waits for a successful reply.
    pub(super) fn final_call(
        &mut self,
        node: NodeId,
        call: &Call,
    ) -> Result<kontiki_resp::Reply, Violation> {
        let client = self.cluster.client(node);
        let sent_at = self.cluster.now();
        self.cluster.call(client, call);
        let end = sent_at + READ_WITHIN;
        while self.cluster.now() < end {
            if self.cluster.is_idle(client) {
                break;
            }
            match self.cluster.wait(end)? {
                Some(crate::store_cluster::Wakeup::Alarm(number)) => {
                    self.handle_alarm(self.alarms[number as usize])?;
                }
                Some(_) | None => {
                    let completed = self.cluster.take_completed();
                    if let Some(completed) =
                        completed.into_iter().find(|completed| completed.client == client)
                    {
                        let reply = completed.reply().cloned();
                        if let Some(reply) = reply.filter(|_| completed.error().is_none()) {
                            return Ok(reply);
                        }
                    }
                }
            }
        }
        Err(Violation::new(
            "Liveness",
            format!(
                "{call:?} cannot be answered through {node} within {READ_WITHIN:?} after all faults"
            ),
        ))
    }

    /// Runs the periodic checks: replicas at the same index have the same state, and sizes are
    /// bounded.
    pub(super) fn periodic_check(&mut self) -> Checked {
        self.cluster.check_states_agree()?;
        let groups = self.cluster.groups();
        for node in self.cluster.running() {
            let Some((_, inputs, _)) = self.cluster.sizes(node) else { continue };
            let config = &self.plan.config;
            let retained = config.group.log_keep_bytes * 4 * groups.len() as u64;
            let collections_slack =
                if self.plan.collection_clients > 0 { COLLECTIONS_LOG_BYTES } else { 0 };
            let bank_slack = if self.plan.bank_clients > 0 { BANK_LOG_BYTES } else { 0 };
            let slack = SEGMENT_SLACK * config.segment_bytes + collections_slack + bank_slack;
            self.cluster.check_log_size(node, retained + slack)?;
            if inputs > INPUTS_MAX {
                return Err(Violation::new(
                    "Everything is bounded",
                    format!("{node} has {inputs} queued inputs"),
                ));
            }
        }
        Ok(())
    }
}

fn liveness(message: String) -> Checked {
    Err(Violation::new("Liveness", message))
}

/// The linearizability checker's step budget.
const LINEARIZABILITY_STEPS: u64 = 10_000_000;
/// The skew allowance after several wall clock jumps. Each is up to an hour, and log time may
/// follow a majority.
const CLOCKS_JUMPED: Duration = Duration::from_secs(10_000);
/// The skew allowance after one jump. If one wall clock goes back while another node is down, no
/// majority is correct. Log time then misses the leaderless periods, and catches up when the node
/// returns.
const CLOCKS_CAUGHT_UP: Duration = Duration::from_secs(60);
/// The skew allowance with clock drift. A leader's clock may run up to 20% fast.
const CLOCKS_DRIFTED: Duration = Duration::from_secs(60);
/// The skew allowance without clock faults. Elapsed time is counted in whole milliseconds.
const CLOCKS_GOOD: Duration = Duration::from_millis(500);
