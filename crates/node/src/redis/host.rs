//! The node's implementation of the host traits, the interface used by client connections.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use kontiki_commands::command::settings::SettingValues;
use kontiki_commands::command::users::Users;
use kontiki_kv::Policy;
use kontiki_routing::{Coordination, Message, RoutingTable};
use kontiki_session::cluster_view::ClusterView;
use kontiki_session::host::{
    AccessControl, ClientRegistry, Clock, Entropy, Monitoring, PipelineOrder, PubSub, ServerConfig,
    Telemetry, Topology,
};
use kontiki_session::{
    AclDenial, Call, CrossSlot, Description, Invalidations, KillFilter, Pause, Port, Redirect,
    RedisMode, SlowCall, Subscriptions, Tracking,
};
use kontiki_types::{Instant, LogTime, NodeId};
use kontiki_values::Reply;

use crate::audit::Actor;
use crate::observe::info;
use crate::redis::config_command;
use crate::runtime::clock;
use crate::sentinel::command::{self as sentinel, ClientPort};
use crate::shared::Shared;

impl Clock for Shared {
    fn now(&self) -> Instant {
        clock::now()
    }

    fn wall_clock(&self) -> Duration {
        clock::wall_clock()
    }

    fn log_time(&self) -> LogTime {
        self.local.log_time()
    }
}

impl Entropy for Shared {
    fn random(&self) -> u64 {
        self.local.random()
    }

    fn secure_random(&self) -> Option<u64> {
        kontiki_platform::random_u64().ok()
    }
}

impl Topology for Shared {
    fn node_id(&self) -> NodeId {
        self.local.id
    }

    fn routing_table(&self) -> Arc<RoutingTable> {
        self.local.routing_table()
    }

    fn knows_topology(&self) -> bool {
        self.local.knows_topology()
    }

    fn has_auto_groups(&self) -> bool {
        self.local.published.auto_groups().is_some()
    }

    fn coordination(&self) -> Coordination {
        self.local.published.coordination()
    }

    fn replicas_in_quorum(&self) -> usize {
        self.local.published.voters.load(Ordering::Relaxed) / 2
    }

    fn sentinel_command(&self, args: &[Bytes], port: Port) -> Reply {
        sentinel::execute(&self.control, args, ClientPort::Redis(port))
    }

    /// Always false in a sharded store, where only a group's leader knows.
    fn is_out_of_memory(&self) -> bool {
        let limit = self.local.limit();
        limit.bytes > 0
            && limit.policy == Policy::Refuse
            && !self.local.routing_table().is_sharded()
            && self.local.store_keys().size > limit.bytes
    }
}

impl ServerConfig for Shared {
    fn request_timeout(&self) -> Duration {
        self.local.settings.request_timeout
    }

    fn redirect(&self) -> Redirect {
        self.local.settings.redirect
    }

    fn pipeline_order(&self) -> PipelineOrder {
        self.local.settings.pipeline_order()
    }

    fn cross_slot(&self) -> CrossSlot {
        self.local.settings.cross_slot
    }

    fn redis_mode(&self) -> RedisMode {
        self.local.settings.redis_mode
    }

    fn config_get(&self, patterns: &[Bytes]) -> Vec<(String, String)> {
        config_command::get(self, patterns)
    }

    fn cluster_wide_changes(&self, changes: &[(String, Bytes)]) -> SettingValues {
        config_command::cluster_wide_changes(self, changes)
    }

    fn config_set(&self, changes: &[(String, Bytes)]) -> Result<(), String> {
        config_command::set(self, changes)
    }
}

impl AccessControl for Shared {
    fn authenticate(&self, user: &[u8], password: &[u8]) -> Option<bool> {
        let demand = self.control.security.demand(kontiki_net::Role::Redis);
        demand.needs_token().then(|| demand.accepts(password) && user == b"default")
    }

    fn users(&self) -> Arc<Users> {
        self.clients.pubsub.users.users()
    }

    fn users_version(&self) -> u64 {
        self.clients.pubsub.users.version()
    }

    fn update_users(&self, users: Users, is_change: bool) {
        if is_change {
            self.clients.broadcast_users(&users);
        }
        self.clients.cache_users(users, None);
    }

    fn replace_users(&self, users: Users, version: u64) {
        self.clients.cache_users(users, Some(version));
    }

    fn log_denial(&self, denial: AclDenial) {
        let client = self.local.registry.list(&[denial.connection], None);
        self.clients.acl_log.log_denial(denial, client.trim_end().to_owned());
    }

    fn acl_log(&self, args: &[Bytes]) -> Reply {
        self.clients.acl_log.execute_acl_log(args)
    }
}

impl ClientRegistry for Shared {
    fn update_client(&self, id: u64, description: &Description) {
        self.local.registry.describe(id, description);
    }

    fn update_no_touch(&self, id: u64, is_no_touch: bool) {
        self.local.registry.set_no_touch(id, is_no_touch);
    }

    fn client_list(&self, ids: &[u64], kind: Option<&str>) -> String {
        self.local.registry.list(ids, kind)
    }

    fn client_kill(&self, filter: &KillFilter, age_seconds: u64) -> usize {
        self.local.registry.kill(filter, age_seconds)
    }

    fn client_unblock(&self, id: u64, with_error: bool) -> bool {
        self.local.registry.unblock(id, with_error)
    }

    fn pause(&self) -> Option<Pause> {
        self.clients.pauses.current()
    }

    fn set_pause(&self, pause: Option<Pause>) {
        self.clients.pauses.set(pause);
        self.local.registry.wake_all();
    }

    fn is_pause_in_effect(&self) -> bool {
        self.local.registry.has_settled(self.clients.pauses.number())
    }
}

impl PubSub for Shared {
    fn with_subscriptions(&self, f: &mut dyn FnMut(&mut Subscriptions)) {
        f(&mut self.clients.pubsub.subscriptions());
    }

    fn with_cluster_view(&self, f: &mut dyn FnMut(&mut ClusterView)) {
        self.clients.pubsub.update_view(f, &mut |action| self.clients.execute(action));
    }

    fn publish(&self, message: Message) -> usize {
        self.clients
            .pubsub
            .publish(message, clock::now(), &mut |action| self.clients.execute(action))
    }

    fn with_tracking(&self, f: &mut dyn FnMut(&mut Tracking) -> Invalidations) {
        self.clients.pubsub.update_tracking(f, &mut |action| self.clients.execute(action));
    }

    fn observes_key(&self, key: &[u8]) -> bool {
        self.clients.pubsub.observes_key(key)
    }

    fn observes_all_keys(&self) -> bool {
        self.clients.pubsub.observes_all_keys()
    }
}

impl Monitoring for Shared {
    fn is_monitored(&self) -> bool {
        self.clients.monitors.is_active()
    }

    fn set_monitor(&self, id: u64, is_on: bool) {
        self.clients.monitors.set(id, is_on);
        if is_on {
            self.clients.renew_monitor_subscription();
        }
    }

    fn feed_monitors(&self, id: u64, database: u8, quoted_args: &[u8]) {
        self.clients.renew_monitor_subscription();
        let address = self.local.registry.address(id).map(|it| it.to_string()).unwrap_or_default();
        self.clients.send_to_monitors(&address, database, quoted_args);
    }
}

impl Telemetry for Shared {
    fn info(&self, mode: RedisMode, sections: &[String]) -> String {
        info::render(self, mode, sections)
    }

    fn record_call(&self, call: &Call<'_>) -> bool {
        self.local.metrics.statistics.count(call);
        self.local.metrics.slow.observe_call(call)
    }

    fn record_calls(&self, call: &Call<'_>, count: usize) -> bool {
        self.local.metrics.statistics.count_many(call, count as u64);
        self.local.metrics.slow.observe_call(call)
    }

    fn record_run(&self, commands: usize) {
        // The request itself was counted when it was submitted.
        self.local.metrics.count_commands(commands.saturating_sub(1));
    }

    fn record_slow_call(&self, call: SlowCall) {
        let address = self.local.registry.address(call.connection);
        self.local.metrics.slow.push(call, address);
    }

    fn latency_command(&self, args: &[Bytes]) -> Reply {
        self.local.metrics.slow.execute(args, &self.local.metrics.statistics)
    }

    fn record_audit(&self, connection: u64, user: &[u8], args: &[Bytes]) {
        self.local.audit.record(Actor::Redis(self.local.registry.address(connection), user), args);
    }

    fn record_http_request(&self, connection: u64) {
        self.local.registry.warn_of_http_request(connection);
    }

    fn reset_statistics(&self) {
        self.local.metrics.statistics.reset();
        self.local.registry.reset_counts();
    }
}
