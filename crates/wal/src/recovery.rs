//! Recovery of an interrupted snapshot installation.
//!
//! A snapshot is installed in two steps (rule "persisted state"): first the state is made durable,
//! then the log record that refers to it. A crash in between leaves a state that the log does not
//! cover, and the snapshot file, which only a newer snapshot removes. Recovery then completes the
//! installation. The state contains only committed entries, so the log can safely start after it.

use std::io;

use bytes::Bytes;
use kontiki_raft::{Base, HardState, Recovered};
use kontiki_types::injection::{InjectedBug, injected};
use kontiki_types::{GroupId, LogId};

use crate::disk::Disk;
use crate::log::{Log, LogError, Update};
use crate::snapshot::{SnapshotError, Snapshots};

/// Durably completes a snapshot installation that a crash interrupted.
///
/// If the log does not contain `applied`, the state's position, and a snapshot of exactly that
/// position exists, the log is reset to start after it. Otherwise `recovered` is returned
/// unchanged.
///
/// # Errors
/// Fails if the log cannot be written, or on an I/O error reading the snapshot.
pub fn finish_install<D: Disk>(
    log: &mut Log<D>,
    snapshots: &Snapshots<D>,
    group: GroupId,
    applied: LogId,
    recovered: Recovered<Bytes>,
) -> Result<Recovered<Bytes>, LogError> {
    let base_id = recovered.base.as_ref().map_or(LogId::ZERO, |base| base.id);
    let logged_term = recovered.term_at(applied.index);
    if applied.index < base_id.index || logged_term == Some(applied.term) {
        return Ok(recovered);
    }
    if injected(InjectedBug::SnapshotApart) {
        return Ok(recovered);
    }
    let snapshot = match snapshots.read(group, applied) {
        Ok(snapshot) => snapshot,
        Err(SnapshotError::Io { action, path, source })
            if source.kind() != io::ErrorKind::NotFound =>
        {
            return Err(LogError::Io { action, path, source });
        }
        // Treat a corrupt snapshot as missing. The caller then detects that the state does not
        // match the log.
        Err(_) => return Ok(recovered),
    };
    let meta = snapshot.meta();
    let base = Base {
        id: meta.id,
        membership: meta.membership.clone(),
        membership_id: meta.membership_id,
    };
    // The snapshot may have become durable before the leader's term did. Clearing the vote is safe,
    // since no vote is granted in a term that is not on disk.
    let mut hard_state = recovered.hard_state;
    if hard_state.term < meta.id.term {
        hard_state = HardState { term: meta.id.term, vote: None };
    }
    let update = Update {
        hard_state: Some(hard_state),
        base: Some(base.clone()),
        truncate_from: Some(meta.id.index.next()),
        ..Update::default()
    };
    log.update(&[(group, update)])?;
    let applied = meta.id.index;
    Ok(Recovered { hard_state, base: Some(base), applied, ..Recovered::default() })
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::Arc;

    use kontiki_raft::{Entry, EntryData, Membership};
    use kontiki_types::{Incarnation, Index, Term};

    use super::*;
    use crate::disk::{Crash, SimDisk};
    use crate::log::LogConfig;
    use crate::snapshot::SnapshotHead;

    const GROUP: GroupId = GroupId(1);

    fn id(term: u64, index: u64) -> LogId {
        LogId::new(Term(term), Index(index))
    }

    fn open(disk: &SimDisk) -> (Log<SimDisk>, Recovered<Bytes>) {
        let config = LogConfig {
            segment_bytes: 64 << 10,
            random: Arc::new(|| 7),
            ..LogConfig::new(Incarnation(1))
        };
        let opened = Log::open(disk.clone(), Path::new("log"), config);
        let (log, mut groups) = opened.expect("intact log");
        (log, groups.remove(&GROUP).unwrap_or_default())
    }

    fn snapshot(disk: &SimDisk, at: LogId) -> Snapshots<SimDisk> {
        let snapshots =
            Snapshots::open(disk.clone(), Path::new("snapshots")).expect("an empty disk");
        let membership = Arc::new(Membership::default());
        let head = SnapshotHead { id: at, membership, membership_id: LogId::ZERO };
        let mut writer = snapshots.build(GROUP, head).expect("disk has space");
        writer.write(b"state").expect("disk has space");
        writer.finish().expect("disk has space");
        snapshots
    }

    /// Returns a log with entries 3 to 5 of term 2, after a base at 2.
    fn log() -> (SimDisk, Log<SimDisk>, Recovered<Bytes>) {
        let disk = SimDisk::new();
        let (mut log, _) = open(&disk);
        let entry = |index| Entry { id: id(2, index), data: EntryData::Noop };
        let update = Update {
            hard_state: Some(HardState { term: Term(2), vote: None }),
            base: Some(Base { id: id(1, 2), ..Base::default() }),
            entries: (3..=5).map(entry).collect(),
            ..Update::default()
        };
        log.update(&[(GROUP, update)]).expect("disk has space");
        drop(log);
        let disk = disk.crash(Crash::LoseAll);
        let (log, recovered) = open(&disk);
        (disk, log, recovered)
    }

    fn finish(applied: LogId, snapshot_at: LogId) -> (LogId, usize, Term) {
        let (disk, mut log, recovered) = log();
        let snapshots = snapshot(&disk, snapshot_at);
        let finished = finish_install(&mut log, &snapshots, GROUP, applied, recovered);
        let finished = finished.expect("disk has space");
        drop(log);
        // The result survives a restart.
        let (_log, again) = open(&disk.crash(Crash::LoseAll));
        assert_eq!((&again.base, again.entries.len()), (&finished.base, finished.entries.len()));
        let base = finished.base.map_or(LogId::ZERO, |base| base.id);
        (base, finished.entries.len(), again.hard_state.term)
    }

    #[test]
    fn resets_log_behind_state() {
        assert_eq!(finish(id(3, 9), id(3, 9)), (id(3, 9), 0, Term(3)));
    }

    #[test]
    fn resets_log_that_conflicts_with_state() {
        assert_eq!(finish(id(3, 4), id(3, 4)), (id(3, 4), 0, Term(3)));
    }

    #[test]
    fn keeps_log_that_covers_state() {
        assert_eq!(finish(id(2, 4), id(2, 4)), (id(1, 2), 3, Term(2)));
        assert_eq!(finish(id(1, 2), id(1, 2)), (id(1, 2), 3, Term(2)));
    }

    #[test]
    fn keeps_log_without_matching_snapshot() {
        assert_eq!(finish(id(3, 9), id(3, 8)), (id(1, 2), 3, Term(2)));
    }
}
