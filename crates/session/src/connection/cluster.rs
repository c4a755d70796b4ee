//! A client's view of the cluster: `MOVED` redirects, and whether it sees a standalone Redis or a
//! node of a Redis Cluster (the setting `redis-mode`).
//!
//! Any node serves any slot, by forwarding to the leader if necessary, so a client that is not
//! cluster-aware is never redirected. A connection that has requested the slot map gets `MOVED`
//! when its map is stale.
//!
//! A cluster client sends `DBSIZE`, `SCAN` or `FLUSHALL` to every master and combines the replies,
//! so each node must answer for the groups that it leads. A plain client sends them to one node,
//! which must answer for the whole store. The data connections of a cluster library send nothing
//! that tells them apart from plain ones, so the slot map names a separate *cluster port*.
//!
//! Invariant: only the settings and the port decide which keys a connection sees. Its commands prove
//! nothing, since plain clients and monitoring tools request the slot map too.

pub(crate) mod slot_map;

use std::collections::BTreeSet;

use kontiki_routing::RoutingTable;
use kontiki_types::{GroupId, NodeId, Slot};
use kontiki_values::Reply;

use super::reply::errors::error;
use crate::host::{Host, Redirect, RedisMode, ServerConfig};
use crate::port::Port;

/// Maximum number of redirected slots remembered. All are forgotten when it is reached.
const REDIRECTED_MAX: usize = 1024;

pub(crate) const CROSS_SLOT: &str = "CROSSSLOT Keys in request don't hash to the same slot";

/// A connection's Redis Cluster state, which determines its redirects.
#[derive(Debug, Default)]
pub(crate) struct ClusterState {
    /// The kind of port that slot maps and redirects name for this client.
    port: Port,
    is_on_cluster_port: bool,
    /// Whether this connection has requested the slot map, or sent `READONLY`.
    is_cluster_aware: bool,
    /// Whether `READONLY` allows a replica to serve its reads.
    is_readonly: bool,
    /// Whether `ASKING` exempts the next command from redirects.
    is_asking: bool,
    /// Slots for which a read has been redirected.
    redirected_reads: BTreeSet<Slot>,
    /// The groups that this connection has written to, in a sharded store.
    written: BTreeSet<GroupId>,
    // Invariant: in `written`.
    last_written: Option<GroupId>,
}

impl ClusterState {
    pub(crate) fn port(&self) -> Port {
        self.port
    }

    pub(crate) fn set_port(&mut self, port: Port) {
        self.port = port;
    }

    pub(crate) fn set_on_cluster_port(&mut self) {
        self.is_on_cluster_port = true;
    }

    pub(crate) fn set_cluster_aware(&mut self) {
        self.is_cluster_aware = true;
    }

    pub(crate) fn set_readonly(&mut self, is_readonly: bool) {
        self.is_readonly = is_readonly;
    }

    pub(crate) fn is_asking(&self) -> bool {
        self.is_asking
    }

    pub(crate) fn set_asking(&mut self) {
        self.is_asking = true;
    }

    /// Returns whether `ASKING` applies to the current command, and clears it.
    pub(crate) fn take_asking(&mut self) -> bool {
        std::mem::take(&mut self.is_asking)
    }

    /// Clears the effects of the client's cluster commands, for `RESET`.
    pub(crate) fn reset(&mut self) {
        (self.is_cluster_aware, self.is_readonly, self.is_asking) = (false, false, false);
        self.redirected_reads.clear();
    }

    /// Returns whether this client gets `MOVED` at all.
    pub(crate) fn may_redirect(&self, routing: &RoutingTable, host: &dyn Host) -> bool {
        match (host.redis_mode(), host.redirect()) {
            (RedisMode::Standalone, _) | (_, Redirect::Never) => false,
            (_, Redirect::Always) => true,
            (RedisMode::Cluster, Redirect::Auto) => routing.is_sharded(),
            (RedisMode::Auto, Redirect::Auto) => self.is_cluster_aware && routing.is_sharded(),
        }
    }

    /// Returns the `MOVED` error for a command on `slot`, or `None` if it should be served here.
    ///
    /// A read is redirected only once per slot. Some libraries (ioredis) send reads to replicas,
    /// but send `READONLY` only to nodes that are not a master of anything, and would loop. A
    /// library whose map was merely stale does not come back.
    pub(crate) fn redirect(
        &mut self,
        slot: Slot,
        is_read: bool,
        routing: &RoutingTable,
        host: &dyn Host,
    ) -> Option<Reply> {
        if !self.may_redirect(routing, host) {
            return None;
        }
        // An unowned slot will get an owner, so the command waits here.
        let group = routing.owner(slot)?;
        let me = host.node_id();
        let placement = routing.groups.get(&group);
        let serves = is_read
            && self.is_readonly
            && placement.is_some_and(|placement| placement.nodes.contains(&me));
        // If the leader is unknown or unresponsive, the command waits here for the next one. Some
        // libraries fail when they are redirected to a dead node, or back and forth.
        let leader = routing.leader(group).filter(|leader| *leader != me && !serves)?;
        // Forward the command if the leader has no port of the kind that this client uses.
        let is_reachable = |(node, is_alive): &&(_, bool)| *is_alive && self.port.exists_on(node);
        let (node, _) = routing.nodes.get(&leader).filter(is_reachable)?;
        if is_read {
            if self.redirected_reads.len() >= REDIRECTED_MAX {
                self.redirected_reads.clear();
            }
            if !self.redirected_reads.insert(slot) {
                return None;
            }
        }
        let (address, port) = slot_map::endpoint(node, self.port);
        Some(error(&format!("MOVED {slot} {address}:{port}")))
    }

    /// Records the group that this connection writes to, for `WAIT`.
    pub(crate) fn record_write(&mut self, routing: &RoutingTable, slot: Slot) {
        if let Some(group) = routing.owner(slot).filter(|group| self.last_written != Some(*group)) {
            self.last_written = Some(group);
            self.written.insert(group);
        }
    }

    /// Records several groups that this connection writes to.
    pub(crate) fn record_writes(&mut self, groups: impl IntoIterator<Item = GroupId>) {
        self.written.extend(groups);
    }

    /// Returns the number of followers guaranteed to hold every write of this connection: the
    /// minimum over the groups that it has written to.
    pub(crate) fn guaranteed_replicas(&self, host: &dyn Host) -> usize {
        let routing = host.routing_table();
        let Some(configuration) = &routing.configuration else { return host.replicas_in_quorum() };
        let followers =
            |group: &GroupId| routing.groups.get(group).map(|placement| placement.nodes.len() / 2);
        let minimum = if self.written.is_empty() {
            configuration.groups().filter_map(|(group, _)| followers(&group)).min()
        } else {
            self.written.iter().filter_map(followers).min()
        };
        minimum.unwrap_or_else(|| host.replicas_in_quorum())
    }

    /// Returns whether this is a data connection of a cluster library.
    pub(crate) fn is_library_connection(&self, config: &dyn ServerConfig) -> bool {
        self.is_on_cluster_port && !self.is_cluster_aware && config.redis_mode() == RedisMode::Auto
    }

    /// Returns the node whose groups make up this client's keyspace, or `None` if it sees the whole
    /// store.
    pub(crate) fn visible_node(&self, host: &dyn Host) -> Option<NodeId> {
        self.is_cluster_client(host).then(|| host.node_id())
    }

    /// Returns whether `PUBSUB`, `CLIENT` and the count of `PUBLISH` span all nodes for this client.
    pub(crate) fn sees_all_nodes(&self, host: &dyn Host) -> bool {
        !self.is_cluster_client(host)
    }

    /// Returns the mode that `INFO` and `HELLO` report to this client; never [`RedisMode::Auto`].
    pub(crate) fn reported_mode(&self, host: &dyn Host) -> RedisMode {
        match host.redis_mode() {
            RedisMode::Auto
                if (host.routing_table().is_sharded() || host.has_auto_groups())
                    && self.is_cluster_client(host) =>
            {
                RedisMode::Cluster
            }
            RedisMode::Auto => RedisMode::Standalone,
            fixed => fixed,
        }
    }

    fn is_cluster_client(&self, host: &dyn Host) -> bool {
        match host.redis_mode() {
            RedisMode::Standalone => false,
            RedisMode::Cluster => true,
            RedisMode::Auto => self.is_on_cluster_port || host.redirect() == Redirect::Always,
        }
    }
}

/// Returns the error of a standalone Redis if `command` exists only in a Redis Cluster and the mode
/// forbids it.
pub(crate) fn check_cluster_support(command: &str, config: &dyn ServerConfig) -> Option<Reply> {
    let needs_cluster = matches!(command, "cluster" | "readonly" | "readwrite" | "asking");
    (needs_cluster && config.redis_mode() == RedisMode::Standalone)
        .then(|| error("ERR This instance has cluster support disabled"))
}
