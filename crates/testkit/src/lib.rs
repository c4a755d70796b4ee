//! Shared fixtures for tests that run real processes: process guards, a cluster launcher, and a
//! blocking RESP client.
//!
//! The crate uses only `std`. Its client is therefore independent of the code under test, and
//! `xtask` builds without waiting for the product crates.

pub mod cluster;
pub mod form;
pub mod ports;
pub mod process;
pub mod procfs;
pub mod program;
pub mod redis;
pub mod resp;
pub mod root;
pub mod shape;
pub mod skip;
pub mod wait;
