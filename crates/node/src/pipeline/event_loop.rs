//! The server's host of the [`Driver`]: it feeds it from the node's threads and sockets, executes
//! its output, and records metrics.

mod notices;
mod stage_timers;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use kontiki_apply::Event;
use kontiki_driver::{Call, Completion, Driver, Exit, Host, Output, ScriptBatch};
use kontiki_health::StatusReport;
use kontiki_net::PeerTransport;
use kontiki_raft::StorageSpace;
use kontiki_replica::EventSetting;
use kontiki_replica::health::SyncTotals;
use kontiki_session::host::ClientRegistry;
use kontiki_types::Instant;
use tokio::runtime::Handle;
use tokio::sync::{oneshot, watch};
use tracing::{debug, info, warn};

use crate::cluster::metadata_exchange::DriverExchanges;
use crate::config::memory::MemoryGovernor;
use crate::input::{Input, LoopInput};
use crate::metrics::resident_bytes;
use crate::metrics::stages::seconds;
use crate::observe::event_log::{EventLog, LEADER_CHANGED};
use crate::observe::startup_timing::StartupMilestones;
use crate::pipeline::apply::{ApplyHandle, StageRequest};
use crate::pipeline::log_meter::LogMeter;
use crate::pipeline::log_writer::LogJob;
use crate::recorder::journal::EventKind;
use crate::runtime::clock;
use crate::runtime::mailbox::{Inbox, Sender};
use crate::shared::Shared;
use stage_timers::StageTimers;

/// The maximum number of yields per iteration to collect more inputs.
const GATHER_ROUNDS: usize = 8;

/// The number of open connections up to which collecting more inputs does not pay.
const GATHER_CONNECTIONS_MIN: usize = 4;

/// The number of inputs at which collecting stops.
const GATHER_MAX: usize = 1024;

/// The driver, and its handles to the other stages.
pub(crate) struct EventLoop {
    driver: Driver,
    node: Arc<Shared>,
    readings: NodeReadings,
    log: Sender<LogJob>,
    apply: ApplyHandle,
    scripts: Sender<ScriptBatch>,
    peers: PeerTransport,
    /// The runtime with the sockets, for the driver's gRPC calls.
    runtime: Handle,
    exchanges: DriverExchanges,
    /// The calls in progress, by ticket.
    calls: BTreeMap<u64, (Call, oneshot::Sender<Completion>)>,
    /// The `notify-keyspace-events` setting, for the task that persists it.
    pub(crate) event_setting: watch::Sender<EventSetting>,
    /// The roster and the evidence about the peers, for the task that persists them.
    pub(crate) membership_state: watch::Sender<Vec<u8>>,
    governor: MemoryGovernor,
    /// The startup milestones, until all are reached.
    milestones: Option<StartupMilestones>,
    iteration_start: Instant,
    housekeeping_at: Instant,
    stage_timers: StageTimers,
    /// Operator warnings.
    event_log: EventLog,
    /// A reusable buffer, empty between iterations.
    output: Output,
}

struct NodeReadings {
    node: Arc<Shared>,
    log_meter: Arc<LogMeter>,
}

impl Host for NodeReadings {
    fn registry(&self) -> &dyn ClientRegistry {
        &*self.node
    }

    fn connections(&self) -> usize {
        self.node.local.registry.counts().0
    }

    fn sync_totals(&self) -> Option<SyncTotals> {
        Some(self.log_meter.totals())
    }

    fn reads_are_slow(&self) -> bool {
        self.node.engine.waits_for_disk()
    }
}

/// The threads to which the event loop hands its work.
pub(crate) struct PipelineThreads {
    pub(crate) log: Sender<LogJob>,
    pub(crate) log_meter: Arc<LogMeter>,
    pub(crate) apply: ApplyHandle,
    pub(crate) scripts: Sender<ScriptBatch>,
}

impl EventLoop {
    pub(crate) fn new(
        driver: Driver,
        node: Arc<Shared>,
        PipelineThreads { log, log_meter, apply, scripts }: PipelineThreads,
        peers: PeerTransport,
        governor: MemoryGovernor,
        milestones: StartupMilestones,
    ) -> Self {
        // Clients may connect before the first iteration.
        node.control.admit_peers(driver.routing_table());
        node.local.set_routing_table(Arc::clone(driver.routing_table()));
        node.local.set_cluster_wide(driver.core().settings());
        Self {
            driver,
            readings: NodeReadings { node: Arc::clone(&node), log_meter },
            node,
            log,
            apply,
            scripts,
            peers,
            runtime: Handle::current(),
            exchanges: DriverExchanges::default(),
            calls: BTreeMap::new(),
            event_setting: watch::Sender::default(),
            membership_state: watch::Sender::default(),
            governor,
            milestones: Some(milestones),
            iteration_start: Instant(0),
            housekeeping_at: Instant(0),
            stage_timers: StageTimers::default(),
            event_log: EventLog::default(),
            output: Output::default(),
        }
    }

    /// Runs until the node stops.
    pub(crate) async fn run(mut self, inbox: Arc<Inbox<LoopInput>>) -> Exit {
        let (mut inputs, mut results) = (Vec::new(), Vec::new());
        let mut timer = std::pin::pin!(tokio::time::sleep(Duration::ZERO));
        let mut timer_at = Instant(0);
        loop {
            if self.driver.is_ready() {
                // A timer would take a millisecond.
                tokio::task::yield_now().await;
            } else {
                // Most inputs postpone the deadline, and one early wake-up is cheaper than many resets.
                let deadline = self.driver.next_deadline();
                if deadline < timer_at {
                    timer_at = deadline;
                    timer.as_mut().reset(clock::timer_at(deadline));
                }
                tokio::select! {
                    biased;
                    () = inbox.arrived() => {}
                    () = timer.as_mut() => timer_at = Instant::MAX,
                }
            }
            Self::gather(&self.node, &inbox, &mut inputs).await;
            if let Err(exit) = self.iterate(&mut inputs, &mut results) {
                if let Exit::Stopped { sequenced, counts } = &exit {
                    self.node.clients.publish_counts.save_final(*sequenced, counts.clone());
                }
                return exit;
            }
        }
    }

    /// Drains the inbox, then yields to the socket tasks for as long as that produces more inputs.
    /// A larger batch shares one write, send and sync, which is worth far more than the microsecond
    /// it costs.
    async fn gather(node: &Shared, inbox: &Inbox<LoopInput>, inputs: &mut Vec<LoopInput>) {
        inbox.take(inputs);
        // Only client requests benefit. Inputs from peers and the log are best handled immediately.
        let is_request = |input: &LoopInput| {
            matches!(
                input,
                LoopInput::Driver(Input::Requests { .. }) | LoopInput::SampledRequests { .. }
            )
        };
        if node.local.registry.counts().0 <= GATHER_CONNECTIONS_MIN
            || !inputs.iter().any(is_request)
        {
            return;
        }
        for _ in 0..GATHER_ROUNDS {
            let before = inputs.len();
            tokio::task::yield_now().await;
            inbox.take(inputs);
            if inputs.len() == before || inputs.len() >= GATHER_MAX {
                return;
            }
        }
    }

    fn iterate(
        &mut self,
        inputs: &mut Vec<LoopInput>,
        results: &mut Vec<Input>,
    ) -> Result<(), Exit> {
        self.iteration_start = clock::now();
        self.driver.set_time(self.iteration_start, clock::wall_time());
        // Take the apply stage's results after the inputs and handle them first, so that no input
        // overtakes a result that preceded it.
        self.apply.take_results(results);
        self.node.local.metrics.count_event_batch(results.len() + inputs.len());
        results.drain(..).try_for_each(|result| self.drive(result))?;
        inputs.drain(..).try_for_each(|input| self.handle(input))?;
        self.driver.tick(&self.readings);
        loop {
            self.driver.flush(&self.readings, &mut self.output)?;
            self.execute_output();
            // Process the results of inline apply work in the same iteration.
            self.apply.take_results(results);
            if results.is_empty() {
                break;
            }
            results.drain(..).try_for_each(|result| self.drive(result))?;
        }
        self.publish_state()?;
        let elapsed = clock::now().since(self.iteration_start);
        self.node.local.metrics.iteration_seconds.observe(seconds(elapsed));
        Ok(())
    }

    #[inline]
    fn handle(&mut self, input: LoopInput) -> Result<(), Exit> {
        let core = self.driver.core();
        match input {
            LoopInput::Driver(input) => return self.drive(input),
            LoopInput::SampledRequests { connection, requests, at } => {
                self.node.local.metrics.stages.queue.observe(self.iteration_start.since(at));
                return self.drive(Input::Requests { connection, requests });
            }
            LoopInput::Call(call, done) => {
                let ticket = self.node.local.registry.next_id();
                self.calls.insert(ticket, ((*call).clone(), done));
                return self.drive(Input::Call(ticket, *call));
            }
            LoopInput::TableFiles(reply) => self.apply.request(StageRequest::TableFiles(reply)),
            LoopInput::ReadState(read) => self.apply.request(StageRequest::ReadState(read)),
            LoopInput::Loads(reply) => drop(reply.send(core.loads())),
            LoopInput::DescribeReplica { group, reply } => {
                let (traffic, now) = (core.traffic(group), self.iteration_start);
                let describe = |raft| kontiki_console::raft::replica(raft, traffic, now);
                let _ = reply.send(core.replica(group).map(describe));
            }
            LoopInput::Status(reply) => drop(reply.send(StatusReport::of(core))),
        }
        Ok(())
    }

    /// Passes an input to the driver, and updates metrics and logs for it.
    #[inline]
    fn drive(&mut self, input: Input) -> Result<(), Exit> {
        let metrics = &self.node.local.metrics;
        match &input {
            Input::Requests { requests, .. } => metrics.count_commands(requests.len()),
            Input::Ask { .. } => metrics.count_commands(1),
            Input::Frame { .. } if self.node.control.is_isolated() => return Ok(()),
            Input::Event(event) => self.observe_event(event),
            Input::Peer(event) => self.event_log.record_peer_event(event.clone(), clock::now()),
            _ => {}
        }
        self.driver.handle(input)
    }

    fn observe_event(&mut self, event: &Event) {
        let local = &self.node.local;
        match event {
            Event::Applied { group, applied, .. } => {
                self.stage_timers.on_applied(*group, applied.index, &local.metrics.stages);
            }
            Event::DirectoryRaised(version) => {
                info!(
                    level = %version,
                    "cluster version raised; older releases cannot open the directory"
                );
            }
            Event::Raised { group, cluster_version: version } => {
                info!(%group, level = %version, "group raised its cluster version")
            }
            Event::Checked { .. } => {
                local.metrics.checks.inc();
            }
            Event::StorageSpace(space) => {
                let is_full = *space != StorageSpace::Enough;
                local.published.storage_full.store(is_full, Ordering::Relaxed);
                self.node.engine.set_space_scarce(is_full);
            }
            Event::OwnershipChanged { group, configuration: Some(configuration) } => {
                debug!(%group, epoch = %configuration.epoch(), "slot configuration applied");
            }
            _ => {}
        }
    }

    fn execute_output(&mut self) {
        let (core, local) = (self.driver.core(), &self.node.local);
        self.stage_timers.on_output(
            core,
            &self.output,
            self.iteration_start,
            &local.metrics.stages,
        );
        for (to, frame) in self.output.frames.drain(..) {
            local.metrics.frame_sent(frame.len());
            if self.node.control.is_isolated() || self.peers.send(to, frame).is_err() {
                local.metrics.frame_dropped();
            }
        }
        if !self.output.notices.is_empty() {
            std::mem::take(&mut self.output.notices).into_iter().for_each(|it| self.on_notice(it));
        }
        let Output { clients, scripts, log, work, answers, .. } = &mut self.output;
        if !clients.is_empty() {
            clients.drain(..).for_each(|action| self.node.clients.execute(action));
        }
        if !scripts.is_empty() {
            self.scripts.send_all(scripts.drain(..));
        }
        if !log.is_empty() {
            self.log.send_all(log.drain(..).map(LogJob::Work));
        }
        if !work.is_empty() {
            self.apply.submit(work.drain(..).map(|work| work.map(StageRequest::Driver)).collect());
        }
        if !answers.is_empty() {
            self.node.local.registry.deliver(answers.drain(..));
        }
    }

    /// Publishes the core's state to other threads.
    fn publish_state(&mut self) -> Result<(), Exit> {
        let (core, local, now) = (self.driver.core(), &self.node.local, self.iteration_start);
        // Store the timestamp first, or a concurrent reader could extrapolate from the machine's
        // boot.
        local.published.log_time_at.store(now.0, Ordering::Release);
        local.published.log_time.store(core.latest_log_time().0, Ordering::Release);
        local.published.pending.store(core.pending_writes(), Ordering::Relaxed);
        local.published.set_coordination(core.coordination());
        if self.milestones.as_mut().is_some_and(|milestones| milestones.poll(core, local)) {
            self.milestones = None;
        }
        if self.housekeeping_at > now {
            return Ok(());
        }
        self.housekeeping_at = now + Duration::from_secs(1);
        self.run_housekeeping();
        self.driver.handle(Input::KeyCounts(self.node.local.key_counts()))
    }

    /// Relieves memory pressure, logs warnings, and updates the groups' metrics.
    fn run_housekeeping(&mut self) {
        let (core, local, now) = (self.driver.core(), &self.node.local, self.iteration_start);
        let statuses = core.statuses();
        if self.governor.adjust(resident_bytes()) {
            for group in statuses.iter().map(|status| status.group) {
                self.apply
                    .request(StageRequest::Driver(kontiki_driver::StageRequest::Flush { group }));
            }
        }
        if !local.stopping.load(Ordering::Relaxed) {
            for line in self.event_log.poll(&local.routing_table(), core.clock_ahead(), now) {
                warn!("{line}");
                // The journal has each election already.
                if !line.starts_with(LEADER_CHANGED) {
                    let text = format!("Node {} reports: {line}.", local.id);
                    local.recorder.journal().record(EventKind::Node, text);
                }
            }
        }
        local.set_remote_keys(core.remote_key_counts());
        local.metrics.set_quiescent(core.quiescent_count());
        local.metrics.replicas_without_state.set(core.withheld().count() as i64);
        local.metrics.update_log_memory(&statuses);
        statuses.iter().for_each(|status| local.metrics.update_group(status));
    }
}
