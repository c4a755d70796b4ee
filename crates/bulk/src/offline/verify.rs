//! Offline verification of a data directory.

use std::path::Path;

use kontiki_replica::ownership::BEGINS_AFTER;
pub use kontiki_storage::verify::{Finding, GroupReport, Part, Report, VerifyError};

/// Verifies the data directory `dir` of a stopped node, without modifying it.
///
/// # Errors
/// Fails if `dir` is unreadable, in use, or not a data directory. Corruption is reported as a
/// finding, not as an error.
pub fn verify(dir: &Path) -> Result<Report, VerifyError> {
    kontiki_storage::verify::verify(dir, BEGINS_AFTER)
}
