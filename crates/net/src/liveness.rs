//! Liveness of a connection by its received bytes.
//!
//! HTTP/2's keepalive waits for the reply to a ping, which on a congested link queues behind the data.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{Instant, Sleep, sleep};
use tonic::transport::Uri;
use tower_service::Service;

use crate::resolver::Resolver;

/// The time without any byte after which a connection fails. Pings elicit some every two seconds.
const SILENCE_MAX: Duration = Duration::from_secs(6);

/// A connector whose connections count their received bytes, and fail if those stop.
#[derive(Clone)]
pub(crate) struct WatchedConnector {
    pub(crate) inner: HttpConnector<Resolver>,
    pub(crate) received: Arc<AtomicU64>,
}

impl Service<Uri> for WatchedConnector {
    type Response = TokioIo<WatchedStream>;
    type Error = <HttpConnector<Resolver> as Service<Uri>>::Error;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, Self::Error>> + Send>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let (connecting, received) = (self.inner.call(uri), Arc::clone(&self.received));
        Box::pin(async move {
            let stream = connecting.await?.into_inner();
            let deadline = Box::pin(sleep(SILENCE_MAX));
            Ok(TokioIo::new(WatchedStream { stream, received, deadline }))
        })
    }
}

pub(crate) struct WatchedStream {
    stream: TcpStream,
    received: Arc<AtomicU64>,
    deadline: Pin<Box<Sleep>>,
}

impl AsyncRead for WatchedStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        if let Poll::Ready(result) = Pin::new(&mut self.stream).poll_read(context, buf) {
            self.received.fetch_add((buf.filled().len() - before) as u64, Relaxed);
            self.deadline.as_mut().reset(Instant::now() + SILENCE_MAX);
            return Poll::Ready(result);
        }
        ready!(self.deadline.as_mut().poll(context));
        let message = format!("nothing was received for {} s", SILENCE_MAX.as_secs());
        Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, message)))
    }
}

impl AsyncWrite for WatchedStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
