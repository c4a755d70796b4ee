//! Offline tools for the data directories of stopped nodes.

pub(crate) mod comparison;
pub mod salvage;
pub mod verify;
