//! The native gRPC API.

pub(crate) mod command;
mod describe;
mod import;
mod load;
pub(crate) mod service;
pub(crate) mod views;
