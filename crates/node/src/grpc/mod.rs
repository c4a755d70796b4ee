//! The native gRPC API.

pub(crate) mod barrier;
pub(crate) mod command;
pub(crate) mod service;
pub(crate) mod views;
