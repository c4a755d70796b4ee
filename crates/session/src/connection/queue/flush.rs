//! The entry of commands into the reply queue, and the output and accounting of their replies.

use kontiki_values::Reply;

use crate::connection::Connection;
use crate::connection::accounting::CommandRecord;
use crate::connection::queue::item::{CommandState, QueueItem};
use crate::connection::side_effects::INVALIDATE_ALL;
use crate::host::{Host, Telemetry};

impl Connection {
    /// Queues the current command, which takes `tickets` tickets.
    #[inline(always)]
    pub(crate) fn enqueue(&mut self, state: CommandState, tickets: u64, silent: bool) {
        let mut effects = self.multi.take_effects();
        if let Some(keys) = self.tracking.take_keys() {
            effects.get_or_insert_default().tracked_keys = keys;
        }
        let item = QueueItem {
            ticket: self.queue.next_ticket(),
            state,
            protocol: self.client.protocol(),
            silent,
            record: self.accounting.take(),
            effects,
        };
        self.queue.push(item, tickets);
    }

    /// Encodes the ready replies at the front of the queue, and reports their commands to the node.
    pub(crate) fn flush(&mut self, host: Option<&dyn Host>) {
        // Every command and every answer ends here, whichever way it changed the watched keys.
        self.client.description_mut().watched = self.multi.watched_count();
        self.multi.release_memory();
        let mut has_reported = false;
        while self.finish_post_commit(host)
            && let Some(front) = self.queue.front_mut()
        {
            front.insert_local_replies();
            if front.effects.is_some() {
                front.apply_read_reports(self.client.id(), host);
            }
            if let Some(host) = host {
                let barrier = &mut self.subscription_barrier;
                front.run_deferred(&self.client, &self.cluster, barrier, host);
                if barrier.awaits_admission {
                    break;
                }
            }
            // An `EXEC` that contains `SELECT` is always the last accepted command.
            if self.client.has_pending_select()
                && let Some(reply) = self.queue.final_reply()
            {
                self.client.resolve_select(reply);
            }
            let Some(item) = self.queue.write_next() else { break };
            if item.effects.as_ref().is_some_and(|effects| effects.invalidates_all) {
                self.subscriber.write_push(&INVALIDATE_ALL, item.protocol, self.queue.output());
            }
            let Some(host) = host else { continue };
            let reply = match &item.state {
                CommandState::Ready(reply) => Some(reply),
                _ => None,
            };
            invalidate_if_stale(&item, self.client.id(), host);
            self.accounting.report(&item.record, reply, &self.client, host);
            self.feed_monitors_exec(&item, host);
            has_reported = true;
        }
        if has_reported {
            self.trim_arguments();
        }
    }

    /// Reports a command that never entered the queue to the node.
    pub(crate) fn report(
        &mut self,
        record: &CommandRecord,
        reply: Option<&Reply>,
        host: &dyn Telemetry,
    ) {
        self.accounting.report(record, reply, &self.client, host);
        self.trim_arguments();
    }

    pub(crate) fn trim_arguments(&mut self) {
        self.accounting.trim_arguments(self.queue.front().map(|item| &item.record));
    }
}

/// Sends invalidations, after a read's reply, for the keys that have changed since the read was
/// issued.
fn invalidate_if_stale(item: &QueueItem, connection: u64, host: &dyn Host) {
    if let Some(effects) = item.effects.as_ref().filter(|it| !it.tracked_keys.is_empty()) {
        host.with_tracking(&mut |table| {
            table.invalidate_stale(connection, &effects.tracked_keys, item.ticket)
        });
    }
}
