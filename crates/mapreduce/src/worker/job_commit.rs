//! The job commit, which falls to the worker that commits the last part, so that a job needs no
//! driver to complete.

use std::sync::Arc;

use kontiki_schedule::AttemptRef;
use kontiki_types::Instant;

use super::state::AttemptMonitor;
use super::{WorkerContext, WorkerJob};
use crate::job::completion::remove_work_dir;
use crate::output::destination::Destination;
use crate::output::lock;
use crate::rpc::proto::{JobCommitReport, attempt_to_proto};
use crate::runtime::blocking_io;
use crate::runtime::clock::now;
use crate::task::Monitor;

/// Seals the output and marks it as complete, and reports the result. The attempt's grant is valid until
/// `lease_until`. Returns `None` if it must be repeated.
pub(super) async fn run(
    shared: &Arc<WorkerContext>,
    job: &Arc<WorkerJob>,
    id: AttemptRef,
    lease_until: Instant,
    monitor: &Arc<AttemptMonitor>,
) -> Option<()> {
    let (job, monitor) = (Arc::clone(job), Arc::clone(monitor));
    let result = blocking_io(move || {
        let description = &job.description;
        description.await_parts(job.maps)?;
        // Without the grant, the reduce phase may have restarted, and may be replacing the parts.
        if monitor.is_cancelled() || now() >= lease_until {
            return Ok(false);
        }
        match description.directory_fence() {
            Some(fence) => fence.seal()?,
            // Best effort: leftovers are unused, and their name marks them as temporary.
            None => drop(description.work().map(|work| remove_work_dir(&work))),
        }
        description.complete_at(&description.fenced_output())?;
        let destination = description.fenced_destination()?;
        if let Destination::Directory(dir) = &destination {
            lock::release(dir)?;
        }
        destination.sync().map(|()| true)
    });
    let error = match result.await {
        Ok(true) => None,
        Ok(false) => return None,
        Err(error) => Some(format!("cannot mark the output as complete: {error}")),
    };
    let report = JobCommitReport {
        worker: shared.tracker.worker.0,
        attempt: Some(attempt_to_proto(&id)),
        error,
    };
    shared.call(shared.coordinators.current().report_job_commit(report)).await.ok().map(drop)
}

/// Removes the fence of a complete output. A repeated task needs it, so the job must have ended. A Kontiki
/// store does not show whether it is complete, so there the job must be known to be `is_done`.
pub(super) async fn remove_fence(job: Arc<WorkerJob>, is_done: bool) {
    let result = blocking_io(move || match job.description.directory_fence() {
        Some(fence) if fence.is_sealed() && !lock::is_incomplete(&fence.output()) => fence.remove(),
        None if is_done => match job.description.destination()? {
            keys @ Destination::Keys(_) => keys.end(job.description.outputs_of(job.maps)),
            _ => Ok(()),
        },
        _ => Ok(()),
    });
    if let Err(error) = result.await {
        tracing::warn!(%error, "cannot remove the fence of a job's output");
    }
}
