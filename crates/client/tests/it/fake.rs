//! An in-memory fake cluster with completion records and fault injection.

use std::collections::{BTreeMap, VecDeque};
use std::net::TcpListener;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use kontiki_net::proto::admin_server::Admin;
use kontiki_net::proto::kv_server::Kv;
use kontiki_net::proto::op::Op as Wire;
use kontiki_net::proto::*;
use kontiki_net::{
    ClusterId, Failure, FailureCode, Limits, Local, PeerConfig, PeerTransport, Secret, Security,
    serve,
};
use kontiki_types::{Incarnation, NodeId};
use tokio::runtime::Handle;
use tonic::{Request, Response, Status};

/// A fault injected into a node's next call.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fault {
    /// Rejects the call with "no leader".
    NoLeader,
    /// Applies the call, then reports a broken connection.
    LoseResponse,
    /// Applies the call, then reports an unknown outcome.
    UnknownOutcome,
    /// Ignores the call and never responds.
    Hang,
    /// Rejects the call, like a node with different settings.
    Reject,
}

#[derive(Default)]
pub struct Store {
    keys: BTreeMap<Bytes, (Bytes, u64)>,
    version: u64,
    pub log_time_ms: u64,
    pub retention_ms: u64,
    records: BTreeMap<(Bytes, u64), Result<WriteResult, Failure>>,
    low: BTreeMap<Bytes, u64>,
    /// All received request ids, in order.
    pub request_ids: Vec<Session>,
    /// The node that received each key operation, in order.
    pub contacted: Vec<u64>,
    /// The routes reported in status responses.
    pub routes: Vec<Route>,
    /// The sharding flag reported in status responses.
    pub sharded: bool,
    /// If set, the store has two groups, and this many snapshot barriers expire too early.
    pub expiring_barriers: Option<usize>,
    /// Each node's queue of injected faults.
    faults: BTreeMap<u64, VecDeque<Fault>>,
}

#[derive(Clone)]
struct WriteResult {
    succeeded: bool,
    results: Vec<OpResult>,
}

/// Fake nodes that share one store.
pub struct Cluster {
    pub addresses: Vec<String>,
    store: Arc<Mutex<Store>>,
}

impl Cluster {
    pub fn start(nodes: u64) -> Self {
        Self::with(nodes, Security::default())
    }

    pub fn with_password(nodes: u64, password: &str) -> Self {
        let password = Some(Secret::new(password));
        Self::with(nodes, Security { password, ..Security::default() })
    }

    fn with(nodes: u64, security: Security) -> Self {
        let store = Store { log_time_ms: 1_000_000, retention_ms: 600_000, ..Store::default() };
        let store = Arc::new(Mutex::new(store));
        let listeners: Vec<_> =
            (0..nodes).map(|_| TcpListener::bind("127.0.0.1:0").expect("a free port")).collect();
        let addresses: Vec<_> = listeners
            .iter()
            .map(|listener| listener.local_addr().expect("bound").to_string())
            .collect();
        for (id, listener) in (1..).zip(listeners) {
            let node =
                FakeNode { id, store: Arc::clone(&store), addresses: Arc::new(addresses.clone()) };
            let security = security.clone();
            tokio::spawn(async move { node.serve(listener, security).await });
        }
        Self { addresses, store }
    }

    pub fn store(&self) -> MutexGuard<'_, Store> {
        self.store.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Injects faults into the next key operations of `node`.
    pub fn inject(&self, node: u64, faults: &[Fault]) {
        self.store().faults.entry(node).or_default().extend(faults);
    }
}

#[derive(Clone)]
struct FakeNode {
    id: u64,
    store: Arc<Mutex<Store>>,
    addresses: Arc<Vec<String>>,
}

impl FakeNode {
    async fn serve(self, listener: TcpListener, security: Security) {
        let local = Local {
            cluster: ClusterId(1),
            node: NodeId(self.id),
            incarnation: Incarnation(self.id),
        };
        let (config, runtime) = (PeerConfig::default(), Handle::current());
        let peers = PeerTransport::new(local, &security, config, runtime, |_, _| (), |_| ())
            .expect("usable settings");
        let admin = self.clone();
        let forever = std::future::pending();
        serve(listener, self, admin, &peers, &security, &Limits::default(), forever)
            .await
            .expect("serves");
    }

    fn store(&self) -> MutexGuard<'_, Store> {
        self.store.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs a call, subject to the node's next injected fault.
    async fn run<T>(
        &self,
        call: impl FnOnce(&mut Store) -> Result<T, Failure>,
    ) -> Result<Response<T>, Status> {
        self.store().contacted.push(self.id);
        let fault = self.store().faults.get_mut(&self.id).and_then(VecDeque::pop_front);
        match fault {
            Some(Fault::NoLeader) => {
                return Err(Failure::may_retry(FailureCode::NoLeader, "no leader").into());
            }
            Some(Fault::Reject) => {
                return Err(Failure::not_applied(
                    FailureCode::Unauthenticated,
                    "unknown credentials",
                )
                .into());
            }
            Some(Fault::Hang) => tokio::time::sleep(Duration::from_secs(3600)).await,
            _ => {}
        }
        let result = call(&mut self.store());
        match fault {
            Some(Fault::LoseResponse) => Err(Status::unavailable("connection reset")),
            Some(Fault::UnknownOutcome) => {
                Err(Failure::unknown(FailureCode::Timeout, "not committed in time").into())
            }
            _ => result.map(Response::new).map_err(Status::from),
        }
    }

    async fn apply(
        &self,
        session: Option<Session>,
        compares: Vec<Compare>,
        ops: Vec<Op>,
    ) -> Result<(WriteResult, u64), Status> {
        let apply = |store: &mut Store| {
            let session = session.ok_or_else(|| {
                Failure::not_applied(FailureCode::Invalid, "write has no request id")
            })?;
            Ok((store.apply(session, &compares, ops)?, store.log_time_ms))
        };
        self.run(apply).await.map(Response::into_inner)
    }
}

impl Store {
    /// Rule "exactly once": checks the completion record, then the low-water mark and deadline,
    /// then executes the command.
    fn apply(
        &mut self,
        session: Session,
        compares: &[Compare],
        ops: Vec<Op>,
    ) -> Result<WriteResult, Failure> {
        self.request_ids.push(session.clone());
        let Session { client_id, seq, low, deadline_ms } = session;
        if let Some(record) = self.records.get(&(client_id.clone(), seq)) {
            return record.clone();
        }
        let lowest = self.low.entry(client_id.clone()).or_default();
        if seq < *lowest || self.log_time_ms > deadline_ms {
            return Err(Failure::unknown(FailureCode::Expired, "completion record has expired"));
        }
        *lowest = low.max(*lowest);
        let lowest = *lowest;
        self.records.retain(|(client, seq), _| *client != client_id || *seq >= lowest);
        let result = self.execute(compares, ops);
        self.records.insert((client_id, seq), result.clone());
        result
    }

    fn execute(&mut self, compares: &[Compare], ops: Vec<Op>) -> Result<WriteResult, Failure> {
        let holds =
            |compare: &Compare| self.keys.get(&compare.key).map_or(0, |k| k.1) == compare.version;
        if !compares.iter().all(holds) {
            return Ok(WriteResult { succeeded: false, results: vec![] });
        }
        let results =
            ops.into_iter().filter_map(|op| op.op).map(|op| self.execute_op(op)).collect();
        Ok(WriteResult { succeeded: true, results })
    }

    fn execute_op(&mut self, op: Wire) -> OpResult {
        self.version += 1;
        let version = self.version;
        match op {
            Wire::Get(GetOp { key }) => match self.keys.get(&key) {
                Some((value, version)) => {
                    OpResult { found: true, value: value.clone(), version: *version, length: 0 }
                }
                None => OpResult::default(),
            },
            Wire::Set(SetOp { key, value, .. }) => {
                self.keys.insert(key, (value, version));
                OpResult { found: true, version, ..OpResult::default() }
            }
            Wire::Append(AppendOp { key, value }) => {
                let old = self.keys.get(&key).map(|k| k.0.clone()).unwrap_or_default();
                let mut new = BytesMut::from(&old[..]);
                new.extend_from_slice(&value);
                let length = new.len() as u64;
                self.keys.insert(key, (new.freeze(), version));
                OpResult { found: true, version, length, ..OpResult::default() }
            }
            Wire::Delete(DeleteOp { key }) => {
                OpResult { found: self.keys.remove(&key).is_some(), ..OpResult::default() }
            }
        }
    }

    pub fn clear_faults(&mut self, node: u64) {
        self.faults.remove(&node);
    }

    pub fn value(&self, key: &str) -> Option<Bytes> {
        self.keys.get(key.as_bytes()).map(|key| key.0.clone())
    }
}

type Reply<T> = Result<Response<T>, Status>;

fn op(op: Wire) -> Vec<Op> {
    vec![Op { op: Some(op) }]
}

#[tonic::async_trait]
impl Kv for FakeNode {
    async fn open_session(&self, _: Request<OpenSessionRequest>) -> Reply<OpenSessionResponse> {
        let Store { log_time_ms, retention_ms, .. } = *self.store();
        let entry_bytes_max = 8 << 20;
        Ok(Response::new(OpenSessionResponse { log_time_ms, retention_ms, entry_bytes_max }))
    }

    async fn get(&self, request: Request<GetRequest>) -> Reply<GetResponse> {
        let key = request.into_inner().key;
        self.run(|store| {
            let OpResult { found, value, version, .. } = store.execute_op(Wire::Get(GetOp { key }));
            Ok(GetResponse { found, value, version, log_time_ms: store.log_time_ms })
        })
        .await
    }

    async fn set(&self, request: Request<SetRequest>) -> Reply<SetResponse> {
        let SetRequest { session, key, value } = request.into_inner();
        let (result, log_time_ms) = self
            .apply(session, vec![], op(Wire::Set(SetOp { key, value, ..SetOp::default() })))
            .await?;
        Ok(Response::new(SetResponse { version: result.results[0].version, log_time_ms }))
    }

    async fn put_if_version(&self, request: Request<PutIfVersionRequest>) -> Reply<SetResponse> {
        let PutIfVersionRequest { session, key, value, version } = request.into_inner();
        let compares = vec![Compare { key: key.clone(), version }];
        let ops = op(Wire::Set(SetOp { key: key.clone(), value, ..SetOp::default() }));
        let (result, log_time_ms) = self.apply(session, compares, ops).await?;
        if !result.succeeded {
            let version = self.store().keys.get(&key).map_or(0, |key| key.1);
            return Err(Failure::version_mismatch(version).into());
        }
        Ok(Response::new(SetResponse { version: result.results[0].version, log_time_ms }))
    }

    async fn append(&self, request: Request<AppendRequest>) -> Reply<AppendResponse> {
        let AppendRequest { session, key, value } = request.into_inner();
        let (result, log_time_ms) =
            self.apply(session, vec![], op(Wire::Append(AppendOp { key, value }))).await?;
        let OpResult { length, version, .. } = result.results[0];
        Ok(Response::new(AppendResponse { length, version, log_time_ms }))
    }

    async fn delete(&self, request: Request<DeleteRequest>) -> Reply<DeleteResponse> {
        let DeleteRequest { session, key } = request.into_inner();
        let (result, log_time_ms) =
            self.apply(session, vec![], op(Wire::Delete(DeleteOp { key }))).await?;
        Ok(Response::new(DeleteResponse { found: result.results[0].found, log_time_ms }))
    }

    async fn batch(&self, request: Request<BatchRequest>) -> Reply<BatchResponse> {
        let BatchRequest { session, ops } = request.into_inner();
        let (result, log_time_ms) = self.apply(session, vec![], ops).await?;
        Ok(Response::new(BatchResponse { results: result.results, log_time_ms }))
    }

    async fn transaction(
        &self,
        request: Request<TransactionRequest>,
    ) -> Reply<TransactionResponse> {
        let TransactionRequest { session, compares, ops } = request.into_inner();
        let (result, log_time_ms) = self.apply(session, compares, ops).await?;
        let WriteResult { succeeded, results } = result;
        Ok(Response::new(TransactionResponse { succeeded, results, log_time_ms }))
    }

    async fn status(&self, _: Request<StatusRequest>) -> Reply<StatusResponse> {
        let endpoints = (1..).zip(self.addresses.iter());
        let store = self.store();
        Ok(Response::new(StatusResponse {
            cluster_id: 1,
            node: self.id,
            version: "fake".to_owned(),
            leader: 1,
            log_time_ms: store.log_time_ms,
            endpoints: endpoints
                .map(|(node, grpc)| Endpoint { node, grpc: grpc.clone() })
                .collect(),
            routes: store.routes.clone(),
            sharded: store.sharded,
        }))
    }

    async fn command(&self, _: Request<CommandRequest>) -> Reply<CommandResponse> {
        Err(tonic::Status::unimplemented("no commands here"))
    }

    async fn open_view(&self, _: Request<OpenViewRequest>) -> Reply<OpenViewResponse> {
        self.run(|store| {
            let groups = if store.expiring_barriers.is_some() { vec![1, 2] } else { vec![1] };
            Ok(OpenViewResponse { idle_ms: 60_000, groups, ..OpenViewResponse::default() })
        })
        .await
    }

    async fn rest(&self, _: Request<RestRequest>) -> Reply<Resting> {
        self.store.lock().expect("not poisoned").expiring_barriers.ok_or_else(no_views)?;
        Ok(Response::new(Resting { groups: vec![Default::default()], ..Resting::default() }))
    }

    async fn end_rest(&self, _: Request<Resting>) -> Reply<EndRestResponse> {
        let mut store = self.store.lock().expect("not poisoned");
        let left = store.expiring_barriers.ok_or_else(no_views)?;
        store.expiring_barriers = Some(left.saturating_sub(1));
        Ok(Response::new(EndRestResponse { lasted: left == 0 }))
    }

    async fn read_view(&self, _: Request<ReadViewRequest>) -> Reply<ReadViewResponse> {
        Err(no_views())
    }

    async fn cut_view(&self, _: Request<CutViewRequest>) -> Reply<CutViewResponse> {
        Err(no_views())
    }

    async fn keep_view(&self, _: Request<KeepViewRequest>) -> Reply<KeepViewResponse> {
        Err(no_views())
    }

    async fn close_view(&self, _: Request<CloseViewRequest>) -> Reply<CloseViewResponse> {
        Err(no_views())
    }
}

fn no_views() -> Status {
    Failure::not_applied(FailureCode::NotFound, "there are no views here").into()
}

#[tonic::async_trait]
impl Admin for FakeNode {
    async fn cluster_status(
        &self,
        _: Request<ClusterStatusRequest>,
    ) -> Reply<ClusterStatusResponse> {
        let nodes = vec![NodeStatus { id: self.id, alive: true, ..NodeStatus::default() }];
        Ok(Response::new(ClusterStatusResponse { nodes, ..ClusterStatusResponse::default() }))
    }

    async fn transfer(&self, request: Request<TransferRequest>) -> Reply<TransferResponse> {
        let leader = request.into_inner().to;
        self.run(|_| Ok(TransferResponse { leader, term: 2 })).await
    }

    async fn add_replica(&self, request: Request<AddReplicaRequest>) -> Reply<ChangeResponse> {
        let node = request.into_inner().node;
        self.run(|_| Ok(ChangeResponse { voters: vec![node], learners: vec![] })).await
    }

    async fn remove_replica(&self, _: Request<RemoveReplicaRequest>) -> Reply<ChangeResponse> {
        self.run(|_| Ok(ChangeResponse::default())).await
    }

    async fn slots(&self, request: Request<SlotsRequest>) -> Reply<SlotsResponse> {
        let epoch = request.into_inner().epoch.unwrap_or(7);
        self.run(|_| Ok(SlotsResponse { epoch, current_epoch: 7, ..SlotsResponse::default() }))
            .await
    }

    async fn reshape(&self, _: Request<ReshapeRequest>) -> Reply<ReshapeResponse> {
        self.run(|_| Ok(ReshapeResponse { epoch: 8, ..ReshapeResponse::default() })).await
    }

    async fn read_state(&self, _: Request<ReadStateRequest>) -> Reply<ReadStateResponse> {
        self.run(|_| Ok(ReadStateResponse::default())).await
    }

    async fn hello(&self, _: Request<HelloRequest>) -> Reply<HelloResponse> {
        Ok(Response::new(HelloResponse::default()))
    }
}
