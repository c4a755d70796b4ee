//! Offline tools for the data directories of stopped nodes.

pub mod comparison;
mod legacy_v2;
mod migrations;
mod replay;
pub mod salvage;
mod transactions;
pub mod verify;

#[cfg(test)]
mod tests;
