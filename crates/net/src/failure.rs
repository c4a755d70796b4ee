//! RPC errors: a gRPC status that carries a typed [`Failure`].

use bytes::Bytes;
use prost::Message;
use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::{Code, ConnectError, Status};

use crate::proto;

pub use crate::proto::{FailureCode, Outcome};

/// The status metadata key that holds an encoded [`proto::Failure`].
const KEY: &str = "kontiki-failure-bin";

/// The reason why a call failed, and whether its write may have been applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// The outcome of the write. For a read, whether a retry may succeed.
    pub outcome: Outcome,
    /// The machine-readable reason.
    pub code: FailureCode,
    /// The human-readable reason.
    pub message: String,
    /// For [`FailureCode::VersionMismatch`], the key's current version, or 0 if the key is absent.
    pub version: u64,
    /// The responding node's view of log time, in milliseconds; 0 if not reported.
    pub log_time_ms: u64,
}

impl Failure {
    /// Creates a retryable failure: this attempt was not applied, but another may succeed.
    pub fn may_retry(code: FailureCode, message: impl Into<String>) -> Self {
        Self::new(Outcome::MayRetry, code, message)
    }

    /// Creates a permanent failure: the request was not applied and never will be.
    pub fn not_applied(code: FailureCode, message: impl Into<String>) -> Self {
        Self::new(Outcome::NotApplied, code, message)
    }

    /// Creates a failure with an unknown outcome.
    pub fn unknown(code: FailureCode, message: impl Into<String>) -> Self {
        Self::new(Outcome::Unknown, code, message)
    }

    /// Creates the failure of a conditional write whose key has a different version.
    pub fn version_mismatch(version: u64) -> Self {
        let message = match version {
            0 => "the key does not exist".to_owned(),
            version => format!("the key has version {version}"),
        };
        Self { version, ..Self::not_applied(FailureCode::VersionMismatch, message) }
    }

    /// Sets the responding node's log time.
    #[must_use]
    pub fn at(self, log_time_ms: u64) -> Self {
        Self { log_time_ms, ..self }
    }

    fn new(outcome: Outcome, code: FailureCode, message: impl Into<String>) -> Self {
        Self { outcome, code, message: message.into(), version: 0, log_time_ms: 0 }
    }

    /// Decodes the failure from a status sent by a Kontiki node. Returns `None` for any other
    /// status, such as from a broken connection or a proxy; a write's outcome is then unknown.
    pub fn from_status(status: &Status) -> Option<Self> {
        let bytes = status.metadata().get_bin(KEY)?.to_bytes().ok()?;
        let failure = proto::Failure::decode(bytes).ok()?;
        Some(Self {
            outcome: match failure.outcome() {
                Outcome::Unspecified => Outcome::Unknown,
                outcome => outcome,
            },
            code: failure.code(),
            message: failure.message,
            version: failure.version,
            log_time_ms: failure.log_time_ms,
        })
    }
}

/// Returns whether the call was never sent, because no connection could be established.
pub fn never_sent(status: &Status) -> bool {
    let mut cause = std::error::Error::source(status);
    while let Some(error) = cause {
        if error.is::<ConnectError>() {
            return true;
        }
        cause = error.source();
    }
    false
}

impl From<Failure> for Status {
    fn from(failure: Failure) -> Self {
        let code = match failure.code {
            FailureCode::NoLeader
            | FailureCode::Overloaded
            | FailureCode::ShuttingDown
            | FailureCode::Unreachable => Code::Unavailable,
            FailureCode::Timeout => Code::DeadlineExceeded,
            FailureCode::StorageFull => Code::ResourceExhausted,
            FailureCode::VersionMismatch | FailureCode::Conflict => Code::FailedPrecondition,
            FailureCode::TooLarge | FailureCode::Invalid => Code::InvalidArgument,
            FailureCode::Expired | FailureCode::StampReused => Code::Aborted,
            FailureCode::Unauthenticated => Code::Unauthenticated,
            FailureCode::NotFound => Code::NotFound,
            FailureCode::Internal | FailureCode::Unspecified => Code::Internal,
        };
        let encoded = proto::Failure {
            outcome: failure.outcome.into(),
            code: failure.code.into(),
            message: failure.message.clone(),
            version: failure.version,
            log_time_ms: failure.log_time_ms,
        }
        .encode_to_vec();
        let mut metadata = MetadataMap::new();
        metadata.insert_bin(KEY, MetadataValue::from_bytes(&encoded));
        Self::with_details_and_metadata(code, failure.message, Bytes::new(), metadata)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failure_round_trips_through_status() {
        let failure = Failure::version_mismatch(7).at(1_700_000_000_000);
        assert_eq!(Failure::from_status(&failure.clone().into()), Some(failure));
    }

    #[test]
    fn plain_status_has_no_failure() {
        assert_eq!(Failure::from_status(&Status::unavailable("connection reset")), None);
    }
}
