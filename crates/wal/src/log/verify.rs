//! Offline verification of a log.

use std::collections::BTreeMap;
use std::path::Path;

use bytes::Bytes;
use kontiki_raft::Recovered;
use kontiki_types::{GroupId, Incarnation};

use super::Corruption;
use super::error::OpenError;
use super::groups::Applied;
use super::scan::{Indexes, scan};
use crate::disk::Disk;

/// A summary of an intact log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogReport {
    /// The number of active segments.
    pub segments: u64,
    /// The sequence number of the last frame known to be durable.
    pub durable: u64,
    /// The number of intact frames after it.
    pub tail: u64,
    /// The number of groups with records in the log.
    pub groups: u64,
    /// The total number of entries after the groups' bases.
    pub entries: u64,
}

/// Reads and verifies the whole log in `directory`, without modifying it. The log must not be open.
///
/// # Errors
/// See [`Log::open`](super::Log::open).
pub fn verify_log<D: Disk>(
    disk: &D,
    directory: &Path,
    incarnation: Incarnation,
) -> Result<LogReport, OpenError> {
    inspect_log(disk, directory, incarnation).map(|(report, _)| report)
}

/// Like [`verify_log`], but also returns each group's recovered state.
///
/// # Errors
/// See [`Log::open`](super::Log::open).
pub fn inspect_log<D: Disk>(
    disk: &D,
    directory: &Path,
    incarnation: Incarnation,
) -> Result<(LogReport, BTreeMap<GroupId, Recovered<Bytes>>), OpenError> {
    let mut scan = scan(disk, directory, incarnation.get(), Indexes::Ignored)?;
    let corrupt = |detail| {
        let (file, offset, lost) = (directory.to_path_buf(), 0, Vec::new());
        OpenError::Corrupt(Box::new(Corruption { file, offset, detail, lost }))
    };
    for frame in &scan.tail {
        scan.groups.replay(frame.segment, frame.offset, frame.body.clone()).map_err(corrupt)?;
    }
    scan.groups.check().map_err(corrupt)?;
    let recovered = scan.groups.finish_recovery(&Applied::new());
    let report = LogReport {
        segments: scan.segments.len() as u64,
        durable: scan.durable,
        tail: scan.tail.len() as u64,
        groups: recovered.len() as u64,
        entries: recovered.values().map(|group| group.entries.len() as u64).sum(),
    };
    Ok((report, recovered))
}
