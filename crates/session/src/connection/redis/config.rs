//! `CONFIG`.
//!
//! `CONFIG SET` first writes its cluster-wide settings, and waits until they are in effect
//! everywhere. It then changes those of the node. A transaction does so once it has committed.

use bytes::Bytes;
use kontiki_commands::command::record::RECORD_SLOT;
use kontiki_commands::command::settings::{ChangeSettings, SettingValues, SettingsChange};
use kontiki_routing::Request;
use kontiki_values::Reply;

use crate::connection::Connection;
use crate::connection::args::to_lowercase;
use crate::connection::plan::Plan;
use crate::connection::queue::item::CommandState;
use crate::connection::reply::errors::error;
use crate::connection::step::{Continuation, DispatchStep, SettingsCommand};
use crate::host::Host;

pub(super) fn is_config_set(name: &str, args: &[Bytes]) -> bool {
    name == "config" && args[1].eq_ignore_ascii_case(b"set")
}

/// Starts a `CONFIG` command.
pub(super) fn config_command(args: &[Bytes], host: &dyn Host) -> DispatchStep {
    let values = cluster_wide_values("config", args, host);
    if values.is_empty() {
        return DispatchStep::Reply(config(args, host));
    }
    let then = Continuation::Settings(SettingsCommand::ConfigSet(args.to_vec()));
    DispatchStep::Request(plan_write(values, host), Some(Box::new(then)))
}

/// Returns the cluster-wide settings of a valid `CONFIG SET`. Any other command has none.
pub(super) fn cluster_wide_values(name: &str, args: &[Bytes], host: &dyn Host) -> SettingValues {
    let changes = is_config_set(name, args).then(|| parse_changes(&args[2..])).flatten();
    changes.map(|changes| host.cluster_wide_changes(&changes)).unwrap_or_default()
}

fn plan_write(values: SettingValues, host: &dyn Host) -> Plan {
    let write = ChangeSettings::new(SettingsChange::Set(values));
    Plan::SingleGroup(write.into(), host.routing_table().target(RECORD_SLOT))
}

fn parse_changes(pairs: &[Bytes]) -> Option<Vec<(String, Bytes)>> {
    let change = |pair: &[Bytes]| Some((to_lowercase(&pair[0]), pair.get(1)?.clone()));
    pairs.chunks(2).map(change).collect()
}

/// Executes a `CONFIG` command on this node.
pub(super) fn config(args: &[Bytes], host: &dyn Host) -> Reply {
    match (to_lowercase(&args[1]).as_str(), &args[2..]) {
        ("get", patterns) => Reply::Map(
            host.config_get(patterns)
                .into_iter()
                .map(|(name, value)| (Reply::Bulk(name.into()), Reply::Bulk(value.into())))
                .collect(),
        ),
        ("set", pairs) => match parse_changes(pairs).map(|changes| host.config_set(&changes)) {
            None => error("ERR syntax error"),
            Some(Ok(())) => Reply::Ok,
            Some(Err(reason)) => error(&format!("ERR {reason}")),
        },
        ("resetstat", []) => {
            host.reset_statistics();
            Reply::Ok
        }
        _ => error("ERR The server is running without a config file"),
    }
}

impl Connection {
    /// Writes the cluster-wide settings of the `EXEC` at the front of the queue, whose reply waits.
    #[cold]
    pub(crate) fn write_exec_settings(&mut self, host: &dyn Host, requests: &mut Vec<Request>) {
        let Some((values, front)) = self.exec_settings.take().zip(self.queue.front_mut()) else {
            return;
        };
        let (ticket, CommandState::Ready(reply)) = (front.ticket, front.state.take()) else {
            unreachable!("only a committed transaction has settings to write")
        };
        self.request_ids.rights = None;
        let progress = plan_write(values, host).start(ticket, &mut self.context(host, requests));
        let then = Box::new(Continuation::Settings(SettingsCommand::Exec(reply)));
        let state = self.continue_local(ticket, progress, Some(then), host, requests);
        self.queue.set_state(ticket, state, self.accounting.now());
        self.flush(Some(host));
    }

    /// Returns the reply of a command whose cluster-wide settings have had this `outcome`.
    pub(crate) fn finish_settings(
        &mut self,
        command: SettingsCommand,
        outcome: Reply,
        host: &dyn Host,
    ) -> Reply {
        match command {
            SettingsCommand::ConfigSet(args) if outcome == Reply::Ok => config(&args, host),
            SettingsCommand::ConfigSet(_) => outcome,
            SettingsCommand::Exec(reply) => {
                let effects = self.queue.front_mut().and_then(|front| front.effects.as_mut());
                if let Some(pending) = effects.and_then(|effects| effects.post_commit.as_mut()) {
                    pending.settings_outcome = Some(outcome);
                }
                reply
            }
        }
    }
}
