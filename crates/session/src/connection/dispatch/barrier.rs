//! Barriers: the commands outside the backlogs that wait for all earlier ones, and stall the connection.

use bytes::Bytes;
use kontiki_commands::table::Entry;

use crate::connection::Connection;
use crate::host::Host;

impl Connection {
    /// Parks the current command while earlier ones are unanswered. Returns whether it has done so.
    pub(super) fn park_until_drained(&mut self, args: &[Bytes]) -> bool {
        self.barrier = (!self.queue.is_empty()).then(|| args.to_vec());
        self.barrier.is_some()
    }

    /// Returns whether the current command is local, and could observe or affect unanswered ones.
    pub(super) fn is_local_barrier(&self, args: &[Bytes], host: &dyn Host) -> bool {
        let is_message = |name: &str| matches!(name, "publish" | "spublish");
        let is_barrier = |entry: &Entry| match entry.name {
            "exec" => {
                let mut locals = self.multi.local_commands().iter();
                locals.any(|local| !is_self_contained(local.name) && !is_message(local.name))
            }
            _ if self.multi.is_open() => false,
            // Under order per slot, a message waits in the reply queue, and later commands go ahead.
            name if is_message(name) => {
                !self.backlogs.are_per_group() && self.slot_for_message(args, host).is_none()
            }
            name => !is_self_contained(name),
        };
        self.accounting.command().is_some_and(|entry| entry.is_local() && is_barrier(entry))
    }
}

/// Returns whether a local command is independent of the commands before it.
fn is_self_contained(name: &str) -> bool {
    matches!(
        name,
        "ping"
            | "echo"
            | "select"
            | "multi"
            | "discard"
            | "unwatch"
            | "quit"
            | "asking"
            | "client|reply"
            | "client|caching"
    )
}
