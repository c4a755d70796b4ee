//! The worker process, which pulls tasks, runs each on its own thread, and serves its map output.
//!
//! Heartbeats run on threads that never execute user code.

mod attempts;
mod copy;
mod directory;
mod fetch;
mod job_commit;
mod peers;
mod shuffle_service;
mod state;
mod transfer;

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use kontiki_net::{Limits, LiveSecurity, serve_routes};
use kontiki_schedule::{AttemptRef, JobId, Report, SLOTS_MAX};
use tokio::sync::{Notify, OnceCell, watch};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use tonic::service::Routes;
use tonic::{Code, Status};

use crate::error::TaskError;
use crate::input::{InputFiles, MapTask};
use crate::job::description::Description;
use crate::job::payload;
use crate::job::registry::Jobs;
use crate::rpc::access::Security;
use crate::rpc::address::advertised_address;
use crate::rpc::failover::Coordinators;
use crate::rpc::proto::partitions_server::PartitionsServer;
use crate::rpc::proto::shuffle_server::ShuffleServer;
use crate::rpc::proto::{
    self, HeartbeatReply, MESSAGE_BYTES_MAX, MapOutputsRequest, PullRequest, RegisterRequest,
    ReportRequest, assignment_from_proto, attempt_from_proto, attempt_to_proto, heartbeat_to_proto,
    held_output_to_proto, report_to_proto,
};
use crate::runtime::clock::now;
use crate::runtime::spawn;
use crate::storage::store::{self, ViewKeepAlive};
use crate::task::{MEMORY_BYTES_MIN, Program};
use directory::WorkerDirectory;
pub use fetch::MapOutputs;
use fetch::OutputLocations;
pub(crate) use peers::PeerConnections;
use state::{AttemptMonitor, AttemptTracker};

/// The delay between attempts to reach the coordinator.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// The timeout of any coordinator call. The coordinator answers long polls within 5 s.
const CALL_TIMEOUT: Duration = Duration::from_secs(15);
/// The minimum timeout of a registration.
const REGISTER_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a stopping worker waits for its attempts to exit.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(3);
/// The shuffle service's wait for the reply to a ping, which queues behind the map output that it sends.
const PING_TIMEOUT: Duration = Duration::from_secs(600);
/// The interval between checks for ended jobs whose files can be removed.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(5);

/// The worker's configuration.
#[derive(Clone, Debug)]
pub struct WorkerConfig {
    /// The coordinator's address as `http://HOST:PORT`, or a comma-separated list that includes
    /// standbys.
    pub coordinator: String,
    /// The directory for map output, created if missing. Only one worker can use it at a time.
    pub directory: PathBuf,
    /// The address on which map output is served. Port 0 picks a free port.
    pub listen: SocketAddr,
    /// The `HOST:PORT` that other workers connect to, if it differs from the listen address.
    pub advertise: Option<String>,
    /// The number of concurrent attempts.
    pub slots: u32,
    /// The memory budget, which is divided among the slots.
    pub memory_bytes: u64,
    /// How long the coordinator may be unreachable before the worker exits. `None` retries forever.
    pub patience: Option<Duration>,
    /// Secrets and certificates for the coordinator and the other workers.
    pub security: Security,
}

/// An error that prevents a worker from starting or continuing.
#[derive(Debug, thiserror::Error)]
pub enum WorkerError {
    /// A setting is invalid.
    #[error("{0}")]
    Setting(String),
    /// An I/O error in the worker's directory.
    #[error("cannot use the directory {directory}")]
    Folder {
        /// The worker's directory.
        directory: PathBuf,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
    /// Another worker has the directory locked.
    #[error("{0} is locked by another worker")]
    Locked(PathBuf),
    /// The listening socket could not be bound.
    #[error("cannot listen on {address}")]
    Listen {
        /// The address to bind.
        address: SocketAddr,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
    /// The coordinator rejected this worker, for example because of a version mismatch.
    #[error("the coordinator refuses this worker: {0}")]
    Refused(String),
    /// The coordinator was unreachable for longer than the configured limit.
    #[error("the coordinator at {url} was unreachable for {} s", .patience.as_secs_f64())]
    Alone {
        /// The coordinator's URL.
        url: String,
        /// The configured limit.
        patience: Duration,
    },
}

/// The state shared by all of a worker's tasks.
struct WorkerContext {
    tracker: AttemptTracker,
    dir: WorkerDirectory,
    peers: PeerConnections,
    security: LiveSecurity,
    coordinators: Coordinators,
    address: String,
    slots: u32,
    /// The memory budget of each attempt.
    memory_bytes: u64,
    slot_freed: Notify,
    registry: Jobs,
    jobs: Mutex<BTreeMap<JobId, Arc<OnceCell<Arc<WorkerJob>>>>>,
    locations: Mutex<BTreeMap<JobId, Arc<OutputLocations>>>,
    /// The number of successful registrations.
    registrations: AtomicU64,
    registering: tokio::sync::Mutex<()>,
    lease_micros: AtomicU64,
    stopping: AtomicBool,
    refused: watch::Sender<Option<String>>,
}

/// A worker's cached state for one job.
struct WorkerJob {
    /// The description, which may lack the map tasks.
    description: Description,
    maps: u32,
    program: Arc<dyn Program>,
    files: InputFiles,
    /// A guard that keeps the job's input views alive, since map tasks may be re-executed.
    _views: ViewKeepAlive,
}

fn undecodable(error: serde_json::Error) -> TaskError {
    TaskError::user(format!("cannot decode the job description: {error}"))
}

/// A worker that is ready to run.
pub struct Worker {
    shared: Arc<WorkerContext>,
    listener: std::net::TcpListener,
    refused: watch::Receiver<Option<String>>,
    url: String,
    unreachable_timeout: Option<Duration>,
}

impl Worker {
    /// Opens the worker's directory and listener. The worker runs built-in jobs, streaming jobs and
    /// the custom `jobs`. Must be called on a tokio runtime.
    ///
    /// # Errors
    /// See [`WorkerError`].
    pub fn open(config: WorkerConfig, jobs: Jobs) -> Result<Self, WorkerError> {
        if !(1..=SLOTS_MAX).contains(&config.slots) {
            return Err(WorkerError::Setting(format!("slots must be between 1 and {SLOTS_MAX}")));
        }
        crate::runtime::descriptors::reserve_tasks(config.slots);
        let memory_bytes = config.memory_bytes / u64::from(config.slots);
        if memory_bytes < MEMORY_BYTES_MIN {
            let min_mib = MEMORY_BYTES_MIN >> 20;
            let text = format!("each slot needs at least {min_mib} MiB of memory");
            return Err(WorkerError::Setting(text));
        }
        let directory = config.directory.clone();
        let failed = |source| WorkerError::Folder { directory: directory.clone(), source };
        let dir = WorkerDirectory::open(&config.directory).map_err(failed)?;
        let dir = dir.ok_or_else(|| WorkerError::Locked(config.directory.clone()))?;
        let outputs = dir.recover_outputs().map_err(failed)?;
        let tracker = AttemptTracker::new(dir.worker, dir.epoch, outputs);
        let failed = |source| WorkerError::Listen { address: config.listen, source };
        let listener = std::net::TcpListener::bind(config.listen).map_err(failed)?;
        let local = listener.local_addr().map_err(failed)?;
        let (token, tls) = (config.security.token(), &config.security.tls);
        if tls.as_ref().is_some_and(|tls| tls.identity.is_none()) {
            let text = "a worker with TLS needs a certificate and its key".to_owned();
            return Err(WorkerError::Setting(text));
        }
        let coordinators = Coordinators::connect(&config.coordinator, token, tls.as_ref())
            .map_err(WorkerError::Setting)?;
        let (refused, receiver) = watch::channel(None);
        let security = LiveSecurity::from(&config.security);
        let shared = Arc::new(WorkerContext {
            tracker,
            dir,
            peers: PeerConnections::new(security.clone()),
            security,
            coordinators,
            address: config
                .advertise
                .unwrap_or_else(|| advertised_address(local, &config.coordinator).to_string()),
            slots: config.slots,
            memory_bytes,
            slot_freed: Notify::new(),
            registry: jobs,
            jobs: Mutex::default(),
            locations: Mutex::default(),
            registrations: AtomicU64::new(0),
            registering: tokio::sync::Mutex::new(()),
            lease_micros: AtomicU64::new(1_000_000),
            stopping: AtomicBool::new(false),
            refused,
        });
        let (url, limit) = (config.coordinator, config.patience);
        shared.adopt_workers_token();
        Ok(Self { shared, listener, refused: receiver, url, unreachable_timeout: limit })
    }

    /// Returns the advertised address for fetching map output.
    pub fn address(&self) -> &str {
        &self.shared.address
    }

    /// Runs until `stop` completes, then deregisters from the coordinator.
    ///
    /// # Errors
    /// [`WorkerError::Refused`] or [`WorkerError::Alone`].
    ///
    /// # Cancel safety
    /// Dropping the future stops the worker as if its process had been killed, except that the
    /// threads of running attempts continue.
    pub async fn run(mut self, stop: impl Future<Output = ()>) -> Result<(), WorkerError> {
        let shared = Arc::clone(&self.shared);
        let tasks = shared.spawn_tasks(self.listener);
        let refused = async {
            loop {
                let reason = self.refused.borrow_and_update().clone();
                if let Some(reason) = reason {
                    return reason;
                }
                if self.refused.changed().await.is_err() {
                    std::future::pending::<()>().await;
                }
            }
        };
        let (url, limit) = (self.url, self.unreachable_timeout);
        let outcome = tokio::select! {
            () = stop => Ok(()),
            reason = refused => Err(WorkerError::Refused(reason)),
            limit = shared.wait_unreachable(limit) => {
                Err(WorkerError::Alone { url, patience: limit })
            }
        };
        shared.stopping.store(true, SeqCst);
        tasks.iter().for_each(JoinHandle::abort);
        shared.cancel_attempts().await;
        outcome?;
        let heartbeat = proto::HeartbeatRequest {
            running: Vec::new(),
            ..heartbeat_to_proto(&shared.tracker.heartbeat())
        };
        // Best effort: otherwise the lease expires, with the same effect.
        let _ =
            timeout(Duration::from_secs(1), shared.coordinators.current().leave(heartbeat)).await;
        Ok(())
    }
}

impl WorkerContext {
    /// Makes the token of a local coordinator's workers the password, once it is found.
    fn adopt_workers_token(&self) {
        if let Some(token) = self.coordinators.workers_token() {
            let password = Some(token.clone());
            // Only invalid TLS settings fail, and the server reports those.
            let _ = self
                .security
                .replace(Security { password, ..Security::clone(&self.security.now()) });
        }
    }

    /// Starts the shuffle service and the worker's loops. Unlike [`Worker::run`], this is not
    /// generic, so it is compiled once, with this crate's optimisation.
    fn spawn_tasks(self: &Arc<Self>, listener: std::net::TcpListener) -> [JoinHandle<()>; 4] {
        let security = self.security.clone();
        let service = ShuffleServer::new(shuffle_service::ShuffleService(Arc::clone(self)))
            .max_encoding_message_size(MESSAGE_BYTES_MAX);
        let partitions = PartitionsServer::new(shuffle_service::ShuffleService(Arc::clone(self)))
            .max_decoding_message_size(MESSAGE_BYTES_MAX);
        let server = spawn(async move {
            let forever = std::future::pending();
            let routes = Routes::new(service).add_service(partitions);
            let limits = Limits { keepalive_timeout: PING_TIMEOUT, ..Limits::default() };
            let result = serve_routes(listener, routes, &security, &limits, forever).await;
            if let Err(error) = result {
                tracing::error!(%error, "gRPC server failed");
            }
        });
        [
            spawn(Arc::clone(self).send_heartbeats()),
            spawn(Arc::clone(self).pull()),
            spawn(Arc::clone(self).remove_ended_jobs()),
            server,
        ]
    }

    /// Returns the worker's id and address, for error messages.
    fn name(&self) -> String {
        format!("{} ({})", self.tracker.worker, self.address)
    }

    fn is_stopping(&self) -> bool {
        self.stopping.load(SeqCst)
    }

    fn lease(&self) -> Duration {
        Duration::from_micros(self.lease_micros.load(SeqCst))
    }

    /// Sends a heartbeat every tenth of a lease.
    async fn send_heartbeats(self: Arc<Self>) {
        self.register().await;
        loop {
            sleep(self.lease() / 10).await;
            let sent_at = now();
            let heartbeat = heartbeat_to_proto(&self.tracker.heartbeat());
            let mut coordinator = self.coordinators.current();
            match self
                .call_with_timeout(self.short_timeout(), coordinator.heartbeat(heartbeat))
                .await
            {
                Ok(reply) => self.apply_heartbeat_reply(&reply, sent_at),
                Err(status) if status.code() == Code::FailedPrecondition => {
                    self.register().await;
                }
                // The coordinator may be down. The next heartbeat is the retry.
                Err(_) => {}
            }
        }
    }

    /// Cancels all attempts and waits briefly, so that their commands do not outlive the worker.
    /// Any that remain end with the process.
    async fn cancel_attempts(&self) {
        self.tracker.cancel_all();
        let result = async {
            while self.tracker.running() > 0 {
                sleep(Duration::from_millis(10)).await;
            }
        };
        let _ = timeout(SHUTDOWN_TIMEOUT, result).await;
    }

    /// Returns once the coordinator has been unreachable for the given time, or never for `None`.
    async fn wait_unreachable(&self, limit: Option<Duration>) -> Duration {
        let Some(limit) = limit else { return std::future::pending().await };
        let start = now();
        loop {
            let since = self.tracker.last_ack_at().max(start);
            let remaining = limit.saturating_sub(now().since(since));
            if remaining.is_zero() {
                return limit;
            }
            sleep(remaining).await;
        }
    }

    /// Long-polls the coordinator for assignments whenever a slot is free.
    async fn pull(self: Arc<Self>) {
        self.ensure_registered().await;
        loop {
            let free = (self.slots as usize).saturating_sub(self.tracker.used_slots());
            if free == 0 {
                self.slot_freed.notified().await;
                continue;
            }
            let heartbeat = heartbeat_to_proto(&self.tracker.heartbeat());
            let request = PullRequest { sign: Some(heartbeat), free: free as u32 };
            match self.call(self.coordinators.current().pull(request)).await {
                Ok(reply) => {
                    for assignment in reply.assignments.iter().filter_map(assignment_from_proto) {
                        let is_probe = assignment.work != kontiki_schedule::Work::Run;
                        let monitor = AttemptMonitor::new(is_probe);
                        if let Some(monitor) = self.tracker.begin(assignment.attempt, monitor) {
                            spawn(attempts::run(Arc::clone(&self), assignment, monitor));
                        }
                    }
                }
                Err(status) if status.code() == Code::FailedPrecondition => {
                    self.register().await;
                }
                Err(_) => sleep(RETRY_DELAY).await,
            }
        }
    }

    /// Periodically drops ended jobs and removes their files.
    async fn remove_ended_jobs(self: Arc<Self>) {
        loop {
            sleep(CLEANUP_INTERVAL).await;
            let job_ids: Vec<JobId> = {
                let jobs = self.jobs.lock().unwrap_or_else(PoisonError::into_inner);
                jobs.keys().copied().collect()
            };
            for job in self.tracker.idle_jobs(job_ids) {
                let request = MapOutputsRequest { job: job.0, since: u64::MAX };
                let reply = self.call(self.coordinators.current().map_outputs(request)).await;
                if reply.is_err_and(|status| status.code() == Code::NotFound) {
                    self.tracker.drop_job(job);
                    self.dir.remove_job(job);
                    let ended =
                        self.jobs.lock().unwrap_or_else(PoisonError::into_inner).remove(&job);
                    if let Some(ended) = ended.as_deref().and_then(OnceCell::get) {
                        job_commit::remove_fence(Arc::clone(ended), false).await;
                    }
                    self.locations.lock().unwrap_or_else(PoisonError::into_inner).remove(&job);
                }
            }
        }
    }

    async fn call<T>(
        &self,
        call: impl Future<Output = Result<tonic::Response<T>, Status>>,
    ) -> Result<T, Status> {
        self.call_with_timeout(CALL_TIMEOUT, call).await
    }

    async fn call_with_timeout<T>(
        &self,
        limit: Duration,
        call: impl Future<Output = Result<tonic::Response<T>, Status>>,
    ) -> Result<T, Status> {
        let current_index = self.coordinators.current_index();
        let response = timeout(limit, call).await;
        let response =
            response.unwrap_or_else(|_| Err(Status::deadline_exceeded("request timed out")));
        if let Err(status) = &response {
            self.coordinators.note_failure(current_index, status.code());
        }
        response.map(tonic::Response::into_inner)
    }

    /// Returns the timeout for calls that do not long-poll. It leaves time to fail over to another
    /// coordinator before the lease expires.
    fn short_timeout(&self) -> Duration {
        (self.lease() / 3).clamp(Duration::from_millis(500), CALL_TIMEOUT)
    }

    fn apply_heartbeat_reply(&self, reply: &HeartbeatReply, sent_at: kontiki_types::Instant) {
        let lease = Duration::from_millis(reply.lease_milliseconds.clamp(100, 3_600_000));
        self.lease_micros.store(lease.as_micros() as u64, SeqCst);
        self.tracker.renew_lease(sent_at, lease);
        for id in reply.cancel.iter().map(attempt_from_proto) {
            // A running attempt cleans up its own output.
            if !self.tracker.cancel(&id) {
                self.drop_output(&id);
            }
        }
    }

    fn drop_output(&self, id: &AttemptRef) {
        // Keep completed output during shutdown, so that a restarted worker can offer it again.
        if !self.is_stopping() && self.tracker.drop_output(id) {
            self.dir.remove(id);
        }
    }

    async fn ensure_registered(&self) {
        while self.registrations.load(SeqCst) == 0 {
            self.register().await;
        }
    }

    /// Registers with the coordinator, unless a concurrent call already has. Retries until it
    /// succeeds. If the coordinator rejects the worker, this signals `run` to exit and never
    /// returns.
    async fn register(&self) {
        let before = self.registrations.load(SeqCst);
        let _guard = self.registering.lock().await;
        while self.registrations.load(SeqCst) == before {
            let sent_at = now();
            let request = RegisterRequest {
                sign: Some(heartbeat_to_proto(&self.tracker.heartbeat())),
                address: self.address.clone(),
                slots: self.slots,
                held: self.tracker.held_outputs().iter().map(held_output_to_proto).collect(),
                version: proto::VERSION.to_owned(),
            };
            let mut coordinator = self.coordinators.current();
            // A registration may list many outputs, so allow more time.
            let limit = self.short_timeout().max(REGISTER_TIMEOUT);
            match self.call_with_timeout(limit, coordinator.register(request)).await {
                Ok(reply) => {
                    // Increment before renewing the lease, so that an earlier grant is never used
                    // under the new lease.
                    self.registrations.fetch_add(1, SeqCst);
                    self.apply_heartbeat_reply(&reply, sent_at);
                }
                Err(status)
                    if status.code() == Code::Unauthenticated
                        && self.coordinators.find_tokens() =>
                {
                    self.adopt_workers_token();
                }
                Err(status)
                    if matches!(
                        status.code(),
                        Code::Unimplemented | Code::Aborted | Code::Unauthenticated
                    ) =>
                {
                    self.refused.send_replace(Some(status.message().to_owned()));
                    std::future::pending::<()>().await;
                }
                Err(_) => sleep(RETRY_DELAY / 2).await,
            }
        }
    }

    /// Sends a report once. Returns the verdict's number, or `None` if the call failed.
    async fn report(&self, id: AttemptRef, report: &Report) -> Option<u32> {
        let request = ReportRequest {
            worker: self.tracker.worker.0,
            life: self.tracker.epoch.0,
            attempt: Some(attempt_to_proto(&id)),
            report: Some(report_to_proto(report)),
            stderr: self.tracker.stderr(&id),
        };
        let reply = self.call(self.coordinators.current().report(request)).await.ok()?;
        Some(reply.verdict)
    }

    /// Returns a job's state, fetching its description on first use.
    async fn job(&self, job: JobId) -> Result<Arc<WorkerJob>, TaskError> {
        let cell = {
            let mut jobs = self.jobs.lock().unwrap_or_else(PoisonError::into_inner);
            Arc::clone(jobs.entry(job).or_default())
        };
        let fetch_job = || async {
            let request = proto::JobId { job: job.0 };
            let description = loop {
                match self.call(self.coordinators.current().describe(request)).await {
                    Ok(description) => break description,
                    Err(status) if status.code() == Code::NotFound => {
                        return Err(TaskError::Cancelled);
                    }
                    Err(_) => sleep(RETRY_DELAY).await,
                }
            };
            let maps = description.maps;
            let description = Description::decode(&description.payload).map_err(undecodable)?;
            let program = self.registry.program(&description.application)?;
            let _views = store::keep_ranges_alive(description.key_ranges(), false);
            let files = description.input_files();
            Ok(Arc::new(WorkerJob { description, maps, program, files, _views }))
        };
        cell.get_or_try_init(fetch_job).await.map(Arc::clone)
    }

    /// Returns a map task's input, from the job's description or else from the coordinator.
    async fn map_task(&self, job: &WorkerJob, id: AttemptRef) -> Result<MapTask, TaskError> {
        if let Some(task) = job.description.maps.get(id.task.number as usize) {
            return Ok(task.clone());
        }
        loop {
            match self.call(self.coordinators.current().describe_task(attempt_to_proto(&id))).await
            {
                Ok(reply) => {
                    let (task, samples) =
                        payload::decode_task(&reply.payload).map_err(undecodable)?;
                    job.files.add_samples(samples);
                    return Ok(task);
                }
                Err(status) if status.code() == Code::NotFound => return Err(TaskError::Cancelled),
                Err(_) => sleep(RETRY_DELAY).await,
            }
        }
    }

    /// Returns the known locations of a job's map outputs.
    fn locations(&self, job: JobId) -> Arc<OutputLocations> {
        let mut locations = self.locations.lock().unwrap_or_else(PoisonError::into_inner);
        Arc::clone(locations.entry(job).or_default())
    }

    /// Returns the locations of a job's map outputs, after reading the coordinator's list up to at
    /// least position `outputs`.
    async fn fetch_locations(
        &self,
        job: JobId,
        outputs: u64,
        monitor: &AttemptMonitor,
    ) -> Result<Arc<OutputLocations>, TaskError> {
        loop {
            let known = self.locations(job);
            if known.next >= outputs {
                return Ok(known);
            }
            if crate::task::Monitor::is_cancelled(monitor) {
                return Err(TaskError::Cancelled);
            }
            let request = MapOutputsRequest { job: job.0, since: known.next };
            match self.call(self.coordinators.current().map_outputs(request)).await {
                Ok(reply) => {
                    let mut locations =
                        self.locations.lock().unwrap_or_else(PoisonError::into_inner);
                    let current = locations.entry(job).or_default();
                    if current.next == known.next {
                        Arc::make_mut(current).update(reply);
                    }
                }
                Err(status) if status.code() == Code::NotFound => return Err(TaskError::Cancelled),
                Err(_) => sleep(RETRY_DELAY).await,
            }
        }
    }
}
