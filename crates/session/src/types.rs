//! Types shared with `kontiki-replica`: requests, answers, failures, membership changes and node
//! metadata.

mod change;
mod coordination;
mod failure;
mod node_info;
mod request;

pub use change::{ChangeFailure, ChangeKind};
pub use coordination::Coordination;
pub use failure::Failure;
pub use node_info::{ClientKind, NodeInfo, Port, Readiness};
pub use request::{
    Answer, Ask, CONTROLLER, Caller, FIRST_GROUP, PendingRead, RETENTION_MILLIS, Request,
    SessionWrite, Target,
};
