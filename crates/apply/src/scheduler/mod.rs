//! Scheduling of apply work: what runs inline on the event loop, in which order results return, and
//! when a group is blocked or resumed.
//!
//! Small work runs inline if the stage is idle, which saves two wake-ups per request. The apply
//! thread takes over as the load grows, and serves the groups round-robin. The [`Scheduler`] is pure,
//! so the server's threads and the simulator's steps drive the same decisions:
//!
//! 1. [`Scheduler::submit`] or [`Scheduler::next_slice`] hands out a [`Slice`].
//! 2. [`Slice::run`] executes it. The scheduler accepts other calls meanwhile.
//! 3. [`Scheduler::complete`] takes its results and its unfinished work.
//!
//! # Invariants
//! - At most one slice is out at a time, so results are queued in the order produced.
//! - A group's work runs in the order submitted.
//! - A group gets no work while one of its background jobs runs.

mod fair_queue;
mod slice;
#[cfg(test)]
mod tests;
mod work;

use std::collections::VecDeque;

use kontiki_types::GroupId;
use kontiki_types::injection::{InjectedBug, injected};

use fair_queue::FairQueue;
pub use slice::{Completion, Executor, InlineLimits, Slice};
pub use work::{DriverRequest, Work};
use work::{SLICE, SLICE_UNCONTENDED, split_work};

/// The apply stage's pending work, with the driver's requests `R`, and its undelivered results `T`.
pub struct Scheduler<R, T> {
    limits: InlineLimits,
    backlog: FairQueue<Work<R>>,
    /// The groups whose background jobs have finished, in that order. A job may finish before the
    /// slice that started it completes.
    finished: VecDeque<GroupId>,
    is_slice_out: bool,
    results: Vec<T>,
}

impl<R: DriverRequest, T> Scheduler<R, T> {
    /// Creates an idle scheduler.
    pub fn new(limits: InlineLimits) -> Self {
        let (backlog, finished, results) = Default::default();
        Self { limits, backlog, finished, is_slice_out: false, results }
    }

    /// Returns `work` as a slice to run inline, or queues it for the apply thread.
    pub fn submit(&mut self, work: Vec<Work<R>>) -> Option<Slice<R>> {
        let may_overtake = (injected(InjectedBug::ReadPassesBacklog)
            && !self.backlog.has_blocked()
            || injected(InjectedBug::ReadWhileOffloaded) && self.backlog.is_empty())
            && work.iter().all(|work| matches!(work, Work::Query { .. }));
        let is_idle = self.backlog.is_empty() && !self.backlog.has_blocked();
        if !self.is_slice_out && (is_idle || may_overtake) && self.limits.admit(&work) {
            return Some(self.hand_out(Slice { is_inline: true, resumed: None, work }));
        }
        for piece in work.into_iter().flat_map(split_work) {
            self.backlog.push(piece.group(), piece);
        }
        None
    }

    /// Reports the end of the background job that blocks `group`.
    pub fn job_finished(&mut self, group: GroupId) {
        if !injected(InjectedBug::ResumeLost) || self.backlog.is_blocked(group) {
            self.finished.push_back(group);
        }
    }

    /// Returns whether the apply thread has work to start.
    pub fn has_work(&self) -> bool {
        !self.is_slice_out && (!self.finished.is_empty() || !self.backlog.is_empty())
    }

    /// Returns the apply thread's next slice, unless another is out. The slice is
    /// [empty](Slice::is_empty) if there is no work, and then grants the stage for idle work.
    ///
    /// # Panics
    /// Panics if a job has finished for a group that has none.
    pub fn next_slice(&mut self) -> Option<Slice<R>> {
        if self.is_slice_out {
            return None;
        }
        let resumed = self.finished.pop_front();
        let work = match resumed {
            Some(group) => {
                assert!(self.backlog.is_blocked(group), "group {group} has no background job");
                self.backlog.unblock(group);
                Vec::new()
            }
            None => self.backlog.next(SLICE, SLICE_UNCONTENDED, Work::weight),
        };
        Some(self.hand_out(Slice { is_inline: false, resumed, work }))
    }

    fn hand_out(&mut self, slice: Slice<R>) -> Slice<R> {
        self.is_slice_out = true;
        slice
    }

    /// Ends the slice that is out, and queues its `results` for the event loop.
    ///
    /// # Panics
    /// Panics if no slice is out.
    pub fn complete(&mut self, completion: Completion<R>, results: &mut Vec<T>) {
        assert!(std::mem::take(&mut self.is_slice_out), "no slice is out");
        let Completion { is_inline, blocked, remaining } = completion;
        if injected(InjectedBug::ResultsOverwritten) {
            self.results.clear();
        }
        if injected(InjectedBug::InlineOvertakes) && is_inline {
            std::mem::swap(&mut self.results, results);
        }
        self.results.append(results);
        if let Some(group) = blocked {
            self.backlog.block(group);
        }
        // Work that was submitted meanwhile must follow the remainder.
        let pieces: Vec<_> = remaining.into_iter().flat_map(split_work).collect();
        for piece in pieces.into_iter().rev() {
            self.backlog.push_front(piece.group(), piece);
        }
    }

    /// Appends the queued results to `results`, oldest first.
    pub fn take_results(&mut self, results: &mut Vec<T>) {
        results.append(&mut self.results);
    }

    /// Iterates over the queued work.
    pub fn queued(&self) -> impl Iterator<Item = &Work<R>> {
        self.backlog.iter()
    }
}
