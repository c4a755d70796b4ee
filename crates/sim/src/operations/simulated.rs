//! The simulated fleet, under the list-append workload.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use kontiki_net::proto::HealthResponse;
use kontiki_replica::GroupConfig;
use kontiki_replica::membership::AutomationSettings;
use kontiki_resp::Reply;
use kontiki_routing::RoutingTable;
use kontiki_types::{Instant, NodeId};

use super::harmlessness::Harmlessness;
use super::{AutomaticMoves, Fleet, Operator};
use crate::guarantees::{GuaranteeClients, SETTLE_WITHIN};
use crate::history::{Outcome, Request};
use crate::invariants::{Checked, Violation};
use crate::list_append::{Invocation, ListAppend};
use crate::random::Random;
use crate::store_cluster::management::DiskImage;
use crate::store_cluster::{Call, ClientId, StoreCluster, StoreConfig};

const NODES_MAX: u64 = 6;
const ACTIONS: usize = 12;
const CLIENTS: usize = 4;
/// The interval between transactions, and between rounds of discovery.
const TICK: Duration = Duration::from_millis(50);
/// The time that a poll gives the followers to reach the commit index that it first found.
const CATCH_UP_TIME: Duration = Duration::from_millis(5);
const REPLY_TIMEOUT: Duration = Duration::from_secs(60);
const SHUTDOWN_WITHIN: Duration = Duration::from_secs(5);
/// The longest background job, in the seeds that have slow ones: several election timeouts.
const JOB_TIME_MAX: Duration = Duration::from_millis(600);
/// Many times what a run needs, so it catches leaks.
const DISK_CAPACITY: u64 = 1 << 30;
/// The data that makes copies matter on tight disks: this many values, and their size.
const BULK_KEYS: usize = 48;
const BULK_VALUE_BYTES: usize = 16 << 10;
/// The range of a tight disk's free space. It counts as full below 128 KiB.
const TIGHT_BYTES: (u64, u64) = (500 << 10, 1400 << 10);

pub(crate) struct SimulatedFleet {
    pub(crate) cluster: StoreCluster,
    pub(crate) workload: ListAppend,
    pub(crate) guarantees: GuaranteeClients,
    /// The invariant of automatic moves, in a store that has them.
    pub(super) harmlessness: Option<Harmlessness>,
    /// Whether the workload is suspended, because writes are expected to fail.
    pub(super) is_suspended: bool,
    /// The share of the kills that are graceful shutdowns instead, per thousand.
    graceful_permille: u64,
    /// A violation during a shutdown, for the next run to report.
    violation: Option<Violation>,
    clients: Vec<ClientId>,
    in_flight: BTreeMap<ClientId, Invocation>,
    /// The operator's client, and its last reply.
    probe: (ClientId, Option<Reply>),
    tick_at: Instant,
}

/// Runs one seed on `shards` data groups, or on an unsharded store if that is 0.
pub(super) fn run(seed: u64, shards: u32) -> Checked {
    let mut random = Random::new(seed);
    let voters = if random.chance(250) { 1 } else { 3 };
    let fleet = SimulatedFleet::new(voters, NODES_MAX - voters, shards, &mut random)?;
    let replicas = if shards == 0 { usize::MAX } else { 3 };
    operate_with_log(Operator::new(voters, NODES_MAX, replicas, random), fleet)
}

/// Runs one seed with `replace-after`, and usually with `groups = "auto"`.
pub(super) fn run_automatic(seed: u64) -> Checked {
    let mut random = Random::new(seed);
    let (voters, shards) = [(1, 0), (3, 0), (3, 0), (3, 3)][random.below(4) as usize];
    let moves = AutomaticMoves::new(
        shards == 0 || random.chance(500),
        if random.chance(400) { 3 } else { 0 },
    );
    let fleet = SimulatedFleet::automatic(voters, shards, moves, &mut random)?;
    operate_with_log(Operator::new(voters, NODES_MAX, 3, random).expecting(moves), fleet)
}

fn operate_with_log(mut operator: Operator<SimulatedFleet>, mut fleet: SimulatedFleet) -> Checked {
    fleet.harshen();
    operate(&mut operator, &mut fleet).map_err(|Violation { property, seen }| {
        Violation::new(property, format!("{seen}\n  {}", operator.log().join("\n  ")))
    })
}

fn operate(operator: &mut Operator<SimulatedFleet>, fleet: &mut SimulatedFleet) -> Checked {
    operator.await_convergence(fleet)?;
    (0..ACTIONS).try_for_each(|_| operator.act(fleet))?;
    operator.await_convergence(fleet)?;
    fleet.finish(&operator.members())
}

/// Makes a fleet's first draw. With a long log, new replicas replay it instead of installing a snapshot.
pub(super) fn keeps_long_log(random: &mut Random) -> bool {
    random.chance(250)
}

impl SimulatedFleet {
    pub(crate) fn new(
        voters: u64,
        spares: u64,
        shards: u32,
        random: &mut Random,
    ) -> Result<Self, Violation> {
        Self::with_config(StoreConfig { voters, spares, shards, ..Default::default() }, random)
    }

    /// Creates a fleet with automatic moves, of which the first `voters` nodes run.
    pub(super) fn automatic(
        voters: u64,
        shards: u32,
        moves: AutomaticMoves,
        random: &mut Random,
    ) -> Result<Self, Violation> {
        let (spares, may_share) = (NODES_MAX - voters, shards == 0);
        let config = StoreConfig { voters, spares, shards, may_share, ..Default::default() };
        let mut fleet = Self::with_config(config, random)?;
        let settings = AutomationSettings::new(moves.has_auto_groups, Some(moves.replace_after));
        fleet.cluster.automate(settings, moves.zones);
        fleet.cluster.set_disk_capacity(DISK_CAPACITY);
        fleet.harmlessness = Some(Harmlessness::default());
        Ok(fleet)
    }

    /// Writes enough data that its copies take a noticeable part of a tight disk.
    pub(super) fn write_bulk(&mut self) -> Checked {
        let (value, Some(&node)) =
            (vec![b'x'; BULK_VALUE_BYTES], self.cluster.serving_nodes().first())
        else {
            return Ok(());
        };
        for number in 0..BULK_KEYS {
            let words = ["SET".into(), format!("bulk{number}").into(), value.clone().into()];
            self.call(node, Request::Command(words.into()))?;
        }
        // The leaders sample and report the sizes.
        self.run(Duration::from_secs(3))
    }

    fn with_config(mut config: StoreConfig, random: &mut Random) -> Result<Self, Violation> {
        let log_keep_bytes = if keeps_long_log(random) { 4 << 20 } else { 16 << 10 };
        config.group = GroupConfig { log_keep_bytes, ..GroupConfig::default() };
        config.raft.quiesce_after = random.chance(800).then_some(config.raft.heartbeat);
        config.raft.commits_can_wait = true;
        let mut cluster = StoreCluster::managed(config, random.number())?;
        Ok(Self {
            workload: ListAppend::new(random.fork()),
            guarantees: GuaranteeClients::sentinel_only(&mut cluster, random.fork()),
            harmlessness: None,
            is_suspended: false,
            graceful_permille: 0,
            violation: None,
            clients: (0..CLIENTS).map(|_| cluster.client(NodeId(1))).collect(),
            in_flight: BTreeMap::new(),
            probe: (cluster.client(NodeId(1)), None),
            tick_at: cluster.now(),
            cluster,
        })
    }

    /// Adds slow jobs, slower links, graceful shutdowns and clients of further guarantees.
    fn harshen(&mut self) {
        let (mut random, cluster) = (self.cluster.fork_random(), &mut self.cluster);
        cluster.network().set_bandwidth(4_000_000 << random.below(8));
        cluster.set_disk_capacity(DISK_CAPACITY);
        if random.chance(500) {
            cluster.set_job_time_max(JOB_TIME_MAX);
        }
        self.guarantees = GuaranteeClients::new(cluster, 400, random);
        self.graceful_permille = 300;
    }

    /// Stops the workload, and checks its history and the replicas.
    pub(crate) fn finish(&mut self, members: &[NodeId]) -> Checked {
        self.cluster.set_job_time_max(Duration::ZERO);
        self.run(Duration::from_secs(2))?;
        self.clients.clear();
        self.guarantees.stop();
        let end = self.cluster.now().max(self.cluster.slow_jobs_end()) + SETTLE_WITHIN;
        while self.cluster.now() < end && self.guarantees.check_settled(&self.cluster).is_err() {
            self.run(TICK)?;
        }
        self.guarantees.check_settled(&self.cluster)?;
        for &node in members.iter().cycle().take(2) {
            self.read_all(node)?;
        }
        self.workload.check()?;
        self.cluster.check_no_replica_is_left_behind()?;
        self.cluster.check_states_agree()
    }

    fn now(&self) -> u64 {
        self.cluster.now().0 * 1000
    }

    fn send_transaction(&mut self) {
        let serving = self.cluster.serving_nodes();
        let node = self.cluster.random().pick(&serving).copied();
        let client = self.clients.iter().find(|client| !self.in_flight.contains_key(client));
        if let Some((&client, node)) = client.zip(node) {
            let (invocation, request) = self.workload.invoke(self.now());
            self.cluster.reconnect(client, node);
            self.cluster.call(client, &to_call(request));
            self.in_flight.insert(client, invocation);
        }
    }

    /// Sends a request as the operator, and waits for the reply.
    pub(crate) fn call(
        &mut self,
        node: NodeId,
        request: Request,
    ) -> Result<Option<Reply>, Violation> {
        let (client, deadline) = (self.probe.0, self.cluster.now() + REPLY_TIMEOUT);
        self.cluster.reconnect(client, node);
        self.cluster.call(client, &to_call(request));
        while !self.cluster.is_idle(client) {
            if self.cluster.now() >= deadline {
                return Err(Violation::new("Requests are answered", format!("node {node} hangs")));
            }
            self.run(Duration::from_millis(5))?;
        }
        Ok(self.probe.1.take().filter(|reply| !matches!(reply, Reply::Error(_))))
    }

    fn read_all(&mut self, node: NodeId) -> Checked {
        for part in 0.. {
            let next = self.workload.invoke_final_read(part, self.now());
            let Some((invocation, request)) = next else { break };
            let failed =
                || Violation::new("All keys are served", format!("a read fails at {node}"));
            let reply = self.call(node, request)?.ok_or_else(failed)?;
            self.workload.complete(invocation, Outcome::of(Some(reply), self.now()))?;
        }
        Ok(())
    }
}

fn to_call(request: Request) -> Call {
    let word = |name: &'static str| vec![vec![Bytes::from(name)]];
    Call::of(match request {
        Request::Command(words) => vec![words],
        Request::Transaction(commands) => [word("MULTI"), commands, word("EXEC")].concat(),
    })
}

impl Fleet for SimulatedFleet {
    type Image = DiskImage;

    fn start(&mut self, node: NodeId, cluster_size: u64) -> Checked {
        self.cluster.start_managed(node, cluster_size)
    }

    fn kill(&mut self, node: NodeId) {
        let permille = self.graceful_permille;
        if self.cluster.random().chance(permille) {
            self.cluster.shut_down(node);
            let end = self.cluster.now() + SHUTDOWN_WITHIN;
            while self.violation.is_none() && self.cluster.is_running(node) {
                let overdue = || Violation::new("A node shuts down", format!("node {node} hangs"));
                self.violation = self.run(TICK).err().or((end < self.cluster.now()).then(overdue));
            }
        }
        self.cluster.kill_managed(node);
    }

    fn copy_disk(&mut self, node: NodeId) -> Result<DiskImage, Violation> {
        Ok(self.cluster.copy_disk(node))
    }

    fn replace_disk(&mut self, node: NodeId, image: Option<DiskImage>) -> Checked {
        self.harmlessness.iter_mut().for_each(|it| _ = it.leaving.remove(&node));
        self.cluster.replace_disk(node, image);
        Ok(())
    }

    fn decommission(&mut self, via: NodeId, node: NodeId) -> bool {
        self.harmlessness.iter_mut().for_each(|it| _ = it.leaving.insert(node));
        self.cluster.decommission(via, node)
    }

    fn set_replicas(&mut self, via: NodeId, replicas: usize) -> Result<bool, Violation> {
        let words = ["CONFIG".into(), "SET".into(), "replicas".into(), replicas.to_string().into()];
        Ok(self.call(via, Request::Command(words.into()))?.is_some())
    }

    fn set_paused(&mut self, via: NodeId, is_paused: bool) -> bool {
        self.cluster.set_paused(via, is_paused)
    }

    fn set_disks_tight(&mut self, are_tight: bool) -> Result<bool, Violation> {
        self.cluster.set_disk_capacity(DISK_CAPACITY);
        if are_tight {
            self.write_bulk()?;
        }
        let nodes = if are_tight { self.cluster.serving_nodes() } else { Vec::new() };
        for &node in &nodes {
            let free = self.cluster.random().between(TIGHT_BYTES.0, TIGHT_BYTES.1);
            self.cluster.set_free_space(node, free);
        }
        self.harmlessness.iter_mut().for_each(|it| it.set_tight(&nodes, &self.cluster));
        // No plan can account for space that has only just gone.
        self.run(Duration::from_millis(1200)).map(|()| true)
    }

    fn set_disk_hung(&mut self, node: NodeId, is_hung: bool) -> bool {
        let Some(hung) = self.harmlessness.as_mut().map(|it| &mut it.hung) else { return false };
        if is_hung {
            hung.insert(node);
            self.cluster.stall_disk(node, Duration::from_secs(3600));
        } else {
            hung.remove(&node);
            self.cluster.kill_managed(node);
        }
        true
    }

    fn verdict(&mut self, via: NodeId) -> Result<Option<HealthResponse>, Violation> {
        let Some(first) = self.cluster.survey(via) else { return Ok(None) };
        self.run(CATCH_UP_TIME)?;
        Ok(self.cluster.survey(via).map(|survey| survey.verdict(&first.commit_indexes())))
    }

    fn serves_all_keys(&mut self, via: NodeId) -> Result<bool, Violation> {
        let routing =
            RoutingTable { configuration: self.cluster.configuration(), ..Default::default() };
        let keys =
            routing.key_in_each_group(|number| format!("probe{number}").into()).into_values();
        let pairs = keys.chain(["a".into()]).flat_map(|key| [key, "1".into()]);
        let write = Request::Command([Bytes::from("MSET")].into_iter().chain(pairs).collect());
        Ok(self.cluster.serving_nodes().contains(&via) && self.call(via, write)?.is_some())
    }

    fn run(&mut self, time: Duration) -> Checked {
        self.violation.take().map_or(Ok(()), Err)?;
        let end = self.cluster.now() + time;
        while self.cluster.now() < end {
            if self.tick_at <= self.cluster.now() {
                self.tick_at = self.cluster.now() + TICK;
                self.cluster.run_management_tasks()?;
                if !self.is_suspended {
                    self.send_transaction();
                    self.guarantees.tick(&mut self.cluster)?;
                }
                self.harmlessness.iter_mut().try_for_each(|it| it.check(&mut self.cluster))?;
            }
            self.cluster.run_until(end.min(self.tick_at), |_| false)?;
            for call in self.cluster.take_completed() {
                let reply = call.reply().cloned();
                match self.in_flight.remove(&call.client) {
                    Some(sent) => {
                        self.workload.complete(sent, Outcome::of(reply, call.at.0 * 1000))?
                    }
                    None => self.probe.1 = reply,
                }
            }
        }
        Ok(())
    }

    fn elapsed(&self) -> Duration {
        self.cluster.now().since(Instant(0))
    }
}
