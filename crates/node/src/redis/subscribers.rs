//! Pub/sub delivery to local subscribers, and their disconnection on message loss.

use kontiki_kv::EventFlags;
use kontiki_replica::Message;
use tracing::info;

use crate::input::Input;
use crate::redis::control_message::ControlMessage;
use crate::runtime::clock;
use crate::shared::ClientServices;

impl ClientServices {
    /// Changes `notify-keyspace-events` cluster-wide, with immediate effect on this node.
    pub(crate) fn change_events(&self, text: &str) -> Result<(), String> {
        let flags = EventFlags::parse(text)
            .ok_or("Invalid event class character. Use 'Ag$lshzxeKEtmdn'.")?;
        self.pubsub.set_events(flags);
        self.local.events.send(Input::SetEventFlags(flags));
        Ok(())
    }

    /// Delivers a message to its local subscribers, and returns their number.
    pub(crate) fn deliver_to_subscribers(&self, message: &Message) -> usize {
        let mut deliveries = Vec::new();
        let count = self
            .pubsub
            .lock()
            .for_each_match(message, |id, delivery| deliveries.push((id, delivery)));
        if !deliveries.is_empty() {
            self.local.registry.deliver_messages(deliveries, self.pubsub.limits().subscribers());
        }
        count
    }

    /// Handles a message that no local client published, which may be a control message.
    pub(crate) fn receive_message(&self, message: &Message) {
        match ControlMessage::decode(message) {
            None => drop(self.deliver_to_subscribers(message)),
            Some(ControlMessage::MonitorSubscribe) => self.monitors.subscribe_peer(clock::now()),
            Some(ControlMessage::ScriptCommand(database, args)) if self.monitors.is_active() => {
                self.send_to_monitors("lua", database, &args);
            }
            Some(ControlMessage::Users(users)) => self.receive_users(&users),
            Some(ControlMessage::ScriptCommand(..) | ControlMessage::Unknown) => {}
        }
    }

    /// Removes a closed connection from the registry, and ends everything that it subscribed to.
    pub(crate) fn remove_connection(&self, id: u64) {
        self.local.registry.close(id);
        self.send_invalidations(self.pubsub.remove_connection(id));
        self.update_view(|view| view.remove_connection(id, &self.pubsub.lock()));
        self.monitors.set(id, false);
    }

    /// Disconnects all subscribers, because they may have missed messages.
    pub(crate) fn close_subscribers(&self) {
        let subscribers: Vec<u64> = self.pubsub.lock().subscribers().collect();
        if !subscribers.is_empty() {
            info!(
                clients = subscribers.len(),
                "pub/sub messages may have been lost; disconnecting subscribers"
            );
            self.local.registry.kill_ids(&subscribers);
        }
    }
}
