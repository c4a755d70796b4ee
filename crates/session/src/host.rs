//! The interface through which a connection accesses its node.
//!
//! It consists of one small trait per role. A driver implements them all over its shared state,
//! which makes it a [`Host`]. No method may block.

mod acl;
mod config;
mod telemetry;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kontiki_routing::{Coordination, Message, RoutingTable};
use kontiki_types::{Instant, LogTime, NodeId};
use kontiki_values::Reply;

pub use crate::clients::{ClientRegistry, Description, KillFilter, Pause};
pub use acl::{AccessControl, AclDenial};
pub use config::{CrossSlot, PipelineOrder, Redirect, RedisMode, ServerConfig};
pub use telemetry::{ARGUMENT_BYTES_MAX, ARGUMENTS_MAX, Call, Monitoring, SlowCall, Telemetry};

use crate::cluster_view::ClusterView;
use crate::port::Port;
use crate::subscriptions::Subscriptions;
use crate::tracking::{Invalidations, Tracking};

/// All node-wide services that a connection needs. Implemented for every type that has all roles.
pub trait Host:
    AccessControl
    + ClientRegistry
    + Clock
    + Entropy
    + Monitoring
    + PubSub
    + ServerConfig
    + Telemetry
    + Topology
{
}

impl<T> Host for T where
    T: AccessControl
        + ClientRegistry
        + Clock
        + Entropy
        + Monitoring
        + PubSub
        + ServerConfig
        + Telemetry
        + Topology
{
}

/// The node's clocks.
pub trait Clock {
    /// Returns the monotonic time.
    fn now(&self) -> Instant {
        Instant(0)
    }

    /// Returns the time since the Unix epoch. Used only for replies such as `TIME`, never for
    /// state.
    fn wall_clock(&self) -> Duration;

    /// Returns the highest estimated log time of any group, as `Core::latest_log_time` in
    /// `kontiki-replica` does.
    fn log_time(&self) -> LogTime;
}

/// The node's sources of randomness.
pub trait Entropy {
    /// Returns a random number, for commands such as `RANDOMKEY`.
    fn random(&self) -> u64;

    /// Returns a cryptographically secure random number, or `None` if the system cannot provide
    /// one.
    fn secure_random(&self) -> Option<u64> {
        None
    }
}

/// The node's view of the cluster.
pub trait Topology {
    /// Returns this node's id.
    fn node_id(&self) -> NodeId;

    /// Returns the node's routing table.
    fn routing_table(&self) -> Arc<RoutingTable>;

    /// Returns whether the node knows if the store is sharded. Once true, it stays true.
    /// Connections that are waiting for it resume at their next
    /// [`Connection::tick`](crate::Connection::tick).
    fn knows_topology(&self) -> bool {
        true
    }

    /// Returns the number of followers guaranteed to hold every acknowledged write: a majority
    /// minus one.
    fn replicas_in_quorum(&self) -> usize;

    /// Returns whether the store shards itself, so that cluster clients must see a cluster from the start.
    fn has_auto_groups(&self) -> bool {
        false
    }

    /// Returns the policy for cross-group writes, as `Core::coordination` in `kontiki-replica` does.
    fn coordination(&self) -> Coordination {
        Coordination::default()
    }

    /// Returns whether the store is known to reject writes that need memory.
    fn is_out_of_memory(&self) -> bool {
        false
    }

    /// Executes `SENTINEL` for a client of this kind of port. `args` includes the command name, and
    /// has been checked against the command table.
    fn sentinel_command(&self, args: &[Bytes], port: Port) -> Reply {
        let _ = (args, port);
        Reply::Error(Bytes::from_static(b"ERR this node is not a Sentinel"))
    }
}

/// The node's subscription and tracking tables.
pub trait PubSub {
    /// Calls `f` on the node's subscription table.
    fn with_subscriptions(&self, f: &mut dyn FnMut(&mut Subscriptions)) {
        f(&mut Subscriptions::default());
    }

    /// Calls `f` on the node's view of its peers' clients. Without one, commands cover one node.
    fn with_cluster_view(&self, f: &mut dyn FnMut(&mut ClusterView)) {
        let _ = f;
    }

    /// Publishes a message on all nodes. Returns the number of local subscribers that received it.
    fn publish(&self, message: Message) -> usize {
        let _ = message;
        0
    }

    /// Calls `f` on the node's tracking table, and delivers the invalidations that it returns.
    fn with_tracking(&self, f: &mut dyn FnMut(&mut Tracking) -> Invalidations) {
        let _ = f;
    }

    /// Returns whether this node observes changes to a key.
    fn observes_key(&self, key: &[u8]) -> bool {
        let _ = key;
        true
    }

    /// Returns whether this node observes changes to all keys. If not, `CLIENT TRACKING ON` first
    /// [requests](crate::cluster_view::ViewOutput::needs_change_feeds) them from the other nodes.
    fn observes_all_keys(&self) -> bool {
        true
    }
}
