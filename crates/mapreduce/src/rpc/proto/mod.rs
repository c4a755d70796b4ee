//! The gRPC protocol between the coordinator, workers and clients.

mod convert;

pub(crate) use convert::{
    assignment_from_proto, assignment_to_proto, attempt_from_proto, attempt_to_proto,
    copy_report_from_proto, copy_report_to_proto, heartbeat_from_proto, heartbeat_to_proto,
    held_output_from_proto, held_output_to_proto, report_from_proto, report_to_proto,
    status_to_proto, verdict_from_proto, verdict_to_proto,
};
pub use generated::*;

/// Generated from `proto/kontiki/mapreduce/v1/mapreduce.proto`, which documents the messages.
#[expect(missing_docs, reason = "generated code")]
mod generated {
    include!("../generated/kontiki.mapreduce.v1.rs");
}

/// The message size limit, which fits a job description with a million splits.
pub(crate) const MESSAGE_BYTES_MAX: usize = 256 << 20;

/// The verdict with which the coordinator asks for the job commit.
pub(crate) const VERDICT_COMMIT_JOB: u32 = 5;

/// The protocol version, which a coordinator, its workers and its drivers must share. It does not
/// follow the crate's version, so that releases with the same protocol work together.
pub const VERSION: &str = "0.7.0+mapreduce.3";

/// Checks the protocol version of `role`, the other end of a call.
///
/// # Errors
/// `UNIMPLEMENTED`, which no release retries, if the version is missing or different.
pub(crate) fn check_version(role: &str, version: &str) -> Result<(), tonic::Status> {
    if version == VERSION {
        return Ok(());
    }
    let version = if version.is_empty() { "a protocol of 0.6.0 or earlier" } else { version };
    Err(tonic::Status::unimplemented(format!(
        "version mismatch: the {role} speaks {version}, not {VERSION}\nhint: run the same release \
         on the coordinator, its workers and its drivers, and rebuild Rust jobs with it"
    )))
}
