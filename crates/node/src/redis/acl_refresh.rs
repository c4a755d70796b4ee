//! Reloading of the ACL users after a change may have been missed.
//!
//! The node that modifies a user broadcasts the change once. The message may be lost, or the node
//! may crash before sending it. The users are stored in the replicated state, so a linearizable
//! read covers both cases without closing their connections.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kontiki_commands::command::{Parsed, users};
use kontiki_routing::{Response, Target};
use kontiki_values::Reply;
use tokio::sync::watch;

use crate::shared::ClientServices;

/// The delay after a failed attempt.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Reads the users whenever `ClientServices::users_are_stale` is signalled, until the node stops.
pub(crate) async fn run(node: Arc<ClientServices>, mut stop: watch::Receiver<bool>) {
    let refresh_loop = async {
        loop {
            node.users_are_stale.notified().await;
            // Each login reads the users itself. If none are cached, no connection has stale
            // permissions.
            while node.users.version() > 0 && !refresh(&node).await {
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
        }
    };
    tokio::select! {
        _ = stop.changed() => {}
        _ = refresh_loop => {}
    }
}

/// Reads and caches the users. Returns whether the read succeeded.
async fn refresh(node: &ClientServices) -> bool {
    let Ok(Parsed::Read(read)) = users::parse_request(&["ACL", "USERS"].map(Bytes::from)) else {
        unreachable!("ACL USERS is a read")
    };
    let to = Target::Slot(read.slot().unwrap_or_default());
    let cached = node.users.version();
    let Some(Response::Reply(reply)) = node.local.read(to, read).await else { return false };
    let stored = match users::split_reply(reply) {
        Ok((_, stored)) => stored,
        // Unreadable users fail closed.
        Err(Reply::Error(line)) if line == users::UNREADABLE => users::Users::default(),
        Err(_) => return false,
    };
    node.cache_users(stored, Some(cached));
    true
}
