//! Offline verification of a data directory: its identity, log, snapshots and states, and their
//! mutual consistency.
//!
//! Verification changes nothing, and works on a read-only file system. It reports all problems
//! instead of stopping at the first, but skips checks that depend on a part that has already
//! failed.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use kontiki_raft::Recovered;
use kontiki_types::{GroupId, Index, IndirectSort, LogId};
use kontiki_wal::directory::{Directory, DirectoryError, Format};
use kontiki_wal::disk::ReadOnlyDisk;
use kontiki_wal::log::{Corruption, LogReport, OpenError, inspect_log};
use kontiki_wal::snapshot::{SnapshotError, Snapshots};
use rustix::fs::{FlockOperation, flock};

use crate::engine::{self, GroupState};

/// A part of the data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    /// The `node` file, which holds the directory's identity.
    Identity,
    /// The write-ahead log.
    Log,
    /// A snapshot file.
    Snapshot,
    /// A group's state.
    State,
}

impl Part {
    /// Returns the part's name.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Identity => "identity",
            Self::Log => "log",
            Self::Snapshot => "snapshot",
            Self::State => "state",
        }
    }
}

/// A problem found by verification.
#[derive(Clone, Debug)]
pub struct Finding {
    /// The affected part of the directory.
    pub part: Part,
    /// The affected file or directory.
    pub file: PathBuf,
    /// The offset in the file, if known.
    pub offset: Option<u64>,
    /// The affected group, if any.
    pub group: Option<GroupId>,
    /// The first and last affected entries, if known.
    pub entries: Option<(Index, Index)>,
    /// A description of the problem.
    pub detail: String,
}

/// A summary of one group's log and state.
#[derive(Clone, Debug, Default)]
pub struct GroupReport {
    /// The log's base, or `None` if the log has no records of the group.
    pub base: Option<LogId>,
    /// The last entry in the log.
    pub last: LogId,
    /// The state's persisted applied position.
    pub applied: Option<LogId>,
    /// The number of table files in the state.
    pub tables: u64,
    /// The total size of the table files.
    pub table_bytes: u64,
}

/// The result of verifying a data directory.
#[derive(Clone, Debug, Default)]
pub struct Report {
    /// The directory's identity.
    pub identity: Option<Format>,
    /// A summary of the log, if it is intact.
    pub log: Option<LogReport>,
    /// The number of snapshot files.
    pub snapshots: u64,
    /// The groups that have a log or a state.
    pub groups: BTreeMap<GroupId, GroupReport>,
    /// The problems found.
    pub findings: Vec<Finding>,
    /// The files that could not be read. Their integrity is unknown.
    pub unread: Vec<Finding>,
}

/// An error that prevented verification.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum VerifyError {
    /// Another process has the directory open.
    #[error("{0} is in use by another process\nhint: stop the node first")]
    InUse(PathBuf),
    /// The path is not a node's data directory.
    #[error(
        "{0} is not a Kontiki directory: it has no file `node`\n\
         hint: pass one node's data directory, such as kontiki-data/node-1"
    )]
    NotFormatted(PathBuf),
    /// An I/O error.
    #[error("cannot check {path}: {source}")]
    Io {
        /// The affected path.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
}

/// Verifies the data directory at `path`. A group whose log base is zero or `begins_after` needs no
/// state, since it can be rebuilt from the log.
///
/// # Errors
/// See [`VerifyError`]. Corruption is reported as a finding, not as an error.
pub fn verify(path: &Path, begins_after: LogId) -> Result<Report, VerifyError> {
    let failed = |source| VerifyError::Io { path: path.to_path_buf(), source };
    let formatted = Directory::is_formatted(&ReadOnlyDisk, path);
    if !formatted.map_err(|error| failed(io::Error::other(error)))? {
        return Err(VerifyError::NotFormatted(path.to_path_buf()));
    }
    let _lock = lock(path)?;
    let mut report = Report::default();
    match Directory::identify(&ReadOnlyDisk, path) {
        Ok(format) => report.identity = Some(format),
        Err(error @ DirectoryError::Io { .. }) => {
            report.unread.push(identity_finding(path, &error))
        }
        Err(error) => report.findings.push(identity_finding(path, &error)),
    }
    let recovered = report.log(path);
    report.snapshots(path)?;
    report.check_states(path).map_err(failed)?;
    if let Some(recovered) = recovered {
        report.check_states_against_log(path, begins_after, &recovered);
    }
    Ok(report)
}

/// Locks the directory at `path` if possible, which prevents a node from starting on it until the
/// returned file is dropped.
///
/// # Errors
/// Returns [`VerifyError::InUse`] if another process holds the lock.
pub fn lock(path: &Path) -> Result<Option<fs::File>, VerifyError> {
    let Ok(file) = fs::File::open(path.join("lock")) else { return Ok(None) };
    match flock(&file, FlockOperation::NonBlockingLockExclusive) {
        Err(rustix::io::Errno::WOULDBLOCK) => Err(VerifyError::InUse(path.to_path_buf())),
        _ => Ok(Some(file)),
    }
}

fn identity_finding(path: &Path, error: &DirectoryError) -> Finding {
    Finding {
        part: Part::Identity,
        file: path.join("node"),
        offset: None,
        group: None,
        entries: None,
        detail: first_line(&error.to_string()),
    }
}

/// Strips an error's hint lines, which only apply to node startup.
fn first_line(text: &str) -> String {
    text.lines().next().unwrap_or_default().to_owned()
}

type RecoveredLogs = BTreeMap<GroupId, Recovered<Bytes>>;

impl Report {
    /// Returns whether all files were readable and no problems were found.
    pub fn is_sound(&self) -> bool {
        self.findings.is_empty() && self.unread.is_empty()
    }

    fn log(&mut self, path: &Path) -> Option<RecoveredLogs> {
        let incarnation = self.identity.as_ref()?.incarnation;
        let dir = path.join("log");
        match inspect_log(&ReadOnlyDisk, &dir, incarnation) {
            Ok((log, recovered)) => {
                if log.segments == 0 {
                    self.add(Part::Log, dir, None, None, "the log is missing".to_owned());
                    return None;
                }
                self.log = Some(log);
                Some(recovered)
            }
            Err(_) if matches!(dir.try_exists(), Ok(false)) => {
                self.add(Part::Log, dir, None, None, "the log is missing".to_owned());
                None
            }
            Err(error) => {
                self.add_log_error(&dir, error);
                None
            }
        }
    }

    fn add_log_error(&mut self, dir: &Path, error: OpenError) {
        let detail = first_line(&error.to_string());
        match error {
            OpenError::Corrupt(corruption) => {
                let Corruption { file, offset, detail, lost } = *corruption;
                if lost.is_empty() {
                    self.add(Part::Log, file, Some(offset), None, detail);
                    return;
                }
                for lost in lost {
                    self.add(
                        Part::Log,
                        file.clone(),
                        Some(offset),
                        Some(lost.group),
                        detail.clone(),
                    );
                    if let Some(finding) = self.findings.last_mut() {
                        finding.entries = Some((lost.from, lost.to));
                    }
                }
            }
            OpenError::Io { path, .. } => self.add_unreadable(Part::Log, path, None, detail),
            OpenError::Version { path, .. } | OpenError::Foreign { path, .. } => {
                self.add(Part::Log, path, None, None, detail)
            }
            _ => self.add(Part::Log, dir.into(), None, None, detail),
        }
    }

    fn snapshots(&mut self, path: &Path) -> Result<(), VerifyError> {
        let dir = path.join("snapshots");
        if !dir.exists() {
            return Ok(());
        }
        let snapshots = Snapshots::existing(ReadOnlyDisk, &dir);
        let all = snapshots
            .all()
            .map_err(|error| VerifyError::Io { path: dir, source: io::Error::other(error) })?;
        for (group, id, file) in all {
            self.snapshots += 1;
            let read = snapshots.read(group, id).and_then(|mut snapshot| snapshot.verify());
            if let Err(error) = read {
                let offset = match &error {
                    SnapshotError::Damaged { offset, .. } => Some(*offset),
                    SnapshotError::Io { .. } => {
                        let detail = first_line(&error.to_string());
                        self.add_unreadable(Part::Snapshot, file, Some(group), detail);
                        continue;
                    }
                    _ => None,
                };
                self.add(Part::Snapshot, file, offset, Some(group), error.to_string());
                if let Some(finding) = self.findings.last_mut() {
                    finding.entries = Some((id.index, id.index));
                }
            }
        }
        Ok(())
    }

    fn check_states(&mut self, path: &Path) -> io::Result<()> {
        let dir = path.join("state");
        if !dir.exists() {
            return Ok(());
        }
        let private = fs::Permissions::from_mode(0o700);
        let scratch =
            tempfile::Builder::new().prefix("kontiki-verify-").permissions(private).tempdir()?;
        let mut states = engine::verify_states(&dir, scratch.path())?;
        // A group's last completed installation sorts last, and wins.
        states.sort_indirect_by_key(|state| (state.group, state.applied.is_some(), state.number));
        for state in states {
            let GroupState { group, applied, tables, bytes, damage, unread, .. } = state;
            let report = self.groups.entry(group).or_default();
            (report.applied, report.tables, report.table_bytes) = (applied, tables, bytes);
            for (file, offset, detail) in damage {
                self.add(Part::State, file, offset, Some(group), detail);
            }
            for (file, detail) in unread {
                self.add_unreadable(Part::State, file, Some(group), detail);
            }
        }
        Ok(())
    }

    /// Checks that the log continues from each state's applied position (rule "persisted state").
    fn check_states_against_log(&mut self, path: &Path, begins_after: LogId, logs: &RecoveredLogs) {
        for (&group, recovered) in logs {
            let base = recovered.base.as_ref().map_or(LogId::ZERO, |base| base.id);
            let last = recovered.entries.last().map_or(base, |entry| entry.id);
            let report = self.groups.entry(group).or_default();
            (report.base, report.last) = (Some(base), last);
            let applied = report.applied;
            let is_damaged = self
                .findings
                .iter()
                .chain(&self.unread)
                .any(|finding| finding.part == Part::State && finding.group == Some(group));
            let detail = match applied {
                // The state already has a finding.
                _ if is_damaged => continue,
                None if base == LogId::ZERO || base == begins_after => continue,
                None => format!("the state is missing, and the log is compacted up to {base}"),
                Some(applied) if applied.index < base.index => {
                    format!("the state ends at {applied}, but the log is compacted up to {base}")
                }
                Some(applied) if applied.index > last.index => {
                    format!("the state ends at {applied}, past the end of the log at {last}")
                }
                Some(applied) => match recovered.term_at(applied.index) {
                    Some(term) if term != applied.term => {
                        format!("the state ends at {applied}, where the log has term {term}")
                    }
                    _ => continue,
                },
            };
            self.add(Part::State, path.join("state"), None, Some(group), detail);
            if let Some(finding) = self.findings.last_mut() {
                finding.entries = applied.map(|applied| (applied.index, applied.index));
            }
        }
    }

    fn add_unreadable(
        &mut self,
        part: Part,
        file: PathBuf,
        group: Option<GroupId>,
        detail: String,
    ) {
        self.unread.push(Finding { part, file, offset: None, group, entries: None, detail });
    }

    fn add(
        &mut self,
        part: Part,
        file: PathBuf,
        offset: Option<u64>,
        group: Option<GroupId>,
        detail: String,
    ) {
        self.findings.push(Finding { part, file, offset, group, entries: None, detail });
    }
}
