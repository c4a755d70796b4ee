//! The outbound link to one peer: connects, handshakes, and reconnects with backoff.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use kontiki_types::{Incarnation, NodeId};
use tokio::task::AbortHandle;
use tokio::time::{sleep, timeout};
use tokio_stream::StreamExt;
use tonic::{Code, Streaming};

use super::framing;
use super::queue::Queue;
use super::{
    Dropped, Local, OnEvent, PROTOCOL_VERSION, PeerConfig, PeerEvent, PeerStats, Shared, lock,
};
use crate::channel::{Duplex, connect, connect_stream};
use crate::error_chain::chain;
use crate::proto::peer_client::PeerClient;
use crate::proto::{Frame, PeerHello, PeerWelcome};
use crate::resolver::Resolver;
use crate::security::Security;

/// The initial reconnect backoff, which doubles up to [`PeerConfig::backoff_max`].
const BACKOFF_MIN: Duration = Duration::from_millis(5);

/// The delay after a rejection. Unlike a connection failure, a rejection does not clear as soon as
/// the peer is back.
const REFUSED_PAUSE: Duration = Duration::from_millis(250);

pub(super) struct Link {
    incarnation: Incarnation,
    address: String,
    queue: Arc<Queue>,
    task: Mutex<Option<AbortHandle>>,
}

impl Link {
    pub(super) fn start(
        shared: &Arc<Shared>,
        node: NodeId,
        incarnation: Incarnation,
        address: &str,
    ) -> Arc<Self> {
        let queue = Arc::new(Queue::new(&shared.config));
        let outgoing = Outgoing {
            shared: Arc::clone(shared),
            peer: node,
            incarnation,
            address: address.to_owned(),
            queue: Arc::clone(&queue),
        };
        let task = shared.runtime.spawn(outgoing.run()).abort_handle();
        Arc::new(Self {
            incarnation,
            address: address.to_owned(),
            queue,
            task: Mutex::new(Some(task)),
        })
    }

    pub(super) fn has_target(&self, incarnation: Incarnation, address: &str) -> bool {
        self.incarnation == incarnation && self.address == address
    }

    pub(super) fn incarnation(&self) -> Incarnation {
        self.incarnation
    }

    pub(super) fn send(&self, frame: Bytes) -> Result<(), Dropped> {
        self.queue.push(frame)
    }

    pub(super) fn stats(&self) -> PeerStats {
        self.queue.stats()
    }

    pub(super) fn stop(&self) {
        if let Some(task) = lock(&self.task).take() {
            task.abort();
        }
        self.queue.disconnected();
    }
}

/// The reason why the link is down.
enum LinkDown {
    /// The connection failed or could not be established.
    Broken(String),
    /// The peer rejected the handshake.
    Refused(String),
    /// This node was removed from the cluster.
    Removed(String),
}

/// An established connection.
enum Connection {
    Framed(Box<dyn Duplex>),
    /// A gRPC call, which sends the queued frames by itself.
    Grpc(Box<Streaming<PeerWelcome>>),
}

struct Outgoing {
    shared: Arc<Shared>,
    peer: NodeId,
    incarnation: Incarnation,
    address: String,
    queue: Arc<Queue>,
}

impl Outgoing {
    async fn run(self) {
        let config = &self.shared.config;
        let mut backoff = BACKOFF_MIN;
        let mut refusal = None;
        let mut reported = false;
        loop {
            let down = match self.open().await {
                Ok(connection) => {
                    backoff = BACKOFF_MIN;
                    refusal = None;
                    reported = false;
                    self.queue.connected();
                    self.report(PeerEvent::Connected(self.peer));
                    self.run_connection(connection).await
                }
                Err(down) => down,
            };
            self.queue.disconnected();
            match down {
                LinkDown::Removed(reason) => {
                    self.report(PeerEvent::RemovedBy(self.peer, reason));
                    sleep(REFUSED_PAUSE).await;
                }
                LinkDown::Refused(reason) => {
                    if refusal.as_ref() != Some(&reason) {
                        self.report(PeerEvent::RefusedBy(self.peer, reason.clone()));
                        refusal = Some(reason);
                    }
                    sleep(REFUSED_PAUSE).await;
                }
                LinkDown::Broken(reason) => {
                    if !std::mem::replace(&mut reported, true) {
                        self.report(PeerEvent::Disconnected(self.peer, reason));
                    }
                    sleep(backoff).await;
                    backoff = (backoff * 2).min(config.backoff_max.max(BACKOFF_MIN));
                }
            }
        }
    }

    /// Resolves the address, then connects and completes the handshake within the connect timeout.
    async fn open(&self) -> Result<Connection, LinkDown> {
        let resolved = Resolver::system().resolve(&self.address).await;
        let resolved = resolved.map_err(|error| LinkDown::Broken(chain(&error)))?;
        let (security, config) = (self.shared.security.outbound(), &self.shared.config);
        match timeout(config.connect_timeout, self.handshake(&resolved, &security, config)).await {
            Ok(opened) => opened,
            Err(_) => Err(LinkDown::Broken(format!("connection to {} timed out", self.address))),
        }
    }

    /// Offers the framed protocol, and falls back to gRPC.
    async fn handshake(
        &self,
        resolved: &[SocketAddr],
        security: &Security,
        config: &PeerConfig,
    ) -> Result<Connection, LinkDown> {
        let connected = connect_stream(&self.address, resolved, security.tls.as_ref()).await;
        let mut stream = connected.map_err(|error| LinkDown::Broken(chain(&error)))?;
        if framing::offer(&mut stream, &self.hello(&self.shared.local), security.secret.as_ref())
            .await
        {
            return Ok(Connection::Framed(stream));
        }
        drop(stream);
        Ok(Connection::Grpc(Box::new(self.grpc_handshake(security, config).await?)))
    }

    /// Sends frames until the connection closes.
    async fn run_connection(&self, connection: Connection) -> LinkDown {
        match connection {
            Connection::Grpc(welcomes) => wait_for_close(*welcomes).await,
            Connection::Framed(stream) => {
                match framing::send(stream, self.queue.connection()).await {
                    Err(error) if error.kind() != ErrorKind::UnexpectedEof => {
                        LinkDown::Broken(chain(&error))
                    }
                    _ => LinkDown::Broken("closed by the peer".to_owned()),
                }
            }
        }
    }

    async fn grpc_handshake(
        &self,
        security: &Security,
        config: &PeerConfig,
    ) -> Result<Streaming<PeerWelcome>, LinkDown> {
        let (secret, tls) = (security.secret.as_ref(), security.tls.as_ref());
        let channel = connect(&self.address, secret, tls, config.connect_timeout).await;
        let channel = channel.map_err(|error| LinkDown::Broken(error.to_string()))?;
        let mut client = PeerClient::new(channel).max_encoding_message_size(config.frame_bytes_max);
        let hello = Frame { payload: Bytes::new(), hello: Some(self.hello(&self.shared.local)) };
        let frames = self.queue.connection().map(|payload| Frame { payload, hello: None });
        let frames = tokio_stream::once(hello).chain(frames);
        let response = client.exchange(frames).await.map_err(|status| classify_status(&status))?;
        let mut welcomes = response.into_inner();
        match welcomes.message().await {
            Ok(Some(_)) => Ok(welcomes),
            Ok(None) => Err(LinkDown::Broken("closed by the peer".to_owned())),
            Err(status) => Err(classify_status(&status)),
        }
    }

    fn hello(&self, local: &Local) -> PeerHello {
        PeerHello {
            protocol_version: PROTOCOL_VERSION,
            cluster_id: local.cluster.0,
            node: local.node.0,
            incarnation: local.incarnation.0,
            to_node: self.peer.0,
            to_incarnation: self.incarnation.0,
        }
    }

    fn report(&self, event: PeerEvent) {
        let on_event: &OnEvent = &*self.shared.on_event;
        on_event(event);
    }
}

/// Waits for the connection to close. The peer sends nothing after the welcome.
async fn wait_for_close(mut welcomes: Streaming<PeerWelcome>) -> LinkDown {
    loop {
        match welcomes.message().await {
            Ok(Some(_)) => {}
            Ok(None) => return LinkDown::Broken("closed by the peer".to_owned()),
            Err(status) => return classify_status(&status),
        }
    }
}

fn classify_status(status: &tonic::Status) -> LinkDown {
    match status.code() {
        Code::FailedPrecondition | Code::Unauthenticated | Code::Unimplemented => {
            LinkDown::Refused(status.message().to_owned())
        }
        Code::PermissionDenied => LinkDown::Removed(status.message().to_owned()),
        code => LinkDown::Broken(format!("{code:?}: {}", status.message())),
    }
}
