//! Write-ahead log errors.

use std::fmt;
use std::io;
use std::path::PathBuf;

use kontiki_types::{GroupId, Index};

use crate::disk::{LOST_NODE_HINT, hint};

/// An error writing to or reading from an open log.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LogError {
    /// The disk is full. The log is unchanged, and the write may be retried once space is
    /// available.
    #[error("no space for a log segment of {needed} bytes in {directory}")]
    NoSpace {
        /// The number of bytes that could not be allocated.
        needed: u64,
        /// The log's directory.
        directory: PathBuf,
    },
    /// An I/O error. After a failed write the durable state is unknown, and the process must exit.
    #[error("cannot {action} {path}: {source}{hint}", hint = hint(source))]
    Io {
        /// The failed operation.
        action: &'static str,
        /// The affected file.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// An earlier operation failed; see [`LogError::Io`].
    #[error("the log rejects writes after an earlier I/O error")]
    Failed,
    /// A frame that had to be read or copied forward is corrupt.
    #[error(transparent)]
    Corrupt(Box<Corruption>),
}

/// An error opening a log.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OpenError {
    /// Another process has the log open.
    #[error("{0} is in use by another process")]
    Locked(PathBuf),
    /// An I/O error.
    #[error("cannot {action} {path}: {source}{hint}", hint = hint(source))]
    Io {
        /// The failed operation.
        action: &'static str,
        /// The affected file.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// A segment has an unsupported format version.
    #[error(
        "{path} has log format version {found}; this program reads version {supported}\n\
         hint: start the version of Kontiki that wrote it"
    )]
    Version {
        /// The segment file.
        path: PathBuf,
        /// The file's version.
        found: u32,
        /// The supported version.
        supported: u32,
    },
    /// A segment belongs to another data directory.
    #[error(
        "{path} belongs to another node's directory (incarnation {found:016x}, expected \
         {expected:016x})\nhint: restore this node's own log directory"
    )]
    Foreign {
        /// The segment file.
        path: PathBuf,
        /// The incarnation in the file.
        found: u64,
        /// The incarnation of this directory.
        expected: u64,
    },
    /// Durable data is corrupt or missing.
    #[error(transparent)]
    Corrupt(Box<Corruption>),
}

/// A description of corrupt or missing durable data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Corruption {
    /// The corrupt file.
    pub file: PathBuf,
    /// The offset at which the corruption starts.
    pub offset: u64,
    /// A description of the problem.
    pub detail: String,
    /// The entries known to be lost. Empty if they cannot be determined.
    pub lost: Vec<LostEntries>,
}

/// An inclusive range of lost entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LostEntries {
    /// The group.
    pub group: GroupId,
    /// The first lost index.
    pub from: Index,
    /// The last lost index.
    pub to: Index,
}

impl fmt::Display for Corruption {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: offset {}: {}", self.file.display(), self.offset, self.detail)?;
        if self.lost.is_empty() {
            write!(f, "; the affected groups and entries are unknown")?;
        }
        for lost in &self.lost {
            write!(f, "; group {}: entries {} to {} are lost", lost.group, lost.from, lost.to)?;
        }
        write!(
            f,
            "\nhint: this node may have lost votes or acknowledged writes and cannot start; \
             {LOST_NODE_HINT}"
        )
    }
}

impl std::error::Error for Corruption {}
