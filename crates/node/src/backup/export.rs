//! Export of a running store as an RDB file.

use std::io;

use kontiki_client::{AnyRow, Client, Views};
use kontiki_commands::key_row::RdbExport;

/// The page size for reading a view.
const PAGE_BYTES: u32 = 1 << 20;

/// The result of an export.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RdbSummary {
    /// The number of keys in the file.
    pub keys: u64,
    /// Whether the file shows one instant; see [`Views::are_whole`].
    pub is_atomic: bool,
}

/// Reads all keys and function libraries, and passes an RDB file to `write` in chunks. The file is
/// as consistent as a backup.
///
/// # Errors
/// Fails if the store cannot be read, or if `write` fails.
pub async fn export_rdb(
    client: &Client,
    write: impl AsyncFnMut(Vec<u8>) -> io::Result<()>,
) -> io::Result<RdbSummary> {
    let views = client.open_views().await.map_err(io::Error::other)?;
    Ok(RdbSummary { keys: export_views(&views, write).await?, is_atomic: views.are_whole })
}

/// Like [`export_rdb`], for views that are already open. Closes them, and returns the number of keys.
///
/// # Errors
/// See [`export_rdb`].
pub async fn export_views(
    views: &Views,
    write: impl AsyncFnMut(Vec<u8>) -> io::Result<()>,
) -> io::Result<u64> {
    let keys = encode(views, write).await;
    views.close().await;
    keys
}

async fn encode(
    views: &Views,
    mut write: impl AsyncFnMut(Vec<u8>) -> io::Result<()>,
) -> io::Result<u64> {
    let mut export = RdbExport::default();
    for view in &views.groups {
        let mut after = None;
        loop {
            let page = view.node.read_view_of_any_kind(view.opened.view, after, PAGE_BYTES).await;
            let (rows, last) = page.map_err(|error| {
                io::Error::other(format!(
                    "cannot read group {} on {}: {error}",
                    view.group, view.address
                ))
            })?;
            for AnyRow { row, kind } in rows {
                export
                    .add(row.key, kind, row.value, row.expires_at_ms)
                    .map_err(io::Error::other)?;
            }
            write(export.take_output()).await?;
            after = last;
            if after.is_none() {
                break;
            }
        }
    }
    let (rest, keys) = export.finish().map_err(io::Error::other)?;
    write(rest).await?;
    Ok(keys)
}
