//! The on-disk journal, stored as a single group in the write-ahead log that nodes use.
//!
//! An append is one frame and one `fdatasync`. On every start, and whenever the journal has doubled,
//! the records are atomically replaced by a checkpoint in one frame, and the space before it is
//! reclaimed.

use std::io;
use std::path::Path;

use bytes::Bytes;
use kontiki_platform::random_u64;
use kontiki_raft::{Base, Entry, EntryData};
use kontiki_schedule::{Journal, Record};
use kontiki_types::{GroupId, Incarnation, Index, LogId, Term};
use kontiki_wal::disk::{Disk, RealDisk, replace_file};
use kontiki_wal::log::{Log, LogConfig, Update};

use super::JournalError;

/// The log's only group.
const GROUP: GroupId = GroupId(0);
/// The journal has no terms, so all entries use term 1.
const TERM: Term = Term(1);
/// The segment size in bytes. It is small because the journal is.
const SEGMENT_BYTES: u64 = 4 << 20;

/// A journal in a local directory.
pub struct DiskJournal {
    log: Log<RealDisk>,
    last: u64,
    checkpoint_bytes: u64,
}

impl DiskJournal {
    /// Opens or creates the journal in `directory`, and returns it with its records.
    ///
    /// # Errors
    /// See [`JournalError`]. Also fails if another process has the journal open.
    pub fn open(directory: &Path) -> Result<(Self, Vec<Record>), JournalError> {
        let incarnation = load_or_create_incarnation(directory)?;
        let mut config = LogConfig::new(incarnation);
        config.segment_bytes = SEGMENT_BYTES;
        (config.spares, config.reserve_bytes) = (1, 0);
        let path = directory.join("journal");
        let (log, mut groups) = Log::open(RealDisk, &path, config)?;
        let recovered = groups.remove(&GROUP).unwrap_or_default();
        let mut last = recovered.base.as_ref().map_or(0, |base| base.id.index.get());
        let mut records = Vec::new();
        for entry in &recovered.entries {
            last = entry.id.index.get();
            if let EntryData::Command(bytes) = &entry.data {
                let record = Record::decode(bytes).map_err(|error| JournalError::Record {
                    place: path.display().to_string(),
                    index: last,
                    error,
                })?;
                records.push(record);
            }
        }
        Ok((Self { log, last, checkpoint_bytes: 0 }, records))
    }

    fn entries(&mut self, records: &[Record]) -> Vec<Entry<Bytes>> {
        let next = |record: &Record| {
            self.last += 1;
            let id = LogId { index: Index(self.last), term: TERM };
            Entry { id, data: EntryData::Command(Bytes::from(record.encode())) }
        };
        records.iter().map(next).collect()
    }

    /// Atomically and durably replaces the journal's content with `records`.
    ///
    /// # Errors
    /// After an error, the durable state is unknown.
    pub fn replace(&mut self, records: &[Record]) -> Result<(), JournalError> {
        let id = LogId { index: Index(self.last), term: TERM };
        let base = Some(Base { id, ..Base::default() });
        let entries = self.entries(records);
        self.log.update(&[(GROUP, Update { base, entries, ..Update::default() })])?;
        while self.log.maintain()? {}
        self.checkpoint_bytes = self.log.group_bytes(GROUP);
        Ok(())
    }

    /// Returns whether the journal has grown enough to compact it with [`DiskJournal::replace`].
    pub(super) fn needs_compaction(&self) -> bool {
        self.log.group_bytes(GROUP) > (2 * self.checkpoint_bytes).max(SEGMENT_BYTES)
    }
}

impl Journal for DiskJournal {
    type Error = JournalError;

    fn append(&mut self, records: &[Record]) -> Result<(), JournalError> {
        let entries = self.entries(records);
        self.log.update(&[(GROUP, Update { entries, ..Update::default() })])?;
        Ok(())
    }
}

/// Returns the directory's incarnation, a random id that is generated on first use.
fn load_or_create_incarnation(directory: &Path) -> Result<Incarnation, JournalError> {
    let path = directory.join("incarnation");
    let failed = |source| JournalError::Directory { path: path.clone(), source };
    RealDisk.create_dir(directory).map_err(failed)?;
    match std::fs::read_to_string(&path) {
        Ok(text) => u64::from_str_radix(text.trim(), 16).map(Incarnation).map_err(|_| {
            failed(io::Error::new(io::ErrorKind::InvalidData, "invalid incarnation number"))
        }),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let number = random_u64().map_err(failed)?;
            let text = format!("{number:016x}\n");
            replace_file(&RealDisk, directory, "incarnation", text.as_bytes()).map_err(failed)?;
            Ok(Incarnation(number))
        }
        Err(error) => Err(failed(error)),
    }
}

#[cfg(test)]
mod tests {
    use kontiki_schedule::{JobId, Outcome};
    use kontiki_wal::log::OpenError;

    use super::*;

    fn record(number: u64) -> Record {
        Record::Ended { job: JobId(number), outcome: Outcome::Failed(number.to_string()) }
    }

    #[test]
    fn journal_is_owner_only() {
        use std::os::unix::fs::MetadataExt;
        let dir = tempfile::tempdir().expect("temp dir");
        let (mut journal, _) = DiskJournal::open(dir.path()).expect("opened");
        journal.append(&[record(1)]).expect("written");
        let path = dir.path().join("journal");
        assert_eq!(path.metadata().expect("a directory").mode() & 0o077, 0);
        for entry in path.read_dir().expect("a directory") {
            let metadata = entry.expect("an entry").metadata().expect("a file");
            assert!(metadata.len() == 0 || metadata.mode() & 0o077 == 0, "{metadata:?}");
        }
    }

    #[test]
    fn records_and_checkpoint_survive_reopen() {
        let dir = tempfile::tempdir().expect("temp dir");
        let mut expected = Vec::new();
        for round in 0..4 {
            let (mut journal, recovered) = DiskJournal::open(dir.path()).expect("opened");
            assert_eq!(recovered, expected);
            if round == 2 {
                expected = vec![record(77)];
                journal.replace(&expected).expect("written");
            }
            for number in 0..3 {
                let batch = [record(round * 10 + number), record(99)];
                journal.append(&batch).expect("written");
                expected.extend(batch);
            }
        }
    }

    #[test]
    fn journal_of_a_running_coordinator_stays_small() {
        let dir = tempfile::tempdir().expect("temp dir");
        let (journal, _) = DiskJournal::open(dir.path()).expect("opened");
        let mut journal = super::super::AnyJournal::Disk(Box::new(journal));
        for bytes in [1 << 20, 3 << 20, 6 << 20].repeat(6) {
            let outcome = Outcome::Failed("x".repeat(bytes));
            journal.append(&[Record::Ended { job: JobId(1), outcome }]).expect("written");
            journal.compact(|| vec![record(7)]).expect("compacted");
        }
        drop(journal);
        let files = dir.path().join("journal").read_dir().expect("a directory").flatten();
        let bytes: u64 = files.map(|file| file.metadata().expect("a file").len()).sum();
        assert!(bytes < 20 << 20, "{bytes}");
        assert!(DiskJournal::open(dir.path()).expect("opened").1 == [record(7)]);
    }

    #[test]
    fn second_open_is_locked_out() {
        let dir = tempfile::tempdir().expect("temp dir");
        let _first = DiskJournal::open(dir.path()).expect("opened");
        let second = DiskJournal::open(dir.path()).map(drop);
        assert!(matches!(second, Err(JournalError::Open(OpenError::Locked(_)))), "{second:?}");
    }
}
