//! State shared by a node's tasks and threads.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use kontiki_kv::command::Read;
use kontiki_kv::{Expiring, KeyCounts, Limit, LookupCounts};
use kontiki_net::LiveSecurity;
use kontiki_net::proto::NodeProfile;
use kontiki_replica::host::{ServerConfig, Topology};
use kontiki_replica::{Answer, Ask, Caller, Failure, QueueBudget, RedisMode, RoutingTable, Target};
use kontiki_storage::engine::EngineMeter;
use kontiki_types::{ClientId, GroupId, Incarnation, Instant, NodeId};
use tokio::sync::{Notify, Semaphore, oneshot, watch};

use crate::audit::AuditLog;
use crate::backup_status::BackupStatus;
use crate::clients::backpressure::FlowControl;
use crate::clients::large_requests::RequestBudget;
use crate::clients::monitors::Monitors;
use crate::clients::pause::Pauses;
use crate::clients::publish_counts::PublishCounts;
use crate::clients::pubsub::PubSub;
use crate::clients::read_ahead::ReadAheadBudget;
use crate::clients::registry::Registry;
use crate::clients::users::UserCache;
use crate::config::listeners::Addresses;
use crate::config::management::Management;
use crate::config::memory::Budgets;
use crate::config::settings::LiveSettings;
use crate::input::{Input, StatusReport};
use crate::metadata::ClusterMetadata;
use crate::metrics::Metrics;
use crate::recorder::Recorder;
use crate::runtime::clock;
use crate::runtime::mailbox::InboxSender;
use crate::runtime::wakeups::{MigrationWakeups, PlacementWaker, Wakeup};
use crate::views::Views;

/// The tracking table gets 1/`TRACKING_SHARE` of the connection memory.
const TRACKING_SHARE: usize = 8;

/// Input behind blocked commands gets 1/`READ_AHEAD_SHARE` of the connection memory.
const READ_AHEAD_SHARE: usize = 2;

/// Subscriptions may use `SUBSCRIPTION_FACTOR` times as much as transactions. A server that fans out
/// messages has one or more for each of its users.
const SUBSCRIPTION_FACTOR: usize = 3;

/// The state shared by a node's tasks and threads.
pub(crate) struct Shared {
    pub(crate) id: NodeId,
    pub(crate) cluster: u64,
    pub(crate) incarnation: Incarnation,
    pub(crate) boot: u32,
    pub(crate) started: Instant,
    pub(crate) addresses: Addresses,
    pub(crate) settings: LiveSettings,
    /// The values that `CONFIG SET` has assigned to no-op settings.
    pub(crate) noop_settings: Mutex<BTreeMap<&'static str, String>>,
    /// The store-wide `maxmemory` limit.
    limit: Mutex<Limit>,
    pub(crate) security: LiveSecurity,
    pub(crate) metadata: ClusterMetadata,
    /// The peers to which the transport has lost its connection.
    pub(crate) disconnected_peers: watch::Sender<BTreeSet<NodeId>>,
    /// The peers that have rejected the transport since it was last connected to them.
    pub(crate) rejecting_peers: watch::Sender<BTreeSet<NodeId>>,
    pub(crate) audit: AuditLog,
    pub(crate) recorder: Recorder,
    /// See [`Management::isolation`].
    isolation: Arc<AtomicBool>,
    /// The name by which Sentinel clients ask for the master.
    pub(crate) sentinel_name: String,
    /// The interval of scheduled backups, if there are any.
    pub(crate) backup_interval: Option<Duration>,
    pub(crate) backups: watch::Sender<BackupStatus>,
    /// The permit for `SYNC`. Each download holds a whole value in memory.
    pub(crate) rdb_downloads: Semaphore,
    pub(crate) registry: Registry,
    /// Pub/sub subscriptions and client tracking.
    pub(crate) pubsub: PubSub,
    pub(crate) pauses: Pauses,
    /// The `MONITOR` clients.
    pub(crate) monitors: Monitors,
    pub(crate) users: UserCache,
    /// Signalled when a change of the users may have been missed.
    pub(crate) users_are_stale: Notify,
    pub(crate) publish_counts: PublishCounts,
    /// Flow control for in-flight writes and unread replies.
    pub(crate) flow: Arc<FlowControl>,
    pub(crate) events: InboxSender<Input>,
    pub(crate) metrics: Arc<Metrics>,
    /// The memory shares.
    pub(crate) budgets: Budgets,
    /// The memory budget for all connections' queued transactions and watched keys.
    pub(crate) transactions: QueueBudget,
    /// The memory budget for all connections' subscriptions and tracking prefixes.
    pub(crate) subscriptions: QueueBudget,
    /// The memory budget for incomplete requests.
    pub(crate) large_requests: RequestBudget,
    /// The memory budget for input behind blocked commands.
    pub(crate) read_ahead: Arc<ReadAheadBudget>,
    /// The state engine's statistics and controls.
    pub(crate) engine: EngineMeter,
    pub(crate) published: PublishedState,
    /// The routing table used by connections, replaced atomically on each change.
    pub(crate) routing: Mutex<Arc<RoutingTable>>,
    /// Whether the routing table reliably indicates if the store is sharded. Never reset.
    pub(crate) has_topology: AtomicBool,
    topology_learned: Notify,
    pub(crate) views: Arc<Views>,
    /// Notifications for the migration driver.
    pub(crate) migration_wakeups: MigrationWakeups,
    /// Wakes the group lifecycle task.
    pub(crate) placement_waker: PlacementWaker,
    /// Whether the node is shutting down.
    pub(crate) stopping: AtomicBool,
    /// Notified when the node is removed from the cluster.
    pub(crate) removed: Notify,
    pub(crate) random: AtomicU64,
}

/// State published by the event loop. Each value is atomic, but together they are not a consistent
/// snapshot.
#[derive(Debug, Default)]
pub(crate) struct PublishedState {
    /// The highest log time of any group. `log_time_at` is the time at which it was sampled.
    pub(crate) log_time: AtomicU64,
    pub(crate) log_time_at: AtomicU64,
    /// The leader of group 1, or 0 if it is unknown.
    pub(crate) leader: AtomicU64,
    /// The term and applied index of the local replica of group 1, if there is one.
    pub(crate) term: AtomicU64,
    pub(crate) applied: AtomicU64,
    /// The lowest voter count of any data group.
    pub(crate) voters: AtomicUsize,
    /// Whether every slot has an owner with a known, live leader.
    pub(crate) serving: AtomicU32,
    /// The live keys of each local replica.
    keys: Mutex<BTreeMap<GroupId, KeyCounts>>,
    /// The live keys of the other groups, as reported by their leaders.
    remote_keys: Mutex<Option<KeyCounts>>,
    /// Whether the log's disk is full or nearly full.
    pub(crate) storage_full: AtomicBool,
    /// The number of local clients' writes that are not yet applied.
    pub(crate) pending: AtomicUsize,
}

impl Shared {
    #[expect(clippy::too_many_arguments, reason = "has a single caller")]
    pub(crate) fn new(
        id: NodeId,
        cluster: u64,
        incarnation: Incarnation,
        boot: u32,
        addresses: Addresses,
        settings: LiveSettings,
        (management, profile): (&Management, NodeProfile),
        security: LiveSecurity,
        events: InboxSender<Input>,
        metrics: Arc<Metrics>,
        (budgets, engine): (Budgets, EngineMeter),
        seed: u64,
    ) -> Self {
        let connections = usize::try_from(budgets.connections).unwrap_or(usize::MAX);
        let transactions = connections.max(2 * settings.entry_bytes_max());
        Self {
            id,
            cluster,
            incarnation,
            boot,
            started: clock::now(),
            addresses,
            metadata: ClusterMetadata::new(profile),
            disconnected_peers: watch::Sender::default(),
            rejecting_peers: watch::Sender::default(),
            audit: AuditLog::new(id, management.audit_log.clone()),
            recorder: Recorder::default(),
            isolation: Arc::clone(&management.isolation),
            sentinel_name: management.sentinel_name.clone(),
            backup_interval: management.backups.as_ref().map(|schedule| schedule.interval),
            backups: watch::Sender::default(),
            rdb_downloads: Semaphore::new(1),
            registry: Registry::new(settings.output_bytes_max),
            pubsub: PubSub::new(clock::wall_time(), connections / TRACKING_SHARE),
            pauses: Pauses::default(),
            monitors: Monitors::default(),
            users: UserCache::default(),
            users_are_stale: Notify::new(),
            publish_counts: PublishCounts::default(),
            flow: Arc::new(FlowControl::new(
                settings.writes_bytes_max,
                settings.output_bytes_max,
                budgets.connections,
            )),
            settings,
            noop_settings: Mutex::default(),
            limit: Mutex::default(),
            security,
            events,
            metrics,
            budgets,
            transactions: QueueBudget::new(transactions),
            subscriptions: QueueBudget::new(transactions.saturating_mul(SUBSCRIPTION_FACTOR)),
            large_requests: RequestBudget::new(transactions),
            read_ahead: Arc::new(ReadAheadBudget::new(connections / READ_AHEAD_SHARE)),
            engine,
            published: PublishedState::default(),
            routing: Mutex::default(),
            has_topology: AtomicBool::new(false),
            topology_learned: Notify::new(),
            views: Arc::default(),
            migration_wakeups: MigrationWakeups::default(),
            placement_waker: PlacementWaker::default(),
            stopping: AtomicBool::new(false),
            removed: Notify::new(),
            random: AtomicU64::new(seed),
        }
    }

    /// Returns why the node serves no clients yet, if the cluster may be restoring a backup.
    pub(crate) fn loading(&self) -> Option<String> {
        self.backups.borrow().loading.clone()
    }

    /// Returns whether the node simulates a network partition between itself and all peers.
    pub(crate) fn is_isolated(&self) -> bool {
        self.isolation.load(Ordering::Relaxed)
    }

    /// Signals that the node was removed from the cluster and must exit.
    pub(crate) fn signal_removed(&self) {
        self.removed.notify_one();
    }

    /// Records a local replica's key counts. `None` means that the replica was removed.
    pub(crate) fn set_keys(&self, group: GroupId, keys: Option<KeyCounts>) {
        let mut by_group = self.published.keys.lock().unwrap_or_else(PoisonError::into_inner);
        match keys {
            Some(keys) => by_group.insert(group, keys),
            None => by_group.remove(&group),
        };
    }

    /// Returns whether the group has a local replica.
    pub(crate) fn has_replica(&self, group: GroupId) -> bool {
        self.published.keys.lock().unwrap_or_else(PoisonError::into_inner).contains_key(&group)
    }

    /// Returns this node's live keys. In a sharded store, only groups that this node leads count,
    /// so the sum over all nodes is the store's total.
    pub(crate) fn keys(&self) -> KeyCounts {
        let routing = self.routing_table();
        let includes =
            |group: GroupId| !routing.is_sharded() || routing.leader(group) == Some(self.id);
        self.sum_keys(includes)
    }

    /// Returns the live keys of the whole store.
    pub(crate) fn store_keys(&self) -> KeyCounts {
        let local = self.sum_keys(|_| true);
        let remote = *self.published.remote_keys.lock().unwrap_or_else(PoisonError::into_inner);
        remote.map_or(local, |remote| local.and(remote))
    }

    fn sum_keys(&self, includes: impl Fn(GroupId) -> bool) -> KeyCounts {
        let by_group = self.published.keys.lock().unwrap_or_else(PoisonError::into_inner);
        let counted = by_group.iter().filter(|(group, _)| includes(**group)).map(|(_, keys)| *keys);
        let zero = KeyCounts { expiring: Some(Expiring::default()), ..KeyCounts::default() };
        counted.fold(zero, KeyCounts::and)
    }

    /// Returns the live keys of each local replica.
    pub(crate) fn key_counts(&self) -> BTreeMap<GroupId, KeyCounts> {
        self.published.keys.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn set_remote_keys(&self, keys: Option<KeyCounts>) {
        *self.published.remote_keys.lock().unwrap_or_else(PoisonError::into_inner) = keys;
    }

    /// Returns whether cluster clients should treat the store as a Redis Cluster. Some check this
    /// on the ordinary port before they request the slot map.
    pub(crate) fn is_cluster_enabled(&self) -> bool {
        match self.settings.redis_mode {
            RedisMode::Auto => self.routing_table().is_sharded(),
            mode => mode == RedisMode::Cluster,
        }
    }

    /// Returns the store-wide `maxmemory` limit.
    pub(crate) fn limit(&self) -> Limit {
        *self.limit.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn set_limit(&self, limit: Limit) {
        *self.limit.lock().unwrap_or_else(PoisonError::into_inner) = limit;
    }

    /// Counts the expired and evicted keys of applied entries, and their lookups since `before`.
    /// Keys are attributed as in [`Shared::keys`]. Lookups count only at the leader, so the sum
    /// over all nodes includes each once.
    pub(crate) fn count_applied(
        &self,
        group: GroupId,
        removed: (u64, u64),
        (before, lookups): (LookupCounts, LookupCounts),
    ) {
        if removed == (0, 0) && before == lookups {
            return;
        }
        let routing = self.routing_table();
        let leads = routing.leader(group) == Some(self.id);
        if leads || !routing.is_sharded() {
            self.metrics.statistics.count_removed_keys(removed);
        }
        if leads {
            self.metrics.statistics.count_lookups(before, lookups);
        }
    }

    /// Publishes a new routing table to connections and background tasks.
    pub(crate) fn set_routing_table(&self, routing: Arc<RoutingTable>) {
        let (epoch, unserved, is_sharded) =
            (routing.epoch(), routing.unserved(), routing.is_sharded());
        let mut current = self.routing.lock().unwrap_or_else(PoisonError::into_inner);
        let before = std::mem::replace(&mut *current, routing);
        drop(current);
        if before.epoch() != epoch {
            self.migration_wakeups.push(Wakeup::Epoch);
        }
        if before.epoch() != epoch || unserved.is_some() && before.unserved() != unserved {
            self.invalidate_all();
        }
        if is_sharded {
            self.mark_topology_known();
        }
        self.placement_waker.wake();
    }

    /// Records that the routing table can be trusted, and wakes the clients that wait for it.
    pub(crate) fn mark_topology_known(&self) {
        if !self.has_topology.swap(true, Ordering::AcqRel) {
            self.topology_learned.notify_waiters();
            self.registry.wake_all();
        }
    }

    /// Waits until the node knows whether the store is sharded.
    pub(crate) async fn topology_known(&self) {
        let learned = self.topology_learned.notified();
        if !self.knows_topology() {
            learned.await;
        }
    }

    /// Waits for the topology, and fails after `request-timeout`.
    pub(crate) async fn await_topology(&self) -> Result<(), Failure> {
        if self.knows_topology() {
            return Ok(());
        }
        let known = tokio::time::timeout(self.request_timeout(), self.topology_known());
        known.await.map_err(|_| Failure::Unavailable)
    }

    /// Executes a linearizable read for the node itself. Returns `None` if the node is shutting
    /// down.
    pub(crate) async fn read(&self, to: Target, read: Read) -> Option<Answer> {
        let (sender, receiver) = oneshot::channel();
        let caller = Caller { connection: 0, ticket: self.registry.register_call(sender) };
        self.events.send(Input::Ask { to, caller, ask: Ask::Read(read) });
        receiver.await.ok()
    }

    /// Returns the event loop's view of the nodes and replicas, or `None` if the loop has exited.
    pub(crate) async fn status_report(&self) -> Option<StatusReport> {
        let (sender, receiver) = oneshot::channel();
        self.events.send(Input::Status(sender));
        receiver.await.ok()
    }

    /// Returns the client id of a connection, which is never reused (rule "fresh client ids").
    pub(crate) fn client_id(&self, connection: u64) -> ClientId {
        ClientId { incarnation: self.incarnation, boot: self.boot, connection }
    }
}
