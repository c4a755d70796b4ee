//! The context of a request: its user, the user's permissions, and its parameters.

use std::sync::Arc;
use std::time::Duration;

use axum::http::StatusCode;
use bytes::Bytes;
use kontiki_commands::command::Parsed;
use kontiki_commands::command::users::{self, Denied, User};
use kontiki_commands::table;
use kontiki_console::{ApiError, Credentials};
use kontiki_routing::{Response, Target};
use kontiki_session::host::AccessControl;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::gather::{Gathered, Peers};
use crate::health::monitor::HealthMonitor;
use crate::report::Query;
use crate::shared::Shared;

/// The time that a read waits for a majority. An election takes much less.
pub(super) const READ_TIMEOUT: Duration = Duration::from_secs(3);

/// The `@admin` commands that reveal what the slow log, the clients, the hot keys and the audit log
/// do.
const ADMIN_COMMANDS: [&[&str]; 4] =
    [&["SLOWLOG", "GET"], &["CLIENT", "LIST"], &["MONITOR"], &["ACL", "LOG"]];

/// The query parameters of all pages.
#[derive(Clone, Debug, Deserialize)]
pub(super) struct Params {
    pub(super) group: Option<u32>,
    pub(super) seconds: Option<u64>,
    pub(super) command: Option<String>,
    #[serde(default)]
    pub(super) database: u8,
    pub(super) pattern: Option<String>,
    pub(super) cursor: Option<u64>,
    pub(super) name: Option<String>,
}

/// The inputs of a snapshot.
pub(super) struct View {
    pub(super) node: Arc<Shared>,
    pub(super) health: HealthMonitor,
    pub(super) peers: Arc<Peers>,
    pub(super) viewer: Viewer,
    pub(super) params: Params,
}

impl View {
    /// Collects a report from every node that responds.
    pub(super) async fn gather<T: DeserializeOwned>(&self, query: Query) -> Gathered<T> {
        self.peers.gather(&self.node, query).await.parse()
    }
}

/// An authenticated user; `None` is `default`, which may do everything.
#[derive(Clone)]
pub(super) struct Viewer(Option<Arc<User>>);

impl Viewer {
    /// Checks the credentials as `AUTH` does.
    pub(super) async fn authenticate(
        node: &Shared,
        credentials: Option<Credentials>,
    ) -> Result<Self, ApiError> {
        let refusal = |message: &str| ApiError(StatusCode::UNAUTHORIZED, message.to_owned());
        let Some(Credentials { user, password }) = credentials else {
            let is_open = node.authenticate(users::DEFAULT, b"").is_none();
            return is_open.then_some(Self(None)).ok_or_else(|| refusal("A login is required."));
        };
        let viewer = if user == users::DEFAULT {
            node.authenticate(&user, &password).unwrap_or(true).then_some(None)
        } else {
            let users = current_users(node).await?;
            users.get(&user).filter(|user| user.accepts(&password)).cloned().map(Some)
        };
        viewer.map(Self).ok_or_else(|| refusal("Wrong user name or password."))
    }

    /// Fails if the node's cache shows that the user was deleted or changed since it authenticated.
    pub(super) fn confirm(&self, node: &Shared) -> Result<(), ApiError> {
        let Some(user) = &self.0 else { return Ok(()) };
        match node.clients.pubsub.users.users().get(&user.name) {
            Some(current) if current == user => Ok(()),
            Some(_) => Err(ApiError::unavailable("The user's rights have just changed.")),
            None => Err(ApiError(StatusCode::UNAUTHORIZED, "The user was deleted.".to_owned())),
        }
    }

    pub(super) fn name(&self) -> &[u8] {
        self.0.as_ref().map_or(users::DEFAULT, |user| &user.name)
    }

    /// Checks a command and its keys against the user's ACL rules.
    pub(super) fn check(&self, args: &[Bytes]) -> Result<(), Denied> {
        let entry = table::resolve(args).map_err(|_| Denied::Command)?;
        self.0.as_ref().map_or(Ok(()), |user| user.check(entry, args))
    }

    /// Returns whether one of the user's key patterns matches `key`.
    pub(super) fn may_see(&self, key: &Bytes) -> bool {
        self.check(&["TYPE".into(), key.clone()]).is_ok()
    }

    pub(super) fn is_admin(&self) -> bool {
        ADMIN_COMMANDS.iter().all(|words| {
            self.check(&words.iter().copied().map(Bytes::from).collect::<Vec<_>>()).is_ok()
        })
    }

    pub(super) fn require_admin(&self) -> Result<(), ApiError> {
        let refusal = || ApiError::forbidden("This needs a user with the @admin category.");
        self.is_admin().then_some(()).ok_or_else(refusal)
    }
}

/// Reads the users linearizably. The cache could admit a user that was deleted during a partition.
async fn current_users(node: &Shared) -> Result<Arc<users::Users>, ApiError> {
    let Ok(Parsed::Read(read)) = users::parse_request(&["ACL", "USERS"].map(Bytes::from)) else {
        unreachable!("ACL USERS is a read")
    };
    let (version, cached) = (node.users_version(), node.users());
    let to = Target::Slot(read.slot().unwrap_or_default());
    let Ok(Some(Response::Reply(reply))) =
        tokio::time::timeout(READ_TIMEOUT, node.local.read(to, read)).await
    else {
        return Err(ApiError::unavailable(
            "Without a majority, only the user default can log in, with the configured password.",
        ));
    };
    match users::split_reply_if_changed(reply, &cached) {
        Ok((_, None)) => Ok(cached),
        Ok((_, Some(stored))) => {
            node.replace_users(stored.clone(), version);
            Ok(Arc::new(stored))
        }
        Err(_) => Err(ApiError::unavailable("The stored users are unreadable. Log in as default.")),
    }
}
