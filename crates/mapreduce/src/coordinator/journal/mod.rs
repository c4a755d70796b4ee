//! Backends for the coordinator's journal: a local disk, a Kontiki store, or none.

mod disk;
mod store;

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use kontiki_schedule::{BadRecord, Journal, NoJournal, Record};
use kontiki_types::Instant;
use kontiki_wal::log::{LogError, OpenError};

pub(crate) use disk::DiskJournal;
pub(crate) use store::{CONFIRM_INTERVAL, StoreJournal};

/// A fatal journal error.
#[derive(Debug, thiserror::Error)]
pub enum JournalError {
    /// The log cannot be opened.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The log cannot be written.
    #[error(transparent)]
    Write(#[from] LogError),
    /// An I/O error on a file in the coordinator's directory.
    #[error("cannot use {path}")]
    Directory {
        /// The file.
        path: PathBuf,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
    /// A record cannot be decoded: it is from another version, or is not a journal record.
    #[error("{place}: record {index}: {error}\nhint: start the version of Kontiki that wrote it")]
    Record {
        /// The journal's path or URL.
        place: String,
        /// The record's log index, or its batch number in a store.
        index: u64,
        /// The decoding error.
        error: BadRecord,
    },
    /// The journal in a store cannot be read or written.
    #[error("the journal at {url}")]
    Store {
        /// The journal's URL.
        url: String,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
    /// Another coordinator has taken over the journal.
    #[error("another coordinator, {by}, has taken over")]
    Deposed {
        /// The new leader's address.
        by: String,
    },
}

/// Any of the journal backends.
pub enum AnyJournal {
    /// A journal on local disk.
    Disk(Box<DiskJournal>),
    /// A journal in a Kontiki store.
    Store(Box<StoreJournal>),
    /// No journal: jobs do not survive a restart.
    None(NoJournal),
}

impl Journal for AnyJournal {
    type Error = JournalError;

    fn append(&mut self, records: &[Record]) -> Result<(), JournalError> {
        match self {
            Self::Disk(journal) => journal.append(records),
            Self::Store(journal) => journal.append(records),
            Self::None(_) => Ok(()),
        }
    }
}

impl AnyJournal {
    /// Confirms that this coordinator still owns the journal. Must be called before sending any
    /// reply. Does no I/O if ownership was confirmed recently.
    pub(crate) fn confirm(&mut self, now: Instant) -> Result<(), JournalError> {
        match self {
            Self::Store(journal) => journal.confirm(now),
            Self::Disk(_) | Self::None(_) => Ok(()),
        }
    }

    /// Returns the maximum interval between calls to [`AnyJournal::confirm`].
    pub(crate) fn confirm_interval(&self) -> Option<Duration> {
        match self {
            Self::Store(_) => Some(CONFIRM_INTERVAL),
            Self::Disk(_) | Self::None(_) => None,
        }
    }

    /// Compacts a long journal by replacing it with the checkpoint that `checkpoint` returns. All
    /// decisions must already be durable.
    pub(crate) fn compact(
        &mut self,
        checkpoint: impl FnOnce() -> Vec<Record>,
    ) -> Result<(), JournalError> {
        match self {
            Self::Disk(journal) if journal.needs_compaction() => journal.replace(&checkpoint()),
            Self::Store(journal) if journal.needs_compaction() => journal.compact(&checkpoint()),
            _ => Ok(()),
        }
    }

    /// Releases the journal, so that a standby can take over without waiting.
    pub(crate) fn release(&mut self) {
        if let Self::Store(journal) = self {
            journal.release();
        }
    }
}
