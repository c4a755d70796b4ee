//! The setting `redis-mode`: whether a client sees a standalone Redis or a node of a Redis Cluster.
//!
//! A cluster client sends `DBSIZE`, `SCAN` or `FLUSHALL` to every master and combines the replies,
//! so each node must answer for the groups that it leads. A plain client sends them to one node,
//! which must answer for the whole store. The data connections of a cluster library send nothing
//! that tells them apart from plain ones, so the slot map names a separate *cluster port*, where
//! the node has one.
//!
//! Invariant: only the settings, the port and a connection's own commands decide how it is treated.

pub(crate) mod slot_map;

use kontiki_kv::Reply;
use kontiki_types::NodeId;

use crate::connection::{Connection, error};
use crate::host::{AsHost, Host, Redirect, RedisMode};

impl Connection {
    /// Marks the connection as accepted on a cluster port.
    #[must_use]
    pub fn on_cluster_port(self) -> Self {
        Self { is_on_cluster_port: true, ..self }
    }

    /// Returns whether this is a data connection of a cluster library, which never gets `MOVED`: it
    /// came through the cluster port and has not requested the slot map itself.
    pub fn is_of_cluster_library(&mut self, host: &(impl AsHost + ?Sized)) -> bool {
        let host = host.as_host();
        self.is_on_cluster_port
            && !self.cluster_state.has_asked
            && host.redis_mode() == RedisMode::Auto
    }

    /// Returns the node whose groups make up this client's keyspace, or `None` if it sees the whole
    /// store.
    pub(crate) fn sees_only(&self, host: &dyn Host) -> Option<NodeId> {
        self.is_cluster_client(host).then(|| host.node_id())
    }

    /// Returns the mode that `INFO` and `HELLO` report to this client; never [`RedisMode::Auto`].
    pub(crate) fn reported_mode(&self, host: &dyn Host) -> RedisMode {
        match host.redis_mode() {
            RedisMode::Auto
                if host.routing_table().is_sharded() && self.is_cluster_client(host) =>
            {
                RedisMode::Cluster
            }
            RedisMode::Auto => RedisMode::Standalone,
            fixed => fixed,
        }
    }

    fn is_cluster_client(&self, host: &dyn Host) -> bool {
        // A client that was given the cluster port sends its per-node commands there, not here.
        let has_cluster_port = || {
            let routing = host.routing_table();
            routing.nodes.get(&host.node_id()).is_some_and(|(me, _)| self.port.has_cluster_port(me))
        };
        match host.redis_mode() {
            RedisMode::Standalone => false,
            RedisMode::Cluster => true,
            RedisMode::Auto => {
                self.is_on_cluster_port
                    || host.redirect() == Redirect::Always
                    || self.cluster_state.has_asked && !has_cluster_port()
            }
        }
    }
}

/// Returns the error of a standalone Redis if `command` exists only in a Redis Cluster and the mode
/// forbids it.
pub(crate) fn refusal(command: &str, host: &dyn Host) -> Option<Reply> {
    let needs_cluster = matches!(command, "cluster" | "readonly" | "readwrite" | "asking");
    (needs_cluster && host.redis_mode() == RedisMode::Standalone)
        .then(|| error("ERR This instance has cluster support disabled"))
}
