//! The reply to `SYNC`: an RDB file of unknown length between two copies of a random marker, as in
//! Redis' diskless replication.

use std::io;
use std::time::Duration;

use kontiki_client::Client;
use kontiki_session::host::Entropy;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tracing::warn;

use crate::backup::access::client_settings;
use crate::backup::export::export_views;
use crate::redis::stream::ClientStream;
use crate::runtime::spawn::spawn_thread;
use crate::shared::Shared;

/// The time after which a client that does not read is disconnected.
const WRITE_TIMEOUT: Duration = Duration::from_secs(60);

/// Sends the store to a client. If the export fails midway, the final marker is missing, and the
/// client reports an error.
pub(crate) async fn send(socket: &mut ClientStream, node: &Shared) -> io::Result<()> {
    let Ok(_permit) = node.connections.rdb_downloads.try_acquire() else {
        return write_all(socket, b"-ERR another RDB download is in progress on this node\r\n")
            .await;
    };
    let random = || node.secure_random().unwrap_or_else(|| node.local.random());
    let marker = format!("{:016x}{:016x}{:08x}", random(), random(), random() as u32);
    let mut header = Some(format!("$EOF:{marker}\r\n"));
    let mut chunks = start_export(node)?;
    loop {
        match chunks.recv().await.unwrap_or_else(|| Err(io::Error::other("the export panicked"))) {
            Ok(Some(chunk)) => {
                write_all(socket, header.take().unwrap_or_default().as_bytes()).await?;
                write_all(socket, &chunk).await?;
            }
            Ok(None) => return write_all(socket, marker.as_bytes()).await,
            Err(error) => {
                warn!(%error, "RDB download failed");
                let line = format!("-ERR {}\r\n", error.to_string().replace(['\r', '\n'], " "));
                return if header.is_some() {
                    write_all(socket, line.as_bytes()).await
                } else {
                    Ok(())
                };
            }
        }
    }
}

/// Starts the export on a thread, since encoding a large value would stall the event loop. `None`
/// marks the end of the file.
fn start_export(node: &Shared) -> io::Result<mpsc::Receiver<io::Result<Option<Vec<u8>>>>> {
    let (addresses, options) = client_settings(&node.control);
    let (sender, chunks) = mpsc::channel(1);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let work = move || {
        runtime.block_on(async {
            let write = async |chunk| {
                sender.send(Ok(Some(chunk))).await.map_err(|_| io::ErrorKind::BrokenPipe.into())
            };
            let result = match Client::connect(&addresses, options).await {
                Ok(client) => export(&client, write).await,
                Err(error) => Err(io::Error::other(error)),
            };
            // The client may have disconnected.
            let _ = sender.send(result.map(|_| None)).await;
        });
    };
    spawn_thread("export", work)?;
    Ok(chunks)
}

/// Exports the store. An RDB file cannot be marked as torn, so a failed barrier is an error.
async fn export(
    client: &Client,
    write: impl AsyncFnMut(Vec<u8>) -> io::Result<()>,
) -> io::Result<u64> {
    let views = client.open_views().await.map_err(io::Error::other)?;
    if views.has_barrier_failed() {
        views.close().await;
        return Err(io::Error::other(
            "no snapshot barrier was established, so the file could split cross-group \
             transactions; try again, or use `kontiki export`",
        ));
    }
    export_views(&views, write).await
}

async fn write_all(socket: &mut ClientStream, mut bytes: &[u8]) -> io::Result<()> {
    while !bytes.is_empty() {
        match socket.try_write(bytes) {
            Ok(written) => bytes = &bytes[written..],
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                timeout(WRITE_TIMEOUT, socket.ready(None, true)).await??;
            }
            Err(error) => return Err(error),
        }
    }
    Ok(())
}
