//! State shared by a node's tasks and threads. Each gets the smallest part that it needs.

mod clients;
mod control_plane;
mod local;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use kontiki_replica::{RoutingTable, Unserved};
use kontiki_storage::engine::EngineMeter;
use kontiki_types::Instant;

use crate::config::memory::Budgets;
use crate::runtime::clock;
use crate::runtime::wakeups::Wakeup;
use crate::views::Views;
pub(crate) use clients::ClientServices;
use clients::ConnectionBudgets;
pub(crate) use control_plane::ControlPlane;
pub(crate) use local::LocalNode;

/// All parts, for the event loop, the servers and the reports on the whole node.
pub(crate) struct Shared {
    pub(crate) local: Arc<LocalNode>,
    pub(crate) control: Arc<ControlPlane>,
    pub(crate) clients: Arc<ClientServices>,
    pub(crate) connections: ConnectionBudgets,
    pub(crate) started: Instant,
    /// The values that `CONFIG SET` has assigned to no-op settings.
    pub(crate) noop_settings: Mutex<BTreeMap<&'static str, String>>,
    /// The memory shares.
    pub(crate) budgets: Budgets,
    /// The state engine's statistics and controls.
    pub(crate) engine: EngineMeter,
    pub(crate) views: Arc<Views>,
}

impl Shared {
    pub(crate) fn new(control: ControlPlane, budgets: Budgets, engine: EngineMeter) -> Self {
        let local = &control.local;
        Self {
            local: Arc::clone(local),
            clients: Arc::new(ClientServices::new(Arc::clone(local), &budgets)),
            connections: ConnectionBudgets::new(&local.settings, &budgets),
            control: Arc::new(control),
            started: clock::now(),
            noop_settings: Mutex::default(),
            budgets,
            engine,
            views: Arc::default(),
        }
    }

    /// Publishes a new routing table to connections and background tasks.
    pub(crate) fn set_routing_table(&self, routing: Arc<RoutingTable>) {
        let (epoch, unserved, is_sharded) =
            (routing.epoch(), possible_isolation(&routing), routing.is_sharded());
        let before = self.local.replace_routing_table(routing);
        if before.epoch() != epoch {
            self.local.migration_wakeups.push(Wakeup::Epoch);
        }
        if before.epoch() != epoch || unserved.is_some() && possible_isolation(&before) != unserved
        {
            self.clients.invalidate_all();
        }
        if is_sharded {
            self.local.mark_topology_known();
        }
        self.local.placement_waker.wake();
    }
}

/// Returns a sign that this node may be missing a group's changes. An election among reachable nodes
/// is none, or every leadership transfer would empty all client-side caches.
fn possible_isolation(routing: &RoutingTable) -> Option<Unserved> {
    routing.unserved().filter(|_| routing.nodes.values().any(|(_, is_alive)| !is_alive))
}
