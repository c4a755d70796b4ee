//! The stable storage interface, and type-enforced write ordering.
//!
//! All persistent state leaves the core as one ordered sequence of [`WriteBatch`]es. [`persist()`]
//! writes them to a [`StableStorage`] and returns a [`Receipt`] for each durable batch; there is no
//! other way to obtain a receipt. The core holds back messages that assert durable state (granted
//! votes, append acknowledgements, vote requests) until it has the receipt. Every
//! [`Output::Send`](crate::Output::Send) may therefore be sent immediately.

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;

use kontiki_types::{GroupId, Index, LogId, Member, Term};

use crate::{Entries, Entry, EntryData, Membership};

/// The persistent election state (Figure 2, "persistent state").
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HardState {
    /// The latest term seen.
    pub term: Term,
    /// The candidate that this replica voted for in `term`.
    pub vote: Option<Member>,
}

/// The start of the log: the entry that precedes it, and the configuration at that entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Base {
    /// The last compacted entry, or [`LogId::ZERO`] if the log was never compacted.
    pub id: LogId,
    /// The configuration in effect at `id`.
    pub membership: Arc<Membership>,
    /// The log id of that configuration, or [`LogId::ZERO`] for an initial configuration.
    pub membership_id: LogId,
}

/// A replica's persistent state, as recovered from stable storage at startup.
#[derive(Clone, Debug)]
pub struct Recovered<P> {
    /// The term and vote.
    pub hard_state: HardState,
    /// The start of the log. `None` only for a replica that is waiting to be added to a group. A
    /// bootstrapping voter has [`LogId::ZERO`] and the initial configuration.
    pub base: Option<Base>,
    /// A prefix of the entries after the base that is applied and need not be loaded. These entries
    /// are read from stable storage if a follower needs them.
    pub stored: Stored,
    /// The entries after `stored`.
    pub entries: Vec<Entry<P>>,
    /// The state machine's applied index, durable or not. The first
    /// [`Output::Apply`](crate::Output::Apply) starts at the next index.
    pub applied: Index,
}

impl<P> Default for Recovered<P> {
    fn default() -> Self {
        Self {
            hard_state: HardState::default(),
            base: None,
            stored: Stored::default(),
            entries: Vec::new(),
            applied: Index(0),
        }
    }
}

impl<P> Recovered<P> {
    /// Returns the state of a bootstrapping voter whose initial configuration is stored outside the
    /// log. No write batch will contain the configuration, whereas
    /// [`Raft::bootstrap`](crate::Raft::bootstrap) includes it in the first batch.
    pub fn initial(membership: Membership) -> Self {
        let base = Base { membership: Arc::new(membership), ..Base::default() };
        Self { base: Some(base), ..Self::default() }
    }

    /// Returns the last entry's id, or the base if the log is empty.
    pub fn last(&self) -> LogId {
        let base = self.base.as_ref().map_or(LogId::ZERO, |base| base.id);
        let stored = self.stored.runs.last().map(|run| run.last);
        self.entries.last().map(|entry| entry.id).or(stored).unwrap_or(base)
    }

    /// Returns the term at `index`, if that is the base or an entry in the log.
    pub fn term_at(&self, index: Index) -> Option<Term> {
        let base = self.base.as_ref().map_or(LogId::ZERO, |base| base.id);
        if index == base.index {
            return Some(base.term);
        }
        let run = self.stored.runs.partition_point(|run| run.last.index < index);
        if let Some(run) = self.stored.runs.get(run) {
            return (run.first <= index).then_some(run.last.term);
        }
        let first = self.entries.first()?.id.index;
        let offset = usize::try_from(index.0.checked_sub(first.0)?).ok()?;
        self.entries.get(offset).map(|entry| entry.id.term)
    }

    /// Returns the log's configuration entries with their log ids, in order.
    pub fn memberships(&self) -> impl Iterator<Item = (LogId, &Arc<Membership>)> {
        let stored = self.stored.memberships.iter().map(|(id, membership)| (*id, membership));
        let entries = self.entries.iter().filter_map(|entry| match &entry.data {
            EntryData::Membership(membership) => Some((entry.id, membership)),
            EntryData::Noop | EntryData::Command(_) => None,
        });
        stored.chain(entries)
    }
}

/// Metadata of recovered entries that remain on stable storage and are not loaded into memory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Stored {
    /// The entries as contiguous runs, in order.
    pub runs: Vec<StoredRun>,
    /// The configuration entries within the runs, with their log ids.
    pub memberships: Vec<(LogId, Arc<Membership>)>,
}

/// A run of consecutive entries with the same term.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoredRun {
    /// The index of the first entry.
    pub first: Index,
    /// The id of the last entry.
    pub last: LogId,
    /// The approximate size of the entries in bytes.
    pub bytes: u64,
}

/// An atomic write to stable storage. Apply its parts in this order: hard state, base, truncation,
/// entries. Recovery must discard a partially written batch.
///
/// A replica's batches must become durable in the order they were emitted. A batch is not `Clone`,
/// and yields a receipt only through [`persist()`].
#[derive(Debug)]
#[must_use = "a write batch must be persisted, or the replica waits forever for its receipt"]
pub struct WriteBatch<P> {
    /// The first range of entries. Most batches contain nothing else, so the rest is boxed in
    /// `more`, which keeps the common case small and allocation-free.
    pub(crate) first: Entries<P>,
    pub(crate) extras: Option<Box<BatchExtras<P>>>,
    pub(crate) receipt: Receipt,
}

#[derive(Debug)]
pub(crate) struct BatchExtras<P> {
    pub(crate) hard_state: Option<HardState>,
    pub(crate) base: Option<Base>,
    pub(crate) truncate_from: Option<Index>,
    pub(crate) rest: Vec<Entries<P>>,
}

impl<P> WriteBatch<P> {
    /// Returns the new hard state, if it changed.
    pub fn hard_state(&self) -> Option<HardState> {
        self.extras.as_ref()?.hard_state
    }

    /// Returns the new log base, if it moved due to compaction or a snapshot. Entries up to and
    /// including its index are obsolete.
    pub fn base(&self) -> Option<&Base> {
        self.extras.as_ref()?.base.as_ref()
    }

    /// Returns the index from which to truncate the log before appending [`WriteBatch::entries`].
    pub fn truncate_from(&self) -> Option<Index> {
        self.extras.as_ref()?.truncate_from
    }

    /// Returns the entries to append, in order.
    pub fn entries(&self) -> impl Iterator<Item = &Entry<P>> {
        self.ranges().flat_map(|entries| entries.iter())
    }

    /// Returns the number of entries to append.
    pub fn entry_count(&self) -> usize {
        self.ranges().fold(0, |sum, entries| sum + entries.len())
    }

    /// Returns the entries to append as their underlying shared ranges.
    pub fn ranges(&self) -> impl Iterator<Item = &Entries<P>> {
        let rest = self.extras.iter().flat_map(|more| more.rest.iter());
        core::iter::once(&self.first).chain(rest)
    }
}

/// Proof that a [`WriteBatch`] is durable. Pass it to [`Raft::persisted`](crate::Raft::persisted)
/// on the replica that emitted the batch.
#[derive(Debug)]
#[must_use = "pass the receipt to `Raft::persisted`"]
pub struct Receipt {
    /// The nonce of the replica instance that emitted the batch. Changes on every restart.
    pub(crate) owner: u64,
    /// The batch's sequence number.
    pub(crate) sequence: u64,
}

/// Storage that survives process crashes and power loss.
pub trait StableStorage<P> {
    /// The error type of a failed write.
    type Error;

    /// Writes the batches in order, and returns once **all** of them are durable. They may share
    /// one `fdatasync`.
    ///
    /// # Errors
    /// After an error, the durable state is unknown. Call
    /// [`Raft::persist_failed`](crate::Raft::persist_failed) on every replica that uses this
    /// storage, and exit the process.
    fn write_and_sync(&mut self, batches: &[(GroupId, WriteBatch<P>)]) -> Result<(), Self::Error>;
}

/// Persists `batches` in order, and appends a receipt for each to `receipts`. This is the only
/// source of receipts. Always empties `batches`, even on error.
///
/// # Errors
/// Returns the storage's error, and no receipts.
pub fn persist<P, S: StableStorage<P>>(
    storage: &mut S,
    batches: &mut Vec<(GroupId, WriteBatch<P>)>,
    receipts: &mut Vec<(GroupId, Receipt)>,
) -> Result<(), S::Error> {
    let result = storage.write_and_sync(batches);
    match result {
        Ok(()) => {
            receipts.extend(batches.drain(..).map(|(group, batch)| (group, batch.receipt)));
        }
        Err(_) => batches.clear(),
    }
    result
}
