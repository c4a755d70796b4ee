//! The vocabulary of request routing, shared by a node's connections and its replicas.
//!
//! A connection (`kontiki-session`) emits a [`Request`] for a [`Target`], which it picks from the
//! [`RoutingTable`]. The core (`kontiki-replica`) delivers the request, and returns an [`Response`] to
//! its [`Caller`]. Neither of those crates depends on the other.

mod change;
mod coordination;
mod failure;
mod message;
mod node_info;
mod request;
mod table;

pub use change::{ChangeFailure, ChangeKind};
pub use coordination::Coordination;
pub use failure::Failure;
pub use message::{Message, MessageBytes, Topic};
pub use node_info::{NodeInfo, Readiness};
pub use request::{
    CONTROLLER, Caller, FIRST_GROUP, PendingRead, RETENTION_MILLIS, Request, RequestBody, Response,
    SessionWrite, Target, renew_deadline,
};
pub use table::{GroupPlacement, RoutingTable, SlotMapCache, Unserved};
