//! The terminal output of the command-line tools: progress, dates, and errors with hints.
//!
//! This crate is part of the `kontiki` binary, and has no stable API.

pub mod calendar;
mod connector;
mod errors;
pub mod progress;
mod wrong_port;

pub use connector::Connector;
pub use errors::{UnknownOutcome, check_outputs, client_error, error_chain};
