//! The state that a simulated node shares with its connections, and their `Host`.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kontiki_commands::command::settings::{Setting, SettingValues};
use kontiki_commands::command::users::Users;
use kontiki_driver::metadata::{MetadataView, is_cut_off};
use kontiki_driver::{ClientAction, ClientTables};
use kontiki_replica::health::ClusterHealth;
use kontiki_routing::{Coordination, Message, RoutingTable};
use kontiki_session::cluster_view::ClusterView;
use kontiki_session::host::{
    AccessControl, ClientRegistry, Clock, Entropy, Monitoring, PipelineOrder, PubSub, ServerConfig,
    Telemetry, Topology,
};
use kontiki_session::{
    Description, Invalidations, KillFilter, Port, Redirect, RedisMode, Subscriptions, Tracking,
};
use kontiki_types::{ClusterVersion, CollectBTree, Instant, LogTime, NodeId};
use kontiki_values::Reply;

use crate::random::Random;

/// The state that the event loop has published. Most settings and admin commands are stubs.
pub(super) struct SimHost {
    pub(super) id: NodeId,
    pub(super) clients: Arc<ClientTables>,
    pub(super) request_timeout: Duration,
    pub(super) random: RefCell<Random>,
    pub(super) published: Published,
}

#[derive(Default)]
pub(super) struct Published {
    pub(super) now: Instant,
    pub(super) wall: LogTime,
    /// The core's log time, and the time of that reading.
    pub(super) log_time: (LogTime, Instant),
    pub(super) coordination: Coordination,
    pub(super) routing: Arc<RoutingTable>,
    pub(super) knows_topology: bool,
    pub(super) health: Arc<ClusterHealth>,
    pub(super) pipeline_order: PipelineOrder,
    pub(super) disconnected_peers: BTreeSet<NodeId>,
    pub(super) metadata: RefCell<MetadataView>,
    /// Whether the driver's copy of the metadata is outdated.
    pub(super) has_new_metadata: Cell<bool>,
    /// The actions that connections have caused, for the node to execute.
    pub(super) actions: RefCell<Vec<ClientAction>>,
}

impl SimHost {
    /// Runs `change`, which returns whether it has changed anything.
    pub(super) fn modify_metadata(&self, change: impl FnOnce(&mut MetadataView) -> bool) {
        if change(&mut self.published.metadata.borrow_mut()) {
            self.published.has_new_metadata.set(true);
        }
    }

    pub(super) fn act(&self, action: ClientAction) {
        self.published.actions.borrow_mut().push(action);
    }
}

impl Clock for SimHost {
    fn now(&self) -> Instant {
        self.published.now
    }

    fn wall_clock(&self) -> Duration {
        Duration::from_millis(self.published.wall.0)
    }

    fn log_time(&self) -> LogTime {
        match self.published.log_time {
            (LogTime(0), _) => self.published.wall,
            (time, at) => LogTime(time.0.saturating_add(self.now().since(at).as_millis() as u64)),
        }
    }
}

impl Entropy for SimHost {
    fn random(&self) -> u64 {
        self.random.borrow_mut().number()
    }
}

impl Topology for SimHost {
    fn node_id(&self) -> NodeId {
        self.id
    }

    fn routing_table(&self) -> Arc<RoutingTable> {
        Arc::clone(&self.published.routing)
    }

    fn knows_topology(&self) -> bool {
        self.published.knows_topology
    }

    fn coordination(&self) -> Coordination {
        self.published.coordination
    }

    fn replicas_in_quorum(&self) -> usize {
        1
    }

    /// Answers any subcommand with the master's node id.
    fn sentinel_command(&self, _args: &[Bytes], _port: Port) -> Reply {
        let Published { routing, health, disconnected_peers, metadata, .. } = &self.published;
        self.modify_metadata(|view| view.propose_master(routing));
        let master = metadata.borrow().master(routing, health, disconnected_peers);
        let master = master.filter(|_| !is_cut_off(routing));
        master.map_or(Reply::NilArray, |master| Reply::Integer(master.id.0 as i64))
    }
}

impl ServerConfig for SimHost {
    fn request_timeout(&self) -> Duration {
        self.request_timeout
    }

    fn redirect(&self) -> Redirect {
        Redirect::Auto
    }

    fn pipeline_order(&self) -> PipelineOrder {
        self.published.pipeline_order
    }

    fn config_get(&self, _patterns: &[Bytes]) -> Vec<(String, String)> {
        Vec::new()
    }

    fn cluster_wide_changes(&self, changes: &[(String, Bytes)]) -> SettingValues {
        let has_record = self.published.routing.cluster_version() >= ClusterVersion::SEVENTH;
        let parse = |(name, value): &(String, Bytes)| {
            let setting = Setting::ALL.into_iter().find(|it| has_record && it.name() == name)?;
            Some((setting, str::from_utf8(value).ok()?.parse().ok()?))
        };
        changes.iter().filter_map(parse).collect_btree()
    }

    fn config_set(&self, changes: &[(String, Bytes)]) -> Result<(), String> {
        match self.cluster_wide_changes(changes).len() == changes.len() {
            true => Ok(()),
            false => Err("a simulation sets only cluster-wide numbers".to_owned()),
        }
    }
}

impl AccessControl for SimHost {
    fn authenticate(&self, _user: &[u8], _password: &[u8]) -> Option<bool> {
        None
    }

    fn users(&self) -> Arc<Users> {
        self.clients.users.users()
    }

    fn users_version(&self) -> u64 {
        self.clients.users.version()
    }
}

impl ClientRegistry for SimHost {
    fn update_client(&self, _id: u64, _description: &Description) {}

    fn client_list(&self, _ids: &[u64], _kind: Option<&str>) -> String {
        String::new()
    }

    fn client_kill(&self, _filter: &KillFilter, _: u64) -> usize {
        0
    }
}

impl PubSub for SimHost {
    fn with_subscriptions(&self, f: &mut dyn FnMut(&mut Subscriptions)) {
        f(&mut self.clients.subscriptions());
    }

    fn with_cluster_view(&self, f: &mut dyn FnMut(&mut ClusterView)) {
        self.clients.update_view(f, &mut |action| self.act(action));
    }

    fn publish(&self, message: Message) -> usize {
        self.clients.publish(message, self.now(), &mut |action| self.act(action))
    }

    fn with_tracking(&self, f: &mut dyn FnMut(&mut Tracking) -> Invalidations) {
        self.clients.update_tracking(f, &mut |action| self.act(action));
    }

    fn observes_key(&self, key: &[u8]) -> bool {
        self.clients.observes_key(key)
    }

    fn observes_all_keys(&self) -> bool {
        self.clients.observes_all_keys()
    }
}

impl Monitoring for SimHost {}

impl Telemetry for SimHost {
    fn info(&self, _mode: RedisMode, _sections: &[String]) -> String {
        String::new()
    }
}
