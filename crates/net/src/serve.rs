//! The gRPC server of a node.

use std::net::TcpListener;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};
use tonic::codegen::BoxFuture;
use tonic::service::Routes;
use tonic::transport::Server;

use crate::auth::AuthLayer;
use crate::call_memory::CallMemory;
use crate::channel::WINDOW_BYTES;
use crate::connection_limit::{ConnectionLimit, EvictionPolicy};
use crate::demux::Demux;
use crate::incoming::Incoming;
use crate::live_security::LiveSecurity;
use crate::peer::PeerTransport;
use crate::proto::admin_server::{Admin, AdminServer};
use crate::proto::kv_server::{Kv, KvServer};
use crate::proto::metadata_server::{Metadata, MetadataServer};
use crate::proto::monitor_server::{Monitor, MonitorServer};
use crate::security::SecurityError;

/// The number of maximum-size messages that the calls of a store's server may hold.
const MESSAGES_IN_FLIGHT: usize = 8;

/// The size of the largest write that spans log entries, with its envelope.
const STAGED_BYTES_MAX: usize = 61 << 20;

/// The maximum size of an incoming HTTP/2 frame, which any connection may leave incomplete.
const FRAME_BYTES: u32 = 64 << 10;

/// The interval at which a draining server checks whether connections remain.
const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Resource limits and timeouts of the gRPC server.
#[derive(Clone, Debug)]
pub struct Limits {
    /// The maximum message size in bytes. Default 9 MiB: an 8 MiB entry plus its envelope.
    /// Key/value responses are exempt, because a value may have been written under a higher limit.
    pub message_bytes_max: usize,
    /// The maximum number of open connections, including those of peers. Default 4096. At the
    /// limit, a new connection evicts one that has not authenticated, or is closed immediately.
    pub connections_max: usize,
    /// The maximum number of concurrent calls per connection. Default 256. Further calls queue at
    /// the client.
    pub calls_per_connection_max: u32,
    /// The maximum size of a call's headers, in bytes. Default 16 KiB.
    pub header_bytes_max: u32,
    /// The timeout for a new connection's first bytes. Default 10 s.
    pub first_bytes_timeout: Duration,
    /// The interval between keepalive pings on an idle connection. Default 10 s.
    pub keepalive_interval: Duration,
    /// The time to wait for a ping's acknowledgement before closing the connection. Default 10 s.
    pub keepalive_timeout: Duration,
    /// The time that in-flight calls get to finish at shutdown. Default 2 s.
    pub drain_timeout: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            message_bytes_max: 9 << 20,
            connections_max: 4096,
            calls_per_connection_max: 256,
            header_bytes_max: 16 << 10,
            first_bytes_timeout: Duration::from_secs(10),
            keepalive_interval: Duration::from_secs(10),
            keepalive_timeout: Duration::from_secs(10),
            drain_timeout: Duration::from_secs(2),
        }
    }
}

/// An error starting or running the server.
#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    /// The security settings are invalid.
    #[error(transparent)]
    Security(#[from] SecurityError),
    /// The listener cannot be used.
    #[error("cannot use the listener: {0}")]
    Listener(#[from] std::io::Error),
    /// The server failed.
    #[error("the gRPC server failed: {}", crate::error_chain::chain(.0))]
    Server(#[source] tonic::transport::Error),
}

/// Serves `kv`, `admin` and the inbound side of `peers` on `listener` until `shutdown` completes.
/// The server then stops accepting connections, drains in-flight calls for up to
/// [`Limits::drain_timeout`], and aborts the rest.
///
/// Each call is authenticated against `security`, a `&Security` or a [`LiveSecurity`], before its
/// body is read. Runs on the current tokio runtime.
///
/// # Errors
/// Fails before accepting any connection if the settings are invalid.
///
/// # Cancel safety
/// Not cancel safe: dropping the future closes the listener, but leaves accepted connections
/// running.
pub async fn serve<K: Kv, A: Admin>(
    listener: TcpListener,
    kv: K,
    admin: A,
    peers: &PeerTransport,
    security: impl Into<LiveSecurity>,
    limits: &Limits,
    shutdown: impl Future<Output = ()>,
) -> Result<(), ServeError> {
    let routes = store_routes(kv, limits.message_bytes_max, admin, peers, limits);
    run(listener, routes, Some(peers.clone()), security.into(), limits, shutdown).await
}

/// The gRPC services of a store's node.
#[derive(Debug)]
pub struct NodeServices<K, A, M, D> {
    /// The key/value service of native clients.
    pub kv: K,
    /// The service that changes the cluster.
    pub admin: A,
    /// The service behind health checks and the console.
    pub monitor: M,
    /// The service through which nodes discover each other.
    pub metadata: D,
}

/// Like [`serve`], but also serves `monitor` and `metadata`. A key/value request may have up to
/// 61 MiB, since a node checks the size of writes itself.
///
/// # Errors
/// See [`serve`].
///
/// # Cancel safety
/// See [`serve`].
pub async fn serve_node(
    listener: TcpListener,
    services: NodeServices<impl Kv, impl Admin, impl Monitor, impl Metadata>,
    peers: &PeerTransport,
    security: impl Into<LiveSecurity>,
    limits: &Limits,
    shutdown: impl Future<Output = ()>,
) -> Result<(), ServeError> {
    let NodeServices { kv, admin, monitor, metadata } = services;
    let memory = limits.message_bytes_max.saturating_mul(MESSAGES_IN_FLIGHT);
    let write_bytes_max = limits.message_bytes_max.max(STAGED_BYTES_MAX).min(memory);
    let routes = store_routes(kv, write_bytes_max, admin, peers, limits)
        .add_service(MonitorServer::new(monitor))
        .add_service(MetadataServer::new(metadata));
    run(listener, routes, Some(peers.clone()), security.into(), limits, shutdown).await
}

fn store_routes(
    kv: impl Kv,
    kv_bytes_max: usize,
    admin: impl Admin,
    peers: &PeerTransport,
    limits: &Limits,
) -> Routes {
    let bytes_max = limits.message_bytes_max;
    let kv = KvServer::new(kv).max_decoding_message_size(kv_bytes_max);
    let admin = AdminServer::new(admin)
        .max_decoding_message_size(bytes_max)
        .max_encoding_message_size(bytes_max);
    Routes::new(peers.service()).add_service(kv).add_service(admin)
}

/// Like [`serve`], but serves only the inbound side of `peers`.
///
/// # Errors
/// See [`serve`].
///
/// # Cancel safety
/// See [`serve`].
pub async fn serve_peers(
    listener: TcpListener,
    peers: &PeerTransport,
    security: impl Into<LiveSecurity>,
    limits: &Limits,
    shutdown: impl Future<Output = ()>,
) -> Result<(), ServeError> {
    run(
        listener,
        Routes::new(peers.service()),
        Some(peers.clone()),
        security.into(),
        limits,
        shutdown,
    )
    .await
}

/// Like [`serve`], but serves `routes`, whose services set their own message size limits.
///
/// # Errors
/// See [`serve`].
///
/// # Cancel safety
/// See [`serve`].
pub async fn serve_routes(
    listener: TcpListener,
    routes: Routes,
    security: impl Into<LiveSecurity>,
    limits: &Limits,
    shutdown: impl Future<Output = ()>,
) -> Result<(), ServeError> {
    run(listener, routes, None, security.into(), limits, shutdown).await
}

async fn run(
    listener: TcpListener,
    routes: Routes,
    peers: Option<PeerTransport>,
    security: LiveSecurity,
    limits: &Limits,
    shutdown: impl Future<Output = ()>,
) -> Result<(), ServeError> {
    let (stop, stopped) = oneshot::channel();
    let mut server = boxed_server(listener, routes, peers, security, limits.clone(), stopped);
    tokio::select! {
        result = &mut server => return result,
        () = shutdown => drop(stop),
    }
    server.await
}

/// Boxes the server, so that HTTP/2 is compiled once, here, instead of once for each caller.
#[inline(never)]
fn boxed_server(
    listener: TcpListener,
    routes: Routes,
    peers: Option<PeerTransport>,
    security: LiveSecurity,
    limits: Limits,
    shutdown: oneshot::Receiver<()>,
) -> BoxFuture<(), ServeError> {
    Box::pin(server(listener, routes, peers, security, limits, shutdown))
}

async fn server(
    listener: TcpListener,
    routes: Routes,
    peers: Option<PeerTransport>,
    security: LiveSecurity,
    limits: Limits,
    shutdown: oneshot::Receiver<()>,
) -> Result<(), ServeError> {
    listener.set_nonblocking(true)?;
    let listener = tokio::net::TcpListener::from_std(listener)?;
    let server = Server::builder()
        .initial_stream_window_size(WINDOW_BYTES)
        .initial_connection_window_size(WINDOW_BYTES)
        .max_frame_size(FRAME_BYTES)
        .max_concurrent_streams(limits.calls_per_connection_max)
        .http2_max_header_list_size(limits.header_bytes_max)
        .http2_keepalive_interval(Some(limits.keepalive_interval))
        .http2_keepalive_timeout(Some(limits.keepalive_timeout));
    // Validate the TLS configuration before the first client connects.
    security.grpc()?;
    let limit = ConnectionLimit::new(limits.connections_max, EvictionPolicy::Unauthenticated);
    let first_bytes = limits.first_bytes_timeout;
    let incoming = Incoming::new(listener, limit.clone(), first_bytes, security.clone());
    let nodes = peers.as_ref().map(PeerTransport::addresses);
    let memory = peers
        .as_ref()
        .map(|_| CallMemory::new(limits.message_bytes_max.saturating_mul(MESSAGES_IN_FLIGHT)));
    let incoming = Demux::new(incoming, peers, security.clone());
    let (shutdown_sender, shutdown_started) = oneshot::channel();
    let serving = server
        .layer(AuthLayer { security, nodes, memory })
        .add_routes(routes)
        .serve_with_incoming_shutdown(incoming, async {
            let _ = shutdown.await;
            let _ = shutdown_sender.send(());
        });
    let mut serving = std::pin::pin!(serving);
    let mut result = tokio::select! {
        result = &mut serving => Some(result),
        // An error means that `serving` dropped the sender and is about to finish.
        _ = shutdown_started => None,
    };
    let drain = async {
        if result.is_none() {
            result = Some((&mut serving).await);
        }
        // The node's remaining requests need its peers, whose framed connections outlive `serving`.
        while limit.has_open() {
            sleep(DRAIN_POLL_INTERVAL).await;
        }
    };
    let _ = timeout(limits.drain_timeout, drain).await;
    limit.close_all();
    if let Some(result) = result {
        return result.map_err(ServeError::Server);
    }
    // Aborted connections close on their next poll.
    let _ = timeout(limits.drain_timeout, serving).await;
    Ok(())
}
