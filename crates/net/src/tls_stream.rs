//! Accepted connections, plaintext or TLS. The handshake runs lazily on the first read or write, so
//! the accept loop never waits for a client.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, OnceLock, Weak};
use std::task::{Context, Poll, ready};

use rustls::ServerConfig;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::server::TlsStream;
use tokio_rustls::{Accept, TlsAcceptor};

use crate::caller_certificate::CallerCertificate;
use crate::connection_limit::ConnectionPermit;
use crate::refused_certificate::log_refused_certificate;

/// Connection info about a client.
#[derive(Clone, Debug, Default)]
pub struct Caller {
    address: Option<SocketAddr>,
    /// The client's certificate, once the handshake has verified it against the trusted CA.
    certificate: Arc<OnceLock<CallerCertificate>>,
    permit: Weak<ConnectionPermit>,
}

impl Caller {
    pub(crate) fn certificate(&self) -> Option<&CallerCertificate> {
        self.certificate.get()
    }

    /// Exempts the caller's connection from eviction at the connection limit.
    pub(crate) fn record_authentication(&self) {
        if let Some(permit) = self.permit.upgrade() {
            permit.record_authentication();
        }
    }
}

/// Returns the remote address of a call that a server of this crate has received.
pub fn caller_address<T>(request: &tonic::Request<T>) -> Option<SocketAddr> {
    request.extensions().get::<Caller>()?.address
}

pub(crate) struct MaybeTlsStream {
    stream: Stream,
    caller: Caller,
}

/// The type of the record that opens a TLS connection.
const HANDSHAKE_RECORD: u8 = 0x16;

enum Stream {
    /// TLS is optional, and the first byte has yet to arrive.
    Undecided(Option<(TcpStream, Arc<ServerConfig>)>),
    Plain(TcpStream),
    /// The TLS handshake is in progress.
    Handshaking(Box<Accept<TcpStream>>),
    Tls(Box<TlsStream<TcpStream>>),
}

impl MaybeTlsStream {
    pub(crate) fn new(
        stream: TcpStream,
        tls: Option<Arc<ServerConfig>>,
        is_optional: bool,
    ) -> Self {
        let caller = Caller { address: stream.peer_addr().ok(), ..Caller::default() };
        let stream = match tls {
            Some(tls) if is_optional => Stream::Undecided(Some((stream, tls))),
            Some(tls) => Stream::Handshaking(Box::new(TlsAcceptor::from(tls).accept(stream))),
            None => Stream::Plain(stream),
        };
        Self { stream, caller }
    }

    pub(crate) fn caller(&self, permit: &Arc<ConnectionPermit>) -> Caller {
        Caller { permit: Arc::downgrade(permit), ..self.caller.clone() }
    }

    /// Completes the handshake if necessary, and returns the application data stream.
    fn poll_open(&mut self, context: &mut Context<'_>) -> Poll<io::Result<Open<'_>>> {
        if let Stream::Undecided(undecided) = &mut self.stream {
            let mut first = [0];
            if let Some((stream, _)) = undecided {
                ready!(stream.poll_peek(context, &mut ReadBuf::new(&mut first)))?;
            }
            if let Some((stream, tls)) = undecided.take() {
                self.stream =
                    Self::new(stream, (first == [HANDSHAKE_RECORD]).then_some(tls), false).stream;
            }
        }
        if let Stream::Handshaking(accept) = &mut self.stream {
            let stream = ready!(Pin::new(&mut **accept).poll(context))
                .inspect_err(|error| log_refused_certificate(error, self.caller.address))?;
            if let Some(chain) = stream.get_ref().1.peer_certificates() {
                self.caller.certificate.get_or_init(|| CallerCertificate::new(chain));
            }
            self.stream = Stream::Tls(Box::new(stream));
        }
        Poll::Ready(Ok(match &mut self.stream {
            Stream::Plain(stream) => Open::Plain(Pin::new(stream)),
            Stream::Tls(stream) => Open::Tls(Pin::new(&mut **stream)),
            Stream::Undecided(_) | Stream::Handshaking(_) => return Poll::Pending,
        }))
    }
}

enum Open<'a> {
    Plain(Pin<&'a mut TcpStream>),
    Tls(Pin<&'a mut TlsStream<TcpStream>>),
}

impl AsyncRead for MaybeTlsStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match ready!(self.poll_open(context))? {
            Open::Plain(stream) => stream.poll_read(context, buffer),
            Open::Tls(stream) => stream.poll_read(context, buffer),
        }
    }
}

impl AsyncWrite for MaybeTlsStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        match ready!(self.poll_open(context))? {
            Open::Plain(stream) => stream.poll_write(context, bytes),
            Open::Tls(stream) => stream.poll_write(context, bytes),
        }
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match ready!(self.poll_open(context))? {
            Open::Plain(stream) => stream.poll_write_vectored(context, slices),
            Open::Tls(stream) => stream.poll_write_vectored(context, slices),
        }
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match ready!(self.poll_open(context))? {
            Open::Plain(stream) => stream.poll_flush(context),
            Open::Tls(stream) => stream.poll_flush(context),
        }
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match ready!(self.poll_open(context))? {
            Open::Plain(stream) => stream.poll_shutdown(context),
            Open::Tls(stream) => stream.poll_shutdown(context),
        }
    }
}
