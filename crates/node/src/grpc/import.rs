//! Live imports over the native API.

use std::net::SocketAddr;

use bytes::Bytes;
use kontiki_commands::command::import::{
    IMPORT_KEY, ImportAction, ImportCheckpoint, ImportOutcome, ImportState, ImportStep,
};
use kontiki_commands::command::strings::Get;
use kontiki_commands::command::txn::encoding::decode_field;
use kontiki_commands::command::txn::publish::Publish;
use kontiki_commands::command::{Parsed, parse_in};
use kontiki_commands::table;
use kontiki_net::proto::import_request::Action;
use kontiki_net::proto::import_response::Verdict;
use kontiki_net::proto::{self, ImportCommand, ImportRequest, ImportResponse};
use kontiki_types::{ClusterVersion, DATABASES, LogTime};
use kontiki_values::Reply;
use tonic::Status;

use crate::audit::Actor;
use crate::grpc::service::{KvService, invalid, unexpected};

/// The maximum size of a checkpoint, which every batch logs twice: as a value and in its reply.
const CHECKPOINT_BYTES_MAX: usize = 4096;

impl KvService {
    /// Returns the state of the live import, if there is one. Linearizable.
    pub(crate) async fn import_state(&self) -> Result<Option<proto::ImportState>, Status> {
        Ok(match self.read(Get { key: IMPORT_KEY.clone() }.into()).await? {
            Reply::Bulk(bytes) => decode_field(&bytes).ok().map(state_to_proto),
            _ => None,
        })
    }

    /// Executes a step of a live import.
    pub(crate) async fn execute_import(
        &self,
        request: ImportRequest,
        caller: Option<SocketAddr>,
    ) -> Result<ImportResponse, Status> {
        let (action, audited): (_, Option<&[u8]>) = match request.action() {
            Action::Unspecified => return Err(invalid("the import action is missing")),
            Action::Apply => (ImportAction::Apply, None),
            _ if !request.commands.is_empty() => return Err(invalid("only APPLY takes commands")),
            Action::Begin => (ImportAction::Begin, Some(b"begin")),
            Action::End => (ImportAction::End, Some(b"end")),
        };
        let checkpoint = checkpoint_from_proto(request.checkpoint.unwrap_or_default())?;
        if let Some(name) = audited {
            self.0.local.audit.record(Actor::Grpc(caller), &[&b"import"[..], name]);
        }
        let mut commands = Vec::with_capacity(request.commands.len() + 1);
        let is_old = self.0.local.routing_table().cluster_version() < ClusterVersion::SEVENTH;
        let adapt = |command: Parsed| if is_old { command.for_version_6() } else { Ok(command) };
        for (index, command) in (0..).zip(&request.commands) {
            match parse_command(command).and_then(adapt) {
                Ok(command) => commands.push(command),
                Err(Reply::Error(line)) => return self.respond(ImportOutcome::Failed(index, line)),
                Err(_) => return Err(unexpected()),
            }
        }
        let expected = Some((request.expected_epoch, request.expected_revision));
        let expected = expected.filter(|(epoch, _)| *epoch > 0);
        let write = ImportStep::request(action, expected, checkpoint, commands);
        let reply = self.write(request.session, write).await?;
        self.respond(ImportOutcome::from_reply(&reply).map_err(|_| unexpected())?)
    }

    fn respond(&self, outcome: ImportOutcome) -> Result<ImportResponse, Status> {
        let (verdict, state, failed_index, error) = match outcome {
            ImportOutcome::Committed(state) => (Verdict::Committed, state, 0, Bytes::new()),
            ImportOutcome::Conflict(state) => (Verdict::Conflict, state, 0, Bytes::new()),
            ImportOutcome::Failed(index, line) => (Verdict::Failed, None, index, line),
            ImportOutcome::TooLarge(line) => (Verdict::TooLarge, None, 0, line),
            _ => return Err(unexpected()),
        };
        Ok(ImportResponse {
            verdict: verdict.into(),
            state: state.map(state_to_proto),
            failed_index,
            error: to_text(&error),
            log_time_ms: self.0.local.log_time().0,
        })
    }
}

fn parse_command(ImportCommand { database, args }: &ImportCommand) -> Result<Parsed, Reply> {
    let error = |line: &'static str| Reply::Error(line.into());
    let database = u8::try_from(*database).ok().filter(|database| *database < DATABASES);
    let database = database.ok_or_else(|| error("ERR DB index is out of range"))?;
    if args.is_empty() {
        return Err(error("ERR the command has no name"));
    }
    let entry = table::resolve(args)?;
    match (entry.name, &args[1..]) {
        (name @ ("publish" | "spublish"), [channel, payload]) => {
            let (channel, payload) = (channel.clone(), payload.clone());
            Ok(Publish { is_for_shard: name == "spublish", channel, payload }.into())
        }
        _ if entry.is_local() => {
            Err(error("ERR connection and server commands cannot be imported"))
        }
        // A replication stream has no random commands, and every retry must be identical.
        _ => parse_in(database, args, 0).map(Parsed::without_seed),
    }
}

fn checkpoint_from_proto(checkpoint: proto::ImportCheckpoint) -> Result<ImportCheckpoint, Status> {
    let proto::ImportCheckpoint { source, phase, offset, data, updated_at_ms } = checkpoint;
    if source.len() + phase.len() + data.len() > CHECKPOINT_BYTES_MAX {
        return Err(invalid(&format!("the checkpoint exceeds {CHECKPOINT_BYTES_MAX} bytes")));
    }
    let updated_at = LogTime(updated_at_ms);
    Ok(ImportCheckpoint { source: source.into(), phase: phase.into(), offset, data, updated_at })
}

fn state_to_proto(ImportState { epoch, revision, checkpoint }: ImportState) -> proto::ImportState {
    let ImportCheckpoint { source, phase, offset, data, updated_at } = checkpoint;
    let (source, phase, updated_at_ms) = (to_text(&source), to_text(&phase), updated_at.0);
    let checkpoint = Some(proto::ImportCheckpoint { source, phase, offset, data, updated_at_ms });
    proto::ImportState { epoch, revision, checkpoint }
}

fn to_text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}
