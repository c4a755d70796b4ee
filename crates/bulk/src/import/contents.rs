//! A scan of the store's keys and function libraries.

use std::io;

use anyhow::{Context, Result};
use bytes::Bytes;
use kontiki_client::Client;
use kontiki_kv::rdb::{self, Item, VERSION_BYTES};
use kontiki_node::export_rdb;

/// Visits the items of an export of the store.
pub(super) async fn visit(
    client: &Client,
    mut visit: impl FnMut(Item) -> Result<()>,
) -> Result<()> {
    let mut header_bytes = VERSION_BYTES;
    // An export's chunks end between items.
    let mut parse = |chunk: Vec<u8>| -> Result<()> {
        let skipped = header_bytes.min(chunk.len());
        header_bytes -= skipped;
        let mut input = Bytes::from(chunk).slice(skipped..);
        while !input.is_empty() {
            let (item, rest) = rdb::item(&input)?.context("the store's export is truncated")?;
            if item == Item::End {
                break;
            }
            visit(item)?;
            input = rest;
        }
        Ok(())
    };
    export_rdb(client, async |chunk| parse(chunk).map_err(io::Error::other)).await?;
    Ok(())
}
