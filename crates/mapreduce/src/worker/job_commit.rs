//! The job commit, which falls to the worker that commits the last part, so that a job needs no
//! driver to complete.

use std::sync::Arc;

use kontiki_schedule::AttemptRef;

use super::Shared;
use super::state::AttemptMonitor;
use crate::job::completion::{release_lock, remove_work_dir};
use crate::output::destination::Destination;
use crate::rpc::proto::{JobCommitReport, attempt_to_proto};
use crate::runtime::blocking_io;
use crate::runtime::clock::now;
use crate::task::Monitor;

/// Marks the output as complete, and reports the result. Returns `None` if it must be repeated.
pub(super) async fn run(
    shared: &Arc<Shared>,
    id: AttemptRef,
    monitor: &Arc<AttemptMonitor>,
) -> Option<()> {
    let job = shared.job(id.job).await.ok()?;
    let (worker, monitor) = (Arc::clone(shared), Arc::clone(monitor));
    let result = blocking_io(move || {
        let description = &job.description;
        description.await_parts(job.maps)?;
        // After a cancellation or a long pause, the directory may belong to another job.
        if monitor.is_cancelled() || now() >= worker.tracker.lease_until() {
            return Ok(false);
        }
        // Best effort: leftovers are unused, and their name marks them as temporary.
        let _ = description.work().map(|work| remove_work_dir(&work));
        description.complete()?;
        release_lock(&description.destination()?).map(|()| true)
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

/// Removes the fence of an output in a Kontiki store. A repeated task needs it, so the job must
/// have ended.
pub(super) async fn remove_fence(shared: &Shared, id: AttemptRef) {
    let Ok(job) = shared.job(id.job).await else { return };
    let result = blocking_io(move || match job.description.destination()? {
        keys @ Destination::Keys(_) => keys.end(job.description.outputs_of(job.maps)),
        _ => Ok(()),
    });
    if let Err(error) = result.await {
        tracing::warn!(%error, job = %id.job, "cannot remove the job's fence keys");
    }
}
