//! The async client.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use kontiki_net::proto::{
    self, AppendRequest, BatchRequest, CommandRequest, DeleteRequest, GetRequest,
    OpenSessionRequest, OpenSessionResponse, PutIfVersionRequest, Session, SetRequest,
    StatusRequest, StatusResponse, TransactionRequest,
};
use kontiki_net::{FailureCode, KeyForm, with_import_epoch};
use kontiki_types::Slot;
use tokio::task::JoinSet;
use tonic::Response;
use tonic::metadata::MetadataValue;

use crate::error::{Error, Reason};
use crate::nodes::{NodeChannel, NodePool};
use crate::options::Options;
use crate::reply::Reply;
use crate::request_ids::RequestIds;
use crate::retry::{CallKind, retry};
use crate::types::{Compare, Op, OpResult, Status, Version, Versioned};

/// The metadata entry of a `Batch` call that needs no results.
#[doc(hidden)]
pub const LOAD_METADATA: &str = "kontiki-load";

/// The value of [`LOAD_METADATA`] for a load that keeps existing keys. Its results say for each
/// operation whether it was applied.
#[doc(hidden)]
pub const LOAD_IF_ABSENT: &str = "if-absent";

/// The name in a `Command` call with stored keys, whose argument is an encoded step of a staged load.
#[doc(hidden)]
pub const STAGE_COMMAND: &str = "kontiki-stage";

/// The bytes by which a collection's row in a load may exceed `entry-bytes-max`. An element may have
/// filled an entry when it was added, with less framing and under a shorter key.
#[doc(hidden)]
pub const LOAD_ALLOWANCE_BYTES: usize = 128 << 10;

/// The most concurrent calls of a load that is split by slot. More would only time out in a queue.
const SLOT_LOADS_MAX: usize = 128;

/// A cluster client. Clones share the same client, and calls may run concurrently.
///
/// Requires a tokio runtime with I/O and time enabled.
#[derive(Clone)]
pub struct Client(Arc<ClientCore>, ImportEpoch);

/// See [`Client::with_import_epoch`].
type ImportEpoch = Option<u64>;

struct ClientCore {
    nodes: NodePool,
    options: Options,
    request_ids: RequestIds,
    entry_bytes_max: AtomicU64,
}

impl Client {
    /// Connects to a cluster, given the gRPC addresses (`HOST:PORT`) of any of its nodes.
    ///
    /// # Errors
    /// Fails if no node responds within [`Options::timeout`], or if the options are invalid.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn connect<A: AsRef<str>>(
        addresses: impl IntoIterator<Item = A>,
        options: Options,
    ) -> Result<Self, Error> {
        let nodes = NodePool::new(addresses, &options)?;
        if nodes.is_empty() {
            return Err(Error::not_applied(Reason::Invalid, "no address given"));
        }
        if options.discover {
            nodes.update(&fetch_status(&nodes, &options).await?, &options);
        }
        let session_info = open_session(&nodes, &options).await?;
        let retention = Duration::from_millis(session_info.retention_ms);
        let request_ids = RequestIds::new(session_info.log_time_ms, retention)
            .map_err(|error| Error::not_applied(Reason::Internal, error.to_string()))?;
        let entry_bytes_max = AtomicU64::new(session_info.entry_bytes_max);
        Ok(Self(Arc::new(ClientCore { nodes, options, request_ids, entry_bytes_max }), None))
    }

    /// Creates an admin client that uses only the given nodes and connects lazily. Each node
    /// responds for itself, even if no group has a leader.
    ///
    /// # Errors
    /// Fails if the options are invalid.
    pub fn for_operators<A: AsRef<str>>(
        addresses: impl IntoIterator<Item = A>,
        options: Options,
    ) -> Result<Self, Error> {
        let options = Options { discover: false, ..options };
        let nodes = NodePool::new(addresses, &options)?;
        if nodes.is_empty() {
            return Err(Error::not_applied(Reason::Invalid, "no address given"));
        }
        let request_ids = RequestIds::without_log_time()
            .map_err(|error| Error::not_applied(Reason::Internal, error.to_string()))?;
        let entry_bytes_max = AtomicU64::new(u64::MAX);
        Ok(Self(Arc::new(ClientCore { nodes, options, request_ids, entry_bytes_max }), None))
    }

    /// Returns the store's `entry-bytes-max`, as last reported by a node.
    pub fn entry_bytes_max(&self) -> u64 {
        self.0.entry_bytes_max.load(Ordering::Relaxed)
    }

    /// Returns a key's value and version, or `None` if it does not exist. Linearizable.
    ///
    /// # Errors
    /// [`Error::MayRetry`] if no node responds in time.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Versioned>, Error> {
        let key = to_bytes(key);
        let slot = Some(Slot::of(&key));
        let request = GetRequest { key };
        let attempt = |node: NodeChannel, request| async move { node.kv().get(request).await };
        let response = self.call_slot(CallKind::Idempotent, slot, request, attempt).await?;
        self.0.request_ids.observe_log_time(response.log_time_ms);
        let proto::GetResponse { found, value, version, .. } = response;
        Ok(found.then_some(Versioned { value, version: Version(version) }))
    }

    /// Sets a key unconditionally and returns its new version.
    ///
    /// # Errors
    /// See [`Error`].
    ///
    /// # Cancel safety
    /// If the future is dropped, the outcome is unknown: the write may have been applied, or may
    /// still be applied for a short time. This holds for all writes.
    pub async fn set(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
    ) -> Result<Version, Error> {
        let (key, value) = (to_bytes(key), to_bytes(value));
        let (length, slot) = (key.len() + value.len(), Some(Slot::of(&key)));
        let request = |session| SetRequest { session: Some(session), key, value };
        let attempt = |node: NodeChannel, request| async move { node.kv().set(request).await };
        let response = self.write(length, slot, request, attempt).await?;
        self.0.request_ids.observe_log_time(response.log_time_ms);
        Ok(Version(response.version))
    }

    /// Sets a key if it has `version` ([`Version::ABSENT`] if it must not exist), and returns its
    /// new version. This compare-and-set is the building block for locks, elections and
    /// read-modify-write.
    ///
    /// # Errors
    /// [`Error::VersionMismatch`] if the key has a different version. Nothing is written.
    ///
    /// # Cancel safety
    /// See [`Client::set`].
    pub async fn put_if_version(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        version: Version,
    ) -> Result<Version, Error> {
        let (key, value, version) = (to_bytes(key), to_bytes(value), version.0);
        let (length, slot) = (key.len() + value.len(), Some(Slot::of(&key)));
        let request = |session| PutIfVersionRequest { session: Some(session), key, value, version };
        let attempt =
            |node: NodeChannel, request| async move { node.kv().put_if_version(request).await };
        let response = self.write(length, slot, request, attempt).await?;
        self.0.request_ids.observe_log_time(response.log_time_ms);
        Ok(Version(response.version))
    }

    /// Appends to a key's value and returns the new length in bytes. A missing key is treated as
    /// empty.
    ///
    /// # Errors
    /// See [`Error`].
    ///
    /// # Cancel safety
    /// See [`Client::set`].
    pub async fn append(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
    ) -> Result<u64, Error> {
        let (key, value) = (to_bytes(key), to_bytes(value));
        let (length, slot) = (key.len() + value.len(), Some(Slot::of(&key)));
        let request = |session| AppendRequest { session: Some(session), key, value };
        let attempt = |node: NodeChannel, request| async move { node.kv().append(request).await };
        let response = self.write(length, slot, request, attempt).await?;
        self.0.request_ids.observe_log_time(response.log_time_ms);
        Ok(response.length)
    }

    /// Deletes a key and returns whether it existed.
    ///
    /// # Errors
    /// See [`Error`].
    ///
    /// # Cancel safety
    /// See [`Client::set`].
    pub async fn delete(&self, key: impl AsRef<[u8]>) -> Result<bool, Error> {
        let key = to_bytes(key);
        let (length, slot) = (key.len(), Some(Slot::of(&key)));
        let request = |session| DeleteRequest { session: Some(session), key };
        let attempt = |node: NodeChannel, request| async move { node.kv().delete(request).await };
        let response = self.write(length, slot, request, attempt).await?;
        self.0.request_ids.observe_log_time(response.log_time_ms);
        Ok(response.found)
    }

    /// Applies a batch of operations in order. Atomicity is guaranteed only within a hash slot: in
    /// a sharded store, each slot's operations take effect independently, exactly once.
    ///
    /// # Errors
    /// See [`Error`].
    ///
    /// # Cancel safety
    /// See [`Client::set`].
    pub async fn batch(&self, ops: impl IntoIterator<Item = Op>) -> Result<Vec<OpResult>, Error> {
        self.batch_by_slot(ops.into_iter().collect()).await
    }

    /// Applies sets and deletes as one request without results. That is one log entry if a single
    /// group [owns](Client::slots) all keys.
    ///
    /// Keys are in the stored form that views return: prefixed with their database, and including
    /// system keys. Intended for restoring backups. Can overwrite users and functions.
    ///
    /// # Errors
    /// See [`Client::batch`].
    pub async fn load_stored(&self, ops: &[Op]) -> Result<(), Error> {
        self.load(ops, "1").await.map(drop)
    }

    /// Applies sets like [`Client::load_stored`], but keeps the keys that exist, and returns their
    /// number.
    ///
    /// # Errors
    /// See [`Client::batch`].
    #[doc(hidden)]
    pub async fn load_absent_stored(&self, ops: &[Op]) -> Result<u64, Error> {
        self.load(ops, LOAD_IF_ABSENT).await
    }

    /// Sends a load with this value of [`LOAD_METADATA`]. Returns the number of keys that it kept.
    async fn load(&self, ops: &[Op], mode: &'static str) -> Result<u64, Error> {
        match self.send_load(ops.to_vec(), mode).await {
            // The store has `cross-slot = "refuse"`.
            Err(Error::NotApplied { message, .. }) if message.contains("CROSSSLOT") => {}
            result => return result,
        }
        let mut parts: BTreeMap<Slot, Vec<Op>> = BTreeMap::new();
        for op in ops {
            parts.entry(Slot::of(op.key())).or_default().push(op.clone());
        }
        let (mut calls, mut kept) = (JoinSet::new(), 0);
        for part in parts.into_values() {
            if calls.len() == SLOT_LOADS_MAX
                && let Some(joined) = calls.join_next().await
            {
                kept += joined.map_err(|error| task_error(&error))??;
            }
            let client = self.clone();
            calls.spawn(async move { client.send_load(part, mode).await });
        }
        while let Some(joined) = calls.join_next().await {
            kept += joined.map_err(|error| task_error(&error))??;
        }
        Ok(kept)
    }

    async fn send_load(&self, ops: Vec<Op>, mode: &'static str) -> Result<u64, Error> {
        let slot = ops.first().map(|op| Slot::of(op.key()));
        let (ops, length) = to_proto(ops);
        let length = length.saturating_sub(LOAD_ALLOWANCE_BYTES);
        let request = |session| BatchRequest { session: Some(session), ops };
        let attempt = |node: NodeChannel, request| async move {
            let mut request = self.request(KeyForm::Stored, request);
            request.metadata_mut().insert(LOAD_METADATA, MetadataValue::from_static(mode));
            node.kv().batch(request).await
        };
        let response = self.write(length, slot, request, attempt).await?;
        self.0.request_ids.observe_log_time(response.log_time_ms);
        let is_kept = |result: &&proto::OpResult| mode == LOAD_IF_ABSENT && !result.found;
        Ok(response.results.iter().filter(is_kept).count() as u64)
    }

    /// Executes an encoded step of the staged load of a stored `key`, and returns its encoded status.
    ///
    /// # Errors
    /// See [`Error`].
    #[doc(hidden)]
    pub async fn stage_stored(&self, key: &[u8], step: Bytes) -> Result<Bytes, Error> {
        let length = step.len().saturating_sub(LOAD_ALLOWANCE_BYTES);
        let args = vec![STAGE_COMMAND.into(), step];
        let request = |session| CommandRequest { session: Some(session), args };
        let attempt = |node: NodeChannel, request| async move {
            node.kv().command(self.request(KeyForm::Stored, request)).await
        };
        let response = self.write(length, Some(Slot::of(key)), request, attempt).await?;
        self.0.request_ids.observe_log_time(response.log_time_ms);
        match response.reply.and_then(|reply| reply.reply) {
            Some(proto::command_reply::Reply::Text(status)) => Ok(status),
            _ => Err(Error::Unknown {
                reason: Reason::Internal,
                message: "malformed response".to_owned(),
            }),
        }
    }

    async fn batch_by_slot(&self, ops: Vec<Op>) -> Result<Vec<OpResult>, Error> {
        if !self.0.nodes.is_sharded() {
            return self.send_batch(ops).await;
        }
        let mut parts: BTreeMap<Slot, (Vec<usize>, Vec<Op>)> = BTreeMap::new();
        for (position, op) in ops.into_iter().enumerate() {
            let (positions, part) = parts.entry(Slot::of(op.key())).or_default();
            positions.push(position);
            part.push(op);
        }
        // Send each slot's operations concurrently, as a separate write with its own request id.
        let mut calls = JoinSet::new();
        for (positions, part) in parts.into_values() {
            let client = self.clone();
            calls.spawn(async move {
                client.send_batch(part).await.map(|results| (positions, results))
            });
        }
        let mut merged = Vec::new();
        while let Some(joined) = calls.join_next().await {
            let (positions, results) = joined.map_err(|error| task_error(&error))??;
            merged.extend(positions.into_iter().zip(results));
        }
        merged.sort_by_key(|(position, _)| *position);
        Ok(merged.into_iter().map(|(_, result)| result).collect())
    }

    /// Sends a batch as a single request.
    async fn send_batch(&self, ops: Vec<Op>) -> Result<Vec<OpResult>, Error> {
        let slot = ops.first().map(|op| Slot::of(op.key()));
        let (ops, length) = to_proto(ops);
        let sent = ops.clone();
        let request = |session| BatchRequest { session: Some(session), ops: sent };
        let attempt = |node: NodeChannel, request| async move {
            node.kv().batch(self.request(KeyForm::Client, request)).await
        };
        let response = self.write(length, slot, request, attempt).await?;
        self.0.request_ids.observe_log_time(response.log_time_ms);
        decode_results(&ops, response.results)
    }

    /// Applies `ops` atomically and in order if every comparison holds. Otherwise changes nothing
    /// and returns `None`.
    ///
    /// A transaction whose keys belong to several groups is slower.
    ///
    /// # Errors
    /// See [`Error`].
    ///
    /// # Cancel safety
    /// See [`Client::set`].
    pub async fn transaction(
        &self,
        compares: impl IntoIterator<Item = Compare>,
        ops: impl IntoIterator<Item = Op>,
    ) -> Result<Option<Vec<OpResult>>, Error> {
        let compares: Vec<_> = compares
            .into_iter()
            .map(|Compare { key, version }| proto::Compare { key, version: version.0 })
            .collect();
        let ops: Vec<Op> = ops.into_iter().collect();
        let key = ops.first().map(Op::key).or(compares.first().map(|compare| &compare.key));
        let slot = key.map(|key| Slot::of(key));
        let (ops, length) = to_proto(ops);
        let length = length + compares.iter().map(|compare| compare.key.len()).sum::<usize>();
        let sent = ops.clone();
        let request = |session| TransactionRequest { session: Some(session), compares, ops: sent };
        let attempt = |node: NodeChannel, request| async move {
            node.kv().transaction(self.request(KeyForm::Client, request)).await
        };
        let response = self.write(length, slot, request, attempt).await?;
        self.0.request_ids.observe_log_time(response.log_time_ms);
        match response.succeeded {
            true => decode_results(&ops, response.results).map(Some),
            false => Ok(None),
        }
    }

    /// Executes a Redis key command, such as `["HGETALL", "user:1"]`. Writes are applied exactly
    /// once.
    ///
    /// Blocking commands return immediately. Scripts, connection commands and server commands
    /// require a Redis client. Replies to reads are limited to 44 MiB by default, so read larger collections
    /// incrementally, for example with `HSCAN` or `ZRANGE`.
    ///
    /// # Errors
    /// See [`Error`]. Redis error replies such as `WRONGTYPE` become [`Error::NotApplied`].
    ///
    /// # Cancel safety
    /// See [`Client::set`].
    pub async fn command<A: AsRef<[u8]>>(
        &self,
        args: impl IntoIterator<Item = A>,
    ) -> Result<Reply, Error> {
        let args: Vec<Bytes> = args.into_iter().map(to_bytes).collect();
        let length = args.iter().map(Bytes::len).sum();
        // The first argument is usually a key. A wrong guess is harmless, since any node accepts
        // the command.
        let slot = args.get(1).map(|key| Slot::of(key));
        let request = |session| CommandRequest { session: Some(session), args };
        let attempt = |node: NodeChannel, request| async move { node.kv().command(request).await };
        let response = self.write(length, slot, request, attempt).await?;
        self.0.request_ids.observe_log_time(response.log_time_ms);
        Ok(response.reply.map_or(Reply::Nil, Reply::from))
    }

    /// Returns the cluster status as seen by the preferred node.
    ///
    /// # Errors
    /// [`Error::MayRetry`] if no node responds in time.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn status(&self) -> Result<Status, Error> {
        let attempt = |node: NodeChannel, request| async move { node.kv().status(request).await };
        let response = self.call(CallKind::Idempotent, StatusRequest {}, attempt).await?;
        Ok(Status {
            cluster_id: response.cluster_id,
            node: response.node,
            version: response.version,
            leader: (response.leader != 0).then_some(response.leader),
            endpoints: response.endpoints.into_iter().map(|end| (end.node, end.grpc)).collect(),
        })
    }

    /// Returns whether the store is known to be sharded. If so, operations within one hash slot are
    /// cheaper.
    pub fn is_sharded(&self) -> bool {
        self.0.nodes.is_sharded()
    }

    /// Returns a client whose batches and transactions belong to the [live
    /// import](Client::begin_import) with this epoch. They see nothing as expired, and fail with
    /// `FENCED` once the epoch is over.
    #[must_use]
    pub fn with_import_epoch(&self, epoch: u64) -> Self {
        Self(Arc::clone(&self.0), Some(epoch))
    }

    /// Adds the metadata to a batch or a transaction.
    fn request<T>(&self, form: KeyForm, message: T) -> tonic::Request<T> {
        with_import_epoch(form.request(message), self.1)
    }

    pub(crate) fn observe_log_time(&self, millis: u64) {
        self.0.request_ids.observe_log_time(millis);
    }

    pub(crate) fn options(&self) -> Options {
        self.0.options.clone()
    }

    /// Returns the addresses of all known nodes.
    pub(crate) fn addresses(&self) -> Vec<String> {
        self.0.nodes.addresses()
    }

    pub(crate) async fn call<R, T, F>(
        &self,
        kind: CallKind,
        request: R,
        attempt: impl Fn(NodeChannel, R) -> F,
    ) -> Result<T, Error>
    where
        R: Clone,
        F: Future<Output = Result<Response<T>, tonic::Status>>,
    {
        self.call_slot(kind, None, request, attempt).await
    }

    /// Sends an idempotent call once, to the preferred node, and waits for up to `timeout`.
    pub(crate) async fn call_once<R, T, F>(
        &self,
        timeout: Duration,
        request: R,
        attempt: impl Fn(NodeChannel, R) -> F,
    ) -> Result<T, Error>
    where
        R: Clone,
        F: Future<Output = Result<Response<T>, tonic::Status>>,
    {
        let options = Options { timeout, attempt_timeout: timeout, ..self.options() };
        retry(&self.0.nodes, &options, CallKind::Probe, None, request, attempt).await
    }

    /// Sends a call to the leader of `slot` if known, and refreshes stale routes in the background.
    async fn call_slot<R, T, F>(
        &self,
        kind: CallKind,
        slot: Option<Slot>,
        request: R,
        attempt: impl Fn(NodeChannel, R) -> F,
    ) -> Result<T, Error>
    where
        R: Clone,
        F: Future<Output = Result<Response<T>, tonic::Status>>,
    {
        self.refresh_stale_routes();
        retry(&self.0.nodes, &self.0.options, kind, slot, request, attempt).await
    }

    fn refresh_stale_routes(&self) {
        if self.0.options.discover && self.0.nodes.claim_refresh() {
            let client = self.clone();
            tokio::spawn(async move {
                let ClientCore { nodes, options, .. } = &*client.0;
                if let Ok(status) = fetch_status(nodes, options).await {
                    nodes.update(&status, options);
                }
                nodes.finish_refresh();
            });
        }
    }

    /// Sends an exactly-once write of `length` bytes to `slot`. `request` builds the message from
    /// its request id.
    pub(crate) async fn write<R, T, F>(
        &self,
        length: usize,
        slot: Option<Slot>,
        request: impl FnOnce(Session) -> R,
        attempt: impl Fn(NodeChannel, R) -> F,
    ) -> Result<T, Error>
    where
        R: Clone,
        F: Future<Output = Result<Response<T>, tonic::Status>>,
    {
        let inner = &*self.0;
        let limit = inner.entry_bytes_max.load(Ordering::Relaxed);
        if length as u64 > limit {
            let message = format!("{length} bytes of keys and values, the limit is {limit}");
            return Err(Error::not_applied(FailureCode::TooLarge, message));
        }
        if inner.request_ids.is_stale(inner.options.timeout) {
            let session_info = open_session(&inner.nodes, &inner.options).await?;
            inner.request_ids.set_retention(Duration::from_millis(session_info.retention_ms));
            inner.request_ids.observe_log_time(session_info.log_time_ms);
            inner.entry_bytes_max.store(session_info.entry_bytes_max, Ordering::Relaxed);
        }
        let request_id = inner.request_ids.allocate();
        // Hold the id until the call returns, so that the low-water mark cannot pass it.
        let response = self
            .call_slot(CallKind::Deduplicated, slot, request(request_id.session.clone()), attempt)
            .await;
        if let Err(Error::Unknown { reason: FailureCode::Expired, .. }) = response {
            inner.request_ids.invalidate_log_time();
        }
        response
    }
}

impl std::fmt::Debug for Client {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Client").field("options", &self.0.options).finish_non_exhaustive()
    }
}

async fn open_session(nodes: &NodePool, options: &Options) -> Result<OpenSessionResponse, Error> {
    let attempt = |node: NodeChannel, request| async move { node.kv().open_session(request).await };
    retry(nodes, options, CallKind::Idempotent, None, OpenSessionRequest {}, attempt).await
}

async fn fetch_status(nodes: &NodePool, options: &Options) -> Result<StatusResponse, Error> {
    let attempt = |node: NodeChannel, request| async move { node.kv().status(request).await };
    retry(nodes, options, CallKind::Idempotent, None, StatusRequest {}, attempt).await
}

fn task_error(error: &tokio::task::JoinError) -> Error {
    Error::Unknown { reason: Reason::Internal, message: error.to_string() }
}

fn to_bytes(bytes: impl AsRef<[u8]>) -> Bytes {
    Bytes::copy_from_slice(bytes.as_ref())
}

/// Converts operations to protobuf, and returns their total key and value bytes.
fn to_proto(ops: impl IntoIterator<Item = Op>) -> (Vec<proto::Op>, usize) {
    let mut length = 0;
    let ops = ops.into_iter().map(|op| {
        length += op.len();
        op.into()
    });
    (ops.collect(), length)
}

fn decode_results(
    ops: &[proto::Op],
    results: Vec<proto::OpResult>,
) -> Result<Vec<OpResult>, Error> {
    if results.len() != ops.len() {
        let message = format!("{} results for {} operations", results.len(), ops.len());
        return Err(Error::Unknown { reason: FailureCode::Internal, message });
    }
    Ok(ops.iter().zip(results).map(|(op, result)| OpResult::from_proto(op, result)).collect())
}
