//! Fixtures of the MapReduce tests.

pub(super) mod cluster;
pub(super) mod directory;
pub(super) mod job;
