//! The HTTP server for metrics and health checks.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use axum::Router;
use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::IntoResponse;
use axum::routing::get;
use axum::serve::Listener;
use kontiki_net::{Connection, HttpListener};
use kontiki_replica::host::Topology;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tracing::warn;

use crate::observe::storage_metrics;
use crate::shared::Shared;

/// An adapter from `HttpListener` to axum's listener trait.
struct AxumListener(HttpListener);

impl Listener for AxumListener {
    type Io = Connection;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (Connection, SocketAddr) {
        self.0.accept().await
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.0.local_addr()
    }
}

/// Serves at most `connections_max` connections at once, until `stop` fires.
pub(crate) async fn serve(
    listener: TcpListener,
    connections_max: usize,
    node: Arc<Shared>,
    mut stop: watch::Receiver<bool>,
) {
    let routes = Router::new()
        .route("/metrics", get(metrics))
        // Liveness: succeeds whenever the process responds.
        .route("/healthz", get(|| async { "ok\n" }))
        .route("/readyz", get(ready))
        .with_state(node);
    let stopped = async move {
        let _ = stop.changed().await;
    };
    let axum_listener = AxumListener(HttpListener::new(listener, connections_max));
    if let Err(error) = axum::serve(axum_listener, routes).with_graceful_shutdown(stopped).await {
        warn!(%error, "HTTP server failed");
    }
}

async fn metrics(State(node): State<Arc<Shared>>) -> impl IntoResponse {
    let (open, ..) = node.registry.counts();
    node.metrics.connections.set(open as i64);
    node.metrics.keys.set(node.keys().keys.cast_signed());
    let content_type = "application/openmetrics-text; version=1.0.0; charset=utf-8";
    ([(header::CONTENT_TYPE, content_type)], node.metrics.render(&storage_metrics::render(&node)))
}

/// Handles `/readyz`. The node is ready if it is not shutting down, and has recently been in
/// contact with the leader and a majority of the voters of every group that owns slots.
async fn ready(State(node): State<Arc<Shared>>) -> impl IntoResponse {
    if node.stopping.load(Ordering::Relaxed) {
        return (StatusCode::SERVICE_UNAVAILABLE, "the node is shutting down\n".to_owned());
    }
    match node.routing_table().unserved() {
        None if !node.knows_topology() => {
            (StatusCode::SERVICE_UNAVAILABLE, "the slot map is not known yet\n".to_owned())
        }
        None => (StatusCode::OK, "ready\n".to_owned()),
        Some(reason) => (StatusCode::SERVICE_UNAVAILABLE, format!("{reason}\n")),
    }
}
