//! The subcommands that act on a store, one module each.

pub(crate) mod backup;
pub(crate) mod cluster;
pub(crate) mod config;
mod decommission;
mod health;
mod host_address;
pub(crate) mod import;
pub(crate) mod keys;
mod latencies;
pub(crate) mod manuals;
pub(crate) mod node;
pub(crate) mod reload;
mod remote_groups;
pub(crate) mod reshard;
pub(crate) mod restore;
mod status;
pub(crate) mod up;
pub(crate) mod verify;
