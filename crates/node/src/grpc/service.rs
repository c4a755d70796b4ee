//! The `Kv` gRPC service, which translates calls to core requests and answers to responses.

use std::sync::Arc;

use bytes::Bytes;
use kontiki_commands::command::import::{ImportFence, is_import};
use kontiki_commands::command::keys::{Del, Exists};
use kontiki_commands::command::record::AwaitRecord;
use kontiki_commands::command::settings::{
    COUNTER_MAX, ChangeSettings, Setting, SettingsChange, StoreSettings,
};
use kontiki_commands::command::strings::Append;
use kontiki_commands::command::{MAX_VALUE_BYTES, Parsed, Read, Write};
use kontiki_commands::{Proposal, WriteRequest, check_client_key, check_existing_key};
use kontiki_driver::{Call, Completion, answer_to_reply, to_net_failure};
use kontiki_net::proto::kv_server::Kv;
use kontiki_net::proto::{self, op};
use kontiki_net::{Failure as NetFailure, FailureCode, KeyForm};
use kontiki_routing::{
    Caller, FIRST_GROUP, RETENTION_MILLIS, RequestBody, RoutingTable, SessionWrite, Target,
};
use kontiki_session::CrossSlot;
use kontiki_types::{ClientId, ClusterVersion, LogTime, Seq, Slot};
use kontiki_values::Reply;
use tokio::sync::oneshot;
use tonic::{Response, Status};

use crate::audit::Actor;
use crate::backup::lineage;
use crate::grpc::load::{self, set};
use crate::input::{Input, LoopInput};
use crate::shared::Shared;

/// The error for a multi-slot command in a sharded store with `cross-slot = "refuse"`.
const CROSS_SLOT: &str = "CROSSSLOT the keys are in different slots, which may belong to \
    different groups; keys with the same {tag} are in one slot";

/// The `Kv` service of a running node.
pub(crate) struct KvService(pub(crate) Arc<Shared>);

type RpcResult<T> = Result<Response<T>, Status>;

impl KvService {
    pub(crate) async fn ask(&self, to: Target, body: RequestBody) -> Result<Reply, Status> {
        let log_time = self.0.local.log_time();
        let answer = self.submit(to, body).await.map_err(|_| shutting_down())?;
        Ok(answer_to_reply(answer.with_logged_failure(), log_time)?)
    }

    /// Sends a request to the core, and returns the receiver of its answer.
    pub(crate) fn submit(
        &self,
        to: Target,
        body: RequestBody,
    ) -> oneshot::Receiver<kontiki_routing::Response> {
        let (sender, receiver) = oneshot::channel();
        let ticket = self.0.local.registry.register_call(sender);
        let caller = Caller { connection: 0, ticket };
        self.0.local.events.send(Input::Ask { to, caller, body });
        receiver
    }

    pub(crate) async fn read(&self, read: Read) -> Result<Reply, Status> {
        self.0.local.await_topology().await.map_err(to_net_failure)?;
        self.ask(self.route_read(&read)?, RequestBody::Read(read)).await
    }

    /// Routes a read. Fails if the store is sharded and the keys span slots.
    pub(crate) fn route_read(&self, read: &Read) -> Result<Target, Status> {
        let mut keys = 0;
        read.each_key(&mut |_| keys += 1);
        self.target(read.slot(), keys)
    }

    /// Routes a command with `keys` keys. `slot` is their common slot, if there is one.
    fn target(&self, slot: Option<Slot>, keys: usize) -> Result<Target, Status> {
        if !self.0.local.routing_table().is_sharded() {
            return Ok(Target::Group(FIRST_GROUP));
        }
        match slot {
            Some(slot) => Ok(Target::Slot(slot)),
            None if keys == 0 => Ok(Target::Slot(Slot::default())),
            None => Err(invalid(CROSS_SLOT)),
        }
    }

    pub(crate) async fn write(
        &self,
        session: Option<proto::Session>,
        write: Write,
    ) -> Result<Reply, Status> {
        let session =
            session.ok_or_else(|| invalid("the session field (request id) is missing"))?;
        let id: [u8; ClientId::BYTES] = session
            .client_id
            .as_ref()
            .try_into()
            .map_err(|_| invalid("client_id must have 20 bytes"))?;
        if session.seq == 0 || session.low > session.seq {
            return Err(invalid("seq must be at least 1 and low at most seq"));
        }
        self.0.local.await_topology().await.map_err(to_net_failure)?;
        let mut command = Vec::new();
        write.encode(&mut command);
        if command.len() > self.request_bytes_max().saturating_add(load::allowance(&write)) {
            let (bytes, limit) = (command.len(), self.0.local.request_limit());
            let message = format!("the write has {bytes} bytes, which exceeds {limit}");
            return Err(NetFailure::not_applied(FailureCode::TooLarge, message).into());
        }
        let routing = self.0.local.routing_table();
        // Every gateway must choose the same slot, since it stores the completion record.
        let to = routing.target(write.slot().unwrap_or_else(|| write.home_slot()));
        let spans_slots = routing.is_sharded()
            && write.slot().is_none()
            && !Parsed::Write(write.clone()).keys().is_empty();
        if spans_slots
            && self.0.local.settings.cross_slot == CrossSlot::Refuse
            && !is_import(&write)
        {
            return Err(invalid(CROSS_SLOT));
        }
        let (client, seq) = (ClientId::from_bytes(&id), Seq(session.seq));
        let request = WriteRequest {
            client,
            seq,
            low: Seq(session.low),
            deadline: LogTime(session.deadline_ms),
            precondition: None,
            // A retry through a node of 0.6.0 must find the completion record in the same slot.
            slot: if spans_slots { write.home_slot() } else { write.slot().unwrap_or_default() },
            command: command.into(),
        };
        let proposal = Proposal::write(LogTime(0), request).to_bytes();
        self.ask(to, RequestBody::Write(SessionWrite { client, seq, proposal })).await
    }

    /// Returns the limit on a write. A margin lets a backup restore the longest string that a Redis
    /// client can set, since a load takes more bytes in the log.
    fn request_bytes_max(&self) -> usize {
        const MARGIN_BYTES: usize = 1 << 10;
        let limit = self.0.local.request_limit().bytes;
        limit + if limit > self.0.local.settings.entry_bytes_max() { MARGIN_BYTES } else { 0 }
    }

    /// Fails during the restore at bootstrap, which itself uses only stored keys.
    fn check_loaded(&self) -> Result<(), Status> {
        let error = |reason: String| NetFailure::may_retry(FailureCode::NoLeader, reason).into();
        self.0.control.loading().map(error).map_or(Ok(()), Err)
    }

    /// Records the bulk operation that a call announces, if any.
    fn audit_announcement<T>(&self, request: &tonic::Request<T>) -> Result<(), Status> {
        let Some(words) = request.metadata().get_bin(kontiki_client::AUDIT_METADATA) else {
            return Ok(());
        };
        self.check_loaded()?;
        let words = words.to_bytes().unwrap_or_default();
        let action: Vec<&[u8]> = words.split(|byte| *byte == 0).collect();
        // A client must not be able to forge the records of other actions.
        let [b"backup" | b"export" | b"restore" | b"import", ..] = action[..] else {
            return Err(invalid("only a backup, export, restore or import can be announced"));
        };
        self.0.local.audit.record(Actor::Grpc(kontiki_net::caller_address(request)), &action);
        Ok(())
    }

    /// Converts a key's stored version to the one that clients see, which a restore raises.
    fn public_version(&self, stored: u64) -> u64 {
        if stored == 0 { 0 } else { stored.wrapping_add(self.version_base()) }
    }

    /// Undoes [`Self::public_version`]. A version from before a restore matches no key.
    async fn stored_version(&self, public: u64) -> Result<u64, Status> {
        const NEVER_ISSUED: u64 = 1 << 61;
        if public.saturating_sub(self.version_base()) >= COUNTER_MAX {
            // This node may lack the record of a restore, which any answer brings.
            self.read(Exists { keys: Vec::new() }.into()).await?;
        }
        let stored = public.checked_sub(self.version_base()).filter(|stored| *stored > 0);
        Ok(stored.unwrap_or(if public == 0 { 0 } else { NEVER_ISSUED }))
    }

    fn version_base(&self) -> u64 {
        self.0.clients.pubsub.users.version_base()
    }

    /// Splits a reply into a key's value and its public version.
    fn parse_versioned(&self, reply: Reply) -> (Option<Bytes>, u64) {
        let Reply::Array(parts) = reply else { return (None, 0) };
        let (value, version) = match &parts[..] {
            [Reply::Bulk(value), Reply::Integer(version)] => (Some(value.clone()), *version),
            [.., Reply::Integer(version)] => (None, *version),
            _ => (None, 0),
        };
        (value, self.public_version(version.cast_unsigned()))
    }

    fn now(&self) -> u64 {
        self.0.local.log_time().0
    }
}

#[tonic::async_trait]
impl Kv for KvService {
    async fn open_session(
        &self,
        _request: tonic::Request<proto::OpenSessionRequest>,
    ) -> RpcResult<proto::OpenSessionResponse> {
        // Do a linearizable read first, or a lagging node would return a stale log time.
        self.read(Exists { keys: Vec::new() }.into()).await?;
        Ok(Response::new(proto::OpenSessionResponse {
            log_time_ms: self.now(),
            retention_ms: RETENTION_MILLIS,
            entry_bytes_max: self.request_bytes_max() as u64,
        }))
    }

    async fn get(
        &self,
        request: tonic::Request<proto::GetRequest>,
    ) -> RpcResult<proto::GetResponse> {
        self.check_loaded()?;
        let key = request.into_inner().key;
        check_existing_key(&key).map_err(error_reply_status)?;
        let reply = self.read(Read::GetWithVersion { key }).await?;
        let (value, version) = self.parse_versioned(reply);
        Ok(Response::new(proto::GetResponse {
            found: value.is_some(),
            value: value.unwrap_or_default(),
            version,
            log_time_ms: self.now(),
        }))
    }

    async fn set(
        &self,
        request: tonic::Request<proto::SetRequest>,
    ) -> RpcResult<proto::SetResponse> {
        self.check_loaded()?;
        let proto::SetRequest { session, key, value } = request.into_inner();
        check_client_key(&key).map_err(error_reply_status)?;
        // Reading the value back would store it again, in the completion record. 0.6.0 does so up
        // to this size, and a retry through one of its nodes must log the same command.
        let version = match value.len() > MAX_VALUE_BYTES {
            true => Parsed::Read(Read::Versions { keys: vec![key.clone()] }),
            false => read_version(key.clone()),
        };
        let commands = vec![Parsed::Write(set(key, value, 0)), version];
        let mut replies =
            self.transaction(session, None, Vec::new(), commands).await?.unwrap_or_default();
        let (_, version) = self.parse_versioned(replies.pop().unwrap_or(Reply::Nil));
        Ok(Response::new(proto::SetResponse { version, log_time_ms: self.now() }))
    }

    async fn put_if_version(
        &self,
        request: tonic::Request<proto::PutIfVersionRequest>,
    ) -> RpcResult<proto::SetResponse> {
        self.check_loaded()?;
        let proto::PutIfVersionRequest { session, key, value, version } = request.into_inner();
        check_client_key(&key).map_err(error_reply_status)?;
        let version = self.stored_version(version).await?;
        let reply = self.write(session, Write::PutIfVersion { key, value, version }).await?;
        let Reply::Array(parts) = reply else { return Err(unexpected()) };
        let [Reply::Integer(put), Reply::Integer(version)] = parts[..] else {
            return Err(unexpected());
        };
        let version = self.public_version(version.cast_unsigned());
        if put == 1 {
            Ok(Response::new(proto::SetResponse { version, log_time_ms: self.now() }))
        } else {
            Err(NetFailure::version_mismatch(version).at(self.now()).into())
        }
    }

    async fn append(
        &self,
        request: tonic::Request<proto::AppendRequest>,
    ) -> RpcResult<proto::AppendResponse> {
        self.check_loaded()?;
        let proto::AppendRequest { session, key, value } = request.into_inner();
        check_client_key(&key).map_err(error_reply_status)?;
        let append = Append { key: key.clone(), value };
        let commands = vec![append.into(), read_version(key)];
        let replies =
            self.transaction(session, None, Vec::new(), commands).await?.unwrap_or_default();
        let [length, version] = &replies[..] else { return Err(unexpected()) };
        let length = match length {
            Reply::Integer(length) => length.cast_unsigned(),
            Reply::Error(line) => return Err(invalid(&String::from_utf8_lossy(line))),
            _ => return Err(unexpected()),
        };
        let (_, version) = self.parse_versioned(version.clone());
        Ok(Response::new(proto::AppendResponse { length, version, log_time_ms: self.now() }))
    }

    async fn delete(
        &self,
        request: tonic::Request<proto::DeleteRequest>,
    ) -> RpcResult<proto::DeleteResponse> {
        self.check_loaded()?;
        let proto::DeleteRequest { session, key } = request.into_inner();
        check_existing_key(&key).map_err(error_reply_status)?;
        let reply = self.write(session, Del { keys: vec![key] }.into()).await?;
        let found = reply == Reply::Integer(1);
        Ok(Response::new(proto::DeleteResponse { found, log_time_ms: self.now() }))
    }

    async fn batch(
        &self,
        request: tonic::Request<proto::BatchRequest>,
    ) -> RpcResult<proto::BatchResponse> {
        let (form, epoch) = (KeyForm::of(&request), kontiki_net::import_epoch_of(&request));
        let mode = request.metadata().get(kontiki_client::LOAD_METADATA);
        let (is_load, if_absent) =
            (mode.is_some(), mode.is_some_and(|mode| mode == kontiki_client::LOAD_IF_ABSENT));
        let proto::BatchRequest { session, ops } = request.into_inner();
        if form == KeyForm::Client {
            self.check_loaded()?;
            check_keys(&ops)?;
        }
        let results = if is_load && let Some(commands) = load::commands(&ops, if_absent) {
            let replies = self.transaction(session, epoch, Vec::new(), commands).await?;
            let replies = replies.ok_or_else(unexpected)?;
            load::check(&ops, &replies, self.now())?;
            let result =
                |reply| proto::OpResult { found: !load::is_kept(reply), ..Default::default() };
            replies.iter().filter(|_| if_absent).map(result).collect()
        } else {
            self.execute_ops(session, epoch, Vec::new(), ops).await?.unwrap_or_default()
        };
        Ok(Response::new(proto::BatchResponse { results, log_time_ms: self.now() }))
    }

    async fn transaction(
        &self,
        request: tonic::Request<proto::TransactionRequest>,
    ) -> RpcResult<proto::TransactionResponse> {
        let (form, epoch) = (KeyForm::of(&request), kontiki_net::import_epoch_of(&request));
        let proto::TransactionRequest { session, compares, ops } = request.into_inner();
        if form == KeyForm::Client {
            self.check_loaded()?;
            compares
                .iter()
                .try_for_each(|compare| check_existing_key(&compare.key))
                .map_err(error_reply_status)?;
            check_keys(&ops)?;
        }
        let mut compare = Vec::with_capacity(compares.len());
        for proto::Compare { key, version } in compares {
            compare.push((key, self.stored_version(version).await?));
        }
        let results = self.execute_ops(session, epoch, compare, ops).await?;
        Ok(Response::new(proto::TransactionResponse {
            succeeded: results.is_some(),
            results: results.unwrap_or_default(),
            log_time_ms: self.now(),
        }))
    }

    async fn command(
        &self,
        request: tonic::Request<proto::CommandRequest>,
    ) -> RpcResult<proto::CommandResponse> {
        if KeyForm::of(&request) == KeyForm::Stored {
            let epoch = kontiki_net::import_epoch_of(&request);
            return self.stage(request.into_inner(), epoch).await.map(Response::new);
        }
        self.check_loaded()?;
        self.0.local.await_topology().await.map_err(to_net_failure)?;
        let caller = kontiki_net::caller_address(&request);
        self.execute_command(request.into_inner(), caller).await.map(Response::new)
    }

    async fn import(
        &self,
        request: tonic::Request<proto::ImportRequest>,
    ) -> RpcResult<proto::ImportResponse> {
        self.check_loaded()?;
        self.0.local.await_topology().await.map_err(to_net_failure)?;
        let caller = kontiki_net::caller_address(&request);
        self.execute_import(request.into_inner(), caller).await.map(Response::new)
    }

    async fn import_status(
        &self,
        _request: tonic::Request<proto::ImportStatusRequest>,
    ) -> RpcResult<proto::ImportStatusResponse> {
        Ok(Response::new(proto::ImportStatusResponse { state: self.import_state().await? }))
    }

    async fn merge_lineage(
        &self,
        request: tonic::Request<proto::MergeLineageRequest>,
    ) -> RpcResult<proto::MergeLineageResponse> {
        let merged = lineage::serve(&self.0.control, request.into_inner()).await;
        merged.map(Response::new).map_err(Status::unavailable)
    }

    async fn finish_restore(
        &self,
        request: tonic::Request<proto::FinishRestoreRequest>,
    ) -> RpcResult<proto::FinishRestoreResponse> {
        let proto::FinishRestoreRequest { session, settings, adopts_settings } =
            request.into_inner();
        self.0.local.await_topology().await.map_err(to_net_failure)?;
        if self.0.local.routing_table().cluster_version() < ClusterVersion::SEVENTH {
            return Err(Status::unimplemented("the store is not upgraded yet"));
        }
        let StoreSettings { mut values, version_base, .. } = StoreSettings::read(&settings);
        // The old replication factor suited the old nodes, and may be unsafe on these.
        values.retain(|setting, _| adopts_settings && *setting != Setting::Replicas);
        let change = ChangeSettings::new(SettingsChange::Restored { values, version_base });
        self.write(session, change.into()).await?;
        // The versions of a group without the record would be the old ones on some nodes.
        match self
            .ask(Target::Replica(FIRST_GROUP), RequestBody::Read(AwaitRecord {}.into()))
            .await?
        {
            Reply::Ok => Ok(Response::new(proto::FinishRestoreResponse {})),
            _ => Err(NetFailure::unknown(
                FailureCode::NoLeader,
                "a group has not confirmed the restore",
            )
            .into()),
        }
    }

    async fn key_usage(
        &self,
        _: tonic::Request<proto::KeyUsageRequest>,
    ) -> RpcResult<proto::KeyUsageResponse> {
        Ok(Response::new(self.usage()))
    }

    async fn describe_store(
        &self,
        request: tonic::Request<proto::DescribeStoreRequest>,
    ) -> RpcResult<proto::DescribeStoreResponse> {
        self.description(request.into_inner()).await.map(Response::new)
    }

    async fn status(
        &self,
        request: tonic::Request<proto::StatusRequest>,
    ) -> RpcResult<proto::StatusResponse> {
        self.audit_announcement(&request)?;
        let (sender, receiver) = oneshot::channel();
        self.0.local.events.send(LoopInput::Status(sender));
        let report = receiver.await.map_err(|_| Status::unavailable("the node is stopping"))?;
        let endpoints = report
            .nodes
            .into_iter()
            .map(|(info, _)| proto::Endpoint { node: info.id.0, grpc: info.grpc });
        let routing = self.0.local.routing_table();
        let leader = routing.leader(FIRST_GROUP).map_or(0, |leader| leader.0);
        Ok(Response::new(proto::StatusResponse {
            cluster_id: self.0.control.cluster,
            node: self.0.local.id.0,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            leader,
            log_time_ms: self.now(),
            endpoints: endpoints.collect(),
            routes: routes(&routing),
            sharded: routing.is_sharded(),
        }))
    }

    async fn open_view(
        &self,
        request: tonic::Request<proto::OpenViewRequest>,
    ) -> RpcResult<proto::OpenViewResponse> {
        self.check_loaded()?;
        self.0.local.await_topology().await.map_err(to_net_failure)?;
        self.handle_open_view(request.into_inner()).await.map(Response::new)
    }

    async fn rest(
        &self,
        _request: tonic::Request<proto::RestRequest>,
    ) -> RpcResult<proto::Resting> {
        self.check_loaded()?;
        self.0.local.await_topology().await.map_err(to_net_failure)?;
        match self.0.local.call(Call::AcquireBarrier).await {
            Some(Completion::BarrierAcquired(barrier)) => Ok(Response::new(barrier?)),
            _ => Err(shutting_down()),
        }
    }

    async fn end_rest(
        &self,
        request: tonic::Request<proto::Resting>,
    ) -> RpcResult<proto::EndRestResponse> {
        match self.0.local.call(Call::ReleaseBarrier(request.into_inner())).await {
            Some(Completion::BarrierReleased(lasted)) => {
                Ok(Response::new(proto::EndRestResponse { lasted: lasted? }))
            }
            _ => Err(shutting_down()),
        }
    }

    async fn read_view(
        &self,
        request: tonic::Request<proto::ReadViewRequest>,
    ) -> RpcResult<proto::ReadViewResponse> {
        self.handle_read_view(request.into_inner()).await.map(Response::new)
    }

    async fn cut_view(
        &self,
        request: tonic::Request<proto::CutViewRequest>,
    ) -> RpcResult<proto::CutViewResponse> {
        self.handle_cut_view(request.into_inner()).await.map(Response::new)
    }

    async fn keep_view(
        &self,
        request: tonic::Request<proto::KeepViewRequest>,
    ) -> RpcResult<proto::KeepViewResponse> {
        self.view(request.into_inner().view)?;
        Ok(Response::new(proto::KeepViewResponse {}))
    }

    async fn close_view(
        &self,
        request: tonic::Request<proto::CloseViewRequest>,
    ) -> RpcResult<proto::CloseViewResponse> {
        self.0.views.close(request.into_inner().view);
        Ok(Response::new(proto::CloseViewResponse {}))
    }
}

impl KvService {
    /// Executes commands atomically. Returns `None` if a comparison failed.
    async fn transaction(
        &self,
        session: Option<proto::Session>,
        import_epoch: Option<u64>,
        compare: Vec<(Bytes, u64)>,
        mut commands: Vec<Parsed>,
    ) -> Result<Option<Vec<Reply>>, Status> {
        if let Some(epoch) = import_epoch {
            commands.insert(0, ImportFence { epoch }.into());
        }
        match self.write(session, Write::Transaction { compare, commands }).await? {
            Reply::Array(replies) => {
                Ok(Some(replies.into_iter().skip(import_epoch.iter().len()).collect()))
            }
            Reply::NilArray => Ok(None),
            _ => Err(unexpected()),
        }
    }

    /// Executes a step of a staged load. It is a transaction, which can carry an importer's fence.
    async fn stage(
        &self,
        proto::CommandRequest { session, args }: proto::CommandRequest,
        import_epoch: Option<u64>,
    ) -> Result<proto::CommandResponse, Status> {
        let step = load::staging_step(&args)
            .ok_or_else(|| invalid("a command with stored keys must be a step of a staged load"))?;
        let replies = self.transaction(session, import_epoch, Vec::new(), vec![step]).await?;
        match replies.and_then(|mut replies| replies.pop()).ok_or_else(unexpected)? {
            Reply::Bulk(status) => Ok(proto::CommandResponse {
                reply: Some(proto::CommandReply {
                    reply: Some(proto::command_reply::Reply::Text(status)),
                }),
                log_time_ms: self.now(),
            }),
            error => Err(error_reply_status(error)),
        }
    }

    async fn execute_ops(
        &self,
        session: Option<proto::Session>,
        import_epoch: Option<u64>,
        compare: Vec<(Bytes, u64)>,
        ops: Vec<proto::Op>,
    ) -> Result<Option<Vec<proto::OpResult>>, Status> {
        let ops: Vec<op::Op> = ops
            .into_iter()
            .map(|op| op.op.ok_or_else(|| invalid("an operation is empty")))
            .collect::<Result<_, _>>()?;
        // Follow each set or append with a read of the resulting version.
        let commands = ops.iter().flat_map(|op| match op {
            op::Op::Get(get) => vec![read_version(get.key.clone())],
            op::Op::Set(args) if args.kind != 0 => {
                let version = Read::Versions { keys: vec![args.key.clone()] };
                vec![Parsed::Write(load::put_row(args)), Parsed::Read(version)]
            }
            op::Op::Set(args) => {
                vec![Parsed::Write(load::put_row(args)), read_version(args.key.clone())]
            }
            op::Op::Append(args) => vec![
                Append { key: args.key.clone(), value: args.value.clone() }.into(),
                read_version(args.key.clone()),
            ],
            op::Op::Delete(args) => vec![Del { keys: vec![args.key.clone()] }.into()],
        });
        let Some(replies) =
            self.transaction(session, import_epoch, compare, commands.collect()).await?
        else {
            return Ok(None);
        };
        let mut index = 0;
        for (nth, op) in ops.iter().enumerate() {
            let is_write = matches!(op, op::Op::Set(_) | op::Op::Append(_));
            if let Some(Reply::Error(line)) = replies.get(index).filter(|_| is_write) {
                return Err(load::partial_failure(nth, line).into());
            }
            index += 1 + usize::from(is_write);
        }
        let mut replies = replies.into_iter();
        let mut next = || replies.next().unwrap_or(Reply::Nil);
        let results = ops.iter().map(|op| match op {
            op::Op::Get(_) => {
                let (value, version) = self.parse_versioned(next());
                let found = value.is_some();
                proto::OpResult { found, value: value.unwrap_or_default(), version, length: 0 }
            }
            op::Op::Set(_) => {
                next();
                let (_, version) = self.parse_versioned(next());
                proto::OpResult { found: true, version, ..proto::OpResult::default() }
            }
            op::Op::Append(_) => {
                let length = match next() {
                    Reply::Integer(length) => length.cast_unsigned(),
                    _ => 0,
                };
                let (_, version) = self.parse_versioned(next());
                proto::OpResult { found: true, version, length, ..proto::OpResult::default() }
            }
            op::Op::Delete(_) => {
                let found = next() == Reply::Integer(1);
                proto::OpResult { found, ..proto::OpResult::default() }
            }
        });
        Ok(Some(results.collect()))
    }
}

/// Returns the maximal slot ranges that have the same leader.
fn routes(routing: &RoutingTable) -> Vec<proto::Route> {
    let runs: Vec<_> = match &routing.configuration {
        Some(configuration) => configuration.runs().collect(),
        None => vec![(Slot::default(), Slot::LAST, Some(FIRST_GROUP))],
    };
    let mut routes: Vec<proto::Route> = Vec::new();
    for (first, last, owner) in runs {
        let Some(node) = owner.and_then(|owner| routing.leader(owner)) else { continue };
        let (first_slot, last_slot) = (first.get().into(), last.get().into());
        match routes.last_mut() {
            Some(run) if run.node == node.0 && run.last_slot + 1 == first_slot => {
                run.last_slot = last_slot;
            }
            _ => routes.push(proto::Route { first_slot, last_slot, node: node.0 }),
        }
    }
    routes
}

fn read_version(key: Bytes) -> Parsed {
    Parsed::Read(Read::GetWithVersion { key })
}

pub(crate) fn shutting_down() -> Status {
    NetFailure::unknown(FailureCode::ShuttingDown, "the node is shutting down").into()
}

pub(crate) fn invalid(message: &str) -> Status {
    NetFailure::not_applied(FailureCode::Invalid, message).into()
}

pub(crate) fn unexpected() -> Status {
    NetFailure::unknown(FailureCode::Internal, "the state machine gave an unexpected reply").into()
}

/// Checks the keys of a client's operations.
fn check_keys(ops: &[proto::Op]) -> Result<(), Status> {
    let check = |op: &op::Op| match op {
        op::Op::Set(set) => check_client_key(&set.key),
        op::Op::Append(append) => check_client_key(&append.key),
        op::Op::Get(get) => check_existing_key(&get.key),
        op::Op::Delete(delete) => check_existing_key(&delete.key),
    };
    ops.iter().filter_map(|op| op.op.as_ref()).try_for_each(check).map_err(error_reply_status)
}

/// Returns the status for the error reply to a request that was not executed.
pub(crate) fn error_reply_status(error: Reply) -> Status {
    match error {
        Reply::Error(line) => invalid(&String::from_utf8_lossy(&line)),
        _ => unexpected(),
    }
}
