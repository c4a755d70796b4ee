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

mod blocking;
mod change_feed;
mod clock;
mod cluster;
mod context;
mod control;
mod core;
pub mod discovery;
mod effect;
mod event_feed;
mod group;
pub mod health;
mod maxmemory;
pub mod membership;
mod messaging;
mod migrator;
pub mod ownership;
mod peer;
pub mod placement;
mod pubsub;
mod record;
mod replicas;
mod routed_request;
mod routing;
mod send_window;
mod silence;
mod txn;

pub use self::core::{Core, CoreSettings, RecoveredReplica};
pub use change_feed::FeedOutput;
pub use effect::{Effect, ScriptTrace, TimeClass};
pub use group::{GroupConfig, GroupStatus, required_version};
pub use migrator::{
    Inspection, InspectionResult, Migrator, MigratorLimits, MigratorOutput, Report, StallCause,
    StalledMigration,
};
pub use peer::{
    BootId, EventSetting, Forwarded, ForwardedAnswer, ForwardedId, ForwardedRequest, Frame,
    FrameError, Gossip, GroupUsage, Leaderships, LedGroup, LimitSetting, PEER_VERSION, PeerMessage,
    Published, Refusal, large_reply_bytes,
};
pub use record::{Disagreement, EffectiveSettings, GossipedSettings};
pub use txn::messages::{Grant, LockMessage, LockMessageKind};
