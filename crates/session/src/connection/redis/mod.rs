//! Commands that a connection executes locally, such as `CLIENT`, `CLUSTER` and `ACL`.

pub(crate) mod acl;
pub(crate) mod client;
pub(crate) mod cluster;
pub(crate) mod local;
pub(crate) mod monitor;
