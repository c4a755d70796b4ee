//! The fast path from a [plain](Entry::is_plain) command to the backlog.
//!
//! Most checks of `dispatch` and `route` depend only on the connection and the node. A plain command
//! changes neither, so they run once per corked batch, and again after any other command. The driver
//! does not wait within a batch, so a change to the node meanwhile is concurrent with its commands.
//! Pauses and ACLs are still checked for each command.

use bytes::Bytes;
use kontiki_commands::command::Parsed;
use kontiki_commands::table::{self, Entry};
use kontiki_types::ClusterVersion;

use crate::connection::Connection;
use crate::connection::data_command::DataCommand;
use crate::connection::rights::Permit;
use crate::connection::step::DispatchStep;
use crate::host::Host;

impl Connection {
    /// Returns the current command's entry if it may take the fast path.
    pub(crate) fn plain_entry(
        &mut self,
        args: &[Bytes],
        host: &dyn Host,
    ) -> Option<&'static Entry> {
        let entry = self.accounting.command()?;
        let is_plain = entry.is_plain()
            && entry.accepts(args.len())
            && self.client.is_authenticated()
            && (self.is_plain_batch || self.begin_plain_batch(entry, host));
        self.is_plain_batch = is_plain && self.backlogs.is_corked;
        is_plain.then_some(entry)
    }

    #[inline(never)]
    fn begin_plain_batch(&mut self, entry: &Entry, host: &dyn Host) -> bool {
        let description = self.client.description();
        let is_ordinary = !self.multi.is_open()
            && description.queued_bytes == 0
            && !description.is_monitor
            && !self.client.is_no_touch()
            && !self.cluster.is_asking()
            && self.subscriber.check_command(entry, self.client.protocol()).is_none();
        if !is_ordinary || host.is_monitored() || !host.knows_topology() {
            return false;
        }
        let routing = host.routing_table();
        // Only `route` refuses a command that the previous release cannot decode.
        if routing.cluster_version() < ClusterVersion::SEVENTH {
            return false;
        }
        self.choose_order(&routing, host);
        self.may_redirect = self.cluster.may_redirect(&routing, host);
        true
    }

    /// Adds a plain command to the backlog. Returns the next step instead if the command fails, or
    /// its keys span slots.
    pub(crate) fn pipeline_plain(
        &mut self,
        entry: &Entry,
        args: &[Bytes],
        host: &dyn Host,
    ) -> Option<DispatchStep> {
        self.client.description_mut().last_command = entry.name;
        if let Some(refusal) = self.client.check_acl(entry, args, self.multi.acl_context(), host) {
            return Some(self.reject(refusal));
        }
        let mut command =
            match table::parse_resolved(entry, self.client.database(), args, host.random()) {
                Ok(command) => command,
                Err(reply) => return Some(DispatchStep::Reply(reply)),
            };
        self.tracking.collect_keys(std::slice::from_mut(&mut command));
        let (slot, weight) = command.slot_and_weight();
        if slot.is_none() {
            return Some(self.route(command, host));
        }
        if self.may_redirect
            && let Some(moved) =
                self.redirect(slot, matches!(command, Parsed::Read(_)), &host.routing_table(), host)
        {
            return Some(moved);
        }
        debug_assert!(
            self.planner(&host.routing_table(), host).admits(&command, slot),
            "{} is not a plain command",
            entry.name
        );
        self.tracking.finish_command(&args[0]);
        let silent = self.queue.reply_mode_mut().finish_command();
        let (ticket, bytes) = (self.queue.next_ticket(), args.iter().map(Bytes::len).sum());
        let permit = Permit::of_command(&self.client, args);
        let command =
            DataCommand { command, slot, ticket, bytes, weight, may_join_run: true, permit };
        self.add_to_backlog(command, false, silent, host);
        None
    }
}
