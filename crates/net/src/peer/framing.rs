//! The framed peer protocol: length-prefixed frames directly on TCP or TLS.
//!
//! It shares the gRPC port, and saves the cost of HTTP/2 and protobuf on every frame. The dialer
//! sends [`MAGIC`], a frame with its [`PeerHello`], a frame for each of two tokens (empty if it has
//! fewer), and then the payloads. Each frame starts with its length, as a big-endian `u32`.
//!
//! The other side accepts the connection with [`ALIVE`], which it then repeats as a heartbeat. Or it
//! sends [`REFUSED`] or [`REMOVED`] and a frame with the reason, and closes the connection.

use std::io;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use prost::Message;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::{sleep, timeout};
use tokio_stream::StreamExt;

use super::queue::Frames;
use crate::auth::TOKENS_MAX;
use crate::proto::PeerHello;
use crate::security::Secret;

/// The first bytes of a connection. HTTP/2 starts with `P`, so the first byte tells them apart. It
/// is as long as the HTTP/2 preface, so that a server without this protocol rejects it at once.
pub(crate) const MAGIC: &[u8; 24] = b"kontiki peer frames 1\r\n\n";

/// The heartbeat. An HTTP/2 server's first byte is 0.
const ALIVE: u8 = b'+';

/// The first bytes of the two kinds of [`Rejection`].
const REFUSED: u8 = b'-';
const REMOVED: u8 = b'x';

const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(2);

/// The silence after which the dialer considers the connection broken.
const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(6);

/// The maximum size of a frame from a caller that is not authenticated yet.
pub(super) const HANDSHAKE_FRAME_BYTES_MAX: usize = 16 << 10;

/// The size of the read and write buffers. Larger frames bypass them.
const BUFFER_BYTES: usize = 64 << 10;

const LENGTH_BYTES: usize = size_of::<u32>();

/// The reason why a node rejects a peer's handshake.
#[derive(Debug)]
pub(super) enum Rejection {
    /// The credentials, protocol version, cluster, node id or incarnation do not match.
    Refused(String),
    /// The dialer was removed from the cluster.
    Removed(String),
}

impl Rejection {
    pub(super) fn reason(&self) -> &str {
        let (Self::Refused(reason) | Self::Removed(reason)) = self;
        reason
    }
}

/// Sends the dialer's handshake. Returns the other side's rejection, or `None` if it accepts.
pub(super) async fn offer(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    hello: &PeerHello,
    secret: Option<&Secret>,
) -> io::Result<Option<Rejection>> {
    let hello = hello.encode_to_vec();
    let tokens = secret.into_iter().flat_map(Secret::tokens).chain(std::iter::repeat(&[][..]));
    let mut bytes = MAGIC.to_vec();
    for frame in [&hello[..]].into_iter().chain(tokens.take(TOKENS_MAX)) {
        bytes.put_u32(frame.len() as u32);
        bytes.put_slice(frame);
    }
    write(stream, &bytes).await?;
    let rejection = match stream.read_u8().await? {
        ALIVE => return Ok(None),
        REFUSED => Rejection::Refused,
        REMOVED => Rejection::Removed,
        _ => return Err(io::Error::new(io::ErrorKind::InvalidData, "not the peer protocol")),
    };
    let reason = FrameReader::new(stream).frame(HANDSHAKE_FRAME_BYTES_MAX).await?;
    Ok(Some(rejection(String::from_utf8_lossy(&reason).into_owned())))
}

/// Rejects the dialer's handshake.
pub(super) async fn reject(
    stream: &mut (impl AsyncWrite + Unpin),
    rejection: &Rejection,
) -> io::Result<()> {
    let mut bytes = vec![match rejection {
        Rejection::Refused(_) => REFUSED,
        Rejection::Removed(_) => REMOVED,
    }];
    bytes.put_u32(rejection.reason().len() as u32);
    bytes.put_slice(rejection.reason().as_bytes());
    write(stream, &bytes).await
}

/// Sends frames until the connection fails or is replaced. Frames that are queued together share a
/// write.
pub(super) async fn send(
    stream: impl AsyncRead + AsyncWrite,
    mut frames: Frames,
) -> io::Result<()> {
    let (mut reader, mut writer) = tokio::io::split(stream);
    let sending = async {
        let mut buffer = Vec::new();
        while let Some(first) = frames.next().await {
            let mut next = Some(first);
            while let Some(frame) = next.take() {
                buffer.put_u32(frame.len() as u32);
                if buffer.len() + frame.len() <= BUFFER_BYTES {
                    buffer.put_slice(&frame);
                    next = frames.try_next_frame();
                } else {
                    writer.write_all(&buffer).await?;
                    writer.write_all(&frame).await?;
                    buffer.clear();
                }
            }
            write(&mut writer, &buffer).await?;
            buffer.clear();
        }
        Ok(())
    };
    let listening = async {
        loop {
            timeout(HEARTBEAT_TIMEOUT, reader.read_u8()).await??;
        }
    };
    // Heartbeats come first, so that a busy connection cannot starve them.
    tokio::select! {
        biased;
        result = listening => result,
        result = sending => result,
    }
}

async fn write(stream: &mut (impl AsyncWrite + Unpin), bytes: &[u8]) -> io::Result<()> {
    stream.write_all(bytes).await?;
    stream.flush().await
}

/// Accepts the connection, and sends heartbeats until that fails.
pub(super) async fn send_heartbeats(stream: &mut (impl AsyncWrite + Unpin)) {
    while write(stream, &[ALIVE]).await.is_ok() {
        sleep(HEARTBEAT_INTERVAL).await;
    }
}

/// A frame decoder.
pub(super) struct FrameReader<R> {
    stream: R,
    buffer: BytesMut,
}

impl<R: AsyncRead + Unpin> FrameReader<R> {
    pub(super) fn new(stream: R) -> Self {
        Self { stream, buffer: BytesMut::with_capacity(BUFFER_BYTES) }
    }

    /// Reads the dialer's handshake, and returns its hello and tokens.
    pub(super) async fn handshake(&mut self) -> io::Result<(PeerHello, Vec<Vec<u8>>)> {
        self.fill(MAGIC.len()).await?;
        if !self.buffer.starts_with(MAGIC) {
            return Err(io::ErrorKind::InvalidData.into());
        }
        self.buffer.advance(MAGIC.len());
        let hello = PeerHello::decode(self.frame(HANDSHAKE_FRAME_BYTES_MAX).await?)?;
        let mut tokens = Vec::new();
        for _ in 0..TOKENS_MAX {
            tokens.push(self.frame(HANDSHAKE_FRAME_BYTES_MAX).await?.to_vec());
        }
        tokens.retain(|token| !token.is_empty());
        Ok((hello, tokens))
    }

    /// Reads a frame into an allocation of its own, since log entries are long-lived.
    pub(super) async fn frame(&mut self, bytes_max: usize) -> io::Result<Bytes> {
        self.fill(LENGTH_BYTES).await?;
        let length = self.buffer.get_u32() as usize;
        if length > bytes_max {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "the frame is too large"));
        }
        let mut frame = Vec::with_capacity(length);
        frame.put((&mut self.buffer).take(length));
        while frame.len() < length {
            let missing = length - frame.len();
            if self.stream.read_buf(&mut (&mut frame).limit(missing)).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        Ok(frame.into())
    }

    async fn fill(&mut self, bytes: usize) -> io::Result<()> {
        while self.buffer.len() < bytes {
            self.buffer.reserve(BUFFER_BYTES - self.buffer.len());
            if self.stream.read_buf(&mut self.buffer).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        Ok(())
    }
}
