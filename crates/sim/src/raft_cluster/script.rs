//! Controls for scenarios that script one exact interleaving.

use kontiki_raft::Role;
use kontiki_types::{Index, NodeId};

use super::{RaftCluster, Timers};
use crate::invariants::Violation;

impl RaftCluster {
    /// Lets only `id` time out, and returns whether it wins an election. If so, its first appends
    /// are still in flight.
    pub(crate) fn campaign(&mut self, id: NodeId) -> Result<bool, Violation> {
        // Wait out leader stickiness first.
        let timeout = self.config.raft.election_timeout;
        self.timers = Timers::Held;
        self.run(2 * timeout)?;
        self.timers = Timers::Only(id);
        self.drain(id);
        let has_won = |cluster: &Self| matches!(cluster.role(id), Some((Role::Leader, _)));
        self.run_until(self.now + 2 * timeout, has_won)
    }

    /// Makes every state machine durable, so that a restart remembers its entries as committed.
    pub(crate) fn flush_machines(&mut self) {
        for node in self.nodes.values_mut() {
            node.machine.flush_every(Some(0));
        }
    }

    /// Returns the term of each entry in a node's log, even if the node is down.
    pub(crate) fn log_terms(&self, id: NodeId) -> Vec<u64> {
        let log = &self.nodes[&id].shadow_log;
        (log.first().0..).map_while(|index| Some(log.term_at(Index(index))?.0)).collect()
    }

    /// Returns the highest commit index that any node has reached.
    pub(crate) fn highest_commit(&self) -> Index {
        self.invariants.commit_by_majority.highest()
    }
}
