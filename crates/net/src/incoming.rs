//! The accept loop, with a connection limit, a deadline for the first bytes, and forced close.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};
use tokio::net::TcpListener;
use tokio::time::{Sleep, sleep};
use tokio_stream::Stream;
use tonic::transport::server::Connected;

use crate::connection_limit::{ConnectionLimit, ConnectionPermit, EvictionPolicy};
use crate::live_security::LiveSecurity;
use crate::security::ClientCertificates;
use crate::tls_stream::{Caller, MaybeTlsStream};

/// The bytes that a gRPC client must send before the deadline: the HTTP/2 preface and the first
/// frame header.
const HTTP2_FIRST_BYTES: usize = 24 + 9;

/// The size of the shortest HTTP request: `GET / HTTP/1.0` and its terminator.
const HTTP_FIRST_BYTES: usize = 18;

/// The deadline for those bytes on an [`HttpListener`].
const HTTP_FIRST_BYTES_TIMEOUT: Duration = Duration::from_secs(10);

/// The backoff after a failed accept, such as on descriptor exhaustion, to avoid spinning.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// The polling interval while an evicted connection closes.
const EVICTION_PAUSE: Duration = Duration::from_millis(1);

/// A stream of accepted connections.
pub(crate) struct Incoming {
    listener: TcpListener,
    limit: ConnectionLimit,
    /// The number of bytes that a client must send first, and the timeout for them.
    first_bytes: (usize, Duration),
    pause: Option<Pin<Box<Sleep>>>,
    /// Whether the last connection was rejected. Consecutive rejections are logged once.
    is_rejecting: bool,
    /// The source of the TLS configuration; `None` for a plaintext listener.
    security: Option<LiveSecurity>,
    /// The certificate policy of an HTTPS listener; `None` for gRPC.
    clients: Option<ClientCertificates>,
}

impl Incoming {
    /// Creates the connection stream of a gRPC server.
    pub(crate) fn new(
        listener: TcpListener,
        limit: ConnectionLimit,
        first_bytes_timeout: Duration,
        security: LiveSecurity,
    ) -> Self {
        let first_bytes = (HTTP2_FIRST_BYTES, first_bytes_timeout);
        let (security, clients) = (Some(security), None);
        Self { listener, limit, first_bytes, pause: None, is_rejecting: false, security, clients }
    }

    fn poll_accept(&mut self, context: &mut Context<'_>) -> Poll<(Connection, SocketAddr)> {
        loop {
            if let Some(pause) = &mut self.pause {
                ready!(pause.as_mut().poll(context));
                self.pause = None;
            }
            if self.limit.is_exceeded() {
                self.pause = Some(Box::pin(sleep(EVICTION_PAUSE)));
                continue;
            }
            let (stream, remote) = match ready!(self.listener.poll_accept(context)) {
                Ok(accepted) => accepted,
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a connection");
                    self.pause = Some(Box::pin(sleep(ACCEPT_PAUSE)));
                    continue;
                }
            };
            let Some(permit) = self.limit.acquire() else {
                if !std::mem::replace(&mut self.is_rejecting, true) {
                    tracing::warn!(%remote, "connection limit reached; rejecting new connections");
                }
                continue;
            };
            self.is_rejecting = false;
            if let Err(error) = stream.set_nodelay(true) {
                tracing::debug!(%remote, %error, "connection closed right after accept");
                continue;
            }
            let tls = self.security.as_ref().map(|security| match self.clients {
                Some(clients) => security.redis(clients).map(Some),
                None => security.grpc(),
            });
            let tls = match tls.transpose() {
                Ok(tls) => tls.flatten(),
                Err(error) => {
                    tracing::error!(%remote, %error, "connection rejected: invalid TLS settings");
                    continue;
                }
            };
            let (bytes, timeout) = self.first_bytes;
            let first_bytes = Some((bytes, Box::pin(sleep(timeout))));
            let is_optional = self.clients.is_none()
                && self.security.as_ref().is_some_and(LiveSecurity::accepts_plaintext);
            let stream = MaybeTlsStream::new(stream, tls, is_optional);
            return Poll::Ready((Connection { stream, peeked: None, first_bytes, permit }, remote));
        }
    }
}

impl Stream for Incoming {
    type Item = io::Result<Connection>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.poll_accept(context).map(|(connection, _)| Some(Ok(connection)))
    }
}

/// A listener for an HTTP server with few, short requests. At the connection limit, it closes the
/// longest-idle connection, so health checks always get through.
pub struct HttpListener(Incoming);

impl HttpListener {
    /// Creates a listener that keeps at most `connections_max` connections open.
    pub fn new(listener: TcpListener, connections_max: usize) -> Self {
        let limit = ConnectionLimit::new(connections_max, EvictionPolicy::LongestIdle);
        let first_bytes = (HTTP_FIRST_BYTES, HTTP_FIRST_BYTES_TIMEOUT);
        let (pause, security, clients) = (None, None, None);
        Self(Incoming {
            listener,
            limit,
            first_bytes,
            pause,
            is_rejecting: false,
            security,
            clients,
        })
    }

    /// Enables TLS, with the configuration of [`LiveSecurity::redis`].
    #[must_use]
    pub fn with_tls(self, security: LiveSecurity, clients: ClientCertificates) -> Self {
        Self(Incoming { security: Some(security), clients: Some(clients), ..self.0 })
    }

    /// Accepts a connection, and returns it with the remote address. Cancel safe.
    pub async fn accept(&mut self) -> (Connection, SocketAddr) {
        std::future::poll_fn(|context| self.0.poll_accept(context)).await
    }

    /// Returns the listener's local address.
    ///
    /// # Errors
    /// Returns the operating system's error.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.0.listener.local_addr()
    }
}

/// An accepted connection.
pub struct Connection {
    stream: MaybeTlsStream,
    /// The first byte, if it was peeked at and has not been read yet.
    peeked: Option<u8>,
    /// The number of initial bytes still missing, and their deadline. `None` once they have
    /// arrived.
    first_bytes: Option<(usize, Pin<Box<Sleep>>)>,
    permit: Arc<ConnectionPermit>,
}

impl Connection {
    /// Returns the first byte, which the next read returns again.
    pub(crate) async fn peek(&mut self) -> io::Result<u8> {
        let byte = self.read_u8().await?;
        Ok(*self.peeked.insert(byte))
    }

    /// Returns the result of `poll`, or an error if it is pending and the connection was evicted.
    fn poll_unless_evicted<T>(
        &mut self,
        context: &mut Context<'_>,
        poll: impl FnOnce(Pin<&mut MaybeTlsStream>, &mut Context<'_>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        let polled = poll(Pin::new(&mut self.stream), context);
        if polled.is_pending() && self.permit.poll_evicted(context) {
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }
        polled
    }
}

impl Connected for Connection {
    type ConnectInfo = Caller;

    fn connect_info(&self) -> Caller {
        self.stream.caller(&self.permit)
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if let Some(byte) = self.peeked.take_if(|_| buffer.remaining() > 0) {
            buffer.put_slice(&[byte]);
            return Poll::Ready(Ok(()));
        }
        let before = buffer.filled().len();
        let read =
            self.poll_unless_evicted(context, |stream, context| stream.poll_read(context, buffer));
        if let Some((missing, deadline)) = &mut self.first_bytes {
            *missing = missing.saturating_sub(buffer.filled().len() - before);
            if *missing == 0 {
                self.first_bytes = None;
            } else if deadline.as_mut().poll(context).is_ready() {
                return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
            }
        }
        if self.first_bytes.is_none() && buffer.filled().len() > before {
            self.permit.record_activity();
        }
        read
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_unless_evicted(context, |stream, context| stream.poll_write(context, bytes))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.poll_unless_evicted(context, |stream, context| {
            stream.poll_write_vectored(context, slices)
        })
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
