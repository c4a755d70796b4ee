//! The result of interpreting a command, on which dispatch then acts.

use bytes::Bytes;
use kontiki_commands::command::Parsed;
use kontiki_types::Slot;
use kontiki_values::Reply;

use super::blocked::Blocked;
use super::cluster::slot_map::SlotMapKind;
use super::plan::Plan;
use super::rights::Permit;
use super::side_effects::DeferredAction;

/// The result of interpreting a command.
pub(crate) enum DispatchStep {
    Reply(Reply),
    /// No reply, as for `CLIENT REPLY OFF` and `SKIP`.
    Silent,
    /// An action to run once all earlier commands are answered.
    Deferred(DeferredAction),
    /// A slot map reply, served from the cache.
    SlotMap(SlotMapKind),
    /// A command for a backlog; see [`DataCommand`](super::data_command::DataCommand).
    Data {
        command: Parsed,
        slot: Option<Slot>,
        may_join_run: bool,
        /// The permit of an `EXEC`. That of any other command follows from its arguments.
        permit: Option<Box<Permit>>,
    },
    /// A local command that needs stored state.
    Request(Plan, Option<Box<Continuation>>),
    Blocking(Box<Blocked>),
}

/// The rest of a local command, which runs on the reply of its operation.
#[derive(Debug)]
pub(crate) enum Continuation {
    Watch(Vec<Bytes>),
    Users(AwaitingUsers),
    /// The write of cluster-wide settings, for this command.
    Settings(SettingsCommand),
    /// The wait for a change of the settings to be in effect everywhere.
    SettingsSpread(SettingsCommand),
    /// The wait for a change of the users to be in effect everywhere, with the reply that follows.
    UsersSpread(Reply),
    /// A tracking client's `PING`, with its reply.
    Ping(Reply),
}

/// A command that changes cluster-wide settings.
#[derive(Debug)]
pub(crate) enum SettingsCommand {
    /// `CONFIG SET`, with its arguments.
    ConfigSet(Vec<Bytes>),
    /// An `EXEC` that has committed, with its reply.
    Exec(Reply),
}

/// A command whose request for the users is in flight.
#[derive(Debug)]
pub(crate) struct AwaitingUsers {
    pub(crate) args: Vec<Bytes>,
    /// `AccessControl::users_version` when the request was sent.
    pub(crate) cache_version: u64,
    pub(crate) is_write: bool,
    /// Whether the request is a read in another group, and not one of the users' key.
    pub(crate) is_elsewhere: bool,
}
