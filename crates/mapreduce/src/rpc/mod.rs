//! The gRPC layer between the coordinator, workers and clients.

pub mod access;
pub mod address;
pub(crate) mod failover;
pub mod proto;
pub mod token;
