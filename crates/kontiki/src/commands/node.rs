//! `kontiki node`: runs one node in the foreground.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use kontiki_bulk::backup::{Archive, BootstrapSource};
use kontiki_net::TlsMode;
use kontiki_net::{Limits, LiveSecurity, PeerConfig};
use kontiki_node::{
    Addresses, BackupSchedule, ClusterPort, DiskState, GroupConfig, Management, Membership,
    RaftLimits, Settings, StartError,
};
use kontiki_terminal::progress::print_stderr;
use kontiki_types::NodeId;
use tokio::signal::unix::{SignalKind, signal};

use crate::cli::{LogArgs, NodeArgs};
use crate::commands::reload::{Reloader, security};
use crate::config::{Config, Groups, OFF, Size, unknown_variables};
use crate::parent::die_with;

pub(super) const DEBUG_BUILD_NOTICE: &str =
    "this debug build is slow; for measurements and production, build with --release";

pub(crate) fn run(args: NodeArgs, log: &LogArgs) -> Result<()> {
    if let Some(parent) = args.parent {
        die_with(parent)?;
    }
    if std::env::var_os(DiskState::VARIABLE).is_some() {
        std::thread::spawn(|| DiskState::follow(std::io::stdin().lines().map_while(Result::ok)));
    }
    let config = Config::load(args.config.as_deref(), std::env::vars(), &args.settings)?;
    log.start(&config.log_level, config.log_format);
    // `kontiki up` says it once for all its nodes.
    if cfg!(debug_assertions) && args.parent.is_none() {
        tracing::warn!("{DEBUG_BUILD_NOTICE}");
    }
    unknown_variables(std::env::vars()).iter().for_each(|warning| tracing::warn!("{warning}"));
    let mut settings = settings(&config)?;
    let management = management(&config, &settings)?;
    let (dir, is_single_node) = (settings.dir.clone(), management.is_single_node);
    if config.tls_mode != TlsMode::Require {
        tracing::warn!("the gRPC port accepts plaintext until tls-mode is `require`");
    }
    let live = LiveSecurity::new(settings.security.clone()).with_tls_mode(config.tls_mode);
    settings.live = Some(live.clone());
    let reloader = Reloader {
        file: args.config,
        flags: args.settings,
        startup_config: config,
        host: settings.peer_host(),
        security: live,
        replicas: management.replicas.clone(),
        automation: management.automation.clone(),
    };
    kontiki_runtime::release_memory_in_background().context("cannot start a thread")?;
    let mut runtime = match settings.io_threads {
        // Sockets and the event loop share one thread, which avoids cross-thread wake-ups.
        0 | 1 => tokio::runtime::Builder::new_current_thread(),
        _ => tokio::runtime::Builder::new_multi_thread(),
    };
    let runtime = runtime
        .worker_threads(settings.io_threads.max(1))
        .enable_all()
        .build()
        .context("cannot start the I/O threads")?;
    let result = runtime.block_on(async {
        let listen = |kind| signal(kind).map_err(StartError::Listener);
        let mut interrupt = listen(SignalKind::interrupt())?;
        let mut terminate = listen(SignalKind::terminate())?;
        let hangups = listen(SignalKind::hangup())?;
        // The playground of `kontiki up` isolates a node with SIGUSR1, and ends that with SIGUSR2.
        let switches = [(SignalKind::user_defined1(), true), (SignalKind::user_defined2(), false)];
        for (kind, is_isolated) in switches.into_iter().filter(|_| args.parent.is_some()) {
            let (mut signals, isolation) = (listen(kind)?, Arc::clone(&management.isolation));
            tokio::spawn(async move {
                while signals.recv().await.is_some() {
                    isolation.store(is_isolated, Ordering::Relaxed);
                }
            });
        }
        let stop = async move {
            tokio::select! {
                _ = interrupt.recv() => {}
                _ = terminate.recv() => {}
                () = reloader.run(hangups) => {}
            }
        };
        let listening = |addresses: &Addresses| {
            let Addresses { resp, resp_tls, grpc, http } = addresses;
            let resp = if resp.port() == 0 { "off".to_owned() } else { resp.to_string() };
            let tls = resp_tls.map(|tls| format!("  resp-tls {tls}")).unwrap_or_default();
            println!("listening  resp {resp}  grpc {grpc}  http {http}{tls}");
            if is_single_node {
                introduce_single_node(&dir, addresses);
            }
        };
        kontiki_runtime::run_node(settings, management, &listening, Box::pin(stop)).await
    });
    match result {
        Err(error @ (StartError::Damaged { .. } | StartError::Differs { .. })) => {
            restart_process(error)
        }
        Err(error @ StartError::Refused(_)) if kontiki_node::is_stale(&dir) => {
            restart_process(error)
        }
        result => Ok(result?),
    }
}

/// Maximum number of consecutive self-restarts.
const RESTARTS_MAX: u32 = 3;
/// Environment variable that passes the restart count to the next process.
const RESTARTS_VARIABLE: &str = "_KONTIKI_STARTED_AGAIN";

/// Re-executes the process, unless it has already restarted too often. Returns only on error.
///
/// Startup discards and rebuilds a corrupt state, does not open a diverged one, and replaces a stale
/// directory, so a restart recovers from all three.
fn restart_process(error: StartError) -> Result<()> {
    let restarts = std::env::var(RESTARTS_VARIABLE)
        .ok()
        .and_then(|restarts| restarts.parse().ok())
        .unwrap_or(0);
    if restarts >= RESTARTS_MAX {
        return Err(error.into());
    }
    print_stderr(format_args!("error: {error}\nthe node is restarting itself"));
    let program = std::env::current_exe().context("cannot locate the kontiki executable")?;
    let exec_error = std::process::Command::new(program)
        .args(crate::secrets::ARGUMENTS.iter().skip(1))
        .env(RESTARTS_VARIABLE, (restarts + 1).to_string())
        .exec();
    bail!("{error}\nand the automatic restart failed: {exec_error}")
}

fn node_id(config: &Config) -> Result<u64> {
    match (config.id, config.membership_setting()) {
        (Some(id), _) => Ok(id),
        (None, None) => Ok(1),
        (None, _) if config.cluster_size.is_some() => bail!(
            "cannot derive the node id from the host name '{}'\nhint: it must end in the node's \
             number, or be a host in `peer`; otherwise set `id` or `hostname`",
            config.host_name()
        ),
        (None, Some(setting)) => bail!(
            "the node id is not set\nhint: `{setting}` is for members of a cluster, so pass --id N, \
             the node's number there. For a single node, omit it, or pass --id 1 --bootstrap"
        ),
    }
}

fn default_dir(id: u64) -> PathBuf {
    PathBuf::from(format!("./kontiki-data/node-{id}"))
}

/// Prints where a single node keeps its data, and how to reach it.
fn introduce_single_node(dir: &Path, Addresses { resp, grpc, .. }: &Addresses) {
    let dir = dir.display();
    print_stderr(format_args!(
        "single node with its data in {dir}; other commands take --addr {grpc}"
    ));
    if resp.ip().is_loopback() && resp.port() != 0 {
        print_stderr(format_args!(
            "to serve other hosts, or from a container, set KONTIKI_LISTEN=0.0.0.0:{} and \
             KONTIKI_REQUIREPASS",
            resp.port()
        ));
    }
}

/// Resolves the addresses and reads the credentials.
pub(super) fn settings(config: &Config) -> Result<Settings> {
    let members = config.members()?;
    let id = node_id(config)?;
    let dir = config.dir.clone().unwrap_or_else(|| default_dir(id));
    if config.is_single_node() && config.dir.is_none() && (2..=9).any(|id| default_dir(id).exists())
    {
        bail!(
            "./kontiki-data has the directories of several nodes\nhint: restart them as before, with \
             `kontiki up` or each with its --id; for a new single node, pass another --dir"
        );
    }
    let is_formatted = |dir: &Path| kontiki_node::is_formatted(dir).unwrap_or(false);
    if config.is_single_node()
        && !is_formatted(&dir)
        && let Some(inner) =
            (1..=9).map(|id| dir.join(format!("node-{id}"))).find(|inner| is_formatted(inner))
    {
        let (dir, inner) = (dir.display(), inner.display());
        bail!(
            "{dir} is not a node's directory, but {inner} is\nhint: for a single node, pass --dir \
             {inner}; for a local cluster, run `kontiki up --dir {dir}`"
        );
    }
    let mut settings = Settings::new(NodeId(id), dir, 7000);
    settings.allocator = Some("mimalloc");
    apply_addresses(config, &mut settings)?;
    if config.is_single_node() {
        super::host_address::advertise_instead_of_wildcard(&mut settings);
    }
    settings.peers = members.into_iter().map(|peer| (NodeId(peer.id), peer.address)).collect();
    settings.membership = match &config.join {
        Some(address) => Membership::Join(address.clone()),
        None if config.bootstrap || config.is_single_node() => Membership::Found,
        None => Membership::Formatted,
    };
    if let Groups::Fixed(count) = config.groups {
        settings.groups = count;
    }
    settings.version_max = config.cluster_version_max;
    settings.security = security(config)?;
    if config.tls_mode != TlsMode::Require
        && config.tls_peer_certificates
        && settings.security.secret.is_none()
    {
        bail!("this tls-mode suspends tls-peer-certificates, so it needs a cluster secret");
    }
    settings.client_certificates = config.tls_client_certificates;
    settings.insecure = config.insecure;
    settings.maxclients = config.maxclients;
    settings.idle_timeout = Duration::from_secs(config.timeout.0.into());
    settings.notify_keyspace_events = config.notify_keyspace_events;
    settings.output_bytes_max = bytes(config.output_bytes_max);
    settings.entry_bytes_max = bytes(config.entry_bytes_max);
    settings.pipeline_max = config.pipeline_max;
    settings.redis_mode = config.redis_mode;
    settings.redirect = config.redirect;
    settings.cross_slot = config.cross_slot;
    settings.maxmemory = config.maxmemory.map(|size| size.0.0);
    settings.maxmemory_policy = config.maxmemory_policy;
    settings.group = GroupConfig {
        request_timeout: config.request_timeout,
        retry_after: config.retry_after,
        waiting_max: config.waiting_max,
        log_keep_bytes: config.log_keep.0,
        check_interval: config.check_interval.0,
        ..GroupConfig::default()
    };
    settings.raft = RaftLimits {
        election_timeout: config.election_timeout,
        heartbeat: config.heartbeat,
        write_deadline: config.write_deadline,
        lease_drift_ppm: config.lease_drift_ppm,
        append_bytes_max: bytes(config.append_bytes_max),
        inflight_bytes_max: bytes(config.inflight_bytes_max),
        inflight_appends_max: config.inflight_appends_max,
        uncommitted_bytes_max: bytes(config.uncommitted_bytes_max),
        unapplied_bytes_max: bytes(config.unapplied_bytes_max),
        snapshot_chunk_bytes: bytes(config.snapshot_chunk_bytes),
        log_cache_bytes: config.log_cache.0,
        ..RaftLimits::default()
    };
    // A call must fit one maximum-size entry plus its envelope.
    let message_bytes_max = bytes(config.entry_bytes_max).saturating_add(1 << 20).max(9 << 20);
    settings.grpc_limits = Limits {
        message_bytes_max,
        connections_max: config.grpc_connections_max,
        calls_per_connection_max: config.grpc_calls_max,
        keepalive_interval: config.grpc_keepalive,
        keepalive_timeout: config.grpc_keepalive,
        ..Limits::default()
    };
    settings.peer_transport = PeerConfig {
        // The log and the state may hold strings from before `entry-bytes-max` was lowered, or from
        // a node with a higher one. Redis' longest string has 512 MiB.
        frame_bytes_max: message_bytes_max.max(520 << 20),
        queue_frames_max: config.peer_queue_frames_max,
        queue_bytes_max: bytes(config.peer_queue_bytes_max),
        ..PeerConfig::default()
    };
    settings.memory_bytes = config.memory.0;
    settings.segment_bytes = config.segment_bytes.0;
    settings.scrub_interval = config.scrub_interval.0;
    settings.snapshot_rate = config.snapshot_rate.0.0;
    settings.io_threads = config.io_threads;
    // Migration failpoints for tests, deliberately not a setting. See docs/internals/sharding.md.
    settings.move_stops = std::env::var_os("KONTIKI_MOVE_STOPS").map(PathBuf::from);
    Ok(settings)
}

/// Resolves the Sentinel port, the audit log, the console and the destination of backups.
pub(super) fn management(config: &Config, settings: &Settings) -> Result<Management> {
    let mut management = Management::default();
    management.cluster_size = config.cluster_size;
    management.is_single_node = config.is_single_node();
    management.replicas.send_replace(config.replicas);
    management.automation.send_replace(config.automation());
    management.zone = config.zone.clone().map(|zone| zone.0).unwrap_or_default();
    management.sentinel_name.clone_from(&config.sentinel_name);
    management.sentinel_listen = config.listen_sentinel.as_deref().map(resolve).transpose()?;
    let audit_log = config.audit_log.clone().unwrap_or_else(|| settings.dir.join("audit.log"));
    management.audit_log = Some(audit_log).filter(|path| path.as_os_str() != OFF);
    management.pipeline_order = config.pipeline_order;
    management.console = config.console;
    let hosts = config.console_hosts.iter().flat_map(|hosts| hosts.split(','));
    management.console_hosts = hosts.map(|host| host.trim().to_owned()).collect();
    management.console_tls_listen =
        config.tls_listen_console.as_deref().map(resolve).transpose()?;
    if let Some(location) = &config.backup_to {
        let archive = Archive::open(location, config.backup_keep, config.backup_interval)
            .context("backup-to")?;
        let (interval, destination) = (config.backup_interval, Arc::new(archive));
        management.backups = Some(BackupSchedule { interval, destination });
    }
    if let Some(name) = &config.restore_from {
        let source = BootstrapSource::new(name.clone(), config.restore_allow_partial);
        management.restore = Some(Arc::new(source));
    }
    Ok(management)
}

fn apply_addresses(config: &Config, settings: &mut Settings) -> Result<()> {
    settings.resp_tls = config.tls_listen.as_deref().map(resolve).transpose()?;
    settings.resp_cluster = cluster_port(config.listen_cluster.as_deref())?;
    settings.resp_cluster_tls = cluster_port(config.tls_listen_cluster.as_deref())?;
    settings.resp_plain = config.listen.as_deref() != Some(OFF);
    let listen = config.listen.as_deref().filter(|_| settings.resp_plain);
    let first = match listen {
        Some(listen) => {
            settings.resp = resolve(listen)?;
            Some(settings.resp)
        }
        None => settings.resp_tls.filter(|_| !settings.resp_plain),
    };
    // The gRPC and HTTP ports default to fixed offsets from the client port.
    if let Some(first) = first {
        let shifted = |offset: u16| -> Result<SocketAddr> {
            let port = first.port();
            let port = if port == 0 {
                0
            } else {
                port.checked_add(offset)
                    .context("port too large\nhint: gRPC and HTTP use the port + 100 and + 200")?
            };
            Ok(SocketAddr::new(first.ip(), port))
        };
        (settings.grpc, settings.http) = (shifted(100)?, shifted(200)?);
    }
    // Without peers, a password should suffice to serve clients. An exposed gRPC port needs more.
    if config.is_single_node() && !config.insecure && !settings.grpc.ip().is_loopback() {
        settings.grpc.set_ip(match settings.grpc {
            SocketAddr::V4(_) => Ipv4Addr::LOCALHOST.into(),
            SocketAddr::V6(_) => Ipv6Addr::LOCALHOST.into(),
        });
        settings.advertise_grpc =
            config.listen_grpc.is_none().then(|| settings.grpc.ip().to_string());
    }
    if let Some(listen) = &config.listen_grpc {
        settings.grpc = resolve(listen)?;
    }
    if let Some(listen) = &config.listen_http {
        settings.http = resolve(listen)?;
    }
    settings.advertise.clone_from(&config.advertise);
    settings.advertise_grpc = config.advertise_grpc.clone().or(settings.advertise_grpc.take());
    settings.advertise_http.clone_from(&config.advertise_http);
    Ok(())
}

fn cluster_port(setting: Option<&str>) -> Result<ClusterPort> {
    Ok(match setting {
        None => ClusterPort::Default,
        Some(OFF) => ClusterPort::Off,
        Some(address) => ClusterPort::At(resolve(address)?),
    })
}

fn bytes(size: Size) -> usize {
    usize::try_from(size.0).unwrap_or(usize::MAX)
}

fn resolve(address: &str) -> Result<SocketAddr> {
    let mut addresses = address.to_socket_addrs().with_context(|| {
        format!("invalid listen address '{address}'\nhint: use HOST:PORT, such as 127.0.0.1:7001")
    })?;
    addresses.next().with_context(|| format!("'{address}' does not resolve to an address"))
}

#[cfg(test)]
mod tests {
    use crate::cli::Command;
    use crate::examples::examples;

    use super::*;

    #[test]
    fn single_node_needs_only_a_password_to_serve_other_hosts() {
        let mut config = Config { listen: Some("0.0.0.0:6379".into()), ..Config::default() };
        assert!(settings(&config).expect("settings").refusal().is_some());
        config.requirepass = Some("swordfish".into());
        let settings = settings(&config).expect("settings");
        assert_eq!((settings.refusal(), &*settings.grpc.to_string()), (None, "127.0.0.1:6479"));
    }

    #[test]
    fn help_examples_are_accepted() {
        let dir = tempfile::tempdir().expect("create temp dir");
        let mut checked = 0;
        for (line, cli) in examples(dir.path()) {
            let Command::Node(args) = cli.command else { continue };
            let config = Config::load(args.config.as_deref(), [], &args.settings);
            let refusal = settings(&config.expect("settings")).expect("settings").refusal();
            assert_eq!(refusal, None, "{line}");
            checked += 1;
        }
        assert!(checked >= 2);
    }
}
