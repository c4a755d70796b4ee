//! Worker threads for the apply stage's slow jobs.
//!
//! Importing a snapshot may take minutes, and applying a write on large values may take seconds. A
//! worker runs its jobs serially, while the stage keeps serving all other groups.

use std::sync::mpsc;
use std::thread;

use kontiki_apply::{Filled, Filling, Offloaded};
use kontiki_storage::disk::RealDisk;
use kontiki_storage::engine::GroupStore;
use kontiki_types::GroupId;

use crate::input::{FailOnPanic, Input};
use crate::runtime::mailbox::{InboxSender, Sender, mailbox};
use crate::runtime::priority::lower_priority;

/// A slow job for one group.
pub(crate) trait Job: Send + 'static {
    /// The job's result.
    type Done: Send;
    /// The worker thread's name.
    const THREAD: &'static str;
    /// Whether to run at low priority, because no client is waiting.
    const YIELDS: bool;

    fn group(&self) -> GroupId;

    fn run(self) -> Self::Done;
}

impl<S: GroupStore> Job for Filling<S, RealDisk> {
    type Done = Filled<S>;
    const THREAD: &'static str = "install";
    const YIELDS: bool = true;

    fn group(&self) -> GroupId {
        Self::group(self)
    }

    fn run(self) -> Filled<S> {
        Self::run(self)
    }
}

impl<S: GroupStore> Job for Offloaded<S> {
    type Done = Self;
    const THREAD: &'static str = "long writes";
    const YIELDS: bool = false;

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
    done: mpsc::Receiver<J::Done>,
}

impl<J: Job> JobThread<J> {
    /// Starts the thread, which calls `on_done` with the group after each job.
    pub(crate) fn start(
        on_done: impl Fn(GroupId) + Send + 'static,
        events: InboxSender<Input>,
    ) -> std::io::Result<Self> {
        let (jobs, work) = mailbox::<J>();
        let (result_sender, results) = mpsc::channel();
        let run = move || {
            let _guard = FailOnPanic(events, J::THREAD);
            if J::YIELDS {
                lower_priority();
            }
            let mut jobs = Vec::new();
            loop {
                work.receive(&mut jobs, None);
                for job in jobs.drain(..) {
                    let group = job.group();
                    if result_sender.send(job.run()).is_err() {
                        return;
                    }
                    on_done(group);
                }
            }
        };
        thread::Builder::new().name(J::THREAD.into()).spawn(run)?;
        Ok(Self { jobs, done: results })
    }

    pub(crate) fn give(&self, job: J) {
        self.jobs.send(job);
    }

    /// Returns the next finished job's result, in submission order.
    pub(crate) fn done(&self) -> Option<J::Done> {
        self.done.try_recv().ok()
    }
}
