//! The two threads that drive the apply [`Scheduler`]: the event loop and the apply thread.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use kontiki_apply::StageError;
use kontiki_apply::scheduler::{Completion, Scheduler, Slice};
use kontiki_types::GroupId;
use tracing::error;

use super::request::{StageRequest, Work};
use crate::input::{FailOnPanic, Input, LoopSender};
use crate::runtime::monitor::Monitor;
use crate::runtime::perturbation::{self, hand_over};
use crate::runtime::spawn::spawn_thread;

/// The idle time before the stage runs a garbage collection step.
const GC_AFTER: Duration = Duration::from_millis(5);

/// The interval at which an idle stage checks for garbage, since the event loop may have applied a
/// `FLUSHALL` inline.
const IDLE_POLL: Duration = Duration::from_secs(1);

/// The apply stage, with the engine type erased.
pub(super) trait AnyStage: Send {
    /// Executes a slice, and starts the background jobs that it has produced.
    fn run(&mut self, slice: Slice<StageRequest>) -> Result<Completion<StageRequest>, StageError>;

    /// Runs one step of idle work, and returns whether more remains.
    fn run_idle_work(&mut self) -> bool;

    /// Returns the results that are yet to be queued for the event loop.
    fn results(&mut self) -> &mut Vec<Input>;

    /// Returns whether those results must wake the event loop.
    fn needs_wakeup(&self) -> bool;
}

/// The scheduler that the threads share. Its lock is never held while work runs.
#[derive(Clone)]
pub(crate) struct SharedScheduler(Arc<Monitor<Scheduler<StageRequest, Input>>>);

impl SharedScheduler {
    pub(crate) fn new() -> Self {
        perturbation::inject_bug();
        let scheduler = Scheduler::new(perturbation::inline_limits());
        Self(Arc::new(Monitor::new(scheduler, Scheduler::has_work)))
    }

    /// See [`Scheduler::job_finished`].
    pub(crate) fn job_finished(&self, group: GroupId) {
        self.update(|scheduler| scheduler.job_finished(group));
    }

    fn update<R>(&self, change: impl FnOnce(&mut Scheduler<StageRequest, Input>) -> R) -> R {
        hand_over();
        self.0.update(change)
    }
}

/// The event loop's handle to the apply stage.
#[derive(Clone)]
pub(crate) struct ApplyHandle {
    scheduler: SharedScheduler,
    stage: Arc<Mutex<dyn AnyStage>>,
    events: LoopSender,
}

impl ApplyHandle {
    /// Starts the apply thread.
    pub(super) fn start(
        stage: Arc<Mutex<dyn AnyStage>>,
        scheduler: SharedScheduler,
        events: LoopSender,
    ) -> std::io::Result<Self> {
        let handle = Self { scheduler, stage, events };
        let thread = handle.clone();
        spawn_thread("apply", move || thread.run_thread())?;
        Ok(handle)
    }

    /// Executes `work` inline, or queues it for the thread.
    pub(crate) fn submit(&self, work: Vec<Work>) {
        let Some(slice) = self.scheduler.update(|scheduler| scheduler.submit(work)) else { return };
        // A script may be reading the stage, and the event loop must not wait for it.
        match self.stage.try_lock() {
            Ok(mut stage) => self.run_slice(slice, &mut *stage),
            Err(_) => self.scheduler.update(|it| it.complete(slice.decline(), &mut Vec::new())),
        }
    }

    /// Submits one of the server's own requests.
    pub(crate) fn request(&self, request: StageRequest) {
        self.submit(vec![request.into()]);
    }

    /// Appends the queued results to `results`, oldest first.
    pub(crate) fn take_results(&self, results: &mut Vec<Input>) {
        self.scheduler.update(|scheduler| scheduler.take_results(results));
    }

    fn run_thread(&self) {
        let _guard = FailOnPanic(self.events.clone(), "apply");
        let mut has_garbage = true;
        loop {
            let timeout = Some(if has_garbage { GC_AFTER } else { IDLE_POLL });
            let Some(slice) = self.scheduler.0.wait(timeout, Scheduler::next_slice) else {
                has_garbage = true;
                continue;
            };
            hand_over();
            let mut stage = self.stage.lock().unwrap_or_else(PoisonError::into_inner);
            has_garbage = !slice.is_empty() || stage.run_idle_work();
            self.run_slice(slice, &mut *stage);
        }
    }

    fn run_slice(&self, slice: Slice<StageRequest>, stage: &mut dyn AnyStage) {
        let is_inline = slice.is_inline();
        match stage.run(slice) {
            Ok(completion) => {
                let needs_wakeup = !is_inline && stage.needs_wakeup();
                self.scheduler.update(|scheduler| scheduler.complete(completion, stage.results()));
                if needs_wakeup {
                    self.events.wake();
                }
            }
            Err(error) => {
                error!(%error, "apply stage failed");
                self.events.send(Input::StageFailed(error));
            }
        }
    }
}
