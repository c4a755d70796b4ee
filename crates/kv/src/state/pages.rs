//! Lazy loading of the pages of large collections.
//!
//! Commands get a collection whose pages are loaded on first access, so a single-element command
//! reads a few pages regardless of the collection's size. A page changes in the store only after
//! its node has been loaded, so an unloaded node always matches its page. A caller that keeps a
//! collection while entries are applied must load all its pages first, or load them from a view.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use kontiki_types::Slot;

use crate::MachineError;
use crate::state::overlay::{Merged, Rows};
use crate::state::page_loader::StoredPages;
pub(crate) use kontiki_values::collection::pages::{PageLoader, PageLocation, Pages, Source};
use kontiki_values::layer::KeyedRow;
use kontiki_values::layout::{self, read_data_key, successor};
use kontiki_values::page_key::PageKey;
use kontiki_values::{KeyMeta, Kind, Row, Store};

/// Pages per range read.
const PAGES_PER_READ: usize = 256;

impl<S: Store> Merged<'_, S> {
    /// Converts a key's row, which has `header`, to the form that commands operate on.
    #[inline(always)]
    pub(crate) fn decode(&self, header: &KeyMeta, row: &mut KeyedRow) -> Result<(), MachineError> {
        let is_small = header.location.is_none() && row.unpacked().is_none();
        match is_small || header.kind == Kind::String || row.is_decoded() {
            true => Ok(()),
            false => self.decode_collection(row),
        }
    }

    fn decode_collection(&self, keyed: &mut KeyedRow) -> Result<(), MachineError> {
        let (row_key, Some(row)) = keyed.to_pair() else { return Ok(()) };
        let (slot, incarnation, _) = read_data_key(&row_key)?;
        let loader = match self.store.page_rows().zip(row.header()?.location) {
            Some((rows, location)) => {
                Some(self.overlay.loader(StoredPages::new(rows, &row_key, location)?))
            }
            None => None,
        };
        if let Some(decoded) = materialize(self, (slot, incarnation), &row, loader)? {
            *keyed = KeyedRow::new(&row_key, Some(decoded.clone()));
            if self.overlay.cache_decoded(keyed) {
                self.store.unfolded(&row_key, &decoded);
            }
        }
        Ok(())
    }
}

/// Decodes a row of the given slot and incarnation into the in-memory form that commands operate
/// on. Returns `None` if it is already in that form.
///
/// Without a `loader`, all pages are loaded now.
pub(crate) fn materialize(
    rows: &impl Rows,
    (slot, incarnation): (Slot, u64),
    row: &Row,
    loader: Option<Arc<dyn PageLoader>>,
) -> Result<Option<Row>, MachineError> {
    row.decode(|location| {
        let source = match loader {
            Some(loader) => Source::Lazy(loader),
            None => Source::Preloaded(read_pages(rows, slot, incarnation, location)?),
        };
        Ok(Pages::new(slot, location, source))
    })
}

fn read_pages(
    rows: &impl Rows,
    slot: Slot,
    incarnation: u64,
    location: PageLocation,
) -> Result<BTreeMap<u64, Bytes>, MachineError> {
    let mut pages = BTreeMap::new();
    let (mut from, to) = layout::pages_of(slot, incarnation, location.generation);
    loop {
        let chunk = rows.range(&from, &to, PAGES_PER_READ)?;
        for (row_key, row) in &chunk {
            let (_, _, key) = read_data_key(row_key)?;
            let page = PageKey::read(&key).filter(|page| page.generation == location.generation);
            if let Some(page) = page {
                pages.insert(page.page, layout::value(&row.to_bytes()));
            }
        }
        match chunk.last() {
            Some((last, _)) if chunk.len() == PAGES_PER_READ => from = successor(last),
            _ => return Ok(pages),
        }
    }
}
