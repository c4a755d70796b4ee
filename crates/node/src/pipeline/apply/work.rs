//! Requests to the apply stage, and their weights for fair scheduling among groups.

use std::sync::mpsc;

use bytes::Bytes;
use kontiki_apply::Task;
use kontiki_kv::command::Read;
use kontiki_raft::{Entries, Entry, EntryData};
use kontiki_replica::{Inspection, InspectionResult, NodeInfo, PendingRead};
use kontiki_storage::engine::TableFile;
use kontiki_types::{GroupId, LogTime, NodeId};
use tokio::sync::oneshot;

use crate::views::PendingView;

/// A group's scheduling slice: bytes of commands, plus [`ENTRY_WEIGHT`] for each.
pub(super) const SLICE: usize = 512 << 10;
/// The slice if no other group is waiting.
pub(super) const SLICE_UNCONTENDED: usize = 8 << 20;
/// The fixed cost of an entry or a read.
const ENTRY_WEIGHT: usize = 1 << 10;

/// A request to the apply stage. Requests are ordered within a group.
pub(crate) enum Work {
    Apply {
        group: GroupId,
        entries: Entries<Bytes>,
    },
    /// Prefetches the rows of upcoming reads from disk.
    Prefetch {
        group: GroupId,
        reads: Vec<Read>,
    },
    Query {
        group: GroupId,
        log_time: LogTime,
        reads: Vec<PendingRead>,
    },
    /// An operation on a replica or its snapshots.
    Task(Task),
    /// Signals that a background job has finished, which unblocks the group's other work.
    Finished {
        group: GroupId,
    },
    /// Flushes the group's state, so that the log can be compacted.
    PersistEngine {
        group: GroupId,
    },
    RememberPeer(NodeInfo),
    /// Forgets a node that was removed from the cluster.
    ForgetPeer(NodeId),
    /// Lists the SSTables of all states.
    TableFiles(mpsc::Sender<Vec<(GroupId, TableFile)>>),
    TakeView {
        group: GroupId,
        reply: oneshot::Sender<PendingView>,
    },
    ReadState {
        group: GroupId,
        look: Box<Inspection>,
        reply: oneshot::Sender<Option<InspectionResult>>,
    },
}

impl Work {
    /// Returns the group whose other work this request is ordered with.
    pub(super) fn group(&self) -> GroupId {
        match self {
            Self::Apply { group, .. }
            | Self::Prefetch { group, .. }
            | Self::Query { group, .. }
            | Self::PersistEngine { group }
            | Self::Finished { group }
            | Self::TakeView { group, .. }
            | Self::ReadState { group, .. } => *group,
            Self::Task(task) => task.group(),
            Self::RememberPeer(_) | Self::ForgetPeer(_) | Self::TableFiles(_) => GroupId(u32::MAX),
        }
    }

    /// Returns whether the request completes asynchronously, with [`Work::Finished`]. The group's
    /// other work waits until then.
    pub(super) fn is_async(&self) -> bool {
        matches!(self, Self::Task(task) if task.is_async())
    }

    /// Returns the scheduling cost, in bytes of commands.
    pub(super) fn weight(&self) -> usize {
        match self {
            // Must be the last request in its slice.
            _ if self.is_async() => usize::MAX,
            Self::Apply { entries, .. } => entries.iter().map(weight).sum(),
            Self::Prefetch { reads, .. } => reads.len().saturating_mul(ENTRY_WEIGHT),
            Self::Query { reads, .. } => reads.len().saturating_mul(ENTRY_WEIGHT),
            _ => SLICE,
        }
    }
}

fn weight(entry: &Entry<Bytes>) -> usize {
    command_bytes(entry).saturating_add(ENTRY_WEIGHT)
}

/// A piece of a request, with the number of submitted requests that it completes.
type Piece = (Work, usize);

/// Splits an apply request into pieces that each fit in a scheduling slice.
pub(super) fn split_work(work: Work) -> impl Iterator<Item = Piece> {
    let mut rest = Some(work);
    std::iter::from_fn(move || {
        let work = rest.take()?;
        let Work::Apply { group, entries } = &work else { return Some((work, 1)) };
        let mut sum = 0usize;
        let fitting = entries.iter().take_while(|entry| {
            sum = sum.saturating_add(weight(entry));
            sum <= SLICE
        });
        let count = fitting.count().max(1);
        if count >= entries.len() {
            return Some((work, 1));
        }
        let piece = Work::Apply { group: *group, entries: entries.take(count) };
        rest = Some(Work::Apply { group: *group, entries: entries.skip(count) });
        Some((piece, 0))
    })
}

pub(super) fn command_bytes(entry: &Entry<Bytes>) -> usize {
    match &entry.data {
        EntryData::Command(command) => command.len(),
        EntryData::Noop | EntryData::Membership(_) => 0,
    }
}

#[cfg(test)]
mod tests {
    use kontiki_types::{Index, LogId, Term};

    use super::*;

    fn apply_work(lengths: &[usize]) -> Work {
        let entries = lengths.iter().enumerate().map(|(index, &length)| Entry {
            id: LogId::new(Term(1), Index(index as u64 + 1)),
            data: EntryData::Command(vec![0; length].into()),
        });
        Work::Apply { group: GroupId(1), entries: entries.collect() }
    }

    fn indexes(work: &Work) -> Vec<u64> {
        let Work::Apply { entries, .. } = work else { return Vec::new() };
        entries.iter().map(|entry| entry.id.index.0).collect()
    }

    #[test]
    fn split_preserves_entries_and_marks_last_piece() {
        let small = vec![10; 2_000];
        let large = [SLICE * 2, 1, SLICE, 1];
        for (lengths, pieces) in [(&small[..], 4), (&large[..], 4), (&[7][..], 1)] {
            let cut: Vec<_> = split_work(apply_work(lengths)).collect();
            assert_eq!(cut.len(), pieces);
            let completions: Vec<_> = cut.iter().map(|(_, completions)| *completions).collect();
            assert!(
                completions.iter().rev().skip(1).all(|completions| *completions == 0)
                    && completions.ends_with(&[1])
            );
            let all_indexes: Vec<_> = cut.iter().flat_map(|(work, _)| indexes(work)).collect();
            assert_eq!(all_indexes, (1..=lengths.len() as u64).collect::<Vec<_>>());
        }
    }
}
