//! The rejection of Redis clients while the cluster restores a backup at bootstrap.

use std::io;
use std::time::Duration;

use bytes::BytesMut;
use tokio::time::timeout;

use crate::redis::stream::ClientStream;
use crate::shared::ControlPlane;

/// The time for which a connection is held. A node that joins a running cluster needs only a round
/// trip to find that nothing is being restored.
const HOLD_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns the connection if the node serves clients. Otherwise replies `LOADING`, and fails.
pub(super) async fn admit(
    mut socket: ClientStream,
    node: &ControlPlane,
) -> io::Result<ClientStream> {
    let mut status = node.backups.subscribe();
    drop(timeout(HOLD_TIMEOUT, status.wait_for(|status| status.loading.is_none())).await);
    let Some(reason) = node.loading() else { return Ok(socket) };
    // Closing with unread input would reset the connection, which may discard the reply.
    let _ = socket.try_read(&mut BytesMut::with_capacity(64 << 10));
    socket.try_write(format!("-LOADING {reason}\r\n").as_bytes())?;
    timeout(HOLD_TIMEOUT, socket.shutdown()).await??;
    Err(io::Error::other(reason))
}
