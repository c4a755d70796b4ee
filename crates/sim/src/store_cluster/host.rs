//! The `Host` implementation that simulated nodes give their connections.

use std::cell::RefCell;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kontiki_replica::host::{
    AccessControl, ClientRegistry, Clock, Entropy, Monitoring, PipelineOrder, PubSub, ServerConfig,
    Telemetry, Topology,
};
use kontiki_replica::{
    Coordination, Core, Description, KillFilter, Redirect, RedisMode, RoutingTable,
};
use kontiki_types::{Instant, LogTime, NodeId};

use crate::random::Random;

/// A snapshot of a node's clocks and routing table. Settings and admin commands are stubs.
pub(super) struct SimHost<'a> {
    id: NodeId,
    coordination: Coordination,
    log_time: LogTime,
    wall: LogTime,
    now: Instant,
    random: RefCell<&'a mut Random>,
    routing_table: &'a Arc<RoutingTable>,
    pub(super) pipeline_order: PipelineOrder,
}

impl<'a> SimHost<'a> {
    /// Creates a host from the node's current clock readings.
    pub(super) fn new(
        core: &Core,
        ((now, wall), log_time): ((Instant, LogTime), LogTime),
        random: RefCell<&'a mut Random>,
        routing_table: &'a Arc<RoutingTable>,
    ) -> Self {
        Self {
            id: core.me().id,
            coordination: core.coordination(),
            log_time,
            wall,
            now,
            random,
            routing_table,
            pipeline_order: PipelineOrder::default(),
        }
    }
}

impl Clock for SimHost<'_> {
    fn now(&self) -> Instant {
        self.now
    }

    fn wall_clock(&self) -> Duration {
        Duration::from_millis(self.wall.0)
    }

    fn log_time(&self) -> LogTime {
        self.log_time
    }
}

impl Entropy for SimHost<'_> {
    fn random(&self) -> u64 {
        self.random.borrow_mut().number()
    }
}

impl Topology for SimHost<'_> {
    fn node_id(&self) -> NodeId {
        self.id
    }

    fn routing_table(&self) -> Arc<RoutingTable> {
        Arc::clone(self.routing_table)
    }

    fn coordination(&self) -> Coordination {
        self.coordination
    }

    fn replicas_in_quorum(&self) -> usize {
        1
    }
}

impl ServerConfig for SimHost<'_> {
    fn redirect(&self) -> Redirect {
        Redirect::Auto
    }

    fn pipeline_order(&self) -> PipelineOrder {
        self.pipeline_order
    }

    fn config_get(&self, _patterns: &[Bytes]) -> Vec<(String, String)> {
        Vec::new()
    }

    fn config_set(&self, changes: &[(String, Bytes)]) -> Result<(), String> {
        match changes {
            [(name, _)] => Err(format!("{name} cannot be set in a simulation")),
            _ => Err("settings cannot be changed in a simulation".to_owned()),
        }
    }
}

impl AccessControl for SimHost<'_> {
    fn authenticate(&self, _user: &[u8], _password: &[u8]) -> Option<bool> {
        None
    }
}

impl ClientRegistry for SimHost<'_> {
    fn update_client(&self, _id: u64, _description: &Description) {}

    fn client_list(&self, _ids: &[u64], _kind: Option<&str>) -> String {
        String::new()
    }

    fn client_kill(&self, _filter: &KillFilter) -> usize {
        0
    }
}

impl PubSub for SimHost<'_> {}

impl Monitoring for SimHost<'_> {}

impl Telemetry for SimHost<'_> {
    fn info(&self, _mode: RedisMode, _sections: &[String]) -> String {
        String::new()
    }
}
