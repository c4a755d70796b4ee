//! The gRPC services of a node with an empty or stale data directory. They only describe the node.

use kontiki_net::proto::admin_server::Admin;
use kontiki_net::proto::kv_server::Kv;
use kontiki_net::proto::metadata_server::Metadata;
use kontiki_net::proto::monitor_server::Monitor;
use kontiki_net::{Failure, FailureCode, PROTOCOL_VERSION, proto};
use kontiki_types::NodeId;
use tonic::{Request, Response, Status};

use super::poll::Hints;
use crate::cluster::handshake::check_hello;

/// The services, with the node's description and the members that have called.
#[derive(Clone)]
pub(super) struct BootstrapService(pub(super) proto::DescribeResponse, pub(super) Hints);

fn bootstrapping_error() -> Status {
    let message =
        "the cluster is bootstrapping, or the node is waiting to rejoin it; its log has the reason";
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
        if let Some(member) = caller.caller.filter(|_| caller.cluster_id != 0) {
            self.1.add(NodeId(member.id), &member.grpc);
        }
        Ok(Response::new(proto::HelloResponse {
            protocol_version: PROTOCOL_VERSION,
            cluster_id: 0,
            phase: proto::Phase::Founding.into(),
            node: self.0.node.clone(),
            members: self.0.node.iter().cloned().collect(),
            bootstrap_version: 0,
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

#[tonic::async_trait]
impl Metadata for BootstrapService {
    async fn describe(
        &self,
        _request: Request<proto::DescribeRequest>,
    ) -> Result<Response<proto::DescribeResponse>, Status> {
        Ok(Response::new(self.0.clone()))
    }

    async fn exchange(
        &self,
        _request: Request<proto::NodeProfile>,
    ) -> Result<Response<proto::NodeProfile>, Status> {
        Err(bootstrapping_error())
    }
}

#[tonic::async_trait]
impl Monitor for BootstrapService {
    async fn health(
        &self,
        _request: Request<proto::HealthRequest>,
    ) -> Result<Response<proto::HealthResponse>, Status> {
        Err(bootstrapping_error())
    }

    async fn report(
        &self,
        _request: Request<proto::ReportRequest>,
    ) -> Result<Response<proto::ReportResponse>, Status> {
        Err(bootstrapping_error())
    }

    async fn inspect(
        &self,
        _request: Request<proto::InspectRequest>,
    ) -> Result<Response<proto::InspectResponse>, Status> {
        let node = self.0.node.as_ref().map_or(0, |node| node.id);
        let status = Some(proto::ClusterStatusResponse { node, ..Default::default() });
        Ok(Response::new(proto::InspectResponse { status, ..Default::default() }))
    }
}
