//! The node's own part of pub/sub: control messages and closed connections.

use kontiki_routing::Message;

use crate::redis::control_message::ControlMessage;
use crate::runtime::clock;
use crate::shared::ClientServices;

impl ClientServices {
    pub(crate) fn receive_control_message(&self, message: &Message) {
        match ControlMessage::decode(message) {
            Some(ControlMessage::MonitorSubscribe) => self.monitors.subscribe_peer(clock::now()),
            Some(ControlMessage::ScriptCommand(database, args)) if self.monitors.is_active() => {
                self.send_to_monitors("lua", database, &args);
            }
            Some(ControlMessage::Users(users)) => self.receive_users(&users),
            Some(ControlMessage::ScriptCommand(..) | ControlMessage::Unknown) | None => {}
        }
    }

    /// Removes a closed connection from the registry, and ends everything that it subscribed to.
    pub(crate) fn remove_connection(&self, id: u64) {
        self.local.registry.close(id);
        self.pubsub.remove_connection(id, &mut |action| self.execute(action));
        self.monitors.set(id, false);
    }
}
