//! Delaying of commands until a newly started node knows whether the store is sharded.
//!
//! A routing table without a configuration means that one group owns every slot. That is wrong on a
//! node that has yet to receive the configuration: `FLUSHALL` would empty one group and succeed.

use kontiki_kv::Reply;
use kontiki_kv::table::Entry;
use kontiki_types::Instant;

use crate::connection::{Connection, error};
use crate::host::Host;
use crate::types::Failure;

impl Connection {
    /// Returns the deadline until which a command must wait for the topology, or `None` if it need
    /// not wait (any longer).
    ///
    /// All commands of a connection share one deadline, so that a pipeline does not wait once per
    /// command.
    pub(crate) fn topology_deadline(&mut self, entry: &Entry, host: &dyn Host) -> Option<Instant> {
        if !self.lacks_topology(entry, host) {
            return None;
        }
        let wait = host.request_timeout();
        let deadline = *self.topology_deadline.get_or_insert_with(|| host.now() + wait);
        (host.now() < deadline).then_some(deadline)
    }

    /// Returns the error for a command that timed out waiting for the topology, and discards any
    /// open transaction.
    pub(crate) fn topology_timeout(&mut self, entry: &Entry, host: &dyn Host) -> Option<Reply> {
        self.lacks_topology(entry, host).then(|| {
            if self.transaction.is_some() {
                self.forget_transaction();
            }
            error(Failure::Unavailable.line())
        })
    }

    fn lacks_topology(&self, entry: &Entry, host: &dyn Host) -> bool {
        let is_routed = || match entry.name {
            "exec" => self.transaction.is_some(),
            _ if self.transaction.is_some() => false,
            "watch"
            | "cluster|slots"
            | "cluster|shards"
            | "cluster|nodes"
            | "cluster|countkeysinslot"
            | "cluster|getkeysinslot" => true,
            _ => !entry.is_local(),
        };
        !host.knows_topology() && is_routed()
    }
}
