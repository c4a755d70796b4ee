//! The rejection of Redis clients while the node waits to join, or the cluster restores a backup.

use std::convert::Infallible;
use std::io;
use std::time::Duration;

use bytes::BytesMut;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

use crate::config::listeners::Listeners;
use crate::redis::stream::ClientStream;
use crate::shared::ControlPlane;

/// The time for which a connection is held. A node that joins a running cluster needs only a round
/// trip to find that nothing is being restored.
const HOLD_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns the connection if the node serves clients. Otherwise replies `LOADING`, and fails.
pub(super) async fn admit(socket: ClientStream, node: &ControlPlane) -> io::Result<ClientStream> {
    let mut status = node.backups.subscribe();
    drop(timeout(HOLD_TIMEOUT, status.wait_for(|status| status.loading.is_none())).await);
    let Some(reason) = node.loading() else { return Ok(socket) };
    reject(socket, &reason).await?;
    Err(io::Error::other(reason))
}

/// Rejects all clients of a node that has no data directory yet. During `grace`, they wait in the
/// listen queue instead, and are served if the node starts by then.
pub(crate) async fn reject_all(
    listeners: &Listeners,
    grace: Duration,
    reason: impl Fn() -> String,
) -> Infallible {
    tokio::time::sleep(grace).await;
    let Listeners { resp, resp_tls, cluster: [cluster, cluster_tls], sentinel, .. } = listeners;
    loop {
        // TLS and Sentinel clients only see their connection close.
        let stream = tokio::select! {
            stream = accept(resp.as_ref()) => stream,
            stream = accept(cluster.as_ref()) => stream,
            _ = accept(resp_tls.as_ref()) => continue,
            _ = accept(cluster_tls.as_ref()) => continue,
            _ = accept(sentinel.as_ref()) => continue,
        };
        let reason = reason();
        tokio::spawn(async move {
            drop(timeout(HOLD_TIMEOUT, stream.readable()).await);
            reject(ClientStream::new(stream), reason.lines().next().unwrap_or_default()).await
        });
    }
}

async fn accept(listener: Option<&TcpListener>) -> TcpStream {
    let Some(listener) = listener else { return std::future::pending().await };
    loop {
        match listener.accept().await {
            Ok((stream, _)) => return stream,
            // Probably out of descriptors.
            Err(_) => tokio::time::sleep(HOLD_TIMEOUT).await,
        }
    }
}

async fn reject(mut socket: ClientStream, reason: &str) -> io::Result<()> {
    // Closing with unread input would reset the connection, which may discard the reply.
    let _ = socket.try_read(&mut BytesMut::with_capacity(64 << 10));
    socket.try_write(format!("-LOADING {reason}\r\n").as_bytes())?;
    timeout(HOLD_TIMEOUT, socket.shutdown()).await?
}
