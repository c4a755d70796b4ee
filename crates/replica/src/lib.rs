//! The sans-IO logic of a Kontiki node, between its sockets, Raft cores and disks.
//!
//! The crate uses no I/O, clocks, threads or ambient randomness. A driver (the server or the
//! simulator) passes in events and the time, and executes the resulting effects.
//!
//! - [`Core`]: a node's Raft groups, with proposals, forwarding, retries, reads and membership
//!   changes.
//! - [`Migrator`]: the driver of slot migrations for the groups that a node leads.
//! - [`discovery`]: the decision of a node with an empty directory to bootstrap or join a cluster.
//! - [`health`]: the detection of sick nodes.
//! - [`membership`]: the roster of nodes, the planner, and the detection of stale directories.
//! - [`placement`]: the next membership change that brings a group to its desired placement.
//! - [`ownership`]: the slot ownership state of a sharded store's groups, with its commands and
//!   queries.
//! - [`Frame`]: the peer-to-peer wire protocol.
//!
//! It also re-exports the client session from `kontiki-session`, including [`Connection`].

mod blocking;
mod change_feed;
mod clock;
mod cluster;
#[doc(hidden)]
mod compat;
mod core;
pub mod discovery;
mod effect;
mod group;
pub mod health;
mod maxmemory;
pub mod membership;
mod migrator;
pub mod ownership;
mod peer;
pub mod placement;
mod pubsub;
mod replicas;
mod routed_request;
mod routing;
mod txn;

pub use self::core::{Core, Opened};
pub use change_feed::FeedOutput;
pub use effect::{Effect, Pace, ScriptTrace};
pub use group::{GroupConfig, GroupStatus, Speculation, required_version};
#[doc(hidden)]
pub use kontiki_session::RequestLimit;
pub use kontiki_session::cluster_view::ClusterView;
pub use kontiki_session::connection::{
    COMPATIBLE_WITH, Connection, ConnectionLimits, NativeTxn, Port, QueueBudget, audited_args,
    encode_reply, native_command, quoted, reply_bytes, reply_too_large,
};
pub use kontiki_session::host::{
    self, ARGUMENT_BYTES_MAX, ARGUMENTS_MAX, AclDenial, Call, CrossSlot, Description, KillFilter,
    Pause, Redirect, RedisMode, SlowCall,
};
pub use kontiki_session::routing_table::{GroupPlacement, Laggard, RoutingTable, Unserved};
pub use kontiki_session::subscriptions::{Message, Push, Subscriptions, Topic};
pub use kontiki_session::tracking::{Invalidations, Tracking, TrackingOptions};
pub use kontiki_session::types::{
    Answer, Ask, Caller, ChangeFailure, ChangeKind, ClientKind, Coordination, FIRST_GROUP, Failure,
    NodeInfo, PendingRead, RETENTION_MILLIS, Readiness, Request, SessionWrite, Target,
};
pub use migrator::{
    Inspection, InspectionResult, Migrator, MigratorLimits, MigratorOutput, Report,
};
pub use peer::{
    Asker, BootId, EventSetting, Forwarded, ForwardedAnswer, ForwardedRequest, Frame, FrameError,
    Gossip, GroupUsage, Led, LedGroup, LimitSetting, PEER_VERSION, PeerMessage, Published, Refusal,
};
pub use txn::messages::{LockMessage, LockMessageKind};

#[doc(hidden)]
pub use compat::*;
