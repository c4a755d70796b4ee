//! A coordinator's access to the groups of the store, from a thread that executes its batch.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use kontiki_commands::command::Read;
use kontiki_commands::command::functions::LibraryCache;
use kontiki_commands::command::txn::encoding::decode_field;
use kontiki_commands::command::txn::fetch::{Fetch, Fetched};
use kontiki_commands::{Access, Base, Groups};
use kontiki_routing::{Caller, RequestBody, Response, RoutingTable, Target};
use kontiki_session::CrossSlot;
use kontiki_types::{GroupId, Index, LogTime, Slot};
use kontiki_values::Reply;
use tokio::sync::oneshot;

use crate::input::Input;
use crate::pipeline::apply::StateAccess;
use crate::pipeline::execution_memory::Reservation;
use crate::shared::LocalNode;

/// How long an execution waits for memory before it releases its own, and its locks, and restarts.
const MEMORY_TIMEOUT: Duration = Duration::from_secs(1);

/// The groups as of one execution.
pub(super) struct NodeGroups {
    pub(super) own: GroupId,
    pub(super) now: LogTime,
    pub(super) routing: Arc<RoutingTable>,
    pub(super) states: Arc<dyn StateAccess>,
    pub(super) node: Arc<LocalNode>,
    pub(super) reservation: Arc<Reservation>,
    pub(super) libraries: Arc<LibraryCache>,
    /// Whether the thread may block, because it executes only this batch.
    pub(super) may_wait: bool,
    /// Whether a read has failed only because the thread may not block.
    pub(super) would_block: AtomicBool,
}

impl NodeGroups {
    /// Calls `look` with the state of a local replica, and returns whether there is one.
    fn look(&self, group: GroupId, look: &mut dyn FnMut(&dyn Access, Index)) -> bool {
        let is_available = self.states.read_state(group, self.now, self.may_wait, look);
        self.would_block.fetch_or(!is_available && !self.may_wait, Ordering::Relaxed);
        is_available
    }

    /// Sends a request to another node, unless the thread may not wait for the answer.
    fn request(&self, group: GroupId, fetch: &Fetch) -> Option<oneshot::Receiver<Response>> {
        if !self.may_wait {
            self.would_block.store(true, Ordering::Relaxed);
            return None;
        }
        let (sender, receiver) = oneshot::channel();
        let caller = Caller { connection: 0, ticket: self.node.registry.register_call(sender) };
        let body = RequestBody::Read(Read::Fetch { now: self.now, fetch: Box::new(fetch.clone()) });
        self.node.events.send(Input::Ask { to: Target::Group(group), caller, body });
        Some(receiver)
    }
}

/// Blocks until a request is answered or times out.
fn response(receiver: oneshot::Receiver<Response>) -> Option<Fetched> {
    match receiver.blocking_recv().ok()? {
        Response::Reply(Reply::Bulk(bytes)) => decode_field(&bytes).ok(),
        _ => None,
    }
}

impl Groups for NodeGroups {
    fn own(&self) -> GroupId {
        self.own
    }

    fn is_sharded(&self) -> bool {
        self.routing.is_sharded()
    }

    fn may_span(&self) -> bool {
        self.routing.is_sharded() && self.node.settings.cross_slot == CrossSlot::Allow
    }

    fn owner(&self, slot: Slot) -> Option<GroupId> {
        self.routing.owner(slot)
    }

    fn all(&self) -> Vec<GroupId> {
        self.routing.owners()
    }

    /// A learner's state may be empty or far behind, so only voters are read locally.
    fn is_remote(&self, group: GroupId) -> bool {
        let placement = self.routing.groups.get(&group);
        group != self.own && placement.is_none_or(|known| !known.nodes.contains(&self.node.id))
    }

    fn fetch(&self, group: GroupId, fetch: &Fetch) -> Option<Fetched> {
        let mut fetched = None;
        let is_local = !self.is_remote(group)
            && self.look(group, &mut |state, _| fetched = Some(fetch.execute(state)));
        if is_local || group == self.own { fetched } else { response(self.request(group, fetch)?) }
    }

    fn fetch_all(&self, requests: &[(GroupId, Fetch)]) -> Vec<Option<Fetched>> {
        let sent: Vec<_> =
            requests.iter().map(|(group, fetch)| self.request(*group, fetch)).collect();
        sent.into_iter().map(|receiver| response(receiver?)).collect()
    }

    fn libraries(&self) -> Option<&LibraryCache> {
        Some(&self.libraries)
    }

    fn memory(&self) -> Option<u64> {
        Some(self.reservation.memory())
    }

    fn reserve(&self, bytes: u64) -> bool {
        self.reservation.grow(bytes, if self.may_wait { MEMORY_TIMEOUT } else { Duration::ZERO })
    }
}

/// The coordinator's state, as the base of an execution.
pub(super) struct GroupState {
    pub(super) groups: Arc<NodeGroups>,
    pub(super) is_full: bool,
    pub(super) is_quick: bool,
}

impl Base for GroupState {
    fn look(&self, look: &mut dyn FnMut(&dyn Access, Index)) -> bool {
        self.groups.look(self.groups.own, look)
    }

    fn is_full(&self) -> bool {
        self.is_full
    }

    fn is_quick(&self) -> bool {
        self.is_quick
    }

    fn groups(&self) -> Option<Arc<dyn Groups>> {
        Some(self.groups.clone())
    }
}
