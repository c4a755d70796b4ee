//! The gRPC protocol between the coordinator, workers and clients.

mod convert;

pub(crate) use convert::{
    assignment_from, assignment_to, attempt_from, attempt_to, held_from, held_to, report_from,
    report_to, sign_from, sign_to, status_to, verdict_from, verdict_to,
};
pub use generated::*;

/// Generated from `proto/kontiki/mapreduce/v1/mapreduce.proto`, which documents the messages.
#[expect(missing_docs, reason = "generated code")]
mod generated {
    include!("../generated/kontiki.mapreduce.v1.rs");
}

/// The message size limit, which fits a job description with a million splits.
pub(crate) const MESSAGE_BYTES_MAX: usize = 256 << 20;

/// The protocol version, which must match between a coordinator and its workers.
pub const VERSION: &str = concat!(env!("CARGO_PKG_VERSION"), "+mapreduce.1");
