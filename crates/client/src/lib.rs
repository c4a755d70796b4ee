//! The native Kontiki client, with linearizable reads, exactly-once writes, and errors that report
//! the outcome of a write.
//!
//! ```no_run
//! # async fn example() -> Result<(), kontiki_client::Error> {
//! use kontiki_client::{Client, Options, Version};
//!
//! let client = Client::connect(["127.0.0.1:7101"], Options::default()).await?;
//! client.set("greeting", "hello").await?;
//! let read = client.get("greeting").await?.expect("just set");
//! // Only if nobody else has written it since.
//! client.put_if_version("greeting", "hello, world", read.version).await?;
//! // Only if it does not exist.
//! client.put_if_version("other", "first", Version::ABSENT).await?;
//! # Ok(())
//! # }
//! ```
//!
//! # Semantics
//! - **Linearizable.** Each call takes effect atomically between its invocation and its return.
//!   Concurrent calls may take effect in any order.
//! - **Exactly once.** Each write carries a request id: a client id, a sequence number and a
//!   deadline. If no response arrives, the client retries on another node with the same id, until
//!   [`Options::timeout`]. The store applies each id once and caches the response. A retry by the
//!   *application* is a new write.
//! - **Durable.** An acknowledged write is on disk on a majority of the replicas.
//! - **Versions.** Each key has a [`Version`] that increases with every write, even across
//!   deletions. [`Client::put_if_version`] and [`Client::transaction`] treat a missing key as
//!   [`Version::ABSENT`].
//! - **All data types.** [`Client::command`] executes Redis key commands such as `HGETALL`, `ZADD`
//!   and `XADD`.
//!
//! # Errors
//! [`Error::outcome`] classifies every [`Error`]: not applied and retryable, not applied and permanent, or unknown.
//!
//! [`blocking::Client`] is a wrapper for programs without an async runtime.

pub mod blocking;

mod admin;
mod audit;
mod client;
mod consistent_views;
mod describe;
mod error;
mod import;
mod key_usage;
mod lineage;
mod nodes;
mod options;
mod replica_finder;
mod reply;
mod request_ids;
mod retry;
mod store_view;
mod types;
mod view;

pub use admin::{
    AddNode, CancelMoves, Change, ClusterStatus, Condition, DrainNode, EnableSharding, ForgetNode,
    GroupHealth, GroupStatus, Health, JoinGroup, LeaveGroup, Members, MovePhase, MoveSlots,
    NodeHealth, NodeStatus, Rebalance, ReplicaHealth, ReplicaStatus, Reshaped, SlotGroup, SlotMove,
    SlotRange, Slots,
};
#[doc(hidden)]
pub use audit::AUDIT_METADATA;
pub use client::Client;
#[doc(hidden)]
pub use client::{LOAD_ALLOWANCE_BYTES, LOAD_IF_ABSENT, LOAD_METADATA, STAGE_COMMAND};
pub use consistent_views::BARRIER_GROUPS_MAX;
#[doc(hidden)]
pub use consistent_views::{ViewSource, open_consistent_views};
pub use error::{Error, Outcome, Reason};
pub use import::{Checkpoint, ImportCommand, ImportError, ImportState};
pub use lineage::Lineage;
pub use options::Options;
pub use replica_finder::GroupView;
pub use reply::Reply;
pub use store_view::Views;
pub use types::{AnyRow, Compare, Op, OpResult, Row, Status, Version, Versioned};
pub use view::{ElementPage, ElementRow, Opened, Page, ViewId};

pub use kontiki_net::{Secret, Tls};
