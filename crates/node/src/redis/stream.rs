//! The byte stream of a Redis connection, plaintext or TLS, with only the operations that a session
//! needs.

mod tls;

use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::BytesMut;
use rustls::ServerConfig;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use tls::Tls;

/// The event that completed [`ClientStream::ready`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Ready {
    /// This many bytes were read. 0 means that the client has closed its half.
    Read(usize),
    /// [`ClientStream::try_write`] may make progress.
    Writable,
}

/// One client's byte stream.
pub(crate) enum ClientStream {
    Plain(TcpStream),
    Tls(Box<Tls>),
}

impl ClientStream {
    pub(crate) fn new(stream: TcpStream) -> Self {
        Self::Plain(stream)
    }

    /// Performs the TLS handshake, and returns the encrypted stream.
    pub(crate) async fn accept_tls(stream: TcpStream, tls: Arc<ServerConfig>) -> io::Result<Self> {
        Ok(Self::Tls(Box::new(Tls::accept(stream, tls).await?)))
    }

    /// Waits until bytes are read into `input`, if given, or until the stream is writable, if
    /// `wants_write` is set. With neither, it never completes.
    ///
    /// # Cancel safety
    /// A cancelled call has read nothing.
    pub(crate) async fn ready(
        &mut self,
        mut input: Option<&mut BytesMut>,
        wants_write: bool,
    ) -> io::Result<Ready> {
        poll_fn(|cx| self.poll_ready(cx, input.as_deref_mut(), wants_write)).await
    }

    /// Polls for the event that [`ClientStream::ready`] awaits.
    #[inline]
    pub(crate) fn poll_ready(
        &mut self,
        cx: &mut Context<'_>,
        input: Option<&mut BytesMut>,
        wants_write: bool,
    ) -> Poll<io::Result<Ready>> {
        let stream = match self {
            Self::Plain(stream) => stream,
            Self::Tls(tls) => return tls.poll_ready(cx, input, wants_write),
        };
        if let Some(input) = input {
            // A short read makes the runtime clear the socket's readiness, which saves the
            // system call that would find it empty.
            if let Poll::Ready(read) = pin!(stream.read_buf(input)).poll(cx) {
                return Poll::Ready(read.map(Ready::Read));
            }
        }
        if wants_write {
            return stream.poll_write_ready(cx).map_ok(|()| Ready::Writable);
        }
        Poll::Pending
    }

    /// Reads without blocking, and returns the number of bytes. 0 means that the client has closed
    /// its half.
    ///
    /// # Errors
    /// Returns [`io::ErrorKind::WouldBlock`] if no data is available.
    pub(crate) fn try_read(&mut self, input: &mut BytesMut) -> io::Result<usize> {
        match self {
            Self::Plain(stream) => stream.try_read_buf(input),
            Self::Tls(tls) => tls.try_read(input),
        }
    }

    /// Writes without blocking, and returns the number of bytes consumed from `output`. The next
    /// call must start with the unconsumed bytes.
    ///
    /// # Errors
    /// Returns [`io::ErrorKind::WouldBlock`] if the caller must first wait with
    /// [`ClientStream::ready`].
    pub(crate) fn try_write(&mut self, output: &[u8]) -> io::Result<usize> {
        match self {
            Self::Plain(stream) => stream.try_write(output),
            Self::Tls(tls) => tls.try_write(output),
        }
    }

    /// Half-closes the stream after the written data.
    pub(crate) async fn shutdown(&mut self) -> io::Result<()> {
        match self {
            Self::Plain(stream) => stream.shutdown().await,
            Self::Tls(tls) => tls.shutdown().await,
        }
    }
}
