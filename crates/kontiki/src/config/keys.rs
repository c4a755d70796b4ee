//! The configuration keys, with their types, defaults and descriptions.
//!
//! A key's doc comment is user-facing: it becomes the flag's help text, the comment in
//! `kontiki config --defaults`, and its row in `docs/reference/settings.md`.

use std::path::PathBuf;
use std::time::Duration;

use kontiki_commands::EventFlags;
use kontiki_kv::Policy;
use kontiki_net::{ClientCertificates, TlsMode};
use kontiki_node::{CrossSlot, PipelineOrder, Redirect, RedisMode};
use kontiki_types::ClusterVersion;

use super::groups::Groups;
use super::value::{Label, LogFormat, OrZero, Peer, Seconds, Setting, Size, Value};

/// Metadata and accessors of a configuration key.
pub(super) struct Key {
    /// The field name, such as `election_timeout`.
    pub(super) field: &'static str,
    /// The name in the file and as a flag, such as `election-timeout`.
    pub(super) name: &'static str,
    /// The lines of its description.
    pub(super) doc: &'static [&'static str],
    /// An example value in TOML, shown for keys without a default.
    pub(super) example: &'static str,
    pub(super) placeholder: Option<&'static str>,
    pub(super) repeated: bool,
    pub(super) set: fn(&mut Config, &Value) -> Result<(), String>,
    pub(super) show: fn(&Config) -> Option<String>,
}

impl Key {
    /// Returns the environment variable's name, such as `KONTIKI_ELECTION_TIMEOUT`.
    pub(super) fn variable(&self) -> String {
        format!("KONTIKI_{}", self.field.to_ascii_uppercase())
    }

    /// Returns whether the value must never be printed.
    pub(super) fn is_secret(&self) -> bool {
        matches!(self.name, "requirepass" | "cluster-secret")
    }

    /// Returns the description as a single line.
    pub(super) fn description(&self) -> String {
        self.doc.iter().map(|line| line.trim()).collect::<Vec<_>>().join(" ")
    }
}

/// A titled group of related keys.
pub(super) struct Section {
    pub(super) title: &'static str,
    pub(super) keys: &'static [Key],
}

/// Returns all keys, in documentation order.
pub(super) fn keys() -> impl Iterator<Item = &'static Key> {
    SECTIONS.iter().flat_map(|section| section.keys)
}

/// Replaces underscores with dashes at compile time, because clap only accepts static names.
const fn dashed<const LENGTH: usize>(field: &str) -> [u8; LENGTH] {
    let mut name = [0; LENGTH];
    let mut at = 0;
    while at < LENGTH {
        let letter = field.as_bytes()[at];
        name[at] = if letter == b'_' { b'-' } else { letter };
        at += 1;
    }
    name
}

macro_rules! sections {
    ($($title:literal { $($(#[doc = $doc:literal])+ $field:ident: $type:ty = $default:expr, $example:literal;)+ })+) => {
        /// The settings of a node.
        #[derive(Clone, Debug, PartialEq)]
        pub(crate) struct Config {
            $($($(#[doc = $doc])+ pub(crate) $field: $type,)+)+
        }

        impl Default for Config {
            fn default() -> Self {
                Self { $($($field: $default,)+)+ }
            }
        }

        /// All keys by section.
        pub(super) static SECTIONS: &[Section] = &[$(Section {
            title: $title,
            keys: &[$(Key {
                field: stringify!($field),
                name: {
                    const NAME: [u8; stringify!($field).len()] = dashed(stringify!($field));
                    match str::from_utf8(&NAME) {
                        Ok(name) => name,
                        Err(_) => panic!("field names are ASCII"),
                    }
                },
                doc: &[$($doc),+],
                example: $example,
                placeholder: <$type as Setting>::PLACEHOLDER,
                repeated: <$type as Setting>::REPEATED,
                set: |config, value| {
                    config.$field = Setting::read(value)?;
                    Ok(())
                },
                show: |config| Setting::to_toml(&config.$field),
            }),+],
        }),+];
    };
}

const fn kib(count: u64) -> Size {
    Size(count << 10)
}

const fn mib(count: u64) -> Size {
    kib(count << 10)
}

sections! {
    "Node" {
        /// The node's id, unique in its cluster. Ids start at 1. With `cluster-size`, the default
        /// comes from `hostname`. Without any setting about membership, the node is a [single
        /// node](../operate/deploy.md#a-single-node).
        id: Option<u64> = None, "1";
        /// With `cluster-size`: the host name from which the id is derived. With `peer-template`,
        /// its trailing number is the placeholder's value. Otherwise it is looked up in `peer`.
        /// Default: this machine's host name.
        hostname: Option<String> = None, "\"kontiki-0\"";
        /// The node's failure domain, such as a rack or an availability zone. Once all nodes have
        /// one, each group's replicas are spread over as many zones as possible.
        zone: Option<Label> = None, "\"eu-west-1a\"";
        /// Data directory, which holds the node's log and state. Default: `./kontiki-data/node-ID`.
        dir: Option<PathBuf> = None, "\"/var/lib/kontiki\"";
    }
    "Addresses" {
        /// Listen address for Redis clients. A non-loopback address requires a client password and
        /// a cluster secret (or mutual TLS), unless `insecure` is set. `off` serves clients only on
        /// `tls-listen`. Default: 127.0.0.1, port 7000 + id.
        listen: Option<String> = None, "\"127.0.0.1:7001\"";
        /// Replaces the port of `listen`. It has no environment variable, because Kubernetes
        /// defines `KONTIKI_PORT` for a service named `kontiki`.
        port: Option<u16> = None, "6379";
        /// Listen address for Redis clients over TLS. Requires `tls-certificate`. These clients are
        /// given the TLS ports of other nodes. Default: disabled.
        tls_listen: Option<String> = None, "\"127.0.0.1:7401\"";
        /// The cluster port: a second listen address for Redis clients, which the slot map
        /// advertises instead of `listen`. Its connections are treated as cluster clients
        /// ([details](../guide/redis.md#standalone-or-cluster)). Opened only if
        /// `redis-mode` is `auto` and `redirect` is not `always`. `off` disables it. Default: the
        /// port of `listen` + 160, or any free port if that is taken; `off` for a store that was
        /// created before cluster version 7.
        listen_cluster: Option<String> = None, "\"127.0.0.1:7161\"";
        /// The cluster port for clients of `tls-listen`. Default: as for `listen-cluster`, but from
        /// the port of `tls-listen`.
        tls_listen_cluster: Option<String> = None, "\"127.0.0.1:7461\"";
        /// Listen address of a dedicated [Sentinel](../guide/redis.md#sentinel) port, without TLS
        /// and without a password. Most clients do not need it, since the Redis ports answer
        /// `SENTINEL` too. Default: disabled.
        listen_sentinel: Option<String> = None, "\"127.0.0.1:26379\"";
        /// Listen address for peers and native clients. Default: the port of `listen` + 100, or of
        /// `tls-listen` + 100 if `listen` is off.
        listen_grpc: Option<String> = None, "\"127.0.0.1:7101\"";
        /// Listen address for metrics, health checks and the console. Default: the port of
        /// `listen` + 200, or of `tls-listen` + 200 if `listen` is off.
        listen_http: Option<String> = None, "\"127.0.0.1:7201\"";
        /// Host name that peers and clients use to reach this node, if it differs from the host of
        /// `listen`. With `0.0.0.0`, a member of a cluster requires it, and a single node defaults
        /// to an address of its host. If a container's ports are remapped, append the external port
        /// of `listen`, as in `"node1.example.org:17001"`. The other ports are assumed to keep
        /// their offsets from it.
        advertise: Option<String> = None, "\"node1.example.org\"";
        /// Overrides `advertise` for peers and native clients.
        advertise_grpc: Option<String> = None, "\"node1.example.org:17101\"";
        /// Overrides `advertise` for metrics and health checks.
        advertise_http: Option<String> = None, "\"node1.example.org:17201\"";
    }
    "Cluster" {
        /// Number of nodes, with ids from 1. Enables [automatic
        /// membership](../operate/scale.md#automatic-membership): with the same settings
        /// everywhere, an empty node bootstraps, joins or replaces its lost disk by itself. Needs
        /// `peer-template`, or a `peer` for each node.
        cluster_size: Option<u64> = None, "3";
        /// With `cluster-size`: the gRPC address of each node. `{id}` stands for its id, and
        /// `{ordinal}` for its id minus one. Also provides the default of `advertise`.
        peer_template: Option<String> = None, "\"node{id}.example.org:7101\"";
        /// Ids and gRPC addresses of other nodes. With `bootstrap` or `cluster-size`, these are the
        /// initial members. Otherwise they are hints for finding the nodes.
        peer: Vec<Peer> = Vec::new(), "[\"2=10.0.0.2:7101\", \"3=10.0.0.3:7101\"]";
        /// Bootstrap a new cluster with the nodes in `peer`. Has no effect once the data directory
        /// belongs to a cluster, or with `join`.
        bootstrap: bool = false, "true";
        /// The number of data groups to shard the slots over. With `"auto"`, it
        /// [follows the number of nodes](../operate/scale.md#automatic-sharding), once all nodes have
        /// that value. A number applies only to a new cluster, and must be the same on all initial
        /// members. With 1, the store is unsharded. SIGHUP reloads the setting.
        groups: Groups = Groups::Fixed(1), "\"auto\"";
        /// Time without progress after which a node's replicas are
        /// [rebuilt](../operate/scale.md#repair) on other nodes. `0s` disables that. A value takes effect once all nodes have it, and SIGHUP reloads
        /// it. Default: 10 minutes with `groups = "auto"`, and otherwise disabled.
        replace_after: Option<OrZero<Duration>> = None, "\"10m\"";
        /// [Replicas per group](../operate/scale.md#replication-factor), at most one per node. The
        /// setting is [cluster-wide](../operate/deploy.md#cluster-wide-settings), and SIGHUP reloads it.
        /// Default: a new store gets 3 unless `groups` is 1, and otherwise one on
        /// each node.
        replicas: Option<usize> = None, "5";
        /// Join an existing cluster through the node at this gRPC address. Has no effect once the
        /// node has joined.
        join: Option<String> = None, "\"10.0.0.2:7101\"";
        /// Highest cluster version that the cluster may upgrade to once all nodes support
        /// it. Keep it at the current version to allow a downgrade to the older release
        /// ([upgrades](../operate/upgrade.md)).
        cluster_version_max: ClusterVersion = ClusterVersion::NEWEST, "6";
    }
    "Security" {
        /// Password for Redis clients (AUTH, HELLO) and native clients, and for nodes without a
        /// cluster secret or mutual TLS. A flag is briefly visible in the process list, so
        /// prefer a file or the environment.
        requirepass: Option<String> = None, "\"swordfish\"";
        /// File whose first line is the password.
        requirepass_file: Option<PathBuf> = None, "\"/etc/kontiki/password\"";
        /// File whose first line is the previous password, which is also accepted during a
        /// rotation. The file need not exist.
        requirepass_old_file: Option<PathBuf> = None, "\"/etc/kontiki/password.old\"";
        /// Shared secret that authenticates the nodes to each other. A flag is briefly visible in
        /// the process list, so prefer a file or the environment.
        cluster_secret: Option<String> = None, "\"a long random text\"";
        /// File whose first line is the cluster secret.
        cluster_secret_file: Option<PathBuf> = None, "\"/etc/kontiki/secret\"";
        /// File whose first line is the previous cluster secret, which is also accepted during a
        /// rolling rotation. The file need not exist.
        cluster_secret_old_file: Option<PathBuf> = None, "\"/etc/kontiki/secret.old\"";
        /// This node's certificate chain (PEM). Enables TLS on the gRPC port, and is also used by
        /// `tls-listen`. The node reloads this file, the key and the CA when they change.
        tls_certificate: Option<PathBuf> = None, "\"/etc/kontiki/node.pem\"";
        /// Private key for `tls-certificate` (PEM).
        tls_key: Option<PathBuf> = None, "\"/etc/kontiki/node.key\"";
        /// Certificate of the CA that signs the nodes' certificates (PEM).
        tls_authority: Option<PathBuf> = None, "\"/etc/kontiki/authority.pem\"";
        /// Name to verify in other nodes' certificates. Default: the host of their address.
        tls_server_name: Option<String> = None, "\"kontiki.example.org\"";
        /// Require other nodes to present a certificate when they connect (mutual TLS).
        tls_peer_certificates: bool = false, "true";
        /// Use of TLS on the gRPC port, for [enabling it node by
        /// node](../operate/security.md#enabling-tls-in-a-running-cluster). `allow` and `prefer`
        /// also accept plaintext, so that port demands no certificates. With `allow`, the node
        /// connects in plaintext.
        tls_mode: TlsMode = TlsMode::Require, "\"require\"";
        /// Client certificate policy on `tls-listen`. `off` requests none, `optional` verifies a
        /// certificate against the CA if one is presented, and `required` demands one, also on
        /// the gRPC port and for the console. A certificate does not replace the password.
        tls_client_certificates: ClientCertificates = ClientCertificates::Off, "\"off\"";
        /// Allow non-loopback listen addresses without a password and a cluster secret.
        insecure: bool = false, "true";
        /// File of the [audit log](../operate/security.md#audit-log), or `off`. Default:
        /// `audit.log` in the data directory.
        audit_log: Option<PathBuf> = None, "\"/var/log/kontiki/audit.log\"";
    }
    "Clients" {
        /// Maximum number of Redis client connections. If the open file limit (`ulimit -Hn`) is too
        /// low, the node reduces this number and logs it.
        maxclients: usize = 10_000, "10000";
        /// Disconnect a client after this many idle seconds, unless it is blocked, subscribed or a
        /// monitor. `0` disables the timeout. `CONFIG SET timeout` changes it on one node, until
        /// that node restarts.
        timeout: Seconds = Seconds(0), "300";
        /// Keyspace notifications to publish, as Redis event flags. The setting is
        /// [cluster-wide](../operate/deploy.md#cluster-wide-settings). Default: none.
        notify_keyspace_events: Option<EventFlags> = None, "\"Ex\"";
        /// Maximum size of one reply, and of a connection's unread replies
        /// ([details](../reference/limits.md#clients-that-write-first)). The default `memory`
        /// lowers it to 44 MiB.
        output_bytes_max: Size = mib(128), "\"128MiB\"";
        /// Maximum number of pending commands per connection, besides one batch in flight. At the
        /// limit, the node stops reading from the connection.
        pipeline_max: usize = 1024, "1024";
        /// How the node presents itself to clients. `standalone` is a single Redis server, and
        /// rejects `CLUSTER`. `cluster` is a Redis Cluster node. `auto` is standalone for plain
        /// clients, and a cluster node for cluster clients.
        redis_mode: RedisMode = RedisMode::Auto, "\"auto\"";
        /// Name by which [Sentinel clients](../guide/redis.md#sentinel) ask for the master.
        sentinel_name: String = "mymaster".to_owned(), "\"mymaster\"";
        /// Which clients get `MOVED` when another node leads a slot. `auto` redirects connections
        /// that have fetched the slot map, or all connections if `redis-mode` is `cluster`.
        /// `always` redirects every client, like Redis Cluster. `never` makes the node forward
        /// commands instead.
        redirect: Redirect = Redirect::Auto, "\"auto\"";
        /// Policy for commands, transactions and scripts that span slots in a sharded store.
        /// `allow` executes them atomically. `refuse` rejects them with `CROSSSLOT`, like Redis
        /// Cluster.
        cross_slot: CrossSlot = CrossSlot::Allow, "\"allow\"";
        /// Order in which a plain connection's pipelined commands take effect. `connection` is the
        /// order sent, like one Redis. `slot` keeps it only within each slot, like Redis Cluster,
        /// so that the groups of a sharded store take a bulk load independently.
        pipeline_order: PipelineOrder = PipelineOrder::Connection, "\"connection\"";
        /// Maximum size of one write before cluster version 6. From then on, a write may be as large
        /// as this or as a reply ([details](../reference/limits.md#longer-strings)).
        entry_bytes_max: Size = mib(8), "\"8MiB\"";
        /// Maximum time that a command waits for a quorum.
        request_timeout: Duration = Duration::from_secs(5), "\"5s\"";
        /// Maximum number of pending requests on the node. Further requests are rejected.
        waiting_max: usize = 65_536, "65536";
        /// Time to wait for a leader's response before resending a write.
        retry_after: Duration = Duration::from_millis(400), "\"400ms\"";
        /// Interval between replica consistency checks. Each check compares part of the state of
        /// one group that this node leads, in rotation, and skips data without new writes. `0s`
        /// disables the checks.
        check_interval: OrZero<Duration> = OrZero(Duration::from_secs(1)), "\"1s\"";
        /// Maximum number of gRPC connections, including those from other nodes.
        grpc_connections_max: usize = 4096, "4096";
        /// Maximum number of concurrent gRPC calls per connection.
        grpc_calls_max: u32 = 256, "256";
        /// Interval between keepalive pings on an idle gRPC connection. The connection is closed if
        /// a ping is not answered within the same time.
        grpc_keepalive: Duration = Duration::from_secs(10), "\"10s\"";
    }
    "Consensus" {
        /// A follower starts an election after a random time between this value and twice this
        /// value without contact from a leader.
        election_timeout: Duration = Duration::from_millis(150), "\"150ms\"";
        /// Interval between a leader's heartbeats. Must be at most a third of `election-timeout`.
        heartbeat: Duration = Duration::from_millis(30), "\"30ms\"";
        /// A leader steps down if a disk write takes longer than this, and the other voters are much faster.
        write_deadline: Duration = Duration::from_secs(1), "\"1s\"";
        /// Enable lease reads, assuming that clocks drift by less than this many parts per million.
        /// Default: off, so a quorum confirms every read. Never set it in a virtual machine that
        /// can be paused or migrated: its clock stops, which causes stale reads.
        lease_drift_ppm: Option<u32> = None, "1000";
        /// Maximum total size of the entries in one append message.
        append_bytes_max: Size = mib(1), "\"1MiB\"";
        /// Maximum unacknowledged bytes in flight to one follower.
        inflight_bytes_max: Size = mib(16), "\"16MiB\"";
        /// Maximum number of unacknowledged append messages in flight to one follower.
        inflight_appends_max: usize = 256, "256";
        /// Maximum size of the entries that are appended but not committed. Further writes wait,
        /// and fail with `TRYAGAIN` after `request-timeout`. The default `memory` lowers it to
        /// 29 MiB.
        uncommitted_bytes_max: Size = mib(64), "\"64MiB\"";
        /// Maximum size of the entries that are committed but not applied. Further writes wait,
        /// and fail with `TRYAGAIN` after `request-timeout`. The default `memory` lowers it to
        /// 59 MiB.
        unapplied_bytes_max: Size = mib(128), "\"128MiB\"";
        /// Chunk size for sending a snapshot to a follower.
        snapshot_chunk_bytes: Size = mib(1), "\"1MiB\"";
        /// Rate limit for sending snapshots, in bytes per second across all followers. `0` means
        /// unlimited.
        snapshot_rate: OrZero<Size> = OrZero(mib(256)), "\"256MiB\"";
        /// Maximum number of frames in the send queue for one peer. Further frames are dropped, and
        /// retransmitted later.
        peer_queue_frames_max: usize = 16_384, "16384";
        /// Maximum size of the send queue for one peer.
        peer_queue_bytes_max: Size = mib(32), "\"32MiB\"";
    }
    "Storage" {
        /// Memory budget of the node's process, from which the limits for caches, queues and
        /// connections are derived. The default is capped at half of the machine's memory or of the
        /// container's limit.
        memory: Size = mib(512), "\"512MiB\"";
        /// Limit on the total size of all keys in the store, across all groups. The setting is
        /// [cluster-wide](../operate/deploy.md#cluster-wide-settings). Default: `0`, which means unlimited.
        maxmemory: Option<OrZero<Size>> = None, "\"4GiB\"";
        /// Eviction policy once `maxmemory` is reached. With `noeviction`, commands that need
        /// memory fail with `OOM`. `allkeys-lru`, `volatile-ttl` and the other Redis policies evict
        /// keys. The setting is cluster-wide. Default: `noeviction`.
        maxmemory_policy: Option<Policy> = None, "\"allkeys-lru\"";
        /// Amount of log retained for lagging followers. A follower further behind gets a snapshot.
        log_keep: Size = mib(256), "\"256MiB\"";
        /// Amount of log cached in memory. Older entries are read from disk when a follower needs
        /// them.
        log_cache: Size = mib(4), "\"4MiB\"";
        /// Size to which log segment files grow. They start at a sixteenth of it. It must be at
        /// least `entry-bytes-max`.
        segment_bytes: Size = mib(64), "\"64MiB\"";
        /// Pause between scrubs, which read all data on disk to detect corruption. `0s` disables
        /// scrubbing.
        scrub_interval: OrZero<Duration> = OrZero(Duration::from_secs(6 * 3600)), "\"6h\"";
    }
    "Backups" {
        /// Directory or `s3://BUCKET/PREFIX` for [scheduled
        /// backups](../operate/backup-and-recovery.md#scheduled-backups). One of the nodes with
        /// this setting takes each backup. Default: no scheduled backups.
        backup_to: Option<PathBuf> = None, "\"s3://my-bucket/kontiki\"";
        /// Time between the starts of two scheduled backups.
        backup_interval: Duration = Duration::from_secs(24 * 3600), "\"24h\"";
        /// Number of scheduled backups to keep. Older ones are deleted after each successful backup.
        backup_keep: usize = 7, "7";
        /// Backup that a new cluster [restores at
        /// bootstrap](../operate/backup-and-recovery.md#restoring-at-bootstrap): a file or S3
        /// object, or a directory or S3 prefix for its newest backup. One initial member with the
        /// setting is enough. It has no effect on an existing cluster.
        restore_from: Option<PathBuf> = None, "\"s3://my-bucket/kontiki\"";
        /// Serve clients after `restore-from` even if the store has evicted keys, because the backup
        /// exceeds `maxmemory`.
        restore_allow_partial: bool = false, "true";
    }
    "Console" {
        /// Serve the [web console](../operate/console.md) and `/api` on `listen-http`.
        console: bool = true, "false";
        /// Comma-separated host names under which the console may be opened. IP addresses,
        /// `localhost` and the advertised host always work.
        console_hosts: Option<String> = None, "\"kontiki.example.org\"";
        /// Listen address for the console over TLS, with `tls-certificate` and
        /// `tls-client-certificates`. `listen-http` then serves only metrics and health checks.
        /// Default: disabled.
        tls_listen_console: Option<String> = None, "\"127.0.0.1:7601\"";
    }
    "Process" {
        /// Number of network I/O threads.
        io_threads: usize = 1, "1";
        /// Log level for stderr: error, warn, info, debug, trace, or a filter such as
        /// `kontiki_node=debug`. `warn` includes elections and everything that needs an operator's
        /// attention.
        log_level: String = "warn".to_owned(), "\"info\"";
        /// Log format: "text" or "json".
        log_format: LogFormat = LogFormat::Text, "\"json\"";
    }
}
