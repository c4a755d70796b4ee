//! The exchange of profiles over gRPC, and the `Metadata` service of a running node.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, PoisonError};

use kontiki_apply::notes;
use kontiki_driver::metadata::EXCHANGE_TIMEOUT;
use kontiki_net::Authenticated;
use kontiki_net::proto::metadata_client::MetadataClient;
use kontiki_net::proto::metadata_server::Metadata;
use kontiki_net::proto::{
    DescribeRequest, DescribeResponse, InitialGroup, NodeProfile, StateMember,
};
use kontiki_routing::NodeInfo;
use kontiki_types::Member;
use kontiki_wal::directory::Directory;
use kontiki_wal::disk::RealDisk;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tonic::{Request, Response, Status};

use crate::cluster::handshake::{single_node_refusal, to_proto};
use crate::cluster::restorer_note;
use crate::input::Input;
use crate::peer_channel::channel;
use crate::shared::ControlPlane;

/// A connection to a peer's `Metadata` service.
struct MetadataLink {
    peer: NodeInfo,
    client: Option<MetadataClient<Authenticated>>,
}

impl MetadataLink {
    fn new(node: &ControlPlane, peer: NodeInfo) -> Self {
        let client = channel(&node.security, &peer.grpc, EXCHANGE_TIMEOUT).ok();
        Self { peer, client: client.map(MetadataClient::new) }
    }

    /// Exchanges profiles. Returns the peer's, or `None` if it is unreachable or shutting down.
    async fn exchange(&mut self, node: &ControlPlane) -> Option<NodeProfile> {
        let call =
            self.client.as_mut().filter(|_| !node.is_isolated())?.exchange(node.metadata.own());
        let profile = timeout(EXCHANGE_TIMEOUT, call).await.ok()?.ok()?.into_inner();
        node.metadata.modify(|view| view.merge(&profile));
        (profile.node == self.peer.id.0).then_some(profile)
    }
}

/// Exchanges profiles with all peers concurrently. Returns the profiles of those that responded.
pub(crate) async fn exchange_with_all(node: &Arc<ControlPlane>) -> Vec<NodeProfile> {
    let mut calls = JoinSet::new();
    for (peer, _) in node.local.routing_table().nodes.values() {
        if peer.id != node.local.id {
            let (mut link, node) = (MetadataLink::new(node, peer.clone()), Arc::clone(node));
            calls.spawn(async move { link.exchange(&node).await });
        }
    }
    calls.join_all().await.into_iter().flatten().collect()
}

/// The exchanges that the driver requests. Holds the connection of the last successful ping.
#[derive(Default)]
pub(crate) struct DriverExchanges(Arc<Mutex<Option<MetadataLink>>>);

impl DriverExchanges {
    /// Exchanges profiles with a peer, and reports the result to the driver.
    #[inline]
    pub(crate) fn run(
        &self,
        node: Arc<ControlPlane>,
        ticket: u64,
        peer: NodeInfo,
        is_ping: bool,
    ) -> impl Future<Output = ()> + use<> {
        let pinged = Arc::clone(&self.0);
        async move {
            let lock = || pinged.lock().unwrap_or_else(PoisonError::into_inner);
            let kept = lock().take_if(|_| is_ping);
            let kept = kept.filter(|link| (link.peer.id, &link.peer.grpc) == (peer.id, &peer.grpc));
            let mut link = kept.unwrap_or_else(|| MetadataLink::new(&node, peer));
            let profile = link.exchange(&node).await.map(Box::new);
            if is_ping && profile.is_some() {
                *lock() = Some(link);
            }
            node.local.events.send(Input::Exchanged { ticket, profile });
        }
    }
}

/// Passes the metadata to the driver whenever it changes.
pub(crate) async fn feed_driver(node: Arc<ControlPlane>) {
    let mut changes = node.metadata.changes();
    loop {
        node.local.events.send(Input::Metadata(Box::new(changes.borrow_and_update().clone())));
        if changes.changed().await.is_err() {
            return;
        }
    }
}

/// The `Metadata` service of a running node.
pub(crate) struct MetadataService {
    pub(crate) node: Arc<ControlPlane>,
    pub(crate) directory: Arc<Mutex<Directory<RealDisk>>>,
}

fn stopping() -> Status {
    Status::unavailable("the node is stopping")
}

#[tonic::async_trait]
impl Metadata for MetadataService {
    #[inline]
    async fn describe(
        &self,
        _: Request<DescribeRequest>,
    ) -> Result<Response<DescribeResponse>, Status> {
        if self.node.is_single_node {
            return Err(single_node_refusal());
        }
        let nodes = self.node.local.status_report().await.ok_or_else(stopping)?.nodes;
        let me = nodes.iter().find(|(info, _)| info.id == self.node.local.id);
        let directory = self.directory.lock().unwrap_or_else(PoisonError::into_inner);
        let member = |member: &Member| StateMember {
            node: member.node.0,
            incarnation: member.incarnation.0,
            replica: member.replica.0,
        };
        let initial_groups = directory.initials().map(|(id, members)| InitialGroup {
            id: id.0,
            members: members.iter().map(member).collect(),
        });
        Ok(Response::new(DescribeResponse {
            node: me.map(|(info, _)| to_proto(info)),
            zone: self.node.metadata.own().zone,
            cluster_id: self.node.cluster,
            members: nodes.iter().map(|(info, _)| to_proto(info)).collect(),
            alive: nodes.iter().filter(|(_, alive)| *alive).map(|(info, _)| info.id.0).collect(),
            initial_groups: initial_groups.collect(),
            bootstrap_version: notes::bootstrap_version(&directory).get().into(),
            restorer: restorer_note::restorer(&directory).map_or(0, |id| id.0),
            ..DescribeResponse::default()
        }))
    }

    #[inline]
    async fn exchange(
        &self,
        request: Request<NodeProfile>,
    ) -> Result<Response<NodeProfile>, Status> {
        let peer = request.get_ref();
        if peer.cluster_id != self.node.cluster {
            return Err(Status::failed_precondition("the caller belongs to another cluster"));
        }
        if self.node.local.stopping.load(Ordering::Acquire) || self.node.is_isolated() {
            return Err(stopping());
        }
        self.node.metadata.modify(|view| view.merge(peer));
        Ok(Response::new(self.node.metadata.own()))
    }
}
