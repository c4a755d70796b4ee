//! Data directory initialization: reopening, bootstrapping a cluster, or joining one.
//!
//! Bootstrap requires all initial members. Each generates an incarnation, persists it in a file,
//! and polls the others until it knows all of theirs. The initial configuration lists the
//! incarnations, so no other directory can claim it (rule "who may vote").
//!
//! The cluster id is a hash of the incarnations. If a directory is lost during bootstrap and
//! members see different incarnations, they compute different cluster ids and reject each other. A
//! member that has finished returns the list of initial members to the others, which adopt it if it
//! contains their own incarnation.

use std::collections::BTreeMap;
use std::error::Error as _;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use kontiki_apply::notes::{self, INITIAL_REPLICA};
use kontiki_net::proto::admin_server::Admin;
use kontiki_net::proto::kv_server::Kv;
use kontiki_net::{
    ClusterId, Failure, FailureCode, Limits, Local, PROTOCOL_VERSION, PeerConfig, PeerTransport,
    proto, serve,
};
use kontiki_replica::{NodeInfo, Readiness};
use kontiki_shard::GROUPS_MAX;
use kontiki_storage::directory::{Directory, DirectoryError, Expected, Format};
use kontiki_storage::disk::{RealDisk, replace_file};
use kontiki_types::{ClusterVersion, Incarnation, Member, NodeId};
use tokio::sync::oneshot;
use tonic::{Request, Response, Status};
use tracing::{info, warn};

use crate::cluster::handshake::{check_hello, from_proto, hello, to_proto};
use crate::cluster::peers_file;
use crate::config::advertise::Advertised;
use crate::config::listeners::Addresses;
use crate::config::settings::{Membership, Settings};
use crate::error::StartError;
use crate::runtime::backoff::retry_while_in_use;

/// The interval at which an initial member polls the others.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The time until a waiting member first logs the missing ones, and the interval after that.
const FIRST_WARNING_DELAY: Duration = Duration::from_secs(3);
const WARNING_INTERVAL: Duration = Duration::from_secs(30);

/// The replication factor of a store that is created sharded.
const SHARDED_REPLICAS: usize = 3;

/// The file that holds the incarnation until the directory is formatted.
const BOOTSTRAP_FILE: &str = "founding";

/// Opens the data directory. An unformatted directory is first bootstrapped or joined, if the
/// settings allow it. `on_wait` receives the reason whenever bootstrapping has to wait.
pub(crate) async fn open_directory(
    settings: &Settings,
    listener: &std::net::TcpListener,
    addresses: &Addresses,
    on_wait: impl Fn(String),
) -> Result<Directory<RealDisk>, StartError> {
    let dir = &settings.dir;
    if !Directory::is_formatted(&RealDisk, dir)? {
        match &settings.membership {
            Membership::Formatted => return Err(StartError::NotFormatted(dir.clone())),
            Membership::Join(address) => join(settings, address, addresses).await?,
            Membership::Found => bootstrap(settings, listener, addresses, on_wait).await?,
        }
    }
    let expected = Expected { node: Some(settings.id), cluster: None };
    let resource = format!("the directory {}", dir.display());
    let is_locked = |error: &DirectoryError| matches!(error, DirectoryError::Locked(_));
    let opened =
        retry_while_in_use(&resource, is_locked, || Directory::open(RealDisk, dir, expected)).await;
    let mut directory = opened?;
    if directory.initials().next().is_none() && !notes::has_created_log(&directory) {
        // The node has just joined, so the directory holds nothing that an older release would need
        // to read.
        directory.raise_cluster_version(settings.level_max)?;
    }
    Ok(directory)
}

fn local_node_info(
    settings: &Settings,
    addresses: &Addresses,
    (incarnation, version): (Incarnation, ClusterVersion),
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
        level: version,
        level_max: version,
        ..NodeInfo::default()
    }
}

/// Formats the directory as a member of the cluster at `address`. The node starts without replicas.
async fn join(settings: &Settings, address: &str, addresses: &Addresses) -> Result<(), StartError> {
    let incarnation = Incarnation(random()?);
    let me = local_node_info(settings, addresses, (incarnation, settings.level_max));
    let response = hello(settings, address, &me).await.map_err(|status| {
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
    let format = Format { cluster: response.cluster_id, node: settings.id, incarnation };
    Directory::format(&RealDisk, &settings.dir, format)?;
    save_peers(&settings.dir, &response.members, settings.id)?;
    info!(cluster = format!("{:016x}", response.cluster_id), "joined the cluster");
    Ok(())
}

/// Bootstraps a cluster with the peers, and formats the directory for it.
async fn bootstrap(
    settings: &Settings,
    listener: &std::net::TcpListener,
    addresses: &Addresses,
    on_wait: impl Fn(String),
) -> Result<(), StartError> {
    let (incarnation, version) = load_or_create_incarnation(settings)?;
    let me = local_node_info(settings, addresses, (incarnation, version));
    let known = Arc::new(Mutex::new(BTreeMap::from([(me.id, me.clone())])));
    // Serve `Hello` on a temporary server while polling the other members.
    let (done, stop) = oneshot::channel::<()>();
    let server = {
        let service = BootstrapService { me: me.clone(), known: Arc::clone(&known) };
        let local = Local { cluster: ClusterId(0), node: me.id, incarnation };
        let runtime = tokio::runtime::Handle::current();
        let config = PeerConfig::default();
        let ignore = |_, _| {};
        let peers = PeerTransport::new(local, settings.live(), config, runtime, ignore, |_| {})?;
        let listener = listener.try_clone().map_err(StartError::Listener)?;
        let security = settings.live();
        tokio::spawn(async move {
            let stop = async {
                let _ = stop.await;
            };
            let limits = Limits::default();
            serve(listener, service.clone(), service, &peers, &security, &limits, stop).await
        })
    };
    let outcome = gather_members(settings, &me, &known, on_wait).await;
    let _ = done.send(());
    let _ = server.await;
    let (cluster, members) = outcome?;
    let format = Format { cluster, node: me.id, incarnation };
    Directory::format(&RealDisk, &settings.dir, format)?;
    let mut directory = Directory::open(RealDisk, &settings.dir, Expected::default())?;
    let initial_members: Vec<Member> = members
        .values()
        .map(|info| Member::new(info.id, info.incarnation, INITIAL_REPLICA))
        .collect();
    directory.raise_cluster_version(version)?;
    let bootstrap_version = members.values().map(|info| info.level).min().unwrap_or_default();
    notes::set_bootstrap_version(&mut directory, bootstrap_version)?;
    let replicas = if settings.groups > 1 { SHARDED_REPLICAS } else { initial_members.len() };
    notes::set_initials(&mut directory, &initial_members, replicas, settings.groups)?;
    let infos: Vec<_> = members.values().map(to_proto).collect();
    save_peers(&settings.dir, &infos, me.id)?;
    info!(cluster = format!("{cluster:016x}"), "cluster bootstrapped");
    Ok(())
}

type InitialMembers = BTreeMap<NodeId, NodeInfo>;

/// Polls the other initial members until all are known, or until one has already finished. Returns
/// the cluster id and the members.
async fn gather_members(
    settings: &Settings,
    me: &NodeInfo,
    known: &Arc<Mutex<InitialMembers>>,
    on_wait: impl Fn(String),
) -> Result<(u64, InitialMembers), StartError> {
    let mut log_at = Instant::now() + FIRST_WARNING_DELAY;
    loop {
        let mut missing = Vec::new();
        for (id, address) in &settings.peers {
            let response = match hello(settings, address, me).await {
                Ok(response) => response,
                Err(status) => {
                    missing.push(format!("node {id} at {address} ({})", root_cause(&status)));
                    continue;
                }
            };
            let Some(node) = response.node.as_ref().filter(|node| node.id == id.0) else {
                return Err(StartError::Refused(format!(
                    "--peer {id}={address}: the node at that address has a different id"
                )));
            };
            if response.phase() == proto::Phase::Member {
                return adopt_members(me, &response, settings);
            }
            let mut known = known.lock().unwrap_or_else(PoisonError::into_inner);
            known.insert(*id, from_proto(node));
        }
        let members = known.lock().unwrap_or_else(PoisonError::into_inner).clone();
        if settings.peers.iter().all(|(id, _)| members.contains_key(id)) {
            return Ok((cluster_id(&members, settings.groups), members));
        }
        let reason = format!("waiting to bootstrap: cannot reach {}", missing.join(", "));
        if Instant::now() >= log_at {
            warn!("{reason}");
            log_at = Instant::now() + WARNING_INTERVAL;
        }
        on_wait(reason);
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns the innermost cause of a failed call, such as "Connection refused".
fn root_cause(status: &Status) -> String {
    let causes = std::iter::successors(status.source(), |&cause| cause.source());
    causes.last().map_or_else(|| status.message().to_owned(), ToString::to_string)
}

/// Validates and adopts the member list of a peer that has finished bootstrapping.
fn adopt_members(
    me: &NodeInfo,
    response: &proto::HelloResponse,
    settings: &Settings,
) -> Result<(u64, InitialMembers), StartError> {
    let mut members: InitialMembers =
        response.members.iter().map(|node| (NodeId(node.id), from_proto(node))).collect();
    members.retain(|id, _| *id == me.id || settings.peers.iter().any(|(peer, _)| peer == id));
    let is_listed = members.get(&me.id).is_some_and(|info| info.incarnation == me.incarnation);
    let matches_cluster_id = |groups| cluster_id(&members, groups) == response.cluster_id;
    if is_listed && !matches_cluster_id(settings.groups) && (1..=GROUPS_MAX).any(matches_cluster_id)
    {
        return Err(StartError::Refused(
            "the cluster was bootstrapped with a different number of groups\n\
             hint: `groups` must be the same on all initial members"
                .to_owned(),
        ));
    }
    if !is_listed || !matches_cluster_id(settings.groups) {
        return Err(StartError::Refused(format!(
            "the cluster already exists, and node {} is registered with a different data \
             directory\n\
             hint: if that directory is lost, start the node with --join, and then run `kontiki \
             cluster readmit --node {}`",
            me.id, me.id
        )));
    }
    Ok((response.cluster_id, members))
}

/// Computes the cluster id: FNV-1a over the node ids and incarnations in id order, and the group
/// count if it exceeds one. Members configured with different group counts thus get different ids.
fn cluster_id(initial_members: &InitialMembers, groups: usize) -> u64 {
    let numbers = initial_members.values().flat_map(|info| [info.id.0, info.incarnation.0]);
    let groups = (groups > 1).then_some(groups as u64);
    numbers.chain(groups).flat_map(u64::to_be_bytes).fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3)
    })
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
    let (number, version) = (random()?, settings.level_max);
    std::fs::create_dir_all(dir).map_err(StartError::Listener)?;
    let text = match version {
        ClusterVersion::FIRST => format!("{number:016x}\n"),
        version => format!("{number:016x} level {version}\n"),
    };
    replace_file(&RealDisk, dir, BOOTSTRAP_FILE, text.as_bytes()).map_err(StartError::Listener)?;
    Ok((Incarnation(number), version))
}

fn parse_bootstrap_file(text: &str) -> Option<(Incarnation, ClusterVersion)> {
    let (number, version) = match text.split_once(" level ") {
        Some((number, version)) => (number, ClusterVersion::known(version.parse().ok()?)?),
        None => (text, ClusterVersion::FIRST),
    };
    Some((Incarnation(u64::from_str_radix(number, 16).ok()?), version))
}

fn random() -> Result<u64, StartError> {
    kontiki_storage::random_u64().map_err(StartError::Listener)
}

fn save_peers(dir: &Path, nodes: &[proto::NodeInfo], me: NodeId) -> Result<(), StartError> {
    let infos: Vec<_> = nodes.iter().map(from_proto).filter(|info| info.id != me).collect();
    peers_file::write(dir, infos.iter()).map_err(StartError::Listener)
}

/// The gRPC services of a node during bootstrap. Only `Hello` succeeds.
#[derive(Clone)]
struct BootstrapService {
    me: NodeInfo,
    known: Arc<Mutex<InitialMembers>>,
}

fn bootstrapping_error() -> Status {
    let message = "the cluster is bootstrapping: not all initial members have responded";
    Failure::may_retry(FailureCode::NoLeader, message).into()
}

/// Implements `Kv` with the same error for every call. The macro wraps the whole `impl`, because
/// `async_trait` must see the expanded methods.
macro_rules! impl_bootstrapping_kv {
    ($($name:ident($request:ident) -> $response:ident),* $(,)?) => {
        #[tonic::async_trait]
        impl Kv for BootstrapService {
            $(async fn $name(
                &self,
                _request: Request<proto::$request>,
            ) -> Result<Response<proto::$response>, Status> {
                Err(bootstrapping_error())
            })*
        }
    };
}

#[tonic::async_trait]
impl Admin for BootstrapService {
    async fn hello(
        &self,
        request: Request<proto::HelloRequest>,
    ) -> Result<Response<proto::HelloResponse>, Status> {
        let caller = request.into_inner();
        check_hello(&caller, 0)?;
        let known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        Ok(Response::new(proto::HelloResponse {
            protocol_version: PROTOCOL_VERSION,
            cluster_id: 0,
            phase: proto::Phase::Founding.into(),
            node: Some(to_proto(&self.me)),
            members: known.values().map(to_proto).collect(),
        }))
    }

    async fn cluster_status(
        &self,
        _request: Request<proto::ClusterStatusRequest>,
    ) -> Result<Response<proto::ClusterStatusResponse>, Status> {
        Err(bootstrapping_error())
    }

    async fn transfer(
        &self,
        _request: Request<proto::TransferRequest>,
    ) -> Result<Response<proto::TransferResponse>, Status> {
        Err(bootstrapping_error())
    }

    async fn add_replica(
        &self,
        _request: Request<proto::AddReplicaRequest>,
    ) -> Result<Response<proto::ChangeResponse>, Status> {
        Err(bootstrapping_error())
    }

    async fn remove_replica(
        &self,
        _request: Request<proto::RemoveReplicaRequest>,
    ) -> Result<Response<proto::ChangeResponse>, Status> {
        Err(bootstrapping_error())
    }

    async fn slots(
        &self,
        _request: Request<proto::SlotsRequest>,
    ) -> Result<Response<proto::SlotsResponse>, Status> {
        Err(bootstrapping_error())
    }

    async fn read_state(
        &self,
        _request: Request<proto::ReadStateRequest>,
    ) -> Result<Response<proto::ReadStateResponse>, Status> {
        Err(bootstrapping_error())
    }

    async fn reshape(
        &self,
        _request: Request<proto::ReshapeRequest>,
    ) -> Result<Response<proto::ReshapeResponse>, Status> {
        Err(bootstrapping_error())
    }
}

impl_bootstrapping_kv!(
    open_session(OpenSessionRequest) -> OpenSessionResponse,
    get(GetRequest) -> GetResponse,
    set(SetRequest) -> SetResponse,
    put_if_version(PutIfVersionRequest) -> SetResponse,
    append(AppendRequest) -> AppendResponse,
    delete(DeleteRequest) -> DeleteResponse,
    batch(BatchRequest) -> BatchResponse,
    transaction(TransactionRequest) -> TransactionResponse,
    command(CommandRequest) -> CommandResponse,
    status(StatusRequest) -> StatusResponse,
    open_view(OpenViewRequest) -> OpenViewResponse,
    rest(RestRequest) -> Resting,
    end_rest(Resting) -> EndRestResponse,
    read_view(ReadViewRequest) -> ReadViewResponse,
    cut_view(CutViewRequest) -> CutViewResponse,
    keep_view(KeepViewRequest) -> KeepViewResponse,
    close_view(CloseViewRequest) -> CloseViewResponse,
);
