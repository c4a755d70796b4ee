//! The swarm's workloads and their invariants.

pub(crate) mod bank;
pub(crate) mod clients;
pub(crate) mod collections;
pub(crate) mod queues;
pub(crate) mod strings;
