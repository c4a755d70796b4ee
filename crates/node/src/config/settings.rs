//! Node settings.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use kontiki_commands::EventFlags;
use kontiki_kv::Policy;
use kontiki_net::{ClientCertificates, Limits, LiveSecurity, PeerConfig, Security};
use kontiki_raft::{Config, Lease};
use kontiki_replica::GroupConfig;
use kontiki_resp::RequestLimits;
use kontiki_session::host::PipelineOrder;
use kontiki_session::{ConnectionLimits, CrossSlot, Redirect, RedisMode, RequestLimit};
use kontiki_types::{ClusterVersion, Incarnation, Member, NodeId, ReplicaId};

/// The way in which a node becomes a member of a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Membership {
    /// A normal restart: the directory is already formatted. An empty directory is rejected.
    Formatted,
    /// Bootstraps a cluster with [`Settings::peers`]. Each initial member must list all the others,
    /// and the cluster starts once they have all reached each other.
    Found,
    /// Joins the cluster of the node at this gRPC address, initially without replicas.
    Join(String),
}

/// Raft timing and limits; see [`kontiki_raft::Config`] for details.
#[derive(Clone, Debug)]
pub struct RaftLimits {
    /// The minimum election timeout. A follower campaigns after one to two times this without a
    /// leader.
    pub election_timeout: Duration,
    /// The heartbeat interval.
    pub heartbeat: Duration,
    /// The log write latency above which a leader steps down.
    pub write_deadline: Duration,
    /// The idle time after which a group quiesces; `None` disables quiescence. Quiescing costs only
    /// one heartbeat round, so a short time is best, but a quiescent leader holds no lease. Default
    /// 30 ms, one heartbeat interval.
    pub quiesce_after: Option<Duration>,
    /// The clock drift bound for lease reads, in parts per million; `None` disables leases.
    pub lease_drift_ppm: Option<u32>,
    /// The maximum size of the entries in one append message, in bytes.
    pub append_bytes_max: usize,
    /// The maximum unacknowledged bytes per follower.
    pub inflight_bytes_max: usize,
    /// The maximum unacknowledged append messages per follower.
    pub inflight_appends_max: usize,
    /// The maximum size of uncommitted entries, in bytes.
    pub uncommitted_bytes_max: usize,
    /// The maximum size of unapplied entries, in bytes.
    pub unapplied_bytes_max: usize,
    /// The size of a snapshot chunk, in bytes.
    pub snapshot_chunk_bytes: usize,
    /// The size of each group's in-memory log cache, in bytes.
    pub log_cache_bytes: u64,
}

impl Default for RaftLimits {
    fn default() -> Self {
        let placeholder = Member::new(NodeId(0), Incarnation(0), ReplicaId(0));
        let config = Config::new(placeholder);
        Self {
            election_timeout: config.election_timeout,
            heartbeat: config.heartbeat,
            write_deadline: config.write_deadline,
            quiesce_after: Some(config.heartbeat),
            lease_drift_ppm: None,
            append_bytes_max: config.max_append_bytes,
            inflight_bytes_max: config.max_inflight_bytes,
            inflight_appends_max: config.max_inflight_appends,
            uncommitted_bytes_max: config.max_uncommitted_bytes,
            unapplied_bytes_max: config.max_unapplied_bytes,
            snapshot_chunk_bytes: config.snapshot_chunk_bytes,
            log_cache_bytes: 4 << 20,
        }
    }
}

/// The minimum idle time before quiescing when leases are enabled, since the next read then costs a
/// heartbeat round.
const QUIESCE_WITH_LEASE: Duration = Duration::from_secs(1);

impl RaftLimits {
    /// Returns the Raft configuration for the replica `me`.
    pub(crate) fn config(&self, me: Member) -> Config {
        Config {
            election_timeout: self.election_timeout,
            heartbeat: self.heartbeat,
            write_deadline: self.write_deadline,
            quiesce_after: self.quiesce_after.map(|after| match self.lease_drift_ppm {
                Some(_) => after.max(QUIESCE_WITH_LEASE),
                None => after,
            }),
            commits_can_wait: true,
            align_heartbeats: true,
            lease: self.lease_drift_ppm.map(|drift_ppm| Lease { drift_ppm }),
            max_append_bytes: self.append_bytes_max,
            max_inflight_bytes: self.inflight_bytes_max,
            max_inflight_appends: self.inflight_appends_max,
            max_uncommitted_bytes: self.uncommitted_bytes_max,
            max_unapplied_bytes: self.unapplied_bytes_max,
            snapshot_chunk_bytes: self.snapshot_chunk_bytes,
            log_cache_bytes: Some(self.log_cache_bytes),
            ..Config::new(me)
        }
    }
}

/// The settings of a node. All except the directory and the id have defaults.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The node id.
    pub id: NodeId,
    /// The data directory.
    pub dir: PathBuf,
    /// The listen address for plaintext Redis clients.
    pub resp: SocketAddr,
    /// Whether to listen on `resp`. If false, only `resp_tls` serves Redis clients.
    pub resp_plain: bool,
    /// The listen address for TLS Redis clients, which uses the certificate in `security`.
    pub resp_tls: Option<SocketAddr>,
    /// The client certificate policy of `resp_tls`.
    pub client_certificates: ClientCertificates,
    /// The cluster port, which the slot map advertises instead of `resp`.
    pub resp_cluster: ClusterPort,
    /// The TLS cluster port, which the slot map advertises instead of `resp_tls`.
    pub resp_cluster_tls: ClusterPort,
    /// The listen address for peers and native clients.
    pub grpc: SocketAddr,
    /// The listen address for metrics and health checks.
    pub http: SocketAddr,
    /// The host, or host and port, advertised to Redis clients. The host applies to the other ports
    /// too. `None` advertises the listen addresses.
    pub advertise: Option<String>,
    /// An override of `advertise` for peers and native clients.
    pub advertise_grpc: Option<String>,
    /// An override of `advertise` for metrics and health checks.
    pub advertise_http: Option<String>,
    /// Whether to bootstrap, join or restart.
    pub membership: Membership,
    /// The gRPC addresses of other nodes: the initial members, or new addresses of known nodes.
    pub peers: Vec<(NodeId, String)>,
    /// The number of data groups at bootstrap. With 2 or more, the store is sharded.
    pub groups: usize,
    /// Authentication and TLS settings, including the password of Redis clients.
    pub security: Security,
    /// Reloadable settings that override `security`. If `None`, `security` applies throughout.
    pub live: Option<LiveSecurity>,
    /// Whether to allow non-loopback addresses without a password and secret.
    pub insecure: bool,
    /// The maximum number of open client connections.
    pub maxclients: usize,
    /// The idle time, in whole seconds, after which a client is disconnected. Zero disables it.
    pub idle_timeout: Duration,
    /// The keyspace notification flags, if they are configured. They are cluster-wide.
    pub notify_keyspace_events: Option<EventFlags>,
    /// The limit on one connection's unwritten replies, in bytes. Beyond it, the connection is not
    /// read. A single larger reply is an error.
    pub output_bytes_max: usize,
    /// The maximum size of one write in the log, in bytes.
    pub entry_bytes_max: usize,
    /// The maximum number of unanswered commands per connection.
    pub pipeline_max: usize,
    /// The kind of Redis server that clients see.
    pub redis_mode: RedisMode,
    /// The policy for sending `MOVED` redirects.
    pub redirect: Redirect,
    /// The policy for commands whose keys span slots.
    pub cross_slot: CrossSlot,
    /// The cluster-wide limit on the size of the keys, if it is configured.
    pub maxmemory: Option<u64>,
    /// The cluster-wide eviction policy, if it is configured.
    pub maxmemory_policy: Option<Policy>,
    /// Per-group request timeouts, retries and log retention.
    pub group: GroupConfig,
    /// Raft timing and limits.
    pub raft: RaftLimits,
    /// Resource limits of the gRPC server.
    pub grpc_limits: Limits,
    /// Limits of the peer transport.
    pub peer_transport: PeerConfig,
    /// The highest cluster version that the node accepts. Default: the newest.
    pub version_max: ClusterVersion,
    /// The size of a log segment, in bytes.
    pub segment_bytes: u64,
    /// The pause between scrub passes. Zero disables scrubbing. Default 6 h.
    pub scrub_interval: Duration,
    /// The rate limit for sending snapshots, in bytes per second; 0 means unlimited.
    pub snapshot_rate: u64,
    /// The process's memory limit, in bytes. Caches, queues and connections get shares of it, and
    /// the limits above are lowered to fit.
    pub memory_bytes: u64,
    /// The number of socket I/O threads.
    pub io_threads: usize,
    /// The allocator's name for `INFO`, if known.
    pub allocator: Option<&'static str>,
    /// For tests: a directory of migration failpoints, with one file per stage (`source-frozen`).
    pub move_stops: Option<PathBuf>,
}

/// The setting of a cluster port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClusterPort {
    /// At a fixed offset from the Redis port, unless the store predates that default.
    Default,
    /// Disabled.
    Off,
    /// On this address.
    At(SocketAddr),
}

impl Settings {
    /// Returns the default settings for node `id` in `dir`. It listens on loopback, on ports
    /// `base_port + id`, `base_port + 100 + id` and `base_port + 200 + id`, or on ephemeral ports
    /// if `base_port` is 0.
    pub fn new(id: NodeId, dir: PathBuf, base_port: u16) -> Self {
        let port = |offset: u16| {
            let number = base_port.saturating_add(offset).saturating_add(id.0 as u16);
            SocketAddr::from(([127, 0, 0, 1], if base_port == 0 { 0 } else { number }))
        };
        Self {
            id,
            dir,
            resp: port(0),
            resp_plain: true,
            resp_tls: None,
            client_certificates: ClientCertificates::default(),
            resp_cluster: ClusterPort::Default,
            resp_cluster_tls: ClusterPort::Default,
            grpc: port(100),
            http: port(200),
            advertise: None,
            advertise_grpc: None,
            advertise_http: None,
            membership: Membership::Formatted,
            peers: Vec::new(),
            groups: 1,
            security: Security::default(),
            live: None,
            insecure: false,
            maxclients: 10_000,
            idle_timeout: Duration::ZERO,
            notify_keyspace_events: None,
            output_bytes_max: 128 << 20,
            entry_bytes_max: 8 << 20,
            pipeline_max: 1024,
            redis_mode: RedisMode::default(),
            redirect: Redirect::default(),
            cross_slot: CrossSlot::default(),
            maxmemory: None,
            maxmemory_policy: None,
            group: GroupConfig::default(),
            raft: RaftLimits::default(),
            grpc_limits: Limits::default(),
            peer_transport: PeerConfig::default(),
            version_max: ClusterVersion::NEWEST,
            segment_bytes: 64 << 20,
            scrub_interval: Duration::from_secs(6 * 3600),
            snapshot_rate: 256 << 20,
            memory_bytes: 512 << 20,
            io_threads: 1,
            allocator: None,
            move_stops: None,
        }
    }

    /// Returns the security settings in effect at runtime.
    pub(crate) fn live(&self) -> LiveSecurity {
        let live = self.live.clone().unwrap_or_else(|| LiveSecurity::from(&self.security));
        live.with_client_certificates(self.client_certificates)
    }
}

/// The default of `tcp-keepalive`, as in Redis.
const TCP_KEEPALIVE_SECONDS: u64 = 300;

/// Settings that `CONFIG SET` may change, and the limits derived from the fixed ones.
#[derive(Debug)]
pub(crate) struct LiveSettings {
    maxclients: AtomicUsize,
    /// The highest `maxclients` that the descriptor limit allows.
    maxclients_max: usize,
    idle_timeout_seconds: AtomicU64,
    tcp_keepalive_seconds: AtomicU64,
    pub(crate) io_threads: usize,
    pub(crate) output_bytes_max: usize,
    pub(crate) memory_bytes: u64,
    /// The limit on in-flight write bytes across all connections.
    pub(crate) writes_bytes_max: usize,
    entry_bytes_max: usize,
    pipeline_max: usize,
    orders_per_slot: AtomicBool,
    pub(crate) request_timeout: Duration,
    pub(crate) redis_mode: RedisMode,
    pub(crate) redirect: Redirect,
    pub(crate) cross_slot: CrossSlot,
    pub(crate) client_certificates: ClientCertificates,
    pub(crate) allocator: Option<&'static str>,
    pub(crate) dir: PathBuf,
    pub(crate) failpoint_dir: Option<PathBuf>,
}

impl LiveSettings {
    pub(crate) fn new(settings: &Settings, maxclients_max: usize) -> Self {
        Self {
            maxclients: AtomicUsize::new(settings.maxclients),
            maxclients_max,
            idle_timeout_seconds: AtomicU64::new(settings.idle_timeout.as_secs()),
            tcp_keepalive_seconds: AtomicU64::new(TCP_KEEPALIVE_SECONDS),
            io_threads: settings.io_threads.max(1),
            output_bytes_max: settings.output_bytes_max,
            memory_bytes: settings.memory_bytes,
            // All writes may be forwarded to one leader, through a queue that also carries this
            // node's own messages as a leader.
            writes_bytes_max: (settings.peer_transport.queue_bytes_max / 4)
                .max(settings.entry_bytes_max),
            entry_bytes_max: settings.entry_bytes_max,
            pipeline_max: settings.pipeline_max,
            orders_per_slot: AtomicBool::new(false),
            request_timeout: settings.group.request_timeout,
            redis_mode: settings.redis_mode,
            redirect: settings.redirect,
            cross_slot: settings.cross_slot,
            client_certificates: settings.client_certificates,
            allocator: settings.allocator,
            dir: settings.dir.clone(),
            failpoint_dir: settings.move_stops.clone(),
        }
    }

    pub(crate) fn maxclients(&self) -> usize {
        self.maxclients.load(Ordering::Relaxed)
    }

    /// Sets `maxclients`.
    ///
    /// # Errors
    /// Returns the highest possible value if `max` exceeds it.
    pub(crate) fn set_maxclients(&self, max: usize) -> Result<(), usize> {
        if max > self.maxclients_max {
            return Err(self.maxclients_max);
        }
        self.maxclients.store(max, Ordering::Relaxed);
        Ok(())
    }

    pub(crate) fn pipeline_order(&self) -> PipelineOrder {
        match self.orders_per_slot.load(Ordering::Relaxed) {
            true => PipelineOrder::Slot,
            false => PipelineOrder::Connection,
        }
    }

    pub(crate) fn set_pipeline_order(&self, order: PipelineOrder) {
        self.orders_per_slot.store(order == PipelineOrder::Slot, Ordering::Relaxed);
    }

    /// Returns the `timeout` setting; zero if idle clients stay connected.
    pub(crate) fn idle_timeout(&self) -> Duration {
        Duration::from_secs(self.idle_timeout_seconds.load(Ordering::Relaxed))
    }

    pub(crate) fn set_idle_timeout(&self, seconds: u64) {
        self.idle_timeout_seconds.store(seconds, Ordering::Relaxed);
    }

    /// Returns the `tcp-keepalive` setting; zero if new connections get no keepalive.
    pub(crate) fn tcp_keepalive(&self) -> Duration {
        Duration::from_secs(self.tcp_keepalive_seconds.load(Ordering::Relaxed))
    }

    pub(crate) fn set_tcp_keepalive(&self, seconds: u64) {
        self.tcp_keepalive_seconds.store(seconds, Ordering::Relaxed);
    }

    pub(crate) fn request_limit(&self) -> RequestLimit {
        RequestLimit::new(self.entry_bytes_max, self.output_bytes_max)
    }

    pub(crate) fn entry_bytes_max(&self) -> usize {
        self.entry_bytes_max
    }

    pub(crate) fn connection_limits(&self) -> ConnectionLimits {
        ConnectionLimits { pipeline: self.pipeline_max, entry_bytes: self.entry_bytes_max }
    }

    /// Returns the parser's limits. They exceed the request limit, so that an oversized write gets the
    /// error that names it. A request also fits the longest reply to `DUMP`, and a key.
    pub(crate) fn request_limits(&self) -> RequestLimits {
        let default = RequestLimits::default().request_bytes_max;
        let bulk_bytes_max = self.entry_bytes_max.saturating_mul(2).max(default);
        RequestLimits {
            bulk_bytes_max,
            request_bytes_max: self
                .entry_bytes_max
                .saturating_mul(8)
                .max(default)
                .max(self.output_bytes_max.saturating_add(128 << 10)),
            ..RequestLimits::default()
        }
    }
}
