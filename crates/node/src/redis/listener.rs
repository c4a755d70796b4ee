//! The Redis listener, which accepts connections and spawns a [`Session`] for each.

use std::io;
use std::net::SocketAddr;
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use kontiki_net::log_refused_certificate;
use kontiki_session::Port;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tracing::{debug, warn};

use crate::clients::socket_options;
use crate::redis::loading;
use crate::redis::session::{ListenerKind, Session};
use crate::redis::stream::ClientStream;
use crate::shared::Shared;

/// The TLS handshake timeout.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// Accepts connections until `stop` fires.
pub(crate) async fn serve(
    listener: TcpListener,
    kind: ListenerKind,
    node: Arc<Shared>,
    mut stop: watch::Receiver<bool>,
) {
    loop {
        tokio::select! {
            accepted = listener.accept() => match accepted {
                Ok((stream, peer)) => accept( stream, peer, kind, &node, &stop),
                Err(error) => {
                    // Most likely out of file descriptors; retry after a pause.
                    warn!(%error, "cannot accept a connection");
                    tokio::time::sleep(Duration::from_millis(50)).await;
                }
            },
            _ = stop.changed() => return,
        }
    }
}

fn accept(
    stream: TcpStream,
    peer: SocketAddr,
    kind: ListenerKind,
    node: &Arc<Shared>,
    stop: &watch::Receiver<bool>,
) {
    let node = Arc::clone(node);
    let local = stream.local_addr().unwrap_or(peer);
    let _ = socket_options::configure(&stream, node.local.settings.tcp_keepalive());
    let id = node.local.next_connection_id();
    let Some(outbox) = node.local.registry.open(id, peer, local, node.local.settings.maxclients())
    else {
        if kind.port == Port::Plain {
            // Best effort: the rejected client may not be reading.
            let _ = stream.try_write(b"-ERR max number of clients reached\r\n");
        }
        return;
    };
    let stop = stop.clone();
    outbox.gauges.descriptor.store(stream.as_raw_fd(), Ordering::Relaxed);
    tokio::spawn(async move {
        let socket = match kind.port {
            Port::Plain => Ok(ClientStream::new(stream)),
            Port::Tls => tls_handshake(stream, &node, stop)
                .await
                .inspect_err(|error| log_refused_certificate(error, Some(peer))),
        };
        let socket = match socket {
            Ok(socket) if node.control.loading().is_some() => {
                Box::pin(loading::admit(socket, &node.control)).await
            }
            socket => socket,
        };
        let result = match socket {
            Ok(socket) => {
                let client = node.local.client_id(id);
                let session = Session::new(socket, kind, id, client, outbox, Arc::clone(&node));
                Box::new(session).run().await
            }
            Err(error) => Err(error),
        };
        if let Err(error) = result {
            debug!(id, %peer, %error, "connection ended");
        }
        node.clients.remove_connection(id);
    });
}

/// Performs the TLS handshake. The client already counts towards `maxclients`.
async fn tls_handshake(
    stream: TcpStream,
    node: &Shared,
    mut stop: watch::Receiver<bool>,
) -> io::Result<ClientStream> {
    let tls = node
        .control
        .security
        .redis(node.local.settings.client_certificates)
        .map_err(io::Error::other)?;
    tokio::select! {
        result = tokio::time::timeout(HANDSHAKE_TIMEOUT, ClientStream::accept_tls(stream, tls)) => result?,
        _ = stop.changed() => Err(io::ErrorKind::ConnectionAborted.into()),
    }
}
