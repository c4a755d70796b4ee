//! The plain import from a running server.

use anyhow::Result;
use kontiki_kv::rdb;

use super::{ImportSummary, RowBuffer};
use crate::loader::BulkLoader;
use crate::redis::scan::{self, DumpedKey};
use crate::redis::source::Source;

/// Copies the server's keys, and adds its function libraries to `summary`. A key that is modified
/// during the copy may be imported with its old value.
pub(super) async fn copy(
    source: &Source,
    summary: &mut ImportSummary,
    loader: &mut BulkLoader,
) -> Result<()> {
    let mut redis = source.probe().await?;
    // Function libraries are server-wide, so they are not part of a single database.
    if source.database.is_none() {
        summary.libraries.extend(scan::libraries(&mut redis).await?);
        // Each primary of a cluster has its own copy.
        summary.libraries.sort();
        summary.libraries.dedup();
    }
    let mut buffer = RowBuffer::default();
    let import = async |DumpedKey { database, key, payload, expires_at }| {
        match rdb::value(&payload) {
            Ok(value) if loader.keep_if_equal(database, &key, &value, expires_at)? => {}
            Ok(value) => {
                let rows = summary.convert_key(database, &key, &value, expires_at);
                buffer.add(rows, "keys", loader).await?;
            }
            Err(error) => summary.skip_key(database, &key, &error.to_string()),
        }
        Ok(())
    };
    scan::keys(&mut redis, source.database, import).await?;
    buffer.flush("keys", loader).await
}
