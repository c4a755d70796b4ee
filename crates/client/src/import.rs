//! Live imports, during which the store follows a Redis server and refuses other writers.
//!
//! Every change is a compare-and-set of the [`ImportState`], so a call whose outcome is unknown can
//! safely be repeated.

use std::time::{SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use kontiki_net::proto::import_request::Action;
use kontiki_net::proto::import_response::Verdict;
use kontiki_net::proto::{self, ImportRequest, ImportStatusRequest};

use crate::client::Client;
use crate::error::{Error, Reason};
use crate::nodes::NodeChannel;
use crate::retry::CallKind;

/// An upper bound on the protobuf framing of a command or an argument.
const FRAMING_BYTES: usize = 8;

/// The importer's position in its source, of at most 4 KiB. Status reports show all but `data`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Checkpoint {
    /// The source's name, without credentials.
    pub source: String,
    /// The name of the importer's current phase.
    pub phase: String,
    /// The replication offset.
    pub offset: u64,
    /// The importer's private state.
    pub data: Bytes,
}

/// The replicated state of a live import.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ImportState {
    /// The fencing token of the current importer. It never repeats.
    pub epoch: u64,
    /// The number of batches committed in this epoch.
    pub revision: u64,
    /// The checkpoint of the last batch.
    pub checkpoint: Checkpoint,
    /// The importer's wall clock when it sent the checkpoint, in Unix milliseconds.
    pub updated_at_ms: u64,
}

/// A command from the source's replication stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImportCommand {
    /// The selected database.
    pub database: u8,
    /// The command's name and arguments.
    pub args: Vec<Bytes>,
}

/// A failed step of an import. It has changed nothing, unless a client error says otherwise.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ImportError {
    /// The state is not the expected one, but this. `None` if the store follows no source.
    #[error("the import has ended, or another importer has changed its state")]
    Conflict(Option<ImportState>),
    /// A command is invalid or has failed.
    #[error("command {index} of the batch failed: {message}")]
    Command {
        /// The command's position in the batch, from 0.
        index: usize,
        /// Its error reply.
        message: String,
    },
    /// The batch exceeds a limit that a smaller one may meet.
    #[error("the batch is too large: {0}")]
    TooLarge(String),
    /// The call has failed.
    #[error(transparent)]
    Client(Error),
}

impl From<Error> for ImportError {
    fn from(error: Error) -> Self {
        match error {
            Error::NotApplied { reason: Reason::TooLarge, message } => Self::TooLarge(message),
            error => Self::Client(error),
        }
    }
}

impl Client {
    /// Returns the state of the live import, or `None` if there is none. Linearizable.
    ///
    /// # Errors
    /// [`Error::MayRetry`] if no node responds in time.
    pub async fn import_state(&self) -> Result<Option<ImportState>, Error> {
        let attempt =
            |node: NodeChannel, request| async move { node.kv().import_status(request).await };
        let response = self.call(CallKind::Idempotent, ImportStatusRequest {}, attempt).await?;
        Ok(response.state.map(from_proto))
    }

    /// Makes all groups follow a source, atomically. With an `expected` state, takes over that
    /// import, and fences its importer. Existing keys are kept.
    ///
    /// # Errors
    /// See [`ImportError`].
    pub async fn begin_import(
        &self,
        expected: Option<&ImportState>,
        checkpoint: Checkpoint,
    ) -> Result<ImportState, ImportError> {
        let state = self.import(Action::Begin, expected, Vec::new(), checkpoint).await?;
        state.ok_or_else(malformed_response)
    }

    /// Commits `commands` and `checkpoint` atomically. The commands see no key or field as expired,
    /// and store deadlines in the past.
    ///
    /// # Errors
    /// See [`ImportError`].
    pub async fn apply_import(
        &self,
        expected: &ImportState,
        commands: Vec<ImportCommand>,
        checkpoint: Checkpoint,
    ) -> Result<ImportState, ImportError> {
        let state = self.import(Action::Apply, Some(expected), commands, checkpoint).await?;
        state.ok_or_else(malformed_response)
    }

    /// Opens all groups for writes and fences the importer, atomically. Without an `expected` state,
    /// ends any import, and succeeds if there is none.
    ///
    /// # Errors
    /// See [`ImportError`].
    pub async fn end_import(&self, expected: Option<&ImportState>) -> Result<(), ImportError> {
        self.import(Action::End, expected, Vec::new(), Checkpoint::default()).await.map(drop)
    }

    async fn import(
        &self,
        action: Action,
        expected: Option<&ImportState>,
        commands: Vec<ImportCommand>,
        Checkpoint { source, phase, offset, data }: Checkpoint,
    ) -> Result<Option<ImportState>, ImportError> {
        let args = commands.iter().flat_map(|command| &command.args);
        let length = args.map(|arg| arg.len() + FRAMING_BYTES).sum::<usize>()
            + commands.len() * FRAMING_BYTES;
        let commands = commands.into_iter().map(|ImportCommand { database, args }| {
            proto::ImportCommand { database: database.into(), args }
        });
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let updated_at_ms = now.as_millis() as u64;
        let request = |session| ImportRequest {
            session: Some(session),
            action: action.into(),
            expected_epoch: expected.map_or(0, |state| state.epoch),
            expected_revision: expected.map_or(0, |state| state.revision),
            checkpoint: Some(proto::ImportCheckpoint {
                source,
                phase,
                offset,
                data,
                updated_at_ms,
            }),
            commands: commands.collect(),
        };
        let attempt = |node: NodeChannel, request| async move { node.kv().import(request).await };
        let response = self.write(length, None, request, attempt).await?;
        self.observe_log_time(response.log_time_ms);
        match response.verdict() {
            Verdict::Committed => Ok(response.state.map(from_proto)),
            Verdict::Conflict => Err(ImportError::Conflict(response.state.map(from_proto))),
            Verdict::Failed => Err(ImportError::Command {
                index: response.failed_index as usize,
                message: response.error,
            }),
            Verdict::TooLarge => Err(ImportError::TooLarge(response.error)),
            Verdict::Unspecified => Err(malformed_response()),
        }
    }
}

fn from_proto(
    proto::ImportState { epoch, revision, checkpoint }: proto::ImportState,
) -> ImportState {
    let proto::ImportCheckpoint { source, phase, offset, data, updated_at_ms } =
        checkpoint.unwrap_or_default();
    let checkpoint = Checkpoint { source, phase, offset, data };
    ImportState { epoch, revision, checkpoint, updated_at_ms }
}

fn malformed_response() -> ImportError {
    Error::Unknown { reason: Reason::Internal, message: "malformed response".to_owned() }.into()
}
