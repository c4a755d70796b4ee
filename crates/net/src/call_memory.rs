//! The server-wide total of the large requests and responses of unary calls.
//!
//! HTTP/2 flow control bounds only each connection. Beyond the total, a call fails as it would on a
//! broken connection, so its client retries it.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http_body::{Body as HttpBody, Frame};
use tonic::Status;
use tonic::body::Body;

/// The size up to which a message may use twice the total, so that large ones cannot starve it.
const SMALL_BYTES: usize = 16 << 10;

#[derive(Debug)]
pub(crate) struct CallMemory {
    used: AtomicUsize,
    limit: usize,
}

/// A call's part of the total, which is returned once its response is sent.
#[derive(Debug)]
pub(crate) struct CallCharge {
    memory: Arc<CallMemory>,
    bytes: AtomicUsize,
}

impl CallMemory {
    pub(crate) fn new(limit: usize) -> Arc<Self> {
        Arc::new(Self { used: AtomicUsize::new(0), limit })
    }

    /// Charges a request's body, and leaves the charge in its extensions for the response.
    pub(crate) fn meter(self: &Arc<Self>, mut request: http::Request<Body>) -> http::Request<Body> {
        let charge = self.begin_call();
        request.extensions_mut().insert(Arc::clone(&charge));
        request.map(|body| charge.request(body))
    }

    fn begin_call(self: &Arc<Self>) -> Arc<CallCharge> {
        Arc::new(CallCharge { memory: Arc::clone(self), bytes: AtomicUsize::new(0) })
    }
}

impl CallCharge {
    /// Charges more bytes, and fails if the other calls have used up the total.
    pub(crate) fn add(&self, bytes: usize) -> Result<(), Status> {
        let own = self.bytes.fetch_add(bytes, Relaxed);
        let others = self.memory.used.fetch_add(bytes, Relaxed) - own;
        match others >> u32::from(own + bytes <= SMALL_BYTES) < self.memory.limit {
            true => Ok(()),
            false => Err(Status::unavailable("the node has too many large calls in flight")),
        }
    }

    /// Returns a request body whose data is charged as it arrives.
    fn request(self: &Arc<Self>, body: Body) -> Body {
        Body::new(ChargedBody { body, charge: Arc::clone(self), is_request: true })
    }

    /// Returns a response body whose data keeps the charge until it is written.
    pub(crate) fn response(self: Arc<Self>, body: Body) -> Body {
        if self.bytes.load(Relaxed) <= SMALL_BYTES {
            return body;
        }
        Body::new(ChargedBody { body, charge: self, is_request: false })
    }
}

impl Drop for CallCharge {
    fn drop(&mut self) {
        self.memory.used.fetch_sub(*self.bytes.get_mut(), Relaxed);
    }
}

struct ChargedBody {
    body: Body,
    charge: Arc<CallCharge>,
    is_request: bool,
}

struct ChargedData {
    data: Bytes,
    _charge: Arc<CallCharge>,
}

impl AsRef<[u8]> for ChargedData {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

impl HttpBody for ChargedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let Some(frame) = ready!(Pin::new(&mut self.body).poll_frame(context)?) else {
            return Poll::Ready(None);
        };
        Poll::Ready(Some(match self.is_request {
            true => self.charge.add(frame.data_ref().map_or(0, Bytes::len)).map(|()| frame),
            false => Ok(frame.map_data(|data| {
                Bytes::from_owner(ChargedData { data, _charge: Arc::clone(&self.charge) })
            })),
        }))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use super::*;

    fn first_frame(mut body: Body) -> Result<Frame<Bytes>, Status> {
        let polled = Pin::new(&mut body).poll_frame(&mut Context::from_waker(Waker::noop()));
        let Poll::Ready(Some(frame)) = polled else { panic!("no frame") };
        frame
    }

    #[test]
    fn an_unsent_response_keeps_large_requests_out() {
        let (memory, body) = (CallMemory::new(100_000), |bytes| Body::new("x".repeat(bytes)));
        let is_admitted = |bytes| first_frame(memory.begin_call().request(body(bytes))).is_ok();
        let call = memory.begin_call();
        call.add(150_000).unwrap();
        let unsent = first_frame(call.response(body(150_000)));
        assert!(is_admitted(SMALL_BYTES) && !is_admitted(SMALL_BYTES + 1));
        drop(unsent);
        assert!(is_admitted(500_000));
    }
}
