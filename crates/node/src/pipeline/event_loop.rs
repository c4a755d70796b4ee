//! The event loop, which owns the node's core. Each iteration drains the inputs, steps the core,
//! and dispatches its effects.

mod change;
mod cluster_view;
mod membership;
mod throttle;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use kontiki_apply::{Event, LogRequest, StageError, StageErrorKind, Task};
use kontiki_health::StatusReport;
use kontiki_net::{PeerEvent, PeerTransport};
use kontiki_raft::{Role, StorageSpace};
use kontiki_replica::host::PubSub;
use kontiki_replica::ownership::CONTROLLER;
use kontiki_replica::{Caller, Core, Effect, EventSetting, NodeInfo, Request};
use kontiki_types::{GroupId, Member};
use tokio::sync::{oneshot, watch};
use tracing::{debug, info, warn};

use crate::config::memory::Governor;
use crate::input::{DATA_GROUP, Input};
use crate::metrics::resident_bytes;
use crate::metrics::stages::{StageTimer, seconds};
use crate::observe::elections;
use crate::observe::event_log::{EventLog, LEADER_CHANGED};
use crate::observe::startup_timing::StartupMilestones;
use crate::pipeline::apply::{ApplyHandle, StageRequest, Work};
use crate::pipeline::log_meter::LogMeter;
use crate::pipeline::log_writer::LogJob;
use crate::pipeline::script_threads::ScriptBatch;
use crate::pipeline::script_trace;
use crate::recorder::journal::EventKind;
use crate::redis::control_message::ControlMessage;
use crate::runtime::clock;
use crate::runtime::mailbox::{Inbox, Sender};
use crate::runtime::spawn::spawn_task;
use crate::runtime::wakeups::Wakeup;
use crate::shared::Shared;
use change::PendingChange;
use throttle::Throttle;

/// The maximum number of yields per iteration to collect more inputs.
const GATHER_ROUNDS: usize = 8;

/// The number of open connections up to which collecting more inputs does not pay.
const GATHER_CONNECTIONS_MIN: usize = 4;

/// The number of inputs at which collecting stops.
const GATHER_MAX: usize = 1024;

/// The length of the background I/O pause for a cutover, which usually takes a little less.
const IO_PAUSE: Duration = Duration::from_millis(100);

/// The maximum interval between iterations, which bounds the staleness of published state.
const ITERATION_INTERVAL_MAX: Duration = Duration::from_millis(100);

/// The minimum interval between two samples of a stage's latency.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(10);

/// The reason why the loop exited.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum LoopExit {
    /// It was asked to stop.
    Stopped,
    /// A fatal error occurred.
    Failed(String),
    /// A group's stored state is unreadable, and may be corrupt.
    Damaged(GroupId, String),
    /// A group's state has diverged from its leader's.
    Diverged(GroupId, String),
    /// The data directory is a stale copy.
    Stale(String),
}

/// The event loop and its handles to the other stages.
pub(crate) struct EventLoop {
    pub(crate) core: Core,
    pub(crate) inputs: Arc<Inbox<Input>>,
    pub(crate) log: Sender<LogJob>,
    log_meter: Arc<LogMeter>,
    pub(crate) apply: ApplyHandle,
    pub(crate) scripts: Sender<ScriptBatch>,
    pub(crate) peers: PeerTransport,
    pub(crate) node: Arc<Shared>,
    changes: std::collections::BTreeMap<u64, PendingChange>,
    next_change: u64,
    /// See [`Effect::Full`].
    is_store_full: bool,
    housekeeping_at: kontiki_types::Instant,
    poll_view_at: kontiki_types::Instant,
    /// The number of client publishes passed to the core. `save_counts_at` is the time of the next
    /// checkpoint of the counts.
    sequenced_publishes: u64,
    save_counts_at: kontiki_types::Instant,
    /// The version of the routing table last published to connections.
    routing_version: Option<u64>,
    /// Notified once all leaderships have been transferred.
    transfer_waiter: Option<oneshot::Sender<()>>,
    governor: Option<Governor>,
    /// The `notify-keyspace-events` setting, for the task that persists it.
    pub(crate) event_setting: watch::Sender<EventSetting>,
    /// The roster and the evidence about the peers, for the task that persists them.
    pub(crate) membership_state: watch::Sender<Vec<u8>>,
    /// The startup milestones, until all are reached.
    milestones: Option<StartupMilestones>,
    iteration_start: kontiki_types::Instant,
    /// Stage timers for locally led groups.
    replicating: StageTimer,
    committing: StageTimer,
    /// The stage timer for committed entries.
    applying: StageTimer,
    /// The earliest times of the next samples of these timers.
    sample_commit_at: kontiki_types::Instant,
    sample_apply_at: kontiki_types::Instant,
    /// The rate limiter for outgoing snapshots.
    throttle: Throttle,
    /// Operator warnings.
    event_log: EventLog,
    /// Snapshot chunk reads that the rate limiter has released.
    chunks: Vec<Work>,
    /// A reusable buffer, empty between iterations.
    effects: Vec<Effect>,
}

impl EventLoop {
    pub(crate) fn new(
        core: Core,
        inputs: Arc<Inbox<Input>>,
        (log, log_meter): (Sender<LogJob>, Arc<LogMeter>),
        apply: ApplyHandle,
        scripts: Sender<ScriptBatch>,
        peers: PeerTransport,
        node: Arc<Shared>,
    ) -> Self {
        Self {
            core,
            inputs,
            log,
            log_meter,
            apply,
            scripts,
            peers,
            node,
            changes: std::collections::BTreeMap::new(),
            next_change: 0,
            is_store_full: false,
            housekeeping_at: kontiki_types::Instant(0),
            poll_view_at: kontiki_types::Instant(0),
            sequenced_publishes: 0,
            save_counts_at: kontiki_types::Instant(0),
            routing_version: None,
            transfer_waiter: None,
            governor: None,
            event_setting: watch::Sender::default(),
            membership_state: watch::Sender::default(),
            milestones: None,
            iteration_start: kontiki_types::Instant(0),
            replicating: StageTimer::default(),
            committing: StageTimer::default(),
            applying: StageTimer::default(),
            sample_commit_at: kontiki_types::Instant(0),
            sample_apply_at: kontiki_types::Instant(0),
            throttle: Throttle::new(0),
            event_log: EventLog::default(),
            chunks: Vec::new(),
            effects: Vec::new(),
        }
    }

    /// Limits the rate of outgoing snapshot bytes.
    pub(crate) fn with_snapshot_rate(mut self, bytes_per_second: u64) -> Self {
        self.throttle = Throttle::new(bytes_per_second);
        self
    }

    /// Shrinks the caches whenever the process exceeds its memory limit.
    pub(crate) fn with_governor(mut self, governor: Governor) -> Self {
        self.governor = Some(governor);
        self
    }

    /// Reports the startup milestones as they are reached.
    pub(crate) fn with_milestones(mut self, milestones: StartupMilestones) -> Self {
        self.milestones = Some(milestones);
        self
    }

    /// Runs until the node stops.
    pub(crate) async fn run(mut self) -> LoopExit {
        let inbox = Arc::clone(&self.inputs);
        let (mut inputs, mut results) = (Vec::new(), Vec::new());
        let mut timer = std::pin::pin!(tokio::time::sleep(Duration::ZERO));
        let mut timer_at = kontiki_types::Instant(0);
        loop {
            // Most inputs postpone the deadline, and one early wake-up is cheaper than many resets.
            let deadline =
                self.core.next_deadline().min(self.iteration_start + ITERATION_INTERVAL_MAX);
            if deadline < timer_at {
                timer_at = deadline;
                timer.as_mut().reset(clock::timer_at(deadline));
            }
            tokio::select! {
                biased;
                () = inbox.arrived() => {}
                () = timer.as_mut() => timer_at = kontiki_types::Instant::MAX,
            }
            self.gather(&inbox, &mut inputs).await;
            self.iteration_start = clock::now();
            self.core.set_time(self.iteration_start, clock::wall_time());
            // Take the apply stage's results after the inputs and handle them first, so that no
            // input overtakes a result that preceded it.
            self.apply.take_results(&mut results);
            self.node.local.metrics.count_event_batch(results.len() + inputs.len());
            let mut ticked = false;
            // Process the results of inline apply work in the same iteration.
            loop {
                for input in results.drain(..).chain(inputs.drain(..)) {
                    if let Some(exit) = self.handle_input(input) {
                        return exit;
                    }
                }
                // Fire timers after the inputs: following a pause, the queue may hold the
                // heartbeats whose absence would trigger a timeout.
                if !std::mem::replace(&mut ticked, true) {
                    self.core.tick();
                    self.check_health();
                }
                if let Some(exit) = self.dispatch_effects() {
                    return exit;
                }
                self.apply.take_results(&mut results);
                if results.is_empty() {
                    break;
                }
            }
            self.publish_state();
            let elapsed = clock::now().since(self.iteration_start);
            self.node.local.metrics.iteration_seconds.observe(seconds(elapsed));
        }
    }

    /// Drains the inbox, then yields to the socket tasks for as long as that produces more inputs.
    /// A larger batch shares one write, send and sync, which is worth far more than the microsecond
    /// it costs.
    async fn gather(&self, inbox: &Inbox<Input>, inputs: &mut Vec<Input>) {
        inbox.take(inputs);
        // Only client requests benefit. Inputs from peers and the log are best handled immediately.
        let is_busy = self.node.local.registry.counts().0 > GATHER_CONNECTIONS_MIN
            && inputs.iter().any(|input| matches!(input, Input::Requests { .. }));
        if !is_busy {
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

    /// Runs the core's health check if it is due, and publishes the result.
    fn check_health(&mut self) {
        if self.core.is_health_check_due() {
            if self.core.check_health(self.log_meter.totals()) {
                self.log.send(LogJob::Probe);
            }
            self.event_log.record_health(self.core.health(), self.iteration_start);
            self.node.local.health.send_replace(Arc::clone(self.core.health()));
        }
    }

    fn handle_input(&mut self, input: Input) -> Option<LoopExit> {
        let core = &mut self.core;
        match input {
            Input::Requests { connection, requests, at } => {
                if let Some(at) = at {
                    self.node.local.metrics.stages.queue.observe(self.iteration_start.since(at));
                }
                self.node.local.metrics.count_commands(requests.len());
                core.set_tracking(!self.node.clients.pubsub.tracking().is_off());
                for Request { ticket, to, ask } in requests {
                    core.request(to, Caller { connection, ticket }, ask);
                }
            }
            Input::Publish(message, skipped) => {
                self.sequenced_publishes += u64::from(ControlMessage::decode(&message).is_none());
                core.publish_except(&message, &skipped);
            }
            Input::KeysChanged { group, range, txn, keys } => {
                core.keys_changed(group, range, txn, keys);
            }
            Input::PollView => self.poll_view_at = kontiki_types::Instant(0),
            Input::SetEventFlags(flags) => core.set_events(flags),
            Input::SetLimit(limit) => core.set_limit(limit),
            Input::Ask { to, caller, ask } => {
                self.node.local.metrics.count_commands(1);
                core.request(to, caller, ask);
            }
            Input::Change { group, kind, done } => {
                self.next_change += 1;
                self.changes.insert(self.next_change, PendingChange { group, kind, done });
                let caller = Caller { connection: 0, ticket: self.next_change };
                core.change(group, caller, kind);
            }
            Input::Frame { .. } if self.node.control.is_isolated() => {}
            Input::Frame { from, frame } => {
                if let Err(error) = core.receive(from, frame) {
                    warn!(%from, %error, "malformed frame from peer");
                }
            }
            Input::Event(event) => {
                self.observe_event(&event);
                if let Err(error) = event.deliver(&mut self.core) {
                    return Some(LoopExit::Failed(format!("cannot open a new replica: {error}")));
                }
            }
            Input::PersistFailed(reason) => {
                core.persist_failed();
                return Some(LoopExit::Failed(reason));
            }
            Input::Executed { group, id, execution, trace } => {
                core.batch_executed(group, id, *execution, trace);
            }
            Input::DeferredReads(reads) => core.resubmit_reads(reads),
            Input::Retries { connection, retries } => {
                for Request { ticket, to, ask } in retries {
                    core.retry(to, Caller { connection, ticket }, ask);
                }
            }
            Input::ReadChunk { group, to, meta, offset, max } => {
                self.chunks.push(Work::Task(Task::ReadChunk { group, to, meta, offset, max }));
            }
            Input::StageFailed(StageError { group, reason, kind }) => {
                return Some(match kind {
                    StageErrorKind::Failure => {
                        LoopExit::Failed(format!("group {group} cannot apply: {reason}"))
                    }
                    StageErrorKind::Damage => LoopExit::Damaged(group, reason),
                    StageErrorKind::Difference => LoopExit::Diverged(group, reason),
                });
            }
            Input::RestoreState(adopted) => {
                self.apply.submit(vec![Work::Task(Task::Adopt(adopted))]);
            }
            Input::TableFiles(reply) => {
                self.apply.request(StageRequest::TableFiles(reply));
            }
            Input::PeerHello(info) => core.introduced(info),
            Input::BuildSnapshot { group } => {
                if core.replica(group).is_some() {
                    self.apply.submit(vec![Work::Task(Task::BuildSnapshot { group })]);
                }
            }
            Input::TakeView { group, reply } => {
                self.apply.request(StageRequest::TakeView { group, reply });
            }
            Input::Bootstrap { group, member, initial_state } => {
                if core.replica(group).is_none() && !core.withheld().any(|other| other == group) {
                    let work = Work::Task(Task::Begin { group, member, beginning: initial_state });
                    self.apply.submit(vec![work]);
                }
            }
            Input::Remove { group, member } => core.remove(group, member),
            Input::ReadState { group, mut look, reply } => {
                look.set_clock(core.next_timestamp(group));
                self.apply.request(StageRequest::ReadState { group, look, reply });
            }
            Input::PauseIo => core.pause_background_io(),
            Input::Peer(PeerEvent::RemovedBy(peer, reason)) => {
                if core.rejected_as_removed() {
                    warn!(%peer, reason, "this node was removed from the cluster");
                    self.node.control.signal_removed();
                }
            }
            Input::Peer(event) => {
                self.report_connection_to_view(&event);
                self.event_log.record_peer_event(event, clock::now());
            }
            Input::ThrottleSlots { group, slots } => core.throttle(group, slots),
            Input::LimitWriteRate { group, bytes_per_second } => {
                core.limit_write_rate(group, bytes_per_second)
            }
            Input::Automation(settings) => core.set_automation(settings),
            Input::FreeDiskBytes(bytes) => core.set_free_disk_bytes(bytes),
            Input::SlotSizes(group, sizes) => core.record_slot_sizes(group, sizes),
            Input::Loads(sender) => drop(sender.send(core.loads())),
            Input::DescribeReplica { group, reply } => {
                let (traffic, now) = (core.traffic(group), self.iteration_start);
                let describe = |raft| kontiki_console::raft::replica(raft, traffic, now);
                let _ = reply.send(core.replica(group).map(describe));
            }
            Input::Status(sender) => drop(sender.send(StatusReport::of(core))),
            Input::ChangeRoster(node, change) => core.change_roster(node, change),
            Input::ClusterSettings(settings) => core.set_cluster_settings(settings),
            Input::TransferLeaderships(done) => {
                core.retire();
                self.transfer_waiter = Some(done);
            }
            Input::Stop => {
                self.node
                    .clients
                    .publish_counts
                    .save_final(self.sequenced_publishes, core.messages_sent());
                return Some(LoopExit::Stopped);
            }
        }
        None
    }

    /// Updates metrics, logs and other tasks for a completion event.
    fn observe_event(&mut self, event: &Event) {
        match event {
            Event::Applied { group, applied, .. } if self.applying.group() == Some(*group) => {
                let stage = &self.node.local.metrics.stages.apply;
                self.applying.end(*group, applied.index, clock::now(), stage);
            }
            Event::DirectoryRaised(version) => {
                info!(
                    level = %version,
                    "cluster version raised; older releases cannot open the directory"
                );
            }
            Event::Raised { group, level: version } => {
                info!(%group, level = %version, "group raised its cluster version")
            }
            Event::Checked { .. } => {
                self.node.local.metrics.checks.inc();
            }
            Event::StorageSpace(space) => {
                let is_full = *space != StorageSpace::Enough;
                self.node.local.published.storage_full.store(is_full, Ordering::Relaxed);
                self.node.engine.set_space_scarce(is_full);
            }
            Event::Stewarded { group, configuration } => {
                if *group == CONTROLLER {
                    self.node.local.migration_wakeups.push(Wakeup::Controller);
                }
                if let Some(configuration) = configuration {
                    debug!(%group, epoch = %configuration.epoch(), "slot configuration applied");
                }
            }
            Event::Closed { group, .. } => {
                self.node.local.migration_wakeups.push(Wakeup::Role(*group, None));
                if *group == CONTROLLER {
                    self.node.local.migration_wakeups.push(Wakeup::NoController);
                }
            }
            _ => {}
        }
    }

    /// Dispatches the core's effects.
    fn dispatch_effects(&mut self) -> Option<LoopExit> {
        self.poll_change_feeds();
        self.poll_view();
        let mut effects = std::mem::take(&mut self.effects);
        self.core.set_reads_slow(self.node.engine.waits_for_disk());
        self.core.flush(&mut effects);
        if let Some(exit) = self.dispatch_membership_events() {
            return Some(exit);
        }
        self.time_stages(&effects);
        for &(group, event) in self.core.election_events() {
            elections::record(&self.node.local, group, event);
        }
        // Send to peers first, since replication has the longest latency.
        for (to, frame) in self.core.take_frames() {
            self.node.local.metrics.frame_sent(frame.len());
            if self.node.control.is_isolated() || self.peers.send(to, frame).is_err() {
                self.node.local.metrics.frame_dropped();
            }
        }
        let mut batch = Vec::new();
        let mut work = std::mem::take(&mut self.chunks);
        let mut answers = Vec::new();
        for effect in effects.drain(..) {
            match effect {
                Effect::Persist { group, batch: write } => {
                    batch.push(LogRequest::Write(group, write).into())
                }
                Effect::ReadEntries { group, to, from, max } => {
                    batch.push(LogRequest::Read { group, to, from, max }.into());
                }
                Effect::Apply { group, entries } => work.push(Work::Apply { group, entries }),
                Effect::Expect { group, reads } => work.push(Work::Prefetch { group, reads }),
                Effect::Query { group, log_time, reads } => {
                    work.push(Work::Query { group, log_time, reads });
                }
                Effect::Rehearse { group, batch, term, log_time, pace, left, writes } => {
                    let is_full = self.is_store_full;
                    let script_batch = ScriptBatch {
                        group,
                        batch,
                        term,
                        log_time,
                        pace,
                        time_left: left,
                        is_full,
                        writes,
                    };
                    self.scripts.send(script_batch);
                }
                Effect::Answer { caller, answer } => answers.push((caller, answer)),
                Effect::Changed { caller, result } => {
                    if let Some(change) = self.changes.remove(&caller.ticket) {
                        change.complete(result, &self.node.local);
                    }
                }
                Effect::Role { group, role, term, leader } => {
                    self.on_role_change(group, role, term, leader)
                }
                Effect::BuildSnapshot { group } => {
                    work.push(Work::Task(Task::BuildSnapshot { group }))
                }
                Effect::ReadChunk { group, to, meta, offset, max } => {
                    let bytes = meta.bytes.saturating_sub(offset).min(max as u64);
                    let wait = self.throttle.admit(clock::now(), bytes);
                    if wait.is_zero() {
                        work.push(Work::Task(Task::ReadChunk { group, to, meta, offset, max }));
                        continue;
                    }
                    // Each transfer has only one chunk outstanding, so there are few of these
                    // tasks.
                    let events = self.node.local.events.clone();
                    spawn_task(async move {
                        tokio::time::sleep(wait).await;
                        events.send(Input::ReadChunk { group, to, meta, offset, max });
                    });
                }
                Effect::WriteChunk { group, meta, offset, data } => {
                    work.push(Work::Task(Task::WriteChunk { group, meta, offset, data }));
                }
                Effect::InstallSnapshot { group, meta } => {
                    work.push(Work::Task(Task::InstallSnapshot { group, meta }));
                }
                Effect::Create { group, member } => {
                    info!(%group, %member, "creating replica");
                    work.push(Work::Task(Task::Create { group, member }));
                }
                Effect::Removed { group, member } => {
                    info!(%group, %member, "replica removed from its group");
                    work.push(Work::Task(Task::Remove { group, member }));
                }
                Effect::Faulted { group } => {
                    return Some(LoopExit::Failed(format!("group {group}: the log has failed")));
                }
                Effect::Mismatch { group, from, to } => {
                    warn!(%group, %from, %to, "a peer addressed a different member on this node: \
                        the data directory was replaced or the replica was removed");
                }
                Effect::RaiseDirectory(level) => {
                    work.push(Work::Task(Task::RaiseDirectory(level)));
                }
                Effect::Hush => self.node.engine.pause_background_io(IO_PAUSE),
                Effect::Info(peer) => self.on_peer_update(&peer),
                Effect::Publish(message) => self.node.clients.receive_message(&message),
                Effect::Said(message) => drop(self.node.publish(message)),
                Effect::Missed => {
                    self.node.clients.close_subscribers();
                    self.node.clients.users_are_stale.notify_one();
                }
                Effect::Events(flags) => {
                    self.node.clients.pubsub.set_events(flags);
                    self.event_setting.send_replace(self.core.event_setting());
                }
                Effect::Limit(limit) => {
                    self.node.local.set_limit(limit);
                    work.push(Work::Task(Task::Limit(limit)));
                }
                Effect::Traced(trace) => script_trace::emit(&trace, &self.node.clients),
                Effect::Full(is_full) => self.is_store_full = is_full,
                Effect::Quota { group, bytes } => {
                    work.push(Work::Task(Task::Quota { group, bytes }))
                }
                Effect::ChooseVictims { group } => {
                    work.push(Work::Task(Task::ChooseVictims { group }));
                }
                Effect::Skipped => self.node.clients.on_entries_skipped(),
                Effect::Asked(_) => {}
                Effect::Forget(peer) => {
                    info!(node = %peer, "forgetting removed node");
                    self.event_log.forget(peer);
                    self.peers.remove_peer(peer);
                    work.push(StageRequest::ForgetPeer(peer).into());
                }
                Effect::Dismissed => self.node.control.signal_removed(),
            }
        }
        self.effects = effects;
        if !batch.is_empty() {
            self.log.send_all(batch);
        }
        if !work.is_empty() {
            self.apply.submit(work);
        }
        if !answers.is_empty() {
            self.node.local.registry.deliver(answers);
        }
        None
    }

    /// Starts and stops the stage timers for these effects.
    fn time_stages(&mut self, effects: &[Effect]) {
        let is_due = !effects.is_empty()
            && self.sample_commit_at.min(self.sample_apply_at) <= self.iteration_start;
        if !is_due && self.replicating.group().or(self.committing.group()).is_none() {
            return;
        }
        let now = clock::now();
        let stages = &self.node.local.metrics.stages;
        if let Some(group) = self.replicating.group() {
            match self.core.replica(group).and_then(kontiki_raft::Raft::replicated) {
                Some(upto) => self.replicating.end(group, upto, now, &stages.replicate),
                None => self.replicating.cancel(group),
            }
        }
        if let Some(group) = self.committing.group()
            && self.core.replica(group).is_none_or(|replica| replica.role() != Role::Leader)
        {
            self.committing.cancel(group);
        }
        for effect in effects {
            match effect {
                Effect::Persist { group, batch } if self.sample_commit_at <= now => {
                    let leads = self.core.replica(*group).is_some_and(|r| r.role() == Role::Leader);
                    let last = batch.ranges().last().and_then(|range| range.last());
                    if let Some(last) = last.filter(|_| leads) {
                        self.sample_commit_at = now + SAMPLE_INTERVAL;
                        self.replicating.begin(*group, last.id.index, now);
                        self.committing.begin(*group, last.id.index, now);
                    }
                }
                Effect::Apply { group, entries } => {
                    let Some(last) = entries.last() else { continue };
                    self.committing.end(*group, last.id.index, now, &stages.commit);
                    if self.sample_apply_at <= now {
                        self.sample_apply_at = now + SAMPLE_INTERVAL;
                        self.applying.begin(*group, last.id.index, now);
                    }
                }
                _ => {}
            }
        }
    }

    fn on_role_change(
        &mut self,
        group: GroupId,
        role: Role,
        term: kontiki_types::Term,
        leader: Option<Member>,
    ) {
        info!(%group, ?role, %term, leader = leader.map(|leader| leader.node.0), "role changed");
        self.node.local.metrics.role_changed(self.core.groups_led());
        self.node
            .local
            .migration_wakeups
            .push(Wakeup::Role(group, (role == Role::Leader).then_some(term)));
        if group == DATA_GROUP {
            self.node.local.published.term.store(term.0, Ordering::Relaxed);
        }
    }

    fn on_peer_update(&mut self, peer: &NodeInfo) {
        info!(node = %peer.id, grpc = peer.grpc, boot = peer.boot, "peer info updated");
        // It may have crashed between changing a user and broadcasting the change.
        self.node.clients.users_are_stale.notify_one();
        self.peers.set_peer(peer.id, peer.incarnation, &peer.grpc);
        self.apply.request(StageRequest::RememberPeer(Box::new(peer.clone())));
    }

    /// Publishes the core's state to other threads, and runs periodic tasks such as flushing the
    /// states of oversized logs.
    fn publish_state(&mut self) {
        let now = self.iteration_start;
        let version = Some(self.core.routing_table_version());
        if self.routing_version != version {
            self.routing_version = version;
            let routing = self.core.routing_table();
            let removed = routing.configuration.iter().flat_map(|it| it.gone().iter().copied());
            self.peers.refuse(removed.chain(self.core.roster().removed()));
            let voters = routing.data_groups().map(|(_, placement)| placement.nodes.len()).min();
            let view = &self.node.local.published;
            view.set_auto_groups(self.core.auto_groups());
            view.voters.store(voters.unwrap_or(0), Ordering::Relaxed);
            view.serving.store(u32::from(routing.unserved().is_none()), Ordering::Relaxed);
            self.node.set_routing_table(Arc::new(routing));
        }
        let view = &self.node.local.published;
        // Store the timestamp first, or a concurrent reader could extrapolate from the machine's
        // boot.
        view.log_time_at.store(now.0, Ordering::Release);
        view.log_time.store(self.core.latest_log_time().0, Ordering::Release);
        view.pending.store(self.core.pending_writes(), Ordering::Relaxed);
        view.set_coordination(self.core.coordination());

        if self
            .milestones
            .as_mut()
            .is_some_and(|milestones| milestones.poll(&self.core, &self.node.local))
        {
            self.milestones = None;
        }
        if self.transfer_waiter.is_some()
            && self.core.has_retired()
            && let Some(done) = self.transfer_waiter.take()
        {
            let _ = done.send(());
        }
        if self.save_counts_at <= now {
            self.save_counts_at = now + ITERATION_INTERVAL_MAX;
            self.node.local.metrics.statistics.sample(now);
            self.node
                .clients
                .publish_counts
                .save(self.sequenced_publishes, self.core.messages_sent());
        }
        if self.housekeeping_at <= now {
            self.housekeeping_at = now + Duration::from_secs(1);
            for group in self.core.enforce_log_retention() {
                self.apply.request(StageRequest::PersistEngine { group });
            }
            if self.governor.as_mut().is_some_and(|governor| governor.adjust(resident_bytes())) {
                for status in self.core.statuses() {
                    self.apply.request(StageRequest::PersistEngine { group: status.group });
                }
            }
            if !self.node.local.stopping.load(Ordering::Relaxed) {
                let ahead = self.core.clock_ahead();
                for line in self.event_log.poll(&self.node.local.routing_table(), ahead, now) {
                    warn!("{line}");
                    // The journal has each election already.
                    if !line.starts_with(LEADER_CHANGED) {
                        let text = format!("Node {} reports: {line}.", self.node.local.id);
                        self.node.local.recorder.journal().record(EventKind::Node, text);
                    }
                }
            }
            if let Some(group) = self.core.next_group_to_sample() {
                self.apply.request(StageRequest::SampleSizes { group });
            }
            self.core.share_key_counts(&self.node.local.key_counts());
            self.node.local.set_remote_keys(self.core.remote_key_counts());
            self.node.local.metrics.set_quiescent(self.core.quiescent_count());
            self.node.local.metrics.replicas_without_state.set(self.core.withheld().count() as i64);
            let statuses = self.core.statuses();
            self.node.local.metrics.update_log_memory(&statuses);
            for status in &statuses {
                self.node.local.metrics.update_group(status);
            }
        }
    }
}
