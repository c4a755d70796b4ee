//! The sans-IO session of a Redis client with a Kontiki node.
//!
//! A [`Connection`] turns parsed commands into the requests of [`kontiki_routing`], and their answers
//! into RESP replies in command order. It implements the gateway's side of the Redis protocol:
//! pipelining, request ids for exactly-once writes, `MULTI`, commands across groups, blocking
//! commands, pub/sub, ACLs and Redis Cluster redirects.
//!
//! The crate uses no I/O, clocks, threads or ambient randomness. A driver (the server or the
//! simulator) owns the socket, implements the [`host`] traits for node-wide state, and passes the
//! requests to `kontiki-replica`, which routes and replicates them.
//!
//! - [`cluster_view`]: the subscribers and connections of the other nodes.
//! - [`connection`]: the per-connection state machine.
//! - [`host`]: the node-wide services that a connection uses.
//! - [`subscriptions`]: the node-wide pub/sub subscription table.
//! - [`tracking`]: the node-wide tracking table for client-side caching.

mod clients;
pub mod cluster_view;
pub mod connection;
pub mod host;
mod port;
mod request_limit;
pub mod subscriptions;
pub mod tracking;

pub use connection::{
    COMPATIBLE_WITH, Connection, ConnectionLimits, KeyspaceRead, NativeCommand, QueueBudget,
    native_command, quoted, reply_bytes, reply_too_large,
};
pub use host::{
    ARGUMENT_BYTES_MAX, ARGUMENTS_MAX, AclDenial, Call, CrossSlot, Description, KillFilter, Pause,
    Redirect, RedisMode, SlowCall,
};
pub use port::Port;
pub use request_limit::RequestLimit;
pub use subscriptions::{Push, Subscriptions};
pub use tracking::{Invalidations, Tracking, TrackingOptions};
