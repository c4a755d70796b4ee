//! Client errors, classified by the outcome of the write.

use kontiki_net::{Failure, FailureCode, SecurityError};

use crate::types::Version;

pub use kontiki_net::{FailureCode as Reason, Outcome};

/// A failed call.
///
/// For reads, [`Error::MayRetry`] and [`Error::NotApplied`] indicate whether a retry can succeed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A transient failure. The write was not and will not be applied, and a retry may succeed.
    #[error("not applied, safe to retry: {message}")]
    MayRetry {
        /// Machine-readable error code.
        reason: Reason,
        /// Human-readable description.
        message: String,
    },
    /// The write was not applied because the key's version differs from the expected one.
    #[error("not applied: the key has version {version} (0: it does not exist)")]
    VersionMismatch {
        /// The key's actual version.
        version: Version,
    },
    /// A permanent failure. The write was not applied, and a retry will fail in the same way.
    #[error("not applied: {message}")]
    NotApplied {
        /// Machine-readable error code.
        reason: Reason,
        /// Human-readable description.
        message: String,
    },
    /// The outcome is unknown. The write may have been applied, or may still be applied for a short
    /// time. Read to find out, and make the next step safe in both cases.
    #[error("outcome unknown: {message}")]
    Unknown {
        /// Machine-readable error code.
        reason: Reason,
        /// Human-readable description.
        message: String,
    },
}

impl Error {
    /// Returns the outcome of the write.
    pub fn outcome(&self) -> Outcome {
        match self {
            Self::MayRetry { .. } => Outcome::MayRetry,
            Self::VersionMismatch { .. } | Self::NotApplied { .. } => Outcome::NotApplied,
            Self::Unknown { .. } => Outcome::Unknown,
        }
    }

    pub(crate) fn not_applied(reason: Reason, message: impl Into<String>) -> Self {
        Self::NotApplied { reason, message: message.into() }
    }

    #[doc(hidden)]
    pub fn from_failure(failure: Failure) -> Self {
        let Failure { outcome, code: reason, message, version, .. } = failure;
        match outcome {
            _ if reason == FailureCode::VersionMismatch => {
                Self::VersionMismatch { version: Version(version) }
            }
            Outcome::MayRetry => Self::MayRetry { reason, message },
            Outcome::NotApplied => Self::NotApplied { reason, message },
            Outcome::Unknown | Outcome::Unspecified => Self::Unknown { reason, message },
        }
    }
}

impl From<SecurityError> for Error {
    fn from(error: SecurityError) -> Self {
        Self::not_applied(Reason::Invalid, error.to_string())
    }
}
