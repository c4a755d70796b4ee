//! The outbound link to one peer: connects, handshakes, and reconnects with backoff.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use kontiki_types::{Incarnation, NodeId};
use tokio::task::AbortHandle;
use tokio::time::{sleep, timeout};

use super::framing::Rejection;
use super::queue::SendQueue;
use super::{
    Dropped, Local, OnEvent, PROTOCOL_VERSION, PeerConfig, PeerEvent, PeerStats, TransportState,
    framing, lock, release_0_6,
};
use crate::channel::{Duplex, connect_stream};
use crate::error_chain::chain;
use crate::proto::PeerHello;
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
    queue: Arc<SendQueue>,
    task: Mutex<Option<AbortHandle>>,
}

impl Link {
    pub(super) fn start(
        shared: &Arc<TransportState>,
        node: NodeId,
        incarnation: Incarnation,
        address: &str,
    ) -> Arc<Self> {
        let queue = Arc::new(SendQueue::new(&shared.config));
        let outgoing = Dialer {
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
    Rejected(Rejection),
}

struct Dialer {
    shared: Arc<TransportState>,
    peer: NodeId,
    incarnation: Incarnation,
    address: String,
    queue: Arc<SendQueue>,
}

impl Dialer {
    async fn run(self) {
        let config = &self.shared.config;
        let mut backoff = BACKOFF_MIN;
        let mut refusal = None;
        let mut reported = false;
        loop {
            let down = match self.open().await {
                Ok(stream) => {
                    backoff = BACKOFF_MIN;
                    refusal = None;
                    reported = false;
                    self.queue.connected();
                    self.report(PeerEvent::Connected(self.peer));
                    let sent = framing::send(stream, self.queue.connection()).await;
                    broken(&sent.err().unwrap_or(ErrorKind::UnexpectedEof.into()))
                }
                Err(down) => down,
            };
            self.queue.disconnected();
            match down {
                LinkDown::Rejected(Rejection::Removed(reason)) => {
                    self.report(PeerEvent::RemovedBy(self.peer, reason));
                    sleep(REFUSED_PAUSE).await;
                }
                LinkDown::Rejected(Rejection::Refused(reason)) => {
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
    async fn open(&self) -> Result<Box<dyn Duplex>, LinkDown> {
        let resolved = Resolver::system().resolve(&self.address).await;
        let resolved = resolved.map_err(|error| LinkDown::Broken(chain(&error)))?;
        let (security, config) = (self.shared.security.outbound(), &self.shared.config);
        match timeout(config.connect_timeout, self.handshake(&resolved, &security, config)).await {
            Ok(opened) => opened,
            Err(_) => Err(LinkDown::Broken(format!("connection to {} timed out", self.address))),
        }
    }

    async fn handshake(
        &self,
        resolved: &[SocketAddr],
        security: &Security,
        config: &PeerConfig,
    ) -> Result<Box<dyn Duplex>, LinkDown> {
        let connected = connect_stream(&self.address, resolved, security.tls.as_ref()).await;
        let mut stream = connected.map_err(|error| LinkDown::Broken(chain(&error)))?;
        let hello = self.hello(&self.shared.local);
        match framing::offer(&mut stream, &hello, security.token()).await {
            Ok(None) => Ok(stream),
            Ok(Some(rejection)) => Err(LinkDown::Rejected(rejection)),
            Err(error) => {
                drop(stream);
                let rejection = release_0_6::ask_rejection(&self.address, hello, security, config);
                Err(rejection.await.map_or_else(|| broken(&error), LinkDown::Rejected))
            }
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

fn broken(error: &io::Error) -> LinkDown {
    LinkDown::Broken(match error.kind() {
        ErrorKind::UnexpectedEof => "closed by the peer".to_owned(),
        _ => chain(error),
    })
}
