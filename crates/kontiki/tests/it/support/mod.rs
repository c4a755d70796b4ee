//! Fixtures shared by all integration tests.

pub(crate) mod cluster;
pub(crate) mod harness;
