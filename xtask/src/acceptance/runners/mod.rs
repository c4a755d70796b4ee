//! Acceptance items that are backed by Cargo tests.

pub(crate) mod cargo_test;
pub(crate) mod discovery;
pub(crate) mod process_test;
