//! The interfaces through which a speculative execution reads the applied states.

use std::sync::Arc;

use kontiki_types::{GroupId, Index, Slot};

use crate::Access;
use crate::command::scripting::functions;
use crate::command::txn::fetch::{Fetch, Fetched};

/// The applied state that a speculative execution reads.
pub trait Base {
    /// Calls `look` with the state and its applied index. Returns whether the state is available.
    fn look(&self, look: &mut dyn FnMut(&dyn Access, Index)) -> bool;

    /// Returns whether the store exceeds `maxmemory` and cannot evict, so that commands which need
    /// memory fail.
    fn is_full(&self) -> bool {
        false
    }

    /// Returns whether other writes wait for this execution, so that long commands are deferred.
    fn is_quick(&self) -> bool {
        false
    }

    /// Returns whether the state cannot change during the execution.
    fn is_pinned(&self) -> bool {
        false
    }

    /// Returns the groups of the store. Without them, only the own group can be read, and its large
    /// collections are loaded entirely.
    fn groups(&self) -> Option<Arc<dyn Groups>> {
        None
    }
}

/// The groups of a store, as a coordinator sees them.
pub trait Groups: Send + Sync {
    /// Returns the coordinator's group.
    fn own(&self) -> GroupId;

    /// Returns whether the node knows the store to be sharded. After a restart, a group may have a
    /// leader before that.
    fn is_sharded(&self) -> bool;

    /// Returns whether a transaction may involve other groups.
    fn may_span(&self) -> bool;

    /// Returns the owner of a slot, which may be outdated.
    fn owner(&self, slot: Slot) -> Option<GroupId>;

    /// Returns the groups that may own slots.
    fn all(&self) -> Vec<GroupId>;

    /// Returns whether a fetch from `group` takes a network round trip.
    fn is_remote(&self, group: GroupId) -> bool;

    /// Reads from any replica of a group at the execution's timestamp. Returns `None` if none is
    /// available.
    fn fetch(&self, group: GroupId, fetch: &Fetch) -> Option<Fetched>;

    /// Like [`Groups::fetch`] for each request to a remote group, but in parallel.
    fn fetch_all(&self, requests: &[(GroupId, Fetch)]) -> Vec<Option<Fetched>> {
        requests.iter().map(|(group, fetch)| self.fetch(*group, fetch)).collect()
    }

    /// Returns the size of the largest value that is fetched from a remote group before a command turns
    /// out to need it. The default takes about as long to send as a round trip.
    fn eager_bytes_max(&self) -> u64 {
        16 << 10
    }

    /// Returns the node's cache of the function libraries that gateways have sent, if it has one.
    fn libraries(&self) -> Option<&functions::LibraryCache> {
        None
    }

    /// Returns the node's `memory` setting, from which the execution's memory limits are computed.
    /// Without one, the execution is limited only by the budgets of its writes.
    fn memory(&self) -> Option<u64> {
        None
    }

    /// Grows the execution's share of the node's memory to `bytes`, and may block to do so. Returns
    /// `false` if other executions leave no room, which defers the current write.
    fn reserve(&self, bytes: u64) -> bool {
        let _ = bytes;
        true
    }
}
