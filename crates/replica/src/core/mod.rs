//! The sans-IO core of a node: all its Raft groups, owned by the event loop.

pub(crate) mod blocking;
pub(crate) mod cluster;
mod consistency_check;
mod parked;
mod pubsub;
pub(crate) mod resources;
mod routing;
#[cfg(test)]
mod tests;
mod txn_recovery;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use kontiki_kv::command::Read;
use kontiki_kv::{Gate, Outcome, Proposal};
use kontiki_raft::{
    Config, Entries, Raft, Receipt, Recovered, RestartError, SnapshotMeta, StorageSpace,
};
use kontiki_session::types::{
    Answer, Ask, Caller, ChangeFailure, ChangeKind, ClientKind, NodeInfo, Question, Readiness,
    Target,
};
use kontiki_shard::SlotSet;
use kontiki_types::injection::{InjectedBug, injected};
use kontiki_types::{
    ClusterVersion, GroupId, GroupMap, Incarnation, Index, Instant, LogId, LogTime, Member, NodeId,
    ReplicaId, Slot,
};

use crate::clock::WallClocks;
use crate::effect::{Effect, ScriptTrace};
use crate::failure_detector::FailureDetector;
use crate::group::{AppliedState, Group, GroupConfig, GroupStatus, Node, SCRIPT_MAX, Speculation};
use crate::peer::{Frame, FrameError, Frames, LimitSetting, PeerMessage, SeenFrames};
use crate::routed_request::{ReturnReason, Returned, Routed};
use crate::timers::Timers;
use blocking::registration::BlockedClients;
use blocking::wakeup::WaitQueues;
use cluster::catch_up::CatchUp;
use cluster::gossip::GossipState;
use cluster::key_counts::RemoteKeys;
use cluster::slot_load::LoadStats;
use pubsub::PubSubState;
use resources::maxmemory::Memory;
use routing::Router;
use txn_recovery::TxnRecovery;

/// How long a peer counts as alive after its last frame. Not used for elections.
const ALIVE_FOR: Duration = Duration::from_secs(2);

/// A sorted set of groups. Backed by a `Vec` to keep its allocation, since it is filled and drained
/// constantly.
#[derive(Debug, Default)]
struct Dirty(Vec<GroupId>);

impl Dirty {
    fn insert(&mut self, group: GroupId) {
        if let Err(place) = self.0.binary_search(&group) {
            self.0.insert(place, group);
        }
    }
}

/// A replica's recovered state, passed to [`Core::open`].
#[derive(Debug)]
pub struct Opened {
    /// The group.
    pub group: GroupId,
    /// Timing and limits of the Raft core.
    pub raft: Config,
    /// The state recovered from the log.
    pub recovered: Recovered<Bytes>,
    /// The state machine's last applied entry.
    pub applied: LogId,
    /// The group's cluster version.
    pub level: ClusterVersion,
    /// The applied log time.
    pub log_time: LogTime,
    /// The earliest key expiry.
    pub next_due: Option<LogTime>,
    /// Seed for the Raft core's randomness.
    pub seed: u64,
}

/// The sans-IO core of a node: its replicas, request routing and gossip.
pub struct Core {
    me: NodeInfo,
    config: GroupConfig,
    groups: GroupMap<Group>,
    /// Groups that have received input since the last flush.
    dirty: Dirty,
    timers: Timers,
    watch: FailureDetector,
    /// Number of pending writes over all groups.
    pending_writes: usize,
    tombstones: BTreeSet<(GroupId, ReplicaId)>,
    creating: BTreeSet<GroupId>,
    /// Groups whose local replica has a log but no state yet; see [`Core::withhold`].
    withheld: BTreeSet<GroupId>,
    /// Free space on the local disk.
    space: StorageSpace,
    reads_are_slow: bool,
    infos: BTreeMap<NodeId, NodeInfo>,
    gossip: GossipState,
    mail: PubSubState,
    remote_keys: RemoteKeys,
    /// The store-wide `maxmemory` setting. Last writer wins.
    limit: LimitSetting,
    memory: Memory,
    walls: WallClocks,
    taken: SeenFrames,
    frames: Frames,
    effects: Vec<Effect>,
    /// Groups whose leader or voters have changed since the last flush.
    places: Vec<GroupId>,
    /// Groups that are buffering committed entries, each with its deadline for applying them.
    lagging: VecDeque<(Instant, GroupId)>,
    router: Router,
    registrations: BlockedClients,
    wait_queues: WaitQueues,
    txn_recovery_state: TxnRecovery,
    work: LoadStats,
    /// Requests returned by groups, and answers for internal callers, since the last flush.
    returned: VecDeque<Returned>,
    inward: VecDeque<(Caller, Answer)>,
    info_at: Instant,
    startup: Option<CatchUp>,
    /// Time of the next round of leadership transfers, if the node is shutting down.
    retire_at: Option<Instant>,
    /// Time of the next consistency check, and the group that was checked last.
    check_at: Instant,
    check_last: Option<GroupId>,
    now: Instant,
    wall: LogTime,
    /// Total time that the clock has been stopped, for [`InjectedBug::LeaseClockStops`].
    #[cfg(feature = "plants")]
    stopped: Duration,
}

impl Core {
    /// Creates a core without groups. `peers` holds the last known addresses of the other nodes.
    pub fn new(
        me: NodeInfo,
        config: GroupConfig,
        peers: impl IntoIterator<Item = NodeInfo>,
        tombstones: impl IntoIterator<Item = (GroupId, ReplicaId)>,
    ) -> Self {
        let infos = peers.into_iter().filter(|peer| peer.id != me.id);
        Self {
            infos: infos.map(|info| (info.id, info)).collect(),
            me,
            config,
            groups: GroupMap::new(),
            dirty: Dirty::default(),
            timers: Timers::default(),
            watch: FailureDetector::default(),
            pending_writes: 0,
            tombstones: tombstones.into_iter().collect(),
            creating: BTreeSet::new(),
            withheld: BTreeSet::new(),
            space: StorageSpace::Enough,
            reads_are_slow: false,
            gossip: GossipState::default(),
            mail: PubSubState::default(),
            remote_keys: RemoteKeys::default(),
            limit: LimitSetting::default(),
            memory: Memory::default(),
            walls: WallClocks::default(),
            taken: SeenFrames::default(),
            frames: Frames::default(),
            effects: Vec::new(),
            places: Vec::new(),
            lagging: VecDeque::new(),
            router: Router::default(),
            registrations: BlockedClients::default(),
            wait_queues: WaitQueues::default(),
            txn_recovery_state: TxnRecovery::default(),
            work: LoadStats::default(),
            returned: VecDeque::new(),
            inward: VecDeque::new(),
            info_at: Instant(0),
            startup: None,
            retire_at: None,
            check_at: Instant(0),
            check_last: None,
            now: Instant(0),
            wall: LogTime(0),
            #[cfg(feature = "plants")]
            stopped: Duration::ZERO,
        }
    }

    /// Sets the monotonic time and the wall clock for subsequent calls. The wall clock is only one
    /// input to log time.
    pub fn set_time(&mut self, now: Instant, wall: LogTime) {
        #[cfg(feature = "plants")]
        let now = self.stop_clock(now);
        self.now = now;
        self.wall = wall;
    }

    /// Simulates a clock that stops while the process is suspended, for
    /// [`InjectedBug::LeaseClockStops`].
    #[cfg(feature = "plants")]
    fn stop_clock(&mut self, now: Instant) -> Instant {
        const STANDS_STILL: Duration = Duration::from_millis(100);
        let shown = Instant(now.0.saturating_sub(self.stopped.as_micros() as u64));
        let still = shown.since(self.now).saturating_sub(STANDS_STILL);
        if self.now > Instant(0) && injected(InjectedBug::LeaseClockStops) {
            self.stopped += still;
        }
        Instant(now.0.saturating_sub(self.stopped.as_micros() as u64))
    }

    /// Starts a replica.
    ///
    /// # Errors
    /// Fails if the recovered state is inconsistent.
    pub fn open(&mut self, opened: Opened) -> Result<(), RestartError> {
        let Opened { group, raft, recovered, applied, level, log_time, next_due, seed } = opened;
        let me = raft.me;
        let raft = Raft::new(raft, recovered, seed, self.now)?;
        let config = self.config.clone();
        let state = AppliedState { applied, level, log_time, next_due };
        let mut replica = Group::new(group, config, me, raft, state, self.now);
        self.creating.remove(&group);
        self.withheld.remove(&group);
        replica.starts(self.me.readiness == Readiness::Starting);
        self.groups.insert(group, replica);
        self.refresh_voters(group);
        self.refresh_space_of(group);
        self.places.push(group);
        self.dirty.insert(group);
        Ok(())
    }

    /// Records whether a group has remote voters, whose wall clocks must then be sampled.
    pub(super) fn refresh_voters(&mut self, group: GroupId) {
        let voters = self.groups.get(group).map(|group| group.place().nodes).unwrap_or_default();
        if voters.iter().any(|&voter| voter != self.me.id) {
            self.walls.expect_others();
        }
    }

    /// Marks a replica of `group` as present in the data directory but not yet openable. Until it
    /// is opened, no leader may create a replacement: without the log, the new replica would not
    /// know the old one's promises.
    pub fn withhold(&mut self, group: GroupId) {
        self.withheld.insert(group);
    }

    /// Returns the withheld groups.
    pub fn withheld(&self) -> impl Iterator<Item = GroupId> + '_ {
        self.withheld.iter().copied()
    }

    /// Removes a replica that the driver knows has left its group. Emits [`Effect::Removed`].
    pub fn remove(&mut self, group: GroupId, member: Member) {
        self.with(group, |group, _| {
            if group.member() == member {
                group.raft().leave();
            }
        });
    }

    /// Drops a removed replica, whose id is `tombstone`. Call it only once the tombstone is durable
    /// and the replica's files are deleted; otherwise a restart could mistake them for a later
    /// replica's.
    pub fn close(&mut self, group: GroupId, tombstone: ReplicaId) {
        self.tombstones.insert((group, tombstone));
        self.with(group, |group, node| group.abandon(node));
        if let Some(mut closed) = self.groups.remove(group) {
            self.timers.set(group, &mut closed.scheduled.deadline, Instant::MAX);
            self.watch.set(group, closed.scheduled.rest.as_ref(), None);
            self.pending_writes -= closed.scheduled.pending_writes;
        }
        self.places.push(group);
    }

    /// Submits a request.
    pub fn request(&mut self, to: Target, caller: Caller, ask: Ask) {
        self.accept_request(to, caller, ask, 0);
    }

    /// Resubmits a request. A retried write may already have been applied, so unlike a new write it
    /// keeps an expired deadline, and fails with
    /// [`Failure::Unknown`](kontiki_session::Failure::Unknown).
    pub fn retry(&mut self, to: Target, caller: Caller, ask: Ask) {
        let attempts = u32::from(matches!(ask, Ask::Write(_)));
        self.accept_request(to, caller, ask, attempts);
    }

    fn accept_request(&mut self, to: Target, caller: Caller, ask: Ask, attempts: u32) {
        self.count_request(to);
        let ask = match ask {
            Ask::Read(read @ Read::Wait { .. }) => return self.register_blocked(to, caller, read),
            ask => ask,
        };
        let has_scripts =
            matches!(&ask, Ask::Write(write) if Proposal::is_rehearsed(&write.proposal));
        let more = if has_scripts { SCRIPT_MAX } else { Duration::ZERO };
        let give_up = self.now + self.config.request_timeout + more;
        self.route(Routed { caller, to, ask, give_up, attempts });
    }

    /// Starts a membership change or leadership transfer. The result arrives as
    /// [`Effect::Changed`].
    pub fn change(&mut self, group: GroupId, caller: Caller, kind: ChangeKind) {
        if let ChangeKind::Add(node, incarnation) = kind
            && let Err(failure) = self.may_join(group, node, incarnation)
        {
            return self.effects.push(Effect::Changed { caller, result: Err(failure) });
        }
        if self.with(group, |group, node| group.begin_change(caller, kind, node)).is_none() {
            let result = Err(ChangeFailure::NotLeader(None));
            self.effects.push(Effect::Changed { caller, result });
        }
    }

    /// Handles a frame from a peer.
    ///
    /// # Errors
    /// Fails if the frame is malformed. Messages before the malformed one have been processed.
    pub fn receive(&mut self, from: NodeId, frame: Bytes) -> Result<(), FrameError> {
        let (wall, mut frame) = Frame::open(frame)?;
        let before = self.walls.hear(self.now, from, wall);
        if before.is_none_or(|before| self.now.since(before) >= ALIVE_FOR) {
            self.routing_changed();
        }
        // Whether this is the first copy of the frame. Computed lazily, since only forwarded
        // requests are deduplicated.
        let mut is_first = None;
        while let Some(message) = frame.next_message()? {
            match message {
                PeerMessage::Raft(group, message) => {
                    let now = self.now;
                    let to = message.to;
                    match self.groups.get_mut(group) {
                        // The new replica is created only after the removed one is closed.
                        Some(replica) if replica.is_removed() && replica.member() != to => {}
                        Some(replica) => {
                            replica.raft().receive(now, message);
                            if replica.consensus().has_news() {
                                self.dirty.insert(group);
                            }
                        }
                        None => self.unknown_replica(group, to),
                    }
                }
                PeerMessage::Forward(group, client, seq, write) => {
                    let taken = &mut self.taken;
                    if !*is_first.get_or_insert_with(|| taken.is_first(from, frame.checksum())) {
                        continue;
                    }
                    self.with(group, |group, node| {
                        group.forwarded(from, (client, seq), &write, node);
                    });
                }
                PeerMessage::Refused(group, client, seq, why) => {
                    self.with(group, |group, node| {
                        group.refused(from, (client, seq), why, node);
                    });
                }
                PeerMessage::Info(info) => self.on_node_info(from, info),
                PeerMessage::News(news) => self.on_gossip(from, news),
                PeerMessage::Led(led) => self.on_leaderships(from, led),
                PeerMessage::Configuration(configuration) => {
                    self.adopt_configuration(configuration);
                }
                PeerMessage::Ask(passed) => {
                    let taken = &mut self.taken;
                    if !*is_first.get_or_insert_with(|| taken.is_first(from, frame.checksum())) {
                        continue;
                    }
                    self.on_forwarded_request(from, passed);
                }
                PeerMessage::Answer(asker, answer) => self.on_forwarded_answer(from, asker, answer),
                PeerMessage::Asked(kind) => self.effects.push(Effect::Asked(kind)),
                PeerMessage::Usage(groups) => self.receive_usage(groups),
                PeerMessage::Hush => self.pause_local_io(),
                PeerMessage::Work(work) => self.on_load_report(from, work),
                PeerMessage::Published(published) => self.on_published(from, published),
            }
        }
        Ok(())
    }

    /// Notifies `to`, or all peers, that a client of this kind has requested the slot map.
    pub fn tell_asked(&mut self, to: Option<NodeId>, kind: &ClientKind) {
        for &peer in self.infos.keys().filter(|peer| to.is_none_or(|to| to == **peer)) {
            self.frames.to(peer).asked(kind);
        }
    }

    /// Handles a message for a replica that does not exist locally: creates the replica, unless it
    /// has a tombstone.
    fn unknown_replica(&mut self, group: GroupId, member: Member) {
        let mine = member.node == self.me.id
            && (member.incarnation == self.me.incarnation
                || injected(InjectedBug::WrongMemberVotes));
        let gone = self.tombstones.contains(&(group, member.replica))
            && !injected(InjectedBug::OldSessionCounts);
        let may = mine && !gone && !self.withheld.contains(&group);
        if may && self.creating.insert(group) {
            self.effects.push(Effect::Create { group, member });
        }
    }

    /// Handles a node that introduced itself outside the peer transport, which rejects unknown
    /// incarnations. A new incarnation is accepted only if the known one is no longer alive.
    pub fn introduced(&mut self, info: NodeInfo) {
        let known = self.infos.get(&info.id);
        let is_other = known.is_none_or(|known| known.incarnation != info.incarnation);
        if is_other && !self.is_alive(info.id) && !info.grpc.is_empty() {
            self.on_node_info(info.id, info);
        }
    }

    fn on_node_info(&mut self, from: NodeId, mut info: NodeInfo) {
        if info.id == self.me.id || self.is_gone(info.id, info.incarnation) {
            return;
        }
        if let Some(known) = self.infos.get(&info.id) {
            info.keep_omitted(known);
        }
        // Within an incarnation, the later boot wins. A different incarnation is accepted only from
        // the node itself, since other peers may still gossip the old one.
        let is_news = self.infos.get(&info.id).is_none_or(|known| {
            if known.incarnation == info.incarnation {
                let is_older = (info.boot, info.readiness) < (known.boot, known.readiness);
                known != &info && !is_older
            } else {
                from == info.id
            }
        });
        if is_news {
            let known = self.infos.insert(info.id, info.clone());
            self.routing_changed();
            if known.is_some_and(|known| {
                (known.incarnation, known.boot) != (info.incarnation, info.boot)
            }) {
                self.is_down(info.id);
            }
            self.effects.push(Effect::Info(info));
            self.upgrade_cluster_version();
        }
    }

    /// Reports that a log batch is durable.
    pub fn persisted(&mut self, group: GroupId, receipt: Receipt) {
        let has_news = self.at(group, |group, node| group.persisted(node.now, receipt));
        if has_news == Some(true) {
            self.dirty.insert(group);
        }
    }

    /// Reports a log failure to every replica before the process exits.
    pub fn persist_failed(&mut self) {
        for (id, group) in self.groups.iter_mut() {
            group.raft().persist_failed(self.now);
            self.dirty.insert(id);
        }
    }

    /// Sets whether reads are disk-bound. If so, [`Effect::Expect`] announces reads for
    /// prefetching, and nodes that lead groups forward their reads to each group's leader.
    pub fn set_reads_slow(&mut self, slow: bool) {
        self.reads_are_slow = slow;
    }

    /// Reports that the apply stage has applied all entries up to `applied`.
    pub fn applied(
        &mut self,
        group: GroupId,
        applied: LogId,
        log_time: LogTime,
        next_due: Option<LogTime>,
        outcomes: Vec<Outcome>,
    ) {
        self.complete_wakeups(group, &outcomes);
        let goes_on = self.at(group, |group, node| {
            let needs_timer_reset = group.applied(node.now, applied, log_time, next_due);
            group.outcomes(outcomes, log_time, node) || needs_timer_reset
        });
        match goes_on {
            Some(true) => self.dirty.insert(group),
            // The common case: the group needs no flush.
            Some(false) => self.count_pending(group),
            None => {}
        }
    }

    /// Completes an [`Effect::Rehearse`].
    pub fn rehearsed(&mut self, group: GroupId, rehearsal: Speculation) {
        self.rehearsed_with_trace(group, rehearsal, ScriptTrace::default());
    }

    /// Completes an [`Effect::Rehearse`]. If the batch takes effect, `trace` is emitted as
    /// [`Effect::Traced`].
    pub fn rehearsed_with_trace(
        &mut self,
        group: GroupId,
        rehearsal: Speculation,
        trace: ScriptTrace,
    ) {
        self.with(group, |group, node| group.rehearsed(rehearsal, trace, node));
    }

    /// Releases the messages of the [script entries that took
    /// effect](kontiki_kv::Machine::effective_scripts). Call it before [`Core::applied`] reports
    /// these entries.
    pub fn scripts_took_effect(&mut self, group: GroupId, entries: &[Index]) {
        self.at(group, |group, node| group.scripts_took_effect(entries, node));
    }

    /// Retries reads that must wait for log time to pass a key's expiry.
    pub fn due(&mut self, group: GroupId, reads: Vec<Question>) {
        if self.groups.get(group).is_none() {
            // The replica was closed in the meantime, so route the reads to another one.
            return reads.into_iter().for_each(|question| self.route(question.into()));
        }
        self.with(group, |group, node| group.read_again(reads, node));
    }

    /// Resubmits reads that were deferred on behalf of their caller, with a fresh timeout.
    pub fn again(&mut self, reads: Vec<Question>) {
        let give_up = self.now + self.config.request_timeout;
        for question in reads {
            self.route(Routed { give_up, ..Routed::from(question) });
        }
    }

    /// Reroutes reads that hit a slot which the group does not serve. Each comes with the slot and
    /// its gate.
    pub fn barred(&mut self, group: GroupId, reads: Vec<(Question, Slot, Gate)>) {
        for (question, slot, gate) in reads {
            let (routed, why) = (question.into(), ReturnReason::Closed(slot, gate));
            self.returned.push_back(Returned { group, routed, why });
        }
    }

    /// Reports that the state engine is durable up to `applied`.
    pub fn engine_persisted(&mut self, group: GroupId, applied: LogId) {
        self.with(group, |group, _| group.engine_persisted(applied));
    }

    /// Completes an [`Effect::ReadEntries`] with the entries starting at `from`, or with none if
    /// they cannot be read.
    pub fn entries_read(
        &mut self,
        group: GroupId,
        to: Member,
        from: Index,
        entries: Entries<Bytes>,
    ) {
        self.with(group, |group, node| group.raft().entries_read(node.now, to, from, entries));
    }

    /// Completes an [`Effect::BuildSnapshot`]. `built` is `None` if no snapshot was built.
    pub fn snapshot_built(&mut self, group: GroupId, built: Option<SnapshotMeta>) {
        self.with(group, |group, node| group.raft().snapshot_built(node.now, built));
    }

    /// Completes an [`Effect::ReadChunk`].
    pub fn chunk_read(
        &mut self,
        group: GroupId,
        to: Member,
        meta: &SnapshotMeta,
        offset: u64,
        data: Vec<u8>,
    ) {
        self.with(group, |group, node| {
            group.raft().chunk_read(node.now, to, meta, offset, data);
        });
    }

    /// Completes an [`Effect::WriteChunk`]. `end` is the end offset of the staged bytes.
    pub fn chunk_written(&mut self, group: GroupId, meta: &SnapshotMeta, end: u64) {
        self.with(group, |group, node| group.raft().chunk_written(node.now, meta, end));
    }

    /// Completes an [`Effect::InstallSnapshot`]. `state` is the log time and earliest expiry of the
    /// durably installed snapshot, or `None` if the installation failed.
    pub fn snapshot_installed(
        &mut self,
        group: GroupId,
        meta: &SnapshotMeta,
        state: Option<(LogTime, Option<LogTime>)>,
    ) {
        self.effects.push(Effect::Skipped);
        self.with(group, |group, node| {
            group.raft().snapshot_installed(node.now, meta, state.is_some());
            if let Some((log_time, next_due)) = state {
                group.installed(node.now, meta.id, log_time, next_due);
            }
        });
    }

    /// Fires the expired timers.
    pub fn tick(&mut self) {
        for group in self.timers.due(self.now) {
            self.with(group, Group::tick);
        }
        while self.lagging.front().is_some_and(|(until, _)| *until <= self.now) {
            let Some((_, group)) = self.lagging.pop_front() else { break };
            self.at(group, Group::catch_up);
        }
        for node in self.watch.silent(self.now, &self.walls, self.config.silent_after) {
            self.is_down(node);
        }
        self.refresh_registrations();
        self.resend_wakeups();
        self.poll_catch_up();
        self.transfer_leaderships();
        self.forget_removed_nodes();
        self.compare_replicas();
        if self.info_at <= self.now {
            self.info_at = self.now + self.config.info_interval;
            for &peer in self.infos.keys() {
                self.frames.to(peer).info(&self.me);
                // Relay the other nodes' addresses too, so that they spread transitively.
                for info in self.infos.values().filter(|info| info.id != peer) {
                    self.frames.to(peer).info(info);
                }
            }
            self.gossip_periodically();
            self.report_load();
            self.gossip_usage();
            self.upgrade_cluster_version();
        }
    }

    /// Returns the latest time at which [`Core::tick`] must be called.
    pub fn next_deadline(&self) -> Instant {
        let GroupConfig { alive_interval, silent_after, .. } = self.config;
        let watch = self.watch.next(&self.walls, alive_interval, silent_after);
        let deadline = self.timers.next().min(self.info_at).min(watch).min(self.router.deadline());
        let deadline = deadline.min(self.registrations.deadline()).min(self.wait_queues.deadline());
        let deadline = deadline.min(self.txn_recovery_state.deadline());
        let deadline = self.retire_at.map_or(deadline, |at| deadline.min(at));
        let deadline =
            self.startup.as_ref().map_or(deadline, |startup| deadline.min(startup.look_at));
        let deadline = self.lagging.front().map_or(deadline, |(until, _)| deadline.min(*until));
        #[cfg(feature = "plants")]
        let deadline = deadline + self.stopped;
        deadline
    }

    /// Advances every group that has received input, and swaps the resulting effects into
    /// `effects`, a reusable buffer that must be empty. Call it once per batch of inputs, so that
    /// the outputs are batched too.
    pub fn flush(&mut self, effects: &mut Vec<Effect>) {
        self.enforce_limit();
        self.drain_returned();
        self.poll_router();
        self.run_txn_scans();
        // Flushing a group can return requests, and rerouting those can dirty other groups.
        while !self.dirty.0.is_empty() {
            let mut dirty = std::mem::take(&mut self.dirty);
            for &group in &dirty.0 {
                self.at(group, Group::flush);
                self.settle(group);
            }
            dirty.0.clear();
            self.dirty = dirty;
            self.drain_returned();
        }
        self.process_leader_changes();
        self.broadcast_changes();
        std::mem::swap(&mut self.effects, effects);
    }

    /// Returns the outgoing frames with their recipients. Call it after [`Core::flush`].
    pub fn take_frames(&mut self) -> Vec<(NodeId, Bytes)> {
        for node in self.watch.beats(self.now, self.config.alive_interval) {
            self.frames.to(node).beat();
        }
        let frames = self.frames.take(self.wall);
        for &(node, _) in &frames {
            self.watch.sent(self.now, node);
        }
        frames
    }

    /// Returns this node's info.
    pub fn me(&self) -> &NodeInfo {
        &self.me
    }

    /// Returns all known nodes, including this one, each with whether it is believed to be alive.
    /// Removed nodes are omitted.
    pub fn nodes(&self) -> Vec<(NodeInfo, bool)> {
        let others = self.infos.values().filter(|info| !self.is_gone(info.id, info.incarnation));
        let others = others.map(|info| (info.clone(), self.is_alive(info.id)));
        let mut nodes: Vec<_> = others.chain([(self.me.clone(), true)]).collect();
        nodes.sort_by_key(|(info, _)| info.id);
        nodes
    }

    /// Returns whether a frame from `node` arrived recently.
    fn is_alive(&self, node: NodeId) -> bool {
        self.walls.last_contact(node).is_some_and(|at| self.now.since(at) < ALIVE_FOR)
    }

    /// Returns how many milliseconds the local wall clock is ahead of the cluster's median,
    /// negative if it is behind. Returns `None` if no peer has been sampled recently.
    pub fn clock_ahead(&self) -> Option<i64> {
        self.walls.ahead(self.now, self.wall)
    }

    /// Returns a node's addresses and status.
    pub fn node(&self, id: NodeId) -> Option<&NodeInfo> {
        if id == self.me.id { Some(&self.me) } else { self.infos.get(&id) }
    }

    /// Returns the incarnation of a node's data directory, if known.
    pub fn incarnation(&self, id: NodeId) -> Option<Incarnation> {
        self.node(id).map(|info| info.incarnation)
    }

    /// Returns the status of every local replica.
    pub fn statuses(&self) -> Vec<GroupStatus> {
        self.groups.values().map(|group| group.status(self.now)).collect()
    }

    /// Returns the Raft core of a local replica, for inspection.
    pub fn replica(&self, group: GroupId) -> Option<&Raft<Bytes>> {
        self.groups.get(group).map(Group::consensus)
    }

    /// Returns the number of local callers' writes that are not yet applied, over all groups.
    pub fn pending_writes(&self) -> usize {
        self.pending_writes
    }

    /// Returns the number of quiescent groups on this node.
    pub fn resting(&self) -> usize {
        self.watch.resting()
    }

    /// Returns a group's leader, as known to the local replica.
    pub fn leader(&self, group: GroupId) -> Option<Member> {
        self.groups.get(group)?.leader()
    }

    /// Returns the local estimate of a group's log time, or zero for an unknown group.
    pub fn log_time(&self, group: GroupId) -> LogTime {
        self.groups.get(group).map_or(LogTime(0), |group| group.log_time(self.now))
    }

    /// Returns the timestamp that this node would assign to an entry now if it led the group, or
    /// zero for an unknown group. Unlike [`Core::log_time`], it includes time that passed while all
    /// nodes were down.
    pub fn stamp(&mut self, group: GroupId) -> LogTime {
        let Some(found) = self.groups.get_mut(group) else { return LogTime(0) };
        found.stamp(self.now, self.wall, self.me.id, &self.walls)
    }

    /// Throttles writes to migrating slots of a locally led group for one second, because they are
    /// outpacing the copy.
    pub fn slow(&mut self, group: GroupId, slots: SlotSet) {
        if let Some(group) = self.groups.get_mut(group) {
            group.slow(slots, self.now);
        }
    }

    /// Processes changes of leaders and voters.
    fn process_leader_changes(&mut self) {
        if self.places.is_empty() {
            return;
        }
        // Handle them in one batch: a failed node may have led a thousand groups.
        self.leaders_changed(&self.places.iter().copied().collect());
        while let Some(group) = self.places.pop() {
            self.place_changed(group);
        }
    }

    /// Updates the node-level indexes for a group: its next deadline, its quiescence and its
    /// pending write count.
    fn settle(&mut self, id: GroupId) {
        let Some(group) = self.groups.get_mut(id) else { return };
        if !group.is_timed_by(group.scheduled.deadline, self.now) {
            let deadline = group.next_deadline(self.now);
            self.timers.set(id, &mut group.scheduled.deadline, deadline);
        }
        if group.consensus().is_quiet() != group.scheduled.rest.is_some() {
            let rest = group.rest();
            self.watch.set(id, group.scheduled.rest.as_ref(), rest.as_ref());
            group.scheduled.rest = rest;
        }
        self.count_pending(id);
    }

    fn count_pending(&mut self, id: GroupId) {
        let Some(group) = self.groups.get_mut(id) else { return };
        let pending = group.pending_writes();
        self.pending_writes += pending;
        self.pending_writes -= std::mem::replace(&mut group.scheduled.pending_writes, pending);
    }

    /// Handles a peer that timed out or restarted: wakes the quiescent groups that it led, so that
    /// they probe their leader.
    fn is_down(&mut self, node: NodeId) {
        for group in self.watch.under(node) {
            self.with(group, |group, node| group.leader_is_silent(node));
        }
    }

    fn with<R>(
        &mut self,
        group: GroupId,
        act: impl FnOnce(&mut Group, &mut Node<'_>) -> R,
    ) -> Option<R> {
        let done = self.at(group, act)?;
        self.dirty.insert(group);
        Some(done)
    }

    fn at<R>(
        &mut self,
        group: GroupId,
        act: impl FnOnce(&mut Group, &mut Node<'_>) -> R,
    ) -> Option<R> {
        let replica = self.groups.get_mut(group)?;
        let mut node = Node {
            now: self.now,
            wall: self.wall,
            id: self.me.id,
            walls: &self.walls,
            frames: &mut self.frames,
            effects: &mut self.effects,
            reads_are_slow: self.reads_are_slow,
            is_store_full: self.memory.is_full,
            places: &mut self.places,
            lagging: &mut self.lagging,
            returned: &mut self.returned,
            inward: &mut self.inward,
        };
        Some(act(replica, &mut node))
    }
}
