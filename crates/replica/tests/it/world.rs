//! A single-threaded test cluster. Frames take one millisecond, and log writes and applies complete
//! immediately.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kontiki_commands::command::strings::{Get, Set};
use kontiki_commands::command::{Read, Write};
use kontiki_commands::{EventFlags, Proposal, WriteRequest};
use kontiki_kv::{Machine, QueryAnswer};
use kontiki_raft::{
    Base, Config, EntryData, Membership, Receipt, Recovered, Role, StableStorage, WriteBatch,
};
use kontiki_replica::ownership::{
    self, BEGINS_AFTER, CONTROLLER, InitialOwnership, OwnershipBuilder,
};
use kontiki_replica::{
    Core, CoreSettings, Effect, GroupConfig, Migrator, MigratorLimits, MigratorOutput,
    RecoveredReplica,
};
use kontiki_routing::{Caller, NodeInfo, Readiness, RequestBody, Response, SessionWrite, Target};
use kontiki_shard::{Answer as ShardAnswer, Limits, Query};
use kontiki_types::{
    ClientId, ClusterVersion, GroupId, Incarnation, Index, Instant, LogId, LogTime, Member, NodeId,
    ReplicaId, Seq, Slot,
};
use kontiki_values::MemStore;

use crate::speculation::execute;

const DELAY: Duration = Duration::from_millis(1);
/// Wall clock of every node at time zero.
const EPOCH_MS: u64 = 1_000_000;

/// A log whose writes are durable immediately, and which is never read.
struct NullStorage;

impl StableStorage<Bytes> for NullStorage {
    type Error = Infallible;

    fn write_and_sync(&mut self, _: &[(GroupId, WriteBatch<Bytes>)]) -> Result<(), Infallible> {
        Ok(())
    }
}

pub struct Node {
    pub core: Core,
    pub machines: BTreeMap<GroupId, Machine<MemStore>>,
    pub answers: BTreeMap<u64, Response>,
    /// Reads announced for prefetching.
    pub prefetched: Vec<Read>,
    /// The enabled keyspace notifications.
    pub events: EventFlags,
    /// Messages delivered to subscribers, as channel and payload.
    pub delivered: Vec<String>,
    /// Number of possible message losses.
    pub missed: u64,
    /// The keys that change feeds have invalidated. `None` stands for all keys.
    pub invalidated: Vec<Option<Bytes>>,
    migrator: Migrator,
    /// Index of each group's last ownership entry that was reported to the core.
    ownership_indexes: BTreeMap<GroupId, Index>,
    next_ticket: u64,
}

/// Connection number of the migrator's requests.
const MIGRATOR: u64 = 2;

/// Returns a group's initial ownership state, or `None` if the store has no controller.
pub fn initial_ownership(groups: &[(u32, &[u64])], group: GroupId) -> Option<InitialOwnership> {
    groups.iter().find(|(id, _)| *id == 0)?;
    let data: Vec<_> = groups.iter().filter(|(id, _)| *id != 0).collect();
    if group == CONTROLLER {
        let nodes = |members: &[u64]| members.iter().map(|&node| NodeId(node)).collect();
        let initial_groups = data.iter().map(|(id, members)| (GroupId(*id), nodes(members)));
        return Some(InitialOwnership::FoundingController(initial_groups.collect()));
    }
    let position = data.iter().position(|(id, _)| *id == group.0)?;
    Some(InitialOwnership::FoundingGroup { group, at: position, of: data.len() })
}

pub struct World {
    pub now: Instant,
    pub nodes: BTreeMap<NodeId, Node>,
    in_flight: Vec<(Instant, NodeId, NodeId, Bytes)>,
    /// Nodes that are partitioned from all others.
    pub partitioned: BTreeSet<NodeId>,
    /// A node whose frames take this long in both directions.
    pub distant: Option<(NodeId, Duration)>,
    /// Nodes whose apply stage is stalled, and their deferred effects.
    stalled: BTreeSet<NodeId>,
    deferred: Vec<(NodeId, Effect)>,
    /// Every nth frame is lost or duplicated, respectively; 0 for never.
    pub loss_interval: u64,
    pub duplicate_interval: u64,
    /// Whether the apply stages omit the results of the commits that take effect.
    pub omits_verdicts: bool,
    /// The changed keys that replicas have reported for blocked clients.
    pub ready_keys: Vec<Bytes>,
    pub frames: u64,
    pub frame_bytes: u64,
    /// Entries applied at each node, by group.
    pub applied: BTreeMap<(NodeId, GroupId), u64>,
}

fn me(node: NodeId) -> NodeInfo {
    let (incarnation, readiness) = (Incarnation(100 + node.0), Readiness::Starting);
    NodeInfo { id: node, incarnation, boot: 1, readiness, ..NodeInfo::default() }
}

fn member(node: NodeId) -> Member {
    Member::new(node, me(node).incarnation, ReplicaId(1))
}

impl World {
    /// Creates a cluster of `nodes` nodes. `groups` lists each group with the nodes that replicate
    /// it.
    pub fn new(nodes: u64, groups: &[(u32, &[u64])]) -> Self {
        Self::with_versions(nodes, groups, |_| ClusterVersion::NEWEST)
    }

    /// Like [`World::new`], with the given version of each node's data directory.
    pub fn with_versions(
        nodes: u64,
        groups: &[(u32, &[u64])],
        version: fn(NodeId) -> ClusterVersion,
    ) -> Self {
        Self::with_config(nodes, groups, version, &GroupConfig::default())
    }

    /// Like [`World::with_versions`], with the given timeouts and limits.
    pub fn with_config(
        nodes: u64,
        groups: &[(u32, &[u64])],
        version: fn(NodeId) -> ClusterVersion,
        config: &GroupConfig,
    ) -> Self {
        let me = |id| NodeInfo { cluster_version: version(id), version_max: version(id), ..me(id) };
        let ids: Vec<NodeId> = (1..=nodes).map(NodeId).collect();
        let mut world = Self {
            now: Instant(1_000_000),
            nodes: BTreeMap::new(),
            in_flight: Vec::new(),
            partitioned: BTreeSet::new(),
            stalled: BTreeSet::new(),
            deferred: Vec::new(),
            distant: None,
            loss_interval: 0,
            duplicate_interval: 0,
            omits_verdicts: false,
            ready_keys: Vec::new(),
            frames: 0,
            frame_bytes: 0,
            applied: BTreeMap::new(),
        };
        for &id in &ids {
            let infos = ids.iter().map(|&id| me(id));
            let settings = CoreSettings::new(me(id), infos.collect());
            let mut core = Core::new(CoreSettings { group: config.clone(), ..settings });
            core.set_time(world.now, world.wall());
            let mut machines = BTreeMap::new();
            for (group, members) in groups {
                if !members.contains(&id.0) {
                    continue;
                }
                let group = GroupId(*group);
                let voters: Vec<_> = members.iter().map(|&node| member(NodeId(node))).collect();
                let membership = Arc::new(Membership::new(voters, Vec::new()));
                let initial = initial_ownership(groups, group);
                let (base_id, store) = match initial {
                    Some(initial) => {
                        let ownership = initial.build();
                        let store = Machine::bootstrap(MemStore::new(), BEGINS_AFTER, &*ownership);
                        (BEGINS_AFTER, store.expect("an empty store"))
                    }
                    None => (LogId::ZERO, MemStore::new()),
                };
                let machine = Machine::open(store).expect("a sound store");
                let machine = machine
                    .with_ownership_factory(Box::new(OwnershipBuilder))
                    .expect("valid state");
                let base = Base { id: base_id, membership, membership_id: base_id };
                core.open(RecoveredReplica {
                    group,
                    raft: Config::new(member(id)),
                    recovered: Recovered {
                        base: Some(base),
                        applied: base_id.index,
                        ..Recovered::default()
                    },
                    applied: base_id,
                    cluster_version: ClusterVersion::FIRST,
                    log_time: LogTime(0),
                    next_due: None,
                    seed: id.0 << 8 | u64::from(group.0),
                })
                .expect("a first start");
                machines.insert(group, machine);
            }
            let session =
                ClientId { incarnation: me(id).incarnation, boot: 1, connection: u64::MAX };
            let step = Limits { chunk_bytes: 2048, freeze_bytes: 4096 };
            let mut migrator =
                Migrator::new(session, MigratorLimits { step, ..MigratorLimits::default() });
            migrator.set_has_controller_replica(machines.contains_key(&CONTROLLER));
            let (answers, stewarded, next_ticket) = (BTreeMap::new(), BTreeMap::new(), 1);
            let node = Node {
                core,
                machines,
                answers,
                prefetched: Vec::new(),
                events: EventFlags::NONE,
                delivered: Vec::new(),
                missed: 0,
                invalidated: Vec::new(),
                migrator,
                ownership_indexes: stewarded,
                next_ticket,
            };
            world.nodes.insert(id, node);
            world.report_ownership(id, CONTROLLER);
        }
        world
    }

    /// Gives every node a subscriber, and waits until all are confirmed.
    pub fn subscribe_everywhere(&mut self) {
        self.until("the subscriptions", |world| {
            let nodes = world.nodes.values_mut();
            nodes.map(|node| usize::from(!node.core.set_has_subscribers(true))).sum::<usize>() == 0
        });
        self.run(5);
    }

    /// Opens an empty replica that no leader knows about.
    pub fn open_empty(&mut self, node: u64, group: u32) {
        self.open(node, group, None);
    }

    /// Opens the only replica of a new group.
    pub fn open_alone(&mut self, node: u64, group: u32) {
        let membership = Arc::new(Membership::new(vec![member(NodeId(node))], Vec::new()));
        let machine = Machine::open(MemStore::new()).expect("a sound store");
        self.node(node).machines.insert(GroupId(group), machine);
        let base = Base { id: LogId::ZERO, membership, membership_id: LogId::ZERO };
        self.open(node, group, Some(base));
    }

    fn open(&mut self, node: u64, group: u32, base: Option<Base>) {
        let (id, group) = (NodeId(node), GroupId(group));
        let opened = RecoveredReplica {
            group,
            raft: Config::new(member(id)),
            recovered: Recovered { base, ..Recovered::default() },
            applied: LogId::ZERO,
            cluster_version: ClusterVersion::FIRST,
            log_time: LogTime(0),
            next_due: None,
            seed: node,
        };
        self.core(node).open(opened).expect("a first start");
    }

    pub fn wall(&self) -> LogTime {
        LogTime(EPOCH_MS + self.now.0 / 1000)
    }

    pub fn node(&mut self, node: u64) -> &mut Node {
        self.nodes.get_mut(&NodeId(node)).expect("a node")
    }

    pub fn core(&mut self, node: u64) -> &mut Core {
        &mut self.node(node).core
    }

    /// Advances time.
    pub fn run(&mut self, millis: u64) {
        let end = self.now + Duration::from_millis(millis);
        self.run_until(end, |_| false);
    }

    /// Advances time until `condition` holds. Panics after ten seconds.
    pub fn until(&mut self, description: &str, condition: impl FnMut(&mut Self) -> bool) {
        let end = self.now + Duration::from_secs(10);
        assert!(self.run_until(end, condition), "{description}: not within ten seconds");
    }

    fn run_until(&mut self, end: Instant, mut condition: impl FnMut(&mut Self) -> bool) -> bool {
        loop {
            let ids: Vec<NodeId> = self.nodes.keys().copied().collect();
            for &id in &ids {
                self.run_node(id);
            }
            if condition(self) {
                return true;
            }
            let arrival = self.in_flight.iter().map(|(at, ..)| *at).min();
            let deadline =
                |node: &Node| node.core.next_deadline().min(node.migrator.next_deadline());
            let timers = self.nodes.values().map(deadline);
            let next = timers.chain(arrival).min().unwrap_or(Instant::MAX);
            let next = next.max(self.now + Duration::from_micros(50));
            if next > end {
                self.now = end;
                return false;
            }
            self.now = next;
            let (due, later) = std::mem::take(&mut self.in_flight)
                .into_iter()
                .partition(|(at, ..)| *at <= self.now);
            self.in_flight = later;
            let (now, wall) = (self.now, self.wall());
            for (_, from, to, frame) in due {
                if !self.partitioned.contains(&from) && !self.partitioned.contains(&to) {
                    let core = &mut self.nodes.get_mut(&to).expect("a node").core;
                    core.set_time(now, wall);
                    core.receive(from, frame).expect("a well-formed frame");
                }
            }
        }
    }

    /// Runs a node's pending work.
    fn run_node(&mut self, id: NodeId) {
        let (now, wall) = (self.now, self.wall());
        let core = &mut self.nodes.get_mut(&id).expect("a node").core;
        core.set_time(now, wall);
        core.tick();
        loop {
            let node = self.nodes.get_mut(&id).expect("a node");
            let mut effects = Vec::new();
            node.core.flush(&mut effects);
            let is_idle = effects.is_empty();
            for effect in effects {
                self.execute(id, effect);
            }
            if !self.poll_migrator(id) && is_idle {
                return;
            }
        }
    }

    /// Polls a node's migrator. Returns whether it had any output.
    fn poll_migrator(&mut self, id: NodeId) -> bool {
        let (now, wall) = (self.now, self.wall());
        let node = self.nodes.get_mut(&id).expect("a node");
        node.migrator.set_time(now, wall);
        let outputs = node.migrator.poll();
        let has_output = !outputs.is_empty();
        for output in outputs {
            match output {
                MigratorOutput::Request { ticket, to, body: request } => {
                    let caller = Caller { connection: MIGRATOR, ticket };
                    node.core.request(Target::Group(to), caller, request);
                }
                MigratorOutput::Inspect { ticket, group, look: mut inspection } => {
                    inspection.set_clock(node.core.next_timestamp(group));
                    let machine = node.machines.get_mut(&group);
                    let step =
                        machine.and_then(|machine| inspection.run(machine).expect("valid state"));
                    node.migrator.inspected(ticket, step);
                }
                MigratorOutput::Throttle { group, slots, key_bytes_min } => {
                    node.core.throttle(group, slots, key_bytes_min);
                }
                MigratorOutput::Stalled(stalled) => node.core.set_stalled_migrations(stalled),
                MigratorOutput::PauseIo => node.core.pause_background_io(),
                MigratorOutput::Report(_) => {}
            }
        }
        has_output
    }

    /// Reports a group's ownership changes, and any newer configuration, to the core.
    fn report_ownership(&mut self, id: NodeId, group: GroupId) {
        let node = self.nodes.get_mut(&id).expect("a node");
        let Some(machine) = node.machines.get(&group) else { return };
        let index = machine.ownership_index();
        if node.ownership_indexes.insert(group, index) == Some(index) {
            return;
        }
        node.core.ownership_changed(group);
        if group != CONTROLLER {
            return;
        }
        node.migrator.controller_changed();
        let query = ownership::encode_query(&Query::Configuration { at: None });
        if let Ok(QueryAnswer::Reply(reply)) = machine.query(&query, LogTime(0))
            && let Ok(ShardAnswer::Configuration { found: Some(found), .. }) =
                ownership::decode_query_reply(&reply)
        {
            node.core.set_configuration(Arc::new(found));
        }
    }

    fn deliver_answer(&mut self, id: NodeId, caller: Caller, answer: Response) {
        let node = self.nodes.get_mut(&id).expect("a node");
        if caller.is_internal() {
            node.core.answered(vec![(caller, answer)]);
        } else if caller.connection == MIGRATOR {
            node.migrator.answer(caller.ticket, answer);
        } else {
            node.answers.insert(caller.ticket, answer);
        }
    }

    fn send(&mut self, from: NodeId, to: NodeId, frame: Bytes) {
        self.frames += 1;
        self.frame_bytes += frame.len() as u64;
        if self.loss_interval > 0 && self.frames.is_multiple_of(self.loss_interval) {
            return;
        }
        let distant = self.distant.filter(|(node, _)| [from, to].contains(node));
        let delay = distant.map_or(DELAY, |(_, delay)| delay);
        if self.duplicate_interval > 0 && self.frames.is_multiple_of(self.duplicate_interval) {
            let late = self.now + 3 * delay;
            self.in_flight.push((late, from, to, frame.clone()));
        }
        self.in_flight.push((self.now + delay, from, to, frame));
    }

    /// Stalls a node's apply stage.
    pub fn stall_apply(&mut self, node: u64) {
        self.stalled.insert(NodeId(node));
    }

    /// Resumes all apply stages, starting with their deferred effects.
    pub fn resume_apply(&mut self) {
        self.stalled.clear();
        for (id, effect) in std::mem::take(&mut self.deferred) {
            self.execute(id, effect);
        }
    }

    fn execute(&mut self, id: NodeId, effect: Effect) {
        if matches!(effect, Effect::Apply { .. }) && self.stalled.contains(&id) {
            return self.deferred.push((id, effect));
        }
        let node = self.nodes.get_mut(&id).expect("a node");
        match effect {
            Effect::Send { to, frame } => self.send(id, to, frame),
            Effect::Feed(fed) => {
                for (_, changed) in fed.changes {
                    node.invalidated.extend(changed.all.then_some(None));
                    node.invalidated.extend(changed.keys.into_iter().map(|(_, key)| Some(key)));
                }
                node.invalidated.extend((fed.live.is_some() || fed.is_incomplete).then_some(None));
            }
            Effect::Persist { group, batch } => {
                let mut receipts: Vec<(GroupId, Receipt)> = Vec::new();
                let batches = &mut vec![(group, batch)];
                let Ok(()) = kontiki_raft::persist(&mut NullStorage, batches, &mut receipts);
                for (group, receipt) in receipts {
                    node.core.persisted(group, receipt);
                }
            }
            Effect::Apply { group, entries } => {
                let Some(machine) = node.machines.get_mut(&group) else { return };
                let batch: Vec<(LogId, Option<Bytes>)> = entries
                    .iter()
                    .map(|entry| match &entry.data {
                        EntryData::Command(command) => (entry.id, Some(command.clone())),
                        _ => (entry.id, None),
                    })
                    .collect();
                *self.applied.entry((id, group)).or_default() += batch.len() as u64;
                machine.set_events(node.events, LogTime(0));
                let (version, txn_changes) = (machine.cluster_version(), machine.txn_changes());
                let (after, is_fed) = (machine.applied().index, node.core.has_change_subscribers());
                machine.track_changed_keys(is_fed);
                let applied = machine.apply(&batch).expect("entries of this version");
                let mut outcomes = applied.outcomes;
                self.ready_keys.extend(applied.ready_keys);
                if is_fed {
                    let (range, txn) = ((after, machine.applied().index), applied.changing_txn);
                    node.core.keys_changed(group, range, txn, applied.changed_keys);
                }
                if self.omits_verdicts && !applied.effective_scripts.is_empty() {
                    outcomes.clear();
                } else {
                    node.core.scripts_took_effect(group, &applied.effective_scripts);
                }
                let (at, time, due) = (machine.applied(), machine.log_time(), machine.next_due());
                node.core.publish_key_events(group, applied.events);
                node.core.applied(group, at, time, due, outcomes);
                if machine.cluster_version() != version {
                    node.core.group_upgraded(group, machine.cluster_version());
                }
                if machine.txn_changes() != txn_changes {
                    node.core.txns_changed(group);
                }
                self.report_ownership(id, group);
            }
            Effect::Prefetch { reads, .. } => node.prefetched.extend(reads),
            Effect::Query { group, log_time, reads } => {
                for question in reads {
                    let node = self.nodes.get_mut(&id).expect("a node");
                    let machine = &node.machines[&group];
                    match machine.query(&question.read, log_time).expect("a query") {
                        QueryAnswer::Reply(reply) => {
                            self.deliver_answer(id, question.caller, Response::Reply(reply));
                        }
                        QueryAnswer::Due => node.core.retry_expiring_reads(group, vec![question]),
                        QueryAnswer::Closed { slot, slot_state } => {
                            node.core.reroute_reads(group, vec![(question, slot, slot_state)]);
                        }
                    }
                }
            }
            Effect::Speculate { group, batch, term, log_time, writes, .. } => {
                let routing = node.core.routing_table();
                let execution = execute(&mut node.machines, routing, group, log_time, &writes);
                node.core.batch_executed(group, (term, batch), execution, Default::default());
            }
            Effect::Answer { caller, answer } => self.deliver_answer(id, caller, answer),
            Effect::Role { group, role, term, .. } => {
                node.migrator.role(group, (role == Role::Leader).then_some(term));
            }
            Effect::ReadEntries { group, to, from, .. } => {
                node.core.entries_read(group, to, from, Vec::new().into());
            }
            Effect::BuildSnapshot { group } => node.core.snapshot_built(group, None),
            Effect::Settings(settings) => node.events = settings.events,
            Effect::Publish(message) => {
                let parts = [message.channel, message.payload];
                node.delivered
                    .push(parts.map(|part| String::from_utf8_lossy(&part).into_owned()).join(" "));
            }
            Effect::MessagesLost | Effect::NotificationsLost => node.missed += 1,
            _ => {}
        }
    }

    /// Submits a client request at `node`, and returns its ticket.
    pub fn request(&mut self, node: u64, to: Target, request: RequestBody) -> u64 {
        self.request_on(node, 1, to, request)
    }

    /// Like [`World::request`], on a given connection.
    pub fn request_on(
        &mut self,
        node: u64,
        connection: u64,
        to: Target,
        request: RequestBody,
    ) -> u64 {
        let (now, wall) = (self.now, self.wall());
        let node = self.node(node);
        let ticket = node.next_ticket;
        node.next_ticket += 1;
        node.core.set_time(now, wall);
        node.core.request(to, Caller { connection, ticket }, request);
        ticket
    }

    /// Takes the answer for a ticket, if it has arrived.
    pub fn take_answer(&mut self, node: u64, ticket: u64) -> Option<Response> {
        self.node(node).answers.remove(&ticket)
    }

    /// Waits for an answer.
    pub fn answer(&mut self, node: u64, ticket: u64) -> Response {
        self.until("an answer", |world| world.node(node).answers.contains_key(&ticket));
        self.node(node).answers.remove(&ticket).expect("the answer has arrived")
    }

    /// Waits until each group has a leader that has applied an entry of its term.
    pub fn wait_for_leaders(&mut self, groups: &[u32]) {
        for &group in groups {
            self.until("a leader", |world| world.leader(group).is_some());
        }
    }

    pub fn leader(&self, group: u32) -> Option<u64> {
        let leads = |node: &&Node| {
            let replica = node.core.replica(GroupId(group));
            replica.is_some_and(|raft| raft.role() == Role::Leader)
        };
        let leader =
            self.nodes.iter().find(|(id, node)| !self.partitioned.contains(id) && leads(node));
        leader.map(|(id, _)| id.0)
    }
}

/// Builds a client's write number `seq`, which sets `key` to `value`.
pub fn set(client: ClientId, seq: u64, key: &str, value: &str, world: &World) -> SessionWrite {
    let bytes = |text: &str| Bytes::copy_from_slice(text.as_bytes());
    let write = Set::new(bytes(key), bytes(value)).into();
    session(client, seq, None, key, &write, world)
}

pub fn session(
    client: ClientId,
    seq: u64,
    after: Option<u64>,
    key: &str,
    write: &Write,
    world: &World,
) -> SessionWrite {
    let mut command = Vec::new();
    write.encode(&mut command);
    let request = WriteRequest {
        client,
        seq: Seq(seq),
        low: Seq(1),
        deadline: LogTime(world.wall().0 + 30_000),
        precondition: after.map(Seq).map(kontiki_commands::Precondition::After),
        slot: Slot::of(key.as_bytes()),
        command: command.into(),
    };
    let proposal = Proposal::write(LogTime(0), request).to_bytes();
    SessionWrite { client, seq: Seq(seq), proposal }
}

pub fn client(number: u64) -> ClientId {
    ClientId { incarnation: Incarnation(7), boot: 1, connection: number }
}

pub fn get(key: &str) -> RequestBody {
    RequestBody::Read(Get { key: Bytes::copy_from_slice(key.as_bytes()) }.into())
}
