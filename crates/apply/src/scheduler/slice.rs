//! The execution of a slice of work, up to the point where it must move to another thread.

use bytes::Bytes;
use kontiki_commands::command::{Cost, Read};
use kontiki_raft::{Entries, Entry};
use kontiki_routing::PendingRead;
use kontiki_types::injection::{InjectedBug, injected};
use kontiki_types::{GroupId, LogTime};
use kontiki_values::hash64;

use super::work::{DriverRequest, Work, command_bytes};
use crate::error::StageError;
use crate::stage::Task;

/// The largest entry that is applied inline. It may still have a thousand elements, each on another
/// page of a large collection.
const INLINE_ENTRY_BYTES_MAX: usize = 8 << 10;

/// The most work that runs inline at once. More would delay heartbeats and replication.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InlineLimits {
    entries: usize,
    bytes: usize,
    reads: usize,
    prefetches: usize,
}

impl Default for InlineLimits {
    fn default() -> Self {
        Self { entries: 256, bytes: 256 << 10, reads: 4096, prefetches: 512 }
    }
}

impl InlineLimits {
    /// Draws limits for a test. Each is either its default, or so low that a light load crosses it.
    pub fn from_seed(seed: u64) -> Self {
        let draw = |name: &str, default: usize, low: u64| match hash64(seed, name.as_bytes()) {
            number if number.is_multiple_of(2) => default,
            number => (number / 2 % low) as usize,
        };
        let Self { entries, bytes, reads, prefetches } = Self::default();
        Self {
            entries: draw("entries", entries, 4),
            bytes: draw("bytes", bytes, 1024),
            reads: draw("reads", reads, 3),
            prefetches: draw("prefetches", prefetches, 3),
        }
    }

    /// Returns whether `work` is within the limits, and only of kinds that may run inline.
    pub(super) fn admit<R: DriverRequest>(&self, work: &[Work<R>]) -> bool {
        let is_quick = |read: &Read| read.cost() < Cost::Long;
        let mut total = Self { entries: 0, bytes: 0, reads: 0, prefetches: 0 };
        for item in work {
            match item {
                Work::Apply { entries, .. } => {
                    total.entries += entries.len();
                    for bytes in entries.iter().map(command_bytes) {
                        if bytes > INLINE_ENTRY_BYTES_MAX {
                            return false;
                        }
                        total.bytes += bytes;
                    }
                }
                Work::Prefetch { reads, .. } if reads.iter().all(is_quick) => {
                    total.prefetches += reads.len();
                }
                Work::Query { reads, .. } if reads.iter().all(|it| is_quick(&it.read)) => {
                    total.reads += reads.len();
                }
                Work::Driver(request) if request.is_quick() => {}
                _ => return false,
            }
        }
        total.entries <= self.entries
            && total.bytes <= self.bytes
            && total.reads <= self.reads
            && total.prefetches <= self.prefetches
    }
}

/// A driver's [`Stage`](crate::Stage), with its means to run background jobs. Any error is fatal.
pub trait Executor<R> {
    /// See [`Stage::applies_quickly`](crate::Stage::applies_quickly).
    fn applies_quickly(&self, group: GroupId, entries: &Entries<Bytes>) -> bool;

    /// Returns whether the group's short reads may run inline.
    fn reads_quickly(&self, _: GroupId) -> bool {
        true
    }

    /// See [`Stage::is_slow_entry`](crate::Stage::is_slow_entry).
    fn is_slow(&self, group: GroupId, entry: &Entry<Bytes>) -> bool;

    /// Applies the entries that fit into one commit, at least one, and returns their number.
    fn apply(&mut self, group: GroupId, entries: &[Entries<Bytes>]) -> Result<usize, StageError>;

    /// Starts a background job that applies one entry. Returns `false` if the replica is gone.
    fn offload(&mut self, group: GroupId, entry: &Entries<Bytes>) -> bool;

    /// Takes over the result of the group's background job.
    fn finish_job(&mut self, group: GroupId) -> Result<(), StageError>;

    /// Executes reads in order, and returns those for which inline work has no time left.
    fn query(
        &mut self,
        group: GroupId,
        log_time: LogTime,
        reads: Vec<PendingRead>,
    ) -> Result<Vec<PendingRead>, StageError>;

    /// Loads the rows of upcoming reads from disk.
    fn prefetch(&mut self, _: GroupId, _: &[Read]) {}

    /// Executes a task, which starts a background job if it [is asynchronous](Task::is_async).
    fn run_task(&mut self, task: Task) -> Result<(), StageError>;

    /// Executes one of the driver's own requests.
    fn handle(&mut self, request: R) -> Result<(), StageError>;
}

/// Work that has the stage to itself until its [`Completion`] is reported.
#[must_use]
pub struct Slice<R> {
    pub(super) is_inline: bool,
    /// The group whose background job has finished.
    pub(super) resumed: Option<GroupId>,
    pub(super) work: Vec<Work<R>>,
}

/// The unfinished work of a slice.
#[must_use]
pub struct Completion<R> {
    pub(super) is_inline: bool,
    /// The group for which the slice has started a background job.
    pub(super) blocked: Option<GroupId>,
    pub(super) remaining: Vec<Work<R>>,
}

impl<R: DriverRequest> Slice<R> {
    /// Returns whether the slice runs on the event loop.
    pub fn is_inline(&self) -> bool {
        self.is_inline
    }

    /// Returns whether there is nothing to execute.
    pub fn is_empty(&self) -> bool {
        self.resumed.is_none() && self.work.is_empty()
    }

    /// Leaves an inline slice to the apply thread, as when a script is reading the stage.
    ///
    /// # Panics
    /// Panics if the slice is not inline.
    pub fn decline(self) -> Completion<R> {
        assert!(self.is_inline, "the apply thread cannot decline work");
        Completion { is_inline: true, blocked: None, remaining: self.work }
    }

    /// Executes the work in order. Stops at a slow entry, after a batch with large effects, when
    /// inline reads run out of time, or once a background job has started.
    ///
    /// # Errors
    /// Returns the executor's error. The slice then stays out, so no other work runs.
    pub fn run(self, executor: &mut dyn Executor<R>) -> Result<Completion<R>, StageError> {
        let is_costly = |work: &Work<R>| match work {
            Work::Apply { group, entries } => !executor.applies_quickly(*group, entries),
            Work::Query { group, .. } | Work::Prefetch { group, .. } => {
                !executor.reads_quickly(*group)
            }
            _ => false,
        };
        if self.is_inline && self.work.iter().any(is_costly) {
            return Ok(self.decline());
        }
        if let Some(group) = self.resumed {
            executor.finish_job(group)?;
        }
        let mut done = Completion { is_inline: self.is_inline, blocked: None, remaining: vec![] };
        let mut queue = self.work.into_iter().peekable();
        while let Some(work) = queue.next_if(|_| done.may_continue()) {
            match work {
                Work::Apply { group, entries } => {
                    // Consecutive entries of a group share a commit.
                    let mut batches = vec![entries];
                    let follows =
                        |it: &Work<R>| matches!(it, Work::Apply { .. }) && it.group() == group;
                    while let Some(Work::Apply { entries, .. }) = queue.next_if(follows) {
                        batches.push(entries);
                    }
                    done.apply(group, batches, executor)?;
                }
                Work::Query { group, log_time, reads } => {
                    let reads = executor.query(group, log_time, reads)?;
                    if !reads.is_empty() && !injected(InjectedBug::LateReadsDropped) {
                        done.remaining.push(Work::Query { group, log_time, reads });
                    }
                }
                Work::Prefetch { group, reads } => executor.prefetch(group, &reads),
                Work::Task(task) => {
                    done.blocked = task.is_async().then(|| task.group());
                    executor.run_task(task)?;
                }
                Work::Driver(request) => executor.handle(request)?,
            }
        }
        done.remaining.extend(queue);
        Ok(done)
    }
}

impl<R> Completion<R> {
    fn may_continue(&self) -> bool {
        self.blocked.is_none() && self.remaining.is_empty()
    }

    /// Applies one commit's worth of entries. The apply thread offloads the next one, which is slow
    /// or follows large effects, so that other groups can proceed.
    fn apply(
        &mut self,
        group: GroupId,
        mut batches: Vec<Entries<Bytes>>,
        executor: &mut dyn Executor<R>,
    ) -> Result<(), StageError> {
        // An inline slice has been checked as a whole.
        let is_slow = |entry: &Entry<Bytes>| !self.is_inline && executor.is_slow(group, entry);
        let slow_at = batches.iter().enumerate().find_map(|(batch, entries)| {
            entries.iter().position(is_slow).map(|entry| (batch, entry))
        });
        let applied = match slow_at {
            None => executor.apply(group, &batches)?,
            Some((0, 0)) => 0,
            Some((batch, entry)) => {
                let quick = [&batches[..batch], &[batches[batch].take(entry)]].concat();
                executor.apply(group, &quick)?
            }
        };
        skip(&mut batches, applied);
        if let Some(next) = batches.first().filter(|_| !self.is_inline) {
            self.blocked = executor.offload(group, &next.take(1)).then_some(group);
            skip(&mut batches, 1);
        }
        self.remaining.extend(batches.into_iter().map(|entries| Work::Apply { group, entries }));
        Ok(())
    }
}

/// Removes the first `count` entries.
fn skip(batches: &mut Vec<Entries<Bytes>>, mut count: usize) {
    batches.retain_mut(|entries| {
        let skipped = count.min(entries.len());
        count -= skipped;
        let has_remaining = skipped < entries.len();
        if has_remaining {
            *entries = entries.skip(skipped);
        }
        has_remaining
    });
}
