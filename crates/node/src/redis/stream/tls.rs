//! A TLS client stream: a `rustls` session over a non-blocking socket.

use std::future::poll_fn;
use std::io::{self, BufRead, ErrorKind, Read, Write};
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::BytesMut;
use rustls::{ServerConfig, ServerConnection};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

use super::Ready;

/// The maximum plaintext encrypted per call, which is the session's buffer limit.
const WRITE_BYTES_MAX: usize = 64 << 10;

pub(crate) struct Tls {
    stream: TcpStream,
    session: ServerConnection,
    /// The plaintext bytes that are encrypted but not fully written. The caller still holds them.
    encrypted: usize,
}

/// A non-blocking `Read` and `Write` adapter for the session.
struct Socket<'a>(&'a TcpStream);

impl Read for Socket<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.try_read(buffer)
    }
}

impl Write for Socket<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.try_write(bytes)
    }

    fn write_vectored(&mut self, slices: &[io::IoSlice<'_>]) -> io::Result<usize> {
        self.0.try_write_vectored(slices)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Tls {
    /// Performs the server side of the handshake.
    pub(super) async fn accept(stream: TcpStream, config: Arc<ServerConfig>) -> io::Result<Self> {
        let session = ServerConnection::new(config).map_err(io::Error::other)?;
        let mut tls = Self { stream, session, encrypted: 0 };
        poll_fn(|context| tls.poll_handshake(context)).await?;
        Ok(tls)
    }

    fn poll_handshake(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        loop {
            ready!(self.poll_flush(context))?;
            if !self.session.is_handshaking() {
                return Poll::Ready(Ok(()));
            }
            if ready!(self.poll_fill(context))? == 0 {
                return Poll::Ready(Err(ErrorKind::UnexpectedEof.into()));
            }
        }
    }

    pub(super) fn poll_ready(
        &mut self,
        context: &mut Context<'_>,
        input: Option<&mut BytesMut>,
        wants_write: bool,
    ) -> Poll<io::Result<Ready>> {
        if let Some(input) = input {
            loop {
                if let Some(read) = self.read_plaintext(input)? {
                    return Poll::Ready(Ok(Ready::Read(read)));
                }
                match self.poll_fill(context)? {
                    Poll::Ready(0) => return Poll::Ready(Ok(Ready::Read(0))),
                    Poll::Ready(_) => {}
                    Poll::Pending => break,
                }
            }
        }
        // The session may have its own protocol messages to send.
        match self.poll_flush(context)? {
            Poll::Ready(()) if wants_write => Poll::Ready(Ok(Ready::Writable)),
            _ => Poll::Pending,
        }
    }

    pub(super) fn try_read(&mut self, input: &mut BytesMut) -> io::Result<usize> {
        loop {
            if let Some(read) = self.read_plaintext(input)? {
                return Ok(read);
            }
            if self.try_fill()? == 0 {
                return Ok(0);
            }
        }
    }

    pub(super) fn try_write(&mut self, output: &[u8]) -> io::Result<usize> {
        if self.encrypted == 0 {
            let output = &output[..output.len().min(WRITE_BYTES_MAX)];
            self.encrypted = self.session.writer().write(output)?;
        }
        self.try_flush()?;
        Ok(std::mem::take(&mut self.encrypted))
    }

    pub(super) async fn shutdown(&mut self) -> io::Result<()> {
        self.session.send_close_notify();
        poll_fn(|context| self.poll_flush(context)).await?;
        self.stream.shutdown().await
    }

    /// Moves decrypted data into the spare capacity of `input`. Returns 0 at the end of the stream,
    /// and `None` if no data is available yet.
    fn read_plaintext(&mut self, input: &mut BytesMut) -> io::Result<Option<usize>> {
        let mut reader = self.session.reader();
        let mut total = 0;
        loop {
            let free = input.capacity() - input.len();
            let read = match reader.fill_buf() {
                Ok(bytes) => {
                    let read = bytes.len().min(free);
                    input.extend_from_slice(&bytes[..read]);
                    read
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    return Ok((total > 0).then_some(total));
                }
                // Many clients disconnect without sending `close_notify`.
                Err(error) if error.kind() == ErrorKind::UnexpectedEof => return Ok(Some(total)),
                Err(error) => return Err(error),
            };
            if read == 0 {
                return Ok(Some(total));
            }
            reader.consume(read);
            total += read;
        }
    }

    /// Reads and decrypts the available records. Returns 0 at the end of the stream.
    fn try_fill(&mut self) -> io::Result<usize> {
        let read = self.session.read_tls(&mut Socket(&self.stream))?;
        if let Err(error) = self.session.process_new_packets() {
            // Try to send the TLS alert.
            let _ = self.try_flush();
            return Err(io::Error::new(ErrorKind::InvalidData, error));
        }
        Ok(read)
    }

    fn poll_fill(&mut self, context: &mut Context<'_>) -> Poll<io::Result<usize>> {
        loop {
            match self.try_fill() {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    ready!(self.stream.poll_read_ready(context))?;
                }
                filled => return Poll::Ready(filled),
            }
        }
    }

    /// Writes the pending TLS records.
    fn try_flush(&mut self) -> io::Result<()> {
        while self.session.wants_write() {
            if self.session.write_tls(&mut Socket(&self.stream))? == 0 {
                return Err(ErrorKind::WriteZero.into());
            }
        }
        Ok(())
    }

    fn poll_flush(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        loop {
            match self.try_flush() {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    ready!(self.stream.poll_write_ready(context))?;
                }
                flushed => return Poll::Ready(flushed),
            }
        }
    }
}

impl Drop for Tls {
    fn drop(&mut self) {
        // Send `close_notify`, best effort, so that the client can tell a clean close from
        // truncation.
        self.session.send_close_notify();
        let _ = self.try_flush();
    }
}
