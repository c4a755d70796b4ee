//! The single `Host` trait of released versions, and its adapter to the role traits.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kontiki_kv::Reply;
use kontiki_kv::command::users::Users;
use kontiki_types::{Instant, LogTime, NodeId};

use crate::host::{
    self, AclDenial, AsHost, Call, CrossSlot, Description, KillFilter, Pause, Redirect, RedisMode,
    SlowCall,
};
use crate::routing_table::RoutingTable;
use crate::subscriptions::{Message, Subscriptions};
use crate::tracking::{Invalidations, Tracking};

/// The predecessor of the role traits in [`host`]. An implementor gets all of them, and so
/// [`AsHost`].
// The roles are not supertraits, because calls of the methods that kept their names would be
// ambiguous.
pub trait Host: AsHost {
    /// Returns the highest estimated log time of any group, as `Core::latest_log_time` in
    /// `kontiki-replica` does.
    fn log_time(&self) -> LogTime;
    /// Returns the node's routing table.
    fn atlas(&self) -> Arc<RoutingTable>;
    /// Returns whether the node knows if the store is sharded. Once true, it stays true.
    /// Connections that are waiting for it resume at their next
    /// [`Connection::tick`](crate::Connection::tick).
    fn knows_topology(&self) -> bool {
        true
    }
    /// Returns how long a command may wait for the topology.
    fn request_timeout(&self) -> Duration {
        Duration::ZERO
    }
    /// Returns this node's id.
    fn node_id(&self) -> NodeId;
    /// Returns the setting that determines which clients get `MOVED`.
    fn redirect(&self) -> Redirect;
    /// Returns the setting `cross-slot`.
    fn cross_slot(&self) -> CrossSlot {
        CrossSlot::Allow
    }
    /// Returns the setting `redis-mode`.
    fn redis_mode(&self) -> RedisMode {
        RedisMode::Auto
    }
    /// Never called: no connection's behaviour affects another. Kept for existing implementations.
    fn note_asked(&self, id: u64, library: &str) {
        let _ = (id, library);
    }
    /// Never called, like [`Host::note_asked`].
    fn has_asked(&self, id: u64, library: &str) -> bool {
        let _ = (id, library);
        false
    }
    /// Never called, like [`Host::note_asked`].
    fn asked_changes(&self) -> u64 {
        0
    }
    /// Returns the time since the Unix epoch. Used only for replies such as `TIME`, never for
    /// state.
    fn wall_clock(&self) -> Duration;
    /// Returns a random number, for commands such as `RANDOMKEY`.
    fn random(&self) -> u64;
    /// Returns a cryptographically secure random number, or `None` if the system cannot provide
    /// one.
    fn secret(&self) -> Option<u64> {
        None
    }
    /// Returns the node's cached ACL users, excluding `default`.
    fn users(&self) -> Arc<Users> {
        Arc::default()
    }
    /// Returns a counter that changes whenever the cached users do.
    fn users_version(&self) -> u64 {
        0
    }
    /// Caches `users` if they are newer. `is_change` means that this client modified them, so the
    /// other nodes must be notified.
    fn keep_users(&self, users: Users, is_change: bool) {
        let _ = (users, is_change);
    }
    /// Replaces the cached users whatever their version, unless they have changed since
    /// [`Host::users_version`] returned `cached`. Meant for the result of a linearizable read that
    /// was issued after that call.
    fn replace_users(&self, users: Users, cached: u64) {
        let _ = (users, cached);
    }
    /// Records a denied request in the ACL log.
    fn was_refused(&self, refused: AclDenial) {
        let _ = refused;
    }
    /// Executes `ACL LOG`.
    fn refusals(&self, args: &[Bytes]) -> Reply {
        let _ = args;
        Reply::Array(Vec::new())
    }
    /// Returns whether `user` and `password` are valid for this node, or `None` if no password is
    /// set.
    fn authenticate(&self, user: &[u8], password: &[u8]) -> Option<bool>;
    /// Returns the text of `INFO` for these lower-case sections, or for the default sections if
    /// there are none.
    fn info(&self, sections: &[String]) -> String;
    /// Returns the text of `INFO` for a client that sees a standalone Redis, or a node of a Redis
    /// Cluster.
    fn info_as(&self, mode: RedisMode, sections: &[String]) -> String {
        let _ = mode;
        self.info(sections)
    }
    /// Returns the `CLIENT LIST` lines of the open connections, filtered by `ids` unless it is
    /// empty, and by `kind`.
    fn client_list(&self, ids: &[u64], kind: Option<&str>) -> String;
    /// Publishes a connection's changed attributes for `CLIENT LIST`.
    fn describe(&self, id: u64, description: &Description);
    /// Closes the matching connections, and returns their number.
    fn client_kill(&self, filter: &KillFilter) -> usize;
    /// Unblocks the connection with this id, with an error or as if it had timed out. Returns
    /// whether it was blocked.
    fn client_unblock(&self, id: u64, with_error: bool) -> bool {
        let _ = (id, with_error);
        false
    }
    /// Returns whether the store is known to reject writes that need memory.
    fn is_full(&self) -> bool {
        false
    }
    /// Returns the current `CLIENT PAUSE`, if any.
    fn pause(&self) -> Option<Pause> {
        None
    }
    /// Starts a pause, or extends and tightens the current one. `None` ends it. Paused connections
    /// resume at their next [`Connection::tick`](crate::Connection::tick).
    fn set_pause(&self, pause: Option<Pause>) {
        let _ = pause;
    }
    /// Returns whether any client is running `MONITOR`.
    fn is_monitored(&self) -> bool {
        false
    }
    /// Turns `MONITOR` on or off for a connection.
    fn monitor(&self, id: u64, sees: bool) {
        let _ = (id, sees);
    }
    /// Sends a connection's command to the monitors, with its database and [quoted
    /// arguments](crate::quoted).
    fn show(&self, id: u64, database: u8, words: &[u8]) {
        let _ = (id, database, words);
    }
    /// Returns the settings whose name matches one of the glob patterns.
    fn config_get(&self, patterns: &[Bytes]) -> Vec<(String, String)>;
    /// Changes a setting.
    ///
    /// # Errors
    /// Returns the text to follow `ERR ` if the setting is unknown or immutable, or the value is
    /// invalid.
    fn config_set(&self, name: &str, value: &[u8]) -> Result<(), String>;
    /// Atomically changes several settings, given by their lower-case names.
    ///
    /// # Errors
    /// Fails like [`Host::config_set`].
    fn config_change(&self, changes: &[(String, Bytes)]) -> Result<(), String> {
        match changes {
            [(name, value)] => self.config_set(name, value),
            _ => Err("only one setting can be changed at once".to_owned()),
        }
    }
    /// Returns the number of followers guaranteed to hold every acknowledged write: a majority
    /// minus one.
    fn replicas_in_quorum(&self) -> usize;
    /// Returns the length of the slow log.
    fn slow_commands(&self) -> u64;
    /// Returns the monotonic time.
    fn now(&self) -> Instant {
        Instant(0)
    }
    /// Records an answered command in the statistics. Returns whether it was slow enough to be
    /// reported with [`Host::was_slow`].
    fn called(&self, call: &Call<'_>) -> bool {
        let _ = call;
        false
    }
    /// Records a command in the slow log.
    fn was_slow(&self, call: SlowCall) {
        let _ = call;
    }
    /// Executes `SLOWLOG` or `LATENCY`. `args` includes the command name, and has been checked
    /// against the command table.
    fn slow_events(&self, args: &[Bytes]) -> Reply {
        let _ = args;
        Reply::Error(Bytes::from_static(b"ERR slow events are not kept here"))
    }
    /// Calls `with` on the node's subscription table.
    fn subscriptions(&self, with: &mut dyn FnMut(&mut Subscriptions)) {
        with(&mut Subscriptions::default());
    }
    /// Publishes a message on all nodes. Returns the number of local subscribers that received it.
    fn publish(&self, message: Message) -> usize {
        let _ = message;
        0
    }
    /// Calls `ask` on the node's tracking table, and delivers the invalidations that it returns.
    fn tracking(&self, ask: &mut dyn FnMut(&mut Tracking) -> Invalidations) {
        let _ = ask;
    }
    /// Returns whether this node observes changes to a key.
    fn sees_changes(&self, key: &[u8]) -> bool {
        let _ = key;
        true
    }
    /// Resets the `INFO` counters.
    fn reset_statistics(&self) {}
}

impl<T: Host> host::Clock for T {
    fn now(&self) -> Instant {
        Host::now(self)
    }

    fn wall_clock(&self) -> Duration {
        Host::wall_clock(self)
    }

    fn log_time(&self) -> LogTime {
        Host::log_time(self)
    }
}

impl<T: Host> host::Entropy for T {
    fn random(&self) -> u64 {
        Host::random(self)
    }

    fn secure_random(&self) -> Option<u64> {
        Host::secret(self)
    }
}

impl<T: Host> host::Topology for T {
    fn node_id(&self) -> NodeId {
        Host::node_id(self)
    }

    fn routing_table(&self) -> Arc<RoutingTable> {
        Host::atlas(self)
    }

    fn knows_topology(&self) -> bool {
        Host::knows_topology(self)
    }

    fn replicas_in_quorum(&self) -> usize {
        Host::replicas_in_quorum(self)
    }

    fn is_out_of_memory(&self) -> bool {
        Host::is_full(self)
    }
}

impl<T: Host> host::ServerConfig for T {
    fn request_timeout(&self) -> Duration {
        Host::request_timeout(self)
    }

    fn redirect(&self) -> Redirect {
        Host::redirect(self)
    }

    fn cross_slot(&self) -> CrossSlot {
        Host::cross_slot(self)
    }

    fn redis_mode(&self) -> RedisMode {
        Host::redis_mode(self)
    }

    fn config_get(&self, patterns: &[Bytes]) -> Vec<(String, String)> {
        Host::config_get(self, patterns)
    }

    fn config_set(&self, changes: &[(String, Bytes)]) -> Result<(), String> {
        Host::config_change(self, changes)
    }
}

impl<T: Host> host::AccessControl for T {
    fn authenticate(&self, user: &[u8], password: &[u8]) -> Option<bool> {
        Host::authenticate(self, user, password)
    }

    fn users(&self) -> Arc<Users> {
        Host::users(self)
    }

    fn users_version(&self) -> u64 {
        Host::users_version(self)
    }

    fn update_users(&self, users: Users, is_change: bool) {
        Host::keep_users(self, users, is_change);
    }

    fn replace_users(&self, users: Users, version: u64) {
        Host::replace_users(self, users, version);
    }

    fn log_denial(&self, refused: AclDenial) {
        Host::was_refused(self, refused);
    }

    fn acl_log(&self, args: &[Bytes]) -> Reply {
        Host::refusals(self, args)
    }
}

impl<T: Host> host::ClientRegistry for T {
    fn update_client(&self, id: u64, description: &Description) {
        Host::describe(self, id, description);
    }

    fn client_list(&self, ids: &[u64], kind: Option<&str>) -> String {
        Host::client_list(self, ids, kind)
    }

    fn client_kill(&self, filter: &KillFilter) -> usize {
        Host::client_kill(self, filter)
    }

    fn client_unblock(&self, id: u64, with_error: bool) -> bool {
        Host::client_unblock(self, id, with_error)
    }

    fn pause(&self) -> Option<Pause> {
        Host::pause(self)
    }

    fn set_pause(&self, pause: Option<Pause>) {
        Host::set_pause(self, pause);
    }
}

impl<T: Host> host::PubSub for T {
    fn with_subscriptions(&self, f: &mut dyn FnMut(&mut Subscriptions)) {
        Host::subscriptions(self, f);
    }

    fn publish(&self, message: Message) -> usize {
        Host::publish(self, message)
    }

    fn with_tracking(&self, f: &mut dyn FnMut(&mut Tracking) -> Invalidations) {
        Host::tracking(self, f);
    }

    fn observes_key(&self, key: &[u8]) -> bool {
        Host::sees_changes(self, key)
    }
}

impl<T: Host> host::Monitoring for T {
    fn is_monitored(&self) -> bool {
        Host::is_monitored(self)
    }

    fn set_monitor(&self, id: u64, is_on: bool) {
        Host::monitor(self, id, is_on);
    }

    fn feed_monitors(&self, id: u64, database: u8, quoted_args: &[u8]) {
        Host::show(self, id, database, quoted_args);
    }
}

impl<T: Host> host::Telemetry for T {
    fn info(&self, mode: RedisMode, sections: &[String]) -> String {
        Host::info_as(self, mode, sections)
    }

    fn record_call(&self, call: &Call<'_>) -> bool {
        Host::called(self, call)
    }

    fn record_slow_call(&self, call: SlowCall) {
        Host::was_slow(self, call);
    }

    fn latency_command(&self, args: &[Bytes]) -> Reply {
        Host::slow_events(self, args)
    }

    fn reset_statistics(&self) {
        Host::reset_statistics(self);
    }
}

#[cfg(test)]
mod tests {
    use kontiki_types::ClientId;

    use super::*;
    use crate::{Connection, ConnectionLimits};

    /// Implements only the required methods of the released trait.
    struct ReleasedHost;

    impl Host for ReleasedHost {
        fn log_time(&self) -> LogTime {
            LogTime(0)
        }
        fn atlas(&self) -> Arc<RoutingTable> {
            Arc::default()
        }
        fn node_id(&self) -> NodeId {
            NodeId(1)
        }
        fn redirect(&self) -> Redirect {
            Redirect::Auto
        }
        fn wall_clock(&self) -> Duration {
            Duration::ZERO
        }
        fn random(&self) -> u64 {
            0
        }
        fn authenticate(&self, _: &[u8], _: &[u8]) -> Option<bool> {
            None
        }
        fn info(&self, _: &[String]) -> String {
            "text".to_owned()
        }
        fn client_list(&self, _: &[u64], _: Option<&str>) -> String {
            String::new()
        }
        fn describe(&self, _: u64, _: &Description) {}
        fn client_kill(&self, _: &KillFilter) -> usize {
            0
        }
        fn config_get(&self, _: &[Bytes]) -> Vec<(String, String)> {
            Vec::new()
        }
        fn config_set(&self, name: &str, _: &[u8]) -> Result<(), String> {
            Err(name.to_owned())
        }
        fn replicas_in_quorum(&self) -> usize {
            0
        }
        fn slow_commands(&self) -> u64 {
            0
        }
    }

    #[test]
    fn released_host_drives_a_connection() {
        let mut connection =
            Connection::new(1, ClientId::default(), true, ConnectionLimits::default());
        let host: &dyn Host = &ReleasedHost;
        assert_eq!(host.node_id(), NodeId(1));
        connection.command(&["INFO".into()], host, &mut Vec::new());
        let args = ["CONFIG", "SET", "name", "value"].map(Bytes::from);
        connection.command(&args, &ReleasedHost, &mut Vec::new());
        assert_eq!(&connection.output()[..], b"$4\r\ntext\r\n-ERR name\r\n");
    }
}

/// Renamed methods.
mod methods {
    use bytes::Bytes;
    use kontiki_kv::{ChangedKeys, EventFlags, KeyEvent};
    use kontiki_types::ClientId;

    use crate::connection::{Connection, Port};
    use crate::host::{AsHost, CrossSlot, Redirect};
    use crate::subscriptions::{Message, Push, Subscriptions};
    use crate::tracking::{Invalidations, Tracking, TrackingOptions};
    use crate::types::{Caller, Request};

    impl Caller {
        #[doc(hidden)]
        #[deprecated(note = "renamed to `is_internal`")]
        pub fn is_inward(self) -> bool {
            self.is_internal()
        }
    }

    impl Connection {
        #[doc(hidden)]
        #[deprecated(note = "renamed to `write_push`")]
        pub fn hear(&mut self, push: &Push) {
            self.write_push(push)
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `with_port`")]
        pub fn at(self, port: Port) -> Self {
            self.with_port(port)
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `is_cluster_library_connection`")]
        pub fn is_of_cluster_library(&mut self, host: &(impl AsHost + ?Sized)) -> bool {
            self.is_cluster_library_connection(host)
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `cancel_blocking`")]
        pub fn leave(&mut self, requests: &mut Vec<Request>) {
            self.cancel_blocking(requests)
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `client_unblock`")]
        pub fn unblocked_by_client(
            &mut self,
            with_error: bool,
            host: &(impl AsHost + ?Sized),
            requests: &mut Vec<Request>,
        ) {
            self.client_unblock(with_error, host, requests)
        }
    }

    impl CrossSlot {
        #[doc(hidden)]
        #[deprecated(note = "renamed to `from_name`")]
        pub fn named(name: &str) -> Option<Self> {
            Self::from_name(name)
        }
    }

    impl Message {
        #[doc(hidden)]
        #[deprecated(note = "renamed to `from_event`")]
        pub fn of(event: &KeyEvent, flags: EventFlags) -> impl Iterator<Item = Self> {
            Self::from_event(event, flags)
        }
    }

    impl Redirect {
        #[doc(hidden)]
        #[deprecated(note = "renamed to `from_name`")]
        pub fn named(name: &str) -> Option<Self> {
            Self::from_name(name)
        }
    }

    impl Subscriptions {
        #[doc(hidden)]
        #[deprecated(note = "renamed to `for_each_match`")]
        pub fn spread(&self, message: &Message, deliver: impl FnMut(u64, Push)) -> usize {
            self.for_each_match(message, deliver)
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `unsubscribe_all`")]
        pub fn leave(&mut self, connection: u64) {
            self.unsubscribe_all(connection)
        }
    }

    impl Tracking {
        #[doc(hidden)]
        #[deprecated(note = "renamed to `enable`")]
        pub fn begin(&mut self, connection: u64, options: TrackingOptions) {
            self.enable(connection, options)
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `disable`")]
        pub fn end(&mut self, connection: u64) {
            self.disable(connection)
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `remove_connection`")]
        pub fn leave(&mut self, connection: u64) -> Invalidations {
            self.remove_connection(connection)
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `track`")]
        pub fn note(&mut self, connection: u64, key: &[u8], ticket: u64) -> Invalidations {
            self.track(connection, key, ticket)
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `set_keys_max`")]
        pub fn limit(&mut self, keys_max: usize) -> Invalidations {
            self.set_keys_max(keys_max)
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `invalidate_stale`")]
        pub fn gone(&self, connection: u64, keys: &[Bytes], ticket: u64) -> Invalidations {
            self.invalidate_stale(connection, keys, ticket)
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `invalidate_changed`")]
        pub fn touch(
            &mut self,
            changed: ChangedKeys,
            connection: impl Fn(ClientId) -> Option<u64>,
        ) -> Invalidations {
            self.invalidate_changed(changed, connection)
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `invalidate_all`")]
        pub fn miss(&mut self) -> Invalidations {
            self.invalidate_all()
        }
    }
}
