//! A client's identity and per-connection options.
//!
//! Invariant: the protocol, database and user in `description` mirror this type's own fields.

pub(crate) mod auth;

use std::sync::Arc;

use kontiki_commands::RightsStamp;
use kontiki_commands::command::users::User;
use kontiki_resp::Protocol;
use kontiki_types::DATABASES;
use kontiki_values::Reply;

use super::args::{parse_integer, to_text};
use super::reply::errors::error;
use crate::host::{ClientRegistry, Description, Host};

/// The state that `AUTH`, `HELLO`, `SELECT` and `CLIENT SETNAME` change.
#[derive(Debug)]
pub(crate) struct ClientState {
    id: u64,
    protocol: Protocol,
    database: u8,
    /// The database to restore if an unanswered `EXEC` that contains a `SELECT` has no effect.
    rollback_database: Option<u8>,
    is_authenticated: bool,
    /// The authenticated user, if it is not `default`.
    login: Option<Login>,
    is_closing: bool,
    /// Whether `CLIENT NO-TOUCH` is on.
    is_no_touch: bool,
    description: Description,
}

#[derive(Debug)]
struct Login {
    user: Arc<User>,
    /// The version of the node's user cache before the user was last looked up; `None` until the
    /// first command.
    version: Option<u64>,
    /// The stamp of that lookup, unless the store has no cluster record.
    stamp: Option<RightsStamp>,
}

impl ClientState {
    pub(crate) fn new(id: u64, is_authenticated: bool) -> Self {
        Self {
            id,
            protocol: Protocol::Resp2,
            database: 0,
            rollback_database: None,
            is_authenticated,
            login: None,
            is_closing: false,
            is_no_touch: false,
            description: Description { protocol: 2, queued: -1, ..Description::default() },
        }
    }

    pub(crate) fn id(&self) -> u64 {
        self.id
    }

    pub(crate) fn protocol(&self) -> Protocol {
        self.protocol
    }

    fn set_protocol(&mut self, protocol: Protocol) {
        self.protocol = protocol;
        self.description.protocol = match protocol {
            Protocol::Resp2 => 2,
            Protocol::Resp3 => 3,
        };
    }

    pub(crate) fn database(&self) -> u8 {
        self.database
    }

    pub(crate) fn set_database(&mut self, database: u8) {
        self.database = database;
        self.description.database = database;
    }

    /// Executes `SELECT`.
    pub(crate) fn select(&mut self, database: &[u8]) -> Reply {
        let Some(number) = parse_integer(database) else {
            return error("ERR value is not an integer or out of range");
        };
        match u8::try_from(number).ok().filter(|number| *number < DATABASES) {
            Some(database) => {
                self.set_database(database);
                Reply::Ok
            }
            None => error("ERR DB index is out of range"),
        }
    }

    /// Sets the database to restore if the current `EXEC` has no effect.
    pub(crate) fn set_rollback_database(&mut self, database: Option<u8>) {
        self.rollback_database = database;
    }

    /// Returns whether the selected database depends on the outcome of an unanswered `EXEC`.
    pub(crate) fn has_pending_select(&self) -> bool {
        self.rollback_database.is_some()
    }

    /// Restores the database from before a transaction whose `SELECT`s are about to execute.
    pub(crate) fn rewind_select(&mut self) {
        if let Some(database) = self.rollback_database.take() {
            self.set_database(database);
        }
    }

    /// Keeps or rolls back a pending `SELECT`, according to the reply of its `EXEC`.
    pub(crate) fn resolve_select(&mut self, exec_reply: &Reply) {
        if let Some(database) = self.rollback_database.take()
            && !matches!(exec_reply, Reply::Array(_))
        {
            self.set_database(database);
        }
    }

    pub(crate) fn is_no_touch(&self) -> bool {
        self.is_no_touch
    }

    pub(crate) fn set_no_touch(&mut self, is_no_touch: bool, registry: &dyn ClientRegistry) {
        self.is_no_touch = is_no_touch;
        registry.update_no_touch(self.id, is_no_touch);
    }

    pub(crate) fn is_closing(&self) -> bool {
        self.is_closing
    }

    /// Closes the connection once the queued replies are written.
    pub(crate) fn close(&mut self) {
        self.is_closing = true;
    }

    pub(crate) fn description(&self) -> &Description {
        &self.description
    }

    /// Returns the `CLIENT LIST` attributes, so that the owner of one can update it.
    pub(crate) fn description_mut(&mut self) -> &mut Description {
        &mut self.description
    }

    /// Sends the `CLIENT LIST` attributes to the node's registry.
    pub(crate) fn publish_description(&self, registry: &dyn ClientRegistry) {
        registry.update_client(self.id, &self.description);
    }

    /// Restores the state of a new connection, for `RESET`.
    pub(crate) fn reset(&mut self, host: &dyn Host) {
        self.description.subscriptions = [0; 3];
        self.is_authenticated = !auth::requires_password(host);
        self.set_user(None, host);
        self.set_protocol(Protocol::Resp2);
        self.description.name.clear();
        self.description.is_readonly = false;
        self.description.is_kept = false;
        self.set_no_touch(false, host);
        if std::mem::take(&mut self.description.is_monitor) {
            host.set_monitor(self.id, false);
        }
        self.set_database(0);
        self.publish_description(host);
    }
}

/// Validates a name or version for `CLIENT LIST`, which must be printable ASCII without spaces.
pub(crate) fn parse_attribute(bytes: &[u8]) -> Option<String> {
    bytes.iter().all(|byte| (b'!'..=b'~').contains(byte)).then(|| to_text(bytes))
}

pub(crate) fn invalid_name() -> Reply {
    error("ERR Client names cannot contain spaces, newlines or special characters.")
}

/// The Redis version that Kontiki reports, and whose commands it has.
pub const COMPATIBLE_WITH: &str = "7.4.0";
