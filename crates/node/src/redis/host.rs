//! The node's implementation of the host traits, the interface used by client connections.

use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use kontiki_kv::command::users::Users;
use kontiki_kv::{Policy, Reply};
use kontiki_replica::host::{
    AccessControl, ClientRegistry, Clock, Entropy, Monitoring, PubSub, ServerConfig, Telemetry,
    Topology,
};
use kontiki_replica::{
    AclDenial, Call, CrossSlot, Description, Invalidations, KillFilter, Message, Pause, Port,
    Redirect, RedisMode, RoutingTable, SlowCall, Subscriptions, Tracking, quoted,
};
use kontiki_types::{Instant, LogTime, NodeId, SplitMix64};

use crate::audit::Actor;
use crate::input::Input;
use crate::observe::info;
use crate::redis::config_command;
use crate::redis::control_message::ControlMessage;
use crate::runtime::clock;
use crate::sentinel::command::{self as sentinel, ClientPort};
use crate::shared::Shared;

impl Shared {
    /// Sends a command to this node's monitors.
    pub(crate) fn send_to_monitors(&self, from: &str, database: u8, args: &[u8]) {
        let limit = self.pubsub.limits().normal();
        self.monitors.emit((from, database), args, |ids, line| {
            self.registry.send_monitor_line(ids, line, limit)
        });
    }

    /// Sends a script's command to the monitors on all nodes.
    pub(crate) fn monitor_script_command(&self, database: u8, args: &[Bytes]) {
        let (is_local, is_remote) =
            (self.is_monitored(), self.monitors.has_remote_subscriber(clock::now()));
        if is_local || is_remote {
            let args = quoted(args);
            if is_local {
                self.send_to_monitors("lua", database, &args);
            }
            if is_remote {
                let command = ControlMessage::ScriptCommand(database, args.into());
                self.events.send(Input::Publish(command.encode()));
            }
        }
    }

    /// Renews the subscription to the other nodes' script commands, if it is due.
    fn renew_monitor_subscription(&self) {
        if self.monitors.should_renew(clock::now()) {
            self.events.send(Input::Publish(ControlMessage::MonitorSubscribe.encode()));
        }
    }
}

impl Clock for Shared {
    fn now(&self) -> Instant {
        clock::now()
    }

    fn wall_clock(&self) -> Duration {
        clock::wall_clock()
    }

    fn log_time(&self) -> LogTime {
        let base = self.published.log_time.load(Ordering::Acquire);
        if base == 0 {
            // No entry has a timestamp yet. The first will be close to the wall clock.
            return clock::wall_time();
        }
        let at = Instant(self.published.log_time_at.load(Ordering::Relaxed));
        let since = clock::now().since(at).as_millis();
        LogTime(base.saturating_add(u64::try_from(since).unwrap_or(0)))
    }
}

impl Entropy for Shared {
    fn random(&self) -> u64 {
        SplitMix64::new(self.random.fetch_add(SplitMix64::GAMMA, Ordering::Relaxed)).number()
    }

    fn secure_random(&self) -> Option<u64> {
        kontiki_storage::random_u64().ok()
    }
}

impl Topology for Shared {
    fn node_id(&self) -> NodeId {
        self.id
    }

    fn routing_table(&self) -> Arc<RoutingTable> {
        Arc::clone(&self.routing.lock().unwrap_or_else(PoisonError::into_inner))
    }

    fn knows_topology(&self) -> bool {
        self.has_topology.load(Ordering::Acquire)
    }

    fn replicas_in_quorum(&self) -> usize {
        self.published.voters.load(Ordering::Relaxed) / 2
    }

    fn sentinel_command(&self, args: &[Bytes], port: Port) -> Reply {
        sentinel::execute(self, args, ClientPort::Redis(port))
    }

    /// Always false in a sharded store, where only a group's leader knows.
    fn is_out_of_memory(&self) -> bool {
        let limit = self.limit();
        limit.bytes > 0
            && limit.policy == Policy::Refuse
            && !self.routing_table().is_sharded()
            && self.keys().size > limit.bytes
    }
}

impl ServerConfig for Shared {
    fn request_timeout(&self) -> Duration {
        self.settings.request_timeout
    }

    fn redirect(&self) -> Redirect {
        self.settings.redirect
    }

    fn cross_slot(&self) -> CrossSlot {
        self.settings.cross_slot
    }

    fn redis_mode(&self) -> RedisMode {
        self.settings.redis_mode
    }

    fn config_get(&self, patterns: &[Bytes]) -> Vec<(String, String)> {
        config_command::get(self, patterns)
    }

    fn config_set(&self, changes: &[(String, Bytes)]) -> Result<(), String> {
        config_command::set(self, changes)
    }
}

impl AccessControl for Shared {
    fn authenticate(&self, user: &[u8], password: &[u8]) -> Option<bool> {
        let security = self.security.now();
        let expected = security.password.as_ref()?;
        Some(expected.matches(password) && user == b"default")
    }

    fn users(&self) -> Arc<Users> {
        self.users.users()
    }

    fn users_version(&self) -> u64 {
        self.users.version()
    }

    fn update_users(&self, users: Users, is_change: bool) {
        if is_change {
            self.broadcast_users(&users);
        }
        self.cache_users(users, None);
    }

    fn replace_users(&self, users: Users, version: u64) {
        self.cache_users(users, Some(version));
    }

    fn log_denial(&self, denial: AclDenial) {
        let client = self.registry.list(&[denial.connection], None);
        self.users.log_denial(denial, client.trim_end().to_owned());
    }

    fn acl_log(&self, args: &[Bytes]) -> Reply {
        self.users.execute_acl_log(args)
    }
}

impl ClientRegistry for Shared {
    fn update_client(&self, id: u64, description: &Description) {
        self.registry.describe(id, description);
    }

    fn client_list(&self, ids: &[u64], kind: Option<&str>) -> String {
        self.registry.list(ids, kind)
    }

    fn client_kill(&self, filter: &KillFilter) -> usize {
        self.registry.kill(filter)
    }

    fn client_unblock(&self, id: u64, with_error: bool) -> bool {
        self.registry.unblock(id, with_error)
    }

    fn pause(&self) -> Option<Pause> {
        self.pauses.current()
    }

    fn set_pause(&self, pause: Option<Pause>) {
        self.pauses.set(pause);
        if pause.is_none() {
            self.registry.wake_all();
        }
    }
}

impl PubSub for Shared {
    fn with_subscriptions(&self, f: &mut dyn FnMut(&mut Subscriptions)) {
        f(&mut self.pubsub.lock());
    }

    fn publish(&self, message: Message) -> usize {
        if ControlMessage::decode(&message).is_some() {
            return 0;
        }
        self.publish_counts.count_publish();
        let receivers = self.deliver_to_subscribers(&message);
        self.events.send(Input::Publish(message));
        receivers
    }

    fn with_tracking(&self, f: &mut dyn FnMut(&mut Tracking) -> Invalidations) {
        let invalidations = f(&mut self.pubsub.tracking());
        self.send_invalidations(invalidations);
    }

    fn observes_key(&self, key: &[u8]) -> bool {
        self.has_replica_of_key(key)
    }
}

impl Monitoring for Shared {
    fn is_monitored(&self) -> bool {
        self.monitors.is_active()
    }

    fn set_monitor(&self, id: u64, is_on: bool) {
        self.monitors.set(id, is_on);
        if is_on {
            self.renew_monitor_subscription();
        }
    }

    fn feed_monitors(&self, id: u64, database: u8, quoted_args: &[u8]) {
        self.renew_monitor_subscription();
        let address = self.registry.address(id).map(|it| it.to_string()).unwrap_or_default();
        self.send_to_monitors(&address, database, quoted_args);
    }
}

impl Telemetry for Shared {
    fn info(&self, mode: RedisMode, sections: &[String]) -> String {
        info::render(self, mode, sections)
    }

    fn record_call(&self, call: &Call<'_>) -> bool {
        self.metrics.statistics.count(call);
        self.metrics.slow.observe_call(call)
    }

    fn record_slow_call(&self, call: SlowCall) {
        let address = self.registry.address(call.connection);
        self.metrics.slow.push(call, address);
    }

    fn latency_command(&self, args: &[Bytes]) -> Reply {
        self.metrics.slow.execute(args, &self.metrics.statistics)
    }

    fn record_audit(&self, connection: u64, user: &[u8], args: &[Bytes]) {
        self.audit.record(Actor::Redis(self.registry.address(connection), user), args);
    }

    fn reset_statistics(&self) {
        self.metrics.statistics.reset();
        self.registry.reset_counts();
    }
}
