//! The delivery of commands to `MONITOR` clients.

use bytes::Bytes;
use kontiki_session::quoted;

use crate::input::Input;
use crate::redis::control_message::ControlMessage;
use crate::runtime::clock;
use crate::shared::ClientServices;

impl ClientServices {
    /// Sends a command to this node's monitors.
    pub(crate) fn send_to_monitors(&self, from: &str, database: u8, args: &[u8]) {
        let limit = self.limits().normal();
        self.monitors.emit(from, database, args, |ids, line| {
            self.local.registry.send_monitor_line(ids, line, limit)
        });
    }

    /// Sends a script's command to the monitors on all nodes.
    pub(crate) fn monitor_script_command(&self, database: u8, args: &[Bytes]) {
        let (is_local, is_remote) =
            (self.monitors.is_active(), self.monitors.has_remote_subscriber(clock::now()));
        if is_local || is_remote {
            let args = quoted(args);
            if is_local {
                self.send_to_monitors("lua", database, &args);
            }
            if is_remote {
                let command = ControlMessage::ScriptCommand(database, args.into());
                self.local.events.send(Input::Publish(command.encode(), Vec::new()));
            }
        }
    }

    /// Renews the subscription to the other nodes' script commands, if it is due.
    pub(crate) fn renew_monitor_subscription(&self) {
        if self.monitors.should_renew(clock::now()) {
            self.local
                .events
                .send(Input::Publish(ControlMessage::MonitorSubscribe.encode(), Vec::new()));
        }
    }
}
