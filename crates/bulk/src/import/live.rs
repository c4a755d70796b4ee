//! The plain import from a running server.

use anyhow::Result;
use kontiki_kv::rdb;

use super::{ImportSummary, RowBuffer};
use crate::loader::BulkLoader;
use crate::redis::connection::Connection;
use crate::redis::scan::{self, DumpedKey};

/// Copies the server's keys, and adds its function libraries to `summary`. A key that is modified
/// during the copy may be imported with its old value.
pub(super) async fn copy(
    redis: &mut Connection,
    only_database: Option<u64>,
    summary: &mut ImportSummary,
    loader: &mut BulkLoader,
) -> Result<()> {
    // Function libraries are server-wide, so they are not part of a single database.
    if only_database.is_none() {
        summary.libraries.extend(scan::libraries(redis).await?);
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
                if rows.is_empty() {
                    loader.keep_skipped(database, &key)?;
                }
                buffer.add(rows, "keys", loader).await?;
            }
            Err(error) => {
                summary.skip_key(database, &key, &error.to_string());
                loader.keep_skipped(database, &key)?;
            }
        }
        Ok(())
    };
    scan::keys(redis, only_database, import).await?;
    buffer.flush("keys", loader).await
}
