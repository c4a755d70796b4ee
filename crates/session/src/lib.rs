//! The sans-IO session of a Redis client with a Kontiki node.
//!
//! A [`Connection`] turns parsed commands into [`Request`]s, and their [`Answer`]s into RESP
//! replies in command order. It implements the gateway's side of the Redis protocol: pipelining,
//! request ids for exactly-once writes, `MULTI`, two-phase commit across groups, blocking commands,
//! pub/sub, ACLs and Redis Cluster redirects.
//!
//! The crate uses no I/O, clocks, threads or ambient randomness. A driver (the server or the
//! simulator) owns the socket, implements the [`host`] traits for node-wide state, and passes the
//! requests to `kontiki-replica`, which routes and replicates them. That crate depends on this one,
//! and re-exports its main types.
//!
//! - [`cluster_view`]: the subscribers and connections of the other nodes.
//! - [`connection`]: the per-connection state machine.
//! - [`host`]: the node-wide services that a connection uses.
//! - [`routing_table`]: a node's view of slot owners, group leaders and node addresses.
//! - [`subscriptions`]: the node-wide pub/sub subscription table.
//! - [`tracking`]: the node-wide tracking table for client-side caching.
//! - [`types`]: requests, answers, failures and node metadata, shared with `kontiki-replica`.

mod clients;
pub mod cluster_view;
pub mod connection;
pub mod host;
mod request_limit;
pub mod routing_table;
pub mod subscriptions;
pub mod tracking;
pub mod types;

pub use connection::{
    COMPATIBLE_WITH, Connection, ConnectionLimits, NativeTxn, Port, QueueBudget, native_command,
    quoted, reply_bytes, reply_too_large,
};
pub use host::{
    ARGUMENT_BYTES_MAX, ARGUMENTS_MAX, AclDenial, Call, CrossSlot, Description, KillFilter, Pause,
    Redirect, RedisMode, SlowCall,
};
#[doc(hidden)]
pub use request_limit::RequestLimit;
pub use routing_table::{GroupPlacement, Laggard, RoutingTable, Unserved};
pub use subscriptions::{Message, Push, Subscriptions, Topic};
pub use tracking::{Invalidations, Tracking, TrackingOptions};
pub use types::{
    Answer, Ask, Caller, ChangeFailure, ChangeKind, ClientKind, FIRST_GROUP, Failure, NodeInfo,
    PendingRead, RETENTION_MILLIS, Readiness, Request, SessionWrite, Target,
};
