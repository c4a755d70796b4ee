//! Commands that span all nodes for a plain client.
//!
//! Such a command is validated, parked while the other nodes execute their part, and dispatched
//! again with their outcomes. It thus executes synchronously like any local command. An
//! `EXEC` makes one call for all its commands, once it has committed.

use bytes::Bytes;
use kontiki_routing::Request;
use kontiki_values::Reply;

use super::client::parse_client_command;
use crate::cluster_view::ClientCommand;
use crate::connection::Connection;
use crate::connection::peer_calls::{Broadcast, with_view};
use crate::connection::side_effects::LocalCommand;
use crate::connection::step::DispatchStep;
use crate::host::Host;

impl Connection {
    /// Returns whether the connection waits for other nodes. It resumes at the next
    /// [`Connection::tick`] or [`Connection::release_output`] after their response.
    pub fn awaits_peers(&self) -> bool {
        self.broadcast.is_parked()
            || self.is_output_held()
            || self.subscription_barrier.awaits_admission
    }

    /// Returns whether [`Connection::output`] may be written. If the host has a cluster view, call
    /// it before each write: a subscription is confirmed only once the reachable nodes count it.
    pub fn release_output(&mut self, host: &dyn Host) -> bool {
        self.subscription_barrier.advance(self.client.id(), host);
        !self.is_output_held()
    }

    /// Returns whether the last [`Connection::release_output`] returned `false`.
    pub fn is_output_held(&self) -> bool {
        self.subscription_barrier.is_pending()
    }

    /// Parks a validated local command if it needs the other nodes, or rejects it if its call has
    /// failed. Returns `None` if it can execute.
    pub(crate) fn broadcast_first(
        &mut self,
        name: &'static str,
        args: &[Bytes],
        host: &dyn Host,
    ) -> Option<DispatchStep> {
        match &self.broadcast {
            Broadcast::None => {}
            Broadcast::Failed(refusal) => return Some(self.reject(refusal.clone())),
            Broadcast::Parked(..) | Broadcast::Answered(_) => return None,
        }
        let counts = |name: &str| matches!(name, "publish" | "spublish" | "pubsub");
        let (command, needs_counts) = match name {
            "exec" => (None, self.multi.local_commands().iter().any(|local| counts(local.name))),
            _ if self.multi.is_open() => return None,
            _ => (self.peer_command(name, args, host), counts(name)),
        };
        if self.needs_change_feeds(name, args, host) {
            let commands = Vec::from_iter(command.filter(|_| self.cluster.sees_all_nodes(host)));
            let call = with_view(host, |view| {
                view.request_change_feeds();
                view.start_call(self.client.id(), commands)
            });
            self.broadcast = Broadcast::Parked(call??, args.to_vec());
            return Some(DispatchStep::Silent);
        }
        ((command.is_some() || needs_counts) && self.park(Vec::from_iter(command), args, host))
            .then_some(DispatchStep::Silent)
    }

    /// Sends the other nodes their part of a committed transaction's local commands. Returns whether
    /// there is a call to wait for.
    pub(crate) fn broadcast_post_commit(
        &mut self,
        locals: &[LocalCommand],
        host: &dyn Host,
    ) -> bool {
        let commands = locals.iter().filter_map(|it| self.peer_command(it.name, &it.args, host));
        let commands: Vec<_> = commands.collect();
        !commands.is_empty() && self.park(commands, &[], host)
    }

    /// Returns the error for a transaction's command that needs a call which has failed.
    pub(crate) fn broadcast_failure(&self, local: &LocalCommand, host: &dyn Host) -> Option<Reply> {
        let Broadcast::Failed(refusal) = &self.broadcast else { return None };
        self.peer_command(local.name, &local.args, host).map(|_| refusal.clone())
    }

    /// Retries a waiting subscription or message, and executes the parked command if its call has ended.
    pub(crate) fn resume_broadcast(&mut self, host: &dyn Host, requests: &mut Vec<Request>) {
        if self.subscription_barrier.awaits_admission {
            self.flush(Some(host));
        }
        let Some(args) = self.broadcast.unpark(host) else { return };
        match args.is_empty() {
            true => self.flush(Some(host)),
            false => self.dispatch(&args, host, requests),
        }
        // An `EXEC` may have committed at once, and made its second call.
        if !self.broadcast.is_parked() {
            self.broadcast = Broadcast::None;
        }
    }

    /// Returns whether a command turns tracking on while the node misses some group's changes.
    fn needs_change_feeds(&self, name: &str, args: &[Bytes], host: &dyn Host) -> bool {
        let starts_tracking = |name: &str, args: &[Bytes]| {
            let [_, subcommand, switch, ..] = args else { return false };
            name == "client"
                && subcommand.eq_ignore_ascii_case(b"tracking")
                && switch.eq_ignore_ascii_case(b"on")
        };
        let mut queued = self.multi.local_commands().iter().filter(|_| name == "exec");
        (starts_tracking(name, args) || queued.any(|it| starts_tracking(it.name, &it.args)))
            && !host.observes_all_keys()
    }

    /// Returns the part of a local command that other nodes have to execute, if any.
    fn peer_command(&self, name: &str, args: &[Bytes], host: &dyn Host) -> Option<ClientCommand> {
        if name != "client" {
            return None;
        }
        parse_client_command(self.client.id(), args, host)?.ok().filter(|it| !it.is_local(host))
    }

    /// Starts a call, and parks `args` until it ends. A call without commands only waits for the
    /// subscriber counts. Returns `false` if no call is needed.
    fn park(&mut self, commands: Vec<ClientCommand>, args: &[Bytes], host: &dyn Host) -> bool {
        let sees_all_nodes = self.cluster.sees_all_nodes(host);
        let mut pauses = commands.iter().filter(|command| command.is_pause()).peekable();
        let call = if pauses.peek().is_some() {
            // This node must pause before it can tell that no earlier command remains.
            pauses.for_each(|pause| drop(pause.execute(host, host.now())));
            let commands = if sees_all_nodes { commands } else { Vec::new() };
            with_view(host, |view| Some(view.start_pause(self.client.id(), commands)))
        } else {
            with_view(host, |view| {
                let is_needed = !commands.is_empty() || view.is_catching_up(self.clock());
                (sees_all_nodes && is_needed)
                    .then(|| view.start_call(self.client.id(), commands))?
            })
        };
        let Some(call) = call.flatten() else { return false };
        self.broadcast = Broadcast::Parked(call, args.to_vec());
        true
    }
}
