//! Key size accounting for `maxmemory`.
//!
//! A key's size depends only on its content, never on the row's in-memory representation. Deleting
//! a key must subtract exactly what creating it added.

use std::sync::Arc;

use bytes::Bytes;
use kontiki_types::Slot;

use crate::collection::pages::{PageLoader, Pages, Source};
use crate::{BadBytes, Kind, Row, layout};

/// The approximate overhead per key, in bytes: slot, incarnation, scan hash, version, expiry and
/// engine metadata.
pub const OVERHEAD: usize = 48;

/// Returns the size of a key with this row, including the pages of a large collection.
pub fn key_size(key: &[u8], row: &Row) -> Result<u64, BadBytes> {
    // Setting a limit must not use up part of it.
    if key == layout::SETTINGS_NAME {
        return Ok(0);
    }
    let header = row.header()?;
    let has_pages = header.location.is_some();
    let value = match row {
        Row::Bytes(row) if !has_pages => row.len(),
        Row::Collection(decoded) if has_pages => decoded.bytes(),
        Row::Collection(decoded) if header.kind == Kind::String => layout::HEADER + decoded.bytes(),
        // The root row stores the size, so no page is read.
        Row::Bytes(_) => {
            let source = Source::Lazy(Arc::new(NoPages));
            let pages = |location| Ok::<_, BadBytes>(Pages::new(Slot::of(key), location, source));
            match row.decode(pages)? {
                Some(Row::Collection(decoded)) => decoded.bytes(),
                _ => 0,
            }
        }
        _ => row.to_bytes().len(),
    };
    Ok((OVERHEAD + key.len() + value) as u64)
}

/// A page loader that is never called.
#[derive(Debug)]
struct NoPages;

impl PageLoader for NoPages {
    fn page(&self, _: u64) -> Option<Bytes> {
        None
    }

    fn report_corruption(&self, _: BadBytes) {}
}
