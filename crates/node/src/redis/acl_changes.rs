//! Propagation of ACL user changes, and their effect on connected clients.

use std::sync::Arc;

use bytes::Bytes;
use kontiki_commands::command::users::Users;
use tracing::warn;

use crate::input::Input;
use crate::redis::control_message::ControlMessage;
use crate::shared::ClientServices;

impl ClientServices {
    /// Caches the users if they are newer. Closes the connections of deleted users, and of
    /// subscribers who lost channel permissions. See
    /// [`UserCache::update`](crate::clients::users::UserCache::update) for `replaces`.
    pub(crate) fn cache_users(&self, users: Users, replaces: Option<u64>) {
        let users = Arc::new(users);
        let Some(previous) = self.users.update(Arc::clone(&users), replaces) else { return };
        self.local.registry.kill_users(|name, is_subscriber| match users.get(name.as_bytes()) {
            None => true,
            Some(user) => {
                let lost_channels =
                    previous.get(name.as_bytes()).is_some_and(|old| !user.covers_channels_of(old));
                is_subscriber && lost_channels
            }
        });
    }

    /// Applies the users broadcast by another node.
    pub(crate) fn receive_users(&self, bytes: &Bytes) {
        match Users::read(bytes) {
            Ok(users) => self.cache_users(users, None),
            Err(error) => warn!(%error, "cannot decode the ACL users broadcast by a peer"),
        }
    }

    /// Broadcasts the users to the other nodes.
    pub(crate) fn broadcast_users(&self, users: &Users) {
        self.local
            .events
            .send(Input::Publish(ControlMessage::Users(users.to_bytes()).encode(), Vec::new()));
    }
}
