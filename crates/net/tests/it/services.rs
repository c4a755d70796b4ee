//! Stub services with a single-key store.

use bytes::Bytes;
use kontiki_net::proto::admin_server::Admin;
use kontiki_net::proto::kv_server::Kv;
use kontiki_net::proto::*;
use kontiki_net::{Failure, FailureCode};
use tonic::{Request, Response, Status};

pub struct OneKey;

type RpcResult<T> = Result<Response<T>, Status>;

fn unsupported<T>() -> RpcResult<T> {
    Err(Failure::not_applied(FailureCode::Invalid, "only reads here").into())
}

#[tonic::async_trait]
impl Kv for OneKey {
    async fn get(&self, request: Request<GetRequest>) -> RpcResult<GetResponse> {
        let found = request.into_inner().key == "k";
        let value = if found { Bytes::from_static(b"v") } else { Bytes::new() };
        Ok(Response::new(GetResponse { found, value, version: 1, log_time_ms: 5 }))
    }

    async fn open_session(&self, _: Request<OpenSessionRequest>) -> RpcResult<OpenSessionResponse> {
        unsupported()
    }

    async fn set(&self, request: Request<SetRequest>) -> RpcResult<SetResponse> {
        let version = request.into_inner().value.len() as u64;
        Ok(Response::new(SetResponse { version, log_time_ms: 5 }))
    }

    async fn put_if_version(&self, _: Request<PutIfVersionRequest>) -> RpcResult<SetResponse> {
        Err(Failure::version_mismatch(3).into())
    }

    async fn append(&self, _: Request<AppendRequest>) -> RpcResult<AppendResponse> {
        unsupported()
    }

    async fn delete(&self, _: Request<DeleteRequest>) -> RpcResult<DeleteResponse> {
        unsupported()
    }

    async fn batch(&self, _: Request<BatchRequest>) -> RpcResult<BatchResponse> {
        unsupported()
    }

    async fn transaction(&self, _: Request<TransactionRequest>) -> RpcResult<TransactionResponse> {
        unsupported()
    }

    async fn command(&self, _: Request<CommandRequest>) -> RpcResult<CommandResponse> {
        unsupported()
    }

    async fn status(&self, _: Request<StatusRequest>) -> RpcResult<StatusResponse> {
        Ok(Response::new(StatusResponse::default()))
    }

    async fn open_view(&self, _: Request<OpenViewRequest>) -> RpcResult<OpenViewResponse> {
        unsupported()
    }

    async fn rest(&self, _: Request<RestRequest>) -> RpcResult<Resting> {
        unsupported()
    }

    async fn end_rest(&self, _: Request<Resting>) -> RpcResult<EndRestResponse> {
        unsupported()
    }

    async fn read_view(&self, _: Request<ReadViewRequest>) -> RpcResult<ReadViewResponse> {
        unsupported()
    }

    async fn cut_view(&self, _: Request<CutViewRequest>) -> RpcResult<CutViewResponse> {
        unsupported()
    }

    async fn keep_view(&self, _: Request<KeepViewRequest>) -> RpcResult<KeepViewResponse> {
        unsupported()
    }

    async fn close_view(&self, _: Request<CloseViewRequest>) -> RpcResult<CloseViewResponse> {
        unsupported()
    }
}

#[tonic::async_trait]
impl Admin for OneKey {
    async fn cluster_status(
        &self,
        _: Request<ClusterStatusRequest>,
    ) -> RpcResult<ClusterStatusResponse> {
        Ok(Response::new(ClusterStatusResponse::default()))
    }

    async fn transfer(&self, _: Request<TransferRequest>) -> RpcResult<TransferResponse> {
        unsupported()
    }

    async fn add_replica(&self, _: Request<AddReplicaRequest>) -> RpcResult<ChangeResponse> {
        unsupported()
    }

    async fn remove_replica(&self, _: Request<RemoveReplicaRequest>) -> RpcResult<ChangeResponse> {
        unsupported()
    }

    async fn slots(&self, _: Request<SlotsRequest>) -> RpcResult<SlotsResponse> {
        unsupported()
    }

    async fn reshape(&self, _: Request<ReshapeRequest>) -> RpcResult<ReshapeResponse> {
        unsupported()
    }

    async fn read_state(&self, _: Request<ReadStateRequest>) -> RpcResult<ReadStateResponse> {
        unsupported()
    }

    async fn hello(&self, _: Request<HelloRequest>) -> RpcResult<HelloResponse> {
        Ok(Response::new(HelloResponse::default()))
    }
}
