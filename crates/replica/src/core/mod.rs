//! The sans-IO core of a node, owned by the event loop.
//!
//! [`Core`] is composed of parts that each own their state, and that know nothing of the core: the
//! [control plane](crate::control), [messaging](crate::messaging), the groups and the router's tables.
//! This module has the event loop's entry points. Its submodules coordinate the parts, one subject
//! each, and determine the order of effects.

mod blocking;
mod cluster;
mod cluster_view;
mod control;
mod forwarding;
mod gossip;
mod internal;
mod invalidation;
mod libraries;
mod messaging;
mod read_rounds;
mod record;
mod replicas;
mod resources;
mod routing;
#[cfg(test)]
mod tests;
mod txn;
mod write_probes;
mod write_rounds;

use std::collections::BTreeMap;
use std::collections::VecDeque;
#[cfg(feature = "plants")]
use std::time::Duration;

use bytes::Bytes;
use kontiki_commands::command::settings::SettingValues;
use kontiki_raft::{Config, Recovered};
use kontiki_routing::{Caller, NodeInfo, Response};
#[cfg(feature = "plants")]
use kontiki_types::injection::{InjectedBug, injected};
use kontiki_types::{
    ClusterVersion, CollectBTree, GroupId, Instant, LogId, LogTime, NodeId, ReplicaId,
};

use crate::blocking::{BlockedClients, WaitQueues};
use crate::cluster::{CatchUp, Drain, Nodes, RemoteKeys};
use crate::context::CoreContext;
use crate::control::ControlPlane;
use crate::effect::Effect;
use crate::group::{Group, GroupConfig, GroupContext};
use crate::maxmemory::MaxMemory;
use crate::messaging::Messaging;
use crate::migrator::StalledMigration;
use crate::peer::{
    EventSetting, Frame, FrameError, LimitSetting, Notice, PeerMessage, SeenFrames, info_frame,
};
use crate::record::{EffectiveSettings, GossipedSettings, RecordCache};
use crate::replicas::{ConsistencyChecks, FailureDetector, Replicas};
use crate::routed_request::{Returned, Routed};
use crate::routing::{Forwarder, ReadRounds, ReplyWindows, Router, WriteBatcher, WriteRounds};
use crate::txn::contention::Contention;
use crate::txn::messages::TxnOutput;
use internal::InternalRequests;
use invalidation::HeldReplies;
use libraries::LibraryReads;

/// A replica's recovered state, passed to [`Core::open`].
#[derive(Debug)]
pub struct RecoveredReplica {
    /// The group.
    pub group: GroupId,
    /// Timing and limits of the Raft core.
    pub raft: Config,
    /// The state recovered from the log.
    pub recovered: Recovered<Bytes>,
    /// The state machine's last applied entry.
    pub applied: LogId,
    /// The group's cluster version.
    pub cluster_version: ClusterVersion,
    /// The applied log time.
    pub log_time: LogTime,
    /// The earliest key expiry.
    pub next_due: Option<LogTime>,
    /// Seed for the Raft core's randomness.
    pub seed: u64,
}

/// A node's identity, settings and stored state, passed to [`Core::new`].
#[derive(Debug)]
pub struct CoreSettings {
    /// This node.
    pub me: NodeInfo,
    /// The last known addresses of the other nodes.
    pub peers: Vec<NodeInfo>,
    /// The replicas that were removed from this node.
    pub tombstones: Vec<(GroupId, ReplicaId)>,
    /// Timeouts and limits.
    pub group: GroupConfig,
    /// The size of the chunks in which a large write is sent and logged.
    pub chunk_bytes: usize,
    /// The cluster-wide settings in the node's configuration.
    pub files: SettingValues,
    /// `notify-keyspace-events`, as stored at cluster version 6.
    pub events: EventSetting,
    /// The previous boot's [`Core::messages_sent`]. Peers without a count disconnect their subscribers.
    pub messages_before_restart: Vec<(NodeId, u64)>,
    /// Whether a small cluster with few clients uses every kind of coordination, for tests.
    pub spreads_coordinators_eagerly: bool,
}

impl CoreSettings {
    /// Returns the defaults for a node's first start.
    pub fn new(me: NodeInfo, peers: Vec<NodeInfo>) -> Self {
        Self {
            me,
            peers,
            tombstones: Vec::new(),
            group: GroupConfig::default(),
            chunk_bytes: 1 << 20,
            files: SettingValues::new(),
            events: EventSetting::default(),
            messages_before_restart: Vec::new(),
            spreads_coordinators_eagerly: false,
        }
    }
}

/// The sans-IO core of a node: its replicas, request routing and gossip.
pub struct Core {
    config: GroupConfig,
    /// See [`CoreSettings::chunk_bytes`].
    chunk_bytes: usize,
    /// Total time that the clock has been stopped, for [`InjectedBug::LeaseClockStops`].
    #[cfg(feature = "plants")]
    stopped: Duration,

    context: CoreContext,
    control: ControlPlane,
    messaging: Messaging,
    records: RecordCache,

    // The local replicas.
    failure_detector: FailureDetector,
    consistency_checks: ConsistencyChecks,
    maxmemory: MaxMemory,
    remote_keys: RemoteKeys,
    catch_up: CatchUp,
    drain: Drain,

    // Requests.
    batcher: WriteBatcher<Routed>,
    write_rounds: WriteRounds,
    contention: Contention,
    libraries: LibraryReads,
    write_probes: write_probes::WriteProbes,
    read_rounds: ReadRounds,
    router: Router,
    forwarder: Forwarder,
    reply_windows: ReplyWindows,
    seen_frames: SeenFrames,
    internal: InternalRequests,
    blocked_clients: BlockedClients,
    wait_queues: WaitQueues,
    stalled_migrations: Vec<StalledMigration>,
    held_replies: HeldReplies,
    queues: Queues,
}

/// The work that groups leave for the core.
#[derive(Debug, Default)]
struct Queues {
    /// Groups whose leader or voters have changed since the last flush.
    leader_changes: Vec<GroupId>,
    /// Groups that are buffering committed entries, each with its deadline for applying them.
    lagging: VecDeque<(Instant, GroupId)>,
    /// Requests to reroute.
    returned: VecDeque<Returned>,
    /// Answers for internal callers.
    internal_answers: VecDeque<(Caller, Response)>,
    /// The requests and messages of coordinators.
    txn_outputs: VecDeque<TxnOutput>,
}

impl Core {
    /// Creates a core without groups.
    pub fn new(settings: CoreSettings) -> Self {
        let nodes = Nodes::new(settings.me, settings.peers);
        let messaging = Messaging::new(nodes.boot_id(), settings.messages_before_restart);
        let limit =
            LimitSetting { version: 0, limit: EffectiveSettings::of(&settings.files).limit };
        let gossiped = GossipedSettings { limit, events: settings.events, replicas: None };
        let mut core = Self {
            config: settings.group,
            context: CoreContext::new(nodes, Replicas::new(settings.tombstones)),
            control: ControlPlane::default(),
            messaging,
            records: RecordCache::new(settings.files, gossiped),
            chunk_bytes: settings.chunk_bytes.max(1),
            #[cfg(feature = "plants")]
            stopped: Duration::ZERO,
            failure_detector: FailureDetector::default(),
            consistency_checks: ConsistencyChecks::default(),
            maxmemory: MaxMemory::default(),
            remote_keys: RemoteKeys::default(),
            catch_up: CatchUp::default(),
            drain: Drain::default(),
            batcher: WriteBatcher::new(),
            write_rounds: WriteRounds::default(),
            contention: Contention::default(),
            libraries: LibraryReads::default(),
            write_probes: BTreeMap::new(),
            read_rounds: ReadRounds::default(),
            router: Router::default(),
            forwarder: Forwarder::default(),
            reply_windows: ReplyWindows::default(),
            seen_frames: SeenFrames::default(),
            internal: InternalRequests::default(),
            blocked_clients: BlockedClients::default(),
            wait_queues: WaitQueues::default(),
            stalled_migrations: Vec::new(),
            held_replies: HeldReplies::default(),
            queues: Queues::default(),
        };
        core.contention.is_eager = settings.spreads_coordinators_eagerly;
        core.refresh_settings();
        core
    }

    /// Sets the monotonic time and the wall clock for subsequent calls. The wall clock is only one
    /// input to log time.
    pub fn set_time(&mut self, now: Instant, wall: LogTime) {
        #[cfg(feature = "plants")]
        let now = self.stop_clock(now);
        self.context.now = now;
        self.context.wall = wall;
    }

    /// Simulates a clock that stops while the process is suspended, for
    /// [`InjectedBug::LeaseClockStops`].
    #[cfg(feature = "plants")]
    fn stop_clock(&mut self, now: Instant) -> Instant {
        const GAP_MAX: Duration = Duration::from_millis(100);
        let reading = Instant(now.0.saturating_sub(self.stopped.as_micros() as u64));
        let skipped = reading.since(self.context.now).saturating_sub(GAP_MAX);
        if self.context.now > Instant(0) && injected(InjectedBug::LeaseClockStops) {
            self.stopped += skipped;
        }
        Instant(now.0.saturating_sub(self.stopped.as_micros() as u64))
    }

    /// Handles a frame from a peer.
    ///
    /// # Errors
    /// Fails if the frame is malformed. Messages before the malformed one have been processed.
    pub fn receive(&mut self, from: NodeId, frame: Bytes) -> Result<(), FrameError> {
        let (wall, frame) = Frame::open(frame)?;
        if self.context.nodes.is_outdated(from) {
            // It may have been upgraded since, which only its own info can show.
            let own_info = frame.clone().find_info(from);
            own_info.into_iter().for_each(|info| self.on_node_info(from, info));
            if self.context.nodes.is_outdated(from) {
                return Ok(());
            }
            self.context.nodes.introduce_to(from, self.context.now, &mut self.context.frames);
        }
        if !self.context.nodes.record_contact(from, wall, self.context.now) {
            self.context.gossip.routing_changed();
            // Otherwise a new replica could deliver later messages before the peer's next gossip.
            if self.context.nodes.peer(from).is_some() {
                self.open_channel(from);
            }
        }
        let mut reassembled = Vec::new();
        self.handle_messages(from, frame, &mut reassembled)?;
        while let Some(frame) = reassembled.pop() {
            self.handle_messages(from, Frame::open(frame)?.1, &mut reassembled)?;
        }
        self.control.request_evidence(from, &mut self.context);
        Ok(())
    }

    /// Handles a frame's messages, and adds the frames that its fragments complete to `reassembled`.
    fn handle_messages(
        &mut self,
        from: NodeId,
        mut frame: Frame,
        reassembled: &mut Vec<Bytes>,
    ) -> Result<(), FrameError> {
        // Whether this is the first copy of the frame. Computed lazily, since only forwarded
        // requests are deduplicated.
        let mut is_first = None;
        let mut has_peers_record = true;
        while !self.control.fence.is_stale() {
            let Some(message) = frame.next_message()? else { break };
            match message {
                PeerMessage::Raft(group, _)
                    if !self.control.fence.admits(from)
                        || !self.control.fence.admits_group(
                            group,
                            &self.context.replicas,
                            &self.context.nodes,
                        ) => {}
                PeerMessage::Raft(group, message) => {
                    let to = message.to;
                    if !self.context.replicas.deliver(group, message, self.context.now) {
                        self.on_unknown_replica(from, group, to);
                    }
                }
                PeerMessage::Forward(group, client, seq, write) => {
                    let seen = &mut self.seen_frames;
                    if !*is_first.get_or_insert_with(|| seen.is_first(from, frame.checksum())) {
                        continue;
                    }
                    self.with_group(group, |group, node| {
                        group.on_forwarded_write(from, (client, seq), &write, node);
                    });
                }
                PeerMessage::Refused(group, client, seq, reason) => {
                    self.with_group(group, |group, node| {
                        group.on_refusal(from, (client, seq), reason, node);
                    });
                }
                PeerMessage::Info(info) => self.on_node_info(from, info),
                PeerMessage::Gossip(summary) => self.on_gossip(from, summary),
                PeerMessage::Leaderships(led) => self.on_leaderships(from, led),
                PeerMessage::Configuration(configuration) => {
                    self.adopt_configuration(configuration);
                }
                PeerMessage::Request(request) => {
                    let seen = &mut self.seen_frames;
                    if !*is_first.get_or_insert_with(|| seen.is_first(from, frame.checksum())) {
                        continue;
                    }
                    self.on_forwarded_request(from, request);
                }
                PeerMessage::Record(message) => {
                    has_peers_record &= self.on_record_message(from, message);
                }
                // The request is sent again, by when the record has arrived.
                PeerMessage::Response(..) if !has_peers_record => {}
                PeerMessage::Response(forwarded_id, answer) => {
                    self.on_forwarded_answer(from, forwarded_id, answer)
                }
                PeerMessage::ReplyReceived(number) => self.reply_windows.acknowledge(from, number),
                PeerMessage::Usage(groups) => self.receive_usage(groups),
                PeerMessage::Lock(message) => self.on_lock_message(from, message),
                PeerMessage::PauseIo => self.pause_local_io(),
                PeerMessage::SlotLoad(report) => {
                    self.context.load.record_report(from, report, self.context.now)
                }
                PeerMessage::Published(published) => self.on_published(from, published),
                PeerMessage::Membership(message) => self
                    .with_control(|control, context| control.on_membership(from, message, context)),
                PeerMessage::Notice(_, Notice::NoEffect { number }) => {
                    self.on_forwarded_no_effect(number)
                }
                PeerMessage::Notice(group, notice) => {
                    self.with_group(group, |group, node| group.on_notice(from, notice, node));
                }
                PeerMessage::ViewPacket(packet) => {
                    self.context.effects.push(Effect::ViewPacket { from, packet })
                }
                PeerMessage::Fragment(fragment) => {
                    reassembled.extend(self.context.frames.on_fragment(
                        from,
                        fragment,
                        self.context.now,
                    ));
                }
                PeerMessage::Events(message) => self.on_event_message(from, message),
                PeerMessage::Feed(message) => {
                    self.messaging.on_feed_message(from, message, &mut self.context)
                }
            }
        }
        Ok(())
    }

    /// Fires the expired timers.
    pub fn tick(&mut self) {
        let now = self.context.now;
        for group in self.context.replicas.due(now) {
            self.with_group(group, Group::tick);
        }
        while self.queues.lagging.front().is_some_and(|(until, _)| *until <= now) {
            let Some((_, group)) = self.queues.lagging.pop_front() else { break };
            self.with_group_clean(group, Group::flush_lag);
        }
        for node in self.failure_detector.timed_out(
            now,
            self.context.nodes.clocks(),
            self.config.silent_after,
        ) {
            self.on_peer_down(node);
        }
        self.refresh_registrations();
        self.resend_wakeups();
        self.messaging.tick_change_feeds(&mut self.context);
        self.poll_catch_up();
        self.transfer_leaderships();
        self.with_control(|control, context| control.reconcile(context));
        self.check_consistency();
        self.context.frames.tick(self.chunk_bytes, now);
        if self.context.nodes.announce_if_due(
            now,
            self.config.info_interval,
            &mut self.context.frames,
        ) {
            self.forget_removed_nodes();
            self.messaging.collect_garbage(&self.context);
            self.gossip_periodically();
            self.control.gossip_membership(&mut self.context);
            self.report_load();
            self.gossip_usage();
            self.upgrade_cluster_version();
            self.enable_write_rounds();
            self.refresh_settings();
        }
    }

    /// Returns the latest time at which [`Core::tick`] must be called.
    pub fn next_deadline(&self) -> Instant {
        let GroupConfig { alive_interval, silent_after, .. } = self.config;
        let deadlines = [
            self.context.replicas.deadline(),
            self.failure_detector.deadline(
                self.context.nodes.clocks(),
                alive_interval,
                silent_after,
            ),
            self.context.nodes.deadline(),
            self.catch_up.deadline(),
            self.drain.deadline(),
            self.control.health.tracker.deadline(),
            self.control.reconciler_deadline(&self.context),
            self.batcher.deadline(self.context.now),
            self.router.deadline(),
            self.libraries.deadline(self.context.now),
            self.blocked_clients.deadline(),
            self.wait_queues.deadline(),
            self.messaging.deadline(),
            self.queues.lagging.front().map_or(Instant::MAX, |(until, _)| *until),
        ];
        let deadline = deadlines.into_iter().fold(Instant::MAX, Instant::min);
        #[cfg(feature = "plants")]
        let deadline = deadline + self.stopped;
        deadline
    }

    /// Advances every group that has received input, and swaps the resulting effects into
    /// `effects`, a reusable buffer that must be empty. Call it once per batch of inputs, so that
    /// the outputs are batched too.
    pub fn flush(&mut self, effects: &mut Vec<Effect>) {
        debug_assert!(effects.is_empty(), "the last effects were not executed");
        debug_assert!(self.control.directives.is_empty(), "a directive was not executed");
        self.enforce_limit();
        self.drain_returned();
        self.poll_router();
        self.validate_libraries();
        let recorded = self.context.effects.len();
        self.batcher.record_answers(&self.context.effects, self.context.now);
        if !self.batcher.is_holding(self.context.now) {
            self.release_writes();
        }
        self.send_write_rounds();
        self.send_read_rounds();
        // Flushing a group can return requests, and rerouting those can dirty other groups.
        while let Some(dirty) = self.context.replicas.take_dirty() {
            for &group in &dirty {
                self.with_group_clean(group, Group::flush);
                self.context.replicas.reindex(group, self.context.now, &mut self.failure_detector);
                self.messaging.subscribe_if_unserved(group, &mut self.context);
                self.messaging.stream_if_unserved(group, &self.context);
            }
            self.context.replicas.recycle_dirty(dirty);
            self.drain_returned();
            self.send_read_rounds();
        }
        self.process_leader_changes();
        self.broadcast_changes();
        self.messaging.flush(&mut self.context);
        self.control.reconciler.follow(self.context.gossip.routing_version(), self.context.now);
        self.batcher.record_answers(
            self.context.effects.get(recorded..).unwrap_or_default(),
            self.context.now,
        );
        let pending =
            self.context.replicas.pending_writes() + self.write_rounds.members_in_flight();
        self.batcher.start_batch(pending, self.context.now);
        self.send_frames();
        std::mem::swap(&mut self.context.effects, effects);
    }

    /// Closes the frames that are being built, and adds the keepalives that are due.
    fn send_frames(&mut self) {
        for node in
            self.failure_detector.due_keepalives(self.context.now, self.config.alive_interval)
        {
            self.context.frames.to(node).keepalive();
        }
        for (to, mut frame) in self.context.frames.take(self.context.wall) {
            self.failure_detector.record_sent(self.context.now, to);
            if self.context.nodes.is_outdated(to) {
                frame = info_frame(self.context.nodes.me(), self.context.wall);
            }
            self.context.effects.push(Effect::Send { to, frame });
        }
    }

    /// Processes changes of leaders and voters.
    fn process_leader_changes(&mut self) {
        if self.queues.leader_changes.is_empty() {
            return;
        }
        // Handle them in one batch: a failed node may have led a thousand groups.
        self.leaders_changed(&self.queues.leader_changes.iter().copied().collect_btree());
        while let Some(group) = self.queues.leader_changes.pop() {
            self.on_leadership_change(group);
        }
    }

    /// Runs `action` on a local replica, and includes the group in the next flush.
    fn with_group<R>(
        &mut self,
        group: GroupId,
        action: impl FnOnce(&mut Group, &mut GroupContext<'_>) -> R,
    ) -> Option<R> {
        let result = self.with_group_clean(group, action)?;
        self.context.replicas.mark_dirty(group);
        Some(result)
    }

    /// Runs `action` on a local replica without marking the group as dirty.
    fn with_group_clean<R>(
        &mut self,
        group: GroupId,
        action: impl FnOnce(&mut Group, &mut GroupContext<'_>) -> R,
    ) -> Option<R> {
        let replica = self.context.replicas.get_mut(group)?;
        if self.context.gossip.configuration().is_some() {
            replica
                .follow_log_time(self.context.now, self.context.clock.estimate(self.context.now));
        }
        let mut node = GroupContext {
            config: &self.config,
            configuration: self.context.gossip.configuration(),
            chunk_bytes: self.chunk_bytes,
            wait_queues: &self.wait_queues,
            contention: &mut self.contention,
            txn_outputs: &mut self.queues.txn_outputs,
            now: self.context.now,
            wall: self.context.wall,
            id: self.context.nodes.id(),
            clocks: self.context.nodes.clocks(),
            health: &self.control.health.view,
            frames: &mut self.context.frames,
            effects: &mut self.context.effects,
            has_tracking_clients: self.messaging.has_tracking_clients,
            event_readers: &self.messaging.readers,
            tracking_peers: &self.records.tracking_peers,
            reads_are_slow: self.forwarder.reads_are_slow(),
            is_store_full: self.maxmemory.is_full(),
            leader_changes: &mut self.queues.leader_changes,
            lagging: &mut self.queues.lagging,
            returned: &mut self.queues.returned,
            internal_answers: &mut self.queues.internal_answers,
        };
        Some(action(replica, &mut node))
    }
}
