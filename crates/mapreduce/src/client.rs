//! The client that submits jobs to a coordinator.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use kontiki_net::LiveSecurity;
use kontiki_platform::random_u64;
use tokio::time::{sleep, timeout};
use tonic::{Code, Response, Status};

use crate::job::description::Description;
use crate::job::payload::check_size;
use crate::rpc::access::{Authenticated, Security};
use crate::rpc::failover::{Coordinators, root_cause};
use crate::rpc::proto::coordinator_client::CoordinatorClient;
use crate::rpc::proto::{
    JobId, JobStatus, MapOutputsRequest, StatusRequest, SubmitRequest, VERSION, WaitRequest,
    check_version,
};
use crate::worker::{MapOutputs, PeerConnections};

/// The delay between attempts to reach the coordinator.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// The timeout of a call to one coordinator.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);
/// The timeout of a `Wait` long poll, which the coordinator answers within 5 s.
const WAIT_TIMEOUT: Duration = Duration::from_secs(10);

/// The time after which an unanswered call is reported as delayed.
const DELAY_MAX: Duration = Duration::from_millis(1500);
/// The duration of the long poll in [`Client::poll`], which is well below [`DELAY_MAX`].
const POLL_TIME: Duration = Duration::from_millis(500);

type Coordinator = CoordinatorClient<Authenticated>;

/// The [`JobStatus`] state of a job that succeeded. State 0 means that the job is still running.
pub const JOB_DONE: u32 = 1;
pub(crate) const JOB_FAILED: u32 = 2;
pub(crate) const JOB_CANCELLED: u32 = 3;

/// Options for submitting a job.
#[derive(Clone, Debug)]
pub struct SubmitOptions {
    /// A human-readable job name.
    pub name: String,
    /// The number of failures of one task that fails the job. At least 1.
    pub failures_max: u32,
    /// Whether to skip records on which user code fails repeatedly.
    pub skip_bad_records: bool,
    /// How long to keep retrying while the coordinator is unreachable.
    pub patience: Duration,
}

impl Default for SubmitOptions {
    /// Allows four failures per task, skips no records, and retries for a minute.
    fn default() -> Self {
        let patience = Duration::from_secs(60);
        Self { name: "job".to_owned(), failures_max: 4, skip_bad_records: false, patience }
    }
}

/// An error from a call to the coordinator.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// The address is invalid.
    #[error("{0}")]
    Address(String),
    /// The coordinator could not be reached in time.
    #[error("the coordinator at {url} cannot be reached: {why}")]
    Unreachable {
        /// The coordinator's URL.
        url: String,
        /// The last error.
        why: String,
    },
    /// The coordinator rejected the request.
    #[error("the coordinator refused: {0}")]
    Refused(String),
    /// The coordinator does not know the job.
    #[error("the coordinator does not know the job")]
    NoJob,
    /// A local I/O error.
    #[error("the job cannot be submitted")]
    Local(#[from] std::io::Error),
}

/// A coordinator client, which survives coordinator restarts.
#[derive(Clone, Debug)]
pub struct Client {
    url: String,
    coordinators: Coordinators,
    security: Security,
    on_delay: Option<fn(&str)>,
    on_wait: Option<fn(&str)>,
    /// The reason that was last passed to `on_wait`.
    wait_reason: Arc<Mutex<String>>,
}

impl Client {
    /// Creates a client for the coordinator at `url`, which is `http://HOST:PORT` or a
    /// comma-separated list that includes standbys. Connects lazily. Must be called on a tokio
    /// runtime.
    ///
    /// # Errors
    /// [`ClientError::Address`].
    pub fn new(url: &str) -> Result<Self, ClientError> {
        Self::with_security(url, &Security::default())
    }

    /// Creates a client that authenticates with the secret in `security`, or else its password.
    /// For a local coordinator without a password, it uses the [token file](crate::rpc::token).
    ///
    /// # Errors
    /// [`ClientError::Address`].
    pub fn with_security(url: &str, security: &Security) -> Result<Self, ClientError> {
        let coordinators = Coordinators::connect(url, security.token(), security.tls.as_ref());
        let coordinators = coordinators.map_err(ClientError::Address)?;
        Ok(Self {
            url: url.to_owned(),
            coordinators,
            security: security.clone(),
            on_delay: None,
            on_wait: None,
            wait_reason: Arc::default(),
        })
    }

    /// Sets a function that is called with the URL when [`Client::submit`] or [`Client::poll`] has
    /// had no answer for a second and a half.
    #[must_use]
    pub fn on_delay(self, report: fn(&str)) -> Self {
        Self { on_delay: Some(report), ..self }
    }

    /// Sets a function that is called when [`Client::poll`] finds a job waiting for workers, with
    /// the reason. The same reason is not reported twice in a row.
    #[must_use]
    pub fn on_wait(self, report: fn(&str)) -> Self {
        Self { on_wait: Some(report), ..self }
    }

    pub(crate) fn url(&self) -> &str {
        &self.url
    }

    pub(crate) fn security(&self) -> &Security {
        &self.security
    }

    /// Returns the credentials for calls to workers.
    fn worker_security(&self) -> Security {
        let password = self.coordinators.workers_token().or(self.security.password.as_ref());
        Security { password: password.cloned(), ..self.security.clone() }
    }

    pub(crate) fn unreachable(&self, reason: &str) -> ClientError {
        ClientError::Unreachable { url: self.url.clone(), why: reason.to_owned() }
    }

    /// Repeats `call` while the coordinator is unreachable, for at most `limit`.
    async fn retry<T, F: Future<Output = Result<T, ClientError>>>(
        &self,
        limit: Duration,
        call: impl Fn() -> F,
    ) -> Result<T, ClientError> {
        let start = std::time::Instant::now();
        let mut retries = std::pin::pin!(async {
            loop {
                match call().await {
                    Err(ClientError::Unreachable { .. }) if start.elapsed() < limit => {
                        sleep(RETRY_DELAY).await
                    }
                    result => return result,
                }
            }
        });
        if let Ok(result) = timeout(DELAY_MAX, &mut retries).await {
            return result;
        }
        self.on_delay.inspect(|report| report(&self.url));
        retries.await
    }

    /// Submits a job and returns its id. Retries carry the same token, so they create no
    /// duplicates. The coordinator must have this crate's protocol version.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn submit(
        &self,
        description: &Description,
        options: &SubmitOptions,
    ) -> Result<u64, ClientError> {
        let payload = description.encode().map_err(std::io::Error::from)?;
        check_size(&payload)?;
        let request = SubmitRequest {
            name: options.name.clone(),
            maps: description.maps.len() as u32,
            reduces: description.reduces,
            failures_max: options.failures_max,
            skip_bad_records: options.skip_bad_records,
            token: random_u64()? | 1,
            payload: payload.into(),
            version: VERSION.to_owned(),
        };
        let submit = |mut coordinator: Coordinator| {
            let request = request.clone();
            async move {
                // A coordinator of another protocol may ignore the request's version, and run the job.
                let status = coordinator.status(StatusRequest { job: 0 }).await?;
                check_version("coordinator", &status.get_ref().version)?;
                coordinator.submit(request).await
            }
        };
        Ok(self.retry(options.patience, || self.call(CALL_TIMEOUT, &submit)).await?.job)
    }

    /// Waits up to `time`, capped at 5 s, for the job to end, and returns its current status.
    ///
    /// # Errors
    /// See [`ClientError`]. [`ClientError::Unreachable`] is retryable.
    pub async fn wait(&self, job: u64, time: Duration) -> Result<JobStatus, ClientError> {
        let milliseconds = u32::try_from(time.as_millis()).unwrap_or(u32::MAX);
        let request = WaitRequest { job, milliseconds };
        self.call(WAIT_TIMEOUT, |mut coordinator: Coordinator| async move {
            coordinator.wait(request).await
        })
        .await
    }

    /// Waits briefly for the job to end, and returns its current status. Retries for at most `limit`
    /// while the coordinator is unreachable.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn poll(&self, job: u64, limit: Duration) -> Result<JobStatus, ClientError> {
        let status = self.retry(limit, || self.wait(job, POLL_TIME)).await?;
        if status.state == 0 && !status.error.is_empty() {
            let mut reported = self.wait_reason.lock().unwrap_or_else(PoisonError::into_inner);
            if *reported != status.error {
                reported.clone_from(&status.error);
                self.on_wait.inspect(|report| report(&status.error));
            }
        }
        Ok(status)
    }

    /// Cancels a job.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn cancel(&self, job: u64) -> Result<JobStatus, ClientError> {
        self.call(CALL_TIMEOUT, |mut coordinator: Coordinator| async move {
            coordinator.cancel(JobId { job }).await
        })
        .await
    }

    /// Returns the status of all jobs and workers as JSON.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn status(&self) -> Result<String, ClientError> {
        self.job_status(0).await
    }

    /// Returns the status of a job and its attempts as JSON.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn job_status(&self, job: u64) -> Result<String, ClientError> {
        let status = |mut coordinator: Coordinator| async move {
            coordinator.status(StatusRequest { job }).await
        };
        Ok(self.call(CALL_TIMEOUT, status).await?.json)
    }

    /// Returns the map outputs of a running job. They must be read outside the runtime's threads.
    /// Requires the secret, if one is set.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn map_outputs(&self, job: u64) -> Result<MapOutputs, ClientError> {
        let request = MapOutputsRequest { job, since: 0 };
        let outputs =
            |mut coordinator: Coordinator| async move { coordinator.map_outputs(request).await };
        let reply = self.call(CALL_TIMEOUT, outputs).await?;
        Ok(MapOutputs::new(
            PeerConnections::new(LiveSecurity::new(self.worker_security())),
            job,
            reply,
        ))
    }

    /// Tries each coordinator at most once, with the given timeout, until one responds.
    async fn call<T, F: Future<Output = Result<Response<T>, Status>>>(
        &self,
        call_timeout: Duration,
        call: impl Fn(Coordinator) -> F,
    ) -> Result<T, ClientError> {
        let mut remaining = self.coordinators.count();
        loop {
            let current_index = self.coordinators.current_index();
            let response = timeout(call_timeout, call(self.coordinators.current())).await;
            let response =
                response.unwrap_or_else(|_| Err(Status::deadline_exceeded("request timed out")));
            let status = match response {
                Ok(response) => return Ok(response.into_inner()),
                Err(status) => status,
            };
            if status.code() == Code::Unauthenticated && self.coordinators.find_tokens() {
                continue;
            }
            self.coordinators.note_failure(current_index, status.code());
            let reason = self.transient_cause(status)?;
            remaining -= 1;
            if remaining == 0 {
                return Err(self.unreachable(&reason));
            }
        }
    }

    /// Returns the root cause of a retryable status, or the `ClientError` for a permanent one.
    fn transient_cause(&self, status: Status) -> Result<String, ClientError> {
        match status.code() {
            Code::NotFound => Err(ClientError::NoJob),
            Code::InvalidArgument
            | Code::Unimplemented
            | Code::OutOfRange
            | Code::Unauthenticated => Err(ClientError::Refused(status.message().to_owned())),
            _ => Ok(root_cause(&status)),
        }
    }
}
