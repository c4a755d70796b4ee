//! Speculative execution on a simulated node.
//!
//! A real node blocks a thread while it reads from a group without a local replica. The simulation
//! has one thread, so the execution fails instead, and is repeated once the answers have arrived.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use kontiki_commands::command::functions::LibraryCache;
use kontiki_commands::command::txn::encoding::encode_field;
use kontiki_commands::command::txn::fetch::{Fetch, Fetched};
use kontiki_commands::{Access, Base, Groups};
use kontiki_driver::ScriptBatch;
use kontiki_kv::{Machine, MachineError};
use kontiki_routing::RoutingTable;
use kontiki_storage::engine::MemoryStore;
use kontiki_types::{GroupId, Index, NodeId, Slot};
use kontiki_values::hash64;

/// A batch to execute.
pub(super) struct Job {
    pub(super) batch: ScriptBatch,
    pub(super) node: NodeId,
    pub(super) routing: Arc<RoutingTable>,
    /// The answers from other nodes, by group and encoded request. `None` if a request has failed.
    pub(super) answers: BTreeMap<(GroupId, Bytes), Option<Fetched>>,
    pub(super) ships_to_small_values: bool,
}

/// A node's machines, lent to one execution.
pub(super) struct SimGroups {
    pub(super) job: Job,
    pub(super) lent: Mutex<Lent>,
    pub(super) libraries: Arc<LibraryCache>,
}

#[derive(Default)]
pub(super) struct Lent {
    pub(super) machines: BTreeMap<GroupId, Machine<MemoryStore>>,
    pub(super) error: Option<MachineError>,
    /// The first request for another node that has no answer yet.
    pub(super) unanswered: Option<(GroupId, Fetch)>,
}

impl SimGroups {
    pub(super) fn lent(&self) -> MutexGuard<'_, Lent> {
        self.lent.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn look(&self, group: GroupId, look: &mut dyn FnMut(&dyn Access, Index)) -> bool {
        let mut lent = self.lent();
        let result =
            lent.machines.get(&group).map(|state| state.inspect_at(self.job.batch.log_time, look));
        result.is_some_and(|result| result.map_err(|error| lent.error = Some(error)).is_ok())
    }
}

impl Groups for SimGroups {
    fn own(&self) -> GroupId {
        self.job.batch.group
    }

    fn libraries(&self) -> Option<&LibraryCache> {
        Some(&self.libraries)
    }

    /// Simulated values are small, so most batches get a lower limit than the server's.
    fn eager_bytes_max(&self) -> u64 {
        let limits = [16 << 10, 24, 0, 0];
        let choices = if self.job.ships_to_small_values { limits.len() } else { 1 };
        limits[hash64(self.job.batch.log_time.0, b"eager") as usize % choices]
    }

    fn may_span(&self) -> bool {
        self.is_sharded()
    }

    fn is_sharded(&self) -> bool {
        self.job.routing.is_sharded()
    }

    fn owner(&self, slot: Slot) -> Option<GroupId> {
        self.job.routing.owner(slot)
    }

    fn all(&self) -> Vec<GroupId> {
        self.job.routing.owners()
    }

    fn is_remote(&self, group: GroupId) -> bool {
        let placement = self.job.routing.groups.get(&group);
        group != self.own() && placement.is_none_or(|known| !known.nodes.contains(&self.job.node))
    }

    fn fetch(&self, group: GroupId, fetch: &Fetch) -> Option<Fetched> {
        let mut fetched = None;
        let is_local = !self.is_remote(group)
            && self.look(group, &mut |state, _| fetched = Some(fetch.execute(state)));
        if is_local || group == self.own() {
            return fetched;
        }
        let answer = self.job.answers.get(&(group, encode_field(fetch)));
        if answer.is_none() {
            self.lent().unanswered.get_or_insert_with(|| (group, fetch.clone()));
        }
        answer.cloned().flatten()
    }
}

/// The coordinator's state, as the base of an execution.
pub(super) struct SimBase(pub(super) Arc<SimGroups>);

impl Base for SimBase {
    fn look(&self, look: &mut dyn FnMut(&dyn Access, Index)) -> bool {
        self.0.look(self.0.own(), look)
    }

    fn is_full(&self) -> bool {
        self.0.job.batch.is_full
    }

    fn groups(&self) -> Option<Arc<dyn Groups>> {
        Some(self.0.clone())
    }
}
