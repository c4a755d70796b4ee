//! State shared by a node's tasks and threads. Each gets the smallest part that it needs.

pub(crate) mod backup_status;
mod clients;
mod control_plane;
mod local;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use kontiki_storage::engine::EngineMeter;
use kontiki_types::Instant;

use crate::config::memory::Budgets;
use crate::runtime::clock;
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
}
