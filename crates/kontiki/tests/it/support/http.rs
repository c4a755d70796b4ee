//! Blocking HTTP requests, made with `hyper`.

use std::time::Duration;

use anyhow::Result;
use axum::body::{Body, to_bytes};
use hyper::client::conn::http1;
use hyper::{Request, header};
use hyper_util::rt::TokioIo;
use tokio::net::{TcpStream, ToSocketAddrs};

/// An HTTP response with a text body.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Response {
    pub(crate) status: u16,
    pub(crate) body: String,
}

/// Sends a `GET` on a new connection. Must not be called from async code.
pub(crate) fn get(address: impl ToSocketAddrs, path: &str, timeout: Duration) -> Result<Response> {
    let exchange = async {
        let stream = TcpStream::connect(address).await?;
        let request = Request::get(path).header(header::HOST, stream.peer_addr()?.to_string());
        let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
        tokio::spawn(connection);
        let (head, body) = sender.send_request(request.body(Body::empty())?).await?.into_parts();
        let body = to_bytes(Body::new(body), usize::MAX).await?;
        Ok(Response { status: head.status.as_u16(), body: String::from_utf8_lossy(&body).into() })
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async { tokio::time::timeout(timeout, exchange).await? })
}
