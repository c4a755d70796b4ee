//! The coordinator server: the scheduler thread, its journal, and the gRPC and HTTP servers.

mod core;
mod http;
mod journal;
mod pages;
mod service;
mod status;
mod timeline;

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use kontiki_net::{Limits, LiveSecurity, serve_routes};
use kontiki_platform::random_u64;
use kontiki_schedule::{Config, NoJournal, Record, RecoverError, Scheduler};
use kontiki_wal::disk::{Disk, RealDisk};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tonic::service::Routes;

use self::core::CoreHandle;
use crate::rpc::access::Security;
use crate::rpc::proto::MESSAGE_BYTES_MAX;
use crate::rpc::proto::coordinator_server::CoordinatorServer;
use crate::runtime::clock::now;
use crate::runtime::spawn;
use journal::{AnyJournal, DiskJournal, JournalError, StoreJournal};
use service::CoordinatorService;

/// How long a graceful shutdown waits for the journal to be released.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);

/// The coordinator's configuration.
#[derive(Clone, Debug)]
pub struct CoordinatorConfig {
    /// The directory for the job history and, unless it is in a store, the journal. With neither a
    /// directory nor a store, jobs do not survive a restart.
    pub directory: Option<PathBuf>,
    /// The gRPC address for workers and clients. Port 0 picks a free port.
    pub listen: SocketAddr,
    /// The HTTP address for the status page and metrics, if enabled.
    pub http: Option<SocketAddr>,
    /// The scheduler's configuration.
    pub schedule: Config,
    /// The credentials required from workers and clients.
    pub security: Security,
}

/// An error that prevents a coordinator from starting or continuing.
#[derive(Debug, thiserror::Error)]
pub enum CoordinatorError {
    /// The journal failed.
    #[error(transparent)]
    Journal(#[from] JournalError),
    /// The journal's records are inconsistent.
    #[error("cannot recover from the journal in {journal}: {source}")]
    Recover {
        /// The journal's directory or URL.
        journal: String,
        /// The inconsistency.
        source: RecoverError,
    },
    /// A listening socket could not be bound.
    #[error("cannot listen on {address}")]
    Listen {
        /// The address to bind.
        address: SocketAddr,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
    /// Any other I/O error during startup.
    #[error("the coordinator cannot start")]
    Start(#[source] io::Error),
}

/// A running coordinator. Dropping it shuts it down.
pub struct Coordinator {
    address: SocketAddr,
    http: Option<SocketAddr>,
    failure: oneshot::Receiver<JournalError>,
    core: CoreHandle,
    /// A guard that shuts down the gRPC server and its connections when dropped.
    _stop: oneshot::Sender<()>,
    http_server: Option<JoinHandle<()>>,
    http_hosts: http::Hosts,
}

impl Coordinator {
    /// Opens the journal, recovers from it and starts serving. Must be called on a tokio runtime.
    ///
    /// # Errors
    /// See [`CoordinatorError`].
    pub fn start(config: CoordinatorConfig) -> Result<Self, CoordinatorError> {
        let CoordinatorConfig { directory, schedule, .. } = config.clone();
        let listeners = Listeners::open(config)?;
        let Some(directory) = directory else {
            let seed = random_u64().map_err(CoordinatorError::Start)?;
            let scheduler = Scheduler::new(schedule, seed, now());
            return listeners.lead(scheduler, AnyJournal::None(NoJournal));
        };
        let (mut journal, records) = DiskJournal::open(&directory)?;
        let scheduler = recover(schedule, records, &directory.display().to_string())?;
        journal.replace(&scheduler.checkpoint())?;
        listeners.lead(scheduler, AnyJournal::Disk(Box::new(journal)))
    }

    /// Starts a coordinator whose journal is in a store, at `kontiki://HOST:PORT/PREFIX`.
    ///
    /// While another coordinator owns the journal, this one is a standby. It takes over once the
    /// leader has not renewed for the leader's own takeover interval. `takeover` is the interval
    /// that applies once this coordinator leads. `on_standby` is called with this coordinator's
    /// address and the leader's whenever the leader changes.
    ///
    /// # Errors
    /// See [`CoordinatorError`].
    ///
    /// # Cancel safety
    /// Cancel safe: dropping the future stops the standby.
    pub async fn stand_by(
        config: CoordinatorConfig,
        url: &[u8],
        takeover: Duration,
        mut on_standby: impl FnMut(SocketAddr, &str),
    ) -> Result<Self, CoordinatorError> {
        let schedule = config.schedule.clone();
        let listeners = Listeners::open(config)?;
        let address = listeners.address;
        let on_leader = |leader: &str| on_standby(address, leader);
        let mut journal =
            StoreJournal::acquire(url, &address.to_string(), takeover, on_leader).await?;
        let records = journal.records().await?;
        let scheduler = recover(schedule, records, &String::from_utf8_lossy(url))?;
        journal.replace(&scheduler.checkpoint()).await?;
        listeners.lead(scheduler, AnyJournal::Store(Box::new(journal)))
    }

    /// Returns the gRPC address for workers and clients.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the address of the status page.
    pub fn http_address(&self) -> Option<SocketAddr> {
        self.http
    }

    /// Sets the names under which the status page may be opened, besides IP addresses and
    /// `localhost`. Only the first call has an effect.
    pub fn set_http_hosts(&self, hosts: Vec<String>) {
        let _ = self.http_hosts.set(hosts);
    }

    /// Sets the time without progress after which a task gets a backup attempt. The default is 10 s.
    pub async fn set_backup_after(&self, time: Duration) {
        // A stopped coordinator schedules nothing.
        let _ = self.core.call(move |core, _| core.scheduler.set_backup_after(time)).await;
    }

    /// Shuts down gracefully and releases the journal, so that a standby can take over immediately.
    ///
    /// # Cancel safety
    /// The coordinator stops even if the future is dropped.
    pub async fn stop(mut self) {
        let _ = self.core.send(|core, _| core.stop());
        // The sender is dropped when the thread exits.
        let _ = timeout(STOP_TIMEOUT, &mut self.failure).await;
    }

    /// Waits for a fatal journal error, after which the durable state is unknown. The process
    /// should then exit and be restarted.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn failed(&mut self) -> Option<CoordinatorError> {
        (&mut self.failure).await.ok().map(CoordinatorError::Journal)
    }
}

impl Drop for Coordinator {
    fn drop(&mut self) {
        // If the queue is full, the thread exits when the last connection drops its handle.
        let _ = self.core.send(|core, _| core.stop());
        if let Some(server) = &self.http_server {
            server.abort();
        }
    }
}

/// The coordinator's listeners. They are opened before it leads, so that a standby can reject
/// calls.
struct Listeners {
    address: SocketAddr,
    http: Option<(SocketAddr, tokio::net::TcpListener)>,
    history: Option<PathBuf>,
    security: LiveSecurity,
    core: Arc<OnceLock<CoreHandle>>,
    stop: oneshot::Sender<()>,
}

impl Listeners {
    fn open(config: CoordinatorConfig) -> Result<Self, CoordinatorError> {
        let listener = listen(config.listen)?;
        let address = listener.local_addr().map_err(CoordinatorError::Start)?;
        let http = config.http.map(listen).transpose()?.map(from_std).transpose()?;
        let subdirs = config
            .directory
            .iter()
            .flat_map(|dir| ["journal", "history"].map(|name| dir.join(name)));
        for path in subdirs {
            if let Err(error) = RealDisk.revoke_world_access(&path) {
                let path = path.display();
                tracing::warn!(%error, %path, "cannot revoke the world's access to a directory");
            }
        }
        let history = config.directory.map(|directory| directory.join("history"));
        if let Some(history) = &history {
            RealDisk.create_dir(history).map_err(CoordinatorError::Start)?;
        }
        let core = Arc::<OnceLock<CoreHandle>>::default();
        let service = CoordinatorService { core: Arc::clone(&core), lease: config.schedule.lease };
        let service = CoordinatorServer::new(service)
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX);
        let security = LiveSecurity::from(&config.security);
        let (stop, stopped) = oneshot::channel::<()>();
        spawn(async move {
            let stopped = async {
                let _ = stopped.await;
            };
            let (routes, limits) = (Routes::new(service), Limits::default());
            let result = serve_routes(listener, routes, &config.security, &limits, stopped).await;
            if let Err(error) = result {
                tracing::error!(%error, "gRPC server failed");
            }
        });
        Ok(Self { address, http, history, security, core, stop })
    }

    /// Becomes the leader: starts the scheduler thread and the HTTP server.
    fn lead(
        self,
        scheduler: Scheduler,
        journal: AnyJournal,
    ) -> Result<Coordinator, CoordinatorError> {
        let started = core::start(scheduler, journal, self.history.clone());
        let (core, failure) = started.map_err(CoordinatorError::Start)?;
        let _ = self.core.set(core.clone());
        let http = self.http.as_ref().map(|(address, _)| *address);
        let http_hosts = http::Hosts::default();
        let hosts = Arc::clone(&http_hosts);
        let serve_http = |(_, listener)| {
            spawn(http::serve(listener, core.clone(), self.history, self.security, hosts))
        };
        let http_server = self.http.map(serve_http);
        Ok(Coordinator {
            address: self.address,
            http,
            failure,
            core,
            _stop: self.stop,
            http_server,
            http_hosts,
        })
    }
}

/// Rebuilds the scheduler from journal records.
fn recover(
    schedule: Config,
    records: Vec<Record>,
    journal: &str,
) -> Result<Scheduler, CoordinatorError> {
    let seed = random_u64().map_err(CoordinatorError::Start)?;
    let scheduler = Scheduler::recover(schedule, seed, records, now());
    scheduler.map_err(|source| CoordinatorError::Recover { journal: journal.to_owned(), source })
}

fn listen(address: SocketAddr) -> Result<TcpListener, CoordinatorError> {
    let failed = |source| CoordinatorError::Listen { address, source };
    let listener = TcpListener::bind(address).map_err(failed)?;
    listener.set_nonblocking(true).map_err(failed)?;
    Ok(listener)
}

fn from_std(
    listener: TcpListener,
) -> Result<(SocketAddr, tokio::net::TcpListener), CoordinatorError> {
    let address = listener.local_addr().map_err(CoordinatorError::Start)?;
    let listener = tokio::net::TcpListener::from_std(listener).map_err(CoordinatorError::Start)?;
    Ok((address, listener))
}
