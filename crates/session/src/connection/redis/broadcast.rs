//! Commands that span all nodes for a plain client.
//!
//! Such a command is validated, parked while the other nodes execute their part, and dispatched
//! again with their outcomes. It thus executes synchronously like any local command, also within
//! an `EXEC`, which makes one call for all its commands.

use bytes::Bytes;
use kontiki_kv::table;

use super::client::parse_client_command;
use crate::connection::peer_calls::{Broadcast, with_view};
use crate::connection::{Connection, Step, error};
use crate::host::{AsHost, Host};
use crate::types::Request;

impl Connection {
    /// Returns whether the connection waits for other nodes. It resumes at the next
    /// [`Connection::tick`] or [`Connection::release_output`] after their response.
    pub fn awaits_peers(&self) -> bool {
        self.broadcast.is_parked() || self.is_output_held()
    }

    /// Returns whether [`Connection::output`] may be written. If the host has a cluster view, call
    /// it before each write: a subscription is confirmed only once the reachable nodes count it.
    pub fn release_output(&mut self, host: &(impl AsHost + ?Sized)) -> bool {
        self.subscription_barrier.advance(self.client.id(), host.as_host());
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
    ) -> Option<Step> {
        match self.broadcast {
            Broadcast::None => {}
            Broadcast::Failed(node) => {
                return Some(self.reject(error(&format!(
                    "ERR no response from node {node}; the command may have taken effect on some \
                     nodes"
                ))));
            }
            Broadcast::Parked(..) | Broadcast::Answered(_) => return None,
        }
        let id = self.client.id();
        let (mut commands, mut needs_counts) = (Vec::new(), false);
        let mut add = |name: &str, args: &[Bytes]| match name {
            "publish" | "spublish" | "pubsub" => needs_counts = true,
            "client" if self.is_allowed(args) => {
                let command = parse_client_command(id, args, host).and_then(Result::ok);
                commands.extend(command.filter(|command| !command.is_local(host)));
            }
            _ => {}
        };
        if name == "exec" {
            self.multi.local_commands().iter().for_each(|local| add(local.name, &local.args));
        } else if !self.multi.is_open() {
            add(name, args);
        }
        if commands.is_empty() && !needs_counts || !self.cluster.sees_all_nodes(host) {
            return None;
        }
        let call = with_view(host, |view| {
            let is_needed = !commands.is_empty() || view.is_catching_up(self.clock());
            is_needed.then(|| view.start_call(id, commands))?
        });
        self.broadcast = Broadcast::Parked(call??, args.to_vec());
        Some(Step::Silent)
    }

    /// Executes the parked command, if its call has ended.
    pub(crate) fn resume_broadcast(&mut self, host: &dyn Host, requests: &mut Vec<Request>) {
        if let Some(args) = self.broadcast.unpark(host) {
            self.dispatch(&args, host, requests);
            self.broadcast = Broadcast::None;
        }
    }

    /// Returns whether the user's rules allow a command. They may have changed since it was queued.
    fn is_allowed(&self, args: &[Bytes]) -> bool {
        let Some(user) = self.client.user() else { return true };
        table::resolve(args).is_ok_and(|entry| user.check(entry, args).is_ok())
    }
}
