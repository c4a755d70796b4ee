//! The propagation of ACL users and cluster-wide settings at cluster version 6, which has no cluster record.
//!
//! The node that modifies a user broadcasts the change once. The message may be lost, or the node
//! may crash before sending it. A linearizable read of the users' key covers both cases.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kontiki_commands::command::settings::{Setting, SettingValues};
use kontiki_commands::command::users::Users;
use kontiki_commands::command::{Parsed, users};
use kontiki_replica::EffectiveSettings;
use kontiki_routing::{Response, Target};
use kontiki_values::Reply;
use tokio::sync::watch;
use tracing::warn;

use crate::input::Input;
use crate::redis::control_message::ControlMessage;
use crate::shared::{ClientServices, Shared};

/// The delay after a failed attempt.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Reads the users whenever `ClientServices::users_are_stale` is signalled, until the node stops.
pub(crate) async fn run(node: Arc<ClientServices>, mut stop: watch::Receiver<bool>) {
    let refresh_loop = async {
        loop {
            node.users_are_stale.notified().await;
            // Each login reads the users itself. If none are cached, no connection has stale
            // permissions.
            while needs_refresh(&node) && !refresh(&node).await {
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
        }
    };
    tokio::select! {
        _ = stop.changed() => {}
        _ = refresh_loop => {}
    }
}

fn needs_refresh(node: &ClientServices) -> bool {
    node.pubsub.users.version() > 0 && node.pubsub.users.users().record_version == 0
}

/// Reads and caches the users. Returns whether the read succeeded.
async fn refresh(node: &ClientServices) -> bool {
    let Ok(Parsed::Read(read)) = users::parse_request(&["ACL", "USERS"].map(Bytes::from)) else {
        unreachable!("ACL USERS is a read")
    };
    let to = Target::Slot(read.slot().unwrap_or_default());
    let cached = node.pubsub.users.version();
    let Some(Response::Reply(reply)) = node.local.read(to, read).await else { return false };
    let stored = match users::split_reply(reply) {
        Ok((_, stored)) => stored,
        // Unreadable users fail closed.
        Err(Reply::Error(line)) if line == users::UNREADABLE => Users::default(),
        Err(_) => return false,
    };
    node.cache_users(stored, Some(cached));
    true
}

impl ClientServices {
    /// See [`ClientTables::update_users`](kontiki_driver::ClientTables::update_users).
    pub(crate) fn cache_users(&self, users: Users, replaces: Option<u64>) {
        self.pubsub.update_users(users, replaces, &mut |action| self.execute(action));
    }

    /// Applies the users broadcast by another node.
    pub(crate) fn receive_users(&self, bytes: &Bytes) {
        match Users::read(bytes) {
            Ok(users) => self.cache_users(users, None),
            Err(error) => warn!(%error, "cannot decode the ACL users broadcast by a peer"),
        }
    }

    /// Broadcasts the users to the other nodes, unless the cluster record brings them.
    pub(crate) fn broadcast_users(&self, users: &Users) {
        if self.pubsub.users.users().record_version == 0 {
            let message = ControlMessage::Users(users.to_bytes()).encode();
            self.local.events.send(Input::Publish(message, Vec::new()));
        }
    }
}

/// Executes a `CONFIG SET` of cluster-wide settings, with immediate effect on this node's `CONFIG GET`.
pub(super) fn set_settings(node: &Shared, values: SettingValues) {
    let (mut shown, new) = (node.local.cluster_wide(), EffectiveSettings::of(&values));
    for (setting, value) in &values {
        match setting {
            Setting::MaxMemory => shown.limit.bytes = new.limit.bytes,
            Setting::MaxMemoryPolicy => shown.limit.policy = new.limit.policy,
            Setting::NotifyKeyspaceEvents => shown.events = new.events,
            Setting::Replicas => {
                shown.replicas = new.replicas;
                node.control.metadata.set_replicas(*value);
            }
        }
    }
    if !values.is_empty() {
        node.local.set_cluster_wide(shown);
        node.local.events.send(Input::SetGossipedSettings(values));
    }
}
