//! Task errors, classified by how the worker handles them.

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};

use kontiki_platform::names::FileName;

use crate::shuffle::ShuffleError;

/// An error from user code, with a human-readable message.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct UserError(pub String);

impl From<String> for UserError {
    fn from(message: String) -> UserError {
        UserError(message)
    }
}

impl From<&str> for UserError {
    fn from(message: &str) -> UserError {
        UserError(message.to_owned())
    }
}

/// The error of a job whose fence is gone.
#[derive(Debug, thiserror::Error)]
#[error("the output was removed while the job ran, or another job has taken it over")]
pub(crate) struct FenceLost;

/// The error of a row whose key in a Kontiki store is taken.
#[derive(Debug, thiserror::Error)]
#[error(
    "the output: the key `{0}` occurs in several rows, or a client has created it\nhint: a store has \
     one value per key, so give each row its own key before a tab, or use a directory as the output"
)]
pub(crate) struct KeyConflict(String);

impl KeyConflict {
    pub(crate) fn new(key: &[u8]) -> Self {
        Self(String::from_utf8_lossy(key).into_owned())
    }
}

impl From<KeyConflict> for io::Error {
    fn from(error: KeyConflict) -> Self {
        Self::other(error)
    }
}

impl FenceLost {
    pub(crate) fn is(error: &io::Error) -> bool {
        error.get_ref().is_some_and(|inner| inner.is::<Self>())
    }
}

impl From<FenceLost> for io::Error {
    fn from(error: FenceLost) -> Self {
        Self::other(error)
    }
}

/// The location of a record in the input.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct RecordLocation {
    /// The file name, as given in the input.
    pub file: String,
    /// The record's byte offset in the decompressed file.
    pub offset: u64,
}

impl std::fmt::Display for RecordLocation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} at offset {}", self.file.escaped(), self.offset)
    }
}

/// The reason that a task attempt failed. A failed attempt leaves no visible output.
#[derive(Debug, thiserror::Error)]
pub enum TaskError {
    /// The input cannot be read. A retry may succeed, for example on another machine.
    #[error("cannot read {}", path.escaped())]
    Input {
        /// The input file.
        path: String,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
    /// A record is longer than a quarter of the memory budget.
    #[error("the record in {place} is longer than {limit} bytes, a quarter of --memory")]
    RecordTooLarge {
        /// The start of the record.
        place: RecordLocation,
        /// The size limit in bytes.
        limit: u64,
    },
    /// A key/value pair is larger than a quarter of the memory budget.
    #[error("a pair of {bytes} bytes is longer than {limit} bytes, a quarter of --memory")]
    PairTooLarge {
        /// The combined size of the key and the value.
        bytes: u64,
        /// The size limit in bytes.
        limit: u64,
    },
    /// User code failed or panicked.
    #[error("user code failed{}: {message}", location_suffix(.place))]
    User {
        /// The error or panic message.
        message: String,
        /// The record being mapped, or the first record of the batch, if any.
        place: Option<RecordLocation>,
        /// The range of records that may have caused the failure, if known. Records are numbered
        /// from 0 within the task's input.
        suspects: Option<Range<u64>>,
    },
    /// An I/O error on a temporary or output file.
    #[error("cannot {action} {}", path.escaped())]
    Files {
        /// The operation that failed.
        action: &'static str,
        /// The file.
        path: PathBuf,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
    /// This worker cannot run the task, but another one may be able to.
    #[error("{0}")]
    Unfit(String),
    /// Map output cannot be fetched or is corrupt.
    #[error(transparent)]
    Shuffle(#[from] ShuffleError),
    /// The task's minimum working set exceeds its memory budget.
    #[error("the task needs {needed} bytes of memory, but its budget is {budget}")]
    Memory {
        /// Bytes needed.
        needed: u64,
        /// The task's budget.
        budget: u64,
    },
    /// The monitor cancelled the attempt.
    #[error("cancelled")]
    Cancelled,
}

fn location_suffix(location: &Option<RecordLocation>) -> String {
    location.as_ref().map(|location| format!(" near {location}")).unwrap_or_default()
}

impl TaskError {
    /// Returns the map task that must be re-executed before a retry can succeed, if any.
    pub fn lost_map(&self) -> Option<u32> {
        match self {
            TaskError::Shuffle(error) => Some(error.map()),
            _ => None,
        }
    }

    pub(crate) fn user(message: impl Into<String>) -> TaskError {
        TaskError::User { message: message.into(), place: None, suspects: None }
    }

    /// Returns the error of a failed commit of `file`. A key conflict would recur on any worker.
    pub(crate) fn commit(file: &Path, source: io::Error) -> TaskError {
        match source.get_ref().is_some_and(|inner| inner.is::<KeyConflict>()) {
            true => Self::user(source.to_string()),
            false => Self::files("commit", file, source),
        }
    }

    pub(crate) fn files(action: &'static str, path: &Path, source: io::Error) -> TaskError {
        TaskError::Files { action, path: path.to_owned(), source }
    }
}
