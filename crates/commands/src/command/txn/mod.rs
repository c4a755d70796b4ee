//! The log entries and queries of cross-group transactions (docs/internals/transactions.md).

pub mod fetch;
pub mod locks;
pub mod protocol;
pub(crate) mod shipped_values;
pub mod steps;
pub mod swap_db;
pub mod writes;
