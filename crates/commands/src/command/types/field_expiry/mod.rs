//! Hash field expiry: the commands of Redis 7.4 and 8.0, with Valkey's additional options.

mod arguments;
pub(crate) mod get_set;
pub(crate) mod ttl;
mod update;
