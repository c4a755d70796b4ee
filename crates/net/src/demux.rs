//! Separation of the two protocols on a node's port, by the first byte of each connection.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::task::JoinSet;
use tokio_stream::Stream;

use crate::incoming::{Connection, Incoming};
use crate::live_security::LiveSecurity;
use crate::peer::{MAGIC, PeerTransport};

/// A stream of gRPC connections. It hands framed peer connections to tasks of their own, which end
/// when the connection limit closes them.
pub(crate) struct Demux {
    incoming: Incoming,
    peers: Option<PeerTransport>,
    security: LiveSecurity,
    /// A task for each connection that has sent nothing yet.
    tasks: JoinSet<Option<Connection>>,
}

impl Demux {
    /// Without `peers`, all connections are passed on.
    pub(crate) fn new(
        incoming: Incoming,
        peers: Option<PeerTransport>,
        security: LiveSecurity,
    ) -> Self {
        Self { incoming, peers, security, tasks: JoinSet::new() }
    }
}

impl Stream for Demux {
    type Item = io::Result<Connection>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        while let Poll::Ready(accepted) = Pin::new(&mut self.incoming).poll_next(context) {
            let (mut connection, peers) = match (accepted, &self.peers) {
                (Some(Ok(connection)), Some(peers)) => (connection, peers.service()),
                (accepted, _) => return Poll::Ready(accepted),
            };
            let security = self.security.clone();
            self.tasks.spawn(async move {
                if connection.peek().await.ok()? != MAGIC[0] {
                    return Some(connection);
                }
                tokio::spawn(async move { peers.serve(connection, &security).await });
                None
            });
        }
        while let Poll::Ready(Some(finished)) = self.tasks.poll_join_next(context) {
            if let Ok(Some(connection)) = finished {
                return Poll::Ready(Some(Ok(connection)));
            }
        }
        Poll::Pending
    }
}
