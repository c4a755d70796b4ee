//! The calls that a job's [`Driver`] makes to the coordinator.

use std::io;
use std::pin::pin;
use std::time::Duration;

use kontiki_schedule::JobId;
use kontiki_schedule::driver::{Call, Driver, Ending, Reply};
use tokio::time::timeout;

use crate::client::{Client, ClientError, JOB_DONE, SubmitOptions};
use crate::job::description::Description;
use crate::rpc::proto::JobStatus;

/// The timeout of each call after cancellation was requested.
const CANCEL_TIMEOUT: Duration = Duration::from_secs(5);

/// The result of supervising a job.
#[derive(Debug)]
pub struct Supervised {
    /// The job, unless its submission was not acknowledged.
    pub job: Option<JobId>,
    /// The job's outcome, as far as the driver knows it.
    pub ending: Ending,
    /// The result of the last call, or the error of `on_submitted`.
    pub status: Result<JobStatus, ClientError>,
}

/// Submits a job, and passes its id to `on_submitted`. Unless it `is_detached`, then passes its progress
/// to `on_status` until it ends. Cancels the job once `cancel` completes, or if `on_submitted` fails.
pub async fn supervise(
    client: &Client,
    (description, options): (&Description, &SubmitOptions),
    is_detached: bool,
    cancel: impl Future<Output = ()>,
    mut on_submitted: impl FnMut(u64) -> io::Result<()>,
    mut on_status: impl FnMut(&JobStatus),
) -> Supervised {
    let (mut driver, mut cancel, mut local_error) = (Driver::new(is_detached), pin!(cancel), None);
    let timed_out = |_| client.unreachable("it is not responding");
    loop {
        let (reply, status) = match driver.call() {
            Call::Submit => {
                let mut submit = pin!(client.submit(description, options));
                let job = tokio::select! {
                    job = &mut submit => job,
                    () = &mut cancel => {
                        driver.cancel();
                        timeout(CANCEL_TIMEOUT, submit).await.map_err(timed_out).flatten()
                    }
                };
                if let Ok(Err(error)) = job.as_ref().map(|job| on_submitted(*job)) {
                    local_error = Some(ClientError::Local(error));
                    driver.cancel();
                }
                match job {
                    Ok(job) => (Reply::Submitted(JobId(job)), Ok(JobStatus::default())),
                    Err(error) => (Reply::Unavailable, Err(error)),
                }
            }
            Call::Wait(job) => {
                let status = tokio::select! {
                    status = client.poll(job.0, options.patience) => status,
                    () = &mut cancel => {
                        driver.cancel();
                        continue;
                    }
                };
                status.iter().filter(|status| status.state == 0).for_each(&mut on_status);
                (reply_of(&status), status)
            }
            Call::Cancel(job) => {
                let status = timeout(CANCEL_TIMEOUT, client.cancel(job.0)).await;
                let status = status.map_err(timed_out).flatten();
                (reply_of(&status), status)
            }
        };
        if let Some(ending) = driver.on_reply(reply) {
            return Supervised {
                job: driver.job(),
                ending,
                status: local_error.map_or(status, Err),
            };
        }
    }
}

/// Classifies the result of a call that returns a job's status.
pub(super) fn reply_of(status: &Result<JobStatus, ClientError>) -> Reply {
    match status.as_ref().map(|status| status.state) {
        Ok(0) => Reply::Running,
        Ok(JOB_DONE) => Reply::Done,
        Ok(_) => Reply::Failed,
        Err(ClientError::NoJob) => Reply::UnknownJob,
        Err(_) => Reply::Unavailable,
    }
}
