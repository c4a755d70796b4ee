//! Pub/sub delivery to local subscribers, and their disconnection on message loss.

use kontiki_kv::{EventFlags, Limit};
use kontiki_replica::Message;
use kontiki_replica::host::Monitoring;
use tracing::info;

use crate::input::Input;
use crate::redis::control_message::ControlMessage;
use crate::runtime::clock;
use crate::shared::Shared;

impl Shared {
    /// Changes `notify-keyspace-events` cluster-wide, with immediate effect on this node.
    pub(crate) fn change_events(&self, text: &str) -> Result<(), String> {
        let flags = EventFlags::parse(text)
            .ok_or("Invalid event class character. Use 'Ag$lshzxeKEtmdn'.")?;
        self.messages.set_events(flags);
        self.events.send(Input::Events(flags));
        Ok(())
    }

    /// Changes `maxmemory` and `maxmemory-policy` cluster-wide, with immediate effect on this node.
    pub(crate) fn change_limit(&self, limit: Limit) {
        self.set_limit(limit);
        self.events.send(Input::Limit(limit));
    }

    /// Delivers a message to its local subscribers, and returns their number.
    pub(crate) fn hear(&self, message: &Message) -> usize {
        let mut deliveries = Vec::new();
        let count =
            self.messages.lock().spread(message, |id, delivery| deliveries.push((id, delivery)));
        if !deliveries.is_empty() {
            self.registry.hear(deliveries, self.messages.limits().subscribers());
        }
        count
    }

    /// Handles a message that no local client published, which may be a control message.
    pub(crate) fn receive_message(&self, message: &Message) {
        match ControlMessage::of(message) {
            None => drop(self.hear(message)),
            Some(ControlMessage::Asked) => self.monitors.subscribe_peer(clock::now()),
            Some(ControlMessage::Called(database, args)) if self.is_monitored() => {
                self.show_command("lua", database, &args);
            }
            Some(ControlMessage::Users(users)) => self.receive_users(&users),
            Some(ControlMessage::Called(..) | ControlMessage::Unknown) => {}
        }
    }

    /// Disconnects all subscribers, because they may have missed messages.
    pub(crate) fn close_subscribers(&self) {
        let subscribers: Vec<u64> = self.messages.lock().subscribers().collect();
        if !subscribers.is_empty() {
            info!(
                clients = subscribers.len(),
                "pub/sub messages may have been lost; disconnecting subscribers"
            );
            self.registry.kill_these(&subscribers);
        }
    }
}
