//! Classification of read errors as corruption or as transient failures.
//!
//! Only a checksum mismatch or a structural error proves corruption, such as a missing file or one
//! that is shorter than its index claims. A failed system call proves nothing about the data: the
//! cause may be a descriptor limit, missing permissions or a loose cable. Such a state is left in
//! place.
//!
//! A failed read at runtime only raises a suspicion. A state is quarantined only at startup, after
//! [`find_problem`] has read it back and confirmed the corruption.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use kontiki_types::injection::{InjectedBug, injected};
use kontiki_wal::disk::{hint, is_full};
use lsm_tree::Error;
use rustix::io::Errno;
use xxhash_rust::xxh3::xxh3_128;

use super::EngineError;
use super::layout::{CURRENT, CURRENT_BYTES, TABLES_DIR, manifest_path, table_path};
use super::manifest::{Manifest, TableEntry};
use super::table_file::TableFile;

/// How long to retry a read that fails for lack of file descriptors or memory. Clients are blocked
/// meanwhile, but a node exit would cost them more.
const RETRY_TIMEOUT: Duration = Duration::from_secs(2);
/// The delay between retries.
const RETRY_DELAY: Duration = Duration::from_millis(5);

/// A problem found in a state's files.
#[derive(Debug)]
pub(super) enum Problem {
    /// Confirmed corruption: the file, the offset if known, and a description.
    Damaged(PathBuf, Option<u64>, String),
    /// A file that cannot be read at the moment.
    Unreadable(PathBuf, io::Error),
}

impl Problem {
    fn from_io(path: &Path, error: io::Error, missing_detail: &str) -> Self {
        let path = path.to_path_buf();
        match error.kind() {
            ErrorKind::NotFound => Self::Damaged(path, None, missing_detail.to_owned()),
            _ if injected(InjectedBug::AnyErrorIsDamage) => {
                Self::Damaged(path, None, error.to_string())
            }
            _ => Self::Unreadable(path, error),
        }
    }
}

/// Returns whether a read error suggests corruption. Only [`find_problem`] confirms it.
pub(super) fn is_corruption(error: &Error) -> bool {
    if injected(InjectedBug::AnyErrorIsDamage) {
        return true;
    }
    match error {
        // The file is missing, or shorter than its index claims.
        Error::Io(error) => matches!(error.kind(), ErrorKind::UnexpectedEof | ErrorKind::NotFound),
        // Written by a newer release.
        Error::InvalidVersion(_) => false,
        _ => true,
    }
}

/// Returns whether an error is transient, and may clear without operator action.
fn is_transient(error: &io::Error) -> bool {
    let transient = [Errno::MFILE, Errno::NFILE, Errno::NOMEM, Errno::INTR, Errno::AGAIN];
    error
        .raw_os_error()
        .is_some_and(|code| transient.iter().any(|errno| errno.raw_os_error() == code))
}

/// Returns whether a failed write may succeed later; see [`EngineError::Failed`].
pub(super) fn may_succeed_later(error: &Error) -> bool {
    matches!(error, Error::Io(error) if is_transient(error) || is_full(error))
}

/// Formats an error with a hint for the operator.
pub(super) fn describe(error: &Error) -> String {
    match error {
        Error::Io(error) => format!("{error}{}", hint(error)),
        error => error.to_string(),
    }
}

/// The deadline for retrying transient errors.
pub(super) struct RetryDeadline(Instant);

impl RetryDeadline {
    pub(super) fn new() -> Self {
        Self(Instant::now() + RETRY_TIMEOUT)
    }

    /// Sleeps before a retry. Returns `false` instead if the error is not transient or the deadline
    /// has passed.
    pub(super) fn should_retry(&self, error: &Error) -> bool {
        let retries = matches!(error, Error::Io(error) if is_transient(error))
            && !injected(InjectedBug::AnyErrorIsDamage)
            && Instant::now() < self.0;
        if retries {
            thread::sleep(RETRY_DELAY);
        }
        retries
    }
}

/// Runs `read`, retrying transient errors until the deadline.
pub(super) fn with_retries<T>(mut read: impl FnMut() -> Result<T, Error>) -> Result<T, Error> {
    let mut deadline = None;
    loop {
        match read() {
            Err(error) if deadline.get_or_insert_with(RetryDeadline::new).should_retry(&error) => {}
            result => return result,
        }
    }
}

/// Returns the current manifest's version and verified content, or `None` if the tree is empty.
fn read_manifest(tree: &Path) -> Result<Option<(u64, Vec<u8>)>, Problem> {
    let current = tree.join(CURRENT);
    let bytes = match fs::read(&current) {
        Err(error) if error.kind() == ErrorKind::NotFound && !has_tables(tree)? => return Ok(None),
        read => read.map_err(|error| Problem::from_io(&current, error, "the file is missing"))?,
    };
    if bytes.len() != CURRENT_BYTES {
        let detail = format!("{} bytes instead of {CURRENT_BYTES}", bytes.len());
        return Err(Problem::Damaged(current, Some(0), detail));
    }
    let decode_le = |bytes: &[u8]| {
        bytes.iter().rev().fold(0, |value: u128, byte| value << 8 | u128::from(*byte))
    };
    let version = decode_le(&bytes[..8]) as u64;
    let path = manifest_path(tree, version);
    let content = fs::read(&path)
        .map_err(|error| Problem::from_io(&path, error, "the manifest is missing"))?;
    if xxh3_128(&content) != decode_le(&bytes[8..24]) {
        let detail = "manifest checksum mismatch".to_owned();
        return Err(Problem::Damaged(path, Some(0), detail));
    }
    Ok(Some((version, content)))
}

/// Returns whether the tree has any tables. `CURRENT` is written before the first table, so it must
/// exist if there are any.
fn has_tables(tree: &Path) -> Result<bool, Problem> {
    let tables = tree.join(TABLES_DIR);
    match fs::read_dir(&tables).and_then(|mut names| names.next().transpose()) {
        Ok(first) => Ok(first.is_some()),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
        Err(error) => Err(Problem::Unreadable(tables, error)),
    }
}

/// Returns a state's current manifest, or `None` if the tree is empty.
pub(super) fn load_manifest(tree: &Path) -> Result<Option<Manifest>, Problem> {
    let Some((version, content)) = read_manifest(tree)? else { return Ok(None) };
    // The checksum matched, so an unparsable manifest is from another release and is not corrupt.
    let unknown = || io::Error::new(ErrorKind::InvalidData, "unsupported manifest version");
    let manifest = Manifest::parse(version, &content);
    manifest.map(Some).ok_or_else(|| Problem::Unreadable(manifest_path(tree, version), unknown()))
}

/// Returns the tables that a state's current manifest references.
pub(super) fn list_tables(tree: &Path) -> Result<Vec<TableFile>, Problem> {
    let file = |it: &TableEntry| TableFile { path: table_path(tree, it.id), checksum: it.checksum };
    Ok(load_manifest(tree)?.iter().flat_map(Manifest::tables).map(file).collect())
}

/// Verifies a table file's checksum.
pub(super) fn verify_table(table: &TableFile) -> Result<(), Problem> {
    let read = table.first_damage(|_| {});
    match read.map_err(|error| Problem::from_io(&table.path, error, "the table is missing"))? {
        None => Ok(()),
        offset => {
            let detail = "table checksum mismatch".to_owned();
            Err(Problem::Damaged(table.path.clone(), offset, detail))
        }
    }
}

/// Reads a whole state and verifies its checksums. Returns `None` if it is intact.
pub(super) fn find_problem(tree: &Path) -> Option<Problem> {
    let check = || list_tables(tree)?.iter().try_for_each(verify_table);
    let deadline = RetryDeadline::new();
    loop {
        match check().err()? {
            Problem::Unreadable(path, error) => {
                let error = Error::Io(error);
                if !deadline.should_retry(&error) {
                    let Error::Io(error) = error else { return None };
                    return Some(Problem::Unreadable(path, error));
                }
            }
            damage => return Some(damage),
        }
    }
}

/// Verifies a state, and returns a description of its corruption, or `None` if it is intact.
///
/// # Errors
/// Returns [`EngineError::Io`] if the state cannot be read, which leaves its integrity unknown.
pub(super) fn find_corruption(tree: &Path) -> Result<Option<String>, EngineError> {
    match find_problem(tree) {
        None => Ok(None),
        Some(Problem::Damaged(path, offset, detail)) => {
            let at = offset.map_or(String::new(), |offset| format!(" offset {offset}:"));
            Ok(Some(format!("{}:{at} {detail}", path.display())))
        }
        Some(Problem::Unreadable(path, source)) => {
            Err(EngineError::Io { action: "read", path, source })
        }
    }
}
