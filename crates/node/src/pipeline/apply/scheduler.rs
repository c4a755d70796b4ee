//! Scheduling of apply work: inline on the event loop, or on the apply thread.
//!
//! Invariants
//! - A group's work runs in the order submitted.
//! - Results reach the event loop in the order produced, wherever the work ran. They all pass
//!   through one queue, which is appended to only under the stage's lock.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use kontiki_types::GroupId;

use super::work::{SLICE, SLICE_UNCONTENDED, Work, split_work};
use crate::input::{FailOnPanic, Input};
use crate::runtime::fair_queue::FairQueue;
use crate::runtime::mailbox::{InboxSender, Receiver, Sender};

/// The idle time before the stage runs a garbage collection step.
const GC_AFTER: Duration = Duration::from_millis(5);

/// The interval at which an idle stage checks for garbage, since the event loop may have applied a
/// `FLUSHALL` inline.
const IDLE_POLL: Duration = Duration::from_secs(1);

/// The apply stage as the scheduler sees it, with the engine type erased.
pub(super) trait Executor: Send {
    /// Executes as much of `work` as is cheap enough for the event loop, and returns the rest.
    fn execute_inline(&mut self, work: Vec<Work>) -> Vec<Work>;

    /// Executes one group's work. If the group is offloaded, returns it with its remaining work.
    fn execute_slice(&mut self, work: Vec<Work>) -> Option<(GroupId, Vec<Work>)>;

    /// Runs one step of idle work, and returns whether more remains.
    fn run_idle_work(&mut self) -> bool;

    /// Returns the results that are yet to be queued for the event loop.
    fn results(&mut self) -> &mut Vec<Input>;

    /// Returns whether those results must wake the event loop.
    fn needs_wakeup(&self) -> bool;
}

/// The state that the event loop shares with the apply thread.
struct Scheduler {
    stage: Arc<Mutex<dyn Executor>>,
    /// The number of requests submitted to the thread and not yet completed.
    in_flight: AtomicUsize,
    results: Mutex<Vec<Input>>,
}

impl Scheduler {
    /// Queues the stage's results. The borrow proves that the caller holds the stage's lock.
    fn queue_results(&self, stage: &mut dyn Executor) {
        self.results.lock().unwrap_or_else(PoisonError::into_inner).append(stage.results());
    }
}

/// The event loop's handle to the apply stage.
///
/// Work goes to the stage's thread, in order. If the thread is idle and the work is small, it runs
/// inline instead, which saves two wake-ups per request. The event loop thus applies entries under
/// light load, and the thread takes over as the load grows.
pub(crate) struct ApplyHandle {
    scheduler: Arc<Scheduler>,
    thread: Sender<Work>,
}

impl ApplyHandle {
    /// Starts the apply thread, which receives work from the given mailbox.
    pub(super) fn start(
        stage: Arc<Mutex<dyn Executor>>,
        (thread, work): (Sender<Work>, Receiver<Work>),
        events: InboxSender<Input>,
    ) -> std::io::Result<Self> {
        let scheduler = Arc::new(Scheduler {
            stage,
            in_flight: AtomicUsize::new(0),
            results: Mutex::default(),
        });
        let shared = Arc::clone(&scheduler);
        thread::Builder::new().name("apply".into()).spawn(move || run(&shared, &work, &events))?;
        Ok(Self { scheduler, thread })
    }

    /// Executes `work` inline, or submits it to the thread.
    pub(crate) fn submit(&self, mut work: Vec<Work>) {
        let scheduler = &*self.scheduler;
        // Only the event loop submits work, so the thread stays idle after this check.
        if scheduler.in_flight.load(Ordering::Acquire) == 0
            && let Ok(mut stage) = scheduler.stage.try_lock()
        {
            work = stage.execute_inline(work);
            scheduler.queue_results(&mut *stage);
        }
        if !work.is_empty() {
            scheduler.in_flight.fetch_add(work.len(), Ordering::AcqRel);
            self.thread.send_all(work);
        }
    }

    /// Appends the queued results to `results`, oldest first.
    pub(crate) fn take_results(&self, results: &mut Vec<Input>) {
        results.append(&mut self.scheduler.results.lock().unwrap_or_else(PoisonError::into_inner));
    }
}

/// Runs the apply thread.
fn run(scheduler: &Scheduler, work: &Receiver<Work>, events: &InboxSender<Input>) {
    let _guard = FailOnPanic(events.clone(), "apply");
    let mut items = Vec::new();
    let mut backlog = Backlog::default();
    let mut has_garbage = true;
    loop {
        // Wait for work, but only briefly while garbage remains to be collected.
        let timeout = match has_garbage {
            _ if !backlog.queue.is_empty() => Duration::ZERO,
            true => GC_AFTER,
            false => IDLE_POLL,
        };
        work.receive(&mut items, Some(timeout));
        items.drain(..).for_each(|work| backlog.push(work));
        let mut stage = scheduler.stage.lock().unwrap_or_else(PoisonError::into_inner);
        let completed;
        (has_garbage, completed) = match backlog.queue.is_empty() {
            true => (stage.run_idle_work(), 0),
            false => (true, backlog.run_slice(&mut *stage)),
        };
        let needs_wakeup = stage.needs_wakeup();
        scheduler.queue_results(&mut *stage);
        drop(stage);
        scheduler.in_flight.fetch_sub(completed, Ordering::AcqRel);
        if needs_wakeup {
            events.wake();
        }
    }
}

/// The apply thread's pending work.
#[derive(Default)]
struct Backlog {
    /// Pieces of requests, each with the number of requests that it completes.
    queue: FairQueue<(Work, usize)>,
    /// For each blocked group, the number of requests that complete when it resumes.
    deferred_completions: BTreeMap<GroupId, usize>,
}

impl Backlog {
    fn push(&mut self, work: Work) {
        let group = work.group();
        match work {
            Work::Finished { .. } => {
                let completions = self.deferred_completions.remove(&group).unwrap_or_default();
                self.queue.unblock(group, (work, completions));
            }
            _ => split_work(work).for_each(|piece| self.queue.push(group, piece)),
        }
    }

    /// Runs one slice of the next group, round-robin. Returns the number of completed requests.
    fn run_slice(&mut self, stage: &mut dyn Executor) -> usize {
        let pieces = self.queue.next(SLICE, SLICE_UNCONTENDED, |(work, _)| work.weight());
        let completed = pieces.iter().map(|(_, completions)| completions).sum();
        let blocked = pieces.last().filter(|(work, _)| work.is_async());
        let blocked = blocked.map(|(work, _)| (work.group(), Vec::new()));
        let offloaded = stage.execute_slice(pieces.into_iter().map(|(work, _)| work).collect());
        let Some((group, remaining)) = offloaded.or(blocked) else { return completed };
        // The group's work continues on another thread, so block its queue until `Work::Finished`.
        self.queue.block(group);
        // Defer the completion count to the last piece, so that the event loop cannot overtake it
        // inline.
        let last = remaining.len().checked_sub(1);
        self.deferred_completions.insert(group, if last.is_none() { completed } else { 0 });
        let completions = |at| if Some(at) == last { completed } else { 0 };
        let remaining = remaining.into_iter().enumerate().map(|(at, work)| (work, completions(at)));
        self.queue.requeue(group, remaining);
        0
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;
    use crate::runtime::mailbox::{inbox, mailbox};

    /// A stage whose results name the work and where it ran. Odd groups need the thread.
    #[derive(Default)]
    struct Echo(Vec<Input>);

    impl Echo {
        fn echo(&mut self, work: Vec<Work>, place: &str) {
            let result = |work: Work| Input::PersistFailed(format!("{} {place}", work.group().0));
            self.0.extend(work.into_iter().map(result));
        }
    }

    impl Executor for Echo {
        fn execute_inline(&mut self, work: Vec<Work>) -> Vec<Work> {
            if work.iter().any(|work| work.group().0 % 2 == 1) {
                return work;
            }
            self.echo(work, "inline");
            Vec::new()
        }

        fn execute_slice(&mut self, work: Vec<Work>) -> Option<(GroupId, Vec<Work>)> {
            self.echo(work, "thread");
            None
        }

        fn run_idle_work(&mut self) -> bool {
            false
        }

        fn results(&mut self) -> &mut Vec<Input> {
            &mut self.0
        }

        fn needs_wakeup(&self) -> bool {
            false
        }
    }

    #[test]
    fn inline_results_do_not_overtake_unread_results_of_the_thread() {
        let stage = Arc::new(Mutex::new(Echo::default()));
        let handle = ApplyHandle::start(stage, mailbox(), inbox().0).expect("a thread");
        let deadline = Instant::now() + Duration::from_secs(60);
        let run = |group| {
            handle.submit(vec![Work::PersistEngine { group: GroupId(group) }]);
            while handle.scheduler.in_flight.load(Ordering::Acquire) > 0 {
                assert!(Instant::now() < deadline, "the thread has not completed its work");
                thread::yield_now();
            }
        };
        // Work also goes to the thread while its idle step holds the lock, so repeat until inline.
        loop {
            run(1);
            run(2);
            let mut results = Vec::new();
            handle.take_results(&mut results);
            let [Input::PersistFailed(first), Input::PersistFailed(second)] = &results[..] else {
                panic!("{} results instead of two", results.len());
            };
            assert_eq!(first, "1 thread");
            if second == "2 inline" {
                return;
            }
            assert!(Instant::now() < deadline, "no work has run inline");
        }
    }
}
