//! Execution of a job on a coordinator: a running one, or a private one with its own worker processes.

use std::io;
use std::path::Path;
use std::process::{Child, Command};
use std::sync::Arc;
use std::time::Duration;

use kontiki_schedule::driver::Ending;
use kontiki_schedule::{Config, JobId};
use tokio::time::sleep;

use super::ownership::OwnedOutput;
use super::supervision::{Supervised, supervise};
use crate::client::{Client, ClientError, JOB_CANCELLED, JOB_DONE, JOB_FAILED, SubmitOptions};
use crate::coordinator::{Coordinator, CoordinatorConfig};
use crate::error::FenceLost;
use crate::job::description::Description;
use crate::rpc::access::{Secret, Security};
use crate::rpc::proto::JobStatus;
use crate::rpc::token;
use crate::runtime::blocking_io;
use crate::storage::store::{ViewKeepAlive, keep_views_alive};

/// The interval between checks that some worker process is left.
const WORKER_CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// The end of a successful run.
#[derive(Debug)]
pub enum Finish {
    /// The output is complete. The status is missing if only the output shows that.
    Complete(Option<JobStatus>),
    /// The job runs on without its driver.
    Detached(JobId),
}

/// The reason that a run has no complete output.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    /// The job has failed or was cancelled.
    #[error("{}", describe_failure(.0))]
    Ended(Box<JobStatus>),
    /// The job could not be submitted.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// The job's outcome is unknown, so its output is kept.
    #[error("{cause}\nhint: {}", unknown_hint(*job, url, cause))]
    Unknown {
        /// The job.
        job: JobId,
        /// The coordinator's URL.
        url: String,
        /// The error of the last call.
        cause: ClientError,
    },
    /// A local error.
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Describes the end of a job that has not succeeded.
pub fn describe_failure(status: &JobStatus) -> String {
    match status.state {
        JOB_CANCELLED => "the job was cancelled".to_owned(),
        _ => format!("the job failed: {}", status.error),
    }
}

fn unknown_hint(job: JobId, url: &str, cause: &ClientError) -> String {
    let wait = format!("`kontiki mr wait {job} --coordinator {url}` waits for the job");
    match cause {
        ClientError::NoJob => {
            format!("the outcome of job {job} is unknown, so its output is kept as it is")
        }
        ClientError::Unreachable { .. } => {
            format!("the job may still be running. Once the coordinator is back, {wait}")
        }
        _ => format!("the job may still be running. With valid credentials, {wait}"),
    }
}

/// A job that is ready for submission.
pub struct RemoteJob {
    /// The job, whose description has the samples of its input.
    pub output: Arc<OwnedOutput>,
    /// The options of its submission.
    pub options: SubmitOptions,
    /// The views that it reads, which stay open if it outlives its driver.
    pub views: ViewKeepAlive,
}

impl RemoteJob {
    /// Runs the job on a coordinator, and settles its output. Cancels it once `cancel` completes.
    ///
    /// # Errors
    /// See [`RunError`].
    pub async fn run(
        mut self,
        client: &Client,
        is_detached: bool,
        cancel: impl Future<Output = ()>,
        on_status: impl FnMut(&JobStatus),
    ) -> Result<Finish, RunError> {
        let record = |job| self.output.record_job(client.url(), job, is_detached);
        let job = (self.output.description(), &self.options);
        let supervised = supervise(client, job, is_detached, cancel, record, on_status).await;
        if !supervised.ending.has_ended() {
            self.views.detach();
        }
        self.conclude(supervised, client.url()).await
    }

    /// Like [`RemoteJob::run`], on `count` new worker processes.
    /// `command` returns a worker's command for the coordinator's URL and the worker's directory.
    ///
    /// # Errors
    /// See [`RunError`].
    pub async fn run_in_processes(
        self,
        count: u32,
        command: impl Fn(&str, &Path) -> io::Result<Command>,
        cancel: impl Future<Output = ()>,
        on_status: impl FnMut(&JobStatus),
    ) -> Result<Finish, RunError> {
        let run = async {
            let work = self.output.create_work_dir()?;
            let mut cluster = LocalCluster::start(count, &work, &command)?;
            let client = Client::with_security(&cluster.url, &cluster.security)?;
            let mut has_workers = true;
            let cancel = async {
                tokio::select! {
                    () = cancel => {}
                    () = cluster.all_exited() => has_workers = false,
                }
            };
            let job = (self.output.description(), &self.options);
            let mut supervised =
                supervise(&client, job, false, cancel, |_| Ok(()), on_status).await;
            if !has_workers && supervised.ending != Ending::Done {
                let error = "all worker processes have exited".to_owned();
                supervised.status =
                    Ok(JobStatus { state: JOB_FAILED, error, ..JobStatus::default() });
            }
            Ok::<_, RunError>(supervised)
        };
        // The cluster is gone by now, so a job that has not succeeded never will.
        match run.await {
            Ok(done @ Supervised { ending: Ending::Done, .. }) => self.conclude(done, "").await,
            Ok(other) => self.conclude(Supervised { ending: Ending::Failed, ..other }, "").await,
            Err(error) => self.settle(Ending::Failed).await.map_err(RunError::Io).and(Err(error)),
        }
    }

    async fn settle(&self, ending: Ending) -> io::Result<bool> {
        let output = Arc::clone(&self.output);
        blocking_io(move || output.settle(ending)).await
    }

    /// Settles the output, and combines its state with the job's ending.
    async fn conclude(self, supervised: Supervised, url: &str) -> Result<Finish, RunError> {
        let Supervised { job, mut ending, mut status } = supervised;
        let mut lacks_parts = false;
        // The parts of a wave are named after its items.
        if ending == Ending::Done && self.output.description().profile.item_retries.is_none() {
            let output = Arc::clone(&self.output);
            if let Err(error) = blocking_io(move || output.description().check_parts()).await {
                let (state, error) = (JOB_FAILED, error.to_string());
                (ending, lacks_parts) = (Ending::Failed, true);
                status = status.map(|status| JobStatus { state, error, ..status });
            }
        }
        match (self.settle(ending).await, job, status) {
            (Ok(true), _, status) if !lacks_parts => {
                Ok(Finish::Complete(status.ok().filter(|status| status.state == JOB_DONE)))
            }
            (Err(error), ..) if ending == Ending::Done || FenceLost::is(&error) => {
                Err(error.into())
            }
            (_, Some(job), Ok(_)) if ending == Ending::Running => Ok(Finish::Detached(job)),
            (_, _, Ok(status)) => Err(RunError::Ended(Box::new(status))),
            (_, Some(job), Err(cause)) if ending != Ending::Failed => {
                Err(RunError::Unknown { job, url: url.to_owned(), cause })
            }
            (_, _, Err(error)) => Err(error.into()),
        }
    }
}

impl Client {
    /// Submits a job and waits for it to end, tolerating coordinator restarts. An output directory that
    /// exists on this machine is locked and fenced meanwhile. A job whose parts do not all appear in
    /// it counts as failed.
    ///
    /// The output is removed if the coordinator reports that the job has failed or was cancelled, and
    /// it is not complete. After an error, the job may still be running.
    ///
    /// # Errors
    /// See [`ClientError`]. A failed or cancelled job is not an error: check the returned state.
    pub async fn run(
        &self,
        description: &Description,
        options: &SubmitOptions,
    ) -> Result<JobStatus, ClientError> {
        self.run_until(description, options, std::future::pending()).await
    }

    /// Like [`Client::run`], but cancels the job once `cancel` completes, for example on Ctrl-C.
    ///
    /// # Errors
    /// Same as [`Client::run`].
    pub async fn run_until(
        &self,
        description: &Description,
        options: &SubmitOptions,
        cancel: impl Future<Output = ()>,
    ) -> Result<JobStatus, ClientError> {
        let views = keep_views_alive(&description.maps, true);
        let (description, security) = (description.clone(), self.security().clone());
        let output =
            blocking_io(move || OwnedOutput::adopt(description.into_sampled(true)?, &security));
        let job = RemoteJob { output: Arc::new(output.await?), options: options.clone(), views };
        let ended = |state, error| JobStatus { state, error, ..JobStatus::default() };
        match job.run(self, false, cancel, |_| {}).await {
            Ok(Finish::Complete(status)) => Ok(status.unwrap_or(ended(JOB_DONE, String::new()))),
            Ok(Finish::Detached(_)) => unreachable!("the job is attached"),
            Err(RunError::Ended(status)) => Ok(*status),
            Err(RunError::Io(error)) => Ok(ended(JOB_FAILED, error.to_string())),
            Err(RunError::Client(cause) | RunError::Unknown { cause, .. }) => Err(cause),
        }
    }
}

/// A coordinator in this process, and its worker processes. Dropping it kills them.
struct LocalCluster {
    url: String,
    /// A random password, which only this process and its workers know.
    security: Security,
    workers: Vec<Child>,
    _coordinator: Coordinator,
}

impl LocalCluster {
    fn start(
        count: u32,
        work: &Path,
        command: &dyn Fn(&str, &Path) -> io::Result<Command>,
    ) -> io::Result<Self> {
        let password = kontiki_platform::random_token()?;
        let security = Security { password: Some(Secret::new(&*password)), ..Security::default() };
        let coordinator = Coordinator::start(CoordinatorConfig {
            directory: None,
            listen: ([127, 0, 0, 1], 0).into(),
            http: None,
            schedule: Config::default(),
            security: security.clone(),
        });
        let coordinator = coordinator.map_err(io::Error::other)?;
        let url = format!("http://{}", coordinator.address());
        let mut cluster = Self { url, security, workers: Vec::new(), _coordinator: coordinator };
        for number in 1..=count {
            let mut worker = command(&cluster.url, &work.join(format!("worker-{number}")))?;
            token::pass_to(&mut worker, &cluster.url, &password);
            let failed = |error| io::Error::other(format!("cannot start a worker: {error}"));
            cluster.workers.push(worker.spawn().map_err(failed)?);
        }
        Ok(cluster)
    }

    /// Returns once no worker is left, since nothing restarts them.
    async fn all_exited(&mut self) {
        while self.workers.iter_mut().any(|worker| !matches!(worker.try_wait(), Ok(Some(_)))) {
            sleep(WORKER_CHECK_INTERVAL).await;
        }
    }
}

impl Drop for LocalCluster {
    fn drop(&mut self) {
        for worker in &mut self.workers {
            // It may already have exited.
            let _ = worker.kill().and_then(|()| worker.wait());
        }
    }
}
