//! Worker threads for the apply stage's slow jobs.
//!
//! Importing a snapshot may take minutes, and applying a write on large values may take seconds. A
//! worker runs its jobs serially, while the stage keeps serving all other groups.

use std::sync::mpsc;

use kontiki_apply::{ImportResult, Offloaded, SnapshotImport};
use kontiki_storage::engine::GroupStore;
use kontiki_types::GroupId;
use kontiki_wal::disk::RealDisk;

use crate::input::{FailOnPanic, LoopSender};
use crate::runtime::mailbox::{Sender, mailbox};
use crate::runtime::priority::lower_priority;
use crate::runtime::spawn::spawn_thread;

/// A slow job for one group.
pub(crate) trait Job: Send + 'static {
    /// The job's result.
    type Done: Send;
    /// The worker thread's name.
    const THREAD: &'static str;
    /// Whether to run at low priority, because no client is waiting.
    const LOW_PRIORITY: bool;

    fn group(&self) -> GroupId;

    fn run(self) -> Self::Done;
}

impl<S: GroupStore> Job for SnapshotImport<S, RealDisk> {
    type Done = ImportResult<S>;
    const THREAD: &'static str = "install";
    const LOW_PRIORITY: bool = true;

    fn group(&self) -> GroupId {
        Self::group(self)
    }

    fn run(self) -> ImportResult<S> {
        Self::run(self)
    }
}

impl<S: GroupStore> Job for Offloaded<S> {
    type Done = Self;
    const THREAD: &'static str = "long writes";
    const LOW_PRIORITY: bool = false;

    fn group(&self) -> GroupId {
        Self::group(self)
    }

    fn run(self) -> Self {
        Self::run(self)
    }
}

/// The stage's handle to a worker thread.
pub(crate) struct JobThread<J: Job> {
    jobs: Sender<J>,
    results: mpsc::Receiver<(GroupId, J::Done)>,
}

impl<J: Job> JobThread<J> {
    /// Starts the thread, which calls `on_done` with the group after each job.
    pub(crate) fn start(
        on_done: impl Fn(GroupId) + Send + 'static,
        events: LoopSender,
    ) -> std::io::Result<Self> {
        let (jobs, work) = mailbox::<J>();
        let (result_sender, results) = mpsc::channel();
        let run = move || {
            let _guard = FailOnPanic(events, J::THREAD);
            if J::LOW_PRIORITY {
                lower_priority();
            }
            let mut jobs = Vec::new();
            loop {
                work.receive(&mut jobs, None);
                for job in jobs.drain(..) {
                    let group = job.group();
                    if result_sender.send((group, job.run())).is_err() {
                        return;
                    }
                    on_done(group);
                }
            }
        };
        spawn_thread(J::THREAD, run)?;
        Ok(Self { jobs, results })
    }

    pub(crate) fn submit(&self, job: J) {
        self.jobs.send(job);
    }

    /// Returns the result of the job that `on_done` has reported for `group`. Results must be taken
    /// in that order.
    pub(crate) fn result(&self, group: GroupId) -> J::Done {
        let (finished, result) = self.results.try_recv().expect("a result precedes its report");
        assert_eq!(finished, group, "the results of the {} thread are out of order", J::THREAD);
        result
    }
}
