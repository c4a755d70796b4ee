//! Inbound peer connections: handshake validation and frame delivery.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use bytes::Bytes;
use kontiki_types::{Incarnation, NodeId};
use tokio::time::timeout;
use tokio_stream::Stream;
use tonic::transport::server::Connected;
use tonic::{Request, Response, Status, Streaming};

use super::framing::{FrameReader, send_heartbeats};
use super::{PROTOCOL_VERSION, PeerEvent, Shared, lock};
use crate::auth;
use crate::incoming::Connection;
use crate::proto::peer_server::Peer;
use crate::proto::{Frame, PeerHello, PeerWelcome};
use crate::security::Security;

/// The timeout for a peer's handshake message.
const HELLO_TIMEOUT: Duration = Duration::from_secs(5);

/// The number of frames delivered before yielding to other connections.
const FRAMES_PER_TURN: usize = 64;

/// The receiving side of a [`PeerTransport`](crate::PeerTransport).
pub struct PeerService(Arc<Shared>);

impl PeerService {
    pub(super) fn new(shared: Arc<Shared>) -> Self {
        Self(shared)
    }

    /// Serves a connection of the framed protocol until it closes. A rejected caller learns the
    /// reason when it falls back to gRPC.
    pub(crate) async fn serve_framed(self, connection: Connection, security: &Security) {
        let caller = connection.connect_info();
        let (reader, mut writer) = tokio::io::split(connection);
        let mut reader = FrameReader::new(reader);
        let Ok(Ok((hello, tokens))) = timeout(HELLO_TIMEOUT, reader.handshake()).await else {
            return;
        };
        if !auth::is_node(security, &self.0.addresses, &tokens, &caller) {
            return;
        }
        caller.record_authentication();
        let Ok(sender) = self.admit(&hello) else { return };
        let receiving = async {
            while let Ok(frame) = reader.frame(self.0.config.frame_bytes_max).await
                && sender.deliver(frame)
            {}
        };
        tokio::select! {
            biased;
            () = send_heartbeats(&mut writer) => {}
            () = receiving => {}
        }
    }

    /// Validates an authenticated caller's handshake, and registers its connection.
    fn admit(&self, hello: &PeerHello) -> Result<Sender, Status> {
        let from = NodeId(hello.node);
        if self.is_removed(hello) {
            let reason = format!("node {from} was removed from the cluster");
            self.report_refusal(from, &reason);
            return Err(Status::permission_denied(reason));
        }
        if let Err(reason) = self.check(hello) {
            self.report_refusal(from, &reason);
            return Err(Status::failed_precondition(reason));
        }
        // Supersede any older connection from the same node.
        let newest = Arc::clone(lock(&self.0.inbound).entry(from).or_default());
        let number = newest.fetch_add(1, Ordering::AcqRel) + 1;
        lock(&self.0.refusals).accepted(from);
        (self.0.on_event)(PeerEvent::Accepted(from));
        Ok(Sender { shared: Arc::clone(&self.0), from, number, newest })
    }

    /// Returns whether the peer was removed from this cluster.
    fn is_removed(&self, hello: &PeerHello) -> bool {
        let removed = self.0.removed.read().unwrap_or_else(std::sync::PoisonError::into_inner);
        hello.cluster_id == self.0.local.cluster.0
            && removed.contains(&(NodeId(hello.node), Incarnation(hello.incarnation)))
    }

    fn report_refusal(&self, from: NodeId, reason: &str) {
        let should_report = lock(&self.0.refusals).should_report(from, reason, Instant::now());
        if should_report {
            (self.0.on_event)(PeerEvent::Refused(from, reason.to_owned()));
        }
    }

    /// Validates a handshake: the protocol version and cluster must match, the peer must address
    /// this node and incarnation, and its own incarnation must be the known one.
    fn check(&self, hello: &PeerHello) -> Result<(), String> {
        let local = &self.0.local;
        let (version, node) = (hello.protocol_version, hello.node);
        if version != PROTOCOL_VERSION {
            return Err(format!(
                "node {node} uses peer protocol version {version}, but node {} uses version \
                 {PROTOCOL_VERSION}",
                local.node
            ));
        }
        if hello.cluster_id != local.cluster.0 {
            return Err(format!(
                "node {node} belongs to cluster {:016x}, node {} to cluster {}",
                hello.cluster_id, local.node, local.cluster
            ));
        }
        if hello.to_node != local.node.0 {
            return Err(format!(
                "node {node} dialed node {}, but this is node {}",
                hello.to_node, local.node
            ));
        }
        if hello.to_incarnation != local.incarnation.0 {
            return Err(format!(
                "node {node} expects incarnation {:x} of node {}, but this is {:x}: data \
                 directory mismatch",
                hello.to_incarnation, local.node, local.incarnation.0
            ));
        }
        let links = self.0.links.read().unwrap_or_else(std::sync::PoisonError::into_inner);
        let known = links.get(&NodeId(node)).map(|link| link.incarnation());
        match known {
            Some(known) if known != Incarnation(hello.incarnation) => Err(format!(
                "node {node} is known as incarnation {:x}, but connected as {:x}: data directory \
                 mismatch",
                known.0, hello.incarnation
            )),
            _ => Ok(()),
        }
    }
}

/// The node at the other end of an accepted connection.
struct Sender {
    shared: Arc<Shared>,
    from: NodeId,
    /// The sequence number of this connection, and that of the node's newest one.
    number: u64,
    newest: Arc<AtomicU64>,
}

impl Sender {
    /// Delivers a frame. Returns `false` instead if a newer connection has superseded this one.
    fn deliver(&self, frame: Bytes) -> bool {
        let is_newest = self.newest.load(Ordering::Acquire) == self.number;
        if is_newest {
            (self.shared.on_frame)(self.from, frame);
        }
        is_newest
    }
}

#[tonic::async_trait]
impl Peer for PeerService {
    type ExchangeStream = Inbound;

    async fn exchange(
        &self,
        request: Request<Streaming<Frame>>,
    ) -> Result<Response<Inbound>, Status> {
        let mut frames = request.into_inner();
        let first = timeout(HELLO_TIMEOUT, frames.message())
            .await
            .map_err(|_| Status::deadline_exceeded("peer handshake timed out"))??;
        let Some(hello) = first.and_then(|frame| frame.hello) else {
            return Err(Status::invalid_argument("the first frame must be a handshake"));
        };
        let sender = self.admit(&hello)?;
        Ok(Response::new(Inbound { sender, frames, welcomed: false }))
    }
}

/// The response stream of a peer connection, which yields a single welcome. The server polls it for
/// the whole call, and polling also receives frames, so there is no task or channel between the
/// connection and the callback.
pub struct Inbound {
    sender: Sender,
    frames: Streaming<Frame>,
    welcomed: bool,
}

impl Stream for Inbound {
    type Item = Result<PeerWelcome, Status>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if !self.welcomed {
            self.welcomed = true;
            let local = &self.sender.shared.local;
            return Poll::Ready(Some(Ok(PeerWelcome {
                protocol_version: PROTOCOL_VERSION,
                node: local.node.0,
                incarnation: local.incarnation.0,
            })));
        }
        for _ in 0..FRAMES_PER_TURN {
            let frame = match ready!(Pin::new(&mut self.frames).poll_next(context)) {
                Some(Ok(frame)) => frame,
                Some(Err(status)) => return Poll::Ready(Some(Err(status))),
                None => return Poll::Ready(None),
            };
            // Copy the payload, because log entries are long-lived. A slice would pin the
            // connection's whole receive buffer, and force a new allocation for each frame.
            if !self.sender.deliver(Bytes::copy_from_slice(&frame.payload)) {
                let reason = "superseded by a newer connection from the same node";
                return Poll::Ready(Some(Err(Status::aborted(reason))));
            }
        }
        context.waker().wake_by_ref();
        Poll::Pending
    }
}
