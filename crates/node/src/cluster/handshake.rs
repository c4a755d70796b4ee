//! The `Hello` handshake, by which nodes exchange identities.

use std::time::Duration;

use kontiki_net::proto::admin_client::AdminClient;
use kontiki_net::{PROTOCOL_VERSION, proto};
use kontiki_routing::{NodeInfo, Readiness};
use kontiki_types::{ClusterVersion, Incarnation, NodeId};
use tonic::Status;

use crate::config::settings::Settings;
use crate::peer_channel::channel;

/// Introduces this node, whose cluster id is 0 if it has none yet.
pub(crate) async fn hello(
    settings: &Settings,
    address: &str,
    me: &NodeInfo,
    cluster_id: u64,
) -> Result<proto::HelloResponse, Status> {
    let channel = channel(&settings.live(), address, Duration::from_secs(1))
        .map_err(|error| Status::unavailable(error.to_string()))?;
    let request = proto::HelloRequest {
        protocol_version: PROTOCOL_VERSION,
        cluster_id,
        caller: Some(to_proto(me)),
    };
    Ok(AdminClient::new(channel).hello(request).await?.into_inner())
}

/// Rejects a caller with a different protocol version or cluster id.
pub(crate) fn check_hello(caller: &proto::HelloRequest, cluster: u64) -> Result<(), Status> {
    if caller.protocol_version != PROTOCOL_VERSION {
        return Err(Status::failed_precondition(format!(
            "the caller uses peer protocol version {}, but this node uses {PROTOCOL_VERSION}",
            caller.protocol_version
        )));
    }
    if caller.cluster_id != 0 && cluster != 0 && caller.cluster_id != cluster {
        return Err(Status::failed_precondition(format!(
            "the caller belongs to cluster {:016x}, this node to {cluster:016x}",
            caller.cluster_id
        )));
    }
    Ok(())
}

/// Rejects a new node whose release is too old for the store. Release 0.N supports version N.
pub(crate) fn check_joiner(
    hello: &proto::HelloRequest,
    store: ClusterVersion,
) -> Result<(), Status> {
    let Some(caller) = hello.caller.as_ref().filter(|_| hello.cluster_id == 0) else {
        return Ok(());
    };
    let minor = caller.version.strip_prefix("0.").and_then(|it| it.split('.').next()?.parse().ok());
    match minor.is_some_and(|minor: u8| minor < store.get()) {
        true => Err(Status::failed_precondition(format!(
            "the store is at cluster version {store}, which release {} does not support",
            caller.version
        ))),
        false => Ok(()),
    }
}

pub(crate) fn to_proto(info: &NodeInfo) -> proto::NodeInfo {
    proto::NodeInfo {
        id: info.id.0,
        incarnation: info.incarnation.0,
        resp: info.resp.clone(),
        resp_tls: info.resp_tls.clone(),
        grpc: info.grpc.clone(),
        http: info.http.clone(),
        pid: info.pid,
        version: env!("CARGO_PKG_VERSION").to_owned(),
        level: info.cluster_version.get().into(),
    }
}

pub(crate) fn from_proto(node: &proto::NodeInfo) -> NodeInfo {
    let version = ClusterVersion::at_most(u8::try_from(node.level).unwrap_or(u8::MAX));
    NodeInfo {
        id: NodeId(node.id),
        incarnation: Incarnation(node.incarnation),
        boot: 0,
        pid: node.pid,
        resp: node.resp.clone(),
        resp_tls: node.resp_tls.clone(),
        grpc: node.grpc.clone(),
        http: node.http.clone(),
        readiness: Readiness::Ready,
        cluster_version: version,
        version_max: version,
        ..NodeInfo::default()
    }
}

/// Returns a single node's response to a node that wants to join it.
pub(crate) fn single_node_refusal() -> Status {
    Status::failed_precondition(
        "it is a single node: restart it with --id 1 and the cluster's settings to admit others",
    )
}
