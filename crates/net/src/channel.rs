//! Outgoing connections: gRPC channels, and the streams of the framed peer protocol.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use hyper_util::client::legacy::connect::HttpConnector;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tonic::metadata::{BinaryMetadataValue, MetadataValue};
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Channel, Endpoint, Error};
use tonic::{Request, Status};

use crate::auth::TOKEN;
use crate::liveness::WatchedConnector;
use crate::resolver::Resolver;
use crate::security::{Secret, SecurityError, Tls};

/// The HTTP/2 flow control window. The largest message fits, so it never waits for a window update.
pub(crate) const WINDOW_BYTES: u32 = 16 << 20;

/// The maximum HTTP/2 frame size. Large frames save system calls on large messages.
pub(crate) const FRAME_BYTES: u32 = 1 << 20;

/// The timeout of a TLS handshake, during which no keepalive pings detect a silent server. The port of
/// a node that is starting accepts connections, but answers none.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(6);

/// A channel that attaches a [`Token`] to each call. The generated clients accept it:
/// `KvClient::new(connect(..).await?)`.
pub type Authenticated = InterceptedService<Channel, Token>;

/// An interceptor that attaches the cluster secret or the password, if any, to each call.
#[derive(Clone, Debug, Default)]
pub struct Token(Vec<BinaryMetadataValue>);

impl Token {
    /// Creates an interceptor that presents `secret`.
    pub fn new(secret: Option<&Secret>) -> Self {
        let tokens = secret.into_iter().flat_map(Secret::tokens);
        Self(
            tokens
                .map(|token| {
                    let mut value = MetadataValue::from_bytes(token);
                    value.set_sensitive(true);
                    value
                })
                .collect(),
        )
    }
}

impl Interceptor for Token {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        for token in &self.0 {
            request.metadata_mut().append_bin(TOKEN, token.clone());
        }
        Ok(request)
    }
}

/// Returns the TCP connector of a channel. The timeout is set here, because [`crate::never_sent`]
/// would not recognize that of an [`Endpoint`]. It does not include the name lookup.
fn connector(connect_timeout: Duration) -> HttpConnector<Resolver> {
    let mut connector = HttpConnector::new_with_resolver(Resolver::system());
    connector.enforce_http(false);
    connector.set_nodelay(true);
    connector.set_connect_timeout(Some(connect_timeout));
    connector
}

fn endpoint(
    address: &str,
    tls: Option<&Tls>,
    handshake_timeout: Duration,
) -> Result<Endpoint, SecurityError> {
    let scheme = if tls.is_some() { "https" } else { "http" };
    let endpoint = Endpoint::from_shared(format!("{scheme}://{address}"))
        .map_err(|_| SecurityError::Address)?
        .initial_stream_window_size(WINDOW_BYTES)
        .initial_connection_window_size(WINDOW_BYTES)
        .max_frame_size(FRAME_BYTES)
        .http2_keep_alive_interval(Duration::from_secs(2))
        .keep_alive_timeout(Duration::from_secs(4))
        .keep_alive_while_idle(true);
    match tls {
        Some(tls) => endpoint
            .tls_config(tls.client()?.timeout(handshake_timeout))
            .map_err(SecurityError::Unusable),
        None => Ok(endpoint),
    }
}

/// A plaintext or TLS connection.
pub(crate) trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Duplex for S {}

/// Connects to `address` (`HOST:PORT`), which resolves to `resolved`, without gRPC.
pub(crate) async fn connect_stream(
    address: &str,
    resolved: &[SocketAddr],
    tls: Option<&Tls>,
) -> io::Result<Box<dyn Duplex>> {
    let stream = TcpStream::connect(resolved).await?;
    stream.set_nodelay(true)?;
    let Some(tls) = tls else { return Ok(Box::new(stream)) };
    let name = tls.expected_name(address).map_err(io::Error::other)?;
    let connector = TlsConnector::from(tls.client_config().map_err(io::Error::other)?);
    Ok(Box::new(connector.connect(name, stream).await?))
}

/// Returns a channel to `address` (`HOST:PORT`) that connects on its first call and reconnects
/// after a failure.
///
/// # Errors
/// Fails if the TLS configuration or the address is invalid.
pub fn connect_lazy(
    address: &str,
    token: Option<&Secret>,
    tls: Option<&Tls>,
    connect_timeout: Duration,
) -> Result<Authenticated, SecurityError> {
    connect_lazy_with_window(address, token, tls, connect_timeout, WINDOW_BYTES)
}

/// Like [`connect_lazy`], but buffers at most `window_bytes` of each reply that is not being read.
///
/// # Errors
/// Fails if the TLS configuration or the address is invalid.
pub fn connect_lazy_with_window(
    address: &str,
    token: Option<&Secret>,
    tls: Option<&Tls>,
    connect_timeout: Duration,
    window_bytes: u32,
) -> Result<Authenticated, SecurityError> {
    let endpoint =
        endpoint(address, tls, HANDSHAKE_TIMEOUT)?.initial_stream_window_size(window_bytes);
    let channel = endpoint.connect_with_connector_lazy(connector(connect_timeout));
    Ok(InterceptedService::new(channel, Token::new(token)))
}

/// Like [`connect_lazy_with_window`], for a link that may be congested: a connection fails only if it
/// receives nothing at all. Adds the received bytes to `received`.
///
/// # Errors
/// Fails if the TLS configuration or the address is invalid.
pub fn connect_lazy_watched(
    address: &str,
    token: Option<&Secret>,
    tls: Option<&Tls>,
    connect_timeout: Duration,
    window_bytes: u32,
    received: Arc<AtomicU64>,
) -> Result<Authenticated, SecurityError> {
    const NEVER: Duration = Duration::from_secs(365 * 24 * 3600);
    let endpoint = endpoint(address, tls, NEVER)?.initial_stream_window_size(window_bytes);
    let connector = WatchedConnector { inner: connector(connect_timeout), received };
    let channel = endpoint.keep_alive_timeout(NEVER).connect_with_connector_lazy(connector);
    Ok(InterceptedService::new(channel, Token::new(token)))
}

/// Connects to `address` (`HOST:PORT`).
///
/// # Errors
/// Fails if no connection is established within `connect_timeout`, or if the TLS handshake fails.
///
/// # Cancel safety
/// Dropping the future aborts the connection attempt.
pub async fn connect(
    address: &str,
    token: Option<&Secret>,
    tls: Option<&Tls>,
    connect_timeout: Duration,
) -> Result<Authenticated, ConnectError> {
    let channel = endpoint(address, tls, HANDSHAKE_TIMEOUT)?
        .connect_with_connector(connector(connect_timeout))
        .await?;
    Ok(InterceptedService::new(channel, Token::new(token)))
}

/// A failed connection attempt.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    /// The security settings are invalid.
    #[error(transparent)]
    Security(#[from] SecurityError),
    /// The server is unreachable, or the TLS handshake failed.
    #[error("cannot connect: {}", crate::error_chain::chain(.0))]
    Transport(#[from] Error),
}
