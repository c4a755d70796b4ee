//! Requests to the apply stage, and their weights for fair scheduling among groups.

use bytes::Bytes;
use kontiki_commands::command::Read;
use kontiki_raft::{Entries, Entry, EntryData};
use kontiki_routing::PendingRead;
use kontiki_types::{GroupId, LogTime};

use crate::stage::Task;

/// A group's scheduling slice: bytes of commands, plus [`ENTRY_WEIGHT`] for each.
pub(super) const SLICE: usize = 512 << 10;
/// The slice if no other group is waiting.
pub(super) const SLICE_UNCONTENDED: usize = 8 << 20;
/// The fixed cost of an entry or a read.
const ENTRY_WEIGHT: usize = 1 << 10;

/// A request to the apply stage. Requests are ordered within a group.
#[non_exhaustive]
pub enum Work<R> {
    /// Applies committed entries.
    Apply {
        /// The group.
        group: GroupId,
        /// The entries.
        entries: Entries<Bytes>,
    },
    /// Prefetches the rows of upcoming reads from disk.
    Prefetch {
        /// The group.
        group: GroupId,
        /// The reads.
        reads: Vec<Read>,
    },
    /// Executes reads, after the entries that were submitted before them.
    Query {
        /// The group.
        group: GroupId,
        /// The time by which keys count as expired.
        log_time: LogTime,
        /// The reads.
        reads: Vec<PendingRead>,
    },
    /// An operation on a replica or its snapshots.
    Task(Task),
    /// A request that the driver defines.
    Driver(R),
}

/// A driver's own kind of [`Work`].
pub trait DriverRequest {
    /// Returns the group whose other work this request is ordered with.
    fn group(&self) -> GroupId;

    /// Returns whether the request may run on the event loop.
    fn is_quick(&self) -> bool;
}

impl<R: DriverRequest> From<R> for Work<R> {
    fn from(request: R) -> Self {
        Self::Driver(request)
    }
}

impl<R> Work<R> {
    /// Converts the driver's request, if this is one.
    #[doc(hidden)]
    #[inline]
    pub fn map<T>(self, convert: impl FnOnce(R) -> T) -> Work<T> {
        match self {
            Self::Apply { group, entries } => Work::Apply { group, entries },
            Self::Prefetch { group, reads } => Work::Prefetch { group, reads },
            Self::Query { group, log_time, reads } => Work::Query { group, log_time, reads },
            Self::Task(task) => Work::Task(task),
            Self::Driver(request) => Work::Driver(convert(request)),
        }
    }
}

impl<R: DriverRequest> Work<R> {
    /// Returns the group whose other work this request is ordered with.
    pub(super) fn group(&self) -> GroupId {
        match self {
            Self::Apply { group, .. }
            | Self::Prefetch { group, .. }
            | Self::Query { group, .. } => *group,
            Self::Task(task) => task.group(),
            Self::Driver(request) => request.group(),
        }
    }

    /// Returns the scheduling cost, in bytes of commands.
    pub(super) fn weight(&self) -> usize {
        match self {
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

/// Splits an apply request into pieces that each fit in a scheduling slice.
pub(super) fn split_work<R>(work: Work<R>) -> impl Iterator<Item = Work<R>> {
    let mut rest = Some(work);
    std::iter::from_fn(move || {
        let work = rest.take()?;
        let Work::Apply { group, entries } = &work else { return Some(work) };
        let mut sum = 0usize;
        let fitting = entries.iter().take_while(|entry| {
            sum = sum.saturating_add(weight(entry));
            sum <= SLICE
        });
        let count = fitting.count().max(1);
        if count >= entries.len() {
            return Some(work);
        }
        let piece = Work::Apply { group: *group, entries: entries.take(count) };
        rest = Some(Work::Apply { group: *group, entries: entries.skip(count) });
        Some(piece)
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

    fn apply_work(lengths: &[usize]) -> Work<()> {
        let entries = lengths.iter().enumerate().map(|(index, &length)| Entry {
            id: LogId::new(Term(1), Index(index as u64 + 1)),
            data: EntryData::Command(vec![0; length].into()),
        });
        Work::Apply { group: GroupId(1), entries: entries.collect() }
    }

    fn indexes(work: &Work<()>) -> Vec<u64> {
        let Work::Apply { entries, .. } = work else { return Vec::new() };
        entries.iter().map(|entry| entry.id.index.0).collect()
    }

    #[test]
    fn split_preserves_entries() {
        let small = vec![10; 2_000];
        let large = [SLICE * 2, 1, SLICE, 1];
        for (lengths, pieces) in [(&small[..], 4), (&large[..], 4), (&[7][..], 1)] {
            let cut: Vec<_> = split_work(apply_work(lengths)).collect();
            assert_eq!(cut.len(), pieces);
            let all_indexes: Vec<_> = cut.iter().flat_map(indexes).collect();
            assert_eq!(all_indexes, (1..=lengths.len() as u64).collect::<Vec<_>>());
        }
    }
}
