//! Data directory initialization: reopening, bootstrapping a cluster, or joining one.
//!
//! An empty node generates an incarnation, persists it in a file, and polls the other configured
//! nodes until [`Discovery`] decides. Bootstrap requires all initial members. The initial
//! configuration lists their incarnations, so no other directory can claim it
//! (rule "who may vote"). A member that has finished returns that configuration to the others,
//! which adopt it if it contains their own incarnation.

mod outdated;
mod plan;
mod poll;
mod service;
mod stale;

use std::path::Path;
use std::time::{Duration, Instant};

use kontiki_apply::{membership, notes};
use kontiki_net::{
    ClusterId, Limits, Local, NodeServices, PeerConfig, PeerTransport, proto, serve_node,
};
use kontiki_replica::discovery::{Discovery, DiscoveryStep, InitialLayout};
use kontiki_replica::membership::{SHARDED_REPLICAS, auto_group_count};
use kontiki_routing::{NodeInfo, Readiness};
use kontiki_types::{ClusterVersion, CollectBTree, Incarnation, NodeId};
use kontiki_wal::directory::{Directory, DirectoryError, Expected, Format};
use kontiki_wal::disk::{RealDisk, replace_file};
use tokio::sync::oneshot;
use tonic::Code;
use tracing::{info, warn};

use crate::cluster::handshake::{from_proto, hello, to_proto};
use crate::cluster::{peers_file, restorer_note};
use crate::config::advertise::Advertised;
use crate::config::listeners::Addresses;
use crate::config::management::Management;
use crate::config::settings::{Membership, Settings};
use crate::error::StartError;
use crate::runtime::backoff::retry_while_in_use;
use plan::FormatPlan;
use poll::{Hints, Poller};
use service::BootstrapService;
pub use stale::is_stale;

/// The interval between rounds of polls.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The time for which `--join` waits for a node that was started at the same moment.
const JOIN_TIMEOUT: Duration = Duration::from_secs(5);

/// The time until a waiting node first logs the reason, and the interval after that.
const FIRST_WARNING_DELAY: Duration = Duration::from_secs(3);
const WARNING_INTERVAL: Duration = Duration::from_secs(30);

/// The file that holds the incarnation until the directory is formatted.
const BOOTSTRAP_FILE: &str = "founding";

/// Opens the data directory. An unformatted directory is first bootstrapped or joined, if the
/// settings allow it. `on_wait` receives the reason whenever that has to wait.
pub(crate) async fn open_directory(
    settings: &Settings,
    management: &Management,
    listener: &std::net::TcpListener,
    addresses: &Addresses,
    on_wait: impl Fn(String),
) -> Result<Directory<RealDisk>, StartError> {
    let dir = &settings.dir;
    let discover = |former| discover(settings, management, listener, addresses, former, &on_wait);
    if management.is_single_node && !peers_file::read(dir)?.is_empty() {
        return Err(StartError::Refused(format!(
            "the directory {} belongs to a cluster of several nodes\nhint: start the node with its \
             --id and the cluster's settings; for a new single node, pass another --dir",
            dir.display()
        )));
    }
    if !Directory::is_formatted(&RealDisk, dir)? {
        // The node may have crashed just after setting its directory aside.
        let former = stale::was_set_aside(dir).then(|| peers_file::read(dir)).transpose()?;
        let plan = match (&settings.membership, management.cluster_size) {
            _ if former.as_ref().is_some_and(|peers| !peers.is_empty()) => discover(former).await?,
            (Membership::Formatted, None) => return Err(StartError::NotFormatted(dir.clone())),
            (Membership::Join(address), None) => join(settings, address, addresses).await?,
            _ => discover(None).await?,
        };
        format(settings, plan)?;
    }
    outdated::check_stored_peers(settings, addresses).await?;
    let mut directory = open(settings).await?;
    directory.raise_cluster_version(ClusterVersion::OLDEST_SERVED)?;
    if let Some(proof) = membership::staleness(&directory).map(str::to_owned) {
        let plan = discover(Some(peers_file::read(dir)?)).await?;
        let moved = stale::set_aside(dir).map_err(unwritable(dir))?;
        warn!(proof, path = %moved.display(), "stale data directory set aside");
        drop(directory);
        format(settings, plan)?;
        directory = open(settings).await?;
    }
    // If the file outlived the rest of the directory, an incarnation that has voted would return.
    if dir.join(BOOTSTRAP_FILE).exists() {
        std::fs::remove_file(dir.join(BOOTSTRAP_FILE)).map_err(unwritable(dir))?;
    }
    if directory.initials().next().is_none() && !notes::has_created_log(&directory) {
        // The node has just joined, so the directory holds nothing that an older release would need
        // to read.
        directory.raise_cluster_version(settings.version_max)?;
    }
    Ok(directory)
}

async fn open(Settings { dir, id, .. }: &Settings) -> Result<Directory<RealDisk>, DirectoryError> {
    let expected = Expected { node: Some(*id), cluster: None };
    let resource = format!("the directory {}", dir.display());
    let is_locked = |error: &DirectoryError| matches!(error, DirectoryError::Locked(_));
    retry_while_in_use(&resource, is_locked, || Directory::open(RealDisk, dir, expected)).await
}

fn local_node_info(
    settings: &Settings,
    addresses: &Addresses,
    incarnation: Incarnation,
    version: ClusterVersion,
) -> NodeInfo {
    let Advertised { resp, resp_tls, grpc, http } = Advertised::new(settings, addresses);
    NodeInfo {
        id: settings.id,
        incarnation,
        boot: 0,
        pid: std::process::id(),
        resp,
        resp_tls,
        grpc,
        http,
        readiness: Readiness::Ready,
        cluster_version: version,
        version_max: version,
        ..NodeInfo::default()
    }
}

/// Introduces the node to the cluster at `address`, which an operator has named.
async fn join(
    settings: &Settings,
    address: &str,
    addresses: &Addresses,
) -> Result<FormatPlan, StartError> {
    let me = local_node_info(settings, addresses, Incarnation(random()?), settings.version_max);
    let deadline = Instant::now() + JOIN_TIMEOUT;
    let response = loop {
        let response = hello(settings, address, &me, 0).await;
        let is_starting = match &response {
            Ok(response) => response.phase() != proto::Phase::Member,
            Err(status) => status.code() == Code::Unavailable,
        };
        if !is_starting || Instant::now() >= deadline {
            break response;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    };
    let response = response.map_err(|status| {
        StartError::Refused(format!(
            "cannot join the cluster at {address}: {}\nhint: --join takes the gRPC address of a \
             running node",
            status.message()
        ))
    })?;
    if response.phase() != proto::Phase::Member {
        return Err(StartError::Refused(format!(
            "the node at {address} does not belong to a cluster yet"
        )));
    }
    outdated::check(&response.node)?;
    Ok(FormatPlan::join(me, response.cluster_id, response.members, response.bootstrap_version))
}

/// Polls the configured nodes until the node can bootstrap or join. A temporary server answers
/// their polls meanwhile. `former` has the peers of a stale directory that is to be replaced.
async fn discover(
    settings: &Settings,
    management: &Management,
    listener: &std::net::TcpListener,
    addresses: &Addresses,
    former: Option<Vec<NodeInfo>>,
    on_wait: impl Fn(String),
) -> Result<FormatPlan, StartError> {
    let hints = Hints::default();
    former.iter().flatten().for_each(|peer| hints.add(peer.id, &peer.grpc));
    let (incarnation, version) = load_or_create_incarnation(settings)?;
    let me = local_node_info(settings, addresses, incarnation, version);
    let mut layout = InitialLayout {
        nodes: match management.cluster_size {
            Some(size) => (1..=size).map(NodeId).collect_btree(),
            None => settings.peers.iter().map(|(id, _)| *id).chain([me.id]).collect_btree(),
        },
        groups: settings.groups.max(1),
        replicas: *management.replicas.borrow(),
    };
    if management.automation.borrow().has_auto_groups() {
        layout.groups =
            auto_group_count(layout.nodes.len(), layout.replicas.unwrap_or(SHARDED_REPLICAS));
    }
    let description = proto::DescribeResponse {
        node: Some(to_proto(&me)),
        zone: management.zone.clone(),
        // No empty node may bootstrap a cluster together with a stale one.
        initial_nodes: layout.nodes.iter().map(|id| id.0).filter(|_| former.is_none()).collect(),
        groups: layout.groups as u32,
        replicas: layout.replicas.unwrap_or(0) as u32,
        restorer: if management.restore.is_some() { me.id.0 } else { 0 },
        ..proto::DescribeResponse::default()
    };
    let (done, stop) = oneshot::channel::<()>();
    let server = {
        let local = Local { cluster: ClusterId(0), node: me.id, incarnation: me.incarnation };
        let (runtime, config) = (tokio::runtime::Handle::current(), PeerConfig::default());
        let peers = PeerTransport::new(local, settings.live(), config, runtime, |_, _| {}, |_| {})?;
        let listener = listener.try_clone().map_err(StartError::Listener)?;
        let (security, service) =
            (settings.live(), BootstrapService(description.clone(), hints.clone()));
        let services = NodeServices {
            kv: service.clone(),
            admin: service.clone(),
            monitor: service.clone(),
            metadata: service,
        };
        tokio::spawn(async move {
            let stop = async { drop(stop.await) };
            serve_node(listener, services, &peers, &security, &Limits::default(), stop).await
        })
    };
    let poller = Poller { settings: settings.clone(), me, layout, hints };
    let outcome = decide(&poller, description, management, former.is_some(), on_wait).await;
    let _ = done.send(());
    let _ = server.await;
    outcome
}

async fn decide(
    poller: &Poller,
    description: proto::DescribeResponse,
    management: &Management,
    is_stale: bool,
    on_wait: impl Fn(String),
) -> Result<FormatPlan, StartError> {
    let Poller { me, layout, .. } = poller;
    let mut discovery = Discovery::new(me.id, me.incarnation, layout.clone());
    if is_stale {
        discovery.set_stale();
    }
    let listen_until = Instant::now() + listen_time(management, layout);
    let mut log_at = Instant::now() + FIRST_WARNING_DELAY;
    loop {
        let (round, mut answers) = poller.poll().await?;
        outdated::check(answers.values().filter_map(|answer| answer.node.as_ref()))?;
        let member = answers.iter().find(|(_, answer)| answer.cluster_id != 0).map(|(id, _)| *id);
        let reason = match discovery.step(round) {
            DiscoveryStep::Bootstrap if Instant::now() < listen_until => {
                "waiting to bootstrap: listening for the members of an existing cluster".to_owned()
            }
            DiscoveryStep::Bootstrap => {
                answers.insert(me.id, description);
                return Ok(FormatPlan::bootstrap(
                    me.clone(),
                    answers.into_values().collect(),
                    layout,
                ));
            }
            DiscoveryStep::Adopt(from) => {
                return Ok(FormatPlan::adopt(
                    me.clone(),
                    answers.remove(&from).unwrap_or_default(),
                ));
            }
            // Without automatic membership, only an operator replaces a member.
            _ if member.is_some() && management.cluster_size.is_none() && !is_stale => {
                return Err(StartError::Refused(format!(
                    "the cluster already exists, and node {} is registered with a different data \
                     directory\n\
                     hint: if that directory is lost, start the node with --join and --id {}, and then \
                     run `kontiki cluster readmit --node {}`",
                    me.id, me.id, me.id
                )));
            }
            DiscoveryStep::Join(via) => {
                // The running node introduces itself to all members.
                let answer = answers.remove(&via).unwrap_or_default();
                return Ok(FormatPlan::join(
                    me.clone(),
                    answer.cluster_id,
                    answer.members,
                    answer.bootstrap_version,
                ));
            }
            DiscoveryStep::Wait(reason) => reason,
        };
        if Instant::now() >= log_at {
            warn!("{reason}");
            log_at = Instant::now() + WARNING_INTERVAL;
        }
        on_wait(reason);
        tokio::time::sleep(POLL_INTERVAL).await;
        discovery.set_available(match member {
            Some(member) => poller.is_available(member).await,
            None => false,
        });
    }
}

/// Returns how long to listen before bootstrapping. The cluster may have outgrown this node's
/// settings, and its members then call: at once, or after a connection attempt has timed out.
fn listen_time(management: &Management, layout: &InitialLayout) -> Duration {
    match (management.cluster_size, layout.nodes.len()) {
        (Some(_), _) => Duration::from_millis(1500),
        (None, 1) => Duration::from_millis(400),
        (None, _) => Duration::ZERO,
    }
}

fn format(settings: &Settings, plan: FormatPlan) -> Result<(), StartError> {
    let FormatPlan { me, cluster, nodes, initial_groups, bootstrap_version, restorer } = plan;
    let format = Format { cluster, node: me.id, incarnation: me.incarnation };
    // Save the peers first: a formatted node does not look for them again.
    std::fs::create_dir_all(&settings.dir).map_err(unwritable(&settings.dir))?;
    save_peers(&settings.dir, &nodes, me.id)?;
    Directory::format(&RealDisk, &settings.dir, format)?;
    let mut directory = Directory::open(RealDisk, &settings.dir, Expected::default())?;
    notes::set_bootstrap_version(&mut directory, bootstrap_version)?;
    if initial_groups.is_empty() {
        info!(cluster = format!("{cluster:016x}"), "joined the cluster");
        return Ok(());
    }
    directory.raise_cluster_version(me.cluster_version)?;
    if let Some(restorer) = restorer {
        restorer_note::set_restorer(&mut directory, restorer)?;
    }
    directory.set_initials(initial_groups)?;
    info!(cluster = format!("{cluster:016x}"), "cluster bootstrapped");
    Ok(())
}

/// Returns the incarnation and version of a directory being bootstrapped. They are generated once
/// and persisted, because the other members rely on both. A release that lacks the version cannot
/// parse the file, and generates a new incarnation.
fn load_or_create_incarnation(
    settings: &Settings,
) -> Result<(Incarnation, ClusterVersion), StartError> {
    let dir = &settings.dir;
    let stored = match std::fs::read_to_string(dir.join(BOOTSTRAP_FILE)) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => None,
        // Don't generate a new incarnation: other members may already know the one in the file.
        Err(source) => {
            return Err(StartError::Unreadable { path: dir.join(BOOTSTRAP_FILE), source });
        }
        Ok(stored) => Some(stored),
    };
    if let Some(stored) = stored.and_then(|text| parse_bootstrap_file(text.trim())) {
        return Ok(stored);
    }
    let (number, version) = (random()?, settings.version_max);
    std::fs::create_dir_all(dir).map_err(unwritable(dir))?;
    let text = format!("{number:016x} level {version}\n");
    replace_file(&RealDisk, dir, BOOTSTRAP_FILE, text.as_bytes()).map_err(unwritable(dir))?;
    Ok((Incarnation(number), version))
}

fn parse_bootstrap_file(text: &str) -> Option<(Incarnation, ClusterVersion)> {
    let (number, version) = text.split_once(" level ").unwrap_or((text, "1"));
    let version = ClusterVersion::known(version.parse().ok()?)?.max(ClusterVersion::OLDEST_SERVED);
    Some((Incarnation(u64::from_str_radix(number, 16).ok()?), version))
}

fn unwritable(dir: &Path) -> impl FnOnce(std::io::Error) -> StartError {
    move |source| StartError::Unwritable { dir: dir.to_owned(), source }
}

fn random() -> Result<u64, StartError> {
    kontiki_platform::random_u64().map_err(StartError::Listener)
}

fn save_peers(dir: &Path, nodes: &[proto::NodeInfo], me: NodeId) -> Result<(), StartError> {
    let infos: Vec<_> = nodes.iter().map(from_proto).filter(|info| info.id != me).collect();
    peers_file::write(dir, infos.iter()).map_err(unwritable(dir))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn read_only_directory_error_names_the_path_and_the_remedy() {
        let source = std::io::ErrorKind::ReadOnlyFilesystem.into();
        let error = unwritable(Path::new("/data"))(source).to_string();
        assert!(error.contains("/data") && error.contains("ReadWritePaths="), "{error}");
    }
}
