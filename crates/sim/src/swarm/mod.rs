//! Swarm testing: a complete cluster under a random mix of faults, determined by one seed.
//!
//! 1. *Faults.* Clients read and write while faults ([`FaultKind`]) start and end. The Raft paper's
//!    safety properties are checked after every step. Acknowledged writes must survive, so a damage
//!    map keeps a majority of the disks intact.
//! 2. *Recovery.* All faults stop. Within a bounded time, a leader must be elected, lost nodes must
//!    be replaced, and all replicas must catch up.
//! 3. *Final checks.* All keys are read through several nodes and compared with the workloads'
//!    expected state. Replicas at the same index must have the same state, and the clients' history
//!    must be linearizable.
//!
//! The swarm only injects faults. All reactions to them come from the production code.

mod final_checks;
mod group_operator;
pub(crate) mod nemesis;
mod operator;
mod plan;
mod session_writes;
mod shrink;
mod slot_operator;
mod summary;
pub(crate) mod workloads;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kontiki_types::{Instant, NodeId};
use serde_json::json;

pub use nemesis::kinds::{Area, FaultKind};
pub use plan::OPERATIONS_MIN;
pub(crate) use session_writes::session_write;
pub use shrink::{Shrunk, shrink};
pub use summary::Summary;

use crate::guarantees::GuaranteeClients;
use crate::history::History;
use crate::invariants::{Checked, Violation};
use crate::linearizability;
use crate::random::Random;
use crate::store_cluster::{MoveStep, StoreCluster, Wakeup};
use group_operator::GroupBootstrap;
use nemesis::damage_map::DamageMap;
use nemesis::faults::ActiveFault;
use nemesis::migration_faults::MigrationNemesis;
use operator::Operator;
use plan::{Plan, TIME_MIN};
use slot_operator::SlotOperator;
use workloads::bank::Bank;
use workloads::clients::Client;
use workloads::collections::Collections;
use workloads::queues::Queues;
use workloads::strings::StringWorkload;

/// Overrides for the parameters that a seed would choose.
#[derive(Clone, Debug, Default)]
pub struct SwarmConfig {
    /// The number of voters, 3 or 5. `None` lets the seed choose.
    pub nodes: Option<u64>,
    /// Whether to run without faults or spare nodes. Defaults to three voters, unless `nodes` is
    /// set.
    pub is_calm: bool,
    /// Whether to run a sharded store with continual slot migrations.
    pub is_sharded: bool,
    /// The faults to inject, as indexes into the plan, which is in time order. `None` injects all.
    pub only_faults: Option<Vec<usize>>,
    /// Whether to run the collections and job queue workloads at a steady rate. If `false`, some
    /// seeds run them in bursts.
    pub has_types: bool,
    /// Whether to force the bank workload, whose transactions span groups in a sharded store. If
    /// `false`, the seed chooses.
    pub has_ledgers: bool,
    /// The maximum numbers of RESP clients and native clients.
    pub clients: Option<(usize, usize)>,
    /// The time at which the faults stop.
    pub faults_until: Option<Duration>,
    /// Whether to record a trace of messages and state changes.
    pub keep_trace: bool,
}

impl SwarmConfig {
    /// Returns the name under which `kontiki sim` runs this swarm.
    #[doc(hidden)]
    pub fn scenario_name(&self) -> &'static str {
        match self {
            Self { is_sharded: true, has_ledgers: true, .. } => "transactions",
            Self { is_sharded: true, .. } => "shards",
            Self { has_types: true, .. } => "types",
            _ => "swarm",
        }
    }
}

/// The results of one run.
#[derive(Clone, Debug)]
pub struct Report {
    /// The seed.
    pub seed: u64,
    /// The initial number of voters.
    pub nodes: u64,
    /// The number of injected faults of each kind, in the order of [`FaultKind::ALL`].
    pub faults: [u64; FaultKind::ALL.len()],
    /// The number of completed operations.
    pub completed: u64,
    /// The number of operations refused without effect.
    pub refused: u64,
    /// The number of operations with an unknown outcome.
    pub unknown: u64,
    /// The number of leader elections won.
    pub elections: u64,
    /// The number of process crashes and exits.
    pub crashes: u64,
    /// The simulated duration.
    pub virtual_time: Duration,
    /// The number of key partitions found to be linearizable.
    pub linearizable: u64,
    /// The number of inconclusive linearizability checks.
    pub no_verdict: u64,
    /// A hash of all events.
    pub trace_hash: u64,
    /// The violation that ended the run, if any.
    pub violation: Option<Violation>,
    /// The clients' history.
    pub history: History,
    /// The counterexample of a linearizability violation, for [`crate::timeline`].
    pub unordered: Option<linearizability::Violation>,
    /// The recorded trace.
    pub trace: Vec<String>,
    /// The number of accepted migration plans.
    pub moves: u64,
    /// The number of occurrences of each migration step, in the order of [`MoveStep::ALL`].
    pub steps: [u64; MoveStep::ALL.len()],
    /// The number of faults injected at each migration step.
    pub struck: [u64; MoveStep::ALL.len()],
    /// The number of snapshots installed during a migration of the group's slots.
    pub installs_in_move: u64,
    /// The number of completed multi-slot transactions and reads of the bank workload.
    pub transactions: usize,
    /// The number of groups that joined and were fully replicated.
    pub joins: u64,
    /// The planned faults: index, start time and kind.
    pub plan: Vec<(usize, Duration, FaultKind)>,
}

/// The action to take when a timer fires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Alarm {
    FaultStart(usize),
    FaultEnd(usize),
    Restart(NodeId),
    CrashAgain(NodeId),
    Install(NodeId),
    Client(usize, u64),
    Worker(usize, u64),
    BankClient(usize, u64),
    NativeBankClient(usize, u64),
    Collection(usize, u64),
    Operator,
    SlotOperator,
    AbortMigration(usize),
    Guarantees,
    PeriodicCheck,
}

/// The interval between checks of state hashes and sizes.
const CHECK_INTERVAL: Duration = Duration::from_secs(8);

/// The interval between the steps of the [`GuaranteeClients`].
const GUARANTEE_TICK: Duration = Duration::from_millis(50);

/// The capacity of a disk that is not full. It is many times what a run needs, so it catches leaks.
const DISK_CAPACITY: u64 = 64 << 20;

/// The bound on relative clock drift when leases are enabled.
const LEASE_DRIFT_PPM: u32 = 10_000;

/// The state of one run.
struct Swarm {
    plan: Plan,
    cluster: StoreCluster,
    start: Instant,
    alarms: Vec<Alarm>,
    active_faults: Vec<ActiveFault>,
    /// The node in each role of the fault recipe, once it has started.
    roles: Vec<NodeId>,
    counts: [u64; FaultKind::ALL.len()],
    damage_map: DamageMap,
    operator: Operator,
    /// The operator that requests slot migrations, in a sharded store.
    slot_operator: Option<SlotOperator>,
    /// The nemesis that injects faults during migrations.
    migration_nemesis: Option<MigrationNemesis>,
    bootstrap: GroupBootstrap,
    only_faults: Option<Vec<usize>>,
    /// The nodes whose disks are currently swapped.
    swapped: BTreeSet<NodeId>,
    /// The time at which the last samples of a jumped wall clock have expired.
    clocks_settled_at: Instant,
    failed_starts: BTreeMap<NodeId, u32>,
    clients: Vec<Client>,
    is_serving: bool,
    /// Whether the clients or the duration were reduced, which waives the minimum operation count.
    is_reduced: bool,
    strings: StringWorkload,
    queues: Queues,
    bank: Bank,
    collections: Collections,
    guarantees: GuaranteeClients,
    history: History,
    completed: u64,
    refused: u64,
    unknown: u64,
    crashes: u64,
    linearizable: u64,
    no_verdict: u64,
    counterexample: Option<linearizability::Violation>,
}

/// Runs one seed.
pub fn run(seed: u64, config: &SwarmConfig) -> Report {
    report(seed, &mut prepare(seed, config))
}

/// Runs one seed, and also returns a self-contained web page that replays its Raft groups.
pub fn run_with_replay(seed: u64, config: &SwarmConfig) -> (Report, String) {
    let mut swarm = prepare(seed, config);
    swarm.cluster.start_recording();
    let report = report(seed, &mut swarm);
    let recording = swarm.cluster.finish_recording().unwrap_or_default();
    let mut recording = recording.into_json(seed, report.violation.as_ref());
    let faults = report.plan.iter().filter(|(index, at, _)| swarm.is_injected(*index, *at));
    let faults =
        faults.map(|(_, at, kind)| json!({ "time": at.as_millis() as u64, "name": kind.name() }));
    recording["faults"] = faults.collect();
    (report, kontiki_console::replay_page(&recording))
}

fn prepare(seed: u64, config: &SwarmConfig) -> Swarm {
    let mut plan = Plan::from_seed(seed, config);
    if let Some((connections, sessions)) = config.clients {
        plan.clients = (plan.clients.0.min(connections), plan.clients.1.min(sessions));
    }
    if let Some(until) = config.faults_until {
        plan.faults_until = plan.faults_until.min(until);
    }
    Swarm::new(plan, config)
}

/// Runs a prepared swarm to its end.
fn report(seed: u64, swarm: &mut Swarm) -> Report {
    let nodes = swarm.plan.config.voters;
    let violation = swarm.run().err();
    let faults = swarm.plan.faults.iter().enumerate();
    let plan = faults.map(|(index, fault)| (index, fault.at, fault.kind)).collect();
    let slot_admin = swarm.slot_operator.as_ref();
    Report {
        seed,
        nodes,
        faults: swarm.counts,
        completed: swarm.completed,
        refused: swarm.refused,
        unknown: swarm.unknown,
        elections: swarm.cluster.leaders_elected(),
        crashes: swarm.crashes,
        virtual_time: swarm.cluster.now().since(swarm.start),
        linearizable: swarm.linearizable,
        no_verdict: swarm.no_verdict,
        trace_hash: swarm.cluster.trace_hash(),
        violation,
        unordered: swarm.counterexample.take(),
        trace: swarm.cluster.take_trace(),
        history: std::mem::take(&mut swarm.history),
        plan,
        installs_in_move: swarm.cluster.installs_in_move(),
        transactions: swarm.bank.completed_count(),
        joins: swarm.bootstrap.joins(),
        moves: slot_admin.map_or(0, |slot_admin| slot_admin.accepted_plans),
        steps: slot_admin.map_or([0; MoveStep::ALL.len()], |slot_admin| slot_admin.steps),
        struck: slot_admin.map_or([0; MoveStep::ALL.len()], |slot_admin| slot_admin.faults_at_step),
    }
}

/// Runs one seed on a sharded store with continual slot migrations.
///
/// # Errors
/// A property is violated.
pub fn shards(seed: u64) -> Checked {
    let config = SwarmConfig { is_sharded: true, ..SwarmConfig::default() };
    run(seed, &config).violation.map_or(Ok(()), Err)
}

impl Swarm {
    fn new(plan: Plan, config: &SwarmConfig) -> Self {
        let mut cluster =
            StoreCluster::with_small_chunks(plan.config.clone(), plan.seed, &[16, 32, 128]);
        if config.keep_trace {
            cluster.keep_trace();
        }
        cluster.network().set_bandwidth(plan.bandwidth);
        cluster.set_disk_capacity(DISK_CAPACITY);
        cluster.set_job_time_max(plan.job_time_max);
        let random = Random::new(plan.seed ^ 0x9a7a);
        let guarantees = GuaranteeClients::new(&mut cluster, plan.guarantee_permille, random)
            .with_stalling_backups();
        let start = cluster.now();
        let active_faults = plan.faults.iter().map(|_| ActiveFault::default()).collect();
        Self {
            plan,
            cluster,
            start,
            alarms: Vec::new(),
            active_faults,
            roles: Vec::new(),
            counts: [0; FaultKind::ALL.len()],
            damage_map: DamageMap::default(),
            operator: Operator::default(),
            slot_operator: None,
            migration_nemesis: None,
            bootstrap: GroupBootstrap::default(),
            only_faults: config.only_faults.clone(),
            swapped: BTreeSet::new(),
            clocks_settled_at: Instant(0),
            failed_starts: BTreeMap::new(),
            clients: Vec::new(),
            is_serving: true,
            is_reduced: config.clients.is_some() || config.faults_until.is_some(),
            strings: StringWorkload::default(),
            queues: Queues::default(),
            bank: Bank::default(),
            collections: Collections::default(),
            guarantees,
            history: History::default(),
            completed: 0,
            refused: 0,
            unknown: 0,
            crashes: 0,
            linearizable: 0,
            no_verdict: 0,
            counterexample: None,
        }
    }

    /// Returns whether the planned fault with this index and start time is injected.
    fn is_injected(&self, index: usize, at: Duration) -> bool {
        self.only_faults.as_ref().is_none_or(|only| only.contains(&index))
            && at < self.plan.faults_until
    }

    fn run(&mut self) -> Checked {
        for (index, fault) in self.plan.faults.clone().into_iter().enumerate() {
            if self.is_injected(index, fault.at) {
                self.set_alarm(self.start + fault.at, Alarm::FaultStart(index));
            }
        }
        self.set_alarm(self.start + CHECK_INTERVAL, Alarm::PeriodicCheck);
        self.make_clients();
        self.make_workers();
        self.make_bank_clients();
        self.make_collection_clients();
        if !self.guarantees.is_empty() {
            self.set_alarm(self.start, Alarm::Guarantees);
        }
        self.start_migrations();
        let until = self.start + self.plan.faults_until;
        self.run_until(until, |_| false)?;
        self.recover()?;
        self.verify()
    }

    /// Sets a timer.
    fn set_alarm(&mut self, at: Instant, alarm: Alarm) {
        self.cluster.alarm(at, self.alarms.len() as u64);
        self.alarms.push(alarm);
    }

    /// Runs the simulation until `condition` holds or time `end`. Returns whether `condition` held.
    fn run_until(
        &mut self,
        end: Instant,
        condition: impl Fn(&Self) -> bool,
    ) -> Result<bool, Violation> {
        loop {
            if condition(self) {
                return Ok(true);
            }
            match self.cluster.wait(end)? {
                None => return Ok(condition(self)),
                Some(Wakeup::Alarm(number)) => self.handle_alarm(self.alarms[number as usize])?,
                Some(Wakeup::Something) => self.handle_results()?,
            }
        }
    }

    fn handle_alarm(&mut self, alarm: Alarm) -> Checked {
        match alarm {
            Alarm::FaultStart(index) => self.begin_fault(index),
            Alarm::FaultEnd(index) => {
                self.end_fault(index);
                Ok(())
            }
            Alarm::Restart(node) => self.restart(node),
            Alarm::CrashAgain(node) => {
                self.crash_again(node);
                Ok(())
            }
            Alarm::Install(node) => {
                self.crash_at_install(node);
                Ok(())
            }
            Alarm::Client(client, generation) => self.client_alarm(client, generation),
            Alarm::Worker(index, generation) => {
                self.worker_alarm(index, generation);
                Ok(())
            }
            Alarm::NativeBankClient(index, generation) => {
                self.native_bank_alarm(index, generation);
                Ok(())
            }
            Alarm::BankClient(index, generation) => {
                self.bank_alarm(index, generation);
                Ok(())
            }
            Alarm::Collection(index, generation) => {
                self.collection_alarm(index, generation);
                Ok(())
            }
            Alarm::Operator => self.poll_operator(),
            Alarm::SlotOperator => {
                self.poll_slot_operator();
                Ok(())
            }
            Alarm::AbortMigration(index) => {
                self.abort_migration(index);
                Ok(())
            }
            Alarm::Guarantees => {
                self.set_alarm(self.cluster.now() + GUARANTEE_TICK, Alarm::Guarantees);
                self.guarantees.tick(&mut self.cluster)
            }
            Alarm::PeriodicCheck => {
                self.set_alarm(self.cluster.now() + CHECK_INTERVAL, Alarm::PeriodicCheck);
                self.periodic_check()
            }
        }
    }

    fn handle_results(&mut self) -> Checked {
        // Offer each result to the workloads in turn, until its owner consumes it.
        for completed in self.cluster.take_completed() {
            let Some(completed) = self.on_queue_reply(completed)? else { continue };
            let Some(completed) = self.on_bank_reply(completed)? else { continue };
            if let Some(completed) = self.on_collection_reply(completed) {
                self.on_connection_reply(completed)?;
            }
        }
        for response in self.cluster.take_responses() {
            let Some(response) = self.on_native_bank_reply(response)? else { continue };
            if let Some(response) = self.on_slot_operator_reply(response)? {
                self.on_session_reply(response)?;
            }
        }
        for step in self.cluster.take_applied_steps() {
            self.on_migration_step(step);
        }
        for (node, _) in self.cluster.take_exited() {
            self.crashes += 1;
            let wait = self.cluster.random().time(EXIT_MIN, EXIT_MAX);
            self.schedule_restart(node, wait);
        }
        self.cluster.take_changed();
        for node in self.cluster.take_installing() {
            let wait = self.cluster.random().time(Duration::ZERO, INSTALL_MAX);
            self.set_alarm(self.cluster.now() + wait, Alarm::Install(node));
        }
        Ok(())
    }
}

/// The approximate time to install a snapshot and write the log's new base.
const INSTALL_MAX: Duration = Duration::from_micros(600);
/// The range of delays before restarting a process that exited.
const EXIT_MIN: Duration = Duration::from_millis(100);
const EXIT_MAX: Duration = Duration::from_millis(700);

#[cfg(test)]
mod tests;
