//! The log entries and queries of cross-group transactions (docs/internals/transactions.md).

pub mod barrier;
mod control_encoding;
pub mod encoding;
pub mod fetch;
pub mod legacy_v2;
pub mod locks;
pub mod protocol;
pub mod publish;
pub(crate) mod record_access;
pub mod resolved;
pub mod shipment;
pub(crate) mod shipped_values;
pub mod staged_write;
pub mod swap_db;
pub(crate) mod values;
pub mod vote;
pub mod watch;
pub mod writes;
